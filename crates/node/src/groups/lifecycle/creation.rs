//! Creates a replica on this pool, and forms the Raft group of a new volume.
//!
//! A volume's replica set is fixed until the volume is ready, so each replica writes the same first
//! entry itself. Any majority can then elect a leader, and no single node is essential. To avoid an
//! election time-out, the replica with the lowest id campaigns as soon as all exist. A replica
//! created later joins like a follower that has been away. A clone's first replica leaves the
//! election to the others while it lacks its base.
//!
//! Where a clone's base is here, a checkpoint has the base before the clone's replica is made, so
//! that a crash leaves no clone without it (hazard **missing-base**). Where the replica of the
//! base's volume still fills, the clone's is made at once: it votes and acknowledges, and serves
//! once the base has arrived. So does a new replica of a flattened clone, until it has the end of
//! the flatten.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ballast_block::geometry::BLOCK_SIZE_U64;
use ballast_block::{Feature, GroupId, ReplicaId, SnapshotId};
use ballast_cluster::replicas::{ReplicaCommand, Step};
use ballast_cluster::{Replica, ReplicaState, SnapshotContent, Volume, VolumePhase};
use ballast_env::clock::timeout;
use ballast_env::planted::PlantedBug;
use ballast_raft_store::pool::{Base, PoolFailure, ReplicaDescriptor};
use ballast_raft_store::types::{Member, Membership};
use ballast_volume::state::FoundingV1;
use ballast_volume::state::command::SetContentV1;
use ballast_volume::state::content::Content;
use prost::Message;

use crate::groups::snapshots::keys;
use crate::groups::{Groups, member_of};

/// How long a new volume waits for a reachable node to create its replica, which normally takes
/// milliseconds.
const STRAGGLER_MAX: Duration = Duration::from_secs(5);

/// How long one round of `reconcile` waits for the first election.
const ELECTION_MAX: Duration = Duration::from_secs(1);

/// Longest wait for a follower to apply a cut that its leader has reported: a few heartbeats.
const CUT_MAX: Duration = Duration::from_millis(500);

/// How long a replica may fail to be created before it is placed elsewhere. Longer than the others
/// take to form the group without it, and short enough for the request that waits for the volume.
const PATIENCE: Duration = Duration::from_secs(10);

/// The replicas of a volume that is being created; `None` once it is ready and its replica set may
/// change.
fn founders(groups: &Groups, group_id: GroupId) -> Option<Vec<Replica>> {
    let state = groups.cluster.state();
    let is_new = state.volume_of_group(group_id)?.phase == VolumePhase::Creating;
    is_new.then(|| state.replicas_of(group_id).copied().collect())
}

/// The first membership of a volume that is being created.
fn members(groups: &Groups, group_id: GroupId) -> BTreeMap<u64, Member> {
    let state = groups.cluster.state();
    state.replicas_of(group_id).map(|replica| (replica.id.0, member_of(&state, replica))).collect()
}

/// Gives a replica that was just made its group's first entry, if the volume is new.
pub(crate) async fn begin_log(groups: &Groups, own: &Replica) -> Result<(), PoolFailure> {
    match (founders(groups, own.group_id), groups.pool.replica(own.id)) {
        (Some(_), Some(stored)) => {
            stored.begin_log(Membership::from(members(groups, own.group_id))).await
        }
        _ => Ok(()),
    }
}

/// Tells the cluster that a new volume is ready, once its group has committed an entry, and its
/// data key if it is encrypted.
pub(crate) async fn form(groups: &Groups, own: &Replica) {
    let group_id = own.group_id;
    let (Some(all), Some(group)) = (founders(groups, group_id), groups.group(group_id)) else {
        return;
    };
    let answers =
        |replica: &Replica| groups.links.may_be_up(groups.cluster.state().place_of(replica));
    let first = first_former(&all, answers);
    if first == Some(own.id) && group.replica().has_base() {
        if group.replica().last().is_some() {
            group.campaign_first().await;
        } else if group.initialize(members(groups, group_id)).await.is_err() {
            // An older version created this replica with an empty log.
            return;
        }
        let mut applied = group.applied();
        timeout(&groups.env, ELECTION_MAX, applied.wait_for(Option::is_some)).await;
    } else {
        let is_clone = group.replica().descriptor().base.is_some();
        let leads_instead = is_clone && first.is_some() && group.leads();
        if !leads_instead && group.uptime() < STRAGGLER_MAX {
            return;
        }
    }
    if group.applied_id().is_some()
        && timeout(&groups.env, ELECTION_MAX, keys::has_first(groups, group_id)).await == Some(true)
    {
        groups.cluster.try_propose(ReplicaCommand::GroupFormed { group_id }).await;
    }
}

/// The replica that should form the group of these replicas, if it is time for that. `answers`
/// returns whether a replica's shard is reachable.
fn first_former(all: &[Replica], answers: impl Fn(&Replica) -> bool) -> Option<ReplicaId> {
    let all_but_away = all.iter().filter(|replica| answers(replica));
    let (there, others): (Vec<&Replica>, Vec<&Replica>) =
        all_but_away.partition(|replica| replica.state == ReplicaState::Ready);
    let is_awaited = others.iter().any(|replica| replica.state == ReplicaState::Creating);
    let first = there.iter().map(|replica| replica.id).min();
    first.filter(|_| there.len() * 2 > all.len() && !is_awaited)
}

/// Creates a volume's replica on this node's pool, unless it exists. `awaited` has the bases that
/// this round has waited for: the other clones of one that is late don't wait again.
pub(super) async fn make_replica(
    groups: &Groups,
    replica: &Replica,
    volume: &Volume,
    awaited: &mut BTreeSet<SnapshotId>,
) -> Result<(), String> {
    if groups.pool.replica(replica.id).is_some() {
        return Ok(());
    }
    let descriptor = descriptor(replica, volume);
    if let Some(base) = descriptor.base.as_ref().filter(|_| volume.base().is_some()) {
        if groups.pool.holder_of(base).is_none() && awaited.insert(base.snapshot) {
            wait_for_cut(groups, base).await;
        }
        let holder = groups.pool.holder_of(base);
        if let Some(holder) = holder
            && !groups.env.is_planted(PlantedBug::CloneBeforeCheckpoint)
        {
            holder.save_snapshot(base.snapshot).await.map_err(|error| error.to_string())?;
        }
    }
    groups.pool.create_replica(descriptor).await.map(drop).map_err(|error| error.to_string())
}

/// Depends only on what never changes in `volume`: a replica that is made years later begins alike.
fn descriptor(replica: &Replica, volume: &Volume) -> ReplicaDescriptor {
    let content = volume.founding_base().map(|base| {
        SetContentV1::of(&match &base.content {
            SnapshotContent::Blank => Content::Blank,
            SnapshotContent::Filesystem(fs_type) => Content::Filesystem(fs_type.clone()),
            SnapshotContent::Raw => Content::Raw,
        })
    });
    let is_encrypted = volume.encryption.as_ref().is_some_and(|encryption| encryption.from_birth);
    let (name, size) = (volume.name.clone(), volume.founded_bytes);
    let founding = FoundingV1 { name, size, content, is_encrypted };
    let base = volume.founding_base().map(|base| Base {
        volume: base.volume,
        snapshot: base.snapshot,
        blocks: base.size_bytes / BLOCK_SIZE_U64,
    });
    let bytes = founding.encode_to_vec().into();
    ReplicaDescriptor {
        replica: replica.id,
        group_id: replica.group_id,
        volume: volume.id,
        bytes,
        base,
    }
}

/// Waits briefly for the replica of the base's volume to apply the cut, unless it still fills.
async fn wait_for_cut(groups: &Groups, base: &Base) {
    let group_id = groups.cluster.state().volume(base.volume).map(|source| source.part.group_id);
    let Some(source) = group_id.and_then(|id| groups.group(id)) else { return };
    let own = source.replica().id();
    let votes = source.replica().membership().voter_ids().any(|id| id == own.0);
    if votes && source.is_whole() {
        let mut applied = source.applied();
        let cut = applied.wait_for(|_| source.replica().has_snapshot(base.snapshot));
        timeout(&groups.env, CUT_MAX, cut).await;
    }
}

impl Groups {
    /// Has the cluster place a new volume's replica elsewhere when this pool can't create it. The
    /// planner moves such a replica of a volume that is ready.
    pub(crate) async fn place_elsewhere(&self) {
        let failed =
            Vec::from_iter(self.not_created.borrow().iter().map(|(&id, failure)| (id, failure.0)));
        for (replica, since) in failed {
            let Some(volume) = new_volume_of(self, replica) else { continue };
            // An earlier placement of a new volume never formed a group, and may hold the last
            // slot.
            let mut earlier = self.pool.replicas().into_iter();
            if let Some(old) =
                earlier.find(|old| old.group_id() == volume.part.group_id && old.id() < replica)
                && self.pool.drop_replica(old.id()).await.is_ok()
            {
                continue;
            }
            if self.env.now().since(since) < PATIENCE {
                continue;
            }
            let nodes = Vec::from_iter(self.cluster.state().nodes().map(|node| node.id));
            let absent = nodes.into_iter().filter(|&node| !self.links.reaches(node)).collect();
            let command = volume.change_command(Step::NotCreated { replica, absent });
            self.cluster.try_propose(command).await;
        }
    }
}

/// The replica's volume, if that is being created and waits for a replica which has never run.
fn new_volume_of(groups: &Groups, id: ReplicaId) -> Option<Volume> {
    let state = groups.cluster.state();
    let replica = state.replica(id).filter(|replica| replica.state == ReplicaState::Creating)?;
    let volume = state.volume_of_group(replica.group_id)?;
    // After a recovery, the cluster may have forgotten that the replica serves.
    let has_run = groups
        .pool
        .replica(id)
        .and_then(|replica| replica.last())
        .is_some_and(|last| last.index > 0);
    let is_new = volume.phase == VolumePhase::Creating && !has_run;
    (is_new && state.level().has(Feature::ReplicaLimits)).then(|| volume.clone())
}

#[cfg(test)]
mod tests {
    use ballast_block::{NodeId, PoolId};

    use super::*;

    #[test]
    fn a_group_forms_without_replicas_whose_nodes_are_away() {
        let mut all = [1, 2, 3].map(|number: u8| Replica {
            id: ReplicaId(number.into()),
            group_id: GroupId(1),
            node: NodeId(number.into()),
            pool: PoolId::from_bytes([number; 16]),
            state: ReplicaState::Creating,
        });
        let formers = |all: &[Replica], away: &[u32]| -> Vec<u32> {
            let answers = |replica: &Replica| !away.contains(&replica.node.0);
            let formers = all.iter().filter(|own| first_former(all, answers) == Some(own.id));
            formers.map(|replica| replica.node.0).collect()
        };
        let none: [u32; 0] = [];
        all[1].state = ReplicaState::Ready;
        assert_eq!(formers(&all, &[1, 3]), none, "one of three is no majority");
        all[2].state = ReplicaState::Ready;
        assert_eq!(formers(&all, &[]), none, "the first one will be there soon");
        assert_eq!(formers(&all, &[1]), [2]);
        all[0].state = ReplicaState::Lost;
        assert_eq!(formers(&all, &[]), [2]);
        all[0].state = ReplicaState::Ready;
        assert_eq!(formers(&all, &[]), [1]);
        assert_eq!(formers(&all, &[1]), [2], "the first one was made, and is away now");
    }
}
