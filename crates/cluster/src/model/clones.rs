//! How the changes of a volume and of its clones depend on each other.
//!
//! A clone's replica needs a replica of its source on the same pool (hazard **missing-base**). So a
//! source fills first and switches last: its clones move while both its old and its new replica
//! are members of its group. Only reads the state.

use ballast_block::{GroupId, NodeId, PoolId, ReplicaId};

use super::{ClusterState, Part, Replica, Snapshot, Stage, Volume};

/// The volume whose snapshot `clone` rests on or waits for.
pub fn source_of<'a>(state: &'a ClusterState, clone: &Volume) -> Option<&'a Volume> {
    Some(state.snapshot(clone.held()?)?.0)
}

/// `volume`, and then its sources from the nearest on.
pub fn with_sources<'a>(
    state: &'a ClusterState,
    volume: &'a Volume,
) -> impl Iterator<Item = &'a Volume> {
    std::iter::successors(Some(volume), |volume| source_of(state, volume))
}

/// The clones that rest directly on a snapshot of `source`, or wait for one.
pub fn clones_of<'a>(state: &'a ClusterState, source: &Volume) -> Vec<&'a Volume> {
    if source.snapshots.iter().all(|snapshot| snapshot.clones == 0) {
        return Vec::new();
    }
    let rests = |clone: &&Volume| clone.held().is_some_and(|id| source.snapshots.get(id).is_some());
    state.volumes().filter(rests).collect()
}

/// Whether a clone's replica reads from the replica `id` of `source`, or will.
pub(crate) fn carries_clones(state: &ClusterState, source: &Volume, id: ReplicaId) -> bool {
    let pool = state.replicas[&id].pool;
    clones_of(state, source).iter().any(|clone| may_serve_from(state, clone, pool))
}

fn may_serve_from(state: &ClusterState, volume: &Volume, pool: PoolId) -> bool {
    state
        .members_of(volume.part.group_id)
        .any(|replica| replica.pool == pool && replica.state.may_serve())
}

/// Whether most of the replicas that count are not lost.
pub fn has_majority(state: &ClusterState, part: &Part) -> bool {
    let left = state.replicas_of(part.group_id).filter(|replica| !replica.is_lost());
    left.count() * 2 > part.replicas.len()
}

/// The replicas of clones that must move before `source` may switch. A lost one moves too, if its
/// clone can still decide that: no new pool of its node would have the base.
pub fn clones_in_the_way<'a>(
    state: &'a ClusterState,
    source: &Volume,
) -> Vec<(&'a Volume, &'a Replica)> {
    let pools: Vec<PoolId> =
        source.part.leaving().iter().map(|id| state.replicas[id].pool).collect();
    let in_the_way = |clone: &'a Volume| {
        let mut there =
            state.members_of(clone.part.group_id).filter(|replica| pools.contains(&replica.pool));
        Some((
            clone,
            there.find(|replica| replica.state.may_serve() || has_majority(state, &clone.part))?,
        ))
    };
    clones_of(state, source).into_iter().filter_map(in_the_way).collect()
}

/// The groups of `volume` and of all clones that follow when its replica on `node` moves.
pub fn moving_with(state: &ClusterState, volume: &Volume, node: NodeId) -> Vec<GroupId> {
    let is_there =
        |clone: &&Volume| state.members_of(clone.part.group_id).any(|replica| replica.node == node);
    let clones = clones_of(state, volume).into_iter().filter(is_there);
    clones.flat_map(|clone| moving_with(state, clone, node)).chain([volume.part.group_id]).collect()
}

/// The replicas of `source` beside which clones get new ones. Those that leave are taken out as
/// soon as others can serve, or an image that is cloned all day would never move.
pub(crate) fn offered<'a>(state: &'a ClusterState, part: &Part) -> Vec<&'a Replica> {
    let is_filled = part.change().is_some_and(|change| change.stage != Stage::Filling);
    if !part.leaving().is_empty() && (is_filled || part.joining().is_empty()) {
        return part.replicas_after().iter().map(|id| &state.replicas[id]).collect();
    }
    state.replicas_of(part.group_id).collect()
}

/// Whether `volume` may get a new replica on `pool`, as far as its base is concerned.
pub(crate) fn offers_base(state: &ClusterState, volume: &Volume, pool: PoolId) -> bool {
    source_of(state, volume).is_none_or(|source| {
        offered(state, &source.part)
            .iter()
            .any(|replica| replica.pool == pool && replica.state.may_serve())
    })
}

/// How many replicas a clone can have beside `source`, however its open change ends.
pub(crate) fn width(source: &Volume) -> u32 {
    source.part.change().map_or(u32::MAX, |change| change.replica_count).min(source.replica_count)
}

impl ClusterState {
    /// The snapshot that the head of a clone reads, with its volume.
    pub fn base_of_head(&self, clone: &Volume) -> Option<(&Volume, &Snapshot)> {
        self.snapshot(clone.held().filter(|_| clone.can_be_flattened())?)
    }

    /// Whether a replica of `volume` on `pool` would find its base there, now or after a resync.
    /// True for a volume that needs none.
    pub(crate) fn has_base_on(&self, volume: &Volume, pool: PoolId) -> bool {
        volume.held().is_none()
            || source_of(self, volume).is_some_and(|source| may_serve_from(self, source, pool))
    }
}
