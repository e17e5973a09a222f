//! A node's process, as `ballastd` runs it: formats its pools once, and starts its shards.

use std::path::Path;
use std::time::Duration;

use ballast_block::{NodeId, ReplicaId, ShardId};
use ballast_control::Node;
use ballast_env::clock::Clock;
use ballast_node::config::Scratch;
use ballast_node::error::StartNodeError;
use ballast_node::limits::STAND_IN_BYTES;
use ballast_node::offline::format;
use ballast_node::shards::{self, ShardWiring};
use ballast_raft_store::pool::OpenPoolError;
use ballast_raft_store::stream::OpenStoreError;
use tokio::task::LocalSet;

use super::{Ballast, pool_of};
use crate::coverage::Mark;
use crate::env::SimEnv;

/// How long a node that can't start waits before it tries again, as its supervisor would.
const RESTART_PAUSE: Duration = Duration::from_secs(1);

/// Stands for the memory that a stand-in has its pool in.
const SCRATCH: &str = "/scratch";

/// Attempts to format an empty disk, a second apart: enough to outlast any disk fault.
const FORMAT_TRIES: u32 = 30;

impl Ballast {
    /// The node's process on the machine of `env`; runs until it is crashed. Called at every start,
    /// so what must survive lies on the simulated disk.
    pub async fn node(&self, env: SimEnv) {
        let id = env.node();
        self.0.security.read(env.world(), self.0.cluster, id, self.0.sizes.tls);
        self.format(&env).await;
        let mut wirings = shards::wirings(self.0.cluster, self.shards());
        for wiring in wirings.drain(1..) {
            self.start_further(env.clone(), wiring);
        }
        let first = wirings.pop().expect("a node has a shard");
        let node = match self.start_shard(&env, first).await {
            Ok(node) => node,
            Err(error) => {
                env.world().note(format!("{id} can't start: {error}"));
                env.sleep(RESTART_PAUSE).await;
                return;
            }
        };
        env.world().note(format!("{id} started"));
        if node.stands_in().is_some() {
            // To the harness that shard is down, and the process needs a restart.
            env.world().note(format!("{id} has a stand-in"));
            self.0.ended.borrow_mut().insert((id, ShardId(0)));
            self.0.stand_ins.borrow_mut().insert(id, node.clone());
        } else {
            self.0.running.borrow_mut().insert((id, ShardId(0)), node.clone());
        }
        let mut failure = node.failure();
        let failed = failure.wait_for(Option::is_some).await.map(|failure| format!("{failure:?}"));
        env.world().note(format!("{id} ends: {failed:?}"));
        env.world().coverage().mark(Mark::PoolFailed);
        env.sleep(RESTART_PAUSE).await;
    }

    async fn start_shard(&self, env: &SimEnv, wiring: ShardWiring) -> Result<Node, StartNodeError> {
        let (id, shard) = (env.node(), wiring.shard());
        let mut config = self.config(id, shard);
        if shard == ShardId(0) && self.0.sizes.shards > 1 {
            env.world().disk(id).restore_file(Path::new(SCRATCH), None);
            config.stand_in = Some(Scratch { path: SCRATCH.into(), create: Some(STAND_IN_BYTES) });
        }
        let started = ballast_control::start(env.as_env(), config, wiring, None).await;
        let mut unusable = self.0.unusable.borrow_mut();
        match started.as_ref().map_or_else(Some, |node| node.stands_in()) {
            Some(StartNodeError::OpenPool {
                path,
                problem:
                    OpenPoolError::Store(
                        OpenStoreError::CheckpointDamaged { .. }
                        | OpenStoreError::SuperblocksDamaged { .. },
                    ),
            }) if path != SCRATCH => unusable.insert((id, shard)),
            _ => unusable.remove(&(id, shard)),
        };
        started
    }

    /// Shard 0 of the node on machine `id`, if it runs without its pool.
    pub fn stand_in(&self, id: NodeId) -> Option<Node> {
        self.0.stand_ins.borrow().get(&id).cloned()
    }

    /// Drops all handles to the dead process on `node`, before a new one starts there.
    pub fn drop_handles(&self, id: NodeId) {
        self.note_torn(id);
        self.0.running.borrow_mut().retain(|(node, _), _| *node != id);
        self.0.stand_ins.borrow_mut().remove(&id);
        self.0.ended.borrow_mut().retain(|(node, _)| *node != id);
    }

    /// Makes the machine's next start format a new pool for `shard`. For shard 0, `replacement` is
    /// the cluster group member id that the cluster assigned to the new pool.
    pub fn reformat(&self, id: NodeId, shard: ShardId, replacement: Option<ReplicaId>) {
        self.0.formatted.borrow_mut().remove(&(id, shard));
        self.0.replacements.borrow_mut().extend(replacement.map(|member| (id, member)));
    }

    /// Whether the machine has formatted the pool of shard 0.
    pub fn has_first_pool(&self, id: NodeId) -> bool {
        self.0.formatted.borrow().contains(&(id, ShardId(0)))
    }

    /// Gives the pools that the machine formats from now on this size.
    pub fn format_with(&self, id: NodeId, bytes: u64) {
        self.0.pool_bytes.borrow_mut().insert(id, bytes);
    }

    /// Formats each pool once, as an administrator would, not at every start.
    async fn format(&self, env: &SimEnv) {
        let id = env.node();
        for shard in self.shards() {
            if self.0.formatted.borrow().contains(&(id, shard)) {
                continue;
            }
            let bytes = self.0.pool_bytes.borrow().get(&id).copied();
            let (config, bytes) = (self.config(id, shard), bytes.or(Some(self.0.sizes.pool_bytes)));
            let replacement = self.0.replacements.borrow().get(&id).copied();
            // Retry if the disk happens to be failing writes, as an administrator would.
            for tries in 1.. {
                // Remove the remains of an attempt that a crash or disk error interrupted.
                env.world().disk(id).restore_file(&pool_of(shard), None);
                let made = match shard {
                    ShardId(0) if !config.lists_nodes() => {
                        let grant = self.grant(env).await;
                        format::format_granted(&env.as_env(), &config, bytes, false, &grant).await
                    }
                    ShardId(0) => {
                        format::format(&env.as_env(), &config, bytes, false, replacement).await
                    }
                    _ => format::format_further(&env.as_env(), &config, bytes, false).await,
                };
                match made {
                    Ok(_) => break,
                    Err(error) => assert!(tries < FORMAT_TRIES, "an empty machine: {error}"),
                }
                env.sleep(Duration::from_secs(1)).await;
            }
            self.0.formatted.borrow_mut().insert((id, shard));
            // `ballastd format` is a process of its own. It ends, and its lock with it, only after
            // the operations that its background tasks began.
            while env.world().disk(id).is_busy(&pool_of(shard)) {
                env.sleep(Duration::from_millis(1)).await;
            }
        }
    }

    /// Starts a shard other than 0. Like a thread in production, it drops all its tasks when it
    /// exits and stays down until the process restarts.
    fn start_further(&self, env: SimEnv, wiring: ShardWiring) {
        let (this, key) = (self.clone(), (env.node(), wiring.shard()));
        let ended = env.clone();
        ended.spawn(async move {
            let tasks = LocalSet::new();
            tasks.run_until(this.further(&env, wiring)).await;
            this.note_torn(key.0);
            this.0.running.borrow_mut().remove(&key);
            this.0.ended.borrow_mut().insert(key);
        });
    }

    async fn further(&self, env: &SimEnv, wiring: ShardWiring) {
        let (id, shard) = (env.node(), wiring.shard());
        let node = match self.start_shard(env, wiring).await {
            Ok(node) => node,
            Err(error) => return env.world().note(format!("{id} {shard} can't start: {error}")),
        };
        env.world().note(format!("{id} {shard} started"));
        self.0.running.borrow_mut().insert((id, shard), node.clone());
        let mut failure = node.failure();
        let failed = failure.wait_for(Option::is_some).await.map(|failure| format!("{failure:?}"));
        env.world().note(format!("{id} {shard} ends: {failed:?}"));
        env.world().coverage().mark(Mark::PoolFailed);
        node.admin().report_failure().await;
    }
}
