//! Runs arbitrary jobs for several devices or servers concurrently.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use crate::host::{locked, poll};

/// One thread per device that has a job. The caller never blocks on a job.
pub(super) struct Crew<R> {
    jobs: BTreeMap<u32, JoinHandle<R>>,
    /// Start times of the jobs that count against `most`.
    turns: Arc<Mutex<BTreeMap<u32, Instant>>>,
    most: usize,
    turn: Duration,
}

impl<R: Send + 'static> Crew<R> {
    /// Runs up to `most` jobs at a time, not counting those that have run longer than `turn`.
    pub(super) fn new(most: usize, turn: Duration) -> Crew<R> {
        Crew { jobs: BTreeMap::new(), turns: Arc::default(), most, turn }
    }

    /// Whether a device has a job whose result was not fetched yet.
    pub(super) fn has(&self, index: u32) -> bool {
        self.jobs.contains_key(&index)
    }

    /// Starts a job for a device that has none.
    pub(super) fn start(&mut self, index: u32, work: impl FnOnce() -> R + Send + 'static) {
        assert!(!self.has(index), "two jobs for device {index}");
        let (turns, most, turn) = (Arc::clone(&self.turns), self.most, self.turn);
        let job = move || {
            poll(Duration::MAX, || {
                let mut turns = locked(&turns);
                turns.retain(|_, since| since.elapsed() < turn);
                (turns.len() < most).then(|| turns.insert(index, Instant::now()))
            });
            let result = work();
            locked(&turns).remove(&index);
            result
        };
        self.jobs.insert(index, std::thread::spawn(job));
    }

    /// Takes the results of finished jobs; `None` for a job that panicked.
    pub(super) fn ended(&mut self) -> Vec<(u32, Option<R>)> {
        let ended = self.jobs.extract_if(.., |_, job| job.is_finished());
        ended.map(|(index, job)| (index, job.join().ok())).collect()
    }
}

/// Runs `work` on every item, up to `most` at a time, and returns all the results.
pub(super) fn at_once<T: Send, R: Send>(
    most: usize,
    all: impl IntoIterator<Item = T>,
    work: impl Fn(T) -> R + Sync,
) -> Vec<R> {
    let all: Vec<T> = all.into_iter().collect();
    let workers = most.min(all.len());
    let (waiting, done) = (Mutex::new(all), Mutex::new(Vec::new()));
    std::thread::scope(|scope| {
        for _ in 0..workers {
            scope.spawn(|| {
                loop {
                    let Some(next) = locked(&waiting).pop() else { return };
                    let result = work(next);
                    locked(&done).push(result);
                }
            });
        }
    });
    done.into_inner().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    #[test]
    fn concurrency_reaches_its_limit_and_no_more() {
        let (together, at_work, most) = (Barrier::new(3), AtomicUsize::new(0), AtomicUsize::new(0));
        let mut done = at_once(3, 0..9, |number| {
            most.fetch_max(at_work.fetch_add(1, Ordering::SeqCst) + 1, Ordering::SeqCst);
            // The barrier opens only if three jobs run concurrently.
            together.wait();
            at_work.fetch_sub(1, Ordering::SeqCst);
            number * 2
        });
        done.sort_unstable();
        assert_eq!(done, [0, 2, 4, 6, 8, 10, 12, 14, 16]);
        assert_eq!(most.load(Ordering::SeqCst), 3);
        assert!(at_once(3, [], |_: u32| ()).is_empty());
    }

    #[test]
    fn jobs_that_hang_hold_up_no_other() {
        let mut crew = Crew::new(2, Duration::from_millis(10));
        let (begun, end) = (Arc::new(Barrier::new(4)), Arc::new(Barrier::new(4)));
        for index in 0..3 {
            let (begun, end) = (Arc::clone(&begun), Arc::clone(&end));
            crew.start(index, move || {
                begun.wait();
                end.wait();
            });
        }
        begun.wait();
        // The same device again and again, as when its server is lost more than once.
        for _ in 0..3 {
            crew.start(9, || ());
            assert_eq!(poll(Duration::from_secs(30), || crew.ended().pop()), Some((9, Some(()))));
        }
        assert!((0..3).all(|index| crew.has(index)));
        end.wait();
    }

    #[test]
    fn a_job_that_panics_is_reported() {
        let mut crew = Crew::<()>::new(1, Duration::ZERO);
        crew.start(4, || panic!("a bug"));
        assert_eq!(poll(Duration::from_secs(30), || crew.ended().pop()), Some((4, None)));
    }
}
