//! How a run ended. Owns only the descriptions; `tests/sim/src/cluster.rs` finds the failures.

use std::fmt;

use ballast_block::NodeId;
use thiserror::Error;

use crate::coverage::Mark;
use crate::oracle::Violation;

/// A run that failed.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum Failure {
    /// A guarantee was broken.
    #[error("{0}")]
    Violated(#[from] Violation),
    /// A step did not finish in time although no fault was active.
    #[error("no progress within {limit_ms} ms of virtual time: {what}")]
    Stuck {
        /// What should have happened.
        what: String,
        /// The time limit.
        limit_ms: u64,
    },
    /// The faults never led to what the run was meant to test.
    #[error("the run did not reach {0:?}")]
    Unreached(Vec<Mark>),
    /// A node found damage on a disk that no fault had damaged.
    #[error("{node} has damage although no disk was harmed: {what}")]
    Damaged {
        node: NodeId,
        /// What it counted.
        what: String,
    },
    /// Guarantee **never-forgets** was violated inside a node, before any host could notice.
    #[error("never-forgets: {0}")]
    Forgets(String),
    /// Guarantee **told-true** was violated: health promised more than the pools hold.
    #[error("told-true: {0}")]
    Untrue(String),
    /// The replicas' snapshots or clones differ, or the count of live blocks is wrong.
    #[error("snapshots and clones: {0}")]
    History(String),
    /// The replicas are not those that were asked for, or a pool has data without an owner.
    #[error("changes of replicas: {0}")]
    Replicas(String),
    /// An export of a last copy is wrong, or running its node has made less recoverable.
    #[error("last copy: {0}")]
    LastCopy(String),
    /// An assertion of the program failed.
    #[error("panic: {0}")]
    Panicked(String),
    /// Guarantee **bounded**.
    #[error("{node} is over a limit: {what}")]
    OverLimit {
        node: NodeId,
        /// Which limit was exceeded, and by how much.
        what: String,
    },
    /// Two replicas at one log position have different contents.
    #[error("volume {volume} at index {applied}: {a} and {b} differ")]
    Diverged {
        /// The volume's index among the cluster's volumes.
        volume: usize,
        /// The log position.
        applied: u64,
        a: NodeId,
        /// The other.
        b: NodeId,
    },
}

/// The result of a run.
#[derive(Clone, Debug)]
pub struct Report {
    pub seed: u64,
    /// Hash of everything that happened.
    pub hash: u64,
    /// How many events there were.
    pub events: u64,
    /// Virtual time in milliseconds.
    pub virtual_ms: u64,
    /// Requests of hosts that were answered.
    pub answered: u64,
    /// Starts of node processes.
    pub starts: u64,
    /// Snapshots and clones that were made.
    pub made: (usize, usize),
    /// The end of the trace.
    pub tail: Vec<String>,
    /// What was wrong.
    pub failure: Option<Failure>,
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { seed, hash, events, virtual_ms, answered, starts, made, .. } = self;
        let (snapshots, clones) = made;
        let verdict = if self.failure.is_none() { "ok" } else { "FAILED" };
        write!(
            f,
            "seed {seed} {verdict} hash {hash:016x} events {events} virtual {virtual_ms} ms \
             answered {answered} starts {starts} snapshots {snapshots} clones {clones}"
        )
    }
}
