//! Scatters a host's blocks over a large volume in islands, so that little data exercises many map
//! pages and leaves, wide trims, and resyncs of many ranges.
//!
//! The oracle sees only the host's dense block numbers.

use ballast_block::BlockRange;

const ISLANDS: u64 = 64;
const ISLAND_BLOCKS: u64 = 16;

/// Distance between islands in blocks. Not a multiple of a map page, so some islands span two.
const STRIDE: u64 = 3_067;

/// The blocks that a host has.
pub const HOST_BLOCKS: u64 = ISLANDS * ISLAND_BLOCKS;

/// The size of such a volume, in blocks.
pub const VOLUME_BLOCKS: u64 = (ISLANDS * STRIDE).next_multiple_of(256);

/// Maps `range` into the volume, including the gaps between its islands.
pub fn place(range: BlockRange) -> BlockRange {
    let at = |block| block / ISLAND_BLOCKS * STRIDE + block % ISLAND_BLOCKS;
    BlockRange::new(at(range.start), (at(range.end() - 1) + 1 - at(range.start)) as u32)
}

/// The parts of `range` that lie in one island each.
pub fn split(range: BlockRange) -> impl Iterator<Item = BlockRange> {
    (range.start / ISLAND_BLOCKS..range.end().div_ceil(ISLAND_BLOCKS)).map(move |island| {
        let start = range.start.max(island * ISLAND_BLOCKS);
        BlockRange::new(start, (range.end().min((island + 1) * ISLAND_BLOCKS) - start) as u32)
    })
}

/// How a host's blocks lie in its volume.
#[derive(Clone, Copy, Debug)]
pub struct Layout {
    /// The host's block size in bytes.
    pub unit: u64,
    /// Whether its blocks lie in islands.
    pub scattered: bool,
}

impl Layout {
    /// Offset and length in bytes.
    pub fn bytes_of(self, range: BlockRange) -> (u64, u32) {
        let range = if self.scattered { place(range) } else { range };
        (range.start * self.unit, range.count * self.unit as u32)
    }

    /// The reads that cover `written`: at least one, so that the export is in use.
    pub fn reads_of(self, mut written: Vec<BlockRange>) -> Vec<BlockRange> {
        if self.scattered {
            written = written.into_iter().flat_map(split).collect();
        }
        if written.is_empty() { vec![BlockRange::new(0, 1)] } else { written }
    }
}
