//! Which nodes the cluster consists of: those that the file lists, and those in the cluster's
//! state. Until an old cluster is migrated, only its list counts. A running node asks here, and
//! never reads either by itself.
//!
//! It includes nodes that have not started yet, and does not say who votes in the cluster group.

use ballast_block::{Feature, NodeId};
use ballast_cluster::{ClusterState, Node, nodes};
use ballast_env::network::Address;

use crate::config::{Contact, NodeConfig};

#[derive(Clone, Debug)]
pub struct Members {
    own: NodeId,
    all: Vec<Contact>,
}

impl Members {
    pub fn new(own: NodeId, all: &[Contact]) -> Self {
        Self { own, all: all.into() }
    }

    /// A listed address counts before the one in the state. Otherwise copies of a cluster's pools
    /// that are started elsewhere, for a test or a rescue, would call the original nodes.
    pub(crate) fn of(config: &NodeConfig, state: &ClusterState) -> Self {
        let has_roster = state.level().has(Feature::Roster) || !config.lists_nodes();
        let (own, founders) = (config.node, config.founders());
        let counts = |node: NodeId| match has_roster {
            true => !nodes::is_removed(state, node),
            false => founders.contains(&node) || state.node(node).is_some(),
        };
        let mut all = config.listed.clone();
        all.retain(|contact| contact.node == own || counts(contact.node));
        let listed = all.len();
        for Node { id, name, peer_address, .. } in state.nodes().filter(|_| has_roster) {
            match all[..listed].iter_mut().find(|contact| contact.node == *id) {
                Some(_) if config.lists_nodes() => {}
                // A node keeps the name that it joined with, whatever its machine is called now.
                Some(own) => own.name.clone_from(name),
                None => all.extend(Address::parse_tcp(peer_address).map(|peer_address| Contact {
                    node: *id,
                    name: name.clone(),
                    peer_address,
                })),
            }
        }
        Self { own, all }
    }

    /// All nodes, this one among them.
    pub fn all(&self) -> impl Iterator<Item = &Contact> {
        self.all.iter()
    }

    pub fn ids(&self) -> impl Iterator<Item = NodeId> + use<> {
        Vec::from_iter(self.all().map(|contact| contact.node)).into_iter()
    }

    pub fn count(&self) -> usize {
        self.all.len()
    }

    pub fn peers(&self) -> impl Iterator<Item = &Contact> {
        self.all().filter(|contact| contact.node != self.own)
    }

    pub fn get(&self, node: NodeId) -> Option<&Contact> {
        self.all().find(|contact| contact.node == node)
    }

    /// The node that forms a new cluster: the one with the lowest id.
    pub fn first(&self) -> Option<&Contact> {
        self.all().min_by_key(|contact| contact.node)
    }
}
