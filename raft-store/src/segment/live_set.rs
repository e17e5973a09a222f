//! The payload that was live at one moment, from which the collector strikes off what is in use.

use ballast_extent_map::Place;

use super::table::{SegmentState, SegmentTable};
use crate::format::record::StreamId;
use crate::format::{PoolGeometry, SegmentNumber};

/// Blocks of the hot and the cold stream. Takes a bit for each block of their segments.
pub(crate) struct LiveSet {
    geometry: PoolGeometry,
    /// By segment number: the segment's generation, and its bits.
    segments: Vec<(u64, Vec<u64>)>,
}

impl LiveSet {
    /// The segments that have any of the blocks, each with its generation.
    pub fn segments(&self) -> Vec<(SegmentNumber, u64)> {
        let all = (0..).map(SegmentNumber).zip(&self.segments);
        let used = all.filter(|(_, (_, words))| words.iter().any(|word| *word != 0));
        used.map(|(number, (generation, _))| (number, *generation)).collect()
    }

    /// Strikes off `count` blocks from `first` on. Any place may be given.
    pub fn remove(&mut self, first: Place, count: u32) {
        let places = (0..count).filter_map(|nth| self.geometry.locate(first.plus(nth.into())));
        for (segment, block) in places {
            if let Some(word) = self.segments[segment.0 as usize].1.get_mut(block as usize / 64) {
                *word &= !(1 << (block % 64));
            }
        }
    }
}

impl SegmentTable {
    /// The payload that is live now.
    pub(crate) fn live_set(&self) -> LiveSet {
        let inner = self.inner.borrow();
        let segments = inner.segments.iter().map(|segment| match segment.state {
            SegmentState::Open(stream) | SegmentState::Full(stream) if stream != StreamId::Meta => {
                (segment.generation, segment.live.clone())
            }
            _ => (0, Vec::new()),
        });
        LiveSet { geometry: self.geometry(), segments: segments.collect() }
    }

    /// Marks the blocks of `set` as dead, and returns how many were still live. A segment that is
    /// in a new use since has none of them.
    pub(crate) fn mark_all_dead(&self, set: &LiveSet) -> u64 {
        let before = self.counts().live_blocks;
        for (number, (generation, words)) in (0..).map(SegmentNumber).zip(&set.segments) {
            let place = |block| set.geometry.place(number, block);
            if words.is_empty() || self.generation_of(place(1)) != *generation {
                continue;
            }
            for (first, word) in (0u32..).step_by(64).zip(words).filter(|(_, word)| **word != 0) {
                let bits = (0..64).filter(|bit| word & (1 << bit) != 0);
                bits.for_each(|bit| self.mark_dead(place(first + bit), 1));
            }
        }
        before - self.counts().live_blocks
    }
}
