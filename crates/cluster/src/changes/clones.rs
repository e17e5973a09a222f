//! How the changes of a volume and of its clones depend on each other.
//!
//! A clone's replica needs a replica of its source on the same pool (hazard **missing-base**). So a
//! source fills first and switches last: its clones move while both its old and its new replica
//! are members of its group. Only reads the state.

use ballast_block::{GroupId, NodeId, PoolId, ReplicaId};

use super::Stage;
use crate::records::{Replica, ReplicaState, Volume};
use crate::state::ClusterState;

/// The volume whose snapshot `clone` rests on or waits for.
pub fn source_of<'a>(state: &'a ClusterState, clone: &Volume) -> Option<&'a Volume> {
    Some(state.snapshot(clone.held()?)?.0)
}

/// The clones that rest directly on a snapshot of `source`, or wait for one.
pub(crate) fn clones_of<'a>(state: &'a ClusterState, source: &Volume) -> Vec<&'a Volume> {
    if source.snapshots.iter().all(|snapshot| snapshot.clones == 0) {
        return Vec::new();
    }
    let rests = |clone: &&Volume| clone.held().is_some_and(|id| source.snapshots.get(id).is_some());
    state.volumes().filter(rests).collect()
}

/// Whether a clone's replica reads from the replica `id` of `source`, or will.
pub(super) fn carries_clones(state: &ClusterState, source: &Volume, id: ReplicaId) -> bool {
    let pool = state.replicas[&id].pool;
    let rests = |replica: &Replica| replica.pool == pool && replica.state.may_serve();
    clones_of(state, source).iter().any(|clone| state.members_of(clone.group_id).any(rests))
}

/// Whether most of the replicas that count are not lost.
pub fn has_majority(state: &ClusterState, volume: &Volume) -> bool {
    let left =
        state.replicas_of(volume.group_id).filter(|replica| replica.state != ReplicaState::Lost);
    left.count() * 2 > volume.replicas.len()
}

/// The replicas of clones that must move before `source` may switch. A lost one moves too, if its
/// clone can still decide that: no new pool of its node would have the base.
pub fn clones_in_the_way<'a>(
    state: &'a ClusterState,
    source: &Volume,
) -> Vec<(&'a Volume, &'a Replica)> {
    let pools: Vec<PoolId> = source.leaving().iter().map(|id| state.replicas[id].pool).collect();
    let in_the_way = |clone: &'a Volume| {
        let mut there =
            state.members_of(clone.group_id).filter(|replica| pools.contains(&replica.pool));
        Some((
            clone,
            there.find(|replica| replica.state.may_serve() || has_majority(state, clone))?,
        ))
    };
    clones_of(state, source).into_iter().filter_map(in_the_way).collect()
}

/// The groups of `volume` and of all clones that follow when its replica on `node` moves.
pub fn moving_with(state: &ClusterState, volume: &Volume, node: NodeId) -> Vec<GroupId> {
    let is_there =
        |clone: &&Volume| state.members_of(clone.group_id).any(|replica| replica.node == node);
    let clones = clones_of(state, volume).into_iter().filter(is_there);
    clones.flat_map(|clone| moving_with(state, clone, node)).chain([volume.group_id]).collect()
}

/// The replicas of `source` beside which clones get new ones. Those that leave are taken out as
/// soon as others can serve, or an image that is cloned all day would never move.
pub(crate) fn offered<'a>(state: &'a ClusterState, source: &Volume) -> Vec<&'a Replica> {
    let is_filled = source.change().is_some_and(|change| change.stage != Stage::Filling);
    if !source.leaving().is_empty() && (is_filled || source.joining().is_empty()) {
        return source.replicas_after().iter().map(|id| &state.replicas[id]).collect();
    }
    state.replicas_of(source.group_id).collect()
}

/// Whether `volume` may get a new replica on `pool`, as far as its base is concerned.
pub(crate) fn offers_base(state: &ClusterState, volume: &Volume, pool: PoolId) -> bool {
    source_of(state, volume).is_none_or(|source| {
        offered(state, source)
            .iter()
            .any(|replica| replica.pool == pool && replica.state.may_serve())
    })
}

/// How many replicas a clone can have beside `source`, however its open change ends.
pub(crate) fn width(source: &Volume) -> u32 {
    source.change().map_or(u32::MAX, |change| change.replica_count).min(source.replica_count)
}
