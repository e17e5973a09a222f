//! Failure domains: the zones and racks that nodes' labels name.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use ballast_block::NodeId;

use super::{ClusterState, Duty, Node, PoolState, Volume};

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

/// A zone, or with `rack` a rack in that zone.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Domain<'a> {
    pub zone: &'a str,
    pub rack: Option<&'a str>,
}

impl<'a> Domain<'a> {
    fn around(node: &'a Node) -> [Self; 2] {
        let [zone, rack] = of(node);
        [Self { zone, rack: None }, Self { zone, rack: Some(rack) }]
    }

    pub fn kind(&self) -> &'static str {
        if self.rack.is_some() { "rack" } else { "zone" }
    }

    fn is_named(&self) -> bool {
        !self.rack.unwrap_or(self.zone).is_empty()
    }

    /// The zone of a rack; `None` for a zone.
    fn parent(&self) -> Option<&'a str> {
        self.rack.map(|_| self.zone)
    }
}

impl fmt::Display for Domain<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.zone, self.rack) {
            (zone, None) => write!(f, "zone {zone}"),
            ("", Some(rack)) => write!(f, "rack {rack}"),
            (zone, Some(rack)) => write!(f, "rack {rack} of zone {zone}"),
        }
    }
}

/// A domain whose loss takes a group's majority.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Risk<'a> {
    pub domain: Domain<'a>,
    pub remedy: Remedy,
}

/// What lets a group survive the loss of any one domain of a kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Remedy {
    /// Another placement on the nodes that take replicas now.
    Move,
    /// A third domain. Of two, one always has half of the members.
    ThirdDomain,
    /// More nodes in the other domains.
    MoreNodes,
}

/// A cluster's failure domains. Build it once for any number of groups.
pub struct Layout<'a> {
    state: &'a ClusterState,
    separate: BTreeSet<Domain<'a>>,
    /// How many nodes take replicas in each domain, unnamed domains included.
    room: BTreeMap<Domain<'a>, usize>,
}

impl<'a> Layout<'a> {
    pub fn of(state: &'a ClusterState) -> Self {
        let all = state.nodes().flat_map(Domain::around);
        let mut separate = BTreeSet::from_iter(all.filter(Domain::is_named));
        let mut siblings: BTreeMap<Option<&str>, usize> = BTreeMap::new();
        for domain in &separate {
            *siblings.entry(domain.parent()).or_default() += 1;
        }
        separate.retain(|domain| siblings[&domain.parent()] > 1);
        let working = state.pools().filter(|pool| pool.state == PoolState::Ok);
        let with_pool = BTreeSet::from_iter(working.map(|pool| pool.node));
        let open =
            state.nodes().filter(|node| node.duty == Duty::Serving && with_pool.contains(&node.id));
        let mut room: BTreeMap<Domain<'a>, usize> = BTreeMap::new();
        for domain in open.flat_map(Domain::around) {
            *room.entry(domain).or_default() += 1;
        }
        Self { state, separate, room }
    }

    /// The domains that can be a [`Risk`]: the named zones if there are several, and the named
    /// racks of each zone that has several. Nobody expects to survive the loss of an only zone, and
    /// an only rack fails with its zone.
    pub fn separate(&self) -> impl Iterator<Item = Domain<'a>> {
        self.separate.iter().copied()
    }

    pub fn risks_of_volume(&self, volume: &Volume) -> Vec<Risk<'a>> {
        let replicas = volume.part.replicas.iter().filter_map(|&id| self.state.replica(id));
        self.risks(replicas.map(|replica| replica.node))
    }

    pub fn risks_of_voters(&self) -> Vec<Risk<'a>> {
        self.risks(self.state.nodes().filter(|node| node.votes).map(|node| node.id))
    }

    /// The zones and racks whose loss takes the majority of a group with members on these nodes.
    /// A group of one member has none, because it is not meant to survive any loss.
    fn risks(&self, members: impl Iterator<Item = NodeId>) -> Vec<Risk<'a>> {
        if self.separate.is_empty() {
            return Vec::new();
        }
        let state: &'a ClusterState = self.state;
        let nodes = Vec::from_iter(members.filter_map(|id| state.node(id)));
        let mut domains = Vec::from_iter(nodes.iter().copied().flat_map(Domain::around));
        domains.sort_unstable();
        let is_fatal = |inside: usize| nodes.len() > 1 && inside * 2 >= nodes.len();
        domains
            .chunk_by(|one, next| one == next)
            .filter(|same| is_fatal(same.len()) && self.separate.contains(&same[0]))
            .map(|same| Risk { domain: same[0], remedy: self.remedy(same[0], nodes.len()) })
            .collect()
    }

    fn remedy(&self, fatal: Domain<'_>, members: usize) -> Remedy {
        let alike = self.room.iter().filter(|(domain, _)| domain.kind() == fatal.kind());
        let minority = (members - 1) / 2;
        let places: usize = alike.clone().map(|(_, &nodes)| nodes.min(minority)).sum();
        if places >= members {
            Remedy::Move
        } else if alike.count() < 3 {
            Remedy::ThirdDomain
        } else {
            Remedy::MoreNodes
        }
    }
}
