//! Recovery of a cluster after an administrator has declared its majority lost.
//!
//! Decides which parts of the state can no longer be trusted, and where to place the replicas that
//! volumes then lack. Each volume's leader reports which of its members remain.

use std::collections::BTreeSet;

use ballast_block::{Feature, GroupId, PoolId, ReplicaId, VolumeId};

use crate::records::{Lease, PoolState, ReplicaState, Volume, VolumePhase};
use crate::state::{ClusterState, Outcome};
use crate::{backups, changes, placement, roster, snapshot_groups, trash};

/// How many ids, epochs and revisions a recovery skips, because the lost tail of the log may have
/// issued some. Far more than fit in the moments that the surviving copy lacks.
const SKIPPED: u64 = 1 << 20;

impl Volume {
    /// Whether its group has not reported its snapshots since a recovery, so that any of them may
    /// differ from the cluster's records.
    pub fn has_snapshots_in_doubt(&self) -> bool {
        self.snapshot_revision > self.snapshots_reported + SKIPPED / 2
    }
}

impl ClusterState {
    /// Abandons pools even though majorities depend on them. Acts once per generation, because the
    /// command may have been written to several copies of the log.
    pub(crate) fn recover(&mut self, generation: u64, lost: &BTreeSet<PoolId>) -> Outcome {
        if generation <= self.generation {
            return Outcome::done(false);
        }
        self.generation = generation;
        self.level = self.level.max(Feature::RaisedLevel.since());
        self.revision += SKIPPED;
        self.next_group += SKIPPED;
        self.next_replica += SKIPPED;
        for volume in self.volumes.values_mut() {
            // The volume's group may know a later lease revision than this copy does.
            volume.lease_revision += SKIPPED;
            // The lost log may have cancelled it.
            volume.end_goal_of_fewer();
        }
        changes::apply::cancel_reductions(self);
        if self.level.has(Feature::History) {
            self.doubt_snapshots();
        }
        if self.level.has(Feature::Roster) {
            roster::apply::skip_ids(self);
        }
        trash::hold_all(self);
        snapshot_groups::recover(self);
        backups::jobs::recover(self, SKIPPED);
        for pool in lost {
            if let Some(&pool) = self.pools.get(pool).filter(|pool| pool.state != PoolState::Lost) {
                self.abandon(&pool);
            }
        }
        Outcome::done(true)
    }

    /// Has every volume's group report all its snapshots. The lost tail of the log may have asked
    /// for some and deleted others, under snapshot revisions that this copy has never seen.
    pub(crate) fn doubt_snapshots(&mut self) {
        for volume in self.volumes.values_mut() {
            volume.snapshot_revision += SKIPPED;
        }
    }

    /// Like [`Self::doubt_snapshots`], for one volume whose group has lost the tail of its own log.
    pub(crate) fn doubt_snapshots_of(&mut self, id: VolumeId) -> Outcome {
        let is_trusted = |volume: &&mut Volume| {
            volume.snapshots_reported > 0 && !volume.has_snapshots_in_doubt()
        };
        let Some(volume) = self.volumes.get_mut(&id).filter(is_trusted) else {
            return Outcome::done(false);
        };
        volume.snapshot_revision += SKIPPED;
        Outcome::done(true)
    }

    /// A volume's leases that predate a recovery, if its group (at `lease_revision`) has not seen
    /// that recovery yet. The lost tail of the log may have ended them.
    pub fn leases_in_doubt(&self, volume: &Volume, lease_revision: u64) -> Vec<Lease> {
        let is_recovered = volume.lease_revision > lease_revision + SKIPPED / 2;
        let is_older =
            |lease: &&Lease| is_recovered && lease.epoch.get() + SKIPPED <= self.revision;
        volume.leases.iter().filter(is_older).cloned().collect()
    }

    /// Whether `id` was ever issued to a replica or a cluster group member, as far as this copy
    /// knows.
    pub fn has_given_out(&self, id: ReplicaId) -> bool {
        id.0 < self.next_replica
    }

    /// Whether a volume permanently lacks replicas and [`crate::Command::ReplicasLeft`] would fix
    /// that. `members` are its group's current members.
    pub fn lacks_replicas(&self, group_id: GroupId, members: &BTreeSet<ReplicaId>) -> bool {
        let Some(volume) = self.volume_of_group(group_id) else { return false };
        volume.phase == VolumePhase::Ready
            && !volume.is_switching()
            && self.level.has(Feature::RaisedLevel)
            && (self.gone(volume, members).next().is_some()
                || placement::choose_further(self, volume).is_some())
    }

    /// Whether a replica is still lost although its pool has been replaced. That happens if too few
    /// other replicas remained to give it a successor when the new pool started.
    pub fn is_left_behind(&self, id: ReplicaId) -> bool {
        let lost = self.replicas.get(&id).filter(|replica| replica.state == ReplicaState::Lost);
        lost.is_some_and(|replica| {
            let mut pools = self.pools_of(replica.node, self.place_of(replica).shard);
            pools.any(|pool| pool.state == PoolState::Ok)
        })
    }

    fn gone<'a>(
        &'a self,
        volume: &'a Volume,
        members: &'a BTreeSet<ReplicaId>,
    ) -> impl Iterator<Item = ReplicaId> + 'a {
        let lost = |id: &ReplicaId| self.replicas[id].state == ReplicaState::Lost;
        // The open change takes care of those that it drops.
        let stays = |id: &ReplicaId| volume.change().is_none_or(|change| !change.drop.contains(id));
        let all = volume.replicas.iter().copied();
        all.filter(move |id| lost(id) && stays(id) && !members.contains(id))
    }

    /// Deletes the lost replicas that have left a volume's group, and places the missing ones.
    pub(crate) fn replicas_left(
        &mut self,
        group_id: GroupId,
        members: &BTreeSet<ReplicaId>,
    ) -> Outcome {
        let Some(volume) = self.volume_of_group(group_id) else { return Outcome::done(false) };
        let id = volume.id;
        let has_any = volume.replicas.iter().any(|replica| members.contains(replica));
        if volume.phase != VolumePhase::Ready || volume.is_switching() || !has_any {
            return Outcome::done(false);
        }
        let gone: BTreeSet<ReplicaId> = self.gone(volume, members).collect();
        let mut changed = !gone.is_empty();
        for replica in &gone {
            self.replicas.remove(replica);
        }
        let volume = self.volumes.get_mut(&id).expect("it was found");
        volume.replicas.retain(|replica| !gone.contains(replica));
        while let Some((_, pool)) = placement::choose_further(self, &self.volumes[&id]) {
            let replica = self.add_replica(group_id, pool);
            self.volumes.get_mut(&id).expect("it was found").replicas.push(replica);
            changed = true;
        }
        Outcome::done(changed)
    }
}
