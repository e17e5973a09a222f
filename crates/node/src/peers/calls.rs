//! Calls between nodes: a tag byte, then a Raft message (`crates/node/src/peers/raft_codec.rs`) or
//! protobuf.
//!
//! `crates/node/src/server.rs` has the table of the protobuf calls. Fields are only ever added, and
//! a reply of one `bool`, `String` or `Bytes` is a message with that value as field 1. An unknown
//! tag fails with [`PeerError::UnknownCall`].

use ballast_block::{GroupId, NodeShard, ReplicaId};
use bytes::Bytes;
use prost::Message;

use super::connection::PeerError;
use super::links::Lane;
use super::wire::{Frame, Kind};

/// The tags of the calls that `super::raft_net` makes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
#[repr(u8)]
pub(crate) enum RaftTag {
    Vote = 1,
    PreVote = 2,
    /// Take over the leadership.
    Transfer = 3,
    /// One AppendEntries outside a stream (a heartbeat).
    Append = 4,
    /// Offers a snapshot; the receiver pulls the changes and installs them.
    Offer = 5,
}

impl RaftTag {
    pub(super) fn body(self, message: &[u8]) -> Bytes {
        tagged(self as u8, message)
    }
}

/// The tag of the call for a shard's report. Admission also sends it, to probe a process.
pub(crate) const REPORT_TAG: u8 = 13;

/// The body of a call.
pub(super) fn tagged(tag: u8, message: &[u8]) -> Bytes {
    [&[tag], message].concat().into()
}

/// The request of a protobuf call.
pub(crate) trait Call: Message + Default {
    /// The call's first byte on the wire.
    const TAG: u8;
    /// The connection that the call takes.
    const LANE: Lane;
    type Reply: Message + Default;

    fn body(&self) -> Bytes {
        tagged(Self::TAG, &self.encode_to_vec())
    }

    /// Its frame, without a payload.
    fn frame(&self, Callee { group_id, from, to, .. }: Callee) -> Frame {
        Frame { group_id, from, to, ..Frame::plain(Kind::Call, 0, self.body()) }
    }
}

/// Whom a call is for. As in a frame, 0 stands for what the call does not name.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Callee {
    pub(crate) place: NodeShard,
    group_id: GroupId,
    from: ReplicaId,
    to: ReplicaId,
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

pub fn decode<M: Message + Default>(body: Bytes) -> Result<M, PeerError> {
    M::decode(body).map_err(|error| refused(format!("message can't be decoded: {error}")))
}

/// Body and payload of the reply to a call.
pub(crate) type CallReply = Result<(Bytes, Vec<Bytes>), PeerError>;

/// Refuses a call. The text goes to the caller.
pub(crate) fn refused(error: impl std::fmt::Display) -> PeerError {
    PeerError::Refused(error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plain_reply_is_field_1_of_a_message() {
        assert_eq!([true, false].map(|flag| flag.encode_to_vec()), [&[8, 1][..], &[]]);
        assert_eq!("a".to_owned().encode_to_vec(), [10, 1, b'a']);
        assert_eq!(Bytes::from_static(b"a").encode_to_vec(), [10, 1, b'a']);
    }
}
