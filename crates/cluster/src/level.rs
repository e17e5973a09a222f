//! The cluster's feature level: when it may rise, and which commands and pools it refuses.
//!
//! A log entry raises the level, so all members must decide alike. They use only the pools' starts,
//! which every version keeps in its state. The levels that nodes support are checked beforehand
//! ([`ClusterState::next_level`]) and are not part of the state, because members on an older
//! version would drop them.

use std::collections::BTreeMap;

use ballast_block::{Feature, Level, NodeId, PoolId};
use thiserror::Error;

use crate::command::{Command, NodeBooted, PoolStart};
use crate::error::Refusal;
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
    /// The starts of its pools.
    pub starts: BTreeMap<PoolId, PoolStart>,
    /// No older program can have served its pools.
    pub is_new: bool,
}

/// How far the founding of a cluster has come. A new cluster has no older program to go back to, so
/// its level need not wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Founding {
    /// It may be new, but a node or a pool is not there yet.
    Incomplete,
    /// All nodes are there, and no older program can have served a pool.
    Complete,
    /// Another process has served a pool, perhaps with an older program.
    Over,
}

impl NodeLevel {
    /// The report assumed for a node whose version predates levels and can't send one.
    pub fn of_old_program() -> Self {
        let (known, level_max) = (Level::FIRST, Level::FIRST);
        Self { known, level_max, running_ms: 0, starts: BTreeMap::new(), is_new: false }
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
    #[error("pool {1} of {0} does not serve: check its disk, or abandon the pool")]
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
        (next, self.in_the_way_of(next, said))
    }

    /// What keeps the cluster from rising to the level `next`. See [`Self::next_level`].
    pub fn in_the_way_of(
        &self,
        next: Level,
        said: &BTreeMap<NodeId, Option<NodeLevel>>,
    ) -> Vec<InTheWay> {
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
        in_the_way
    }

    /// Whether the cluster is newly founded. See [`Self::next_level`] for `said`.
    pub fn founding(&self, said: &BTreeMap<NodeId, Option<NodeLevel>>) -> Founding {
        // An old cluster also has only new pools once all of them are replaced.
        let has_replaced = self.nodes().any(|node| node.member.is_some())
            || self.pools().any(|pool| pool.state == PoolState::Lost);
        if has_replaced || said.values().flatten().any(|node| !node.is_new) {
            return Founding::Over;
        }
        let is_there = |node: &NodeLevel| {
            !node.starts.is_empty() && node.starts.keys().all(|pool| self.pools.contains_key(pool))
        };
        match said.values().all(|node| node.as_ref().is_some_and(is_there)) {
            true => Founding::Complete,
            false => Founding::Incomplete,
        }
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
        self.level = to;
        if to.has(Feature::OwnWrites) {
            let deleted = self.volumes().filter(|it| it.phase == VolumePhase::Deleting);
            for id in deleted.map(|it| it.id).collect::<Vec<_>>() {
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
    let newest = PoolStart { boot_counter: pool.boot_counter, incarnation: pool.incarnation };
    pool.state == PoolState::Lost || starts.get(&pool.id) == Some(&newest)
}
