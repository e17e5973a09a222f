//! The cluster's feature level: when it may rise, and which commands and pools it refuses.
//!
//! A log entry raises the level, so all members must decide alike. They use only the pools' starts,
//! which every version keeps in its state. The levels that nodes support are checked beforehand
//! ([`ClusterState::plan_rise`]) and are not part of the state, because members on an older
//! version would drop them.

use std::collections::{BTreeMap, BTreeSet};

use ballast_block::{Feature, Level, NodeId, PoolId};
use thiserror::Error;

use crate::command::{Command, NodeBooted, PoolStart};
use crate::error::Refusal;
use crate::keys::erasures;
use crate::records::{Pool, PoolState, VolumePhase};
use crate::state::{ClusterState, Outcome};

/// What a node reports before the level is raised.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeLevel {
    /// The highest level that its version knows.
    pub known: Level,
    /// The highest that its configuration lets the cluster rise to.
    pub level_max: Level,
    /// How long its process has run, in milliseconds.
    pub running_ms: u64,
    pub starts: BTreeMap<PoolId, PoolStart>,
}

/// The next rise of the level.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rise {
    /// The highest level that all answering nodes allow, and at least the next one.
    pub to: Level,
    /// What blocks the rise.
    pub in_the_way: Vec<InTheWay>,
    /// The starts to propose with [`Command::RaiseLevel`].
    pub starts: BTreeMap<PoolId, PoolStart>,
}

/// What keeps the level from rising.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum InTheWay {
    /// The node does not answer, so its version is unknown.
    #[error("{0} does not answer: start it")]
    Silent(NodeId),
    /// The node's version is too old and would halt.
    #[error("{0} runs a program that knows {1}: update it")]
    OldProgram(NodeId, Level),
    /// The node's configuration caps the level, to keep a downgrade possible.
    #[error("{0} allows {1} at most: see `level_max` in its configuration")]
    Configured(NodeId, Level),
    /// The node's process has not opened the pool, or another process has.
    #[error("pool {1} of {0} does not serve: check its disk")]
    PoolAway(NodeId, PoolId),
    /// The node has opened the pool, and the cluster has not recorded that start.
    #[error("the start of pool {1} of {0} is not confirmed yet: most nodes must run for that")]
    StartUnconfirmed(NodeId, PoolId),
}

impl ClusterState {
    /// The level that all nodes understand. Newer formats are neither written nor sent.
    pub fn level(&self) -> Level {
        self.level
    }

    /// Plans the next rise. `said` has the report of every node, or `None` for a node that does not
    /// answer. The rise does not wait for the pools of the nodes in `without`. Below
    /// [`Level::OLDEST`] nothing is served meanwhile, so it waits only for pools with replicas. A
    /// pool that is passed over is raised when it returns, and an old program is refused then.
    pub fn plan_rise(
        &self,
        said: &BTreeMap<NodeId, Option<NodeLevel>>,
        without: &BTreeSet<NodeId>,
    ) -> Rise {
        let highest = |node: &NodeLevel| node.known.min(node.level_max);
        let common = said.values().flatten().map(highest).min().unwrap_or(Level::FIRST);
        let to = common.max(Level(self.level.0 + 1)).max(Level::OLDEST);
        let serves_nothing = self.level < Level::OLDEST;
        let is_passed_over = |pool: &&Pool| {
            without.contains(&pool.node) || serves_nothing && self.replica_count_of(pool.id) == 0
        };
        let mut starts: BTreeMap<_, _> =
            said.values().flatten().flat_map(|level| level.starts.clone()).collect();
        starts
            .extend(self.pools().filter(is_passed_over).map(|pool| (pool.id, newest_start(pool))));
        let mut in_the_way = Vec::new();
        // A node that the configuration no longer lists is not asked, and still has its pools.
        let nodes =
            BTreeSet::from_iter(said.keys().copied().chain(self.nodes().map(|node| node.id)));
        for node in nodes {
            let mut away = self.pools_on(node).filter(|pool| !is_started(pool, &starts));
            match said.get(&node).and_then(Option::as_ref) {
                None if without.contains(&node) || serves_nothing && away.next().is_none() => {}
                None => in_the_way.push(InTheWay::Silent(node)),
                Some(it) if it.known < to => in_the_way.push(InTheWay::OldProgram(node, it.known)),
                Some(it) => {
                    if it.level_max < to {
                        in_the_way.push(InTheWay::Configured(node, it.level_max));
                    }
                    in_the_way.extend(away.map(|pool| match it.starts.contains_key(&pool.id) {
                        true => InTheWay::StartUnconfirmed(node, pool.id),
                        false => InTheWay::PoolAway(node, pool.id),
                    }));
                }
            }
        }
        Rise { to, in_the_way, starts }
    }

    /// Refuses a command that some node may not understand yet.
    ///
    /// # Errors
    /// [`Refusal::LevelTooLow`].
    pub fn check_level(&self, command: &Command) -> Result<(), Refusal> {
        let raises = matches!(command, Command::RaiseLevel { .. });
        if raises || command.min_reader() <= self.level.reader_version() {
            return Ok(());
        }
        Err(Refusal::LevelTooLow { command: command.name(), level: self.level })
    }

    pub(crate) fn raise_level(
        &mut self,
        to: Level,
        starts: &BTreeMap<PoolId, PoolStart>,
    ) -> Result<Outcome, Refusal> {
        if to <= self.level {
            return Ok(Outcome::done(false));
        }
        if let Some(pool) = self.pools.values().find(|pool| !is_started(pool, starts)) {
            return Err(Refusal::StartedAnew { node: pool.node, pool: pool.id, to });
        }
        if self.generation > 1 && !self.level.has(Feature::History) && to.has(Feature::History) {
            // The log that a recovery lost may have raised the level, and asked for snapshots.
            self.doubt_snapshots();
        }
        let had_erasures = erasures::has_erasures(self);
        self.level = to;
        if !had_erasures {
            erasures::ask_for_all(self);
        }
        crate::replay::note_rise(self);
        if to.has(Feature::OwnWrites) {
            let deleted = self.volumes().filter(|volume| volume.phase == VolumePhase::Deleting);
            for id in deleted.map(|volume| volume.id).collect::<Vec<_>>() {
                self.release_base_of_deleted(id);
            }
        }
        Ok(Outcome::done(true))
    }

    /// Refuses a new pool below the cluster's level: an older version may be serving it, or may do
    /// so later. Known pools were raised before the cluster was.
    pub(crate) fn check_start_level(&self, start: &NodeBooted) -> Result<(), Refusal> {
        if start.level >= self.level {
            return Ok(());
        }
        let (node, pool) = (start.node, start.pool);
        Err(Refusal::StartTooOld { node, pool, known: start.level, level: self.level })
    }
}

/// Whether `starts` has the pool's latest start. True for a lost pool, which never starts again.
fn is_started(pool: &Pool, starts: &BTreeMap<PoolId, PoolStart>) -> bool {
    pool.state == PoolState::Lost || starts.get(&pool.id) == Some(&newest_start(pool))
}

fn newest_start(pool: &Pool) -> PoolStart {
    PoolStart { boot_counter: pool.boot_counter, incarnation: pool.incarnation }
}
