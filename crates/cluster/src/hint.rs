//! Where the last search of a sorted list has ended.

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

/// A question about one volume looks it up dozens of times. Any value is correct, since the next
/// search checks it.
#[derive(Default)]
pub(crate) struct Hint(AtomicUsize);

impl Hint {
    pub(crate) fn get(&self) -> usize {
        self.0.load(Relaxed)
    }

    pub(crate) fn set(&self, at: usize) {
        self.0.store(at, Relaxed);
    }
}

impl Clone for Hint {
    fn clone(&self) -> Self {
        Self::default()
    }
}
