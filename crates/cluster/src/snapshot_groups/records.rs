//! Groups of snapshots, and the commands about them. Stored as declared: see `crate::stored`.

use prost::Message;

use crate::backups::{Id, Seen};
use crate::stored::{Stored, stored_as};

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

#[derive(Clone, Debug, PartialEq, Eq, Stored)]
pub enum SnapshotGroupCommand {
    /// Asks for the members' cuts, as a pending group. All volumes must be holding their writes.
    #[stored(1, message)]
    Begin(Begin),
    /// Gives a pending group and its members their names.
    #[stored(2, message)]
    Confirm(Confirm),
    /// Deletes a group if it is still pending.
    #[stored(3, message)]
    Abandon(Id),
    /// Deletes all members of a listed group, or none.
    #[stored(4, message)]
    Delete(Delete),
    /// Notes why a schedule still owes its group.
    #[stored(5, message)]
    NoteProblem(NoteProblem),
}

stored_as!(Begin, Confirm, Delete, NoteProblem);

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
