//! A cluster that goes on without its majority, because an administrator says that it is lost.
//!
//! Decides what of the state must not be believed any more, and where the replicas go that volumes lack
//! after that. Who is left of a volume's group its leader says.

use std::collections::BTreeSet;

use ballast_block::{Feature, GroupId, PoolId, ReplicaId};

use crate::placement;
use crate::state::{ClusterState, Outcome};
use crate::view::{Lease, PoolState, Replica, ReplicaState, Volume, VolumePhase};

/// Numbers that the lost end of the log may have given out: ids, epochs, revisions. Far more than there
/// can have been in the moments that the copy which is left lacks.
const SKIPPED: u64 = 1 << 20;

impl ClusterState {
    /// Gives pools up although they hold majorities. Once per generation: several copies of the state
    /// may have been told so.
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
            // The volume's own group may know a later state of its leases than this one.
            volume.lease_revision += SKIPPED;
        }
        for pool in lost {
            if let Some(&pool) = self.pools.get(pool).filter(|pool| pool.state != PoolState::Lost) {
                self.give_up(&pool);
            }
        }
        Outcome::done(true)
    }

    /// The leases of a volume that are older than a recovery which its group, at `lease_revision`, has not
    /// heard of. The lost end of the log may have ended them.
    pub fn leases_in_doubt(&self, volume: &Volume, lease_revision: u64) -> Vec<Lease> {
        let is_recovered = volume.lease_revision > lease_revision + SKIPPED / 2;
        let is_older =
            |lease: &&Lease| is_recovered && lease.epoch.get() + SKIPPED <= self.revision;
        volume.leases.iter().filter(is_older).cloned().collect()
    }

    /// Whether an id was ever a replica's, or a member's of the cluster group, as far as this copy knows.
    pub fn has_given_out(&self, id: ReplicaId) -> bool {
        id.0 < self.next_replica
    }

    /// Whether a volume lacks replicas for good, and [`crate::Command::ReplicasLeft`] would mend that:
    /// `members` are those that its group has.
    pub fn lacks_replicas(&self, group_id: GroupId, members: &BTreeSet<ReplicaId>) -> bool {
        let Some(volume) = self.volume_of_group(group_id) else { return false };
        volume.phase == VolumePhase::Ready
            && self.level.has(Feature::RaisedLevel)
            && (self.gone(volume, members).next().is_some()
                || placement::choose_further(self, volume).is_some())
    }

    /// Whether a replica is lost whose node has another pool in the place of the lost one: when that came, too few
    /// others were there to give the replica a successor.
    pub fn is_left_behind(&self, id: ReplicaId) -> bool {
        let lost = self.replicas.get(&id).filter(|it| it.state == ReplicaState::Lost);
        lost.is_some_and(|replica| {
            let shard = self.volume_of_group(replica.group_id).map(|volume| volume.shard);
            let mut pools = self.pools_on(replica.node);
            pools.any(|pool| pool.state == PoolState::Ok && Some(pool.shard) == shard)
        })
    }

    fn gone<'a>(
        &'a self,
        volume: &'a Volume,
        members: &'a BTreeSet<ReplicaId>,
    ) -> impl Iterator<Item = ReplicaId> + 'a {
        let lost = |id: &ReplicaId| self.replicas[id].state == ReplicaState::Lost;
        volume.replicas.iter().copied().filter(move |id| lost(id) && !members.contains(id))
    }

    /// Forgets lost replicas that a volume's group does without, and places as many new ones as it lacks.
    pub(crate) fn replicas_left(
        &mut self,
        group_id: GroupId,
        members: &BTreeSet<ReplicaId>,
    ) -> Outcome {
        let Some(volume) = self.volume_of_group(group_id) else { return Outcome::done(false) };
        let id = volume.id;
        let has_any = volume.replicas.iter().any(|replica| members.contains(replica));
        if volume.phase != VolumePhase::Ready || !has_any {
            return Outcome::done(false);
        }
        let gone: BTreeSet<ReplicaId> = self.gone(volume, members).collect();
        let mut changed = !gone.is_empty();
        self.replicas.retain(|replica, _| !gone.contains(replica));
        let volume = self.volumes.get_mut(&id).expect("it was found");
        volume.replicas.retain(|replica| !gone.contains(replica));
        while let Some((node, pool)) = placement::choose_further(self, &self.volumes[&id]) {
            let replica = ReplicaId(self.next_replica);
            self.next_replica += 1;
            let state = ReplicaState::Creating;
            self.replicas.insert(replica, Replica { id: replica, group_id, node, pool, state });
            self.volumes.get_mut(&id).expect("it was found").replicas.push(replica);
            changed = true;
        }
        Outcome::done(changed)
    }
}
