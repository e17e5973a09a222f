//! Maintenance and its commands as protobuf. Frozen like `crate::wire`.

use std::collections::BTreeMap;

use ballast_block::{NodeId, PoolId, ShardId, VolumeId};
use prost::{Message, Oneof};

use super::{Maintenance, StopCommand};
use crate::codec::{StateProblem, id_bytes};

#[derive(Clone, PartialEq, Message)]
pub struct StopRecord {
    #[prost(oneof = "Kind", tags = "1, 2, 3, 4")]
    kind: Option<Kind>,
}

#[derive(Clone, PartialEq, Oneof)]
enum Kind {
    #[prost(message, tag = "1")]
    Grant(Grant),
    #[prost(message, tag = "2")]
    End(End),
    #[prost(message, tag = "3")]
    Returned(Returned),
    #[prost(message, tag = "4")]
    ChooseLeader(ChooseLeader),
}

#[derive(Clone, PartialEq, Message)]
struct Grant {
    #[prost(uint32, repeated, tag = "1")]
    nodes: Vec<u32>,
    #[prost(uint64, tag = "2")]
    seen_revision: u64,
    #[prost(uint64, tag = "3")]
    until_ms: u64,
    #[prost(uint64, tag = "4")]
    lasts_ms: u64,
}

#[derive(Clone, Copy, PartialEq, Message)]
struct End {
    #[prost(uint32, tag = "1")]
    node: u32,
    #[prost(uint64, tag = "2")]
    until_ms: u64,
}

#[derive(Clone, PartialEq, Message)]
struct Returned {
    #[prost(bytes = "vec", tag = "1")]
    pool: Vec<u8>,
    #[prost(fixed64, tag = "2")]
    incarnation: u64,
}

#[derive(Clone, PartialEq, Message)]
struct ChooseLeader {
    #[prost(bytes = "vec", tag = "1")]
    volume: Vec<u8>,
    #[prost(uint32, optional, tag = "2")]
    node: Option<u32>,
}

#[derive(Clone, PartialEq, Message)]
pub struct MaintenanceRecord {
    #[prost(uint64, tag = "1")]
    until_ms: u64,
    #[prost(btree_map = "uint32, fixed64", tag = "2")]
    awaited: BTreeMap<u32, u64>,
    #[prost(uint64, tag = "3")]
    lasts_ms: u64,
}

impl From<StopCommand> for StopRecord {
    fn from(command: StopCommand) -> Self {
        let kind = match command {
            StopCommand::Grant { nodes, seen_revision, until_ms, lasts_ms } => {
                let nodes = nodes.iter().map(|node| node.0).collect();
                Kind::Grant(Grant { nodes, seen_revision, until_ms, lasts_ms })
            }
            StopCommand::End { node, until_ms } => Kind::End(End { node: node.0, until_ms }),
            StopCommand::Returned { pool, incarnation } => {
                Kind::Returned(Returned { pool: pool.as_bytes().to_vec(), incarnation })
            }
            StopCommand::ChooseLeader { volume, node } => {
                let (volume, node) = (volume.as_bytes().to_vec(), node.map(|it| it.0));
                Kind::ChooseLeader(ChooseLeader { volume, node })
            }
        };
        Self { kind: Some(kind) }
    }
}

impl TryFrom<StopRecord> for StopCommand {
    type Error = StateProblem;

    fn try_from(record: StopRecord) -> Result<Self, StateProblem> {
        Ok(match record.kind.ok_or(StateProblem::UnknownNumber)? {
            Kind::Grant(Grant { nodes, seen_revision, until_ms, lasts_ms }) => {
                let nodes = nodes.into_iter().map(NodeId).collect();
                Self::Grant { nodes, seen_revision, until_ms, lasts_ms }
            }
            Kind::End(End { node, until_ms }) => Self::End { node: NodeId(node), until_ms },
            Kind::Returned(Returned { pool, incarnation }) => {
                Self::Returned { pool: PoolId::from_bytes(id_bytes(&pool)?), incarnation }
            }
            Kind::ChooseLeader(it) => {
                let volume = VolumeId::from_bytes(id_bytes(&it.volume)?);
                Self::ChooseLeader { volume, node: it.node.map(NodeId) }
            }
        })
    }
}

impl From<&Maintenance> for MaintenanceRecord {
    fn from(it: &Maintenance) -> Self {
        let awaited = it.awaited.iter().map(|(shard, &process)| (shard.0, process)).collect();
        Self { until_ms: it.until_ms, lasts_ms: it.lasts_ms, awaited }
    }
}

impl From<MaintenanceRecord> for Maintenance {
    fn from(it: MaintenanceRecord) -> Self {
        let awaited = it.awaited.into_iter().map(|(shard, process)| (ShardId(shard), process));
        Self { until_ms: it.until_ms, lasts_ms: it.lasts_ms, awaited: awaited.collect() }
    }
}
