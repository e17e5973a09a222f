//! The dumb model: every version ever, and everything looked up by brute force.

use std::collections::{BTreeMap, BTreeSet};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Data {
    pub place: u64,
    pub crc: u32,
}

/// The sequence that stands for the head.
pub const NOW: u64 = u64::MAX;

#[derive(Clone, Default)]
pub struct Model {
    /// (block, sequence) -> payload or hole.
    pub versions: BTreeMap<(u64, u64), Option<Data>>,
    /// The sequences of pins and snapshots.
    pub held: Vec<u64>,
}

impl Model {
    /// (sequence, content) of the visible version.
    pub fn visible(&self, at: u64, block: u64) -> Option<(u64, Option<Data>)> {
        let (key, data) = self.versions.range((block, 0)..=(block, at)).next_back()?;
        Some((key.1, *data))
    }

    /// The head's sequence, and all that are held.
    pub fn readable(&self) -> Vec<u64> {
        [NOW].iter().chain(&self.held).copied().collect()
    }

    /// Places that the head, a snapshot or a pin shows.
    pub fn needed(&self, blocks: &BTreeSet<u64>) -> BTreeSet<u64> {
        let readable = self.readable();
        let pairs = blocks.iter().flat_map(|&block| readable.iter().map(move |&at| (block, at)));
        let seen = pairs.filter_map(|(block, at)| self.visible(at, block)?.1);
        seen.map(|data| data.place).collect()
    }
}
