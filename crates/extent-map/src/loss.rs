//! What a map has lost with its unreadable pages.
//!
//! A map abandons only the page that it can't read. It then lacks some versions of some blocks, and
//! every version that it still has is a real one. So a block is known again once it has a version
//! that is newer than all that are missing, or once a peer has supplied those. If only history is
//! lost, a snapshot also knows each version that it shows and that was replaced after it.

use std::ops::Range;

use ballast_block::{BlockRange, Sequence};

use crate::ExtentMap;
use crate::block_runs::BlockRuns;
use crate::delta::ChangeKind;
use crate::directory::{Slot, Slots};
use crate::history::{Window, runs_in};
use crate::limits::SHELVES_MAX;
use crate::lookup::{HEAD, Loaded, page_of};
use crate::merge::Prune;
use crate::page::PageKind;
use crate::shelf::{Shelf, ShelvedPage};
use crate::state::{State, Trim, range_of};
use crate::types::{DiffRun, FreedSink, MapError, PageAddress, PageIo};
use crate::version::{RANGE_BLOCKS, Version};

/// Separate runs of lost blocks that a map keeps track of: some 20 KiB of a checkpoint.
const LOST_RUNS_MAX: usize = 1024;

/// Which versions of a block may be missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Loss {
    /// None that is newer than this.
    pub upto: Sequence,
    /// Only snapshots and pins before this sequence showed them; `None` if the head may have.
    pub before: Option<Sequence>,
    /// Only the last changes are missing, so what the map shows is worth salvaging.
    pub is_recent: bool,
    /// The newest version was never missing, so [`ExtentMap::proven`] holds. Otherwise a merge may
    /// have taken an older version for the newest, and noted a later write as its end.
    pub has_true_ends: bool,
}

impl Loss {
    /// Whether it concerns the snapshot or pin at `at`; `None` is the head.
    pub fn concerns(self, at: Option<Sequence>) -> bool {
        self.before.is_none_or(|end| at.is_some_and(|at| at < end))
    }

    fn and(self, other: Self) -> Self {
        Self {
            upto: self.upto.max(other.upto),
            before: self.before.zip(other.before).map(|(one, other)| one.max(other)),
            is_recent: self.is_recent && other.is_recent,
            has_true_ends: self.has_true_ends && other.has_true_ends,
        }
    }
}

/// The blocks of which a map may lack versions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LostBlocks(BlockRuns<Loss>);

impl LostBlocks {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// All of them, in ascending runs.
    pub fn runs(&self) -> impl DoubleEndedIterator<Item = (Range<u64>, Loss)> {
        self.0.iter()
    }

    /// Those among `blocks`.
    pub fn within(&self, blocks: Range<u64>) -> impl Iterator<Item = (Range<u64>, Loss)> {
        self.0.within(blocks)
    }

    pub fn count(&self) -> u64 {
        self.runs().map(|(run, _)| run.end - run.start).sum()
    }

    /// Adds blocks. Beyond `LOST_RUNS_MAX`, those between the closest runs count as lost too.
    pub fn add(&mut self, blocks: Range<u64>, loss: Loss) {
        self.0.add(blocks, loss, Loss::and);
        let mut widest_gap = RANGE_BLOCKS;
        while self.0.len() > LOST_RUNS_MAX {
            self.0.join(|gap, one, next| (gap <= widest_gap).then(|| one.and(next)));
            widest_gap = widest_gap.saturating_mul(2);
        }
    }

    /// Takes blocks off whose versions are all there again. Returns whether it did: it does not if
    /// that splits a run and there are too many.
    pub fn remove(&mut self, blocks: Range<u64>) -> bool {
        let mut left = self.0.clone();
        left.remove(blocks);
        let fits = left.len() <= LOST_RUNS_MAX;
        if fits {
            self.0 = left;
        }
        fits
    }

    /// Notes that the head knows `blocks` again, and so does every snapshot from `since` on.
    pub fn end_for_head(&mut self, blocks: Range<u64>, since: Sequence) {
        for (run, loss) in self.within(blocks).collect::<Vec<_>>() {
            if loss.before.is_none() && self.remove(run.clone()) {
                self.add(run, Loss { before: Some(since), ..loss });
            }
        }
    }

    /// Keeps those that the snapshot or pin at `at` has lost; `None` is the head. A later one has
    /// lost no more than an earlier one.
    pub fn keep_those_of(&mut self, at: Option<Sequence>) {
        self.0.retain(|loss| loss.concerns(at));
    }
}

impl<I: PageIo + FreedSink + 'static> ExtentMap<I> {
    /// Abandons the unreadable page at `at`, of the 256 blocks from `first` on. The map no longer
    /// knows which payload the page referred to. Returns the blocks that it may have had versions
    /// of, or `None` if it was abandoned or replaced already.
    ///
    /// With `may_return`, the page is shelved for [`Self::restore_shelf`]. The range must then have
    /// lost nothing so far but shelved pages.
    pub fn lose(
        &self,
        first: u64,
        at: PageAddress,
        may_return: bool,
    ) -> Option<(Range<u64>, Loss)> {
        let (uncached, within, mut loss) =
            self.state.borrow_mut().lose_page(range_of(first), at, may_return)?;
        // Below that level a merge raises labels across the lost page.
        loss.has_true_ends &= self.io.stores_ends();
        self.cache.subtract(uncached);
        Some((first + within.start..first + within.end, loss))
    }

    /// Each range with shelved pages, by its first block. The root does not record them.
    pub fn shelves(&self) -> Vec<(u64, Shelf)> {
        let state = self.state.borrow();
        state
            .shelves
            .iter()
            .map(|(range, shelf)| (u64::from(*range) * RANGE_BLOCKS, shelf.clone()))
            .collect()
    }

    /// Whether the range of `block` has shelved pages.
    pub fn has_shelf(&self, block: u64) -> bool {
        self.state.borrow().shelves.contains_key(&range_of(block))
    }

    /// Restores one of the [`Self::shelves`] of a checkpoint. Call it before any change or merge.
    pub fn recall_shelf(&self, first: u64, shelf: Shelf) {
        self.state.borrow_mut().shelves.insert(range_of(first), shelf);
    }

    /// Abandons the shelved pages of `blocks` for good: their payload may be freed, or their ranges
    /// have lost more.
    pub fn forget_shelves(&self, blocks: Range<u64>) {
        self.state.borrow_mut().forget_shelves(blocks);
    }

    /// Reads the shelved pages of the range from block `first` on, and puts back their versions of
    /// the blocks that are still `lost`. If that gives `None`, it stops. Returns whether the range
    /// is whole again, without an await since the change.
    ///
    /// # Errors
    /// [`MapError`], of a shelved page or of another in the range.
    pub async fn restore_shelf(
        &self,
        first: u64,
        lost: impl Fn() -> Option<LostBlocks>,
    ) -> Result<bool, MapError> {
        let (range, mut found) = (range_of(first), Vec::new());
        let shelf = self.state.borrow().shelves.get(&range).cloned();
        let Some(Shelf { pages, .. }) = shelf else { return Ok(false) };
        for page in &pages {
            let Some(missing) = page.missing(range) else { return Ok(false) };
            self.open_page(&missing).await?.for_each(0, u8::MAX, |version| found.push(version));
        }
        if lost().is_none() {
            return Ok(false);
        }
        // A merge puts the moves of those versions on the shelf.
        self.merge_at(first).await?;
        let window = Window { range, first: 0, last: u8::MAX };
        let had = self.with_pages(|state, loaded| state.versions_in(window, 0, loaded)).await?;
        let Some(lost) = lost() else { return Ok(false) };
        let state = &mut *self.state.borrow_mut();
        let has_moved =
            state.directory.changes(range).any(|change| change.kind == ChangeKind::Move);
        let shelf = state.shelves.get(&range).filter(|shelf| shelf.pages == pages && !has_moved);
        let Some(shelf) = shelf else { return Ok(false) };
        found.retain_mut(|version| {
            let block = window.block(version.block);
            shelf.follow_moves(block, version);
            lost.within(block..block + 1).next().is_some()
                && had.binary_search_by_key(&version.key(), Version::key).is_err()
        });
        state.forget_shelves(first..first + 1);
        for DiffRun { start, count, sequence, data } in runs_in(window, found) {
            match data {
                Some(data) => state.write(sequence.0, start, data.first.0, &data.crcs),
                None => _ = state.trim(sequence.0, start, count.into(), true),
            }
        }
        Ok(true)
    }

    /// The sequence of the version that each block of `range` shows, now or at a pinned sequence;
    /// 0 for a block without one.
    pub async fn sequences(
        &self,
        at: Option<Sequence>,
        range: BlockRange,
    ) -> Result<Vec<Sequence>, MapError> {
        self.with_pages(|state, loaded| {
            let shown = state.shown(at.map_or(HEAD, |at| at.0), range, loaded)?;
            Ok(shown.iter().map(|version| Sequence(version.sequence)).collect())
        })
        .await
    }

    /// For each block of `range`: whether the version that it shows at `at` was still the newest
    /// then, so that no lost page of history can have the right one.
    pub async fn proven(&self, at: Sequence, range: BlockRange) -> Result<Vec<bool>, MapError> {
        self.with_pages(|state, loaded| {
            let blocks = (range.start..).zip(state.shown(at.0, range, loaded)?);
            Ok(blocks
                .map(|(block, version)| state.proves(at.0, block, version.sequence, loaded))
                .collect())
        })
        .await
    }

    /// Merges the changes of the range that has `block`.
    pub async fn merge_at(&self, block: u64) -> Result<(), MapError> {
        self.merge_range(range_of(block), Prune::Changed).await
    }
}

impl State {
    /// Whether `block` still had the version of `sequence` at `at`. Call it after a look-up at
    /// `at`, which has brought in the pages that can tell.
    fn proves(&self, at: u64, block: u64, sequence: u64, loaded: &Loaded) -> bool {
        let within = (block % RANGE_BLOCKS) as u8;
        let slots = self.directory.slots(range_of(block));
        let mut pages = slots.iter().filter_map(|slot| Some((slot, page_of(slot, loaded)?)));
        pages.any(|(slot, page)| {
            if slot.kind.is_head() {
                // It is the tip or an unmerged change, so all that is in history is older.
                return page.tip(within).is_some_and(|tip| tip.sequence <= sequence);
            }
            let mut is_proven = false;
            page.for_each_ended((within, within), slot.label, |version, end| {
                is_proven |= version.sequence == sequence && at < end;
            });
            is_proven
        })
    }

    /// Returns the bytes that left the cache, and which blocks of the range have lost what.
    fn lose_page(
        &mut self,
        range: u32,
        at: PageAddress,
        may_return: bool,
    ) -> Option<(usize, Range<u64>, Loss)> {
        let pages = self.directory.range(range)?;
        let is_it = |slot: &Slot| !slot.dirty && slot.at == at;
        let (nth, newest) = (pages.slots().iter().position(is_it)?, pages.newest);
        let mut slots = pages.slots().to_vec();
        let lost = slots.remove(nth);
        self.directory.range_mut(range).slots = Slots::from_vec(slots);
        self.directory.leaf_mut(range).dirty = true;
        let fits = self.shelves.len() < SHELVES_MAX || self.shelves.contains_key(&range);
        // The places in a page of a stale map may belong to others.
        if may_return && fits && !self.is_stale {
            let page = ShelvedPage { at, crc: lost.crc, kind: lost.kind as u8 };
            self.shelves.entry(range).or_default().pages.push(page);
        } else {
            let first = u64::from(range) * RANGE_BLOCKS;
            self.forget_shelves(first..first + 1);
            self.superseded.push(at);
        }
        self.note_history(range);
        self.usage.changed(range);
        let uncached = lost.page.map_or(0, |page| page.memory());
        self.clean_bytes -= uncached;
        let (within, upto, before) = if lost.kind == PageKind::Chunk {
            let end = lost.label.highest().min(newest);
            (
                u64::from(lost.first)..u64::from(lost.last) + 1,
                end.saturating_sub(1),
                Some(Sequence(end)),
            )
        } else {
            self.keep_trims(range);
            (0..RANGE_BLOCKS, newest, None)
        };
        let (upto, has_true_ends) = (Sequence(upto), before.is_some());
        Some((uncached, within, Loss { upto, before, is_recent: false, has_true_ends }))
    }

    /// Frees the shelved pages of the ranges that have any of `blocks`.
    pub(crate) fn forget_shelves(&mut self, blocks: Range<u64>) {
        let is_among = |range: &u32, _: &mut Shelf| overlap(*range, &blocks).is_some();
        let pages = self.shelves.extract_if(.., is_among).flat_map(|(_, shelf)| shelf.pages);
        self.superseded.extend(pages.map(|page| page.at));
    }

    /// Leaves tombstones where a trim meets a shelved head page, whose versions it must hide.
    pub(crate) fn trim_shelved(&mut self, sequence: u64, blocks: Range<u64>) {
        let headless = self.shelves.iter().filter(|(_, shelf)| shelf.has_head());
        for part in Vec::from_iter(headless.filter_map(|(range, _)| overlap(*range, &blocks))) {
            self.trim(sequence, part.start, part.end - part.start, true);
        }
    }

    /// Makes the unmerged trims of a range leave tombstones, although what they hide is lost.
    fn keep_trims(&mut self, range: u32) {
        for Trim { sequence, start, last } in self.trims(range) {
            let first = u64::from(range) * RANGE_BLOCKS + u64::from(start);
            self.trim(sequence, first, u64::from(last - start) + 1, true);
        }
    }
}

/// Those of `blocks` that are in `range`, if any.
fn overlap(range: u32, blocks: &Range<u64>) -> Option<Range<u64>> {
    let first = u64::from(range) * RANGE_BLOCKS;
    Some(blocks.start.max(first)..blocks.end.min(first + RANGE_BLOCKS))
        .filter(|part| !part.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEAD_PAGE: Loss =
        Loss { upto: Sequence(7), before: None, is_recent: false, has_true_ends: false };

    #[test]
    fn blocks_between_two_lost_pages_are_not_lost() {
        let mut lost = LostBlocks::default();
        lost.add(512..768, HEAD_PAGE);
        lost.add(12_800..13_056, HEAD_PAGE);
        assert_eq!((lost.count(), lost.within(768..12_800).count()), (512, 0));
        lost.end_for_head(512..768, Sequence(20));
        lost.keep_those_of(Some(Sequence(19)));
        assert_eq!(lost.count(), 512);
        lost.keep_those_of(Some(Sequence(20)));
        assert_eq!(lost.runs().collect::<Vec<_>>(), [(12_800..13_056, HEAD_PAGE)]);
    }

    #[test]
    fn too_many_runs_are_joined_and_none_is_forgotten() {
        let mut lost = LostBlocks::default();
        let starts = || (0..3 * LOST_RUNS_MAX as u64).map(|nth| nth * nth * RANGE_BLOCKS);
        starts().for_each(|start| lost.add(start..start + 1, HEAD_PAGE));
        assert!(lost.runs().count() <= LOST_RUNS_MAX);
        assert!(starts().all(|start| lost.within(start..start + 1).count() == 1));
    }
}
