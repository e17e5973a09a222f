//! Why a request about backups was not carried out, where the cluster has not refused it.

use ballast_block::IoError;
use ballast_block::show::show_size;
use ballast_cluster::Coded;
use ballast_cluster::limits::JOB_CALL_BLOCKS_MAX;

#[derive(Debug, thiserror::Error, Coded)]
#[code(FailedPrecondition)]
pub enum BackupCallError {
    #[error("{}", match &.0[..] {
        [] => "the cluster knows no repository: start a worker, which tells it of its own \
               (`ballast-backup run`, docs/guide/backups.md)".to_owned(),
        all => format!("say which repository: {}", all.join(", ")),
    })]
    RepositoryNotNamed(Vec<String>),
    #[error(
        "name the repository and the volume, as in offsite/db@latest: see `ballastctl backup list`"
    )]
    #[code(InvalidArgument)]
    BackupNameIncomplete,

    #[error("repository {0}: {1}")]
    StoreFailed(String, String),
    #[error("{0}")]
    #[code(NotFound)]
    BackupNotFound(String),
    #[error(
        "this cluster has not made the backups of {0:?}, and another may still need them: delete \
         them there, or give --force"
    )]
    BackupsOfOtherCluster(String),
    #[error("the backup needs a volume of at least {}: leave the size out", show_size(*least))]
    #[code(OutOfRange)]
    VolumeTooSmallForBackup { least: u64 },
    #[error(
        "job {job} is asked for, but its volume has no quorum of replicas and is not cut yet, so \
         later writes may be in the backup: check the volume's nodes"
    )]
    #[code(Unavailable)]
    BackupSnapshotNotTakenYet { job: u64 },
    #[error(
        "the snapshot is older than the volume's last backup there, so its changes are not known: \
         back it up with --new-series, or back up a clone of it"
    )]
    // A worker gives its job up for good on this code.
    #[code(OutOfRange)]
    SnapshotOlderThanLastBackup,
    #[error("{0:?} has no backup that is whole: see `ballastctl backup list`")]
    NoIntactBackup(String),
    #[error(
        "the backups are of an encrypted volume, and {0:?} is not: encrypt it with `ballastctl \
         volume rekey`, or give --plain"
    )]
    StandbyWouldBePlain(String),
    #[error("{}", match is_demoted {
        false => format!(
            "the newest backup for {volume:?} is not final, so another volume may still be written: \
             run `ballastctl volume demote` at its site. If you have, then another standby was \
             promoted first, or a new series was begun: see `ballastctl backup list`. Give --force \
             only if that site is lost"
        ),
        true => format!(
            "another volume was promoted since {volume:?} was demoted: `ballastctl volume follow` \
             makes this one its standby. If that site is lost, give --force"
        ),
    })]
    BackupNotFinal { volume: String, is_demoted: bool },
    #[error(
        "another volume has made backups since {0:?} was demoted: have this one take them by \
         `ballastctl volume follow`, and then promote it"
    )]
    SeriesMovedOn(String),
    #[error(
        "the standby has backup {has}, and the newest whole one in the repository is {newest}. It \
         waits for a newer one; `ballastctl volume follow {volume} {series}` lets it go back"
    )]
    StandbyIsNewer { volume: String, series: String, has: u32, newest: u32 },
    #[error(
        "the backups of {series:?} were never those of volume {volume:?}, and would replace all \
         that it holds: check both names, or give --replace"
    )]
    SeriesUnrelated { volume: String, series: String },
    #[error("this node has not heard of the job yet")]
    #[code(Unavailable)]
    JobNotHeard,
    #[error(
        "the worker's call is damaged, is not for its job, or has more than {JOB_CALL_BLOCKS_MAX} blocks"
    )]
    #[code(InvalidArgument)]
    WorkerCallInvalid,
    #[error("volume {0:?} can't be {1} now ({2}): see `ballastctl status`")]
    #[code(Unavailable)]
    JobIoFailed(String, &'static str, IoError),
}
