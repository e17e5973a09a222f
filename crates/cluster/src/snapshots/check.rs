//! The invariants of snapshots and clones, and the indexes that decoding rebuilds.

use std::collections::BTreeMap;

use ballast_block::SnapshotId;

use super::{Snapshot, SnapshotPhase};
use crate::backups::Job;
use crate::codec::StateProblem;
use crate::leases::check_host;
use crate::limits::READERS_MAX;
use crate::records::{Volume, VolumePhase};
use crate::state::ClusterState;

impl ClusterState {
    /// How many clones hold each snapshot.
    fn holds(&self) -> BTreeMap<SnapshotId, u32> {
        counted(self.volumes().filter_map(Volume::held))
    }

    fn read_by_jobs(&self) -> BTreeMap<SnapshotId, u32> {
        counted(self.backups.open().filter_map(Job::snapshot))
    }

    /// Derives what the encoded state leaves out.
    pub(crate) fn index_snapshots(&mut self) -> Result<(), StateProblem> {
        for snapshot in self.volumes.values().flat_map(|volume| volume.snapshots.iter()) {
            let has_id = self.snapshot_volumes.insert(snapshot.id, snapshot.volume).is_some();
            let has_name = snapshot.is_listed()
                && self.snapshot_names.insert(snapshot.name.clone(), snapshot.id).is_some();
            if has_id || has_name {
                return Err(StateProblem::Duplicate);
            }
        }
        for (id, clones) in self.holds() {
            let (_, snapshot) = self.snapshot(id).ok_or(StateProblem::BaseMismatch)?;
            self.put_snapshot(Snapshot { clones, ..snapshot.clone() });
        }
        for (id, jobs) in self.read_by_jobs() {
            let (_, snapshot) = self.snapshot(id).ok_or(StateProblem::JobMismatch)?;
            self.put_snapshot(Snapshot { jobs, ..snapshot.clone() });
        }
        Ok(())
    }

    pub(crate) fn check_snapshots(&self) -> Result<(), StateProblem> {
        let (holds, jobs) = (self.holds(), self.read_by_jobs());
        let (mut all, mut listed) = (0, 0);
        for (volume, snapshot) in self.snapshots() {
            let by_name = self.snapshot_names.get(snapshot.name.as_str());
            let is_indexed = self.snapshot_volumes.get(&snapshot.id) == Some(&volume.id)
                && (by_name == Some(&snapshot.id)) == snapshot.is_listed();
            if !is_indexed || !is_sound(volume, snapshot) {
                return Err(StateProblem::SnapshotMismatch);
            }
            if snapshot.clones != holds.get(&snapshot.id).copied().unwrap_or(0) {
                return Err(StateProblem::BaseMismatch);
            }
            if snapshot.jobs != jobs.get(&snapshot.id).copied().unwrap_or(0) {
                return Err(StateProblem::JobMismatch);
            }
            if !self.are_readers_sound(snapshot) {
                return Err(StateProblem::LeaseMismatch);
            }
            all += 1;
            listed += usize::from(snapshot.is_listed());
        }
        let are_indexed = (all, listed) == (self.snapshot_volumes.len(), self.snapshot_names.len());
        if !are_indexed || !self.volumes().all(has_sound_snapshots) {
            return Err(StateProblem::SnapshotMismatch);
        }
        match self.volumes().all(|volume| self.has_sound_start(volume)) {
            true => Ok(()),
            false => Err(StateProblem::BaseMismatch),
        }
    }

    fn are_readers_sound(&self, snapshot: &Snapshot) -> bool {
        let leases = &snapshot.leases;
        leases.is_sorted_by(|a, b| a.host < b.host)
            && leases
                .iter()
                .all(|lease| lease.epoch.get() <= self.revision && check_host(&lease.host).is_ok())
            && leases.len() <= READERS_MAX
            && (leases.is_empty() || snapshot.is_readable())
    }

    fn has_sound_start(&self, volume: &Volume) -> bool {
        let Some(held) = volume.held() else { return true };
        let Some((parent, snapshot)) = self.snapshot(held) else { return false };
        let fits = match volume.base() {
            Some(base) => {
                (base.volume, base.size_bytes) == (parent.id, snapshot.size_bytes)
                    && base.size_bytes <= volume.founded_bytes
                    && [1, parent.founding_base().map_or(1, |base| base.depth + 1)]
                        .contains(&base.depth)
                    && snapshot.phase != SnapshotPhase::Cutting
            }
            None => match volume.phase {
                VolumePhase::Creating => snapshot.phase == SnapshotPhase::Cutting,
                VolumePhase::Ready => false,
                VolumePhase::Deleting => true,
            },
        };
        let mut serving =
            self.members_of(volume.group_id).filter(|replica| replica.state.may_serve());
        fits && serving.all(|replica| self.has_base_on(volume, replica.pool))
    }
}

fn counted(ids: impl Iterator<Item = SnapshotId>) -> BTreeMap<SnapshotId, u32> {
    let mut counts = BTreeMap::new();
    ids.for_each(|id| *counts.entry(id).or_default() += 1);
    counts
}

fn is_sound(volume: &Volume, snapshot: &Snapshot) -> bool {
    snapshot.volume == volume.id
        && snapshot.revision <= volume.snapshot_revision
        && snapshot.is_needed() == (snapshot.phase != SnapshotPhase::Deleting)
}

fn has_sound_snapshots(volume: &Volume) -> bool {
    let fits_phase = match volume.phase {
        VolumePhase::Creating => volume.snapshots.is_empty() && !volume.headless,
        VolumePhase::Ready => !volume.headless || volume.is_needed() && volume.leases.is_empty(),
        VolumePhase::Deleting => volume.snapshots.is_empty(),
    };
    let fits_rollback = volume.rewrites.rolling_back().is_none_or(|rollback| {
        let has_target = volume.snapshots.get(rollback.to).is_some_and(Snapshot::is_listed);
        has_target && !volume.headless && volume.leases.is_empty()
    });
    fits_phase && fits_rollback && volume.snapshots_reported <= volume.snapshot_revision
}
