//! Why a change of a volume's replicas was refused.

use ballast_block::show::show_size;
use ballast_block::{DiskClass, PoolId};
use thiserror::Error;

use crate::error::RefusalCode;
use crate::limits::MOVE_POOL_PERCENT_MAX;

/// Why a change of replicas was refused: the thing, the problem, the remedy.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum ChangeRefusal {
    #[error("the replicas of volume {volume:?} have changed since the request was made: ask again")]
    MovedOn { volume: String },
    #[error(
        "the replicas of volume {volume:?} are changing already: wait until that is done \
         (`ballastctl volume show`), or end it with `ballastctl volume move --cancel`"
    )]
    Busy { volume: String },
    #[error(
        "most replicas of volume {volume:?} are lost, so it can't decide on others: recover it \
         first (docs/guide/recover.md)"
    )]
    NoMajority { volume: String },
    #[error("volume {volume:?} has no replica on {node}: `ballastctl volume show` lists them")]
    NoReplicaThere { volume: String, node: String },
    #[error("volume {volume:?} {}: {}", shortage(*wanted, *found), reasons(obstacles))]
    NoPlace { volume: String, wanted: usize, found: usize, obstacles: Vec<(String, Obstacle)> },
    #[error(
        "clone {volume:?} can't have more replicas than its source now: {}; or make it with {has}, \
         and add the others later (`ballastctl volume set --replicas`)",
        reasons(obstacles)
    )]
    NoPlaceForClone { volume: String, has: u32, obstacles: Vec<(String, Obstacle)> },
    #[error(
        "volume {volume:?} can't be reduced to {count} while {in_sync} of its replicas are in \
         sync: see `ballastctl status`, and ask again when it is repaired"
    )]
    TooFewInSync { volume: String, count: u32, in_sync: usize },
    #[error(
        "volume {volume:?} can't be reduced to {count}: the {has} replicas of its clone {clone:?} \
         each read from one of its own; reduce or flatten the clone first, or purge it if it is in \
         the trash"
    )]
    CloneIsWider { volume: String, count: u32, clone: String, has: u32 },
    #[error(
        "the clone {clone:?} would have to move with volume {volume:?}, and most of its replicas \
         don't answer: start their nodes, or abandon their pools (`ballastctl pool replace`), or \
         delete the clone"
    )]
    CloneIsDown { volume: String, clone: String },
    #[error(
        "the clones of volume {volume:?} would have to move to its remaining replicas, and {node} \
         {obstacle}, or flatten the clones"
    )]
    NoRoomForClones { volume: String, node: String, obstacle: Obstacle },
    #[error(
        "volume {volume:?} is switching to its new replicas, which takes a moment if it has a \
         leader: see `ballastctl volume show`, and change them back afterwards"
    )]
    Switching { volume: String },
    #[error(
        "the move of volume {volume:?} can't be cancelled, because clones read from its new \
         replica already: let it end and move it back; if the new pool is full, free space there or \
         delete clones; if it is dead, abandon it (`ballastctl pool replace`)"
    )]
    ClonesHaveMoved { volume: String },
    #[error(
        "volume {volume:?} moves because its source {leads:?} leaves that node: let both end, and \
         move the source back"
    )]
    Follows { volume: String, leads: String },
    #[error(
        "volume {volume:?} is still getting the replicas that it was created with: wait for that, \
         or delete it"
    )]
    Widening { volume: String },
    #[error(
        "pool {pool} can't be abandoned while volume {volume:?} is switching to other replicas: ask \
         again in a moment; if the volume has no leader, bring back its nodes, or take the loss by \
         force (docs/guide/recover.md)"
    )]
    PoolIsSwitching { pool: PoolId, volume: String },
}

/// Why a node can't take a new replica of a volume.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum Obstacle {
    #[error("has a replica of it already (`--to-pool` moves one within its node)")]
    HasReplica,
    #[error("has yet to delete an earlier replica of it, which it does as soon as it runs")]
    StillRemoving,
    #[error("has no working pool for it (`ballastctl pool list`)")]
    NoPool,
    #[error("has as many replicas in that pool as the pool can hold")]
    Crowded,
    #[error("is cordoned, draining or leaving (`ballastctl node list`)")]
    Cordoned,
    #[error("has a disk there that is not of the volume's class, {0} (`ballastctl pool list`)")]
    OtherClass(DiskClass),
    #[error("has a disk there that is failing or retired (`ballastctl pool list`)")]
    Retired,
    #[error("is in maintenance")]
    InMaintenance,
    #[error("has no replica of its source {0:?}")]
    NoBase(String),
    #[error("does not answer, so start it first")]
    Absent,
    #[error(
        "has room for {} of the {} before its pool is {MOVE_POOL_PERCENT_MAX}% full, so free space \
         there first",
        show_size(*room_bytes),
        show_size(*needs_bytes)
    )]
    NoRoom { needs_bytes: u64, room_bytes: u64 },
}

impl ChangeRefusal {
    pub(crate) fn code(&self) -> RefusalCode {
        let is_full =
            |obstacle: &Obstacle| matches!(obstacle, Obstacle::NoRoom { .. } | Obstacle::Crowded);
        match self {
            Self::MovedOn { .. } => RefusalCode::Aborted,
            Self::NoRoomForClones { .. } => RefusalCode::ResourceExhausted,
            Self::NoPlace { obstacles, .. } | Self::NoPlaceForClone { obstacles, .. }
                if obstacles.iter().any(|(_, obstacle)| is_full(obstacle)) =>
            {
                RefusalCode::ResourceExhausted
            }
            _ => RefusalCode::FailedPrecondition,
        }
    }

    /// Whether the same change of the volume's source would make way for it.
    pub fn needs_source(&self) -> bool {
        matches!(self, Self::NoPlace { obstacles, .. } if lacks_base(obstacles))
    }
}

fn lacks_base(obstacles: &[(String, Obstacle)]) -> bool {
    obstacles.iter().any(|(_, obstacle)| matches!(obstacle, Obstacle::NoBase(_)))
}

fn shortage(wanted: usize, found: usize) -> String {
    match wanted {
        1 => "has no place for a new replica".to_owned(),
        _ => format!("needs {wanted} more nodes, and {found} can take a replica"),
    }
}

fn reasons(obstacles: &[(String, Obstacle)]) -> String {
    let mut parts: Vec<String> =
        obstacles.iter().map(|(node, obstacle)| format!("{node} {obstacle}")).collect();
    if parts.is_empty() {
        parts.push(
            "every other node has one already; keep fewer replicas, or add nodes \
             (docs/guide/nodes.md)"
                .to_owned(),
        );
    }
    if lacks_base(obstacles) {
        let remedy = "add `--with-source` to change the source too, or flatten the clone first";
        parts.push(remedy.to_owned());
    }
    parts.join("; ")
}
