use std::fmt;

use ballast_block::{NodeId, NodeShard, Sequence, ShardId};
use bytes::Bytes;
use openraft::impls::leader_id_std;

use crate::entry::Command;

openraft::declare_raft_types!(
    /// Raft as Ballast uses it: one leader per term (`leader_id_std`), member id = replica id.
    pub TypeConfig:
        D = Command,
        R = ApplyReply,
        NodeId = u64,
        Node = Member,
        LeaderId = leader_id_std::LeaderId<u64, u64>,
        AsyncRuntime = ballast_env::raft_runtime::RaftRuntime,
);

/// What Raft knows of a member beside its replica id.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Member {
    pub node: NodeId,
    /// Its shard there, unless that has the group's *home* number. Below feature level 6 all have.
    pub shard: Option<ShardId>,
}

impl Member {
    /// A member on the node's shard with the group's home number.
    pub fn on(node: NodeId) -> Self {
        Self { node, shard: None }
    }

    /// A member on `place`, in a group with that home number.
    pub fn new(place: NodeShard, home: ShardId) -> Self {
        Self { node: place.node, shard: (place.shard != home).then_some(place.shard) }
    }

    /// The reverse of [`Self::new`].
    pub fn place(self, home: ShardId) -> NodeShard {
        self.node.at(self.shard.unwrap_or(home))
    }
}

/// The result of applying an entry: the same on every replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ApplyReply {
    /// Applied; holds the volume's write sequence after the entry.
    Applied(Sequence),
    /// Refused by state that is the same on every replica; nothing changed.
    Rejected(Rejection),
    /// The result of each of the writes that share the entry.
    Joined(Vec<Result<Sequence, Rejection>>),
    /// The answer of a control command, in the encoding of the layer that proposed it.
    Control(Bytes),
}

/// Why apply refused an entry (guarantee **fenced**).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rejection {
    /// The attachment named by the entry is not, or no longer, the current one.
    StaleGeneration,
    /// The entry's holder has a newer epoch.
    StaleEpoch,
    /// The entry lies outside the volume's size at its place in the log.
    OutsideVolume,
    /// The request was already applied: this entry is one of Ballast's own retries.
    Duplicate,
    /// The payload is not encrypted with the volume's newest data key.
    StaleKey,
}

impl fmt::Display for ApplyReply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self:?}")
    }
}

type Term = openraft::type_config::alias::CommittedLeaderIdOf<TypeConfig>;
/// (term, index).
pub type LogId = openraft::type_config::alias::LogIdOf<TypeConfig>;
/// Term and candidate, committed or not.
pub type Vote = openraft::type_config::alias::VoteOf<TypeConfig>;
pub type Entry = openraft::type_config::alias::EntryOf<TypeConfig>;
pub type EntryPayload = openraft::type_config::alias::EntryPayloadOf<TypeConfig>;
pub type Membership = openraft::Membership<u64, Member>;
/// A membership and the entry that set it.
pub type StoredMembership = openraft::type_config::alias::StoredMembershipOf<TypeConfig>;

pub fn log_id(term: u64, index: u64) -> LogId {
    LogId { leader_id: Term::new(term), index }
}

pub fn term_of(id: &LogId) -> u64 {
    id.leader_id.term
}
