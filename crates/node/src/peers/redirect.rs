//! The answer of a node that was asked as a group's leader and can't act as one.
//!
//! Every reply to such a call begins with a code and a hint. Codes 0 to 2 mean the same in all of
//! them; a call's own refusals follow from 3 on. A reply without such refusals leaves the fields 1
//! and 2 to `RedirectV1`.

use ballast_block::{NodeId, ShardId};
use ballast_raft_store::types::Member;
use ballast_volume::operation::ExecuteError;
use ballast_volume::raft::ProposeError;
use ballast_volume::raft::read_gate::GateShut;
use bytes::Bytes;
use prost::Message;

use super::calls::decode;
use super::connection::PeerError;

pub(crate) const DONE: u32 = 0;
pub(crate) const NOT_LEADER: u32 = 1;
pub(crate) const UNAVAILABLE: u32 = 2;

/// The caller must ask elsewhere, or again. What it asked for may have happened all the same.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Redirect {
    /// The member there does not lead; it may know who does.
    NotLeader(Option<Member>),
    /// No member runs there, or the node gave no answer that this one understands.
    Unavailable,
}

/// Fields 1 and 2 of a leader's reply. Protobuf omits zeroes, so a success has neither field, and a
/// failure has no other.
#[derive(Clone, Copy, PartialEq, Message)]
struct RedirectV1 {
    #[prost(uint32, tag = "1")]
    code: u32,
    #[prost(uint64, tag = "2")]
    hint: u64,
}

/// Encodes a leader's reply, whose own fields begin at 3.
pub(crate) fn encode_reply(reply: Result<impl Message, Redirect>) -> Bytes {
    match reply.map_err(Redirect::encode) {
        Ok(reply) => reply.encode_to_vec().into(),
        Err((code, hint)) => RedirectV1 { code, hint }.encode_to_vec().into(),
    }
}

pub(super) fn decode_reply<M: Message + Default>(body: Bytes) -> Result<M, Redirect> {
    let RedirectV1 { code, hint } = decode(body.clone())?;
    Redirect::check(code, hint)?;
    Ok(decode(body)?)
}

impl Redirect {
    /// As the code and the hint of a reply.
    pub(crate) fn encode(self) -> (u32, u64) {
        match self {
            Self::NotLeader(hint) => (NOT_LEADER, encode_hint(hint)),
            Self::Unavailable => (UNAVAILABLE, 0),
        }
    }

    /// Returns `Ok` if the reply's code means success. An unknown code is a failure.
    pub(crate) fn check(code: u32, hint: u64) -> Result<(), Self> {
        match code {
            DONE => Ok(()),
            NOT_LEADER => Err(Self::NotLeader(decode_hint(hint))),
            _ => Err(Self::Unavailable),
        }
    }

    pub(crate) fn hint(self) -> Option<Member> {
        match self {
            Self::NotLeader(hint) => hint,
            Self::Unavailable => None,
        }
    }
}

/// The node in the lower half, and above it 1 more than the shard if the member names one.
pub(crate) fn encode_hint(hint: Option<Member>) -> u64 {
    let shard = |member: Member| member.shard.map_or(0, |shard| u64::from(shard.0) + 1);
    hint.map_or(0, |member| shard(member) << 32 | u64::from(member.node.0))
}

pub(crate) fn decode_hint(hint: u64) -> Option<Member> {
    let (node, shard) = (NodeId(hint as u32), ((hint >> 32) as u32).checked_sub(1).map(ShardId));
    (node.0 != 0).then_some(Member { node, shard })
}

impl From<ExecuteError> for Redirect {
    fn from(error: ExecuteError) -> Self {
        match error {
            ExecuteError::NotLeader { hint } => Self::NotLeader(hint),
            ExecuteError::Stopped | ExecuteError::NotAdmittedYet | ExecuteError::Failed(_) => {
                Self::Unavailable
            }
        }
    }
}

impl From<ProposeError> for Redirect {
    fn from(error: ProposeError) -> Self {
        ExecuteError::from(error).into()
    }
}

impl From<GateShut> for Redirect {
    fn from(shut: GateShut) -> Self {
        Self::NotLeader(shut.hint)
    }
}

impl From<PeerError> for Redirect {
    fn from(_: PeerError) -> Self {
        Self::Unavailable
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Clone, Copy, PartialEq, Message)]
    struct ReplyV1 {
        #[prost(bool, tag = "7")]
        flag: bool,
    }

    #[test]
    fn a_reply_has_either_the_redirect_or_its_own_fields() {
        for (reply, bytes) in [
            (Ok(ReplyV1 { flag: true }), &[56, 1][..]),
            (Ok(ReplyV1 { flag: false }), &[]),
            (Err(Redirect::NotLeader(Some(Member::on(NodeId(3))))), &[8, 1, 16, 3]),
            (Err(Redirect::Unavailable), &[8, 2]),
        ] {
            assert_eq!(encode_reply(reply), bytes);
            assert_eq!(decode_reply(Bytes::from_static(bytes)), reply);
        }
    }

    #[test]
    fn codes_are_frozen_and_an_unknown_one_is_no_success() {
        let away_from_home = Member::new(NodeId(3).first_shard(), ShardId(2));
        for (redirect, wire) in [
            (Redirect::NotLeader(Some(Member::on(NodeId(3)))), (1, 3)),
            (Redirect::NotLeader(Some(away_from_home)), (1, 0x1_0000_0003)),
            (Redirect::NotLeader(None), (1, 0)),
            (Redirect::Unavailable, (2, 0)),
        ] {
            assert_eq!(redirect.encode(), wire);
            assert_eq!(Redirect::check(wire.0, wire.1), Err(redirect));
        }
        assert_eq!(Redirect::check(0, 0), Ok(()));
        assert_eq!(Redirect::check(99, 0), Err(Redirect::Unavailable));
    }
}
