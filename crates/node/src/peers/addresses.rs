//! Where other nodes may be reached. An address is only a place to try: a link needs that very node
//! to answer there.

use std::cell::RefCell;
use std::collections::BTreeMap;

use ballast_block::NodeId;
use ballast_cluster::limits::CLUSTER_NODES_MAX;
use ballast_env::network::Address;
use tokio::sync::Notify;

/// Who gave an address, in the order in which addresses are tried.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Source {
    /// This node's file, or else the cluster's state.
    Record,
    /// The node itself, when it was last admitted.
    Hello,
    /// A node of `join`.
    Inquiry,
}

#[derive(Default)]
pub(crate) struct Addresses {
    known: RefCell<BTreeMap<NodeId, BTreeMap<Source, Address>>>,
    added: Notify,
}

impl Addresses {
    /// Returns whether that was news.
    pub(crate) fn note(&self, node: NodeId, source: Source, address: &Address) -> bool {
        let mut known = self.known.borrow_mut();
        if source != Source::Record && !known.contains_key(&node) {
            // After a long absence, every node on record may have been replaced by another.
            if known.len() >= 2 * CLUSTER_NODES_MAX {
                return false;
            }
            self.added.notify_one();
        }
        known.entry(node).or_default().insert(source, address.clone()).as_ref() != Some(address)
    }

    pub(crate) fn of(&self, node: NodeId) -> Vec<Address> {
        let mut all = Vec::new();
        for address in self.known.borrow().get(&node).into_iter().flat_map(BTreeMap::values) {
            if !all.contains(address) {
                all.push(address.clone());
            }
        }
        all
    }

    /// Where each node has said that it is.
    pub(crate) fn announced(&self) -> Vec<(NodeId, Address)> {
        let known = self.known.borrow();
        let all =
            known.iter().map(|(&node, sources)| Some((node, sources.get(&Source::Hello)?.clone())));
        all.flatten().collect()
    }

    pub(crate) fn nodes(&self) -> Vec<NodeId> {
        self.known.borrow().keys().copied().collect()
    }

    pub(super) fn forget(&self, node: NodeId) {
        self.known.borrow_mut().remove(&node);
    }

    /// Waits until a node that is not on record has been heard of.
    pub(crate) async fn until_added(&self) {
        self.added.notified().await;
    }
}
