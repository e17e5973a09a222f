//! Reads segment blocks for recovery: many at a time, or one by one if the large read fails.

use ballast_block::{AlignedBuf, BLOCK_SIZE};
use ballast_env::disk::File;

use crate::format::{PoolGeometry, SegmentNumber};
use crate::limits::RECOVERY_READ_BYTES;

/// Attempts to read a block that determines the end of the log, before it counts as damaged. If a
/// disk fails every third read, fewer than one block in ten million is misjudged.
const RECOVERY_READ_ATTEMPTS: u32 = 16;

/// Reads single blocks through a large window.
pub(super) struct BlockReader<'a, F: File> {
    file: &'a F,
    geometry: PoolGeometry,
    segment: SegmentNumber,
    first: u32,
    window: AlignedBuf,
    /// For each block of the window, whether it could be read.
    readable: Vec<bool>,
    pub(super) blocks_read: u64,
}

impl<'a, F: File> BlockReader<'a, F> {
    pub(super) fn new(file: &'a F, geometry: PoolGeometry) -> Self {
        let mut window = AlignedBuf::zeroed(RECOVERY_READ_BYTES);
        window.set_len(0);
        let segment = SegmentNumber(u32::MAX);
        Self { file, geometry, segment, first: 0, window, readable: Vec::new(), blocks_read: 0 }
    }

    /// A block, or `None` when the disk can't read it.
    pub(super) async fn block(&mut self, segment: SegmentNumber, block: u32) -> Option<&[u8]> {
        let is_inside = self.segment == segment
            && (self.first..self.first + self.readable.len() as u32).contains(&block);
        if !is_inside {
            self.fill(segment, block).await;
        }
        let index = (block - self.first) as usize;
        self.readable[index].then(|| &self.window[index * BLOCK_SIZE..(index + 1) * BLOCK_SIZE])
    }

    async fn fill(&mut self, segment: SegmentNumber, block: u32) {
        // Do not read ahead for a segment header.
        let most = if block == 0 { 1 } else { RECOVERY_READ_BYTES / BLOCK_SIZE };
        let blocks = (self.geometry.segment_blocks - block).min(most as u32);
        let place = self.geometry.place(segment, block);
        let mut buffer = std::mem::replace(&mut self.window, AlignedBuf::zeroed(0));
        buffer.set_len(blocks as usize * BLOCK_SIZE);
        let (result, buffer) = self.file.read_at(place.offset(), buffer).await;
        self.window = buffer;
        (self.segment, self.first) = (segment, block);
        self.readable = vec![result.is_ok(); blocks as usize];
        self.blocks_read += u64::from(blocks);
        if result.is_ok() {
            return;
        }
        for index in 0..blocks as usize {
            self.read_alone(index).await;
        }
    }

    /// Retries an unreadable block ahead of the next [`Self::block`]. Used for blocks that decide
    /// where the stream ends: a transient error must not look like a torn write.
    pub(super) async fn insist(&mut self, segment: SegmentNumber, block: u32) {
        for _ in 1..RECOVERY_READ_ATTEMPTS {
            if block >= self.geometry.segment_blocks || self.block(segment, block).await.is_some() {
                return;
            }
            self.read_alone((block - self.first) as usize).await;
        }
    }

    async fn read_alone(&mut self, index: usize) {
        let at = self.geometry.place(self.segment, self.first).plus(index as u64).offset();
        let (result, one) = self.file.read_at(at, AlignedBuf::zeroed(BLOCK_SIZE)).await;
        self.readable[index] = result.is_ok();
        self.window[index * BLOCK_SIZE..(index + 1) * BLOCK_SIZE].copy_from_slice(&one);
    }
}
