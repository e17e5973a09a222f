use std::rc::Rc;

use ballast_block::checksum::crcs_at;
use ballast_block::command::ReadPart;
use ballast_block::{BlockRange, ByteRange, IoError};
use ballast_raft_store::types::Member;
use bytes::Bytes;
use thiserror::Error;

use crate::raft::ProposeError;
use crate::raft::read_gate::GateShut;

/// An operation on a volume, small enough for one entry or one answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Operation {
    Read(ByteRange),
    /// Write bytes; partial blocks are merged with their current contents.
    Write {
        offset: u64,
        data: Bytes,
        /// Their checksums, computed by [`crcs_at`] on the node that received them from the host.
        crcs: Rc<[u32]>,
    },
    /// Write that many zero bytes, less than a block at each end.
    Zero(ByteRange),
    /// Unmap whole blocks.
    Trim {
        start: u64,
        count: u64,
    },
    /// Which parts hold data.
    Status(BlockRange),
}

impl Operation {
    /// A write of a host's data. Computes the checksums.
    pub fn write(offset: u64, data: Bytes) -> Self {
        let crcs = crcs_at(offset, &data).collect();
        Operation::Write { offset, data, crcs }
    }
}

#[derive(Clone, Debug)]
pub enum OperationReply {
    /// The bytes read, in order, and for each block with data the checksum of the part that was
    /// read (`crcs_at`). There are no checksums if all blocks were decrypted.
    Data(Vec<ReadPart>, Vec<u32>),
    /// Written and durable on a majority.
    Done,
    /// Runs of blocks: allocated or not, and how many.
    Status(Vec<(bool, u32)>),
}

#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum ExecuteError {
    /// Ask another node; the outcome of a write is unknown, a retry must carry the same request.
    #[error("this replica does not lead")]
    NotLeader { hint: Option<Member> },
    /// The volume's group has stopped on this node: ask another.
    #[error("the volume's group has stopped on this node")]
    Stopped,
    /// The write has had no effect: it waits for space in a pool or for earlier writes to be
    /// answered, or the volume's data key has changed. Retry with the same request number.
    #[error("not admitted yet: the write was not proposed")]
    NotAdmittedYet,
    #[error(transparent)]
    Failed(#[from] IoError),
}

impl From<ProposeError> for ExecuteError {
    fn from(error: ProposeError) -> Self {
        match error {
            ProposeError::NotLeader { hint } => ExecuteError::NotLeader { hint },
            ProposeError::Stopped => ExecuteError::Stopped,
        }
    }
}

impl From<GateShut> for ExecuteError {
    fn from(shut: GateShut) -> Self {
        ExecuteError::NotLeader { hint: shut.hint }
    }
}
