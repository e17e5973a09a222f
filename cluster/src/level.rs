//! The cluster's feature level: when it may rise, and which commands and pools it refuses.
//!
//! A log entry raises the level, so all members must decide alike. They use only the pools' starts,
//! which every version keeps in its state. The levels that nodes support are checked beforehand
//! ([`ClusterState::next_level`]) and are not part of the state, because members on an older
//! version would drop them.

use std::collections::BTreeMap;

use ballast_block::{Level, NodeId, PoolId};
use thiserror::Error;

use crate::command::{Command, NodeBooted, PoolStart};
use crate::error::Refusal;
use crate::state::{ClusterState, Outcome};
use crate::view::{Pool, PoolState};

/// What a node reports before the level is raised.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeLevel {
    /// The highest level that its version knows.
    pub known: Level,
    /// The highest that its configuration lets the cluster rise to.
    pub level_max: Level,
    /// How long its process has run, in milliseconds.
    pub running_ms: u64,
    /// The starts of its pools.
    pub starts: BTreeMap<PoolId, PoolStart>,
}

impl NodeLevel {
    /// The report assumed for a node whose version predates levels and can't send one.
    pub fn of_old_program() -> Self {
        let (known, level_max) = (Level::FIRST, Level::FIRST);
        Self { known, level_max, running_ms: 0, starts: BTreeMap::new() }
    }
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
    #[error("pool {1} of {0} does not serve: see to its disk, or give it up")]
    PoolAway(NodeId, PoolId),
}

impl ClusterState {
    /// The level that all nodes understand. Newer formats are neither written nor sent.
    pub fn level(&self) -> Level {
        self.level
    }

    /// The level that the cluster can rise to next, and what blocks that. `said` has the report of
    /// every node, or `None` for a node that does not answer.
    pub fn next_level(&self, said: &BTreeMap<NodeId, Option<NodeLevel>>) -> (Level, Vec<InTheWay>) {
        let highest = |node: &NodeLevel| node.known.min(node.level_max);
        let common = said.values().flatten().map(highest).min().unwrap_or(Level::FIRST);
        let next = common.max(Level(self.level.0 + 1));
        let mut in_the_way = Vec::new();
        for (&node, said) in said {
            let Some(said) = said else {
                in_the_way.push(InTheWay::Silent(node));
                continue;
            };
            if said.known < next {
                in_the_way.push(InTheWay::OldProgram(node, said.known));
                continue;
            }
            if said.level_max < next {
                in_the_way.push(InTheWay::Configured(node, said.level_max));
            }
            let away = self.pools_on(node).filter(|pool| !is_started(pool, &said.starts));
            in_the_way.extend(away.map(|pool| InTheWay::PoolAway(node, pool.id)));
        }
        (next, in_the_way)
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
        self.level = to;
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
    let newest = PoolStart { boot_counter: pool.boot_counter, incarnation: pool.incarnation };
    pool.state == PoolState::Lost || starts.get(&pool.id) == Some(&newest)
}
