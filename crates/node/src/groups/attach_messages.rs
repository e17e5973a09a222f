//! Calls to a volume's leader about attachments, and their outcomes. Fields are only ever added.

use ballast_block::{Generation, NodeId};
use prost::Message;

use crate::peers::calls::{Call, Tag};
use crate::peers::links::Lane;
use crate::peers::redirect::{DONE, Redirect};

const HELD: u32 = 3;
const NOT_LEASED: u32 = 4;
const LEASED: u32 = 5;

/// The leader's decision on a request to attach.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AttachOutcome {
    /// The attachment that `node` serves may use the volume, which has `size` bytes.
    Attached { node: NodeId, generation: Generation, size: u64 },
    /// A living attachment of that node holds the volume.
    Held(NodeId),
    /// The lease is not in force, or does not let its holder write.
    NotLeased,
    /// The volume is leased, and the request names no lease.
    Leased,
}

/// Asks the leader to attach a client.
#[derive(Clone, Copy, PartialEq, Message)]
pub struct AttachV1 {
    /// The attachment's id: random, and the same in every retry.
    #[prost(uint64, tag = "1")]
    pub attachment: u64,
    /// The node that serves it.
    #[prost(uint32, tag = "2")]
    pub node: u32,
    /// Whether the leader should move to that node if it has a replica in sync.
    #[prost(bool, tag = "3")]
    pub follow: bool,
    /// The lease under which it asks; 0 = none.
    #[prost(uint64, tag = "4")]
    pub epoch: u64,
    /// The client only reads, so it displaces no writer and needs no log entry.
    #[prost(bool, tag = "5")]
    pub reads_only: bool,
    /// The lease's present writer is replaced only if it is gone: a host has several NVMe paths at
    /// a time, which would take the volume from each other.
    #[prost(bool, tag = "6")]
    pub spares_living: bool,
}

impl Call for AttachV1 {
    const TAG: Tag = Tag::Attach;
    const LANE: Lane = Lane::Control;
    type Reply = AttachReplyV1;
}

/// Names an attachment.
#[derive(Clone, Copy, PartialEq, Message)]
pub struct AttachmentV1 {
    #[prost(uint64, tag = "1")]
    pub attachment: u64,
    /// Its generation (0 where it does not matter).
    #[prost(uint64, tag = "2")]
    pub generation: u64,
}

impl Call for AttachmentV1 {
    const TAG: Tag = Tag::Detach;
    const LANE: Lane = Lane::Control;
    type Reply = AttachReplyV1;
}

/// Asks whether an attachment is alive on the node that serves it.
#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct AliveAskV1 {
    #[prost(uint64, tag = "1")]
    pub attachment: u64,
    /// Its generation (0 where it does not matter).
    #[prost(uint64, tag = "2")]
    pub generation: u64,
    /// Its volume's group, if it has no lease.
    #[prost(uint64, optional, tag = "3")]
    pub unleased_of: Option<u64>,
}

/// The answer to an [`AliveAskV1`].
#[derive(Clone, PartialEq, Message)]
pub(crate) struct AliveV1 {
    #[prost(bool, tag = "1")]
    pub is_alive: bool,
    /// The address of its client, if that has no lease. Only for messages.
    #[prost(string, optional, tag = "2")]
    pub client: Option<String>,
}

impl Call for AliveAskV1 {
    const TAG: Tag = Tag::AttachmentAlive;
    const LANE: Lane = Lane::Control;
    type Reply = AliveV1;
}

/// The answer to attach and detach.
#[derive(Clone, Copy, PartialEq, Message)]
pub struct AttachReplyV1 {
    /// 0 attached, 1 not the leader, 2 stopped here, 3 held by another, 4 no such lease is in
    /// force, 5 the volume is leased.
    #[prost(uint32, tag = "1")]
    code: u32,
    /// The node to ask next, or the node whose attachment holds the volume.
    #[prost(uint64, tag = "2")]
    node: u64,
    /// The attachment's generation.
    #[prost(uint64, tag = "3")]
    generation: u64,
    /// The volume's size in bytes.
    #[prost(uint64, tag = "4")]
    size: u64,
}

impl AttachReplyV1 {
    pub(crate) fn of_attach(outcome: Result<AttachOutcome, Redirect>) -> Self {
        let (code, node) = match outcome {
            Ok(AttachOutcome::Attached { node, generation, size }) => {
                return Self { code: DONE, node: node.0.into(), generation: generation.0, size };
            }
            Ok(AttachOutcome::Held(node)) => (HELD, node.0.into()),
            Ok(AttachOutcome::NotLeased) => (NOT_LEASED, 0),
            Ok(AttachOutcome::Leased) => (LEASED, 0),
            Err(redirect) => redirect.encode(),
        };
        Self { code, node, ..Self::default() }
    }

    pub(crate) fn of_detach(outcome: Result<(), Redirect>) -> Self {
        let (code, node) = outcome.err().map_or((DONE, 0), Redirect::encode);
        Self { code, node, ..Self::default() }
    }

    pub(crate) fn attached(self) -> Result<AttachOutcome, Redirect> {
        let (node, generation) = (NodeId(self.node as u32), Generation(self.generation));
        Ok(match self.code {
            HELD => AttachOutcome::Held(node),
            NOT_LEASED => AttachOutcome::NotLeased,
            LEASED => AttachOutcome::Leased,
            code => {
                Redirect::check(code, self.node)?;
                AttachOutcome::Attached { node, generation, size: self.size }
            }
        })
    }

    pub(crate) fn detached(self) -> Result<(), Redirect> {
        Redirect::check(self.code, self.node)
    }
}

#[cfg(test)]
mod tests {
    use ballast_raft_store::types::Member;

    use super::*;

    #[test]
    fn each_outcome_has_its_frozen_bytes() {
        let node = NodeId(2);
        let attached = AttachOutcome::Attached { node, generation: Generation(7), size: 9 };
        for (outcome, bytes) in [
            (Ok(attached), &[16, 2, 24, 7, 32, 9][..]),
            (Err(Redirect::NotLeader(Some(Member::on(node)))), &[8, 1, 16, 2]),
            (Ok(AttachOutcome::Held(node)), &[8, 3, 16, 2]),
            (Ok(AttachOutcome::NotLeased), &[8, 4]),
            (Ok(AttachOutcome::Leased), &[8, 5]),
        ] {
            assert_eq!(AttachReplyV1::of_attach(outcome).encode_to_vec(), bytes);
            assert_eq!(AttachReplyV1::decode(bytes).unwrap().attached(), outcome);
        }
    }
}
