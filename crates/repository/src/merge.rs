//! Which of some packs shows each block: one merge of their indexes, in ascending order.
//!
//! Holds only the packs that span the current block. A pack without a readable index counts as
//! having every block of its span: an older pack's block in its place could be stale.

use std::borrow::Borrow;
use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use crate::catalog::Pack;
use crate::error::{Damage, Error, split_damage};
use crate::limits::{FRAME_BYTES_MAX, PACKS_PER_FRAME, RANGE_BYTES_MAX, READ_BYTES_MAX};
use crate::names::SeriesId;
use crate::pack::{Kind, Opening, PackReader, Run, Runs};
use crate::repository::Repository;
use crate::sealed::ZSTD_LEVEL;
use crate::wire::{decode_packs, encode_packs};

/// Indexes that a reader asks for before it needs them, so that it does not wait for each in turn.
const INDEXES_AHEAD: usize = 8;

/// What the blocks from some block up to `end` have in common.
pub(crate) struct Shown {
    pub(crate) end: u64,
    /// `None` if none of the packs has them.
    pub(crate) by: Option<(Pack, Found)>,
}

/// What a pack has in place of some blocks.
pub(crate) enum Found {
    /// Data, from this one of the pack's blocks on.
    Data(u32),
    Hole,
    Unreadable,
    NoIndex(Damage),
}

struct Cursor {
    reader: PackReader,
    runs: Runs,
    run: Option<Run>,
}

/// Answers for blocks in ascending order.
pub(crate) struct Merge {
    repository: Repository,
    series: SeriesId,
    /// By their first block, the lowest last.
    waiting: Waiting,
    opening: VecDeque<Opening>,
    /// Oldest first. The packs of one backup never overlap, so each has at most one here.
    open: Vec<(Pack, Result<Cursor, Damage>)>,
    range_bytes: u64,
}

impl Merge {
    pub(crate) fn new(
        repository: &Repository,
        series: SeriesId,
        mut packs: Vec<impl Borrow<Pack>>,
    ) -> Self {
        packs.sort_unstable_by_key(|pack| std::cmp::Reverse(pack.borrow().first));
        // Each open pack holds one range, and has asked for another.
        let range_bytes = (READ_BYTES_MAX / 2 / depth(&packs).max(1)).min(RANGE_BYTES_MAX);
        let (opening, open) = Default::default();
        let waiting = Waiting::new(&packs);
        Self { repository: repository.clone(), series, waiting, opening, open, range_bytes }
    }

    /// No later call may name a lower block.
    pub(crate) async fn at(&mut self, block: u64) -> Result<Shown, Error> {
        let mut end = self.open_up_to(block).await?;
        for (pack, cursor) in self.open.iter_mut().rev() {
            let cursor = match cursor {
                Ok(cursor) => cursor,
                Err(damage) => {
                    let by = Some((*pack, Found::NoIndex(damage.clone())));
                    return Ok(Shown { end: end.min(pack.end), by });
                }
            };
            while cursor.run.as_ref().is_none_or(|run| run.blocks.end <= block) {
                cursor.run = Some(cursor.runs.next().expect("its span ends with a run"));
            }
            let run = cursor.run.as_ref().expect("it was just set");
            if run.blocks.start > block {
                end = end.min(run.blocks.start);
                continue;
            }
            let found = match run.kind {
                Kind::Data => Found::Data(run.data_before + (block - run.blocks.start) as u32),
                Kind::Hole => Found::Hole,
                Kind::Unreadable => Found::Unreadable,
            };
            return Ok(Shown { end: end.min(run.blocks.end), by: Some((*pack, found)) });
        }
        Ok(Shown { end, by: None })
    }

    /// Returns where the next pack begins.
    async fn open_up_to(&mut self, block: u64) -> Result<u64, Error> {
        self.open.retain(|(pack, _)| pack.end > block);
        loop {
            while self.opening.len() < INDEXES_AHEAD
                && let Some(pack) = self.waiting.pop()
            {
                if pack.end > block {
                    self.opening.push_back(Opening::begin(&self.repository, self.series, pack));
                }
            }
            let Some(pack) = self.opening.front().map(|opening| opening.pack) else {
                return Ok(u64::MAX);
            };
            if pack.first > block {
                return Ok(pack.first);
            }
            let opening = self.opening.pop_front().expect("it was just seen");
            if pack.end > block {
                let reader = split_damage(opening.finish(&self.repository).await)?;
                let cursor = reader.map(|reader| Cursor {
                    runs: reader.index.runs.clone(),
                    reader,
                    run: None,
                });
                let place = self.open.partition_point(|(other, _)| other.added < pack.added);
                self.open.insert(place, (pack, cursor));
            }
        }
    }

    /// For what [`Self::at`] has just found as [`Found::Data`]: the frame with that block, counted
    /// from 0, and the blocks from there to the frame's end.
    pub(crate) fn frame_of(&mut self, pack: &Pack, data: u32) -> (usize, std::ops::Range<u32>) {
        let blocks = Self::reader(&mut self.open, pack).index.frame_blocks;
        ((data / blocks) as usize, data % blocks..blocks)
    }

    /// The blocks of a frame that [`Self::frame_of`] has named.
    pub(crate) async fn frame(&mut self, pack: &Pack, frame: usize) -> Result<Bytes, Error> {
        let reader = Self::reader(&mut self.open, pack);
        reader.frame(&*self.repository.store, frame, self.range_bytes).await
    }

    fn reader<'a>(open: &'a mut [(Pack, Result<Cursor, Damage>)], of: &Pack) -> &'a mut PackReader {
        let place = open.partition_point(|(pack, _)| pack.added < of.added);
        &mut open[place].1.as_mut().expect("it has an index").reader
    }
}

/// The most packs that span one block. They are sorted as those that wait.
fn depth(packs: &[impl Borrow<Pack>]) -> u64 {
    let (mut ends, mut most) = (BTreeMap::new(), 0);
    for pack in packs.iter().rev().map(Borrow::borrow) {
        ends.retain(|_, end| *end > pack.first);
        ends.insert(pack.added, pack.end);
        most = most.max(ends.len() as u64);
    }
    most
}

/// The packs that a merge has not come to yet, given out from the last to the first. All but the
/// next ones are compressed, because a copy of a million would take as much memory as their
/// catalog.
struct Waiting {
    compressed: Vec<Box<[u8]>>,
    next: Vec<Pack>,
}

impl Waiting {
    fn new(packs: &[impl Borrow<Pack>]) -> Self {
        let mut parts = packs.rchunks(PACKS_PER_FRAME).map(|part| part.iter().map(Borrow::borrow));
        let next = parts.next().into_iter().flatten().copied().collect();
        let compress = |part| {
            let compressed = zstd::bulk::compress(&encode_packs(part), ZSTD_LEVEL);
            compressed.expect("it makes room").as_slice().into()
        };
        Self { compressed: parts.rev().map(compress).collect(), next }
    }

    fn pop(&mut self) -> Option<Pack> {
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
