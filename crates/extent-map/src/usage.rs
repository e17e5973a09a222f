//! Counts the mapped blocks of the volume. For reporting only: no decision depends on the count.
//!
//! A write does not know whether it overwrites, and must not read a page to find out. It marks its
//! range as stale, and [`crate::recount`] catches up in the background.

use std::collections::VecDeque;

use crate::directory::{LEAF_RANGES, split};
use crate::version::RANGE_BLOCKS;

#[derive(Clone, Copy, Default)]
struct Count {
    blocks: u16,
    /// Blocks written since the count. The maximum stands for any greater number, too.
    written: u8,
    is_stale: bool,
}

impl Count {
    /// How many blocks the writes since the count can have added.
    fn added_max(self) -> u64 {
        let unmapped = RANGE_BLOCKS - u64::from(self.blocks);
        if self.written == u8::MAX { unmapped } else { unmapped.min(self.written.into()) }
    }
}

/// The mapped blocks of each range.
#[derive(Default)]
pub(crate) struct Usage {
    leaves: Vec<Option<Box<[Count; LEAF_RANGES]>>>,
    pub total: u64,
    /// The sum of all [`Count::added_max`].
    pub added_max: u64,
    /// Each stale range once, oldest first.
    pub stale: VecDeque<u32>,
    /// Ranges that have only been estimated since the load.
    pub estimated: Vec<u32>,
}

impl Usage {
    pub fn blocks(&self, range: u32) -> u64 {
        let (leaf, within) = split(range);
        let leaf = self.leaves.get(leaf).and_then(Option::as_ref);
        leaf.map_or(0, |leaf| leaf[within].blocks.into())
    }

    #[inline]
    fn count_mut(&mut self, range: u32) -> &mut Count {
        let (leaf, within) = split(range);
        if leaf >= self.leaves.len() {
            self.leaves.resize_with(leaf + 1, || None);
        }
        let empty = || Box::new([Count::default(); LEAF_RANGES]);
        &mut self.leaves[leaf].get_or_insert_with(empty)[within]
    }

    /// Notes a write of so many blocks. A write to a fully mapped range can't change its count,
    /// unless a trim has not been counted yet, and then the count is too high already.
    #[inline]
    pub fn written(&mut self, range: u32, blocks: usize) {
        if self.blocks(range) < RANGE_BLOCKS {
            let count = self.count_mut(range);
            let before = count.added_max();
            count.written = count.written.saturating_add(u8::try_from(blocks).unwrap_or(u8::MAX));
            self.added_max += count.added_max() - before;
            self.changed(range);
        }
    }

    pub fn changed(&mut self, range: u32) {
        if !std::mem::replace(&mut self.count_mut(range).is_stale, true) {
            self.stale.push_back(range);
        }
    }

    pub fn take_stale(&mut self) -> Option<u32> {
        let Some(range) = self.stale.pop_front() else { return self.estimated.pop() };
        self.count_mut(range).is_stale = false;
        Some(range)
    }

    pub fn set(&mut self, range: u32, blocks: usize) {
        let blocks = u16::try_from(blocks).expect("a range has 256 blocks");
        let count = self.count_mut(range);
        let before = std::mem::replace(count, Count { blocks, written: 0, ..*count });
        self.total = self.total + u64::from(blocks) - u64::from(before.blocks);
        self.added_max -= before.added_max();
    }
}
