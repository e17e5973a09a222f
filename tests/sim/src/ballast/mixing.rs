//! Puts each volume's replicas on shards of different numbers before a run. Placement keeps them to
//! one number while the pools are alike.

use ballast_block::{NodeId, ShardId};
use ballast_cluster::planner::changes::Wish;
use ballast_control::Node;

use super::Ballast;
use crate::world::World;

impl Ballast {
    /// Moves one replica of every volume to the next pool of its node.
    pub(super) async fn mix_shards(&self, world: &World) {
        let state = self.newest_state(world).expect("all nodes run");
        for volume in state.volumes() {
            let last = state.replicas_of(volume.part.group_id).last().expect("it has a replica");
            let (id, from) = (volume.id, state.place_of(last));
            let next = ShardId((from.shard.0 + 1) % self.0.sizes.shards);
            let to = state.pools_of(from.node, next).next().expect("all pools serve").id;
            let ask = async move |node: Node| {
                node.control().change_replicas(id, Wish::Place { from, to }, false, false).await
            };
            let begun = self.call(world, NodeId(1), ShardId(0), ask).await.expect("it runs");
            begun.expect("a replica can move while all is well");
        }
        let has_moved = |node: Node| {
            node.admin()
                .cluster_state()
                .volumes()
                .all(|it| it.part.all_replicas().eq(it.part.replicas.clone()))
        };
        while self.unsettled_replicas(world, None).is_some()
            || !self.all_running(world).all(has_moved)
        {
            world.sleep_ms(20).await;
        }
    }
}
