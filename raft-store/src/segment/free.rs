//! The free segments of a pool, and the order in which they are used.
//!
//! The first write to a part of a pool file commits the file system's journal, so segments that are
//! written in full come first. Those that an erasure has yet to overwrite come last. Among equals,
//! reuse comes as late as it can.

use std::collections::BTreeSet;
use std::ops::Range;

use super::table::SegmentTable;
use crate::format::SegmentNumber;

/// The rank of a free segment, best first: how much of it is known to have been written.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Written {
    All,
    Some,
    Nothing,
    /// Only as a rank: however much is written, an erasure has yet to overwrite it.
    Unerased,
}

pub(super) struct FreeList {
    /// By segment number, also of those in use.
    written: Vec<Written>,
    free: BTreeSet<(Written, SegmentNumber)>,
    /// Free segments that are written in full.
    ready: u32,
    /// Free segments that have not been discarded yet.
    stale: BTreeSet<SegmentNumber>,
    /// Where to look for the next one.
    cursor: SegmentNumber,
    /// Free segments that nobody may take, because zeroes are being written to them.
    lent: u32,
    /// Also of those in use.
    unerased: BTreeSet<SegmentNumber>,
}

impl FreeList {
    pub fn new(segments: u32) -> Self {
        let all = || (0..segments).map(SegmentNumber);
        Self {
            written: vec![Written::All; segments as usize],
            free: all().map(|number| (Written::All, number)).collect(),
            ready: segments,
            stale: all().collect(),
            cursor: SegmentNumber(0),
            lent: 0,
            unerased: BTreeSet::new(),
        }
    }

    pub fn count(&self) -> u32 {
        self.free.len() as u32 + self.lent
    }

    /// Adds a segment that was in use.
    pub fn add(&mut self, number: SegmentNumber) {
        self.put_back(number);
        self.stale.insert(number);
    }

    fn rank(&self, number: SegmentNumber) -> Written {
        match self.unerased.contains(&number) {
            true => Written::Unerased,
            false => self.written[number.0 as usize],
        }
    }

    pub fn put_back(&mut self, number: SegmentNumber) {
        let written = self.rank(number);
        let is_new = self.free.insert((written, number));
        self.ready += u32::from(is_new && written == Written::All);
    }

    /// Returns whether it was free.
    fn remove(&mut self, number: SegmentNumber) -> bool {
        let written = self.rank(number);
        let was_free = self.free.remove(&(written, number));
        self.ready -= u32::from(was_free && written == Written::All);
        was_free
    }

    /// Takes this very segment, if it is free.
    pub fn take(&mut self, number: SegmentNumber) {
        self.remove(number);
        self.stale.remove(&number);
        let written = &mut self.written[number.0 as usize];
        *written = Written::Some.min(*written);
    }

    pub fn take_next(&mut self) -> Option<SegmentNumber> {
        let &(best, first) = self.free.first()?;
        let after = self.free.range((best, self.cursor)..).next().filter(|free| free.0 == best);
        let number = after.map_or(first, |free| free.1);
        self.take(number);
        self.cursor = SegmentNumber(number.0 + 1);
        Some(number)
    }

    pub fn take_stale(&mut self) -> Option<SegmentNumber> {
        let before = self.stale.range(..self.cursor).next_back().copied();
        let number = before.or_else(|| self.stale.last().copied())?;
        assert_eq!(self.lent, 0, "a pool is either discarded or written ahead");
        self.take(number);
        Some(number)
    }

    pub fn unerased(&self) -> &BTreeSet<SegmentNumber> {
        &self.unerased
    }

    pub fn mark_unerased(&mut self, number: SegmentNumber) {
        let was_free = self.remove(number);
        self.unerased.insert(number);
        if was_free {
            self.put_back(number);
        }
    }

    pub fn take_unerased(&mut self) -> Option<SegmentNumber> {
        let &(_, number) = self.free.last().filter(|free| free.0 == Written::Unerased)?;
        self.remove(number);
        self.stale.remove(&number);
        Some(number)
    }

    /// Adds a segment from [`Self::take_unerased`].
    pub fn add_erased(&mut self, number: SegmentNumber) {
        self.unerased.remove(&number);
        self.add(number);
    }

    fn note(&mut self, number: SegmentNumber, written: Written) {
        let was_free = self.remove(number);
        self.written[number.0 as usize] = written;
        if was_free {
            self.put_back(number);
        }
    }
}

/// A free segment with unwritten parts, which nobody else can take until this is dropped.
pub(crate) struct Unwritten<'a> {
    table: &'a SegmentTable,
    number: SegmentNumber,
    written: Written,
}

impl Unwritten<'_> {
    /// Where it lies in the pool, in bytes.
    pub fn bytes(&self) -> Range<u64> {
        self.table.bytes_of(self.number)
    }

    /// Nothing of it is unwritten any more.
    pub fn finish(mut self) {
        self.written = Written::All;
    }
}

impl Drop for Unwritten<'_> {
    fn drop(&mut self) {
        let free = &mut self.table.inner.borrow_mut().free;
        free.lent -= 1;
        free.note(self.number, self.written);
        free.put_back(self.number);
    }
}

impl SegmentTable {
    /// Where a segment lies in the pool, in bytes.
    pub(crate) fn bytes_of(&self, number: SegmentNumber) -> Range<u64> {
        let start = self.geometry().place(number, 0).offset();
        start..start + self.geometry().segment_bytes()
    }

    /// Notes that these bytes of the pool were never written. Returns the end of the last segment
    /// among them, or of the range if that is later.
    pub(crate) fn note_unwritten(&self, range: Range<u64>) -> u64 {
        let (origin, size) =
            (self.bytes_of(SegmentNumber(0)).start, self.geometry().segment_bytes());
        let first = range.start.saturating_sub(origin) / size;
        let end = range.end.saturating_sub(origin).div_ceil(size);
        for number in first..end.min(self.geometry().segments.into()) {
            let number = SegmentNumber(number as u32);
            let bytes = self.bytes_of(number);
            let is_all = range.start <= bytes.start && bytes.end <= range.end;
            let written = if is_all { Written::Nothing } else { Written::Some };
            self.inner.borrow_mut().free.note(number, written);
        }
        origin + end * size
    }

    /// Free segments that are known to be written in full. On a device, all free ones.
    pub fn written_free(&self) -> u32 {
        self.inner.borrow().free.ready
    }

    /// Lends the free segment with unwritten parts that would be used first. Its pool must have
    /// others to spare.
    pub(crate) fn lend_unwritten(&self) -> Option<Unwritten<'_>> {
        let free = &mut self.inner.borrow_mut().free;
        let ranks = (Written::Some, SegmentNumber(0))..(Written::Unerased, SegmentNumber(0));
        let &(_, number) = free.free.range(ranks).next()?;
        free.remove(number);
        free.lent += 1;
        Some(Unwritten { table: self, number, written: Written::Some })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn taken(list: &mut FreeList, count: usize) -> Vec<u32> {
        (0..count).filter_map(|_| list.take_next()).map(|number| number.0).collect()
    }

    #[test]
    fn equal_segments_are_used_in_turn() {
        let mut list = FreeList::new(4);
        assert_eq!(taken(&mut list, 2), [0, 1]);
        list.add(SegmentNumber(0));
        assert_eq!(taken(&mut list, 9), [2, 3, 0]);
    }

    #[test]
    fn a_used_segment_comes_before_a_new_one_and_a_full_one_first() {
        let mut list = FreeList::new(5);
        (0..5).for_each(|number| list.note(SegmentNumber(number), Written::Nothing));
        assert_eq!(taken(&mut list, 2), [0, 1]);
        list.add(SegmentNumber(0));
        list.note(SegmentNumber(4), Written::All);
        assert_eq!((list.count(), list.ready), (4, 1));
        assert_eq!(taken(&mut list, 9), [4, 0, 2, 3]);
    }
}
