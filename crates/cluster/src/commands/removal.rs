//! Ends the records that nothing needs any more.
//!
//! One removal can lead to the next: a deleted volume goes with its last snapshot, and a clone that
//! goes releases its base, which may be the last snapshot of another deleted volume.

use std::collections::BTreeSet;

use ballast_block::{Feature, GroupId, NodeId, ReplicaId, ShardId, SnapshotId, VolumeId};

use super::Effect;
use super::backups::orphans;
use crate::error::Error;
use crate::model::{
    BackupError, Changes, ClusterState, Goal, Id, Listing, Part, PoolState, Replica, ReplicaState,
    Snapshot, SnapshotPhase, Start, Volume, VolumePhase,
};

impl ClusterState {
    pub(crate) fn delete_snapshot(&mut self, id: SnapshotId, force: bool) -> Result<Effect, Error> {
        let Ok((volume, snapshot)) = self.listed(id) else { return Ok(Effect::done(false)) };
        check_unneeded(self, volume, snapshot)?;
        snapshot.check_may_go(volume, force)?;
        let (listing, group) = (Listing::Deleted, snapshot.group);
        let deleted = Snapshot { listing, leases: Vec::new(), group: None, ..snapshot.clone() };
        if deleted.is_needed() {
            // The group has nothing to do yet, but every deletion has a revision.
            self.volumes[&deleted.volume].snapshot_revision += 1;
        }
        self.keep_if_needed(deleted);
        group.into_iter().for_each(|group| remove_group_if_empty(self, group));
        Ok(Effect::done(true))
    }

    /// Stores a changed record, and begins its deletion if nothing needs it.
    pub(crate) fn keep_if_needed(&mut self, snapshot: Snapshot) {
        if snapshot.is_needed() {
            return self.put_snapshot(snapshot);
        }
        let volume = snapshot.volume;
        self.ask_group(Snapshot { phase: SnapshotPhase::Deleting, ..snapshot });
        self.remove_if_unneeded(volume);
    }

    /// Ends one clone's hold on a snapshot.
    pub(crate) fn release_hold(&mut self, id: SnapshotId) {
        let (_, snapshot) = self.snapshot(id).expect("a held snapshot stays");
        self.keep_if_needed(Snapshot { clones: snapshot.clones - 1, ..snapshot.clone() });
    }

    /// Frees the name of a volume that ends, unless it has lost it before: it may be another's.
    pub(crate) fn forget(&mut self, id: VolumeId) {
        let volume = &mut self.volumes[&id];
        if volume.is_live() {
            self.names.remove(&volume.name);
        }
        volume.trashed = None;
    }

    /// Begins to remove a headless volume once all its snapshots are being deleted. It does not
    /// wait for their group, which may have lost its majority for good.
    pub(crate) fn remove_if_unneeded(&mut self, id: VolumeId) {
        let volume = &self.volumes[&id];
        if volume.headless && !volume.is_needed() {
            self.begin_removal(id);
        }
    }

    /// Has the pools remove a volume that nothing needs.
    pub(crate) fn begin_removal(&mut self, id: VolumeId) {
        let snapshots: Vec<SnapshotId> =
            self.volumes[&id].snapshots.iter().map(|snapshot| snapshot.id).collect();
        for snapshot in snapshots {
            self.drop_snapshot(snapshot);
        }
        self.forget(id);
        let volume = &mut self.volumes[&id];
        volume.goal = Goal::default();
        volume.phase = VolumePhase::Deleting;
        volume.rewrites.abandon();
        end_change(&mut volume.part);
        for replica in &volume.part.replicas {
            let state = match self.replicas[replica].state {
                ReplicaState::Creating | ReplicaState::Ready => ReplicaState::Removing,
                ReplicaState::Lost => ReplicaState::Removed,
                going @ (ReplicaState::Removing | ReplicaState::Removed) => going,
            };
            self.replicas.set_state(*replica, state);
        }
        let group_id = volume.part.group_id;
        if self.level.has(Feature::OwnWrites) {
            self.release_base_of_deleted(id);
        }
        self.drop_if_removed(group_id);
    }

    /// Lets the base of a clone that is being removed go, without waiting for a node that is down.
    /// Each pool drops its replica of the clone before that of the base's volume.
    pub(crate) fn release_base_of_deleted(&mut self, id: VolumeId) {
        let ancestry = self.volumes.get_mut(&id).and_then(|volume| volume.ancestry.as_mut());
        let Some(ancestry) = ancestry else { return };
        if let Some(snapshot) = std::mem::replace(&mut ancestry.start, Start::Blank).held() {
            self.release_hold(snapshot);
        }
    }

    /// Drops the record of a dropped replica once its pool has confirmed, and that of a deleted
    /// volume once all have. Below [`Feature::OwnWrites`], a clone holds its base until then.
    pub(crate) fn drop_if_removed(&mut self, group_id: GroupId) {
        delete_removed(self, group_id);
        let removed = |replica: &Replica| replica.state == ReplicaState::Removed;
        let Some(volume) = self.volume_of_group(group_id) else { return };
        if volume.phase != VolumePhase::Deleting || !self.replicas_of(group_id).all(removed) {
            return;
        }
        let (id, replicas, held) = (volume.id, volume.part.replicas.clone(), volume.held());
        orphans::keep(self, id, |_| true);
        self.volumes.remove(&id);
        self.volume_groups.remove(&group_id);
        for replica in replicas {
            self.replicas.remove(&replica);
        }
        if let Some(snapshot) = held {
            self.release_hold(snapshot);
        }
    }

    /// Deletes the shard's lost pools that no replica refers to any more. If one starts again, it
    /// is refused as unknown. Shards other than 0 accept any new pool, so they keep their lost ones
    /// on record to recognise one that comes back.
    pub(crate) fn delete_empty_pools(&mut self, node: NodeId, shard: ShardId) {
        if shard != ShardId(0) {
            return;
        }
        self.pools.retain(|&id, pool| {
            (pool.node, pool.shard, pool.state) != (node, shard, PoolState::Lost)
                || self.replicas.values().any(|replica| replica.pool == id)
        });
    }
}

/// Refuses to delete the snapshot that a standby would be promoted to, now or next.
fn check_unneeded(state: &ClusterState, volume: &Volume, snapshot: &Snapshot) -> Result<(), Error> {
    let Some(standby) = volume.following().filter(|_| snapshot.phase != SnapshotPhase::Lost) else {
        return Ok(());
    };
    let next = state.backups.standby_job(volume.id).and_then(|job| job.follow()?.result);
    if [standby.whole.map(|whole| whole.snapshot), next].contains(&Some(snapshot.id)) {
        let (name, volume) = (snapshot.name.clone(), volume.name.clone());
        return Err(BackupError::SnapshotOfStandby { name, volume }.into());
    }
    Ok(())
}

/// Removes a listed group if the member that was just deleted was its last.
fn remove_group_if_empty(state: &mut ClusterState, id: Id) {
    let group = state.snapshot_groups.listed_with(id).expect("a listed member's group is listed");
    if group.snapshots(state).next().is_none() {
        let name = state.snapshot_groups.names.remove(&id).expect("it was found");
        state.snapshot_groups.listed.remove(&name);
    }
}

/// Ends the change of a volume that is being deleted: all its replicas go alike.
fn end_change(part: &mut Part) {
    let all: BTreeSet<ReplicaId> = part.all_replicas().collect();
    part.replicas = all.into_iter().collect();
    part.changes = Changes { revision: part.changes.revision, ..Changes::default() };
}

/// Deletes the records of dropped replicas whose data is gone.
fn delete_removed(state: &mut ClusterState, group_id: GroupId) {
    let Some(volume) = state.volume_of_group(group_id) else { return };
    let id = volume.id;
    for replica in volume.part.changes.dropped.clone() {
        if state.replicas[&replica].state == ReplicaState::Removed {
            state.replicas.remove(&replica);
            let volume = &mut state.volumes[&id];
            volume.part.changes.dropped.retain(|id| *id != replica);
        }
    }
}
