//! Which nodes belong to the cluster, and which of them vote in the cluster group
//! (docs/internals/roster.md).
//!
//! Every node has a member of the cluster group. At most five vote, and the others are learners.
//! The group's own log says who votes; the state only has the leader's latest report of it.

pub(crate) mod apply;
mod refusal;
mod voters;

use std::collections::BTreeSet;

use ballast_block::{NodeId, ReplicaId, ShardId};

pub use self::refusal::RosterRefusal;
pub use self::voters::{Candidate, ZONE_LABEL, choose_voters, voters_among};
use crate::stored::Stored;
use crate::{ClusterState, PoolState, Replica, ReplicaState, Volume, VolumePhase};

/// What the administrator wants of a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Stored)]
pub enum Duty {
    /// It takes replicas.
    #[default]
    #[stored(1)]
    Serving,
    /// It keeps its replicas, and gets new ones only for clones of them.
    #[stored(2)]
    Cordoned,
    /// It is cordoned, and the planner moves its replicas away.
    #[stored(4)]
    Draining,
    /// It is removed as soon as nothing needs it. That can't be taken back.
    #[stored(3)]
    Leaving,
}

/// A change of the roster.
#[derive(Clone, Debug, PartialEq, Eq, Stored)]
pub enum RosterCommand {
    /// Gives a machine without a first pool the ids to format one with. Each request gets a member
    /// id of its own, so two machines of one name never share one.
    #[stored(1)]
    Join {
        /// The machine's name.
        #[stored(1, string)]
        name: String,
        /// Where it will listen for peers.
        #[stored(2, string)]
        peer_address: String,
        /// The node that its further pools belong to, if it has any.
        #[stored(3, uint32)]
        has_pools_of: Option<NodeId>,
        /// A new node's id is above this one, which a configuration file may list.
        #[stored(4, uint32)]
        above: NodeId,
    },
    /// Gives a node whose first pool does not open the id of a [`crate::Node::stand_in`], and marks
    /// that pool as failed.
    #[stored(8, uint32)]
    StandIn(NodeId),
    /// Cordons a node, or ends that. Either ends a drain.
    #[stored(2)]
    Cordon {
        #[stored(1, uint32)]
        node: NodeId,
        /// Whether it is to be cordoned.
        #[stored(2, bool)]
        on: bool,
    },
    /// Has a node emptied.
    #[stored(6, uint32)]
    Drain(NodeId),
    /// Keeps the planner from beginning moves between nodes, or lets it again.
    #[stored(7, bool)]
    PausePlanner(bool),
    /// Begins the removal of a node.
    #[stored(3)]
    Leave {
        #[stored(1, uint32)]
        node: NodeId,
        /// Abandon its pools, instead of refusing while they have replicas.
        #[stored(2, bool)]
        dead: bool,
    },
    /// From the group's leader: the nodes that vote now.
    #[stored(4)]
    Voters(#[stored(1, uint32)] BTreeSet<NodeId>),
    /// From the group's leader: ends the removal of a node that has no vote.
    #[stored(5, uint32)]
    Remove(NodeId),
}

/// Whether the node was removed. That is final, so any copy of the state may be trusted with it.
pub fn is_removed(state: &ClusterState, node: NodeId) -> bool {
    state.removed.contains(&node)
}

/// Whether the node is being removed.
pub fn is_leaving(state: &ClusterState, node: NodeId) -> bool {
    state.node(node).is_some_and(|node| node.duty == Duty::Leaving)
}

/// The node's member of the cluster group, if the cluster has accepted its pool and not lost it.
pub fn member_of(state: &ClusterState, node: NodeId) -> Option<ReplicaId> {
    let has_pool = state.pools_of(node, ShardId(0)).any(|pool| pool.state != PoolState::Lost);
    state.node(node).filter(|_| has_pool).map(crate::Node::cluster_member)
}

/// The replicas that keep a node from being removed: all but those that only await deletion.
pub fn replicas_in_the_way(state: &ClusterState, node: NodeId) -> impl Iterator<Item = &Replica> {
    let is_going =
        |replica: &Replica| matches!(replica.state, ReplicaState::Removing | ReplicaState::Removed);
    state.replicas_on(node).filter(move |replica| !is_going(replica))
}

/// Whether the volume is being created, and has no majority without `node`. Its replicas can't
/// move before it is ready.
pub fn never_forms_without(state: &ClusterState, volume: &Volume, node: NodeId) -> bool {
    let others = state.replicas_of(volume.group_id).filter(|replica| replica.node != node);
    let left = others.filter(|replica| replica.state != ReplicaState::Lost).count();
    volume.phase == VolumePhase::Creating && left * 2 <= volume.replicas.len()
}
