//! The commands about repositories, jobs and schedules. Stored as declared: see `crate::stored`.

use prost::Message;

use super::named::Release;
use super::orphans::Orphan;
use super::standby::StandbyCommand;
use super::{CheckWork, End, Found, Holder, Id, Job, Progress, Schedule, Work};
use crate::stored::{StateProblem, Stored, stored_as};

#[derive(Clone, Debug, PartialEq, Eq, Stored)]
#[stored(after_load = BackupCommand::check_kind)]
#[allow(clippy::large_enum_variant, reason = "a command has it in a box")]
pub enum BackupCommand {
    /// Learns a repository's name.
    #[stored(1, message)]
    Register(Repository),
    /// Forgets a repository, and what the volumes have in it. Deletes nothing there.
    #[stored(2, message)]
    Forget(Repository),
    /// Adds a backup, an edit or a check.
    #[stored(3, message)]
    Ask(Ask),
    /// Gives a job to a worker.
    #[stored(4, message)]
    Take(Take),
    /// Notes a worker's word.
    #[stored(5, message)]
    Report(Report),
    /// Ends a job.
    #[stored(6, message)]
    Finish(Finish),
    /// Adds or changes a schedule.
    #[stored(7, message)]
    SetSchedule(SetSchedule),
    /// Deletes a schedule, and nothing that it has made.
    #[stored(8, message)]
    DeleteSchedule(Seen),
    /// Runs a schedule once.
    #[stored(9, message)]
    Run(Run),
    /// Forgets a named backup, cancels its job, and adds one that deletes it.
    #[stored(10, message)]
    Release(Release),
    /// Demotes or promotes a volume, or has it follow a series.
    #[stored(11, message)]
    Standby(StandbyCommand),
    /// Records a series of this cluster that a repository has, unless it is known. Since level 7.
    #[stored(12, message)]
    Adopt(Orphan),
}

stored_as!(
    Ask,
    Finish,
    Orphan,
    Release,
    Report,
    Repository,
    Run,
    Seen,
    SetSchedule,
    StandbyCommand,
    Take
);

impl BackupCommand {
    /// Refuses a decoded command whose job or step is of no kind that the command may have.
    fn check_kind(self) -> Result<Self, StateProblem> {
        let is_known = match &self {
            Self::Ask(ask) => {
                matches!(ask.job.work, Some(Work::Backup(_) | Work::Edit(_) | Work::Check(_)))
            }
            Self::Standby(command) => command.step.is_some(),
            _ => true,
        };
        is_known.then_some(self).ok_or(StateProblem::UnknownNumber)
    }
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
