//! Cordons nodes, and begins their removal. The cluster group's leader completes it.

use std::time::Duration;

use ballast_block::{Feature, NodeId};
use ballast_cluster::health::Observation;
use ballast_cluster::roster::{self, RosterCommand};
use ballast_cluster::{Command, Reply};

use super::{Admin, AdminError};

impl Admin {
    /// Keeps new replicas off a node, or allows them again.
    ///
    /// # Errors
    /// [`AdminError`].
    pub async fn cordon(&self, node: NodeId, on: bool) -> Result<(), AdminError> {
        self.change_roster(RosterCommand::Cordon { node, on }).await
    }

    /// Begins to remove a node, and returns whether that has ended within `patience`. It must have
    /// no replicas, unless it is `dead` by that observation: then its pools are abandoned.
    ///
    /// # Errors
    /// [`AdminError`].
    pub async fn remove_node(
        &self,
        node: NodeId,
        dead: Option<&Observation>,
        patience: Duration,
    ) -> Result<bool, AdminError> {
        if let Some(seen) = dead {
            seen.check_is_dead(node)?;
        }
        self.change_roster(RosterCommand::Leave { node, dead: dead.is_some() }).await?;
        let is_removed = self.cluster.until(&self.env, patience, |it| roster::is_removed(it, node));
        // This node may hear of its own removal only by being refused.
        let mut stopping = self.stopping.subscribe();
        tokio::select! {
            biased;
            is_removed = is_removed => Ok(is_removed),
            _ = stopping.wait_for(|&it| it) => Ok(node == self.config.node && self.refused().is_some()),
        }
    }

    async fn change_roster(&self, command: RosterCommand) -> Result<(), AdminError> {
        self.need(Feature::Roster, "cordons and removals of nodes").await?;
        match self.cluster.propose(&Command::Roster(command)).await? {
            Reply::Refused(refusal) => Err(refusal.into()),
            _ => Ok(()),
        }
    }
}
