//! Calls between nodes: a tag byte, then a Raft message (`crates/node/src/peers/raft_codec.rs`) or
//! protobuf.
//!
//! Fields are only ever added. An unknown tag fails with [`PeerError::UnknownCall`].

use ballast_block::{GroupId, NodeShard, ReplicaId};
use bytes::{BufMut, Bytes};
use prost::Message;

use super::connection::PeerError;
use super::links::Lane;
use super::wire::{Frame, Kind};

/// The request of a call. Raft's own calls are not protobuf, and stay in `super::raft_net`.
pub(crate) trait Call: Message + Default {
    /// The call's first byte on the wire.
    const TAG: Tag;
    /// The connection that the call takes.
    const LANE: Lane;
    type Reply: Message + Default;

    /// Its frame, without a payload.
    fn frame(&self, Callee { group_id, from, to, .. }: Callee) -> Frame {
        Frame { group_id, from, to, ..Frame::plain(Kind::Call, 0, Self::TAG.message(self)) }
    }
}

/// Whom a call is for. As in a frame, 0 stands for what the call does not name.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Callee {
    pub(crate) place: NodeShard,
    pub(super) group_id: GroupId,
    from: ReplicaId,
    pub(super) to: ReplicaId,
}

impl Callee {
    /// A shard as a whole.
    pub(crate) fn shard(place: NodeShard) -> Self {
        Self::group(place, GroupId(0))
    }

    /// Whichever member of a group runs on `place`.
    pub(crate) fn group(place: NodeShard, group_id: GroupId) -> Self {
        Self::replica(place, group_id, ReplicaId(0))
    }

    /// Exactly that replica.
    pub(crate) fn replica(place: NodeShard, group_id: GroupId, to: ReplicaId) -> Self {
        Self { place, group_id, from: ReplicaId(0), to }
    }

    /// Names the replica that asks, too.
    pub(crate) fn asked_by(self, from: ReplicaId) -> Self {
        Self { from, ..self }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
#[repr(u8)]
pub enum Tag {
    Vote = 1,
    PreVote = 2,
    /// Raft: take over leadership.
    Transfer = 3,
    /// Raft: one AppendEntries outside a stream (a heartbeat).
    Append = 4,
    /// Raft: offers a snapshot; the receiver pulls the changes and installs them.
    Offer = 5,
    /// One page of an offered resync.
    ResyncPage = 6,
    /// The bytes of one block, for a repair.
    Block = 7,
    /// An operation of a host on a volume, for the leader.
    Operate = 8,
    /// Make an attachment the writer of a volume.
    Attach = 9,
    Detach = 10,
    /// Whether an attachment is alive on this node.
    AttachmentAlive = 11,
    /// A command for the leader of the cluster group.
    Propose = 12,
    /// The receiver's report on its pool and groups.
    NodeReport = 13,
    /// Hand the leadership of a group to another replica.
    MoveLeader = 14,
    /// The space that leaders may reserve in the sender's pool.
    SpaceReport = 15,
    /// Put this member to sleep: its group is idle and in sync.
    Sleep = 16,
    /// The payload of one log entry, for a repair.
    Entry = 17,
    /// Take over the leadership of a volume, because the caller can't reach its leader.
    TakeLead = 18,
    /// Commit the cluster group's leases and size to the volume's log.
    CommitLeases = 19,
    /// Read or set a volume's content record: a `ContentAskV1`.
    Content = 20,
    /// The receiver has forgotten what it acknowledged.
    Forgotten = 21,
    /// Lend a pin of the applied state to pull from: see `crates/node/src/repair/refill.rs`.
    Pin = 22,
    /// Raise the receiver's pools to a feature level, and report its levels.
    Level = 23,
    /// A replica's block versions in a range, for comparison: see
    /// `crates/node/src/repair/compare.rs`.
    Stretch = 24,
    /// The end of the leader's log, for a suspect that does not know where its own ended.
    LogEnd = 25,
    /// Asks a leader whether its group can do without a replica: see
    /// `crates/node/src/groups/membership/successor.rs`.
    Retire = 26,
    /// The bytes that each snapshot of a volume takes on the receiver's replica.
    SnapshotBytes = 27,
    /// Open the receiver's standby NVMe paths to a volume, in place of the open ones.
    OpenPaths = 28,
    /// Where the receiver listens for NVMe/TCP hosts.
    Portal = 29,
    /// What a rollback or a flatten would take: see
    /// `crates/node/src/groups/snapshots/rewrite_cost.rs`.
    RewriteCost = 35,
    /// Whether the receiver's maps have lost a block.
    HasLost = 36,
    /// A part of an offered state that is too large for the offer.
    StatePart = 37,
    /// The counters of the receiver's volumes: see `crates/node/src/admin/load.rs`.
    Load = 38,
    /// A page of the blocks that have changed between two snapshots.
    ChangedBlocks = 39,
    /// Declares that a restore has filled a volume, or asks whether one has.
    Restored = 40,
    /// Get ready to hold a volume's writes: see `crates/node/src/groups/snapshots/holds.rs`.
    PrepareHold = 41,
    /// Hold a volume's writes.
    Hold = 42,
    /// End a hold, at once or at a cut.
    EndHold = 43,
    /// How fast a backup may read: see `crates/node/src/hosts/job_rate.rs`.
    JobRate = 44,
    /// Where a replica's log ends: see `crates/node/src/groups/doubt/log_report.rs`.
    LogReport = 45,
    /// Drop the damaged last writes that wait for absent nodes.
    AcceptLoss = 46,
}

impl Tag {
    pub fn from_byte(byte: u8) -> Option<Self> {
        Self::try_from(i32::from(byte)).ok()
    }

    pub(super) fn body(self, message: &[u8]) -> Bytes {
        let mut body = Vec::with_capacity(1 + message.len());
        body.put_u8(self as u8);
        body.put_slice(message);
        body.into()
    }

    pub(super) fn message(self, message: &impl Message) -> Bytes {
        self.body(&message.encode_to_vec())
    }
}

pub fn decode<M: Message + Default>(body: Bytes) -> Result<M, PeerError> {
    M::decode(body).map_err(|error| refused(format!("message can't be decoded: {error}")))
}

#[derive(Clone, Copy, PartialEq, Message)]
pub struct FlagV1 {
    #[prost(bool, tag = "1")]
    pub flag: bool,
}

/// Body and payload of the reply to a call.
pub(crate) type CallReply = Result<(Bytes, Vec<Bytes>), PeerError>;

/// Refuses a call. The text goes to the caller.
pub(crate) fn refused(error: impl std::fmt::Display) -> PeerError {
    PeerError::Refused(error.to_string())
}
