//! Why a request about backups was not carried out, where the cluster has not refused it.

use ballast_block::IoError;
use ballast_block::show::show_size;
use ballast_cluster::limits::JOB_CALL_BLOCKS_MAX;
use thiserror::Error;

/// The thing, the problem, the remedy.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum BackupError {
    #[error("{}", match &.0[..] {
        [] => "the cluster knows no repository: start a worker, which tells it of its own \
               (`ballast-backup run`, docs/guide/backups.md)".to_owned(),
        all => format!("say which repository: {}", all.join(", ")),
    })]
    WhichRepository(Vec<String>),
    #[error(
        "name the repository and the volume, as in offsite/db@latest: see `ballastctl backup list`"
    )]
    NameIncomplete,
    #[error(
        "no worker for the repository {0} is connected to this node: start `ballast-backup run` \
         with this node among its endpoints, or see its log"
    )]
    NoWorker(String),
    #[error("the worker has not read the repository {0} in time: see its log, and the store")]
    NoAnswer(String),
    #[error("so many questions wait for workers that this one was not put: ask again")]
    TooManyQuestions,
    #[error("repository {0}: {1}")]
    Store(String, String),
    #[error("{0}")]
    Unknown(String),
    #[error(
        "this cluster has not made the backups of {0:?}, and another may still need them: delete \
         them there, or give --force"
    )]
    Foreign(String),
    #[error("the backup needs a volume of at least {}: leave the size out", show_size(*least))]
    TooSmall { least: u64 },
    #[error(
        "job {job} is asked for, but its volume has no quorum of replicas and is not cut yet, so \
         later writes may be in the backup: check the volume's nodes"
    )]
    NotCut { job: u64 },
    #[error(
        "the snapshot is older than the volume's last backup there, so its changes are not known: \
         back it up with --new-series, or back up a clone of it"
    )]
    OlderThanLast,
    #[error("{0:?} has no backup that is whole: see `ballastctl backup list`")]
    NoneStored(String),
    #[error(
        "the backups are of an encrypted volume, and {0:?} is not: encrypt it with `ballastctl \
         volume rekey`, or give --plain"
    )]
    WouldBePlain(String),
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
    NotFinal { volume: String, is_demoted: bool },
    #[error(
        "another volume has made backups since {0:?} was demoted: have this one take them by \
         `ballastctl volume follow`, and then promote it"
    )]
    MovedOn(String),
    #[error(
        "the standby has backup {has}, and the newest whole one in the repository is {newest}. It \
         waits for a newer one; `ballastctl volume follow {volume} {series}` lets it go back"
    )]
    Older { volume: String, series: String, has: u32, newest: u32 },
    #[error("volume {0:?} is open for writing {1}: stop that client first")]
    InUse(String, String),
    #[error(
        "the backups of {series:?} were never those of volume {volume:?}, and would replace all \
         that it holds: check both names, or give --replace"
    )]
    Unrelated { volume: String, series: String },
    #[error("this node has not heard of the job yet")]
    NotHeard,
    #[error(
        "the worker's call is damaged, is not for its job, or has more than {JOB_CALL_BLOCKS_MAX} blocks"
    )]
    Garbled,
    #[error("volume {0:?} can't be {1} now ({2}): see `ballastctl status`")]
    Io(String, &'static str, IoError),
}
