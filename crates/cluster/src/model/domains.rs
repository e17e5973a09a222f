//! Failure domains: the zones and racks that nodes' labels name.

use ballast_block::NodeId;

use super::{ClusterState, Node};

/// The label of a node's rack. Racks of one name in two zones are two racks.
pub const RACK_LABEL: &str = "rack";

/// The label by which voters are spread.
pub const ZONE_LABEL: &str = "zone";

/// A node's zone and rack. Nodes without a label share the empty name.
pub fn of(node: &Node) -> [&str; 2] {
    [ZONE_LABEL, RACK_LABEL].map(|key| node.labels.get(key).map_or("", String::as_str))
}

/// Whether two nodes are in one of the cluster's largest failure domains: zones if it has several,
/// else racks, else nodes.
pub fn are_together(state: &ClusterState, a: &Node, b: &Node) -> bool {
    let differs = |&tier: &usize| state.nodes().any(|other| of(other)[tier] != of(a)[tier]);
    (0..2).find(differs).map_or(a.id == b.id, |tier| of(a)[tier] == of(b)[tier])
}

/// How many of `others` share the node's zone, and how many its rack. Less is safer.
pub fn crowding(state: &ClusterState, node: NodeId, others: &[NodeId]) -> [usize; 2] {
    let own = of(&state.nodes[&node]);
    let others = || others.iter().map(|id| of(&state.nodes[id]));
    [
        others().filter(|domain| domain[0] == own[0]).count(),
        others().filter(|domain| *domain == own).count(),
    ]
}
