//! Waiting for conditions, never for time.

use std::time::{Duration, Instant};

/// Polling interval.
const POLL: Duration = Duration::from_millis(5);

/// Polls `look` until it returns a value.
///
/// # Panics
/// After `seconds`; the message names `what`.
#[track_caller]
pub fn until<T>(what: &str, seconds: u64, look: impl FnMut() -> Option<T>) -> T {
    within(seconds, look).unwrap_or_else(|| panic!("{what} did not come in {seconds} s"))
}

/// Like [`until`], but returns `None` on timeout, so that the caller can report more detail.
pub fn within<T>(seconds: u64, mut look: impl FnMut() -> Option<T>) -> Option<T> {
    let start = Instant::now();
    loop {
        if let Some(found) = look() {
            return Some(found);
        }
        if start.elapsed().as_secs() >= seconds {
            return None;
        }
        std::thread::sleep(POLL);
    }
}

/// Like [`until`], for a boolean condition.
///
/// # Panics
/// As [`until`].
#[track_caller]
pub fn until_true(what: &str, seconds: u64, mut look: impl FnMut() -> bool) {
    until(what, seconds, || look().then_some(()));
}
