//! The identity that a process presents in the handshake: docs/internals/peer-wire.md.

use ballast_block::{ClusterId, Level, NodeId, NodeShard, PoolId, ReplicaId, ShardId};
use ballast_cluster::Marks;
use ballast_env::network::Address;
use bytes::Bytes;

use super::connection::PeerError;

/// The identity that a process presents to its peers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity {
    pub cluster: ClusterId,
    /// Which creation of that cluster: see `crates/node/src/cluster_group/member.rs`.
    pub creation: u64,
    pub node: NodeId,
    pub shard: ShardId,
    pub pool: PoolId,
    /// The pool's boot counter, which rises with each start and each new mark.
    pub boot: u64,
    /// Random, new with each start of the process.
    pub incarnation: u64,
    /// The pool's marks, which reveal a rollback.
    pub marks: Marks,
    /// The pool's member of the cluster group. Only shard 0's has one.
    pub member: Option<ReplicaId>,
    /// The pool lies in memory, and only stands in for the node's first one.
    pub is_stand_in: bool,
    pub has_tls: bool,
    /// The lowest feature level at which its version serves volumes.
    pub oldest: Level,
    /// The highest feature level that its version supports.
    pub known: Level,
    /// The cluster's feature level, as the sender knew it during the handshake.
    pub level: Level,
}

/// Why a peer is not admitted, with a human-readable reason.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// The peer may try again.
    #[error("{0}")]
    ForNow(String),
    /// Its pool is lost or is a copy, and the peer must stop taking part.
    #[error("{0}")]
    ForGood(String),
}

impl From<String> for Refusal {
    fn from(text: String) -> Self {
        Self::ForNow(text)
    }
}

#[derive(Clone, PartialEq, prost::Message)]
struct HelloV1 {
    #[prost(bytes = "vec", tag = "1")]
    cluster: Vec<u8>,
    #[prost(uint32, tag = "2")]
    node: u32,
    #[prost(bytes = "vec", tag = "3")]
    pool: Vec<u8>,
    #[prost(uint64, tag = "4")]
    boot: u64,
    #[prost(uint64, tag = "5")]
    incarnation: u64,
    #[prost(string, tag = "6")]
    refusal: String,
    #[prost(bool, tag = "7")]
    lost: bool,
    #[prost(fixed64, tag = "8")]
    settled: u64,
    #[prost(uint64, tag = "9")]
    settled_boot: u64,
    #[prost(fixed64, tag = "10")]
    offered: u64,
    #[prost(uint64, tag = "11")]
    member: u64,
    #[prost(uint32, tag = "12")]
    shard: u32,
    #[prost(uint32, tag = "13")]
    known: u32,
    #[prost(uint32, tag = "14")]
    level: u32,
    #[prost(string, tag = "15")]
    address: String,
    // Tags 41, 42 and 46 are in `super::inquiry`.
    #[prost(fixed64, tag = "40")]
    creation: u64,
    /// The shard that is called, unless it has the caller's number.
    #[prost(uint32, optional, tag = "43")]
    to_shard: Option<u32>,
    #[prost(bool, tag = "44")]
    is_stand_in: bool,
    #[prost(bool, tag = "45")]
    has_tls: bool,
    #[prost(uint32, tag = "47")]
    oldest: u32,
}

impl Identity {
    pub fn place(&self) -> NodeShard {
        self.node.at(self.shard)
    }

    /// The sender of a hello that asks for no link. It belongs to no cluster.
    pub(crate) fn nobody() -> Self {
        Self {
            cluster: ClusterId::default(),
            creation: 0,
            node: NodeId(0),
            shard: ShardId(0),
            pool: PoolId::default(),
            boot: 0,
            incarnation: 0,
            marks: Marks::default(),
            member: None,
            is_stand_in: false,
            has_tls: false,
            oldest: Level::OLDEST,
            known: Level::NEWEST,
            level: Level::FIRST,
        }
    }

    /// The body of a hello for a peer's shard, from a node that is reached at `address`.
    pub fn hello(&self, address: &Address, to: ShardId) -> Bytes {
        let to_shard = (to != self.shard).then_some(to.0);
        let hello = HelloV1 { address: address.to_string(), to_shard, ..self.message(None) };
        prost::Message::encode_to_vec(&hello).into()
    }

    /// The body of the answer to a hello, which may be a refusal.
    pub fn encode(&self, refusal: Option<&Refusal>) -> Bytes {
        prost::Message::encode_to_vec(&self.message(refusal)).into()
    }

    fn message(&self, refusal: Option<&Refusal>) -> HelloV1 {
        HelloV1 {
            cluster: self.cluster.as_bytes().to_vec(),
            node: self.node.0,
            pool: self.pool.as_bytes().to_vec(),
            boot: self.boot,
            incarnation: self.incarnation,
            refusal: refusal.map_or_default(Refusal::to_string),
            lost: matches!(refusal, Some(Refusal::ForGood(_))),
            settled: self.marks.settled,
            settled_boot: self.marks.settled_boot,
            offered: self.marks.offered,
            member: self.member.map_or(0, |member| member.0),
            shard: self.shard.0,
            oldest: self.oldest.number(),
            known: self.known.number(),
            level: self.level.number(),
            address: String::new(),
            creation: self.creation,
            to_shard: None,
            is_stand_in: self.is_stand_in,
            has_tls: self.has_tls,
        }
    }

    /// Decodes a hello or its reply into the sender's identity and any refusal.
    pub fn decode(body: Bytes) -> Result<(Self, Option<Refusal>), PeerError> {
        let damaged = || PeerError::Refused("handshake can't be decoded".into());
        let hello: HelloV1 = prost::Message::decode(body).map_err(|_| damaged())?;
        let identity = Identity {
            cluster: ClusterId::from_bytes(hello.cluster.try_into().map_err(|_| damaged())?),
            creation: hello.creation,
            node: NodeId(hello.node),
            shard: ShardId(hello.shard),
            pool: PoolId::from_bytes(hello.pool.try_into().map_err(|_| damaged())?),
            boot: hello.boot,
            incarnation: hello.incarnation,
            marks: Marks {
                settled: hello.settled,
                settled_boot: hello.settled_boot,
                offered: hello.offered,
            },
            member: (hello.member != 0).then_some(ReplicaId(hello.member)),
            is_stand_in: hello.is_stand_in,
            has_tls: hello.has_tls,
            oldest: Level::from_number(hello.oldest),
            known: Level::from_number(hello.known),
            level: Level::from_number(hello.level),
        };
        let kind = if hello.lost { Refusal::ForGood } else { Refusal::ForNow };
        Ok((identity, Some(hello.refusal).filter(|text| !text.is_empty()).map(kind)))
    }
}

/// The address that the sender of a hello announces.
pub fn address_in(hello: Bytes) -> Option<Address> {
    let hello: HelloV1 = prost::Message::decode(hello).ok()?;
    Address::parse_tcp(&hello.address)
}

/// The shard that a hello is for.
pub(super) fn shard_called_by(hello: Bytes) -> Option<ShardId> {
    let hello: HelloV1 = prost::Message::decode(hello).ok()?;
    Some(ShardId(hello.to_shard.unwrap_or(hello.shard)))
}
