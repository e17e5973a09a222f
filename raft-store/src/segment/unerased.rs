//! The segments that an erasure has yet to overwrite (`raft-store/src/pool/erasure.rs`).
//!
//! A segment stays unerased through any number of uses, because no use overwrites all of it.

use super::table::{Segment, SegmentState, SegmentTable, Victim};
use crate::format::SegmentNumber;
use crate::format::record::StreamId;

impl SegmentTable {
    /// Marks these segments as unerased. Numbers beyond the pool's end are ignored.
    pub(crate) fn mark_unerased(&self, numbers: impl IntoIterator<Item = u32>) {
        let mut inner = self.inner.borrow_mut();
        for number in numbers.into_iter().filter(|&number| number < self.geometry().segments) {
            inner.free.mark_unerased(SegmentNumber(number));
        }
    }

    pub(crate) fn unerased(&self) -> Vec<u32> {
        self.inner.borrow().free.unerased().iter().map(|number| number.0).collect()
    }

    pub(crate) fn unerased_count(&self) -> usize {
        self.inner.borrow().free.unerased().len()
    }

    /// Whether a stream appends to an unerased segment, or will next.
    pub(crate) fn appends_to_unerased(&self, stream: StreamId) -> bool {
        let states = [SegmentState::Open(stream), SegmentState::Reserved(stream)];
        self.last_unerased(|segment| states.contains(&segment.state)).is_some()
    }

    /// The number in the hot stream of the newest unerased segment that has retained entries.
    pub(crate) fn last_unerased_with_log(&self) -> Option<u64> {
        self.last_unerased(|segment| segment.retained > 0)
    }

    fn last_unerased(&self, matches: impl Fn(&Segment) -> bool) -> Option<u64> {
        let inner = self.inner.borrow();
        let unerased =
            inner.free.unerased().iter().map(|number| &inner.segments[number.0 as usize]);
        unerased.filter(|segment| matches(segment)).map(|segment| segment.sequence).max()
    }

    /// The unerased segments whose payload the cleaner may move, the emptiest first.
    pub(crate) fn unerased_victims(&self) -> Vec<Victim> {
        self.only_unerased(self.victims(usize::MAX, u32::MAX))
    }

    /// The unerased segments that have live map pages, the emptiest first.
    pub(crate) fn unerased_meta_victims(&self) -> Vec<Victim> {
        self.only_unerased(self.meta_victims(usize::MAX, u32::MAX))
    }

    fn only_unerased(&self, mut victims: Vec<Victim>) -> Vec<Victim> {
        let inner = self.inner.borrow();
        victims.retain(|victim| inner.free.unerased().contains(&victim.segment));
        victims
    }

    /// Takes an unerased segment off the free list, so that no stream gets it.
    pub(crate) fn take_unerased(&self) -> Option<SegmentNumber> {
        self.inner.borrow_mut().free.take_unerased()
    }

    /// Frees a segment from [`SegmentTable::take_unerased`] that now reads as zeroes.
    pub(crate) fn put_back_erased(&self, number: SegmentNumber) {
        self.inner.borrow_mut().free.add_erased(number);
    }
}
