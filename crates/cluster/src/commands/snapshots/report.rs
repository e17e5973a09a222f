//! What the cluster makes of a volume's report of its snapshots.
//!
//! A report states facts of the volume's log at one snapshot revision. It says nothing about
//! records that a later revision has changed, and one older than the last is ignored, so a late or
//! repeated report does no harm.

use ballast_block::{Sequence, SnapshotId, VolumeId};

use super::rewrites;
use crate::commands::backups::{jobs, standby};
use crate::commands::{Effect, set};
use crate::model::{
    ClusterState, Listing, SKIPPED, Snapshot, SnapshotContent, SnapshotPhase, Volume, VolumePhase,
};
use crate::stored::Stored;

#[derive(Clone, Debug, Default, PartialEq, Eq, Stored)]
pub struct SnapshotsApplied {
    #[stored(1, bytes)]
    pub volume: VolumeId,
    /// The snapshot revision that its group has applied.
    #[stored(2, uint64)]
    pub revision: u64,
    /// The snapshots that the group has, and that the cluster lists as cutting or not at all.
    #[stored(3, message)]
    pub cuts: Vec<CutReport>,
    /// Snapshots that the cluster lists and the group does not have.
    #[stored(4, bytes)]
    pub absent: Vec<SnapshotId>,
    /// Whether the group has dropped its head.
    #[stored(5, bool)]
    pub ended: bool,
    /// The proposer's wall clock, milliseconds since 1970: the time of adopted snapshots.
    #[stored(6, uint64)]
    pub at_ms: u64,
    /// What the group has rolled back and flattened; `None` below the level that allows those.
    #[stored(7, message)]
    pub rewrites: Option<RewritesApplied>,
}

/// How far a volume's group has come with rollbacks and flattening.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Stored)]
pub struct RewritesApplied {
    /// The number of its last rewrite, if that has ended; else 0.
    #[stored(1, uint64)]
    pub ended: u64,
    /// See [`crate::Rewrites::flattened`].
    #[stored(2, uint64)]
    pub flattened: Option<Sequence>,
}

/// A snapshot as its volume's group has cut it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Stored)]
pub struct CutReport {
    #[stored(1, bytes)]
    pub snapshot: SnapshotId,
    #[stored(2, uint64)]
    pub sequence: Sequence,
    /// Its size then, in bytes.
    #[stored(3, uint64)]
    pub size_bytes: u64,
    #[stored(4, message, optional)]
    pub content: SnapshotContent,
    /// Approximate bytes that it had written and not trimmed, without those of its base.
    #[stored(5, uint64)]
    pub data_bytes: u64,
    /// When it was cut, milliseconds since 1970 by its leader's wall clock, if that was noted.
    #[stored(6, uint64)]
    pub at_ms: Option<u64>,
}

impl ClusterState {
    /// Has every volume's group report all its snapshots. The lost tail of the log may have asked
    /// for some and deleted others, under snapshot revisions that this copy has never seen.
    pub(crate) fn doubt_snapshots(&mut self) {
        for volume in self.volumes.values_mut() {
            volume.snapshot_revision += SKIPPED;
        }
    }

    /// Like [`Self::doubt_snapshots`], for one volume whose group has lost the tail of its own log.
    pub(crate) fn doubt_snapshots_of(&mut self, id: VolumeId) -> Effect {
        let is_trusted = |volume: &&mut Volume| {
            volume.part.snapshots_reported > 0 && !volume.has_snapshots_in_doubt()
        };
        let Some(volume) = self.volumes.get_mut(&id).filter(is_trusted) else {
            return Effect::done(false);
        };
        volume.snapshot_revision += SKIPPED;
        Effect::done(true)
    }

    pub(crate) fn snapshots_applied(&mut self, report: SnapshotsApplied) -> Effect {
        let SnapshotsApplied { volume: id, revision, cuts, absent, ended, at_ms, rewrites } =
            report;
        let Some(volume) = self.volumes.get_mut(&id) else { return Effect::done(false) };
        let is_current =
            (volume.part.snapshots_reported..=volume.snapshot_revision).contains(&revision);
        // A restore that is in doubt may yet remove its volume. The leader then reports again.
        if volume.phase != VolumePhase::Ready || !is_current || volume.is_restoring() {
            return Effect::done(false);
        }
        let was_in_doubt = volume.has_snapshots_in_doubt();
        let mut changed = set(&mut volume.part.snapshots_reported, revision);
        // A report from before a recovery may tell of work that the recovery has undone.
        let rewrites = rewrites.filter(|_| !volume.has_snapshots_in_doubt());
        if let Some(applied) = rewrites {
            // First, because the depth of the clones of new cuts depends on it.
            changed |= rewrites::note_flattened(volume, applied.flattened, was_in_doubt);
        }
        for cut in cuts {
            changed |= self.note_cut(id, revision, cut, at_ms);
        }
        for snapshot in absent {
            changed |= self.note_absent(id, revision, snapshot);
        }
        if let Some(applied) = rewrites.filter(|_| self.ready(id).is_some()) {
            if rewrites::note_ended(self, id, applied.ended) {
                standby::after_rollback(self, id, at_ms);
                changed = true;
            }
            changed |= rewrites::release_unread_base(self, id);
        }
        if ended && self.ready(id).is_some_and(|volume| !volume.headless) {
            // A recovery has brought back a volume that was deleted.
            self.behead(id);
            changed = true;
        }
        Effect::done(changed)
    }

    /// The volume, unless it is being deleted. Any step of a report may begin that.
    fn ready(&self, id: VolumeId) -> Option<&Volume> {
        self.volume(id).filter(|volume| volume.phase == VolumePhase::Ready)
    }

    /// Makes a snapshot ready. One that only the group knows, after a recovery, is adopted.
    fn note_cut(&mut self, id: VolumeId, revision: u64, cut: CutReport, at_ms: u64) -> bool {
        let Some(volume) = self.ready(id) else { return false };
        let asked = match self.snapshot(cut.snapshot) {
            Some((_, known)) if known.volume == id && known.phase == SnapshotPhase::Cutting => {
                known.clone()
            }
            Some(_) => return false,
            None => Snapshot {
                name: self.name_for_adopted(cut.snapshot),
                listing: Listing::Listed,
                revision,
                ..Snapshot::cutting(cut.snapshot, volume, at_ms)
            },
        };
        if asked.revision > revision {
            return false;
        }
        let base = volume.held().filter(|_| volume.depth_at(cut.sequence) > 0);
        let base = base.and_then(|base| self.snapshot(base));
        let shared_bytes = base.map_or(0, |(_, base)| base.data_bytes);
        let CutReport { sequence, size_bytes, content, .. } = cut;
        let data_bytes = cut.data_bytes.saturating_add(shared_bytes).min(size_bytes);
        let (phase, created_at_ms) =
            (SnapshotPhase::Ready, cut.at_ms.unwrap_or(asked.created_at_ms));
        let ready =
            Snapshot { phase, created_at_ms, sequence, size_bytes, content, data_bytes, ..asked };
        self.put_snapshot(ready.clone());
        self.start_clones_of(&ready);
        true
    }

    /// Drops a snapshot that the group has deleted. One that it should have is lost.
    fn note_absent(&mut self, id: VolumeId, revision: u64, snapshot: SnapshotId) -> bool {
        let record = self.ready(id).and_then(|volume| volume.snapshots.get(snapshot));
        let Some(record) = record.filter(|snapshot| snapshot.revision <= revision) else {
            return false;
        };
        match record.phase {
            SnapshotPhase::Lost => return false,
            SnapshotPhase::Deleting => self.drop_snapshot(snapshot),
            SnapshotPhase::Cutting | SnapshotPhase::Ready => {
                let (phase, leases) = (SnapshotPhase::Lost, Vec::new());
                let lost = Snapshot { phase, leases, ..record.clone() };
                self.put_snapshot(lost.clone());
                self.start_clones_of(&lost);
                jobs::note_lost(self, snapshot);
            }
        }
        true
    }
}
