//! Why a recovery was refused or failed.

use ballast_raft_store::pool::{CheckpointError, OpenPoolError, PoolFailure};
use thiserror::Error;

use crate::error::StartNodeError;

/// Why a recovery was refused or failed.
#[derive(Debug, Error)]
pub enum RecoverError {
    /// A pool can't be opened for reading.
    #[error("{path}: {problem}")]
    OpenPool {
        path: String,
        /// Why.
        problem: OpenPoolError,
    },
    /// A pool can't be opened for writing.
    #[error(transparent)]
    Start(#[from] StartNodeError),
    /// The node's first pool has no copy of the cluster's state.
    #[error(
        "{0} has no copy of the cluster's state: name the node's pools in their order. If its first pool is \
         lost, only another node can recover the cluster; read volumes out of this pool with \
         `ballast-inspect export`"
    )]
    NoClusterState(String),
    /// The copy of the cluster's state is damaged.
    #[error(
        "the copy of the cluster's state in {path} is damaged ({problem}): recover the cluster on another \
         node that is left, or read volumes out with `ballast-inspect export`"
    )]
    ClusterStateDamaged {
        /// The pool.
        path: String,
        /// What is wrong.
        problem: String,
    },
    /// Not a node or pool of this cluster.
    #[error("{name:?} is no node and no pool of this cluster; its nodes are {nodes}")]
    Unknown {
        /// The name given.
        name: String,
        /// The names of the cluster's nodes.
        nodes: String,
    },
    /// The administrator named this node, or one of its pools, as lost.
    #[error("{0:?} is this node, or a pool of it: name those that are lost for good")]
    Own(String),
    /// The cluster group still has a majority, so replacing the pools online is the safe way.
    #[error(
        "most nodes are left ({left} of {voters} have the cluster's state): start them, then abandon the lost pools with `ballastctl pool replace`, with --force if it has to be. Volumes that have no majority after that \
         are recovered by this command without --lost. If they run and the cluster has no leader, one of them has lost a part \
         of its log: name it with --lost, too (docs/guide/recover.md)"
    )]
    ClusterHasMajority {
        /// Members that are left.
        left: usize,
        /// All voters.
        voters: usize,
    },
    /// The cluster group has lost its majority, but the administrator named nothing as lost.
    #[error(
        "{0} members of the cluster group are on pools that are lost: say with --lost which nodes or pools never come back"
    )]
    NothingNamed(usize),
    /// The only voter has lost entries, which a learner may have applied.
    #[error(
        "this node has lost a part of the cluster's log, and {0} may have more of it. Only one of \
         them can go on: export what you need from the other (docs/guide/last-copy.md), and name \
         that one with --lost"
    )]
    LearnerMayBeAhead(String),
    /// A replica here has applied entries that another survivor has replaced by others.
    #[error(
        "this node's replica of {0:?} has diverged, and can't go on together with the others. \
         Export what you need from this node (docs/guide/last-copy.md), and name it with --lost \
         on the other nodes"
    )]
    Diverged(String),
    /// Another node is running. It may hold data that this recovery would discard.
    #[error(
        "{name} answers at {address}: stop it first. A node that runs is not lost; one that has a new disk \
         is started after this"
    )]
    Answers {
        /// The node.
        name: String,
        /// Where.
        address: String,
    },
    /// The pool failed while it was written.
    #[error("{0}: the recovery is safe to repeat; run the same command again")]
    Write(#[from] PoolFailure),
    /// The pool failed during the final checkpoint.
    #[error("{0}: the recovery is safe to repeat; run the same command again")]
    Checkpoint(#[from] CheckpointError),
}
