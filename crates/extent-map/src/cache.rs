//! The cache of clean pages, shared by the maps of a pool.
//!
//! A second-chance ring of ranges: a range that was used since the last pass stays. Dirty pages are
//! not part of the cache; they stay in memory until a checkpoint has written them.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::{Rc, Weak};

use crate::state::{Evicted, State};

/// Memory for clean pages, shared by the maps of a pool. A cheap handle.
#[derive(Clone)]
pub struct PageCache {
    inner: Rc<RefCell<Ring>>,
}

struct Ring {
    bytes_max: usize,
    bytes: usize,
    ring: VecDeque<(Weak<RefCell<State>>, u32)>,
}

impl PageCache {
    /// Holds at most `bytes_max` of clean pages.
    pub fn new(bytes_max: usize) -> Self {
        let ring = Ring { bytes_max, bytes: 0, ring: VecDeque::new() };
        Self { inner: Rc::new(RefCell::new(ring)) }
    }

    /// Memory in use, in bytes.
    pub fn bytes(&self) -> usize {
        self.inner.borrow().bytes
    }

    /// Counts `bytes` of a range as cached. With `enlist`, adds the range to the ring; its map sets
    /// the range's `ringed` flag.
    pub(crate) fn add(&self, map: &Rc<RefCell<State>>, range: u32, bytes: usize, enlist: bool) {
        let inner = &mut *self.inner.borrow_mut();
        inner.bytes += bytes;
        inner.ring.extend(enlist.then(|| (Rc::downgrade(map), range)));
    }

    pub(crate) fn subtract(&self, bytes: usize) {
        self.inner.borrow_mut().bytes -= bytes;
    }

    /// Removes the ranges of a dropped map, which held `bytes` of clean pages.
    pub(crate) fn dismiss(&self, map: &Rc<RefCell<State>>, bytes: usize) {
        let inner = &mut *self.inner.borrow_mut();
        inner.bytes -= bytes;
        inner.ring.retain(|(other, _)| !std::ptr::eq(other.as_ptr(), Rc::as_ptr(map)));
    }

    /// Evicts pages until the rest fits. No map may be borrowed during the call.
    pub(crate) fn shrink(&self) {
        // Each range is visited at most twice: once to clear its `used` flag, once to evict it.
        let mut chances = 2 * self.inner.borrow().ring.len();
        while chances > 0 && self.over() {
            chances -= 1;
            let next = self.inner.borrow_mut().ring.pop_front();
            let Some((map, range)) = next else { return };
            let Some(state) = map.upgrade() else { continue };
            let evicted = state.borrow_mut().evict(range);
            match evicted {
                Evicted::Bytes(bytes) => self.subtract(bytes),
                Evicted::Used => self.inner.borrow_mut().ring.push_back((map, range)),
            }
        }
    }

    fn over(&self) -> bool {
        let inner = self.inner.borrow();
        inner.bytes > inner.bytes_max
    }
}
