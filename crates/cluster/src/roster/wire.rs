//! The commands about the roster as protobuf. Frozen like `crate::wire`.

use ballast_block::NodeId;
use prost::{Message, Oneof};

use super::RosterCommand;
use crate::codec::StateProblem;

#[derive(Clone, PartialEq, Message)]
pub struct RosterRecord {
    #[prost(oneof = "Kind", tags = "1, 2, 3, 4, 5, 6, 7, 8")]
    kind: Option<Kind>,
}

#[derive(Clone, PartialEq, Oneof)]
enum Kind {
    #[prost(message, tag = "1")]
    Join(Join),
    #[prost(message, tag = "2")]
    Cordon(NodeAndFlag),
    #[prost(message, tag = "3")]
    Leave(NodeAndFlag),
    #[prost(message, tag = "4")]
    Voters(Nodes),
    #[prost(uint32, tag = "5")]
    Remove(u32),
    #[prost(uint32, tag = "6")]
    Drain(u32),
    #[prost(bool, tag = "7")]
    PausePlanner(bool),
    #[prost(uint32, tag = "8")]
    StandIn(u32),
}

#[derive(Clone, PartialEq, Message)]
struct Join {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(string, tag = "2")]
    peer_address: String,
    #[prost(uint32, optional, tag = "3")]
    has_pools_of: Option<u32>,
    #[prost(uint32, tag = "4")]
    above: u32,
}

#[derive(Clone, Copy, PartialEq, Message)]
struct NodeAndFlag {
    #[prost(uint32, tag = "1")]
    node: u32,
    #[prost(bool, tag = "2")]
    flag: bool,
}

#[derive(Clone, PartialEq, Message)]
struct Nodes {
    #[prost(uint32, repeated, tag = "1")]
    nodes: Vec<u32>,
}

#[derive(Clone, Copy, PartialEq, Message)]
pub struct JoinedReply {
    #[prost(uint32, tag = "1")]
    pub node: u32,
    #[prost(uint64, tag = "2")]
    pub member: u64,
}

impl From<RosterCommand> for RosterRecord {
    fn from(command: RosterCommand) -> Self {
        let with = |node: NodeId, flag| NodeAndFlag { node: node.0, flag };
        let kind = match command {
            RosterCommand::Join { name, peer_address, has_pools_of, above } => {
                let has_pools_of = has_pools_of.map(|node| node.0);
                Kind::Join(Join { name, peer_address, has_pools_of, above: above.0 })
            }
            RosterCommand::Cordon { node, on } => Kind::Cordon(with(node, on)),
            RosterCommand::Leave { node, dead } => Kind::Leave(with(node, dead)),
            RosterCommand::Voters(nodes) => {
                Kind::Voters(Nodes { nodes: nodes.iter().map(|node| node.0).collect() })
            }
            RosterCommand::Remove(node) => Kind::Remove(node.0),
            RosterCommand::StandIn(node) => Kind::StandIn(node.0),
            RosterCommand::Drain(node) => Kind::Drain(node.0),
            RosterCommand::PausePlanner(on) => Kind::PausePlanner(on),
        };
        Self { kind: Some(kind) }
    }
}

impl TryFrom<RosterRecord> for RosterCommand {
    type Error = StateProblem;

    fn try_from(record: RosterRecord) -> Result<Self, StateProblem> {
        Ok(match record.kind.ok_or(StateProblem::UnknownNumber)? {
            Kind::Join(Join { name, peer_address, has_pools_of, above }) => {
                let has_pools_of = has_pools_of.map(NodeId);
                Self::Join { name, peer_address, has_pools_of, above: NodeId(above) }
            }
            Kind::Cordon(it) => Self::Cordon { node: NodeId(it.node), on: it.flag },
            Kind::Leave(it) => Self::Leave { node: NodeId(it.node), dead: it.flag },
            Kind::Voters(it) => Self::Voters(it.nodes.into_iter().map(NodeId).collect()),
            Kind::Remove(node) => Self::Remove(NodeId(node)),
            Kind::StandIn(node) => Self::StandIn(NodeId(node)),
            Kind::Drain(node) => Self::Drain(NodeId(node)),
            Kind::PausePlanner(on) => Self::PausePlanner(on),
        })
    }
}
