//! Waiting for conditions, never for time.

use std::time::{Duration, Instant};

/// The shortest and longest pause between two polls. A poll often costs a process or a connection.
const PAUSE_MIN: Duration = Duration::from_millis(2);
const PAUSE_MAX: Duration = Duration::from_millis(100);

/// A pause is this fraction of the time waited so far, so no wait grows by more than that.
const PAUSE_ONE_IN: u32 = 8;

/// The pause between two polls that also take samples.
const SAMPLE_PAUSE: Duration = Duration::from_millis(5);

/// Polls `poll` until it returns a value.
///
/// # Panics
/// After `seconds`; the message names `what`.
#[track_caller]
pub fn until<T>(what: &str, seconds: u64, poll: impl FnMut() -> Option<T>) -> T {
    within(seconds, poll).unwrap_or_else(|| panic!("{what} did not come in {seconds} s"))
}

/// Like [`until`], but returns `None` on timeout, so that the caller can report more detail.
pub fn within<T>(seconds: u64, poll: impl FnMut() -> Option<T>) -> Option<T> {
    repeat(seconds, |waited| (waited / PAUSE_ONE_IN).clamp(PAUSE_MIN, PAUSE_MAX), poll)
}

/// Like [`until_true`] without the back-off, for a `poll` that also records peaks or times.
#[track_caller]
pub fn sample_until(what: &str, seconds: u64, mut poll: impl FnMut() -> bool) {
    let ended = repeat(seconds, |_| SAMPLE_PAUSE, || poll().then_some(()));
    assert!(ended.is_some(), "{what} did not come in {seconds} s");
}

pub(crate) fn repeat<T>(
    seconds: u64,
    pause: fn(Duration) -> Duration,
    mut poll: impl FnMut() -> Option<T>,
) -> Option<T> {
    let start = Instant::now();
    loop {
        if let Some(found) = poll() {
            return Some(found);
        }
        if start.elapsed().as_secs() >= seconds {
            return None;
        }
        std::thread::sleep(pause(start.elapsed()));
    }
}

/// Like [`until`], for a boolean condition.
#[track_caller]
pub fn until_true(what: &str, seconds: u64, mut poll: impl FnMut() -> bool) {
    until(what, seconds, || poll().then_some(()));
}
