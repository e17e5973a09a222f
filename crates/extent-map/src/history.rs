//! All versions of blocks, not only those that one sequence shows: what a resync of a volume with
//! snapshots carries, what an install moves, and what a scrub reads.

use ballast_block::{BlockRange, Sequence};

use crate::ExtentMap;
use crate::delta::ChangeKind;
use crate::directory::Slot;
use crate::limits::STEP_VERSIONS;
use crate::lookup::{Loaded, Missing};
use crate::page::{Format, PageKind, chunk_records};
use crate::state::{State, range_of};
use crate::types::{DiffData, DiffRun, FreedSink, Lacks, MapError, PageIo, Place};
use crate::version::{RANGE_BLOCKS, TOMBSTONE, Version};

/// Some blocks of one range.
#[derive(Clone, Copy)]
pub(crate) struct Window {
    pub range: u32,
    pub first: u8,
    pub last: u8,
}

impl Window {
    /// The block number of the volume for a block of this range.
    pub fn block(self, within: u8) -> u64 {
        u64::from(self.range) * RANGE_BLOCKS + u64::from(within)
    }

    fn has(self, block: u8) -> bool {
        self.first <= block && block <= self.last
    }
}

/// Whether a page may have versions above `since`. Those in a chunk are older than their ends.
fn may_have_newer(slot: &Slot, since: u64) -> bool {
    slot.kind != PageKind::Chunk || slot.label.highest() > since
}

impl State {
    /// The next blocks from `block` on that may have versions above `since`. The window is as wide
    /// as has about `versions` of them, so that a range with a long history is read piece by piece.
    pub(crate) fn next_window(&self, block: u64, since: u64, versions: usize) -> Option<Window> {
        let range = self.next_changed(range_of(block)..u32::MAX, since)?;
        let first = block.saturating_sub(u64::from(range) * RANGE_BLOCKS) as u8;
        let slots = self.directory.slots(range).iter();
        let chunks =
            slots.filter(|slot| slot.kind == PageKind::Chunk && may_have_newer(slot, since));
        let all =
            chunks.map(|slot| chunk_records(slot.bytes(), Format::Plain)).sum::<usize>() + 256;
        let more = (versions.saturating_mul(256) / all).clamp(1, 256) - 1;
        Some(Window { range, first, last: first.saturating_add(more as u8) })
    }

    /// The versions above `since` in a window, ascending by block and sequence. Unmerged moves are
    /// followed, and an unmerged trim counts as a tombstone on each of its blocks.
    pub(crate) fn versions_in(
        &self,
        window: Window,
        since: u64,
        loaded: &Loaded,
    ) -> Result<Vec<Version>, Vec<Missing>> {
        let Window { range, first, last } = window;
        let mut versions = Vec::new();
        let is_needed =
            |slot: &Slot| slot.first <= last && first <= slot.last && may_have_newer(slot, since);
        self.visit_pages(range, loaded, is_needed, |_, page| {
            page.for_each(first, last, |version| versions.push(version));
        })?;
        let mut moves = Vec::new();
        for change in self.directory.changes(range) {
            let blocks = (change.start..=change.last).filter(|block| window.has(*block));
            match change.kind {
                ChangeKind::Move => moves.push(change),
                _ => versions.extend(blocks.map(|block| change.version(block))),
            }
        }
        for wide in &self.wide {
            let Some((start, end)) = wide.within(range) else { continue };
            let sequence = wide.sequence;
            let hole = |block| Version { sequence, place: TOMBSTONE, crc: 0, block };
            versions.extend((start.max(first)..=end.min(last)).map(hole));
        }
        versions.retain(|version| version.sequence > since);
        // Of a version that came twice the later copy counts, as in a merge.
        versions.reverse();
        versions.sort_by_key(Version::key);
        versions.dedup_by_key(|version| version.key());
        for change in moves {
            let (key, (from, to)) = ((change.start, change.sequence), change.places());
            if let Ok(at) = versions.binary_search_by_key(&key, Version::key)
                && versions[at].place == from
            {
                versions[at].place = to;
            }
        }
        Ok(versions)
    }

    /// How much space a write of `sequence` needs in one block that has these versions.
    fn lacks(&self, versions: &[Version], sequence: u64) -> Lacks {
        let (older, others) =
            versions.split_at(versions.partition_point(|version| version.sequence < sequence));
        let is_held = |from, below| self.holds.has_any_in(from, below);
        if others.first().is_some_and(|next| !is_held(sequence, next.sequence)) {
            return Lacks::Nothing;
        }
        match older.last() {
            Some(old) if !old.is_tombstone() && !is_held(old.sequence, sequence) => Lacks::Version,
            _ => Lacks::Block,
        }
    }
}

/// Groups versions of one window into runs, by write or trim.
pub(crate) fn runs_in(window: Window, mut versions: Vec<Version>) -> Vec<DiffRun> {
    versions.sort_unstable_by_key(|version| (version.sequence, version.block));
    let follows = |a: &Version, b: &Version| {
        let place = if a.is_tombstone() { TOMBSTONE } else { a.place + 1 };
        (a.sequence, a.block.checked_add(1), place) == (b.sequence, Some(b.block), b.place)
    };
    let run = |alike: &[Version]| DiffRun {
        start: window.block(alike[0].block),
        count: alike.len() as u32,
        sequence: Sequence(alike[0].sequence),
        data: (!alike[0].is_tombstone()).then(|| DiffData {
            first: Place(alike[0].place),
            crcs: alike.iter().map(|version| version.crc).collect(),
        }),
    };
    versions.chunk_by(follows).map(run).collect()
}

impl<I: PageIo + FreedSink + 'static> ExtentMap<I> {
    /// Every version of the next blocks at or after `from` that have any, and the first block after
    /// those; `None` at the end of the map. Does not await between the look-up and its return.
    pub async fn next_versions(&self, from: u64) -> Result<Option<(u64, Vec<DiffRun>)>, MapError> {
        self.with_pages(|state, loaded| {
            let Some(window) = state.next_window(from, 0, STEP_VERSIONS) else { return Ok(None) };
            let runs = runs_in(window, state.versions_in(window, 0, loaded)?);
            Ok(Some((window.block(window.last) + 1, runs)))
        })
        .await
    }

    /// Like [`Self::next_versions`], but only the payload that a snapshot shows and the head does
    /// not.
    pub async fn next_history(&self, from: u64) -> Result<Option<(u64, Vec<DiffRun>)>, MapError> {
        self.with_pages(|state, loaded| {
            let Some(window) = state.next_window(from, 0, STEP_VERSIONS) else { return Ok(None) };
            let versions = state.versions_in(window, 0, loaded)?;
            let is_held = |pair: &&[Version]| {
                let (old, new) = (&pair[0], &pair[1]);
                old.is_replaced_by(new)
                    && !old.is_tombstone()
                    && state.holds.has_snapshot_in(old.sequence, new.sequence)
            };
            let held = versions.windows(2).filter(is_held).map(|pair| pair[0]).collect();
            Ok(Some((window.block(window.last) + 1, runs_in(window, held))))
        })
        .await
    }

    /// How much the map lacks of a write of `sequence` to `range`, which may be older than others.
    pub async fn lacks(&self, sequence: Sequence, range: BlockRange) -> Result<Lacks, MapError> {
        self.with_pages(|state, loaded| {
            let (mut lacks, mut block) = (Lacks::Nothing, range.start);
            while block < range.end() {
                let end = range.end().min((block / RANGE_BLOCKS + 1) * RANGE_BLOCKS);
                let window =
                    Window { range: range_of(block), first: block as u8, last: (end - 1) as u8 };
                let versions = state.versions_in(window, 0, loaded)?;
                let mut rest = &versions[..];
                for within in window.first..=window.last {
                    let (own, later) =
                        rest.split_at(rest.partition_point(|version| version.block == within));
                    lacks = lacks.max(state.lacks(own, sequence.0));
                    rest = later;
                }
                block = end;
            }
            Ok(lacks)
        })
        .await
    }
}
