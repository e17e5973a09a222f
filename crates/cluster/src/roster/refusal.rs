//! Why a node may not join, stop or leave.

use ballast_block::NodeId;
use thiserror::Error;

use crate::error::RefusalCode;

/// Why a change of the roster was refused: the thing, the problem, the remedy.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum RosterRefusal {
    #[error(
        "the cluster has a node {name} with a pool, which this machine lacks. If it is that node, \
         attach or mount its disk, or if that is gone for good run `ballastctl pool replace --node \
         {name}`. If it is another machine, give it its own --name"
    )]
    HasPool { name: String },
    #[error("{name} has pools of node {owner}: start it with --name {owner}, or take them out")]
    PoolsOfOther { name: String, owner: String },
    #[error(
        "node {} was removed from the cluster, and its pools never serve again: stop it. With \
         empty disks and a file with `join`, the machine can be a new node (docs/guide/nodes.md)",
        node.0
    )]
    Removed { node: NodeId },
    #[error("node {name} has no other pool that could serve without its first one")]
    NoFurtherPool { name: String },
    #[error("node {name} is being removed: `ballastctl status` says what that waits for")]
    Leaving { name: String },
    #[error("node {name} can't be removed: no other node with a pool would stay; add one first")]
    LastNode { name: String },
    #[error(
        "node {name} can't be removed while it has replicas ({count}), such as that of volume \
         {volume}: run `ballastctl node drain {name} --wait`. If it is gone for good, add --dead"
    )]
    HasReplicas { name: String, count: usize, volume: String },
    #[error(
        "node {name} can't be removed: no other node could take its replica of volume {volume}. Add \
         a node first, or uncordon one, with a disk of the volume's class that is not retired; \
         for a new machine of the same name, use `ballastctl pool replace` instead"
    )]
    NoSuccessor { name: String, volume: String },
    #[error(
        "node {name} can't be removed: the new volume {volume} never becomes ready without it. \
         Run `ballastctl volume delete {volume}` first, and create it again; for a clone, see \
         `creation-waits` in docs/guide/trouble.md before that"
    )]
    CreationNeedsIt { name: String, volume: String },
    #[error(
        "nodes {name} and {other} are not of one zone or rack: take them into maintenance one after \
         the other"
    )]
    TwoDomains { name: String, other: String },
    #[error(
        "node {name} may not stop while {other} is in maintenance: restart that one, or run \
         `ballastctl node maintenance {other} --end`"
    )]
    OtherInMaintenance { name: String, other: String },
    #[error("the cluster has changed since the stop was checked: ask again")]
    StopOutdated,
    #[error("the cluster has given the id {} to a machine that joins: list this one under another", node.0)]
    IdTaken { node: NodeId },
    #[error("a node has the highest possible id, so none can be given out: list new nodes instead")]
    NoIdLeft,
    #[error(
        "volume {volume:?} needs {wanted} nodes, and {serving} are neither cordoned nor leaving: \
         see `ballastctl node list`, and `ballastctl node uncordon`"
    )]
    TooFewServing { volume: String, wanted: u32, serving: u32 },
}

impl RosterRefusal {
    pub(crate) fn code(&self) -> RefusalCode {
        match self {
            Self::OtherInMaintenance { .. } | Self::StopOutdated => RefusalCode::Aborted,
            _ => RefusalCode::FailedPrecondition,
        }
    }
}
