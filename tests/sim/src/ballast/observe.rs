//! Sets the coverage marks that show in the nodes' counters and reports.

use ballast_block::NodeId;

use super::Ballast;
use crate::coverage::Mark;
use crate::world::World;

impl Ballast {
    /// Polls the nodes that run.
    pub fn observe(&self, world: &World) {
        let is_up = |id: &NodeId| world.machine(*id).is_some_and(|it| it.is_running());
        let up: Vec<NodeId> = self.nodes().filter(is_up).collect();
        let coverage = world.coverage();
        for node in up.iter().flat_map(|id| self.running_shards(*id)) {
            let (stats, recovery) = (node.pool().stats(), node.recovery());
            let has_restarted =
                world.machine(node.identity().node).is_some_and(|it| it.starts() > 1);
            let damaged = stats.damaged_blocks + recovery.damaged_entries;
            coverage.mark_if(has_restarted && recovery.replayed_records > 0, Mark::Replay);
            coverage.mark_if(damaged > 0, Mark::DamageFound);
            coverage.mark_if(node.admin().peer_queue_bytes() > 0, Mark::PeerBacklog);
            coverage.mark_if(node.pool().space_report().full, Mark::PoolFull);
        }
        for volume in 0..self.0.sizes.volumes {
            let members = up.iter().filter_map(|id| self.member(*id, volume));
            let leaders = members.filter(|member| member.group().leading_term().is_some());
            coverage.mark_if(leaders.count() > 1, Mark::DeposedLeader);
        }
    }
}
