//! The violations that a history can show. Owns only their descriptions; the oracle finds them.

use thiserror::Error;

use super::{Value, WriteId};

/// A guarantee was broken.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum Violation {
    /// A block's contents come from no write: **checked**.
    #[error("volume {volume} block {block}: a read returned bytes that no write made")]
    Garbage { volume: u64, block: u64 },
    /// A read returned data of another volume, possibly an earlier one with the same name.
    #[error("volume {volume} block {block}: a read returned {write:?} of volume {of}")]
    Foreign {
        volume: u64,
        block: u64,
        /// The volume that the data was written to.
        of: u64,
        /// What was read.
        write: WriteId,
    },
    /// A read returned a write that had not begun, or that did not cover this block.
    #[error("volume {volume} block {block}: {write:?} was read and never written there by then")]
    Ghost {
        volume: u64,
        block: u64,
        /// What was read.
        write: WriteId,
    },
    /// A read returned a write that had been refused.
    #[error("volume {volume} block {block}: {write:?} was refused and is there")]
    Refused {
        volume: u64,
        block: u64,
        /// What was read.
        write: WriteId,
    },
    /// A read returned something older than what surely was in effect: **linearizable**.
    #[error(
        "volume {volume} block {block}: {old:?} was seen although {newer:?} was in effect between"
    )]
    Stale {
        volume: u64,
        block: u64,
        /// What was read; `None` for zeroes.
        old: Option<WriteId>,
        /// The oldest write that the read could correctly have returned.
        newer: WriteId,
    },
    /// A write succeeded under an attachment that was replaced before it began: **fenced**,
    /// **one-writer**.
    #[error("volume {volume}: {write:?} succeeded although a newer attachment was admitted before")]
    TwoWriters { volume: u64, write: WriteId },
    /// A write succeeded under a lease although one of a newer epoch was in force before it began:
    /// **one-writer**.
    #[error(
        "volume {volume}: {write:?} succeeded under epoch {epoch} although {newer} was in force"
    )]
    OldEpoch {
        volume: u64,
        write: WriteId,
        /// The epoch of its lease.
        epoch: u64,
        newer: u64,
    },
    /// A host was allowed to format a volume that held data before it asked: **never-format-data**.
    #[error("volume {volume}: somebody was let format it after {data:?}, which is data")]
    MayFormat { volume: u64, data: WriteId },
    /// A file system was made over data: **never-format-data**.
    #[error(
        "volume {volume}: {made:?} of making a file system began after {data:?}, which is data"
    )]
    Formatted {
        volume: u64,
        data: WriteId,
        /// The formatting write.
        made: WriteId,
    },
    /// A volume that had been written was reported as blank to a formatting host:
    /// **never-format-data**.
    #[error("volume {volume}: somebody was told that it was never written, after {write:?}")]
    NotBlank {
        volume: u64,
        /// What was written.
        write: WriteId,
    },
    /// What a snapshot shows breaks a guarantee: **point-in-time**.
    #[error("snapshot {snapshot} of {violation}")]
    InSnapshot {
        /// The snapshot's number.
        snapshot: usize,
        /// What is wrong with it, taken as a read of its volume.
        violation: Box<Violation>,
    },
    /// Two reads of a snapshot's block differ.
    #[error("volume {volume} block {block}: it showed {before:?}, and now {now:?}")]
    Changed {
        /// The snapshot's volume.
        volume: u64,
        block: u64,
        /// What was read first.
        before: Value,
        /// What was read later.
        now: Value,
    },
    /// The values of a snapshot's blocks were never current together.
    #[error("volume {volume} block {block}: it is of another moment than the blocks before it")]
    NoMoment {
        /// The snapshot's volume.
        volume: u64,
        /// The first block that leaves no moment.
        block: u64,
    },
    /// A read saw a part of a write only: **atomic-write**.
    #[error("volume {volume}: a read saw {write:?} in one block and older data in block {block}")]
    Torn {
        volume: u64,
        /// The block that was older.
        block: u64,
        /// The write that was seen in part.
        write: WriteId,
    },
}
