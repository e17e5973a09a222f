//! Failure domains: the zones and racks that nodes' labels name.

use crate::records::Node;
use crate::roster::ZONE_LABEL;
use crate::state::ClusterState;

/// The label of a node's rack. Racks of one name in two zones are two racks.
pub const RACK_LABEL: &str = "rack";

/// A node's zone and rack. Nodes without a label share the empty name.
pub fn of(node: &Node) -> [&str; 2] {
    [ZONE_LABEL, RACK_LABEL].map(|key| node.labels.get(key).map_or("", String::as_str))
}

/// Whether two nodes are in one of the cluster's largest failure domains: zones if it has several,
/// else racks, else nodes.
pub fn are_together(state: &ClusterState, a: &Node, b: &Node) -> bool {
    let differs = |&tier: &usize| state.nodes().any(|it| of(it)[tier] != of(a)[tier]);
    (0..2).find(differs).map_or(a.id == b.id, |tier| of(a)[tier] == of(b)[tier])
}
