//! Detects pauses of the whole machine, which distort measurements.
//!
//! A virtual machine may freeze for a second. A test that bounds the servers' stalls must not blame
//! them for that. This module knows nothing of servers, and does not excuse a slow disk.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use crate::verify::{Report, unix_ms};

/// Interval between the watcher's wake-ups.
const TICK: Duration = Duration::from_millis(5);

/// A gap this long counts as a pause: schedulers do not delay a waking thread so much.
const NOTED: Duration = Duration::from_millis(50);

/// Start (Unix time) and length of each pause, in milliseconds.
type Pauses = Arc<Mutex<Vec<(u64, u64)>>>;

/// Records the machine's pauses until dropped.
#[derive(Debug)]
pub struct Machine {
    pauses: Pauses,
    ended: Arc<AtomicBool>,
    watcher: Option<JoinHandle<()>>,
}

impl Machine {
    pub fn watch() -> Machine {
        let (pauses, ended) = (Pauses::default(), Arc::<AtomicBool>::default());
        let (noted, end) = (pauses.clone(), ended.clone());
        let watcher = std::thread::spawn(move || {
            let mut last = Instant::now();
            while !end.load(Ordering::Relaxed) {
                std::thread::sleep(TICK);
                let gap = last.elapsed();
                last = Instant::now();
                if gap >= NOTED {
                    let ms = gap.as_millis() as u64;
                    lock(&noted).push((unix_ms().saturating_sub(ms), ms));
                }
            }
        });
        Machine { pauses, ended, watcher: Some(watcher) }
    }

    /// Total pause time between two Unix times, all in milliseconds.
    pub fn paused_between(&self, from: u64, to: u64) -> u64 {
        let pauses = lock(&self.pauses);
        let within =
            |(begin, ms): &(u64, u64)| (begin + ms).min(to).saturating_sub(from.max(*begin));
        pauses.iter().map(within).sum()
    }
}

impl Report {
    /// Like `longest_stall_between`, but subtracts the machine's own pauses from each stall.
    pub fn longest_stall_on(&self, machine: &Machine, from: u64, to: u64) -> u64 {
        let theirs = |(begin, ms): (u64, u64)| {
            let paused = machine.paused_between(begin, begin + ms);
            if paused > 0 {
                println!(
                    "a stall of {ms} ms, of which the machine itself stood still for {paused}"
                );
            }
            ms.saturating_sub(paused)
        };
        self.stalls_between(from, to).map(theirs).max().unwrap_or(0)
    }
}

fn lock(pauses: &Mutex<Vec<(u64, u64)>>) -> std::sync::MutexGuard<'_, Vec<(u64, u64)>> {
    pauses.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Drop for Machine {
    fn drop(&mut self) {
        self.ended.store(true, Ordering::Relaxed);
        if let Some(watcher) = self.watcher.take() {
            // The watcher cannot panic.
            let _ = watcher.join();
        }
    }
}
