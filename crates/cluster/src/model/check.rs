//! The invariants that hold after every command, and the indexes that decoding rebuilds.

use std::collections::{BTreeMap, BTreeSet};

use ballast_block::limits::NODE_SHARDS_MAX;
use ballast_block::{Epoch, Feature, SnapshotId};

use super::{
    ClusterState, FIRST_REPLICA, Job, Listing, ReplicaState, Snapshot, SnapshotPhase, Volume,
    VolumePhase, Work, are_leases_sound, is_host_name,
};
use crate::limits::READERS_MAX;
use crate::stored::StateProblem;

impl ClusterState {
    /// Checks the invariants that hold after every command.
    pub fn check(&self) -> Result<(), StateProblem> {
        let last_group = self.volume_groups.keys().next_back().map_or(0, |group_id| group_id.0);
        let members = self
            .nodes
            .values()
            .filter_map(|node| node.last_granted.or(node.member).max(node.stand_in));
        let replicas = self.replicas.keys().copied().chain(members);
        let last_replica = replicas.max().map_or(0, |replica| replica.0);
        if self.next_group <= last_group || self.next_replica <= last_replica.max(FIRST_REPLICA - 1)
        {
            return Err(StateProblem::CounterBehind);
        }
        if self.nodes.keys().any(|node| self.removed.contains(node)) {
            return Err(StateProblem::Duplicate);
        }
        if self.pools.values().any(|pool| !self.nodes.contains_key(&pool.node)) {
            return Err(StateProblem::UnknownNode);
        }
        if self.pools.values().any(|pool| pool.shard.0 as usize >= NODE_SHARDS_MAX) {
            return Err(StateProblem::ShardInvalid);
        }
        let listed: usize =
            self.volumes.values().map(|volume| volume.part.all_replicas().count()).sum();
        if listed != self.replicas.len() {
            return Err(StateProblem::ReplicaMismatch);
        }
        self.volumes.values().try_for_each(|volume| self.check_volume(volume))?;
        check_jobs(self)?;
        check_snapshot_groups(self)?;
        self.check_snapshots()
    }

    fn check_volume(&self, volume: &Volume) -> Result<(), StateProblem> {
        let has_any_pool = self.level.has(Feature::AnyPool);
        let mut places = Vec::with_capacity(volume.part.replicas.len());
        if !are_leases_sound(volume) || Epoch::encode(volume.last_epoch) > self.revision {
            return Err(StateProblem::LeaseMismatch);
        }
        let mut leaving = volume.part.change().into_iter().flat_map(|change| &change.drop);
        if !volume.part.replicas.is_sorted_by(|a, b| a < b)
            || leaving.any(|id| !volume.part.replicas.contains(id))
        {
            return Err(StateProblem::ReplicaMismatch);
        }
        for id in volume.part.all_replicas() {
            let replica = self.replicas.get(&id).ok_or(StateProblem::ReplicaMismatch)?;
            if replica.group_id != volume.part.group_id {
                return Err(StateProblem::ReplicaMismatch);
            }
            let pool = self.pools.get(&replica.pool).ok_or(StateProblem::PoolMismatch)?;
            if pool.node != replica.node {
                return Err(StateProblem::PoolMismatch);
            }
            if pool.shard != volume.part.shard && !has_any_pool {
                return Err(StateProblem::ShardMismatch);
            }
            let removal = matches!(replica.state, ReplicaState::Removing | ReplicaState::Removed);
            let is_dropped = volume.part.changes.dropped.contains(&id);
            if removal != (is_dropped || volume.phase == VolumePhase::Deleting) {
                return Err(StateProblem::PhaseMismatch);
            }
            places.push(pool.place());
        }
        places.sort();
        if places.array_windows().any(|[a, b]| a == b) {
            return Err(StateProblem::SharedNode);
        }
        Ok(())
    }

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

    fn check_snapshots(&self) -> Result<(), StateProblem> {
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
        self.volumes().all(|volume| self.has_sound_start(volume)).ok_or(StateProblem::BaseMismatch)
    }

    fn are_readers_sound(&self, snapshot: &Snapshot) -> bool {
        let leases = &snapshot.leases;
        leases.is_sorted_by(|a, b| a.host < b.host)
            && leases
                .iter()
                .all(|lease| lease.epoch.get() <= self.revision && is_host_name(&lease.host))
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
            self.members_of(volume.part.group_id).filter(|replica| replica.state.may_serve());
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
    fits_phase && fits_rollback && volume.part.snapshots_reported <= volume.snapshot_revision
}

/// Whether each group has members that fit it, and each member its group.
fn check_snapshot_groups(state: &ClusterState) -> Result<(), StateProblem> {
    let mut members = 0;
    for group in state.snapshot_groups.all() {
        let (count, listing) = match group.name.is_empty() {
            true => (group.members.len().max(1), Listing::Hidden),
            false => (1, Listing::Listed),
        };
        let fitting =
            group.snapshots(state).filter(|(_, snapshot)| snapshot.listing == listing).count();
        if fitting < count {
            return Err(StateProblem::GroupMismatch);
        }
        members += fitting;
    }
    let grouped = state.snapshots().filter(|(_, snapshot)| snapshot.group.is_some());
    (grouped.count() == members).ok_or(StateProblem::GroupMismatch)
}

/// Whether each restoring volume has its job, and each such job its volume.
fn check_jobs(state: &ClusterState) -> Result<(), StateProblem> {
    let restoring = |volume: &Volume| Some((volume.restoring_job()?, volume.id));
    let of_volumes: BTreeSet<_> = state.volumes().filter_map(restoring).collect();
    let restores = state.backups.open().filter(|job| job.restore().is_some());
    let of_jobs = restores.map(|job| (job.number, job.volume.unwrap_or_default()));
    let is_counted = state.backups.jobs().all(|job| job.number <= state.backups.last_job);
    let is_sound = is_counted && of_jobs.eq(of_volumes) && are_standbys_sound(state);
    is_sound.ok_or(StateProblem::JobMismatch)
}

/// Whether each standby has its series, and each of their jobs its standby.
fn are_standbys_sound(state: &ClusterState) -> bool {
    let has_standby = |job: &Job| {
        let volume = job.volume.and_then(|id| state.volume(id)).filter(|volume| volume.is_live());
        match &job.work {
            Work::Follow(_) => volume.and_then(Volume::following).is_some(),
            Work::Promote => volume.and_then(Volume::standby).is_some(),
            _ => true,
        }
    };
    state.backups.open().all(has_standby)
        && state
            .volumes()
            .all(|volume| volume.standby().is_some() == volume.standby_series().is_some())
}
