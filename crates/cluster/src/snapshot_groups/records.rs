//! Groups of snapshots, and the commands about them. Protobuf, frozen like all stored forms.

use prost::{Message, Oneof};

use crate::backups::{Id, Seen};
use crate::stored::{StateProblem, Stored};

/// Snapshots of several volumes.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct SnapshotGroup {
    #[prost(message, required, tag = "1")]
    pub id: Id,
    /// Empty while it is pending: nobody has confirmed that its members are one cut.
    #[prost(string, tag = "2")]
    pub name: String,
    /// When all volumes held their writes, by the wall clock of the node that asked them.
    #[prost(uint64, tag = "3")]
    pub created_at_ms: u64,
    /// By volume. Those that were deleted stay here, so that a repeated request is recognised.
    #[prost(message, repeated, tag = "4")]
    pub members: Vec<Member>,
    /// The schedule that made it, and deletes it in time; else empty.
    #[prost(string, tag = "5")]
    pub schedule: String,
    /// The state's revision when it began. It orders groups, which no clock can.
    #[prost(uint64, tag = "6")]
    pub revision: u64,
    /// The request that made it, if that had an id.
    #[prost(message, optional, tag = "7")]
    pub request: Option<Id>,
}

#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Member {
    #[prost(message, required, tag = "1")]
    pub volume: Id,
    #[prost(message, required, tag = "2")]
    pub snapshot: Id,
}

#[derive(Clone, PartialEq, Eq, Oneof)]
pub enum SnapshotGroupCommand {
    /// Asks for the members' cuts, as a pending group. All volumes must be holding their writes.
    #[prost(message, tag = "1")]
    Begin(Begin),
    /// Gives a pending group and its members their names.
    #[prost(message, tag = "2")]
    Confirm(Confirm),
    /// Deletes a group if it is still pending.
    #[prost(message, tag = "3")]
    Abandon(Id),
    /// Deletes all members of a listed group, or none.
    #[prost(message, tag = "4")]
    Delete(Delete),
    /// Notes why a schedule still owes its group.
    #[prost(message, tag = "5")]
    NoteProblem(NoteProblem),
}

#[derive(Clone, PartialEq, Eq, Message)]
pub struct Begin {
    /// Random, drawn anew for each attempt. The members' ids derive from it.
    #[prost(message, required, tag = "1")]
    pub id: Id,
    #[prost(message, repeated, tag = "2")]
    pub volumes: Vec<Id>,
    #[prost(uint64, tag = "3")]
    pub at_ms: u64,
    /// See [`crate::CreateSnapshot::absent`].
    #[prost(uint32, repeated, tag = "4")]
    pub absent: Vec<u32>,
    /// Jobs soon let their snapshots go, so pools may be fuller.
    #[prost(bool, tag = "5")]
    pub is_for_backups: bool,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub struct Confirm {
    #[prost(message, required, tag = "1")]
    pub id: Id,
    #[prost(string, tag = "2")]
    pub name: String,
    /// One for each member, in their order.
    #[prost(message, repeated, tag = "3")]
    pub cuts: Vec<ConfirmedCut>,
    /// The schedule that owes it. If that makes backups, nothing is listed.
    #[prost(message, optional, tag = "4")]
    pub schedule: Option<Seen>,
    /// See [`crate::requests`].
    #[prost(message, optional, tag = "5")]
    pub request: Option<Id>,
}

/// A cut that a leader has applied under its hold. After a recovery a snapshot may be cut a second
/// time, and then differs in these.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct ConfirmedCut {
    #[prost(message, required, tag = "1")]
    pub snapshot: Id,
    #[prost(uint64, tag = "2")]
    pub sequence: u64,
    #[prost(uint64, tag = "3")]
    pub at_ms: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Delete {
    #[prost(message, required, tag = "1")]
    pub id: Id,
    /// Ends the leases of the members' readers.
    #[prost(bool, tag = "2")]
    pub force: bool,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub struct NoteProblem {
    #[prost(message, required, tag = "1")]
    pub schedule: Seen,
    #[prost(string, tag = "2")]
    pub problem: String,
}

#[derive(Clone, PartialEq, Message)]
pub struct SnapshotGroupRecord {
    #[prost(oneof = "SnapshotGroupCommand", tags = "1, 2, 3, 4, 5")]
    pub command: Option<SnapshotGroupCommand>,
}

impl Stored for SnapshotGroupCommand {
    type Record = SnapshotGroupRecord;

    fn store(&self) -> SnapshotGroupRecord {
        SnapshotGroupRecord { command: Some(self.clone()) }
    }

    fn load(record: SnapshotGroupRecord) -> Result<Self, StateProblem> {
        record.command.ok_or(StateProblem::UnknownNumber)
    }
}
