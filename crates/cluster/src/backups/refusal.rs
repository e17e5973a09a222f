//! Why a command about a repository, a job or a schedule was refused.

use ballast_block::limits::NAME_BYTES_MAX;
use ballast_block::show::show_size;
use ballast_block::{NodeId, PoolId};
use thiserror::Error;
use uuid::Uuid;

use crate::error::RefusalCode;
use crate::limits::{
    JOB_POOL_PERCENT_MAX, KEEP_MAX, REPOSITORIES_MAX, SCHEDULE_NAME_BYTES_MAX,
    SCHEDULED_SNAPSHOTS_MAX, SCHEDULES_MAX, SERIES_JOBS_MAX, SNAPSHOT_POOL_PERCENT_MAX,
    VOLUME_SCHEDULES_MAX,
};

/// The thing, the problem, the remedy.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum BackupRefusal {
    #[error(
        "repository name {0:?} is not valid: use 1 to {NAME_BYTES_MAX} of a-z, 0-9 and '-', with a \
         letter or digit at both ends"
    )]
    RepositoryNameInvalid(String),
    #[error(
        "the cluster knows no repository {name:?}{}: backups are named as in REPOSITORY/db@latest, \
         and a worker tells the cluster of its repositories (`ballast-backup run`)",
        if known.is_empty() { String::new() } else { format!(", only {}", known.join(", ")) }
    )]
    RepositoryUnknown { name: String, known: Vec<String> },
    #[error(
        "this worker's {name:?} does not fit the cluster's {known:?}, which has the id {id}: give a \
         repository one name in all workers' files. If it was made anew or renamed, run `ballastctl \
         backup forget {known}`"
    )]
    RepositoryDiffers { name: String, known: String, id: Uuid },
    #[error("the cluster knows {REPOSITORIES_MAX} repositories: `ballastctl backup forget` one")]
    TooManyRepositories,
    #[error(
        "{SERIES_JOBS_MAX} jobs for the backups of {name:?} are open: see what they wait for in \
         `ballastctl job list`"
    )]
    TooManyJobs { name: String },
    #[error(
        "pool {pool} of node {} is {JOB_POOL_PERCENT_MAX}% full, and the snapshot for a backup of \
         volume {volume:?} could fill it: free space, or back up a snapshot that exists",
        node.0
    )]
    PoolTooFull { volume: String, pool: PoolId, node: NodeId },
    #[error("its {} would take the emptiest pool over {SNAPSHOT_POOL_PERCENT_MAX}%", show_size(*bytes))]
    NoRoomToTest { bytes: u64 },
    #[error("job {job} restores from these backups: wait for it, or `ballastctl job cancel {job}`")]
    BeingRestored { job: u64 },
    #[error("job {job} deletes that backup: `ballastctl job cancel {job}` may still keep it")]
    BeingDeleted { job: u64 },
    #[error(
        "volume {volume:?} is still being restored: `ballastctl job wait {job}` waits for that"
    )]
    Restoring { volume: String, job: u64 },
    #[error("the restore has ended without a volume, as job {job}: {problem}")]
    RestoreEnded { job: u64, problem: String },
    #[error(
        "job {job} may have ended before the recovery, and hosts may have used its volume since: it \
         ends by itself once that volume has a leader, or no replica"
    )]
    InDoubt { job: u64 },
    #[error("the name {0:?} is that of a backup of another volume, or in another repository")]
    NameTaken(String),
    #[error(
        "volume {volume:?} is {}: `ballastctl volume promote {volume}` gives it to hosts, and \
         `ballastctl volume create NEW --from-volume {volume}` makes a copy to use meanwhile",
        if *is_demoted { "demoted" } else { "a standby" }
    )]
    Standby { volume: String, is_demoted: bool },
    #[error(
        "volume {volume:?} is leased to {host}: stop what uses it, or `ballastctl volume detach \
         {volume} --host {host}`"
    )]
    Leased { volume: String, host: String },
    #[error("volume {0:?} has changed since the request was made: ask again")]
    StandbyMovedOn(String),
    #[error(
        "the standby {0:?} does not have a whole backup yet: see its job in `ballastctl job list`"
    )]
    NothingWhole(String),
    #[error(
        "the cluster was recovered, and may have forgotten that the standby {0:?} was promoted: if \
         it was, promote it with --force. If not, run `ballastctl volume follow` for it again"
    )]
    StandbyInDoubt(String),
    #[error(
        "snapshot {name:?} is what the standby {volume:?} would be promoted to: it can be deleted \
         once that has a newer one"
    )]
    OfStandby { name: String, volume: String },
    #[error(
        "volume {0:?} is a standby of backups there, or demoted: promote it first, or delete it \
         and purge it from the trash"
    )]
    Followed(String),
    #[error("there is no job {0}, or it ended long ago: see `ballastctl job list`")]
    JobUnknown(u64),
    #[error(
        "schedule name {0:?} is not valid: use 1 to {SCHEDULE_NAME_BYTES_MAX} of a-z, 0-9 and '-', \
         with a letter or digit at both ends"
    )]
    ScheduleNameInvalid(String),
    #[error("there is no schedule {0:?}: see `ballastctl schedule list`")]
    ScheduleUnknown(String),
    #[error("schedule {0:?} has run or changed since the request was made: ask again")]
    ScheduleMovedOn(String),
    #[error("the cluster has {SCHEDULES_MAX} schedules: delete one, or give one more volumes")]
    TooManySchedules,
    #[error("volume {0:?} can't have more than {VOLUME_SCHEDULES_MAX} schedules")]
    TooManyOfVolume(String),
    #[error(
        "{cron:?} is no time for a schedule ({problem}): give minute, hour, day, month and weekday, \
         as in '0 2 * * *', or a word such as @daily"
    )]
    CronInvalid { cron: String, problem: String },
    #[error(
        "{0:?} is not in the node's time zone database (tzdata): write such as Europe/Rome or UTC, \
         with these capitals, or install tzdata on the node"
    )]
    ZoneUnknown(String),
    #[error(
        "{0:?} does not say what to keep: give counts of last, hourly, daily, weekly, monthly or \
         yearly, each once and 1 to {KEEP_MAX} in all, as in daily=7,weekly=4"
    )]
    KeepInvalid(String),
    #[error(
        "a schedule keeps at most {SCHEDULED_SNAPSHOTS_MAX} snapshots of a volume: keep fewer, or make backups"
    )]
    KeepsTooMany,
}

impl BackupRefusal {
    pub(crate) fn code(&self) -> RefusalCode {
        match self {
            Self::RepositoryNameInvalid(_)
            | Self::ScheduleNameInvalid(_)
            | Self::CronInvalid { .. }
            | Self::ZoneUnknown(_)
            | Self::KeepInvalid(_)
            | Self::KeepsTooMany => RefusalCode::InvalidArgument,
            Self::RepositoryUnknown { .. } | Self::JobUnknown(_) | Self::ScheduleUnknown(_) => {
                RefusalCode::NotFound
            }
            Self::RepositoryDiffers { .. } | Self::NameTaken(_) => RefusalCode::AlreadyExists,
            Self::BeingRestored { .. }
            | Self::BeingDeleted { .. }
            | Self::Restoring { .. }
            | Self::RestoreEnded { .. }
            | Self::Standby { .. }
            | Self::Leased { .. }
            | Self::NothingWhole(_)
            | Self::StandbyInDoubt(_)
            | Self::OfStandby { .. }
            | Self::Followed(_)
            | Self::InDoubt { .. } => RefusalCode::FailedPrecondition,
            Self::TooManyRepositories
            | Self::TooManyJobs { .. }
            | Self::PoolTooFull { .. }
            | Self::NoRoomToTest { .. }
            | Self::TooManySchedules
            | Self::TooManyOfVolume(_) => RefusalCode::ResourceExhausted,
            Self::ScheduleMovedOn(_) | Self::StandbyMovedOn(_) => RefusalCode::Aborted,
        }
    }
}
