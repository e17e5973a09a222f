//! Which replicas should move next (docs/internals/membership.md).
//!
//! The plan is a pure function of the cluster state and the nodes' reports, so there is nothing to
//! resume after a restart, and a dry run is the same call. The planner only starts and cancels
//! ordinary membership changes, which the state machine validates again: a bad plan wastes work but
//! cannot lose data.

mod balancing;
mod board;
pub mod changes;
mod goals;
mod leaving;
pub mod voters;

use std::time::Duration;

use ballast_block::show::show_seconds;
use ballast_block::{NodeShard, VolumeId};

use self::board::Board;
use crate::error::Error;
use crate::health::Observation;
use crate::machine::Command;
use crate::model::{ClusterState, Motive, Obstacle, Pool};

/// Volumes that the cluster verifies at a time before it drops their replicas. Each keeps the disks
/// of all its replicas busy, and takes no other change meanwhile.
pub const VERIFICATIONS_MAX: usize = 4;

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
        Self { repair: Some(Duration::from_mins(30)), spread: Some(Duration::from_hours(1)) }
    }
}

impl Patience {
    /// For a pool that is known to have failed, and so is less likely to return.
    pub fn failed_pool(&self) -> Option<Duration> {
        self.repair.map(|repair| repair / 3)
    }

    /// Before space is balanced. A new node is often added because pools are nearly full.
    pub fn balance(&self) -> Option<Duration> {
        self.spread.map(|spread| spread / 6)
    }

    /// For a silent node where a mistake is cheap, such as the one that a replica moves to.
    fn brief(&self) -> Duration {
        self.repair.unwrap_or(Duration::MAX).min(Duration::from_mins(5))
    }
}

/// A change that is open or planned. The volume's clones on `from` are part of it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Move {
    pub volume: VolumeId,
    /// The shard that loses a replica.
    pub from: Option<NodeShard>,
    /// The shard that gets one, if there is any.
    pub to: Option<NodeShard>,
    pub motive: Motive,
    /// About how much it copies.
    pub bytes: u64,
    pub turn: Turn,
}

impl Move {
    /// The shards that it takes a replica off, and those that an open change brings one to.
    pub fn places<'a>(&self, state: &'a ClusterState) -> impl Iterator<Item = NodeShard> + 'a {
        let change = state.volume(self.volume).and_then(|volume| volume.part.change());
        let replicas = change.into_iter().flat_map(|change| change.add.iter().chain(&change.drop));
        self.from.into_iter().chain(replicas.map(|id| state.place_of(&state.replicas[id])))
    }

    /// Whether that pool's shard is among them.
    pub fn concerns(&self, state: &ClusterState, pool: &Pool) -> bool {
        self.places(state).any(|place| place == pool.place())
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(clippy::large_enum_variant, reason = "a plan lives for one round")]
pub enum Turn {
    /// Its change is open.
    Runs,
    /// This command begins it, or cancels it if it is open.
    Due(Command),
    /// Other moves come first.
    Queued,
    /// The change is open, in `Stage::Verifying`.
    Verifying,
    /// The move drops replicas, and the cluster's feature level lacks `Stage::Verifying`. The
    /// caller verifies the volume, and then begins the change.
    AfterVerifying,
    /// It does not begin yet.
    Held(Hold),
}

impl Turn {
    /// Whether it runs or is about to. What may take any time holds no other move up.
    pub fn is_near(&self) -> bool {
        !matches!(self, Self::Held(_) | Self::Verifying | Self::AfterVerifying)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Hold {
    #[error("starts in {}, if still needed", show_seconds(.0.as_secs()))]
    Early(Duration),
    #[error("the planner is paused: run `ballastctl plan resume`")]
    Paused,
    #[error(
        "so many nodes are unreachable that the network may be at fault: start the nodes, or \
         remove them with `ballastctl node remove --dead`"
    )]
    ManySilent,
    #[error("the volume is not in service: see `ballastctl status`")]
    NoLeader,
    #[error(
        "the replica has diverged: export any data you need from it, then move it with \
         `ballastctl volume move`"
    )]
    Diverged,
    #[error(
        "the only replica of the volume or of a clone is on a failing disk, and a move loses any \
         unreadable blocks: save a copy (docs/guide/last-copy.md), then run `ballastctl pool \
         retire`"
    )]
    LastCopy,
    /// No pool can take the replica. `holders` are the nodes of the volume's other replicas, and
    /// `obstacles` has the cause for each remaining node. With `may_stay`, the replica's own node
    /// accepts replicas, so another disk there would do. `down` names the replica's own node if
    /// that node would accept replicas but is unreachable.
    #[error("no target node: {}", why_no_target(holders, obstacles, *may_stay, down.as_deref()))]
    NoPlace {
        holders: Vec<String>,
        obstacles: Vec<(String, Obstacle)>,
        may_stay: bool,
        down: Option<String>,
    },
    #[error(
        "no replica is dropped until all are in sync and can be verified: start the nodes that \
         are down"
    )]
    NotInSync,
    #[error(
        "no replica is dropped while replicas differ or are damaged: see `ballastctl volume \
         verify`"
    )]
    NotSound,
    #[error("no replica is dropped until the next attempt, because {0}")]
    NotVerified(String),
    #[error(transparent)]
    Refused(Error),
}

/// How many nodes the message of [`Hold::NoPlace`] gives a cause for.
const OBSTACLES_SHOWN: usize = 3;

fn why_no_target(
    holders: &[String],
    obstacles: &[(String, Obstacle)],
    may_stay: bool,
    down: Option<&str>,
) -> String {
    let or_else = match down {
        Some(node) => format!(", or start {node}, which is down"),
        None if may_stay => ", or add a disk to the replica's node".to_owned(),
        None => String::new(),
    };
    if obstacles.is_empty() {
        let cause = match holders {
            [] => "no other node has a pool".to_owned(),
            [only] => format!("{only} already holds a replica of this volume"),
            [rest @ .., last] => {
                format!("{} and {last} already hold a replica of this volume", rest.join(", "))
            }
        };
        return format!("{cause}. Add a node{or_else}");
    }
    let shown = obstacles.iter().take(OBSTACLES_SHOWN);
    let mut parts = Vec::from_iter(shown.map(|(node, obstacle)| format!("{node} {obstacle}")));
    if obstacles.len() > OBSTACLES_SHOWN {
        parts.push(format!("and {} more", obstacles.len() - OBSTACLES_SHOWN));
    }
    format!("{}. Alternatively, add a node{or_else}", parts.join("; "))
}

/// The open changes, and then the planned ones, the most urgent first.
pub fn plan(seen: &Observation, patience: Patience) -> Vec<Move> {
    plan_planted(seen, patience, false)
}

/// [`plan`], where the simulator may have planted a bug: with `overshoots`, balancing may leave the
/// new pool fuller than the old one.
pub fn plan_planted(seen: &Observation, patience: Patience, overshoots: bool) -> Vec<Move> {
    let mut board = Board::new(seen, patience);
    leaving::open_changes(&mut board);
    leaving::repairs(&mut board);
    leaving::drains(&mut board);
    goals::all(&mut board);
    balancing::spread(&mut board);
    balancing::balance(&mut board, overshoots);
    board.into_moves()
}
