use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use ballast_node::error::StartNodeError;
use ballast_node::offline::join::JoinError;
use ballast_node::offline::recover::RecoverError;
use ballast_secure::{CertificateError, TokenError};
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
        "the pool {0} does not exist. Find out why its disk is missing. For a new node or an \
         added pool, create the pool with `ballastd format --config FILE --create SIZE`. If the \
         node had a pool that is permanently lost, run `ballastctl pool replace` on another node \
         first, and add --create SIZE to the command that it prints"
    )]
    PoolMissing(PathBuf),
    /// The disk or file for one further or replacing pool does not exist.
    #[error("{0} does not exist. Correct the path, or add --create SIZE to create a new file")]
    DiskMissing(PathBuf),
    #[error("cannot format {path}, which already is this node's pool: {remedy}")]
    OwnPool { path: PathBuf, remedy: String },
    /// `cluster create` went to several nodes at once.
    #[error(
        "cannot create a cluster: the node at {0} may be creating one at the same time. If \
         `ballastctl status` finds no cluster in a moment, run the command again, on one node \
         only"
    )]
    CreatedElsewhere(SocketAddr),
    /// `cluster create` went to a node that has had an answer from its cluster.
    #[error(
        "cannot create a cluster: an existing cluster has already answered this node, so the node \
         can only join. If that cluster is permanently lost, restart this node first"
    )]
    ClusterMet,
    /// The node has lost its first pool, and its `join` may list only itself.
    #[error(
        "cannot create a cluster: this node has been in one, as the file `peers` beside its \
         configuration shows. To give the node a new disk, see docs/guide/pools.md. If that whole \
         cluster is permanently lost, move the configuration's directory away first"
    )]
    HasPeers,
    /// `join`, `init` or `token` cannot go on.
    #[error("{0}")]
    SetUp(String),
    #[error(transparent)]
    Certificate(#[from] CertificateError),
    #[error(transparent)]
    Token(#[from] TokenError),
    /// The client of `cluster create` gave up before anything was formatted.
    #[error("no cluster was created: the caller stopped waiting")]
    CreationGivenUp,
    #[error(
        "{path} is not empty ({holds}). To destroy its contents, run `ballastd format \
         --overwrite-foreign`"
    )]
    Foreign { path: PathBuf, holds: String },
    #[error(
        "cannot format {0}: it is stored in memory, so a restart of this machine would lose \
         writes that were acknowledged as durable. Use a disk, or a file on ext4 or XFS. For a \
         test, set `volatile = true` at the top of the configuration"
    )]
    Volatile(PathBuf),
    #[error("cannot format {path}, which is not a pool of this cluster: {problem}")]
    NotFormatted { path: PathBuf, problem: String },
    #[error("cannot create {0}: the directory does not exist. Create or mount it")]
    DirectoryMissing(PathBuf),
    #[error("cannot choose a disk for {pattern}: {problem}")]
    Unmatched { pattern: PathBuf, problem: String },
    #[error(transparent)]
    Join(#[from] JoinError),
    #[error("{}: {problem}", path.display())]
    Wipe { path: PathBuf, problem: String },
    /// `ballastd check` has found something, and printed it.
    #[error("{0} of the checks failed, see above")]
    Unready(usize),
    #[error(transparent)]
    Recover(#[from] RecoverError),
    /// The node stopped by itself.
    #[error("{0}")]
    NodeEnded(String),
    /// Shard 0 ended, and with it the node.
    #[error(transparent)]
    ShardEnded(#[from] Arc<DaemonError>),
    #[error("cannot listen on {address} for {purpose}: {problem}")]
    Listen { purpose: &'static str, address: String, problem: io::Error },
    #[error("cannot {action} {path}: {problem}")]
    File { action: &'static str, path: PathBuf, problem: io::Error },
    #[error("cannot {action}: {problem}")]
    System { action: &'static str, problem: io::Error },
    /// The development cluster did not come up, or is not what the folder says.
    #[error("{0}")]
    Dev(String),
}

impl From<tonic::Status> for DaemonError {
    fn from(status: tonic::Status) -> Self {
        Self::SetUp(status.message().to_owned())
    }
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
