//! What the state knows of a standby, and the commands about it. Stored as declared: see
//! `crate::stored`.

use prost::{Message, Oneof};

use crate::backups::{BackupId, Content, Id};

/// A volume that no host may have, because another may be adding to its series.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Standby {
    /// That of the series.
    #[prost(string, tag = "1")]
    pub repository: String,
    /// It keeps what it holds, and follows nothing. The other fields are then unused.
    #[prost(bool, tag = "2")]
    pub is_demoted: bool,
    /// What clones and a promotion get. `None` until its first backup is written.
    #[prost(message, optional, tag = "3")]
    pub whole: Option<Whole>,
    /// The backups of which the head may have a part, because their jobs have not ended well.
    #[prost(message, repeated, tag = "4")]
    pub begun: Vec<BackupId>,
    /// A recovery may have lost its promotion, so nothing is written over it.
    #[prost(bool, tag = "5")]
    pub is_in_doubt: bool,
    /// Why it may lack the newest backup; else empty.
    #[prost(string, tag = "6")]
    pub problem: String,
    /// With older data it is behind.
    #[prost(uint64, tag = "7")]
    pub max_age_seconds: u64,
}

/// The last snapshot of a standby that is of one moment.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Whole {
    #[prost(message, required, tag = "1")]
    pub snapshot: Id,
    /// That moment.
    #[prost(uint64, tag = "2")]
    pub time_ms: u64,
    /// It is what the volume held when it began to follow, and stays until its user deletes it.
    /// Otherwise it is the series' `last` backup.
    #[prost(bool, tag = "3")]
    pub is_kept: bool,
}

/// Makes a standby equal to a backup.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct FollowWork {
    #[prost(message, required, tag = "1")]
    pub backup: BackupId,
    /// This and the next two are the backup's.
    #[prost(uint64, tag = "2")]
    pub time_ms: u64,
    #[prost(uint64, tag = "3")]
    pub size_bytes: u64,
    #[prost(message, optional, tag = "4")]
    pub content: Option<Content>,
    /// What the volume's leader has said of its group's recoveries. The job fails if that changes.
    #[prost(uint64, tag = "5")]
    pub recoveries: u64,
    /// Apply fills in the rest. What the job builds on; without it, everything is written.
    #[prost(message, optional, tag = "6")]
    pub base: Option<Whole>,
    /// See [`Standby::begun`].
    #[prost(message, repeated, tag = "7")]
    pub begun: Vec<BackupId>,
    /// The volume is new, so it reads as zeroes.
    #[prost(bool, tag = "8")]
    pub is_first: bool,
    #[prost(uint64, tag = "9")]
    pub volume_bytes: u64,
    /// The snapshot of its result, once all is written.
    #[prost(message, optional, tag = "10")]
    pub result: Option<Id>,
}

/// Makes the volume its series' owner, if no other may still add to that.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct PromoteWork {}

/// See [`crate::backups::BackupCommand::Standby`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct StandbyCommand {
    #[prost(message, required, tag = "1")]
    pub volume: Id,
    /// The volume's, as the sender saw it. Each change of its part raises that.
    #[prost(uint64, tag = "2")]
    pub lease_revision: u64,
    /// The id of the job or the snapshot that it makes.
    #[prost(message, required, tag = "3")]
    pub random: Id,
    #[prost(uint64, tag = "4")]
    pub at_ms: u64,
    /// For a demotion: the nodes whose pools' fill is not known to be current.
    #[prost(uint32, repeated, tag = "12")]
    pub absent: Vec<u32>,
    /// Always present.
    #[prost(oneof = "Step", tags = "5, 6, 7, 8, 9, 10, 11")]
    pub step: Option<Step>,
}

#[derive(Clone, PartialEq, Eq, Oneof)]
pub enum Step {
    /// Ends the volume's writes, and asks for a final backup in this repository.
    #[prost(string, tag = "5")]
    Demote(String),
    /// Makes it a standby.
    #[prost(message, tag = "6")]
    Follow(Followed),
    /// Asks for a job, unless it has one.
    #[prost(message, tag = "7")]
    Update(FollowWork),
    /// The job that is held under this epoch has written all: cuts its result.
    #[prost(uint64, tag = "8")]
    Cut(u64),
    /// Asks for a job that promotes it, unless it has one.
    #[prost(message, tag = "9")]
    Promote(PromoteWork),
    /// Promotes it now.
    #[prost(message, tag = "10")]
    Force(Forced),
    /// Sets [`Standby::problem`].
    #[prost(string, tag = "11")]
    Note(String),
}

#[derive(Clone, PartialEq, Eq, Message)]
pub struct Followed {
    #[prost(string, tag = "1")]
    pub repository: String,
    #[prost(message, required, tag = "2")]
    pub series: Id,
    #[prost(uint64, tag = "3")]
    pub max_age_seconds: u64,
    /// It is in doubt, and its leader has said that a job has half written it.
    #[prost(bool, tag = "4")]
    pub is_half_written: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Forced {
    /// It is in doubt, and its leader has said that the head is whole.
    #[prost(bool, tag = "1")]
    pub keeps_head: bool,
    /// The series stays its owner's.
    #[prost(bool, tag = "2")]
    pub leaves_series: bool,
}
