//! Which replicas should move next (docs/decisions/0029-planner.md).
//!
//! A pure function of the state and the reports, so nothing has to be resumed, and a dry run is the
//! same call. It only begins and cancels ordinary changes, which apply checks again: a bad plan
//! wastes work, and loses no data.

mod balancing;
mod board;
mod leaving;

use std::time::Duration;

use ballast_block::show::show_seconds;
use ballast_block::{Feature, NodeId, ShardId, VolumeId};
use thiserror::Error;

use self::board::Board;
use crate::changes::Motive;
use crate::health::Observation;
use crate::limits::MOVE_POOL_PERCENT_MAX;
use crate::{ClusterState, Command, Pool, Refusal};

/// How long the planner waits before it acts unasked. `None` means for ever.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Patience {
    /// For a silent node. It outlasts a reboot with a firmware update.
    pub repair: Option<Duration>,
    /// After the last new node or label, because those often come one by one.
    pub spread: Option<Duration>,
}

impl Default for Patience {
    fn default() -> Self {
        Self { repair: Some(Duration::from_secs(1800)), spread: Some(Duration::from_secs(3600)) }
    }
}

impl Patience {
    /// For a pool that is known to have failed, and so is less likely to return.
    pub fn failed_pool(&self) -> Option<Duration> {
        self.repair.map(|it| it / 3)
    }

    /// Before space is balanced. A new node is often added because pools are nearly full.
    pub fn balance(&self) -> Option<Duration> {
        self.spread.map(|it| it / 6)
    }

    /// For a silent node where a mistake is cheap, such as the one that a replica moves to.
    fn brief(&self) -> Duration {
        self.repair.unwrap_or(Duration::MAX).min(Duration::from_secs(300))
    }
}

/// A change that is open or planned. The volume's clones on `from` are part of it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Move {
    /// The volume.
    pub volume: VolumeId,
    /// The node that loses a replica.
    pub from: Option<NodeId>,
    /// The node that gets one, if there is any.
    pub to: Option<NodeId>,
    /// Why.
    pub motive: Motive,
    /// About how much it copies.
    pub bytes: u64,
    /// What becomes of it now.
    pub turn: Turn,
}

impl Move {
    /// Whether it takes a replica off `node`, or brings one there. An open change may have several.
    pub fn concerns(&self, state: &ClusterState, node: NodeId) -> bool {
        let change = state.volume(self.volume).and_then(|it| it.change());
        let mut replicas = change.into_iter().flat_map(|it| it.add.iter().chain(&it.drop));
        self.from == Some(node) || replicas.any(|id| state.replicas[id].node == node)
    }

    /// The same for one pool.
    pub fn concerns_pool(&self, state: &ClusterState, pool: &Pool) -> bool {
        state.volume(self.volume).is_some_and(|it| it.shard == pool.shard)
            && self.concerns(state, pool.node)
    }
}

/// What becomes of a move now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Turn {
    /// Its change is open.
    Runs,
    /// This command begins it, or cancels it if it is open.
    Due(Command),
    /// Other moves come first.
    Queued,
    /// It does not begin yet.
    Held(Hold),
}

/// Why a move does not begin.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[allow(missing_docs, reason = "the messages say it")]
pub enum Hold {
    #[error("begins in {}, if it is still needed then", show_seconds(.0.as_secs()))]
    Early(Duration),
    #[error("the planner is paused: `ballastctl plan resume`")]
    Paused,
    #[error(
        "so many nodes are silent that the network may be at fault: start them, or abandon them \
         with `ballastctl node remove --dead`"
    )]
    ManySilent,
    #[error("the volume has no leader, or is still being created: see `ballastctl status`")]
    NoLeader,
    #[error("the replica has diverged: export what you need of it, then move it by hand")]
    Diverged,
    #[error(
        "it, or a clone of it, has its only replica on a failing disk, and a move loses what can't \
         be read: save a copy (docs/guide/last-copy.md), then run `ballastctl pool retire`"
    )]
    LastCopy,
    #[error(
        "no node is left that lacks the volume, answers, has a usable disk of its class, and stays \
         under {MOVE_POOL_PERCENT_MAX}% with it: add a node, start or uncordon one, or free space"
    )]
    NoPlace,
    #[error(transparent)]
    Refused(Refusal),
}

/// The open changes of a shard's volumes, and then the planned ones, the most urgent first.
pub fn plan(seen: &Observation, shard: ShardId, patience: Patience) -> Vec<Move> {
    let reports = seen.reports().get(&shard).filter(|_| seen.state.level().has(Feature::Upkeep));
    let Some(reports) = reports else { return Vec::new() };
    let mut board = Board::new(seen, shard, reports, patience);
    leaving::open_changes(&mut board);
    leaving::repairs(&mut board);
    leaving::drains(&mut board);
    balancing::spread(&mut board);
    balancing::balance(&mut board);
    board.into_moves()
}
