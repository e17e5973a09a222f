//! The two clocks that the planner needs: how long peers have been silent, and how long the nodes
//! and their labels have been as they are.

use std::collections::BTreeMap;

use ballast_block::{NodeId, NodeShard};
use ballast_cluster::health::WatchV1;
use ballast_cluster::{ClusterState, domains};

/// Counts rounds of a second instead of reading a clock, so a paused process calls nobody silent.
#[derive(Default)]
pub(super) struct Watch {
    domains: BTreeMap<NodeId, [String; 2]>,
    pub(super) seen: WatchV1,
}

impl Watch {
    /// Notes that a second has passed, in which those shards were `silent`.
    pub(super) fn tick(&mut self, state: &ClusterState, silent: impl Iterator<Item = NodeShard>) {
        let before = std::mem::take(&mut self.seen.silent_seconds);
        let numbers = silent.map(NodeShard::number);
        self.seen.silent_seconds = numbers
            .map(|number| (number, before.get(&number).map_or(0, |seconds| seconds + 1)))
            .collect();
        let now =
            state.nodes().map(|node| (node.id, domains::of(node).map(str::to_owned))).collect();
        let is_same = std::mem::replace(&mut self.domains, now) == self.domains;
        self.seen.settled_seconds = if is_same { self.seen.settled_seconds + 1 } else { 0 };
    }
}
