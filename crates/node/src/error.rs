use std::io;

use ballast_block::{Level, NodeId, ShardId};
use ballast_cluster::limits::CLUSTER_NODES_MAX;
use ballast_env::network::Address;
use ballast_raft_store::pool::{CreateReplicaError, FormatPoolError, OpenPoolError};
use ballast_volume::raft::StartGroupError;
use thiserror::Error;

#[derive(Debug, Error)]
pub enum StartNodeError {
    #[error("{0} is not among the nodes of the configuration: add it to `nodes`")]
    NodeNotListed(NodeId),
    /// Too many nodes, or one twice.
    #[error("{0} nodes are configured; a cluster has up to {CLUSTER_NODES_MAX} different ones")]
    ListInvalid(usize),
    /// Another node serves the cluster at a level that this program can only migrate from.
    #[error(
        "node {name} at {address} runs an earlier release at feature {level}, and a node-by-node \
         update needs feature {}. The pool is unchanged. Either start the earlier release here \
         again, update all nodes to 0.2.0 one at a time, remove `level_max`, run `ballastctl \
         cluster level --raise`, and then repeat this update. Or stop the applications and \
         `ballastd` on all nodes, remove `level_max`, and start this release on all nodes, which \
         migrates the cluster",
        Level::OLDEST
    )]
    ReleaseSkipped { name: String, address: Address, level: Level },
    /// This node takes itself for the only voter, and another node knows better.
    #[error(
        "this node's pool would run a cluster by itself, but {0} knows a later state of that \
         cluster. So the pool is an old copy, or has lost data: see docs/guide/recover.md"
    )]
    Outdated(Address),
    #[error(transparent)]
    FormatPool(#[from] FormatPoolError),
    #[error("{path}: {problem}")]
    OpenPool { path: String, problem: OpenPoolError },
    #[error("can't make the cluster group's replica: {0}")]
    CreateReplica(#[from] CreateReplicaError),
    #[error(
        "pool {0} has no replica of the cluster group: either it is not the node's first one, then \
         add that one's disk to the configuration; or formatting it was cut short \
         (docs/guide/pools.md)"
    )]
    ClusterReplicaMissing(String),
    /// The pool of a shard other than 0 has a replica of the cluster group.
    #[error(
        "pool {path} is a node's first one, and can't run as {shard}: the configuration must name \
         only one first pool"
    )]
    ClusterReplicaUnexpected { path: String, shard: ShardId },
    /// Shard 0 could not be started, or has ended.
    #[error("shard 0 of this node is not there: {0} can't start without it")]
    FirstShardEnded(ShardId),
    #[error(transparent)]
    StartGroup(#[from] StartGroupError),
    #[error("can't listen on {address}: {problem}")]
    Listen { address: Address, problem: io::Error },
}
