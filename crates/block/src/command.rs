//! A host's commands to a volume and their replies, independent of the protocol.

use bytes::Bytes;
use thiserror::Error;

use crate::{AlignedBuf, ByteRange};

/// One command of a host. A protocol session decodes it, the volume answers it.
#[derive(Debug)]
pub enum IoCommand {
    Read {
        range: ByteRange,
    },
    /// Write bytes: durable on a majority when answered.
    Write {
        /// The range to write, as long as `data`.
        range: ByteRange,
        /// The data, in block-aligned memory: exactly `range.length` bytes.
        data: AlignedBuf,
    },
    /// Read as zeroes from now on; the space is freed.
    Trim {
        range: ByteRange,
    },
    WriteZeroes {
        range: ByteRange,
        /// Whether the space may be freed. Ballast keeps no reservation either way.
        may_unmap: bool,
    },
    /// Make completed writes durable. A no-op: they already are.
    Flush,
    /// Which parts hold data.
    BlockStatus {
        range: ByteRange,
    },
}

/// The answer to an [`IoCommand`].
#[derive(Debug)]
pub enum IoReply {
    /// Data of a read, in order; the parts add up to the length asked for.
    Data(Vec<ReadPart>),
    Done,
    /// Extents that cover the range asked for, from its start, in order.
    Status(Vec<StatusExtent>),
}

#[derive(Clone, Debug)]
pub enum ReadPart {
    /// Bytes of the volume.
    Data(Bytes),
    /// A hole: that many zero bytes.
    Hole(u64),
}

impl ReadPart {
    /// Length in bytes.
    pub fn len(&self) -> u64 {
        match self {
            ReadPart::Data(bytes) => bytes.len() as u64,
            ReadPart::Hole(length) => *length,
        }
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

/// A run of bytes with one allocation state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StatusExtent {
    /// Length in bytes.
    pub length: u64,
    /// Whether the run is allocated; else it is a hole that reads as zeroes.
    pub allocated: bool,
}

/// Why a command failed. Protocols map each to the code their specification names.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum IoError {
    #[error("range is outside the volume")]
    RangeOutside,
    #[error("command is larger than the limit of {limit} bytes")]
    TooLarge { limit: u64 },
    #[error("attachment is read-only")]
    ReadOnly,
    /// The pool has no space for it; nothing was proposed.
    #[error("no space left in a pool of this volume")]
    NoSpace,
    /// The attachment was replaced by a newer one: fenced.
    #[error("attachment was replaced by a newer one")]
    Fenced,
    /// No replica could give valid bytes.
    #[error("data is damaged and no replica could repair it")]
    Damaged,
    /// The volume is being deleted or the node stops.
    #[error("volume is shutting down")]
    ShuttingDown,
    /// No answer within the limit: the outcome of a write is unknown.
    #[error("no quorum within the time limit; the outcome is unknown")]
    TimedOut,
}

impl IoError {
    /// Whether the error concerns the attachment rather than the command. If so, the session has
    /// ended: close the connection without answering the command. The host retries where it can.
    pub fn ends_session(&self) -> bool {
        matches!(self, IoError::Fenced | IoError::ShuttingDown)
    }
}
