use std::collections::BTreeMap;

use ballast_block::{NodeId, ReplicaId, ShardId};

use super::{ClusterState, PoolState, Replica, ReplicaState, Volume, VolumePhase};
use crate::stored::{Form, Keyed, StateProblem, Stored};

#[derive(Clone, Debug, PartialEq, Eq, Stored)]
pub struct Node {
    #[stored(1, uint32)]
    pub id: NodeId,
    /// Its name: in Kubernetes, the node's name. Never changes for an id.
    #[stored(2, string)]
    pub name: String,
    /// Where its peers reach it: `host:port`.
    #[stored(3, string)]
    pub peer_address: String,
    #[stored(4, map = "string, string")]
    pub labels: BTreeMap<String, String>,
    #[stored(5, enumeration)]
    pub state: NodeState,
    /// Its member id in the cluster group, if the cluster gave it one. A listed node's first member
    /// has the node's number.
    #[stored(6, uint64, zero_is_none)]
    pub member: Option<ReplicaId>,
    /// It waits for a first pool with a new member: it has just joined, or its pool was abandoned.
    #[stored(7, bool)]
    pub replacing: bool,
    /// While it waits: the last member id that it was given to format with, from `member` on.
    #[stored(8, uint64)]
    pub last_granted: Option<ReplicaId>,
    /// A further member, which it keeps in memory while its first pool does not open. That one
    /// never votes.
    #[stored(12, uint64)]
    pub stand_in: Option<ReplicaId>,
    /// Whether it votes in the cluster group, as the group's leader last reported.
    #[stored(9, bool, with = IsLearner)]
    pub votes: bool,
    #[stored(10, enumeration, omit_default)]
    pub duty: Duty,
    #[stored(11, message)]
    pub maintenance: Option<Maintenance>,
}

impl Node {
    /// Whether it waits for a first pool that has this member.
    pub fn expects(&self, member: ReplicaId) -> bool {
        let first = self.cluster_member();
        self.replacing && (first..=self.last_granted.unwrap_or(first)).contains(&member)
    }

    pub fn cluster_member(&self) -> ReplicaId {
        self.member.unwrap_or(ReplicaId(u64::from(self.id.0)))
    }
}

impl Keyed for Node {
    type Key = NodeId;

    fn key(&self) -> NodeId {
        self.id
    }
}

/// Stores [`Node::votes`] inverted, because the nodes of older versions all vote.
struct IsLearner;

impl Form<bool> for IsLearner {
    type Record = bool;

    fn store(votes: &bool) -> bool {
        !votes
    }

    fn load(is_learner: bool) -> Result<bool, StateProblem> {
        Ok(!is_learner)
    }
}

/// A node's lifecycle state. Liveness is not replicated: each peer observes it for itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Stored)]
pub enum NodeState {
    /// Known by name, has never started with a pool.
    #[stored(1)]
    Registered,
    /// Has started with a pool at least once.
    #[stored(2)]
    Active,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Stored)]
pub enum Duty {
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

/// Whether the node was removed. That is final, so any copy of the state may be trusted with it.
pub fn is_removed(state: &ClusterState, node: NodeId) -> bool {
    state.removed.contains(&node)
}

pub fn is_leaving(state: &ClusterState, node: NodeId) -> bool {
    state.node(node).is_some_and(|node| node.duty == Duty::Leaving)
}

/// The node's member of the cluster group, if the cluster has accepted its pool and not lost it.
pub fn member_of(state: &ClusterState, node: NodeId) -> Option<ReplicaId> {
    let has_pool = state.pools_of(node, ShardId(0)).any(|pool| pool.state != PoolState::Lost);
    state.node(node).filter(|_| has_pool).map(Node::cluster_member)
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
    let others = state.replicas_of(volume.part.group_id).filter(|replica| replica.node != node);
    let left = others.filter(|replica| replica.state != ReplicaState::Lost).count();
    volume.phase == VolumePhase::Creating && left * 2 <= volume.part.replicas.len()
}

#[derive(Clone, Debug, PartialEq, Eq, Stored)]
pub struct Maintenance {
    /// When it is due to end, in milliseconds since 1970 by the clock of the node that was asked.
    /// It is shown to people, and tells one grant from the next.
    #[stored(1, uint64)]
    pub until_ms: u64,
    /// After how long it expires.
    #[stored(3, uint64)]
    pub lasts_ms: u64,
    /// The shards that have yet to restart and catch up, each with its process at the grant.
    #[stored(2, map = "uint32, fixed64")]
    pub awaited: BTreeMap<ShardId, u64>,
}

/// Whether the node may stop at any moment.
pub fn in_maintenance(state: &ClusterState, node: NodeId) -> bool {
    state.node(node).is_some_and(|node| node.maintenance.is_some())
}
