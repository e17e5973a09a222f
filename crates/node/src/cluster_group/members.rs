//! Which nodes the cluster consists of. A running node asks here, and never reads the list in its
//! configuration.
//!
//! It includes nodes that have not joined yet, and does not say who votes in the cluster group.

use std::sync::Arc;

use ballast_block::NodeId;

use crate::config::{Founder, NodeConfig};

/// The cluster's nodes, as one of them knows them.
#[derive(Clone, Debug)]
pub struct Members {
    own: NodeId,
    all: Arc<[Founder]>,
}

impl Members {
    /// These nodes, as seen by `own`.
    pub fn new(own: NodeId, all: &[Founder]) -> Self {
        Self { own, all: all.into() }
    }

    pub(crate) fn of(config: &NodeConfig) -> Self {
        Self::new(config.node, &config.founders)
    }

    /// All nodes, this one among them.
    pub fn all(&self) -> impl Iterator<Item = &Founder> {
        self.all.iter()
    }

    /// The ids of all nodes.
    pub fn ids(&self) -> impl Iterator<Item = NodeId> {
        self.all().map(|it| it.node)
    }

    /// How many nodes there are.
    pub fn count(&self) -> usize {
        self.all.len()
    }

    /// All nodes but this one.
    pub fn peers(&self) -> impl Iterator<Item = &Founder> {
        self.all().filter(|it| it.node != self.own)
    }

    /// The node with that id.
    pub fn get(&self, node: NodeId) -> Option<&Founder> {
        self.all().find(|it| it.node == node)
    }

    /// The node that forms a new cluster: the one with the lowest id.
    pub fn first(&self) -> Option<&Founder> {
        self.all().min_by_key(|it| it.node)
    }
}
