//! What the commands about the roster do to the state.

use std::collections::{BTreeMap, BTreeSet};

use ballast_block::{NodeId, ReplicaId, ShardId};

use super::{
    Duty, RosterCommand, RosterRefusal, is_leaving, is_removed, member_of, never_forms_without,
    replicas_in_the_way,
};
use crate::command::RegisterNode;
use crate::error::Refusal;
use crate::health::handle;
use crate::limits::{CLUSTER_NODES_MAX, NODE_ID_PERIOD};
use crate::placement::check_disk;
use crate::records::{Node, Pool, PoolState, Replica, Volume};
use crate::state::{ClusterState, Outcome, Reply};

pub(crate) fn apply(state: &mut ClusterState, command: RosterCommand) -> Result<Outcome, Refusal> {
    match command {
        RosterCommand::Join { name, peer_address, has_pools_of, above } => {
            join(state, name, peer_address, has_pools_of, above)
        }
        RosterCommand::StandIn(node) => stand_in(state, node),
        RosterCommand::Cordon { node, on: true } => set_duty(state, node, Duty::Cordoned),
        RosterCommand::Cordon { node, on: false } => set_duty(state, node, Duty::Serving),
        RosterCommand::Drain(node) => set_duty(state, node, Duty::Draining),
        RosterCommand::PausePlanner(on) => {
            Ok(Outcome::done(std::mem::replace(&mut state.is_planner_paused, on) != on))
        }
        RosterCommand::Leave { node, dead } => leave(state, node, dead),
        RosterCommand::Voters(voters) => Ok(note_voters(state, &voters)),
        RosterCommand::Remove(node) => Ok(remove(state, node)),
    }
}

fn set_duty(state: &mut ClusterState, node: NodeId, duty: Duty) -> Result<Outcome, Refusal> {
    check_stays(state, node)?;
    Ok(Outcome::done(std::mem::replace(&mut node_mut(state, node)?.duty, duty) != duty))
}

fn node_mut(state: &mut ClusterState, node: NodeId) -> Result<&mut Node, Refusal> {
    state.nodes.get_mut(&node).ok_or(Refusal::UnknownNode { node })
}

pub(crate) fn check_stays(state: &ClusterState, node: NodeId) -> Result<(), RosterRefusal> {
    match is_leaving(state, node) {
        true => Err(RosterRefusal::Leaving { name: state.nodes[&node].name.clone() }),
        false => Ok(()),
    }
}

fn join(
    state: &mut ClusterState,
    name: String,
    peer_address: String,
    has_pools_of: Option<NodeId>,
    above: NodeId,
) -> Result<Outcome, Refusal> {
    let known = state.nodes().find(|node| node.name == name);
    if let Some(owner) = has_pools_of.filter(|&id| known.is_none_or(|known| known.id != id)) {
        return Err(match state.node(owner) {
            Some(owner) => RosterRefusal::PoolsOfOther { name, owner: owner.name.clone() }.into(),
            None => RosterRefusal::Removed { node: owner }.into(),
        });
    }
    let (node, labels) = match known {
        Some(known) => {
            check_stays(state, known.id)?;
            let has_any = state.pools_on(known.id).any(|pool| pool.state != PoolState::Lost);
            if member_of(state, known.id).is_some() || has_any && has_pools_of.is_none() {
                return Err(RosterRefusal::HasPool { name }.into());
            }
            (known.id, known.labels.clone())
        }
        None => (unused_id(state, above).ok_or(RosterRefusal::NoIdLeft)?, BTreeMap::new()),
    };
    state.register_node(RegisterNode { node, name, peer_address, labels })?;
    let member = ReplicaId(state.next_replica);
    state.next_replica += 1;
    let record = node_mut(state, node)?;
    if !record.replacing {
        (record.member, record.replacing) = (Some(member), true);
    }
    record.last_granted = Some(member);
    Ok(Outcome { reply: Reply::Joined { node, member }, changed: true })
}

fn stand_in(state: &mut ClusterState, node: NodeId) -> Result<Outcome, Refusal> {
    let name = node_mut(state, node)?.name.clone();
    if state.pools_on(node).all(|pool| pool.shard == ShardId(0) || pool.state == PoolState::Lost) {
        return Err(RosterRefusal::NoFurtherPool { name }.into());
    }
    let member = ReplicaId(state.next_replica);
    state.next_replica += 1;
    node_mut(state, node)?.stand_in = Some(member);
    let first = state.pools.values_mut().filter(|pool| pool.place() == node.first_shard());
    first
        .filter(|pool| pool.state == PoolState::Ok)
        .for_each(|pool| pool.state = PoolState::Failed);
    Ok(Outcome { reply: Reply::Joined { node, member }, changed: true })
}

/// After a recovery: passes over the node ids that the lost tail of the log may have given out.
pub(crate) fn skip_ids(state: &mut ClusterState) {
    let beyond =
        unused_id(state, NodeId(0)).and_then(|id| id.0.checked_add(CLUSTER_NODES_MAX as u32));
    state.removed.extend(beyond.map(NodeId));
}

fn unused_id(state: &ClusterState, above: NodeId) -> Option<NodeId> {
    let highest = state.nodes.keys().chain(state.removed.last()).fold(above, |a, &b| a.max(b));
    let is_apart =
        |id: &u32| state.nodes().all(|node| !(id - node.id.0).is_multiple_of(NODE_ID_PERIOD));
    (highest.0.checked_add(1)?..=u32::MAX).find(is_apart).map(NodeId)
}

fn leave(state: &mut ClusterState, node: NodeId, dead: bool) -> Result<Outcome, Refusal> {
    if is_removed(state, node) || is_leaving(state, node) {
        return Ok(Outcome::done(false));
    }
    let name = node_mut(state, node)?.name.clone();
    let stays = |other: &Node| other.id != node && other.duty != Duty::Leaving;
    if !state.nodes().any(|other| stays(other) && member_of(state, other.id).is_some()) {
        return Err(RosterRefusal::LastNode { name }.into());
    }
    let held = replicas_in_the_way(state, node);
    let held: Vec<_> = held.filter_map(|replica| state.volume_of_group(replica.group_id)).collect();
    if dead {
        let pools = state.pools_on(node).filter(|pool| pool.state != PoolState::Lost);
        let pools: Vec<Pool> = pools.copied().collect();
        pools.iter().try_for_each(|pool| state.check_can_be_abandoned(pool))?;
        if let Some(new) = held.iter().find(|volume| never_forms_without(state, volume, node)) {
            return Err(RosterRefusal::CreationNeedsIt { name, volume: handle(new) }.into());
        }
        let has_place = |volume: &Volume| {
            let is_free = |id| state.replicas_of(volume.group_id).all(|replica| replica.node != id);
            let has_disk = |id| {
                let mut pools = state.pools_on(id);
                pools.any(|pool| pool.state != PoolState::Lost && check_disk(pool, volume).is_ok())
            };
            state
                .nodes()
                .any(|node| node.duty == Duty::Serving && is_free(node.id) && has_disk(node.id))
        };
        if let Some(wide) = held.iter().find(|volume| !has_place(volume)) {
            return Err(RosterRefusal::NoSuccessor { name, volume: handle(wide) }.into());
        }
        for pool in pools {
            state.lose_pool(pool.id);
        }
    } else if let Some(first) = held.first() {
        let (count, volume) = (held.len(), handle(first));
        return Err(RosterRefusal::HasReplicas { name, count, volume }.into());
    }
    node_mut(state, node)?.duty = Duty::Leaving;
    Ok(Outcome::done(true))
}

fn note_voters(state: &mut ClusterState, voters: &BTreeSet<NodeId>) -> Outcome {
    let mut changed = false;
    for node in state.nodes.values_mut() {
        let votes = voters.contains(&node.id);
        changed |= std::mem::replace(&mut node.votes, votes) != votes;
    }
    Outcome::done(changed)
}

fn remove(state: &mut ClusterState, node: NodeId) -> Outcome {
    if !is_leaving(state, node) || replicas_in_the_way(state, node).next().is_some() {
        return Outcome::done(false);
    }
    // Its pending deletions count as done.
    for pool in state.pools_on(node).map(|pool| pool.id).collect::<Vec<_>>() {
        state.lose_pool(pool);
    }
    // What is left belongs to deleted volumes that wait for other nodes.
    for Replica { id, group_id, .. } in state.replicas_on(node).copied().collect::<Vec<_>>() {
        state.replicas.remove(&id);
        let volume = state.volume_groups[&group_id];
        state
            .volumes
            .get_mut(&volume)
            .expect("it has a group")
            .replicas
            .retain(|other| *other != id);
    }
    state.pools.retain(|_, pool| pool.node != node);
    state.nodes.remove(&node);
    state.removed.insert(node);
    Outcome::done(true)
}
