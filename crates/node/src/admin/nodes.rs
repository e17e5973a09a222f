//! Cordons and drains nodes, retires their pools, grants their maintenance, and begins their
//! removal, which the cluster group's leader completes.

use std::collections::BTreeSet;
use std::time::Duration;

use ballast_block::{NodeId, PoolId};
use ballast_cluster::health::Observation;
use ballast_cluster::nodes::{self, RosterCommand};
use ballast_cluster::pools::{DiskChange, PoolCommand};
use ballast_cluster::security::{SecurityError, identity_of_node};
use ballast_cluster::stops::{self, StopCommand};
use ballast_cluster::{Command, Error, Node, Reply};

use super::{Admin, AdminError};

impl Admin {
    /// Keeps new replicas off a node, or allows them again.
    pub async fn cordon(&self, node: NodeId, on: bool) -> Result<(), AdminError> {
        self.change_roster(RosterCommand::Cordon { node, on }).await
    }

    /// Has the planner move all replicas off a node. [`Self::cordon`] ends that.
    pub async fn drain(&self, node: NodeId) -> Result<(), AdminError> {
        self.change_roster(RosterCommand::Drain(node)).await
    }

    /// Has the planner move all replicas off a pool. Without `on`, ends that, also for a disk that
    /// is failing.
    pub async fn retire_pool(&self, pool: PoolId, on: bool) -> Result<(), AdminError> {
        self.decide(Command::Pool(PoolCommand::Disk(pool, DiskChange::Retired(on)))).await
    }

    /// Keeps the planner from beginning moves, or lets it again.
    pub async fn pause_planner(&self, on: bool) -> Result<(), AdminError> {
        self.change_roster(RosterCommand::PausePlanner(on)).await
    }

    /// Lets nodes stop, for `lasts` at most. Without `force`, every group must keep a majority in
    /// sync by `seen`, which has the reports of all shards.
    pub async fn begin_maintenance(
        &self,
        seen: &Observation,
        nodes: BTreeSet<NodeId>,
        lasts: Duration,
        force: bool,
    ) -> Result<(), AdminError> {
        stops::check_domain(&seen.state, &nodes)?;
        let needing = seen.shortfalls(&nodes);
        if let Some(worst) =
            needing.iter().min_by_key(|shortfall| !shortfall.lasts).filter(|_| !force)
        {
            return Err(AdminError::Needed(worst.clone()));
        }
        let lasts_ms = lasts.as_millis() as u64;
        let until_ms = self.env.wall_ms().saturating_add(lasts_ms);
        let seen_revision = seen.state.revision();
        self.decide(Command::Stop(StopCommand::Grant { nodes, seen_revision, until_ms, lasts_ms }))
            .await
    }

    /// Ends a node's maintenance, if this node knows of one.
    pub async fn end_maintenance(&self, node: NodeId) -> Result<(), AdminError> {
        let granted = self.cluster_state().node(node).and_then(|node| node.maintenance.clone());
        let Some(until_ms) = granted.map(|maintenance| maintenance.until_ms) else { return Ok(()) };
        self.decide(Command::Stop(StopCommand::End { node, until_ms })).await
    }

    /// Begins to remove a node, and returns whether that has ended within `patience`. It must have
    /// no replicas, unless it is `dead` by that observation: then its pools are abandoned.
    pub async fn remove_node(
        &self,
        node: NodeId,
        dead: Option<&Observation>,
        patience: Duration,
    ) -> Result<bool, AdminError> {
        if let Some(seen) = dead {
            seen.check_is_dead(node)?;
        }
        let can_be_voided =
            |node: &Node| self.cluster.state().security().can_revoke(&identity_of_node(&node.name));
        if self.config.security.certificates().is_some()
            && !self.cluster.state().node(node).is_none_or(can_be_voided)
        {
            return Err(Error::from(SecurityError::TooManyRevocations).into());
        }
        self.change_roster(RosterCommand::Leave { node, dead: dead.is_some() }).await?;
        let is_removed =
            self.cluster.until(&self.env, patience, |state| nodes::is_removed(state, node));
        // This node may hear of its own removal only by being refused.
        let mut stopping = self.stopping.subscribe();
        tokio::select! {
            biased;
            is_removed = is_removed => Ok(is_removed),
            _ = stopping.wait_for(|&is_stopping| is_stopping) => Ok(node == self.config.node && self.refused().is_some()),
        }
    }

    async fn change_roster(&self, command: RosterCommand) -> Result<(), AdminError> {
        self.decide(Command::Roster(command)).await
    }

    /// Proposes a command whose reply says only whether it was refused.
    pub(crate) async fn decide(&self, command: Command) -> Result<(), AdminError> {
        match self.cluster.propose(&command).await? {
            Reply::Refused(refusal) => Err(refusal.into()),
            _ => Ok(()),
        }
    }
}
