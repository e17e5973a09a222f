//! Backups in the cluster's state: repositories, jobs and schedules
//! (docs/decisions/0044-backup-jobs.md).
//!
//! The state has no list of backups, only each volume's last one: the repository is the truth. It
//! knows no address and no key either. Workers have those, and take the jobs.

pub mod calendar;
pub(crate) mod jobs;
mod named;
pub mod orphans;
pub mod protocol;
pub(crate) mod restores;
pub mod schedules;
pub mod standby;
pub mod together;

use std::collections::{BTreeMap, BTreeSet};

use ballast_block::limits::NAME_BYTES_MAX;
use ballast_block::show::show_size;
use ballast_block::{Feature, Level, NodeId, PoolId};
use ballast_derive::Coded;
use prost::Message;
use uuid::Uuid;

pub use self::named::Release;
pub use self::restores::{RestoreVolume, check_request, check_same};
use self::standby::StandbyCommand;
use super::{Apply, Effect};
use crate::error::Error;
use crate::limits::{
    JOB_POOL_PERCENT_MAX, JOB_TEXT_BYTES_MAX, KEEP_MAX, REPOSITORIES_MAX, SCHEDULE_NAME_BYTES_MAX,
    SCHEDULED_SNAPSHOTS_MAX, SCHEDULES_MAX, SERIES_JOBS_MAX, SNAPSHOT_POOL_PERCENT_MAX,
    VOLUME_SCHEDULES_MAX,
};
pub use crate::model::backups::*;
use crate::model::{ClusterState, SnapshotPhase, Volume, is_name};
use crate::stored::{StateProblem, Stored, stored_as};

#[derive(Clone, Debug, PartialEq, Eq, Stored)]
#[stored(within = 50, after_load = BackupCommand::check_kind)]
#[allow(clippy::large_enum_variant, reason = "a command has it in a box")]
pub enum BackupCommand {
    #[stored(1, message)]
    Register(Repository),
    /// Forgets a repository, and what the volumes have in it. Deletes nothing there.
    #[stored(2, message)]
    Forget(Repository),
    #[stored(3, message)]
    Ask(Ask),
    /// Gives a job to a worker.
    #[stored(4, message)]
    Take(Take),
    /// Notes a worker's word.
    #[stored(5, message)]
    Report(Report),
    #[stored(6, message)]
    Finish(Finish),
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

impl Apply for BackupCommand {
    fn name(&self) -> &'static str {
        "change-backups"
    }

    fn level(&self) -> Level {
        match self {
            Self::Adopt(_) => Feature::OrphanSeries.since(),
            _ => Feature::Backups.since(),
        }
    }

    fn apply(self, state: &mut ClusterState) -> Result<Effect, Error> {
        let changed = match self {
            Self::Register(command) => register(state, command)?,
            Self::Forget(command) => forget(state, &command)?,
            Self::Ask(command) => jobs::ask(state, command)?,
            Self::Take(command) => jobs::take(state, command),
            Self::Report(command) => jobs::report(state, command),
            Self::Finish(command) => jobs::finish(state, command)?,
            Self::SetSchedule(command) => schedules::set(state, command)?,
            Self::DeleteSchedule(command) => schedules::delete(state, &command)?,
            Self::Run(command) => schedules::run(state, &command),
            Self::Release(command) => named::release(state, &command)?,
            Self::Standby(command) => standby::apply(state, command)?,
            Self::Adopt(command) => orphans::adopt(state, command)?,
        };
        Ok(Effect::done(changed))
    }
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

impl Backups {
    pub fn repository(&self, name: &str) -> Result<Id, Error> {
        self.repositories.get(name).copied().ok_or_else(|| {
            let known = self.repositories.keys().cloned().collect();
            BackupError::UnknownRepository { name: shortened(name), known }.into()
        })
    }
}

impl Volume {
    /// Refuses while a job fills it.
    pub(crate) fn check_not_restoring(&self) -> Result<(), Error> {
        match self.backups.as_ref().and_then(|backups| backups.restoring) {
            Some(job) => {
                Err(BackupError::VolumeRestoring { volume: self.name.clone(), job }.into())
            }
            None => Ok(()),
        }
    }
}

/// The open jobs that a worker could do now, unless one has them: restores first, then the other
/// urgent ones, then by age.
///
/// Jobs that change one series run one after the other, in the order of their cuts. So a backup
/// that is cut when it is taken lets those go first that are cut already.
pub fn due(state: &ClusterState) -> impl Iterator<Item = &Job> {
    fn series(job: &Job) -> (&String, Id) {
        (&job.repository, job.series)
    }
    let (restores, others): (Vec<_>, Vec<_>) = state.backups.open().partition(|job| job.fills());
    let with_cut = others.iter().filter(|job| job.snapshot().is_some());
    let (with_cut, mut busy) =
        (BTreeSet::from_iter(with_cut.map(|job| series(job))), BTreeSet::new());
    let taken = others.iter().filter(|job| job.holder.is_some());
    let taken = BTreeMap::from_iter(taken.map(|job| (series(job), job.number)));
    let others = others.into_iter().filter(move |job| {
        let is_cutting =
            |id| state.snapshot(id).is_some_and(|found| found.1.phase == SnapshotPhase::Cutting);
        let is_uncut = matches!(job.what(), Work::Backup(BackupWork { snapshot: None, .. }));
        let is_passed = taken.get(&series(job)).is_some_and(|number| *number != job.number);
        if is_passed || (is_uncut && with_cut.contains(&series(job))) {
            return false;
        }
        busy.insert(series(job)) && !job.snapshot().is_some_and(is_cutting)
    });
    let (urgent, others): (Vec<_>, Vec<_>) = others.partition(|job| job.is_urgent());
    restores.into_iter().filter(|job| restores::can_begin(state, job)).chain(urgent).chain(others)
}

/// The urgent jobs that a worker has, or that only other jobs can keep waiting.
pub fn urgent(state: &ClusterState) -> impl Iterator<Item = &Job> {
    let all = state.backups.open().filter(|job| job.is_urgent());
    all.filter(|job| !job.fills() || restores::can_begin(state, job))
}

fn register(state: &mut ClusterState, new: Repository) -> Result<bool, Error> {
    let (Repository { name, id }, known) = (new, &state.backups.repositories);
    if !is_name(&name) {
        return Err(BackupError::RepositoryNameInvalid(shortened(&name)).into());
    }
    match known.iter().find(|(other, its_id)| **other == name || **its_id == id) {
        Some((other, its_id)) if (other, *its_id) == (&name, id) => return Ok(false),
        Some((other, its_id)) => {
            let (known, id) = (other.clone(), its_id.uuid());
            return Err(BackupError::RepositoryDiffers { name, known, id }.into());
        }
        None if known.len() >= REPOSITORIES_MAX => {
            return Err(BackupError::TooManyRepositories.into());
        }
        None => {}
    }
    state.backups.repositories.insert(name, id);
    Ok(true)
}

fn forget(state: &mut ClusterState, Repository { name, id }: &Repository) -> Result<bool, Error> {
    if state.backups.repository(name) != Ok(*id) {
        return Ok(false);
    }
    if let Some(job) =
        state.backups.open().find(|job| job.repository == *name && job.restore().is_some())
    {
        return Err(BackupError::BeingRestored { job: job.number }.into());
    }
    if let Some(volume) = state
        .volumes()
        .find(|volume| volume.standby().is_some_and(|standby| standby.repository == *name))
    {
        return Err(BackupError::RepositoryFollowed(volume.name.clone()).into());
    }
    jobs::fail_all(state, "its repository was forgotten", |_, job| job.repository == *name);
    let has_one =
        |volume: &&Volume| volume.series().iter().any(|series| series.repository == *name);
    for id in Vec::from_iter(state.volumes().filter(has_one).map(|volume| volume.id)) {
        let backups = state.volumes.get_mut(&id).and_then(|volume| volume.backups.as_mut());
        backups.expect("it was found").series.retain(|series| series.repository != *name);
    }
    for key in Vec::from_iter(state.backups.orphans.keys().filter(|key| key.0 == *name).cloned()) {
        state.backups.orphans.remove(&key);
    }
    Ok(state.backups.repositories.remove(name).is_some())
}

/// Leaves out the middle of a long text: its start names the thing, and its end the remedy.
fn shortened(text: &str) -> String {
    if text.len() <= JOB_TEXT_BYTES_MAX {
        return text.to_owned();
    }
    let half = JOB_TEXT_BYTES_MAX / 2 - 2;
    let start = (0..=half).rfind(|at| text.is_char_boundary(*at)).unwrap_or(0);
    let end = (text.len() - half..).find(|at| text.is_char_boundary(*at)).unwrap_or(0);
    format!("{}...{}", &text[..start], &text[end..])
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Coded)]
#[code(FailedPrecondition)]
pub enum BackupError {
    #[code(InvalidArgument)]
    #[error(
        "repository name {0:?} is not valid: use 1 to {NAME_BYTES_MAX} of a-z, 0-9 and '-', with a \
         letter or digit at both ends"
    )]
    RepositoryNameInvalid(String),
    #[code(NotFound)]
    #[error(
        "the cluster knows no repository {name:?}{}: backups are named as in REPOSITORY/db@latest, \
         and a worker tells the cluster of its repositories (`ballast-backup run`)",
        if known.is_empty() { String::new() } else { format!(", only {}", known.join(", ")) }
    )]
    UnknownRepository { name: String, known: Vec<String> },
    #[code(AlreadyExists)]
    #[error(
        "this worker's {name:?} does not fit the cluster's {known:?}, which has the id {id}: give a \
         repository one name in all workers' files. If it was made anew or renamed, run `ballastctl \
         backup forget {known}`"
    )]
    RepositoryDiffers { name: String, known: String, id: Uuid },
    #[code(ResourceExhausted)]
    #[error("the cluster knows {REPOSITORIES_MAX} repositories: `ballastctl backup forget` one")]
    TooManyRepositories,
    #[code(ResourceExhausted)]
    #[error(
        "{SERIES_JOBS_MAX} jobs for the backups of {name:?} are open: see what they wait for in \
         `ballastctl job list`"
    )]
    TooManyJobs { name: String },
    #[code(ResourceExhausted)]
    #[error(
        "pool {pool} of node {} is {JOB_POOL_PERCENT_MAX}% full, and the snapshot for a backup of \
         volume {volume:?} could fill it: free space, or back up a snapshot that exists",
        node.0
    )]
    PoolTooFullForBackup { volume: String, pool: PoolId, node: NodeId },
    #[code(ResourceExhausted)]
    #[error("its {} would take the emptiest pool over {SNAPSHOT_POOL_PERCENT_MAX}%", show_size(*bytes))]
    NoRoomForRestoreTest { bytes: u64 },
    #[error("job {job} restores from these backups: wait for it, or `ballastctl job cancel {job}`")]
    BeingRestored { job: u64 },
    #[error("job {job} deletes that backup: `ballastctl job cancel {job}` may still keep it")]
    BackupBeingDeleted { job: u64 },
    #[error(
        "volume {volume:?} is still being restored: `ballastctl job wait {job}` waits for that"
    )]
    VolumeRestoring { volume: String, job: u64 },
    #[error("the restore has ended without a volume, as job {job}: {problem}")]
    RestoreEnded { job: u64, problem: String },
    #[error(
        "job {job} may have ended before the recovery, and hosts may have used its volume since: it \
         ends by itself once that volume has a leader, or no replica"
    )]
    JobInDoubt { job: u64 },
    #[code(AlreadyExists)]
    #[error("the name {0:?} is that of a backup of another volume, or in another repository")]
    BackupNameTaken(String),
    #[error(
        "volume {volume:?} is {}: `ballastctl volume promote {volume}` gives it to hosts, and \
         `ballastctl volume create NEW --from-volume {volume}` makes a copy to use meanwhile",
        if *is_demoted { "demoted" } else { "a standby" }
    )]
    VolumeIsStandby { volume: String, is_demoted: bool },
    #[error(
        "volume {volume:?} is leased to {host}: stop what uses it, or `ballastctl volume detach \
         {volume} --host {host}`"
    )]
    LeasedToHost { volume: String, host: String },
    #[code(Aborted)]
    #[error("volume {0:?} has changed since the request was made: ask again")]
    StandbyMovedOn(String),
    #[error(
        "the standby {0:?} does not have a whole backup yet: see its job in `ballastctl job list`"
    )]
    StandbyHasNoBackup(String),
    #[error(
        "the cluster was recovered, and may have forgotten that the standby {0:?} was promoted: if \
         it was, promote it with --force. If not, run `ballastctl volume follow` for it again"
    )]
    StandbyInDoubt(String),
    #[error(
        "snapshot {name:?} is what the standby {volume:?} would be promoted to: it can be deleted \
         once that has a newer one"
    )]
    SnapshotOfStandby { name: String, volume: String },
    #[error(
        "volume {0:?} is a standby of backups there, or demoted: promote it first, or delete it \
         and purge it from the trash"
    )]
    RepositoryFollowed(String),
    #[code(NotFound)]
    #[error("there is no job {0}, or it ended long ago: see `ballastctl job list`")]
    UnknownJob(u64),
    #[code(InvalidArgument)]
    #[error(
        "schedule name {0:?} is not valid: use 1 to {SCHEDULE_NAME_BYTES_MAX} of a-z, 0-9 and '-', \
         with a letter or digit at both ends"
    )]
    ScheduleNameInvalid(String),
    #[code(NotFound)]
    #[error("there is no schedule {0:?}: see `ballastctl schedule list`")]
    UnknownSchedule(String),
    #[code(Aborted)]
    #[error("schedule {0:?} has run or changed since the request was made: ask again")]
    ScheduleMovedOn(String),
    #[code(ResourceExhausted)]
    #[error("the cluster has {SCHEDULES_MAX} schedules: delete one, or give one more volumes")]
    TooManySchedules,
    #[code(ResourceExhausted)]
    #[error("volume {0:?} can't have more than {VOLUME_SCHEDULES_MAX} schedules")]
    TooManySchedulesOfVolume(String),
    #[code(InvalidArgument)]
    #[error(
        "{cron:?} is no time for a schedule ({problem}): give minute, hour, day, month and weekday, \
         as in '0 2 * * *', or a word such as @daily"
    )]
    CronInvalid { cron: String, problem: String },
    #[code(InvalidArgument)]
    #[error(
        "{0:?} is not in the node's time zone database (tzdata): write such as Europe/Rome or UTC, \
         with these capitals, or install tzdata on the node"
    )]
    UnknownTimeZone(String),
    #[code(InvalidArgument)]
    #[error(
        "{0:?} does not say what to keep: give counts of last, hourly, daily, weekly, monthly or \
         yearly, each once and 1 to {KEEP_MAX} in all, as in daily=7,weekly=4"
    )]
    KeepInvalid(String),
    #[code(InvalidArgument)]
    #[error(
        "a schedule keeps at most {SCHEDULED_SNAPSHOTS_MAX} snapshots of a volume: keep fewer, or make backups"
    )]
    KeepsTooManySnapshots,
}
