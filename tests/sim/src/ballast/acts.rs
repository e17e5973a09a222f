//! Carries out an [`Act`] of the nemesis on one shard of a node.

use ballast_control::Node;
use ballast_raft_store::replica::Replica;

use crate::world::World;

/// How long to wait for a resync install to begin, in milliseconds.
const INSTALL_MS: u64 = 4_000;

/// An administrative action on a node.
#[derive(Clone, Copy, Debug)]
pub enum Act {
    /// Moves the leaders of all volumes to the node.
    TakeLeads,
    /// Stops the node cleanly, as SIGTERM does.
    Stop,
    /// Purges as much log as possible, so that lagging replicas need a resync.
    PurgeLogs,
    /// Waits briefly for a resync install to begin, then cleans the pool and writes a checkpoint.
    CleanInInstall,
}

/// Ignores errors, because other faults happen meanwhile.
pub(super) async fn carry_out(world: World, node: Node, act: Act) {
    match act {
        Act::TakeLeads => {
            let volumes: Vec<_> = node.admin().cluster_state().volumes().cloned().collect();
            let own = node.identity().node;
            let is_here = |volume: &&ballast_cluster::Volume| {
                node.admin().cluster_state().shard_for(own, &volume.part) == node.shard()
            };
            for volume in volumes.iter().filter(is_here) {
                let _ = node.control().move_leader(&volume.name, own).await;
            }
        }
        Act::Stop => {
            node.upkeep().hand_over_all().await;
            node.stop().await;
        }
        Act::PurgeLogs => {
            let _ = node.pool().checkpoint().await;
            for member in
                node.pool().replicas().iter().filter_map(|it| node.volume_group(it.group_id()))
            {
                member.group().trim_log(0, 0).await;
            }
        }
        Act::CleanInInstall => clean_in_install(&world, &node).await,
    }
}

async fn clean_in_install(world: &World, node: &Node) {
    let (pool, end) = (node.pool(), world.now_ms() + INSTALL_MS);
    while !pool.replicas().iter().any(Replica::is_draining) {
        if world.now_ms() > end {
            return;
        }
        world.sleep_ms(2).await;
    }
    // On a fuller pool the keeper may already be cleaning, and only one cleaner may run.
    let stats = pool.stats();
    if stats.segments_free > stats.segments * 3 / 4 {
        let _ = pool.clean().await;
    }
    let _ = pool.checkpoint().await;
}
