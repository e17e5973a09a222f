//! Whether a pool has space for a resync, judged before anything is pulled.
//!
//! A resync that can't fit would fill the pool in vain, and a full pool holds the writes of all its
//! other volumes.

use std::cell::{Cell, RefCell};
use std::rc::{Rc, Weak};

/// The bytes that the resyncs under way have yet to bring.
#[derive(Default)]
pub(super) struct Awaited(RefCell<Vec<Weak<Cell<u64>>>>);

/// One resync's part of [`Awaited`], until it is dropped.
#[derive(Default)]
pub(super) struct Share(Rc<Cell<u64>>);

impl Awaited {
    /// Sets `bytes` aside, if `available` has them beside what the other resyncs will bring.
    pub(super) fn take(&self, bytes: u64, available: u64) -> Option<Share> {
        let mut all = self.0.borrow_mut();
        all.retain(|one| one.strong_count() > 0);
        let others: u64 = all.iter().filter_map(Weak::upgrade).map(|one| one.get()).sum();
        (bytes <= available.saturating_sub(others)).then(|| {
            let share = Share(Rc::new(Cell::new(bytes)));
            all.push(Rc::downgrade(&share.0));
            share
        })
    }
}

impl Share {
    pub(super) fn note_received(&self, bytes: u64) {
        self.0.set(self.0.get().saturating_sub(bytes));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resyncs_that_fit_only_one_at_a_time_do_not_both_begin() {
        let awaited = Awaited::default();
        let first = awaited.take(60, 100).expect("it fits");
        assert!(awaited.take(60, 100).is_none() && awaited.take(0, 10).is_some());
        first.note_received(50);
        assert!(awaited.take(41, 50).is_none() && awaited.take(40, 50).is_some());
        drop(first);
        assert!(awaited.take(60, 60).is_some());
    }
}
