//! Why an administrator's request was not carried out.

use ballast_block::{KeyId, Level, NodeId, SnapshotId};
use ballast_cluster::health::{AbandonError, Shortfall};
use ballast_cluster::{Error, InTheWay};
use ballast_volume::limits::HOLD_MS_MAX;
use thiserror::Error;

use super::backups::BackupError;
use crate::groups::LeaseError;

/// Why an administrator's request was not carried out.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum AdminError {
    /// The cluster refused it.
    #[error(transparent)]
    Refused(#[from] Error),
    /// See [`BackupError`].
    #[error(transparent)]
    Backup(#[from] BackupError),
    /// The nodes' reports speak against abandoning a pool. Nothing was proposed.
    #[error(transparent)]
    PoolKept(#[from] AbandonError),
    /// A group needs a node that is to stop.
    #[error(
        "maintenance is not granted, because {0}: see `ballastctl node ok-to-stop`, or accept the \
         outage with --force"
    )]
    Needed(Shortfall),
    /// A node has not confirmed that it goes on without its damaged last writes.
    #[error("{node} may still wait ({why}): see `ballastctl status`, and ask again")]
    LossNotAccepted {
        node: NodeId,
        /// What has happened.
        why: String,
    },
    /// There is no such volume.
    #[error("there is no volume {0:?}: see the list of volumes")]
    VolumeUnknown(String),
    /// There is no such snapshot.
    #[error("there is no snapshot {0:?}: see `ballastctl snapshot list`")]
    SnapshotUnknown(String),
    /// The snapshot was asked for, and is cut as soon as its volume's group can.
    #[error(
        "snapshot {0:?} is not cut yet, because its volume has no quorum of replicas: check the \
         volume's nodes, then ask again"
    )]
    SnapshotNotReady(String),
    /// No attempt gave a group that is one cut.
    #[error(
        "snapshot group {group:?} was not taken in {attempts} attempts, because volume {volume:?} \
         changed its leader, or was not cut within the {HOLD_MS_MAX} ms for which hosts may wait: \
         see `ballastctl status`, and ask again"
    )]
    NotHeld {
        group: String,
        /// The first volume that failed the last attempt.
        volume: String,
        /// How many there were.
        attempts: u32,
    },
    /// A volume has neither that snapshot nor its bookmark.
    #[error(
        "volume {volume:?} does not know what has changed since snapshot {since}: that is another \
         volume's, was deleted too long ago, or was taken around a recovery; copy everything"
    )]
    BookmarkUnknown {
        volume: String,
        /// The older snapshot.
        since: SnapshotId,
    },
    /// Changes were asked for since a later snapshot.
    #[error("snapshot {0} is the newer of the two: changes are listed since the older one")]
    SinceIsNewer(SnapshotId),
    /// The clone was asked for, and begins with what its source holds when that is cut.
    #[error(
        "clone {0:?} is asked for, but its source has no quorum of replicas and is not cut yet, so \
         later writes may be in it: check the source's nodes, then ask again, or delete the clone"
    )]
    CloneNotCut(String),
    /// A host without a lease writes to a volume that is to be rolled back.
    #[error(
        "volume {volume:?} is open for writing {connection}: stop that client first, or end its \
         session with `--force`"
    )]
    InUse {
        volume: String,
        /// The host and the node that serves it, in words.
        connection: String,
    },
    /// A host without a lease writes to a volume that is to be deleted.
    #[error(
        "volume {volume:?} is open for writing {connection}: stop that client first, or fence it \
         with `ballastctl volume attach` and `volume detach`"
    )]
    DeletedInUse {
        volume: String,
        /// The host and the node that serves it, in words.
        connection: String,
    },
    /// There is no such node.
    #[error("there is no {0}: see the list of nodes")]
    NodeUnknown(NodeId),
    #[error(transparent)]
    NoQuorum(#[from] crate::cluster_group::ProposeClusterError),
    /// The cluster can't hold more volumes or snapshots.
    #[error(
        "the cluster has {volumes} volumes and {snapshots} snapshots, and its state {bytes} bytes: \
         from {limit} on it takes no more volumes, snapshots or leases of snapshots; delete some, \
         enlarge the smallest of the nodes' first pools (docs/reference/api.md), or make a \
         second cluster"
    )]
    StateFull {
        /// How many there are.
        volumes: usize,
        /// How many snapshots there are.
        snapshots: usize,
        /// Length of the state.
        bytes: usize,
        limit: usize,
    },
    /// The volume was created, but is not usable yet.
    #[error("volume {0:?} is created but has no quorum of replicas yet; check its nodes")]
    NotReady(String),
    /// This node's copy of the cluster state lags behind.
    #[error(
        "this node has not heard yet what was decided about volume {0:?}: ask again, here or at \
         another node"
    )]
    NotHeard(String),
    /// The volume's group did not commit the cluster group's decision. The decision stands, and a
    /// retry completes it.
    #[error(transparent)]
    NotTaken(#[from] LeaseError),
    /// The lease was granted but ended before the reply: another host took it, or it was released.
    #[error(
        "lease of volume {volume:?} was granted to host {host:?} and taken away at once: see the \
             volume's leases"
    )]
    LeaseGone {
        volume: String,
        /// The host that asked for the lease.
        host: String,
    },
    /// A node would not understand what the others write, or its administrator holds it back.
    #[error("the cluster can't rise to feature {to}: {}", list(in_the_way))]
    LevelHeld {
        to: Level,
        /// Each node in the way, and why.
        in_the_way: Vec<InTheWay>,
    },
    /// The request needs a higher feature level than the cluster has.
    #[error("{what} need feature {needed}, and the cluster is at {level}: {}", remedy(in_the_way))]
    LevelTooLow {
        /// What was asked for, in the plural.
        what: &'static str,
        /// The level that allows it.
        needed: Level,
        /// The cluster's level.
        level: Level,
        /// What keeps the cluster from rising that far.
        in_the_way: Vec<InTheWay>,
    },
    /// Not every node that answers has the key.
    #[error(
        "the key {key} with the fingerprint {:016x} is missing on {}: give every node that file, \
         which it reads within 10 seconds (`ballastctl key status`)",
        .key.fingerprint,
        .nodes.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
    )]
    KeyMissing {
        key: KeyId,
        /// Those that lack it.
        nodes: Vec<NodeId>,
    },
    /// A file that was to be a copy of a key is none.
    #[error(
        "{0} has not read a key like that file: keep the file, and see `ballastctl key status` for \
         what the nodes have"
    )]
    NoSuchKeyFile(NodeId),
    /// The copy is of another version than the one in use.
    #[error(
        "that file is a copy of {copied}, but {used} with the fingerprint {:016x} is in use: confirm \
         a copy of that, or take a newer version into use with `ballastctl key rewrap {}`",
        .used.fingerprint,
        .used.name
    )]
    KeyNotInUse {
        /// What the file holds.
        copied: KeyId,
        /// What wraps data keys.
        used: KeyId,
    },
    /// A volume has as many data keys as it may have.
    #[error("volume {0:?} takes no further data key: delete the snapshots that keep its old ones")]
    TooManyDataKeys(String),
    /// No replica can be read.
    #[error("no replica of volume {0:?} can be read now: {1}")]
    NotRead(String, String),
    /// The leader can't be moved there.
    #[error("leader of {volume:?} can't move to {node}: {reason}")]
    CantMove {
        volume: String,
        /// Where to.
        node: NodeId,
        /// Why not.
        reason: String,
    },
}

fn remedy(in_the_way: &[InTheWay]) -> String {
    match in_the_way {
        [] => {
            "run `ballastctl cluster level --raise`, after which no node can go back to an older \
               program"
                .to_owned()
        }
        _ => format!("{}; then run `ballastctl cluster level --raise`", list(in_the_way)),
    }
}

pub(super) fn list(in_the_way: &[InTheWay]) -> String {
    in_the_way.iter().map(ToString::to_string).collect::<Vec<_>>().join("; ")
}
