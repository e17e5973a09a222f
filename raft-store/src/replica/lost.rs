//! Blocks whose mapping a replica's extent map has lost.
//!
//! When a page is unreadable even on retry, only its mappings are lost. Log and vote are intact, so
//! the replica votes and acknowledges as before. Reads of these blocks are refused until a resync
//! in place ([`ResyncBase::Lost`]) has restored them from a peer. The location of their old payload
//! is lost too, so it stays allocated until a sweep finds it ([`super::sweep`]).
//!
//! A page of history takes only older snapshots and pins with it. The head and newer snapshots stay
//! readable, and the loss ends when the last snapshot that it concerns is deleted, so a sole copy
//! survives it.
//!
//! [`ResyncBase::Lost`]: super::ResyncBase::Lost

use std::collections::BTreeMap;
use std::rc::Rc;

use ballast_block::{ReplicaId, Sequence};
use ballast_extent_map::{ExtentMap, Gaps, Loss, MapError, PageSubject, snapshots_in};

use crate::pool::shared::{Shared, count};
use crate::replica::condition::MapState;
use crate::replica::core::{Map, ReplicaInner};
use crate::replica::install::Drained;
use crate::replica::resync::ResyncState;
use crate::replica::saved::ReplicaV1;

/// Blocks covered by one page of the map.
const PAGE_BLOCKS: u64 = 256;

/// Blocks covered by one leaf of the map's directory.
const LEAF_BLOCKS: u64 = 256 * PAGE_BLOCKS;

/// A range that covers all lost blocks, and possibly others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LostBlocks {
    /// The first block.
    pub start: u64,
    /// The first block after the range.
    pub end: u64,
}

impl LostBlocks {
    /// The whole volume.
    pub const ALL: Self = Self { start: 0, end: u64::MAX };

    /// The blocks that a page covered.
    pub(crate) fn of(what: PageSubject) -> Self {
        match what {
            PageSubject::Blocks(start) => Self { start, end: start + PAGE_BLOCKS },
            PageSubject::Directory(start) => Self { start, end: start + LEAF_BLOCKS },
            PageSubject::Changes => Self::ALL,
        }
    }

    /// Whether the range overlaps `start..end`.
    pub fn touches(self, start: u64, end: u64) -> bool {
        start < self.end && self.start < end
    }

    /// The smallest range that covers both `self` and `more`.
    pub(crate) fn and(self, more: Option<Self>) -> Self {
        match more {
            None => self,
            Some(more) => Self { start: self.start.min(more.start), end: self.end.max(more.end) },
        }
    }
}

impl ReplicaInner {
    /// Handles an error of the replica's own map: marks the blocks of a damaged page as lost.
    pub(crate) fn note_map_damage(&self, error: &MapError) {
        let (MapError::DamagedPage { what, at, .. } | MapError::ReadPage { what, at, .. }) = *error
        else {
            return;
        };
        if self.dropped.get() || self.shared.check().is_err() {
            return;
        }
        let loss = match what {
            PageSubject::Blocks(first) => self.map.borrow().lose(first, at),
            PageSubject::Directory(_) | PageSubject::Changes => Loss::Everything,
        };
        if loss == Loss::Nothing {
            return;
        }
        count(&self.shared.counters.damaged_pages, 1);
        self.note_delta();
        self.shared.merged.notify_waiters();
        self.lose(LostBlocks::of(what), loss);
        tracing::error!(replica = %self.descriptor.replica, %error, ?loss,
            "part of the extent map is lost");
    }

    /// The blocks that the snapshot or pin at `at` has lost; `None` is the head.
    pub(crate) fn lost_for(&self, at: Option<Sequence>) -> Option<LostBlocks> {
        self.lost().filter(|_| self.damage.loss.get().is_none_or(|loss| loss.concerns(at)))
    }

    /// Ends a loss of history that concerns no snapshot any more.
    pub(crate) fn end_idle_loss(&self) {
        if self.lost().is_some() && self.lost_for(self.map().snapshots().first().copied()).is_none()
        {
            self.set_lost(None);
        }
    }

    /// Handles an error of a resync's map. A damaged resync accepts no more changes. If it is
    /// already installed, the replica's own map is incomplete and counts as lost.
    pub(crate) fn note_resync_damage(&self, resync: &Rc<ResyncState>, error: &MapError) {
        let is_damage = matches!(error, MapError::DamagedPage { .. } | MapError::ReadPage { .. });
        let is_known = resync.damaged.get() && !resync.installed.get();
        if !is_damage || is_known || !self.is_current(resync) || self.shared.check().is_err() {
            return;
        }
        count(&self.shared.counters.damaged_pages, 1);
        tracing::error!(replica = %self.descriptor.replica, %error, "changes of a resync are lost");
        match resync.installed.get() {
            true => self.lose_all(),
            false => resync.damaged.set(true),
        }
    }

    /// Whether `resync` is the replica's current resync.
    pub(crate) fn is_current(&self, resync: &Rc<ResyncState>) -> bool {
        self.resync.borrow().as_ref().is_some_and(|now| Rc::ptr_eq(now, resync))
    }

    /// Restores the map state and the leaked blocks from a checkpoint. `found` is what has been
    /// lost since, with leaves or changes, which concern the head and every snapshot.
    pub(crate) fn recall_lost(&self, found: Option<LostBlocks>, saved: &ReplicaV1) {
        let known = saved.map_lost.then_some(match saved.lost_end {
            0 => LostBlocks::ALL,
            end => LostBlocks { start: saved.lost_from, end },
        });
        let lost = found.map(|found| found.and(known)).or(known);
        let upto = (saved.resynced_upto > 0).then_some(Sequence(saved.resynced_upto));
        self.set_map_state(MapState::new(lost, upto));
        let before = Some(Sequence(saved.lost_before)).filter(|it| it.0 > 0 && found.is_none());
        self.damage.loss.set(before.map(Loss::Before));
        let leaked = LostBlocks { start: saved.leaked_from, end: saved.leaked_end };
        let leaked = (leaked.end > 0).then_some(leaked);
        leaked.into_iter().chain(lost).for_each(|blocks| self.note_leak(blocks));
    }

    fn lose(&self, more: LostBlocks, loss: Loss) {
        let before = self.lost().map(|_| self.damage.loss.get().unwrap_or(Loss::Everything));
        self.damage.loss.set(before.max(Some(loss)));
        self.set_lost(Some(more.and(self.lost())));
        self.note_leak(more);
        self.damage.losses.set(self.damage.losses.get() + 1);
        self.end_idle_loss();
    }

    /// Replaces an untrustworthy map with an empty one, and marks all blocks as lost.
    pub(crate) fn lose_all(&self) {
        let (owner, empty) = (self.descriptor.replica, self.empty_map());
        let map = self.map.replace(Rc::new(empty));
        let resync = self.resync.borrow_mut().take();
        if let Some(resync) = resync {
            // After an install, the map may already own some of the blocks. If both maps freed
            // them, the second could free reused space. Blocks that only the resync had stay
            // allocated until the sweep.
            let map = resync.map.clone();
            match resync.installed.get() {
                true => self.shared.drained.borrow_mut().push(Drained::wholly(owner, map)),
                false => self.shared.abandon(owner, map),
            }
        }
        self.set_map_state(MapState::new(Some(LostBlocks::ALL), None));
        self.lose(LostBlocks::ALL, Loss::Everything);
        self.note_delta();
        self.shared.abandon(owner, map);
        self.shared.merged.notify_waiters();
        self.shared.work.notify_one();
    }
}

/// Loads a checkpoint's extent map, and returns it with the blocks of its damaged pages. Log and
/// vote are intact regardless, so the replica stays and fetches those blocks from its peers.
pub(crate) async fn load_map(
    shared: &Rc<Shared>,
    replica: ReplicaId,
    saved: &ReplicaV1,
) -> (Map, Option<LostBlocks>, Gaps) {
    if shared.salvages {
        return crate::salvage::load_map(shared, saved).await;
    }
    let empty = || {
        let map = ExtentMap::new(shared.map_io.clone(), &shared.pages);
        // The refill brings their versions back.
        snapshots_in(&saved.map).into_iter().for_each(|at| map.add_snapshot(at));
        (map, Some(LostBlocks::ALL), Gaps::default())
    };
    let io = shared.map_io.clone();
    let (map, damaged) = match ExtentMap::load_partly(&saved.map, io, &shared.pages).await {
        Ok(loaded) => loaded,
        Err(error) => {
            tracing::error!(%replica, %error, "extent map is lost");
            count(&shared.counters.damaged_pages, 1);
            return empty();
        }
    };
    if saved.map_lost && saved.lost_end == 0 {
        shared.abandon(replica, Rc::new(map));
        return empty();
    }
    let mut lost = None;
    for error in damaged {
        tracing::error!(%replica, %error, "part of the extent map is lost");
        count(&shared.counters.damaged_pages, 1);
        if let MapError::DamagedPage { what, .. } | MapError::ReadPage { what, .. } = error {
            lost = Some(LostBlocks::of(what).and(lost));
        }
    }
    (map, lost, Gaps::default())
}

/// The trims since a resync in place began. Trimming an unmapped block leaves no trace in the map,
/// so the resync could otherwise resurrect older data.
#[derive(Debug, Default)]
pub(crate) struct Trims {
    /// One for each snapshot that was cut meanwhile, which must not see a later trim in place of
    /// the one before it.
    before_cuts: Vec<NewestTrims>,
    since_cut: NewestTrims,
}

impl Trims {
    /// Records a trim of blocks `start..end`. `sequence` must rise from call to call.
    pub fn note(&mut self, sequence: Sequence, start: u64, end: u64) {
        self.since_cut.note(sequence, start, end);
    }

    /// Records that a snapshot was cut.
    pub fn cut(&mut self) {
        if !self.since_cut.0.is_empty() {
            self.before_cuts.push(std::mem::take(&mut self.since_cut));
        }
    }

    /// The trims later than `sequence` within `start..end` that the head or a snapshot may show:
    /// each with its blocks.
    pub fn after(&self, sequence: Sequence, start: u64, end: u64) -> Vec<(Sequence, u64, u64)> {
        let all = self.before_cuts.iter().chain([&self.since_cut]);
        all.flat_map(|trims| trims.after(sequence, start, end)).collect()
    }
}

/// The newest trim of each block.
#[derive(Debug, Default)]
struct NewestTrims(BTreeMap<u64, Sequence>);

impl NewestTrims {
    fn note(&mut self, sequence: Sequence, start: u64, end: u64) {
        let behind = self.at(end);
        let within = self.0.range(start..=end);
        let within: Vec<_> = within.map(|(&key, _)| key).collect();
        within.iter().for_each(|key| _ = self.0.remove(key));
        self.0.insert(start, sequence);
        self.0.insert(end, behind);
    }

    fn at(&self, block: u64) -> Sequence {
        let before = self.0.range(..=block).next_back();
        before.map_or(Sequence(0), |(_, &sequence)| sequence)
    }

    fn after(&self, sequence: Sequence, start: u64, end: u64) -> Vec<(Sequence, u64, u64)> {
        let borders = self.0.range(start + 1..end).map(|(&key, _)| key);
        let starts = std::iter::once(start).chain(borders.clone());
        let ends = borders.chain([end]);
        let stretches = starts.zip(ends).map(|(from, to)| (self.at(from), from, to));
        stretches.filter(|(trimmed, ..)| *trimmed > sequence).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BLOCKS: u64 = 12;

    #[test]
    fn the_newest_trim_of_each_block_is_known() {
        let mut state = 5_u64;
        let mut below = |end: u64| {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            (state >> 33) % end
        };
        for _ in 0..300 {
            let (mut trims, mut newest) = (Trims::default(), [0; BLOCKS as usize]);
            for sequence in 1..=below(8) {
                let start = below(BLOCKS);
                let end = start + 1 + below(BLOCKS - start);
                trims.note(Sequence(sequence), start, end);
                newest[start as usize..end as usize].fill(sequence);
            }
            let since = below(8);
            let start = below(BLOCKS);
            let end = start + 1 + below(BLOCKS - start);
            let mut told = [0; BLOCKS as usize];
            for (sequence, from, to) in trims.after(Sequence(since), start, end) {
                told[from as usize..to as usize].fill(sequence.0);
            }
            for block in 0..BLOCKS {
                let known = newest[block as usize];
                let wanted = (start..end).contains(&block) && known > since;
                assert_eq!(told[block as usize], if wanted { known } else { 0 }, "{trims:?}");
            }
        }
    }
}
