use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ballast_env::clock::Instant;

use super::{Requeue, Schedule};

/// When each key of a controller is reconciled next, and its memory meanwhile. An idle key has no
/// entry. Reads no clock.
pub(super) struct Timetable<K, M> {
    schedule: Schedule,
    waiting: BTreeMap<K, Waiting<M>>,
    /// The keys of `waiting`, in the order in which they start.
    starts: BTreeSet<(Instant, K)>,
    running: BTreeMap<K, Running>,
    /// The time that the keys under [`Requeue::Within`] share.
    next_round: Instant,
}

struct Waiting<M> {
    starts_at: Instant,
    /// The length of this wait, if the last attempt has failed.
    backoff: Option<Duration>,
    memory: M,
}

struct Running {
    backoff: Option<Duration>,
    /// The reconciliation may have read the state before the event, so another must follow.
    was_triggered: bool,
}

impl<K: Clone + Ord, M: Default> Timetable<K, M> {
    pub(super) fn new(schedule: Schedule) -> Self {
        let (waiting, starts, running, next_round) = Default::default();
        Self { schedule, waiting, starts, running, next_round }
    }

    /// Makes a key due because of a change or an event, unless the key backs off.
    pub(super) fn trigger(&mut self, key: K, now: Instant) {
        if let Some(running) = self.running.get_mut(&key) {
            running.was_triggered = true;
        } else if let Some(waiting) = self.waiting.get_mut(&key) {
            if waiting.backoff.is_none() && waiting.starts_at > now {
                self.starts.remove(&(waiting.starts_at, key.clone()));
                self.starts.insert((now, key));
                waiting.starts_at = now;
            }
        } else {
            self.add_if_idle(key, now);
        }
    }

    /// Makes a key of a full pass due, unless the key runs or has its time already.
    pub(super) fn add_if_idle(&mut self, key: K, now: Instant) {
        if !self.running.contains_key(&key) && !self.waiting.contains_key(&key) {
            self.wait(key, Waiting { starts_at: now, backoff: None, memory: M::default() });
        }
    }

    /// When the next key may start; `None` if that needs another key to finish or to become due.
    pub(super) fn next_start(&self) -> Option<Instant> {
        let has_room = self.running.len() < self.schedule.concurrency;
        self.starts.first().filter(|_| has_room).map(|(at, _)| *at)
    }

    /// Takes the key that has been due for longest. The caller must [`Self::finish`] it.
    pub(super) fn start_next(&mut self, now: Instant) -> Option<(K, M)> {
        self.next_start().filter(|at| *at <= now)?;
        let (_, key) = self.starts.pop_first()?;
        let Waiting { backoff, memory, .. } = self.waiting.remove(&key).expect("it has a start");
        self.running.insert(key.clone(), Running { backoff, was_triggered: false });
        Some((key, memory))
    }

    pub(super) fn finish(&mut self, key: K, memory: M, requeue: Requeue, now: Instant) {
        let Running { backoff, was_triggered } = self.running.remove(&key).expect("it has started");
        let Schedule { backoff_min, backoff_max, .. } = self.schedule;
        let (starts_at, backoff) = match requeue {
            Requeue::Retry => {
                let pause = backoff.map_or(backoff_min, |last| backoff_max.min(2 * last));
                (now.after(pause), Some(pause))
            }
            Requeue::Done if was_triggered => return self.add_if_idle(key, now),
            Requeue::Done => return,
            _ if was_triggered => (now, None),
            Requeue::After(pause) => (now.after(pause), None),
            Requeue::Within(pause) => {
                if self.next_round <= now || self.next_round > now.after(pause) {
                    self.next_round = now.after(pause);
                }
                (self.next_round, None)
            }
        };
        self.wait(key, Waiting { starts_at, backoff, memory });
    }

    fn wait(&mut self, key: K, waiting: Waiting<M>) {
        self.starts.insert((waiting.starts_at, key.clone()));
        self.waiting.insert(key, waiting);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn at(seconds: u32) -> Instant {
        Instant(0).after(SECOND * seconds)
    }

    /// With key 1 running since second 0.
    fn started(schedule: Schedule) -> Timetable<u32, u32> {
        let mut timetable = Timetable::new(schedule);
        timetable.trigger(1, at(0));
        assert_eq!(timetable.start_next(at(0)), Some((1, 0)));
        timetable
    }

    #[test]
    fn a_running_key_holds_up_no_other_and_runs_again_only_if_it_was_triggered() {
        let mut timetable = started(Schedule::poll(SECOND));
        timetable.add_if_idle(1, at(1));
        timetable.add_if_idle(2, at(1));
        assert_eq!([(); 2].map(|()| timetable.start_next(at(1))), [Some((2, 0)), None]);
        timetable.trigger(2, at(2));
        assert_eq!(timetable.start_next(at(2)), None);
        timetable.finish(1, 7, Requeue::Done, at(3));
        timetable.finish(2, 7, Requeue::Done, at(3));
        assert_eq!([(); 2].map(|()| timetable.start_next(at(3))), [Some((2, 0)), None]);
    }

    #[test]
    fn a_trigger_shortens_a_pause_and_a_full_pass_does_not() {
        let mut timetable = started(Schedule::poll(SECOND));
        timetable.finish(1, 7, Requeue::After(30 * SECOND), at(1));
        timetable.add_if_idle(1, at(2));
        assert_eq!((timetable.start_next(at(2)), timetable.next_start()), (None, Some(at(31))));
        timetable.trigger(1, at(3));
        assert_eq!((timetable.start_next(at(3)), timetable.next_start()), (Some((1, 7)), None));
    }

    #[test]
    fn the_back_off_doubles_whatever_is_triggered_and_a_success_resets_it() {
        let mut timetable = started(Schedule::poll(SECOND).backoff(SECOND, 3 * SECOND));
        let (retry, after) = (Requeue::Retry, Requeue::After(SECOND));
        let mut now = at(0);
        for (requeue, next) in [(retry, 1), (retry, 3), (retry, 6), (after, 6), (retry, 7)] {
            timetable.trigger(1, now);
            timetable.finish(1, 7, requeue, now);
            timetable.trigger(1, now);
            now = timetable.next_start().unwrap();
            assert_eq!((now, timetable.start_next(now)), (at(next), Some((1, 7))));
        }
    }

    #[test]
    fn keys_wait_for_a_free_place_in_the_order_in_which_they_became_due() {
        let mut timetable = started(Schedule::poll(SECOND).concurrency(1));
        timetable.trigger(3, at(1));
        timetable.trigger(2, at(2));
        timetable.trigger(3, at(3));
        assert_eq!((timetable.start_next(at(3)), timetable.next_start()), (None, None));
        timetable.finish(1, 0, Requeue::Done, at(4));
        assert_eq!(timetable.start_next(at(4)), Some((3, 0)));
    }

    #[test]
    fn keys_that_poll_share_a_round_unless_it_comes_too_late() {
        let mut timetable = Timetable::<u32, ()>::new(Schedule::poll(SECOND));
        for (key, within) in [(1, 10), (2, 10), (3, 2)] {
            timetable.trigger(key, at(key));
            timetable.start_next(at(key));
            timetable.finish(key, (), Requeue::Within(SECOND * within), at(key));
        }
        assert_eq!(timetable.starts, [(at(5), 3), (at(11), 1), (at(11), 2)].into());
    }
}
