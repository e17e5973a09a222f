//! The packs that a merge has not come to yet. All but the next ones are compressed, because a copy
//! of a million would take as much memory as their catalog.

use std::borrow::Borrow;

use crate::catalog::Pack;
use crate::limits::{FRAME_BYTES_MAX, PACKS_PER_FRAME};
use crate::sealed::ZSTD_LEVEL;
use crate::wire::{decode_packs, encode_packs};

/// Gives them out from the last to the first.
pub(crate) struct Waiting {
    compressed: Vec<Box<[u8]>>,
    next: Vec<Pack>,
}

impl Waiting {
    pub(crate) fn new(packs: &[impl Borrow<Pack>]) -> Self {
        let mut parts = packs.rchunks(PACKS_PER_FRAME).map(|part| part.iter().map(Borrow::borrow));
        let next = parts.next().into_iter().flatten().copied().collect();
        let compress = |part| {
            let compressed = zstd::bulk::compress(&encode_packs(part), ZSTD_LEVEL);
            compressed.expect("it makes room").as_slice().into()
        };
        Self { compressed: parts.rev().map(compress).collect(), next }
    }

    pub(crate) fn pop(&mut self) -> Option<Pack> {
        if self.next.is_empty() {
            let encoded = zstd::bulk::decompress(&self.compressed.pop()?, FRAME_BYTES_MAX);
            self.next = decode_packs(&encoded.expect("it fits a frame")).expect("they were valid");
        }
        self.next.pop()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sizes::made_up_pack;

    #[test]
    fn every_pack_comes_back_as_it_was() {
        for count in [0, 1, PACKS_PER_FRAME, 2 * PACKS_PER_FRAME + 1] {
            let packs = Vec::from_iter((0..count as u32).map(made_up_pack));
            let mut waiting = Waiting::new(&packs);
            assert!(std::iter::from_fn(|| waiting.pop()).eq(packs.into_iter().rev()));
        }
    }
}
