//! Silent damage: flipped bits, unreadable blocks and misdirected writes.
//!
//! Owns only the mechanisms. The nemesis decides which node may lose what in a run.

use std::path::Path;

use ballast_block::geometry::{BLOCK_SIZE, BLOCK_SIZE_U64};

use super::DiskState;

impl DiskState {
    /// Flips one bit of the block that holds byte `offset` of `path`. Returns whether something
    /// was stored there (a block never written can't rot).
    pub fn rot(&self, path: &Path, offset: u64) -> bool {
        self.rot_among(path, offset, BLOCK_SIZE_U64)
    }

    /// The same for a bit among the first `bytes` of that block.
    pub fn rot_among(&self, path: &Path, offset: u64, bytes: u64) -> bool {
        let Some(content) = self.file(path) else { return false };
        let mut blocks = content.blocks.borrow_mut();
        let Some(block) = blocks.get_mut(&(offset / BLOCK_SIZE_U64)) else { return false };
        let bit = self.rng.below(bytes * 8);
        block[(bit / 8) as usize] ^= 1 << (bit % 8);
        true
    }

    /// Flips one bit of a random stored block of `path`, and returns the block's offset.
    pub fn rot_any(&self, path: &Path) -> Option<u64> {
        let content = self.file(path)?;
        let stored: Vec<u64> = content.blocks.borrow().keys().copied().collect();
        if stored.is_empty() {
            return None;
        }
        let offset = *self.rng.pick(&stored) * BLOCK_SIZE_U64;
        self.rot(path, offset).then_some(offset)
    }

    /// Flips one bit among the first `bytes` of a recently written block of `path` that `is_wanted`
    /// accepts, and returns the block's offset.
    pub fn rot_last(
        &self,
        path: &Path,
        bytes: u64,
        is_wanted: impl Fn(&[u8]) -> bool,
    ) -> Option<u64> {
        let content = self.file(path)?;
        let last = content.last_writes.borrow().clone();
        let wanted: Vec<u64> = {
            let blocks = content.blocks.borrow();
            let of = |(offset, length): &(u64, u64)| {
                offset / BLOCK_SIZE_U64..(offset + length) / BLOCK_SIZE_U64
            };
            let wanted = |number: &u64| blocks.get(number).is_some_and(|block| is_wanted(block));
            last.iter()
                .map(|write| of(write).filter(wanted).collect())
                .rfind(|of: &Vec<u64>| !of.is_empty())?
        };
        let offset = *self.rng.pick(&wanted) * BLOCK_SIZE_U64;
        self.rot_among(path, offset, bytes).then_some(offset)
    }

    /// Makes the block that holds byte `offset` of `path` unreadable until it is written again.
    pub fn fail_reads_of(&self, path: &Path, offset: u64) {
        if let Some(content) = self.file(path) {
            content.unreadable.borrow_mut().insert(offset / BLOCK_SIZE_U64);
        }
    }

    /// Makes all blocks of `path` readable again, with what they held.
    pub fn end_failed_reads(&self, path: &Path) {
        self.file(path).inspect(|content| content.unreadable.borrow_mut().clear());
    }

    /// The offset of the last stored write to `path`.
    pub fn last_write(&self, path: &Path) -> Option<u64> {
        let content = self.file(path)?;
        let last = content.last_writes.borrow().back().copied();
        last.map(|(offset, _)| offset)
    }

    /// Simulates a misdirected write: stores the block `bytes` at `offset` of `path`.
    pub fn misplace(&self, path: &Path, offset: u64, bytes: &[u8]) {
        assert!(bytes.len() == BLOCK_SIZE && offset.is_multiple_of(BLOCK_SIZE_U64));
        if let Some(content) = self.file(path) {
            content.blocks.borrow_mut().insert(offset / BLOCK_SIZE_U64, bytes.into());
        }
    }

    /// Calls `show` with every stored block of `path` and its offset, in ascending order.
    pub fn each_stored(&self, path: &Path, mut show: impl FnMut(u64, &[u8])) {
        if let Some(content) = self.file(path) {
            for (number, block) in content.blocks.borrow().iter() {
                show(number * BLOCK_SIZE_U64, block);
            }
        }
    }
}
