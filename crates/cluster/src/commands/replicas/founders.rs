//! Places a new volume's replicas anew when too many pools can't create theirs.
//!
//! Each replica of a new volume writes the first membership itself, so one can't be exchanged
//! alone: all get new ids. That is safe only if the old ones can never have formed a group, which
//! is so once most of them were never created. Until then such a replica only counts as lost, and
//! is replaced like any lost one when the others have formed the group.

use ballast_block::{NodeId, PoolId, ReplicaId, VolumeId};

use crate::commands::placement::{self, Rank};
use crate::model::{
    ClusterState, Pool, PoolState, Replica, ReplicaState, Volume, VolumePhase, in_maintenance,
    offers_base,
};

/// The best pool to take the place of a replica that was not created. It may be of the same node.
pub fn other_pool(
    state: &ClusterState,
    volume: &Volume,
    old: &Replica,
    absent: &[NodeId],
) -> Option<PoolId> {
    let others = Vec::from_iter(
        state.members_of(volume.part.group_id).filter(|replica| replica.id != old.id),
    );
    let suits = |pool: &&Pool| {
        pool.state == PoolState::Ok
            && !absent.contains(&pool.node)
            && !in_maintenance(state, pool.node)
            && others.iter().all(|other| other.node != pool.node)
            && state
                .all_replicas_of(volume.part.group_id)
                .all(|replica| state.place_of(replica) != pool.place())
            && placement::check_is_open(state, pool, volume).is_ok()
            && offers_base(state, volume, pool.id)
    };
    let ranks =
        state.pools().filter(suits).filter_map(|pool| placement::rank(state, pool)).collect();
    let condition = |(.., pool): &Rank| state.pools[pool].disk.condition;
    let staying = others.iter().map(|other| other.pool).collect();
    placement::pick(state, ranks, 1, staying, condition).pop().map(|(.., pool)| pool)
}

/// Returns whether the replica was given up. One that has no other place stays, and its pool keeps
/// trying.
pub(super) fn give_up(
    state: &mut ClusterState,
    volume: &Volume,
    id: ReplicaId,
    absent: &[NodeId],
) -> bool {
    let all = Vec::from_iter(state.replicas_of(volume.part.group_id).copied());
    let is_majority = |count: usize| count * 2 > all.len();
    let count = |wanted| all.iter().filter(|replica| replica.state == wanted).count();
    let failed =
        all.iter().find(|replica| replica.id == id && replica.state == ReplicaState::Creating);
    if volume.phase != VolumePhase::Creating
        || is_majority(count(ReplicaState::Ready))
        || failed.and_then(|replica| other_pool(state, volume, replica, absent)).is_none()
    {
        return false;
    }
    // A replica that was lost with its pool may have run.
    let was_given_up =
        |replica: &Replica| replica.is_lost() && !state.pools[&replica.pool].is_lost();
    let (never_ran, others): (Vec<Replica>, Vec<Replica>) =
        all.iter().partition(|replica| replica.id == id || was_given_up(replica));
    if is_majority(never_ran.len()) {
        for old in &never_ran {
            let other = other_pool(state, &state.volumes[&volume.id], old, absent);
            renew(state, volume.id, old, other);
        }
        others.iter().for_each(|old| renew(state, volume.id, old, None));
    } else if is_majority(all.len() - count(ReplicaState::Lost) - 1) {
        state.replicas.set_state(id, ReplicaState::Lost);
    } else {
        return false;
    }
    true
}

/// Puts a replica with a new id in the place of `old`, on the `other` pool if one is given. On the
/// same pool it is a successor, which frees `old`.
fn renew(state: &mut ClusterState, id: VolumeId, old: &Replica, other: Option<PoolId>) {
    let new = state.add_replica(old.group_id, other.unwrap_or(old.pool));
    let node = state.replicas[&new].node;
    let volume = &mut state.volumes[&id];
    volume.part.replicas.retain(|id| *id != old.id);
    volume.part.replicas.push(new);
    volume.chosen_nodes.retain(|chosen| *chosen != old.node || *chosen == node);
    if other.is_some() {
        // A pool that failed midway may have the replica after a restart.
        volume.part.changes.dropped.push(old.id);
        state.replicas.set_state(old.id, ReplicaState::Removing);
    } else {
        state.replicas.remove(&old.id);
    }
}
