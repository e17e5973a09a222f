//! Pins, and the diff from an earlier sequence to a pinned one.
//!
//! A pin holds the map's snapshots, too. Its diff then has every version that the pinned sequence
//! or one of those snapshots shows (hazard **resync-without-history**).

use std::ops::Range;

use ballast_block::{BlockRange, Sequence};

use crate::ExtentMap;
use crate::history::{Window, runs_in};
use crate::lookup::{Loaded, Missing};
use crate::state::{State, range_of};
use crate::types::{DiffCursor, DiffPage, DiffRun, FreedSink, MapError, PageIo, PinId};
use crate::version::{RANGE_BLOCKS, Version};

impl<I: PageIo + FreedSink + 'static> ExtentMap<I> {
    /// Pins what the map shows at `sequence`. That must be the newest sequence, so that none of
    /// those versions has been dropped yet.
    pub fn pin(&self, sequence: Sequence) -> PinId {
        self.pin_with(sequence, [])
    }

    /// Like [`Self::pin`], and keeps these snapshots even if they are deleted.
    pub fn pin_with(
        &self,
        sequence: Sequence,
        snapshots: impl IntoIterator<Item = Sequence>,
    ) -> PinId {
        let older = snapshots.into_iter().filter(|snapshot| *snapshot < sequence);
        let mut sequences: Vec<u64> = older.chain([sequence]).map(|sequence| sequence.0).collect();
        sequences.sort_unstable();
        sequences.dedup();
        let state = &mut *self.state.borrow_mut();
        let id = state.next_id;
        state.next_id += 1;
        sequences.iter().for_each(|&sequence| state.holds.pin(sequence));
        state.pins.insert(id, sequences);
        PinId(id)
    }

    /// Releases a pin; [`Self::prune`] frees its space.
    pub fn unpin(&self, pin: PinId) {
        let state = &mut *self.state.borrow_mut();
        let Some(sequences) = state.pins.remove(&pin.0) else { return };
        for sequence in sequences {
            state.holds.unpin(sequence);
            state.hold_dropped(sequence);
        }
    }

    /// The first of `blocks` whose MiB may have a write or trim after `since`. Reads no page. What
    /// the map has lost looks unchanged.
    pub fn next_changed(&self, blocks: Range<u64>, since: Sequence) -> Option<u64> {
        let end = u32::try_from(blocks.end.div_ceil(RANGE_BLOCKS)).unwrap_or(u32::MAX);
        let range = self.state.borrow().next_changed(range_of(blocks.start)..end, since.0)?;
        Some(blocks.start.max(u64::from(range) * RANGE_BLOCKS))
    }

    /// Returns the versions of a pin that are newer than `since`, starting at `from`, up to about
    /// `max_blocks`. Applying all runs, in any order, to a map at `since` that knows the pin's
    /// snapshots yields what the pin shows, and those snapshots.
    pub async fn diff(
        &self,
        pin: PinId,
        since: Sequence,
        from: impl Into<DiffCursor>,
        max_blocks: usize,
    ) -> Result<DiffPage, MapError> {
        let (mut runs, mut at, mut blocks) = (Vec::new(), from.into(), 0);
        loop {
            let step = self.with_pages(|state, loaded| {
                let Some(pinned) = state.pins.get(&pin.0) else {
                    return Ok(Err(MapError::NotPinned(pin)));
                };
                if since.0 > 0 && since.0 < state.floor {
                    return Ok(Err(MapError::DiffTooOld { since, floor: Sequence(state.floor) }));
                }
                let step = match pinned[..] {
                    [only] => state
                        .diff_step(only, since.0, at.block, max_blocks, loaded)?
                        .map(|(next, runs)| (next.into(), runs)),
                    ref held => state.history_step(held, since.0, at, max_blocks, loaded)?,
                };
                Ok(Ok(step))
            });
            let Some((next, more)) = step.await?? else {
                return Ok(DiffPage { runs, next: None, partly: None });
            };
            blocks += more.iter().map(|run| run.count as usize).sum::<usize>();
            runs.extend(more);
            at = next;
            if blocks >= max_blocks {
                return Ok(DiffPage { runs, next: Some(at.block), partly: at.partly });
            }
        }
    }
}

/// Where to continue, and the changes before that; `None` at the end of the map.
pub(crate) type Step<Next> = Result<Option<(Next, Vec<DiffRun>)>, Vec<Missing>>;

impl State {
    /// The first of `ranges` that may have changed after `since`.
    pub(crate) fn next_changed(&self, ranges: Range<u32>, since: u64) -> Option<u32> {
        self.directory.present(ranges.start, ranges.end).find(|&range| {
            self.directory.range(range).expect("present").newest > since
                || self.directory.delta(range).is_some()
                || self.wide.iter().any(|wide| wide.within(range).is_some())
        })
    }

    /// The changes that sequence `at` shows in the next range at or after `block` that may have
    /// any, up to `most` blocks of data.
    pub(crate) fn diff_step(
        &self,
        at: u64,
        since: u64,
        block: u64,
        most: usize,
        loaded: &Loaded,
    ) -> Step<u64> {
        let Some(range) = self.next_changed(range_of(block)..u32::MAX, since) else {
            return Ok(None);
        };
        let first = block.saturating_sub(u64::from(range) * RANGE_BLOCKS) as u8;
        let window = Window { range, first, last: u8::MAX };
        let blocks = BlockRange::new(window.block(first), 256 - u32::from(first));
        let mut versions = self.shown(at, blocks, loaded)?;
        versions.retain(|version| version.place != 0 && version.sequence > since);
        let mut next = window.block(u8::MAX) + 1;
        let mut data = versions.iter().enumerate().filter(|(_, version)| !version.is_tombstone());
        if let Some((nth, left_out)) = data.nth(most) {
            next = window.block(left_out.block);
            versions.truncate(nth);
        }
        let mut runs = runs_in(window, versions);
        runs.sort_unstable_by_key(|run| run.start);
        Ok(Some((next, runs)))
    }

    /// At most `most` of the versions above `since` that any of the `held` sequences shows, from
    /// `at` on.
    fn history_step(
        &self,
        held: &[u64],
        since: u64,
        at: DiffCursor,
        most: usize,
        loaded: &Loaded,
    ) -> Step<DiffCursor> {
        let Some(window) = self.next_window(at.block, since, most) else { return Ok(None) };
        let all = self.versions_in(window, since, loaded)?;
        let is_wanted = |&(nth, version): &(usize, &Version)| {
            let next = all.get(nth + 1).filter(|next| next.block == version.block);
            let holder = held.get(held.partition_point(|&held| held < version.sequence));
            let is_given = window.block(version.block) == at.block
                && Some(Sequence(version.sequence)) <= at.partly;
            !is_given && holder.is_some_and(|&held| next.is_none_or(|next| held < next.sequence))
        };
        let mut wanted: Vec<Version> =
            all.iter().enumerate().filter(is_wanted).map(|(_, version)| *version).collect();
        let next = match wanted.get(most) {
            None => DiffCursor::from(window.block(window.last) + 1),
            Some(left_out) => {
                let given = wanted[..most].last().filter(|last| last.block == left_out.block);
                let partly = given.map(|last| Sequence(last.sequence));
                DiffCursor { block: window.block(left_out.block), partly }
            }
        };
        wanted.truncate(most);
        Ok(Some((next, runs_in(window, wanted))))
    }
}
