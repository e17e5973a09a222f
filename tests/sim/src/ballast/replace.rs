//! Replaces a disk as an administrator would, while other faults continue.

use ballast_block::{NodeId, PoolId, ShardId};
use ballast_cluster::Code;
use ballast_cluster::PoolState;

use super::{Ballast, pool_of};
use crate::admin::is_pool_kept;
use crate::admin::member_of_successor;
use crate::nemesis::start_if_down;
use crate::world::World;

/// Pause between the administrator's attempts, in milliseconds.
const AGAIN_MS: u64 = 500;

/// How often the administrator asks again after an objection: for longer than elections take.
const OBJECTIONS_MAX: u32 = 20;

impl Ballast {
    /// Powers a node off, asks the cluster to replace its `nth` pool, and restarts the node with an
    /// empty disk (or the old one, if the cluster refuses). Retries until it gets a definite reply,
    /// because the pool's fate is unknown until then. Returns whether it was replaced.
    pub async fn replace_disk(&self, world: &World, id: NodeId, nth: usize) -> bool {
        let shard = ShardId(nth as u32);
        let Some(node) = self.shard(id, shard) else { return false };
        self.replace(world, id, shard, node.identity().pool).await
    }

    /// Replaces the node's pools that are too damaged to open, as their error tells an
    /// administrator to. Returns whether any was replaced.
    pub async fn replace_unusable_pools(&self, world: &World, id: NodeId) -> bool {
        let (unusable, mut is_replaced) = (self.0.unusable.borrow().clone(), false);
        for shard in self.shards().filter(|shard| unusable.contains(&(id, *shard))) {
            let pool = self.all_running(world).find_map(|node| {
                let state = node.admin().cluster_state();
                state.pools_of(id, shard).find(|it| it.state != PoolState::Lost).map(|it| it.id)
            });
            if let Some(pool) = pool {
                is_replaced |= self.replace(world, id, shard, pool).await;
            }
        }
        is_replaced
    }

    async fn replace(&self, world: &World, id: NodeId, shard: ShardId, pool: PoolId) -> bool {
        let machine = world.machine(id).expect("a node");
        machine.set_gone(true);
        let others: Vec<NodeId> = self.nodes().filter(|other| *other != id).collect();
        let mut is_replaced = false;
        let (mut objections, mut in_doubt) = (0, None);
        for &through in others.iter().cycle() {
            // A request that may have been proposed is repeated as it was: an objection to a new
            // one would not tell what became of it.
            let Some(seen) = in_doubt.take().or_else(|| self.observation(world, through)) else {
                world.sleep_ms(AGAIN_MS).await;
                continue;
            };
            let sent = seen.clone();
            let asked = self.call(world, through, ShardId(0), move |node| async move {
                node.control().replace_pool(&sent, pool, false).await
            });
            let member = match asked.await {
                Some(Ok(response)) => member_of_successor(&response),
                Some(Err(error)) if is_pool_kept(&error) && objections < OBJECTIONS_MAX => {
                    objections += 1;
                    world.sleep_ms(AGAIN_MS).await;
                    continue;
                }
                Some(Err(refusal)) if refusal.code != Code::Unavailable => {
                    world.note(format!("{id} keeps {pool}: {refusal}"));
                    break;
                }
                Some(Err(_)) | None => {
                    in_doubt = Some(seen);
                    world.sleep_ms(AGAIN_MS).await;
                    continue;
                }
            };
            world.note(format!("{id} has a new disk for {shard}"));
            world.disk(id).restore_file(&pool_of(shard), None);
            self.reformat(id, shard, member);
            is_replaced = true;
            break;
        }
        machine.set_gone(false);
        start_if_down(self, world, id);
        is_replaced
    }
}
