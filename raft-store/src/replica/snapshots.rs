//! A replica's snapshots: which of them it has complete, and what its map must keep for them.
//!
//! The map knows a snapshot by its sequence, and the replica has the names. The map keeps versions
//! for a snapshot only from the moment it is added, so one is never added below what the map may
//! already have (hazard **resync-without-history**). A resync in place therefore adds the offered
//! snapshots first, and they have no name until the log or the install brings it.
//!
//! A snapshot that an offered state lacks, although it is older than that state, is deleted. The
//! replica drops it at once, and does not add it again if its own log still cuts it. So a named
//! snapshot is always complete, apart from blocks that the map has lost. So is a deleted one that
//! stays for a clone ([`super::held`]).

use std::collections::{BTreeMap, BTreeSet};

use ballast_block::geometry::BLOCK_SIZE_U64;
use ballast_block::{BlockRange, Sequence, SnapshotId};

use crate::pool::CheckpointError;
use crate::replica::core::{Map, ReplicaInner};
use crate::replica::held::hold_needed;
use crate::replica::read::ReadTarget;
use crate::replica::{ReadError, ReadPart, Replica};
use crate::types::LogId;

/// Snapshots, each with the sequence at which it was cut.
pub type Snapshots = BTreeMap<SnapshotId, Sequence>;

/// What one log entry does to a volume's snapshots, in this order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SnapshotChange {
    /// New snapshots of what is applied.
    pub cut: Vec<SnapshotId>,
    pub delete: Vec<SnapshotId>,
    /// The volume is deleted and only its snapshots stay: everything is trimmed, under this
    /// sequence.
    pub end: Option<Sequence>,
}

impl Replica {
    /// Applies the entry at `id`, which cuts or deletes snapshots. Memory only.
    pub fn apply_snapshot_change(&self, id: LogId, change: &SnapshotChange) {
        let inner = &self.inner;
        let (map, at) = (inner.map(), inner.applied.sequence());
        if !change.cut.is_empty() && (map.has_snapshot(at) || Some(at) >= inner.newest_in_place()) {
            map.add_snapshot(at);
            inner.snapshots.change(|names| names.extend(change.cut.iter().map(|&id| (id, at))));
            if let Some(resync) = inner.resync.current() {
                resync.note_snapshot_cut();
            }
        }
        if !change.delete.is_empty() {
            hold_needed(inner, |id, _| change.delete.contains(&id));
            inner.snapshots.change(|names| names.retain(|id, _| !change.delete.contains(id)));
            inner.drop_unnamed();
        }
        if let Some(sequence) = change.end {
            inner.unmap(sequence, 0, u64::MAX);
        }
        inner.advance(id, change.end);
    }

    pub fn snapshots(&self) -> Snapshots {
        Snapshots::clone(&self.inner.snapshots.all())
    }

    /// Whether this replica can serve that snapshot, apart from blocks that its map has lost.
    pub fn has_snapshot(&self, id: SnapshotId) -> bool {
        self.inner.snapshot_at(id).is_some()
    }

    /// Reads `range` of a snapshot, checked. A snapshot never changes, so any replica may answer.
    pub async fn read_snapshot(
        &self,
        id: SnapshotId,
        range: BlockRange,
    ) -> Result<Vec<ReadPart>, ReadError> {
        let _reading = self.inner.shared.note_read();
        let _in_flight = self.inner.read_ahead(ReadTarget::Snapshot(id), range).await;
        self.inner.read(ReadTarget::Snapshot(id), range).await
    }

    pub async fn snapshot_allocation(
        &self,
        id: SnapshotId,
        range: BlockRange,
    ) -> Result<Vec<(bool, u32)>, ReadError> {
        self.inner.allocation(ReadTarget::Snapshot(id), range).await
    }

    /// The bytes that each snapshot needs, and no newer one nor the head. Deleting the oldest frees
    /// that much, and any other at most that much. Changes count once they are merged.
    pub fn snapshot_bytes(&self) -> BTreeMap<SnapshotId, u64> {
        let (map, mut charged) = (self.inner.map(), BTreeSet::new());
        let bytes = |(&id, &at): (&SnapshotId, &Sequence)| {
            // Snapshots without a write between them are one in the map, and charged once.
            let blocks = if charged.insert(at) { map.charged_to(at) } else { 0 };
            (id, blocks * BLOCK_SIZE_U64)
        };
        self.inner.snapshots.all().iter().map(bytes).collect()
    }

    /// The sum of [`Self::snapshot_bytes`]: what deleting all snapshots would free.
    pub fn history_bytes(&self) -> u64 {
        self.inner.map().history_blocks() * BLOCK_SIZE_U64
    }

    /// Whether the replica may keep versions that were replaced at or before `sequence`: for a
    /// snapshot, a held base or a pin, in a resync, or in a page that it can't read.
    pub fn may_keep_state_before(&self, sequence: Sequence) -> bool {
        let map = self.inner.map();
        map.snapshots().into_iter().any(|cut_at| cut_at < sequence)
            || map.is_pinned()
            || self.inner.resync.current().is_some()
            || !self.inner.losses.is_empty()
    }

    /// Makes a checkpoint, unless the last one has that snapshot or the replica does not. After a
    /// crash the snapshot is then there before any entry is applied (hazard **missing-base**).
    pub async fn save_snapshot(&self, id: SnapshotId) -> Result<(), CheckpointError> {
        let is_saved = self.inner.checkpointed().snapshots.contains_key(&id);
        match is_saved || !self.has_snapshot(id) {
            true => Ok(()),
            false => self.inner.shared.checkpoint().await,
        }
    }
}

impl ReplicaInner {
    /// The sequence of a snapshot that can be read here.
    pub(crate) fn snapshot_at(&self, id: SnapshotId) -> Option<Sequence> {
        let at = self.snapshots.sequence_of(id)?;
        // Until an installed resync has moved into the map, that has only the older versions.
        let draining = self.resync.current().filter(|resync| resync.is_installed());
        let is_there = draining.is_none_or(|resync| !resync.from_empty && at <= resync.since);
        (is_there && !self.is_dropped()).then_some(at)
    }

    /// The newest version that a resync in place has put into the map, or is about to.
    fn newest_in_place(&self) -> Option<Sequence> {
        let coming = self.resync.current().and_then(|resync| resync.in_place());
        coming.max(self.resync.in_place_upto())
    }

    /// Drops the map's snapshots that are not held, have no name and can't get one any more.
    pub(crate) fn drop_unnamed(&self) {
        let (map, at) = (self.map(), self.applied.sequence());
        let (names, held) = (self.snapshots.all(), self.snapshots.held());
        let named: BTreeSet<Sequence> = names.values().chain(held.values()).copied().collect();
        // The next entry may cut at `at`, and could not add that snapshot again below newer
        // versions.
        let may_be_cut = |cut_at| cut_at > at || cut_at == at && Some(at) < self.newest_in_place();
        let unnamed = map.snapshots().into_iter().filter(|cut_at| !named.contains(cut_at));
        let (kept, dropped): (Vec<_>, Vec<_>) = unnamed.partition(|cut_at| may_be_cut(*cut_at));
        self.snapshots.expect_name_for(kept.first().copied());
        self.drop_from_map(&map, dropped);
    }

    fn drop_from_map(&self, map: &Map, sequences: Vec<Sequence>) {
        for cut_at in sequences {
            map.remove_snapshot(cut_at);
            self.shared.unpruned.set(true);
            self.shared.work.notify_one();
        }
        self.end_idle_loss();
    }

    /// Readies the replica's own map for versions from a state at `upto` that has `offered`.
    pub(crate) fn expect_in_place(&self, offered: &Snapshots, upto: Sequence) {
        let is_deleted = |id: SnapshotId, at: Sequence| at < upto && !offered.contains_key(&id);
        hold_needed(self, is_deleted);
        self.snapshots.change(|names| names.retain(|id, at| !is_deleted(*id, *at)));
        let (map, newest) = (self.map(), self.newest_in_map());
        let sequences: BTreeSet<Sequence> = offered.values().copied().collect();
        let mut deleted = map.snapshots();
        let held: BTreeSet<Sequence> = self.snapshots.held().values().copied().collect();
        deleted.retain(|at| *at < upto && !sequences.contains(at) && !held.contains(at));
        self.drop_from_map(&map, deleted);
        sequences.range(newest..).for_each(|cut_at| map.add_snapshot(*cut_at));
        self.drop_unnamed();
    }

    /// The sequence of the newest version that the map may have.
    pub(crate) fn newest_in_map(&self) -> Sequence {
        let applied = self.applied.sequence();
        self.resync.in_place_upto().map_or(applied, |upto| upto.max(applied))
    }

    /// The part of an install's switch that concerns snapshots. Call it before the applied sequence
    /// changes, and [`Self::drop_unnamed`] after.
    pub(crate) fn switch_snapshots(&self, installed: &Snapshots, replacement: Option<&Map>) {
        let (own, newest) = (self.map(), self.newest_in_map());
        let map = replacement.unwrap_or(&own);
        let is_complete =
            |at: &Sequence| replacement.is_some() || *at >= newest || own.has_snapshot(*at);
        let mut names = installed.clone();
        names.retain(|_, at| is_complete(at));
        names.values().for_each(|at| map.add_snapshot(*at));
        match replacement {
            // The resync has waited until no clone needed them.
            Some(_) => _ = self.snapshots.release(|_| true),
            None => hold_needed(self, |id, _| !names.contains_key(&id)),
        }
        self.snapshots.change(|all| *all = names);
    }
}
