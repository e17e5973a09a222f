//! The streams and the kinds of records, as they are numbered on disk.

use std::fmt;

use ballast_block::ReplicaId;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum StreamId {
    /// New data and the log's control records. The only stream that is replayed.
    Hot = 1,
    /// Data that the cleaner moves. Meaningless until a checkpoint refers to it.
    Cold = 2,
    /// Pages of the extent maps. Without meaning until a checkpoint refers to it.
    Meta = 3,
}

impl StreamId {
    /// All streams, in the order of their numbers.
    pub const ALL: [StreamId; 3] = [StreamId::Hot, StreamId::Cold, StreamId::Meta];

    pub fn from_number(number: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|stream| *stream as u8 == number)
    }
}

impl fmt::Display for StreamId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            StreamId::Hot => "hot stream",
            StreamId::Cold => "cold stream",
            StreamId::Meta => "meta stream",
        })
    }
}

/// What a record is. The number is the one on disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum RecordKind {
    /// A log entry: header in the body, payload beside it.
    Entry = 1,
    /// A vote; its second copy is in the replica's vote slot.
    Vote = 2,
    /// Log entries after an index are void.
    Truncate = 3,
    /// Log entries up to an index are no longer kept.
    Purge = 4,
    /// Hint: the log is known to be committed up to here.
    Committed = 5,
    /// A replica begins; the body is its descriptor.
    CreateReplica = 6,
    /// A replica ends; its id is never used again.
    DropReplica = 7,
    /// A retained log entry, relocated.
    MovedEntry = 8,
    /// Atomic switch to a resynchronised state.
    Install = 9,
    /// Cold stream: a moved payload, described for offline tools.
    Moved = 16,
    /// Meta stream: a page of an extent map.
    Page = 32,
}

impl RecordKind {
    const ALL: [RecordKind; 11] = [
        RecordKind::Entry,
        RecordKind::Vote,
        RecordKind::Truncate,
        RecordKind::Purge,
        RecordKind::Committed,
        RecordKind::CreateReplica,
        RecordKind::DropReplica,
        RecordKind::MovedEntry,
        RecordKind::Install,
        RecordKind::Moved,
        RecordKind::Page,
    ];

    pub fn from_number(number: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| *kind as u8 == number)
    }
}

#[derive(Clone, Copy, Debug)]
pub struct RecordHead<'a> {
    pub kind: RecordKind,
    /// The owning replica; 0 for records that have none (map pages).
    pub replica: ReplicaId,
    /// The replica's operation number, assigned by the caller: gapless in the hot stream, from 1.
    pub op: u64,
    /// At most [`crate::limits::RECORD_BODY_BYTES_MAX`] bytes.
    pub body: &'a [u8],
}
