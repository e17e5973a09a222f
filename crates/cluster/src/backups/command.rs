//! The commands about repositories, jobs and schedules. Protobuf, frozen like all stored forms.

use prost::{Message, Oneof};

use super::named::Release;
use super::orphans::Orphan;
use super::standby::StandbyCommand;
use super::{CheckWork, End, Found, Holder, Id, Job, Progress, Schedule, Work};
use crate::stored::{StateProblem, Stored};

#[derive(Clone, PartialEq, Eq, Oneof)]
#[allow(clippy::large_enum_variant, reason = "a command has it in a box")]
pub enum BackupCommand {
    /// Learns a repository's name.
    #[prost(message, tag = "1")]
    Register(Repository),
    /// Forgets a repository, and what the volumes have in it. Deletes nothing there.
    #[prost(message, tag = "2")]
    Forget(Repository),
    /// Adds a backup, an edit or a check.
    #[prost(message, tag = "3")]
    Ask(Ask),
    /// Gives a job to a worker.
    #[prost(message, tag = "4")]
    Take(Take),
    /// Notes a worker's word.
    #[prost(message, tag = "5")]
    Report(Report),
    /// Ends a job.
    #[prost(message, tag = "6")]
    Finish(Finish),
    /// Adds or changes a schedule.
    #[prost(message, tag = "7")]
    SetSchedule(SetSchedule),
    /// Deletes a schedule, and nothing that it has made.
    #[prost(message, tag = "8")]
    DeleteSchedule(Seen),
    /// Runs a schedule once.
    #[prost(message, tag = "9")]
    Run(Run),
    /// Forgets a named backup, cancels its job, and adds one that deletes it.
    #[prost(message, tag = "10")]
    Release(Release),
    /// Demotes or promotes a volume, or has it follow a series.
    #[prost(message, tag = "11")]
    Standby(StandbyCommand),
    /// Records a series of this cluster that a repository has, unless it is known. Since level 7.
    #[prost(message, tag = "12")]
    Adopt(Orphan),
}

/// All that the cluster learns of one: no address, and no secret.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Repository {
    #[prost(string, tag = "1")]
    pub name: String,
    #[prost(message, required, tag = "2")]
    pub id: Id,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub struct Ask {
    /// For a backup, apply fills in the series and the name, and a snapshot if there is none.
    #[prost(message, required, tag = "1")]
    pub job: Job,
    /// See [`crate::CreateSnapshot::absent`].
    #[prost(uint32, repeated, tag = "2")]
    pub absent: Vec<u32>,
    /// A backup begins a new series, and leaves the volume's old one as it is.
    #[prost(bool, tag = "3")]
    pub begins_anew: bool,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub struct Take {
    #[prost(uint64, tag = "1")]
    pub job: u64,
    /// The [`Job::heard_at`] that the sender has seen for long enough.
    #[prost(uint64, optional, tag = "2")]
    pub heard_at: Option<u64>,
    /// Apply fills in the epoch.
    #[prost(message, required, tag = "3")]
    pub holder: Holder,
    #[prost(uint64, tag = "4")]
    pub at_ms: u64,
    #[prost(uint32, repeated, tag = "5")]
    pub absent: Vec<u32>,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub struct Report {
    #[prost(uint64, tag = "1")]
    pub job: u64,
    #[prost(uint64, tag = "2")]
    pub epoch: u64,
    #[prost(message, required, tag = "3")]
    pub progress: Progress,
    /// The worker gives the job up. With an empty text it is only stopping, and the next need not
    /// wait.
    #[prost(string, optional, tag = "4")]
    pub gives_up: Option<String>,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub struct Finish {
    #[prost(uint64, tag = "1")]
    pub job: u64,
    /// `None` if no worker says so.
    #[prost(uint64, optional, tag = "2")]
    pub epoch: Option<u64>,
    #[prost(message, required, tag = "3")]
    pub end: End,
    #[prost(string, tag = "4")]
    pub problem: String,
    #[prost(message, optional, tag = "5")]
    pub progress: Option<Progress>,
    #[prost(message, optional, tag = "6")]
    pub found: Option<Found>,
    /// For a restore test that may follow.
    #[prost(uint32, repeated, tag = "7")]
    pub absent: Vec<u32>,
    /// What a restore has found calls for this check of its series.
    #[prost(message, optional, tag = "8")]
    pub check: Option<CheckWork>,
    /// A backup has failed because the series has another owner.
    #[prost(bool, tag = "9")]
    pub is_taken_over: bool,
    /// A check has found an orphan without backups, or with another owner.
    #[prost(bool, tag = "10")]
    pub is_series_over: bool,
}

/// A schedule as the sender saw it. A command that comes late does nothing.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Seen {
    #[prost(string, tag = "1")]
    pub name: String,
    #[prost(uint64, tag = "2")]
    pub revision: u64,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub struct SetSchedule {
    /// Its revision is the one that the sender saw; 0 if there was no such schedule.
    #[prost(message, required, tag = "1")]
    pub schedule: Schedule,
    #[prost(message, repeated, tag = "2")]
    pub joining: Vec<Id>,
    #[prost(message, repeated, tag = "3")]
    pub leaving: Vec<Id>,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub struct Run {
    #[prost(message, required, tag = "1")]
    pub schedule: Seen,
    /// Its new [`Schedule::done_ms`].
    #[prost(uint64, tag = "2")]
    pub done_ms: u64,
    /// `None` only sets that.
    #[prost(uint64, optional, tag = "3")]
    pub at_ms: Option<u64>,
    /// The ids of snapshots and jobs derive from it.
    #[prost(message, required, tag = "4")]
    pub random: Id,
    #[prost(uint32, repeated, tag = "5")]
    pub absent: Vec<u32>,
    /// Why the state takes no more snapshots or jobs; empty if it does.
    #[prost(string, tag = "6")]
    pub no_room: String,
}

#[derive(Clone, PartialEq, Message)]
pub struct BackupRecord {
    #[prost(oneof = "BackupCommand", tags = "1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12")]
    pub command: Option<BackupCommand>,
}

impl Stored for BackupCommand {
    type Record = BackupRecord;

    fn store(&self) -> BackupRecord {
        BackupRecord { command: Some(self.clone()) }
    }

    fn load(record: BackupRecord) -> Result<Self, StateProblem> {
        match record.command {
            Some(Self::Ask(Ask { job: Job { work, .. }, .. }))
                if !matches!(work, Some(Work::Backup(_) | Work::Edit(_) | Work::Check(_))) =>
            {
                Err(StateProblem::UnknownNumber)
            }
            Some(Self::Standby(StandbyCommand { step: None, .. })) | None => {
                Err(StateProblem::UnknownNumber)
            }
            Some(command) => Ok(command),
        }
    }
}
