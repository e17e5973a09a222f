//! How the gRPC and HTTP listeners reach the node.

use std::sync::Arc;

use ballast_block::NodeId;
use ballast_node::security::Security;
use tokio::sync::watch;

use crate::joining::Joining;
use crate::shard::Shard;

#[derive(Clone)]
pub struct Access {
    /// The shards of the node, by their numbers.
    pub shards: Arc<[Shard]>,
    /// The node's id, or its wait for one.
    pub joining: Joining,
    /// Who may connect.
    pub security: Arc<Security>,
    /// Whether the node was asked to stop.
    pub stopping: watch::Receiver<bool>,
}

impl Access {
    /// The node's id; 0 while it waits to join.
    pub fn node(&self) -> NodeId {
        self.joining.id().unwrap_or_default()
    }

    /// Shard 0, which is a member of the cluster group.
    pub fn first(&self) -> &Shard {
        self.shards.first().expect("a node has a shard")
    }
}
