//! Replaces a disk as an administrator would, while other faults continue.

use ballast_block::{NodeId, ShardId};
use ballast_node::admin::{AdminError, Replacement};

use super::{Ballast, pool_of};
use crate::nemesis::start_if_down;
use crate::world::World;

/// Pause between the administrator's attempts, in milliseconds.
const AGAIN_MS: u64 = 500;

impl Ballast {
    /// Powers a node off, asks the cluster to replace its `nth` pool, and restarts the node with an
    /// empty disk (or the old one, if the cluster refuses). Retries until it gets a definite reply,
    /// because the pool's fate is unknown until then. Returns whether it was replaced.
    pub async fn replace_disk(&self, world: &World, id: NodeId, nth: usize) -> bool {
        let shard = ShardId(nth as u32);
        let Some(node) = self.shard(id, shard) else { return false };
        let (pool, machine) = (node.identity().pool, world.machine(id).expect("a node"));
        machine.set_gone(true);
        let others: Vec<NodeId> = self.nodes().filter(|other| *other != id).collect();
        let mut is_replaced = false;
        for &through in others.iter().cycle() {
            let asked = self.call(world, through, ShardId(0), move |node| async move {
                node.admin().replace_pool(id, pool, false).await
            });
            let member = match asked.await {
                Some(Ok(Replacement::Member(member))) => Some(member),
                Some(Ok(Replacement::NoMember)) => None,
                Some(Ok(Replacement::Serves)) => unreachable!("{pool} has no successor yet"),
                Some(Err(AdminError::Refused(refusal))) => {
                    world.note(format!("{id} keeps {pool}: {refusal}"));
                    break;
                }
                Some(Err(_)) | None => {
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
