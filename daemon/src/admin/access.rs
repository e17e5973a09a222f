//! How the gRPC and HTTP listeners reach the shards.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use ballast_block::{NodeId, ShardId};
use ballast_node::node::Node;
use ballast_node::security::Security;
use tokio::sync::watch;

use crate::joining::Joining;
use crate::shard::Shard;

/// How the listeners reach the node.
#[derive(Clone)]
pub struct Access {
    /// The shards of the node, by their numbers.
    pub shards: Arc<[Shard]>,
    /// The node's id, or its wait for one.
    pub joining: Joining,
    /// Who may connect.
    pub security: Arc<Security>,
    /// The limit on provisioned volume size, in percent of pool capacity; `None` for no limit.
    pub overcommit_percent: Option<u64>,
    /// Whether the node was asked to stop.
    pub stopping: watch::Receiver<bool>,
    /// Whether all shards were found to have caught up.
    pub has_caught_up: Arc<AtomicBool>,
}

impl Access {
    /// The node's id; 0 while it waits to join.
    pub fn node(&self) -> NodeId {
        self.joining.id().unwrap_or_default()
    }

    /// Checks that the node has started and is not stopping.
    ///
    /// # Errors
    /// The reason why it does not serve.
    pub fn check_serves(&self) -> Result<(), String> {
        self.joining.id()?;
        match self.first().is_serving() && !*self.stopping.borrow() {
            true => Ok(()),
            false => Err("the node is starting or stopping: try again".to_owned()),
        }
    }

    /// Shard 0, which is a member of the cluster group.
    pub fn first(&self) -> &Shard {
        self.shards.first().expect("a node has a shard")
    }

    /// The shard to ask about a volume, where `best` is what the cluster's state suggests. Shard 0
    /// stands in for one that does not serve.
    pub fn near(&self, best: ShardId) -> &Shard {
        self.shards
            .iter()
            .find(|shard| shard.id() == best && shard.is_serving())
            .unwrap_or(self.first())
    }

    /// Checks that every replica here has been in sync since the start. Once that holds, only a
    /// stop ends it: a rollout replaces all unready pods at once.
    ///
    /// # Errors
    /// What the node waits for.
    pub async fn caught_up(&self) -> Result<(), String> {
        if self.has_caught_up.load(Ordering::Relaxed) {
            return self.check_serves();
        }
        self.ready(false).await?;
        let checks = self.shards.iter().map(async |shard| {
            match shard.ask(async |node: Node| node.upkeep().check_caught_up().await).await {
                Ok(Ok(())) => Ok(()),
                _ if !self.is_needed(shard.id()).await => Ok(()),
                Ok(Err(behind)) => Err(behind.to_string()),
                Err(ended) => Err(ended.to_string()),
            }
        });
        futures_util::future::try_join_all(checks).await?;
        self.has_caught_up.store(true, Ordering::Relaxed);
        Ok(())
    }

    /// Whether a group counts on that shard. A dead disk whose replicas have moved blocks nothing.
    async fn is_needed(&self, shard: ShardId) -> bool {
        let has_replicas = async move |node: Node| {
            let seen = node.admin().observation();
            seen.state.pools_of(seen.own, shard).any(|pool| seen.needed_on(pool).next().is_some())
        };
        shard == ShardId(0) || self.first().ask(has_replicas).await.unwrap_or(true)
    }

    /// Checks that the node takes part in the cluster. Only shard 0 matters: the other shards start
    /// and stop independently.
    ///
    /// # Errors
    /// The reason why the node is not ready.
    pub async fn ready(&self, needs_majority: bool) -> Result<(), String> {
        self.check_serves()?;
        let check = async move |node: Node| {
            let problem = match node.admin().refused() {
                Some(reason) => return Err(format!("this node is refused: {reason}")),
                None if let Some(waiting) = node.admin().migration() => return Err(waiting),
                None if !node.admin().is_ready() => {
                    "the cluster has not accepted this node's start yet"
                }
                None if needs_majority && !node.admin().reaches_majority() => {
                    "this node reaches no majority of the cluster"
                }
                None => return Ok(()),
            };
            Err(format!("{problem}; check that most nodes run and see each other"))
        };
        self.first().ask(check).await.map_err(|ended| ended.to_string())?
    }
}
