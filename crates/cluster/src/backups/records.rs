//! What the state knows of backups. Stored as declared: see `crate::stored`.

use ballast_block::{ClusterId, SnapshotId, VolumeId};
use prost::{Enumeration, Message, Oneof};
use uuid::Uuid;

use super::standby::{FollowWork, PromoteWork, Standby};
use super::together::Together;
use crate::snapshots::SnapshotContent;
use crate::stored::stored_as;

stored_as!(Id, Job, VolumeBackups);

/// A UUID. As two numbers it can't have a wrong length.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Message)]
pub struct Id {
    #[prost(fixed64, tag = "1")]
    high: u64,
    #[prost(fixed64, tag = "2")]
    low: u64,
}

impl Id {
    pub fn uuid(self) -> Uuid {
        Uuid::from_u64_pair(self.high, self.low)
    }

    pub fn volume(self) -> VolumeId {
        VolumeId(self.uuid())
    }

    pub fn snapshot(self) -> SnapshotId {
        SnapshotId(self.uuid())
    }

    pub fn cluster(self) -> ClusterId {
        ClusterId(self.uuid())
    }
}

impl From<Uuid> for Id {
    fn from(id: Uuid) -> Self {
        let (high, low) = id.as_u64_pair();
        Self { high, low }
    }
}

/// A backup within its series.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct BackupId {
    #[prost(uint32, tag = "1")]
    pub number: u32,
    /// Of the writer that finished it. A lost catalog gives the number out again, but not these.
    #[prost(uint32, tag = "2")]
    pub generation: u32,
    #[prost(fixed64, tag = "3")]
    pub generation_id: u64,
}

/// What a volume holds, if any use was declared.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Content {
    /// `None` for a raw device.
    #[prost(string, optional, tag = "1")]
    pub fs_type: Option<String>,
}

impl Content {
    pub fn of(content: &SnapshotContent) -> Option<Self> {
        match content {
            SnapshotContent::Blank => None,
            SnapshotContent::Raw => Some(Self { fs_type: None }),
            SnapshotContent::Filesystem(fs_type) => Some(Self { fs_type: Some(fs_type.clone()) }),
        }
    }
}

/// Work on one series, which a worker does.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Job {
    /// Counts the cluster's jobs from 1.
    #[prost(uint64, tag = "1")]
    pub number: u64,
    /// Random, drawn by whoever asks, so that a repeated request finds it.
    #[prost(message, required, tag = "2")]
    pub id: Id,
    #[prost(string, tag = "3")]
    pub repository: String,
    #[prost(message, required, tag = "4")]
    pub series: Id,
    /// The volume that is backed up or restored, or whose series it is.
    #[prost(message, optional, tag = "5")]
    pub volume: Option<Id>,
    /// That volume's name, or else the series'.
    #[prost(string, tag = "6")]
    pub name: String,
    /// Always present.
    #[prost(oneof = "Work", tags = "7, 8, 9, 10, 18, 19")]
    pub work: Option<Work>,
    /// Times are by the wall clock of the node that proposed. No data depends on them.
    #[prost(uint64, tag = "11")]
    pub asked_ms: u64,
    #[prost(uint64, optional, tag = "12")]
    pub begun_ms: Option<u64>,
    /// The last worker that took it, until that gives it up.
    #[prost(message, optional, tag = "13")]
    pub holder: Option<Holder>,
    /// The revision of the last word of a worker. Without one it may be taken at once.
    #[prost(uint64, optional, tag = "14")]
    pub heard_at: Option<u64>,
    #[prost(message, required, tag = "15")]
    pub progress: Progress,
    /// Why the last attempt has failed, or the job.
    #[prost(string, tag = "16")]
    pub problem: String,
    #[prost(message, optional, tag = "17")]
    pub end: Option<End>,
}

#[derive(Clone, PartialEq, Eq, Oneof)]
pub enum Work {
    #[prost(message, tag = "7")]
    Backup(BackupWork),
    #[prost(message, tag = "8")]
    Restore(RestoreWork),
    #[prost(message, tag = "9")]
    Edit(EditWork),
    #[prost(message, tag = "10")]
    Check(CheckWork),
    #[prost(message, tag = "18")]
    Follow(FollowWork),
    #[prost(message, tag = "19")]
    Promote(PromoteWork),
}

#[derive(Clone, PartialEq, Eq, Message)]
pub struct BackupWork {
    /// A schedule's job gets one only when it is taken: until then it would just hold space.
    #[prost(message, optional, tag = "1")]
    pub snapshot: Option<Id>,
    /// Empty if a user has asked.
    #[prost(string, tag = "2")]
    pub schedule: String,
    /// That of a [`super::NamedBackup`].
    #[prost(string, optional, tag = "3")]
    pub name: Option<String>,
    /// Its volume is demoted.
    #[prost(bool, tag = "4")]
    pub is_final: bool,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub struct RestoreWork {
    #[prost(message, required, tag = "1")]
    pub backup: BackupId,
    #[prost(message, optional, tag = "2")]
    pub content: Option<Content>,
    #[prost(bool, tag = "3")]
    pub skips_damaged: bool,
    /// For a test: the snapshot that the result must equal. The volume is deleted afterwards.
    #[prost(message, optional, tag = "4")]
    pub tested_by: Option<Id>,
    /// A recovery has lost how it went on, so no worker gets it. The volume's own log will tell.
    #[prost(bool, tag = "5")]
    pub is_in_doubt: bool,
}

/// Deletes backups, or brings them back.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct EditWork {
    #[prost(message, repeated, tag = "1")]
    pub backups: Vec<BackupId>,
    #[prost(enumeration = "Edit", tag = "2")]
    pub edit: i32,
    /// Also the backups of these snapshots, if there are any.
    #[prost(message, repeated, tag = "3")]
    pub snapshots: Vec<Id>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Enumeration)]
#[repr(i32)]
pub enum Edit {
    Undelete = 0,
    Delete = 1,
    DeleteAtOnce = 2,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub struct CheckWork {
    /// Otherwise only the packs whose turn it is.
    #[prost(bool, tag = "1")]
    pub is_whole: bool,
    /// A restore test has found other bytes than the snapshot's, so the backups are marked.
    #[prost(bool, tag = "2")]
    pub doubts: bool,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub struct Holder {
    #[prost(string, tag = "1")]
    pub worker: String,
    /// The revision that gave it the job. For a restore also the epoch of its lease.
    #[prost(uint64, tag = "2")]
    pub epoch: u64,
    /// Random, so that the node that proposed knows its own.
    #[prost(fixed64, tag = "3")]
    pub ticket: u64,
}

/// How far a job is. All but the rate and the note count blocks.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Progress {
    /// All below this one are done. A restore goes on from here.
    #[prost(uint64, tag = "1")]
    pub position: u64,
    #[prost(uint64, tag = "2")]
    pub blocks: u64,
    /// Those of data among the done ones that were copied.
    #[prost(uint64, tag = "3")]
    pub copied: u64,
    /// Those among the done ones that could not be read.
    #[prost(uint64, tag = "4")]
    pub lost: u64,
    #[prost(uint64, tag = "5")]
    pub bytes_per_second: u64,
    #[prost(uint64, optional, tag = "6")]
    pub seconds_left: Option<u64>,
    /// Why everything is copied, or which blocks are lost.
    #[prost(string, tag = "7")]
    pub note: String,
    /// Hosts have held the backup back since the report before.
    #[prost(bool, tag = "8")]
    pub gives_way: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct End {
    #[prost(enumeration = "Outcome", tag = "1")]
    pub outcome: i32,
    /// `None` if no command with a time has ended it.
    #[prost(uint64, optional, tag = "2")]
    pub at_ms: Option<u64>,
    /// The backup that it has made.
    #[prost(message, optional, tag = "3")]
    pub backup: Option<BackupId>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Enumeration)]
#[repr(i32)]
pub enum Outcome {
    Failed = 0,
    Done = 1,
    /// It has done its work, and found or passed on damage.
    Damaged = 2,
    Cancelled = 3,
}

/// What the cluster knows of one volume's backups.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct VolumeBackups {
    /// One for each repository.
    #[prost(message, repeated, tag = "1")]
    pub series: Vec<Series>,
    /// The job that fills it. Until that has ended, no host may have it.
    #[prost(uint64, optional, tag = "2")]
    pub restoring: Option<u64>,
    /// The backup that it was made from, as that was asked for.
    #[prost(string, tag = "3")]
    pub restored_from: String,
    /// That backup's number.
    #[prost(uint32, tag = "4")]
    pub restored_number: u32,
    #[prost(message, optional, tag = "5")]
    pub standby: Option<Standby>,
    /// The snapshot that a promotion rolls back to, and then deletes.
    #[prost(message, optional, tag = "6")]
    pub promoted_to: Option<Id>,
    /// The request that restored it, if that had an id.
    #[prost(message, optional, tag = "7")]
    pub request: Option<Id>,
}

/// A volume's backups in one repository.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Series {
    #[prost(string, tag = "1")]
    pub repository: String,
    #[prost(message, required, tag = "2")]
    pub id: Id,
    /// The next backup builds on this one.
    #[prost(message, optional, tag = "3")]
    pub last: Option<Last>,
    #[prost(message, required, tag = "4")]
    pub found: Found,
    /// When a job last ended that had read the catalog, or tried to.
    #[prost(uint64, tag = "5")]
    pub visited_ms: u64,
    /// Why the last backup has failed; empty if it has not.
    #[prost(string, tag = "6")]
    pub problem: String,
    #[prost(message, optional, tag = "7")]
    pub test: Option<RestoreTest>,
    /// The volume was promoted by force, so its next backup makes it the owner.
    #[prost(bool, tag = "8")]
    pub takes_over: bool,
    /// Its last backup has found another owner.
    #[prost(bool, tag = "9")]
    pub is_taken_over: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Last {
    #[prost(message, required, tag = "1")]
    pub backup: BackupId,
    /// Its snapshot, of which the volume keeps a bookmark.
    #[prost(message, required, tag = "2")]
    pub snapshot: Id,
}

/// What a worker has found in a series' catalog.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Found {
    /// The cut of the newest backup that is whole and not deleted.
    #[prost(uint64, optional, tag = "1")]
    pub good_ms: Option<u64>,
    /// How many that are not deleted may have damage.
    #[prost(uint32, tag = "2")]
    pub damaged: u32,
}

/// The last restore into a scratch volume.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct RestoreTest {
    #[prost(uint64, tag = "1")]
    pub at_ms: u64,
    #[prost(uint64, tag = "2")]
    pub seconds: u64,
    /// Empty if it has passed.
    #[prost(string, tag = "3")]
    pub problem: String,
}

/// Snapshots or backups at set times.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Schedule {
    #[prost(string, tag = "1")]
    pub name: String,
    #[prost(string, tag = "2")]
    pub cron: String,
    #[prost(string, tag = "3")]
    pub zone: String,
    /// `None` for snapshots.
    #[prost(string, optional, tag = "4")]
    pub repository: Option<String>,
    #[prost(message, required, tag = "5")]
    pub keep: Keep,
    /// Otherwise it is for the volumes whose profile names it.
    #[prost(bool, tag = "6")]
    pub is_for_all: bool,
    /// The time between two restore tests of a volume.
    #[prost(uint64, optional, tag = "7")]
    pub test_seconds: Option<u64>,
    #[prost(uint64, tag = "8")]
    pub created_ms: u64,
    /// Its times up to this one are done.
    #[prost(uint64, tag = "9")]
    pub done_ms: u64,
    /// The revision of its last run or change.
    #[prost(uint64, tag = "10")]
    pub revision: u64,
    /// Which volume its last run left out, and why.
    #[prost(string, tag = "11")]
    pub problem: String,
    /// Present if it cuts its volumes as one group.
    #[prost(message, optional, tag = "30")]
    pub together: Option<Together>,
}

/// How many to keep: the last ones, and the newest of each of the last periods that have one.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Keep {
    #[prost(uint32, tag = "1")]
    pub last: u32,
    #[prost(uint32, tag = "2")]
    pub hourly: u32,
    #[prost(uint32, tag = "3")]
    pub daily: u32,
    #[prost(uint32, tag = "4")]
    pub weekly: u32,
    #[prost(uint32, tag = "5")]
    pub monthly: u32,
    #[prost(uint32, tag = "6")]
    pub yearly: u32,
}

impl Job {
    /// What is to be done.
    pub fn what(&self) -> &Work {
        self.work.as_ref().expect("decoding has checked it")
    }

    pub fn restore(&self) -> Option<&RestoreWork> {
        if let Work::Restore(work) = self.what() { Some(work) } else { None }
    }

    pub fn follow(&self) -> Option<&FollowWork> {
        if let Work::Follow(work) = self.what() { Some(work) } else { None }
    }

    /// Whether it writes to its volume. Such a job only reads the series, and waits for no other.
    pub fn fills(&self) -> bool {
        matches!(self.what(), Work::Restore(_) | Work::Follow(_))
    }

    /// Whether an application may be down until it has ended, or a standby falls behind.
    pub fn is_urgent(&self) -> bool {
        match self.what() {
            Work::Backup(it) => it.is_final,
            Work::Restore(it) => it.tested_by.is_none(),
            Work::Follow(_) | Work::Promote(_) => true,
            Work::Edit(_) | Work::Check(_) => false,
        }
    }

    /// Whether a worker can do it without a change of the repository.
    pub fn can_be_read_only(&self) -> bool {
        self.fills() || matches!(self.what(), Work::Check(CheckWork { is_whole: true, .. }))
    }

    /// Whether it is for a worker that has `repositories`, and may only read some of them.
    pub fn can_be_done_with(&self, repositories: &[String], read_only: &[String]) -> bool {
        repositories.contains(&self.repository)
            && (self.can_be_read_only() || !read_only.contains(&self.repository))
    }

    /// The snapshot that stays until it has ended.
    pub fn snapshot(&self) -> Option<SnapshotId> {
        match self.what() {
            Work::Backup(it) => it.snapshot.map(Id::snapshot),
            Work::Restore(it) => it.tested_by.map(Id::snapshot),
            Work::Follow(it) => it.base.map(|base| base.snapshot.snapshot()),
            Work::Edit(_) | Work::Check(_) | Work::Promote(_) => None,
        }
    }

    /// Whether it is the job of the worker that took it under `epoch`.
    pub fn is_held_under(&self, epoch: u64) -> bool {
        self.end.is_none() && self.holder.as_ref().is_some_and(|holder| holder.epoch == epoch)
    }
}

impl VolumeBackups {
    pub fn series_in(&self, repository: &str) -> Option<&Series> {
        self.series.iter().find(|series| series.repository == repository)
    }
}
