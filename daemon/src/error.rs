use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use ballast_node::error::StartNodeError;
use ballast_node::offline::join::JoinError;
use ballast_node::offline::recover::RecoverError;
use thiserror::Error;

use crate::config::ConfigError;

/// Why `ballastd` ends before its work is done.
#[derive(Debug, Error)]
pub enum DaemonError {
    #[error("{0}")]
    Usage(String),
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error(transparent)]
    StartNode(#[from] StartNodeError),
    /// The pool does not exist. Only an administrator creates pool files, and only once.
    #[error(
        "the pool {0} is not there: find out why its disk is missing. On a new node make it with `ballastd format \
         --config FILE --create SIZE`; where one was before, and is gone for good, run `ballastctl pool replace` on another node \
         first, and add --create SIZE to the command that it prints"
    )]
    PoolMissing(PathBuf),
    /// The disk or file for one further or replacing pool does not exist.
    #[error(
        "{0} is not there: correct its path, or for a new file add --create SIZE to the same command"
    )]
    DiskMissing(PathBuf),
    #[error("{path} is this node's pool, and is never formatted again: {remedy}")]
    OwnPool { path: PathBuf, remedy: String },
    /// `cluster create` went to several nodes at once.
    #[error(
        "this node creates no cluster, because the one at {0} may be doing that, too: if \
         `ballastctl status` finds none in a moment, give the command again, on one node only"
    )]
    CreatedElsewhere(SocketAddr),
    /// `cluster create` went to a node that has had an answer from its cluster.
    #[error(
        "the cluster exists: it has answered this node before, which can only join it. If that \
         cluster is gone for good, restart this node first"
    )]
    ClusterMet,
    /// The client of `cluster create` gave up before anything was formatted.
    #[error("no cluster was created: nobody waits for it any more")]
    CreationGivenUp,
    #[error(
        "{path} is not empty ({holds}); `ballastd format --overwrite-foreign` destroys what it holds"
    )]
    Foreign { path: PathBuf, holds: String },
    #[error(
        "{0} lies in memory, and is not formatted: a restart of this machine would lose writes \
         that were acknowledged as durable. Use a disk, or a file on ext4 or XFS. For a test, set \
         `volatile = true` at the top of the configuration"
    )]
    Volatile(PathBuf),
    #[error("{path} is no pool of this cluster, and is not formatted: {problem}")]
    NotFormatted { path: PathBuf, problem: String },
    #[error("no disk is chosen for {pattern}: {problem}")]
    Unmatched { pattern: PathBuf, problem: String },
    #[error(transparent)]
    Join(#[from] JoinError),
    #[error("{}: {problem}", path.display())]
    Wipe { path: PathBuf, problem: String },
    /// `ballastd check` has found something, and printed it.
    #[error("{0} wrong, see above")]
    Unready(usize),
    #[error(transparent)]
    Recover(#[from] RecoverError),
    /// The node stopped by itself.
    #[error("{0}")]
    NodeEnded(String),
    /// Shard 0 ended, and with it the node.
    #[error(transparent)]
    ShardEnded(#[from] Arc<DaemonError>),
    #[error("can't listen on {address} for {purpose}: {problem}")]
    Listen { purpose: &'static str, address: String, problem: io::Error },
    #[error("can't {action} {path}: {problem}")]
    File { action: &'static str, path: PathBuf, problem: io::Error },
    #[error("can't {action}: {problem}")]
    System { action: &'static str, problem: io::Error },
    /// The development cluster did not come up, or is not what the folder says.
    #[error("{0}")]
    Dev(String),
}

impl DaemonError {
    /// 2 for usage and configuration, 1 for everything that happened later.
    pub fn exit_code(&self) -> u8 {
        if self.is_of_usage() { 2 } else { 1 }
    }

    /// Whether the command line, the configuration or the order of an update is wrong.
    pub fn is_of_usage(&self) -> bool {
        match self {
            DaemonError::Usage(_)
            | DaemonError::Config(_)
            | DaemonError::Recover(RecoverError::Unknown { .. } | RecoverError::Own(_))
            | DaemonError::StartNode(
                StartNodeError::NodeNotListed(_)
                | StartNodeError::ListInvalid(_)
                | StartNodeError::ReleaseSkipped { .. },
            ) => true,
            DaemonError::ShardEnded(error) => error.is_of_usage(),
            _ => false,
        }
    }

    /// For `map_err` on file operations.
    pub fn file(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        let path = path.to_owned();
        move |problem| DaemonError::File { action, path, problem }
    }

    /// For `map_err` on system calls without a file.
    pub fn system(action: &'static str) -> impl FnOnce(io::Error) -> Self {
        move |problem| DaemonError::System { action, problem }
    }
}
