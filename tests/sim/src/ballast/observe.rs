//! Reads the nodes' counters and reports, for coverage marks and for health. Sends no message, so
//! it never changes a run.

use ballast_block::{NodeId, ShardId};
use ballast_cluster::health::Observation;
use ballast_control::Node;
use ballast_node::groups::Cover;

use super::Ballast;
use crate::coverage::Mark;
use crate::world::World;

impl Ballast {
    /// What an administrator would learn through a node if reports took no time. `None` if that
    /// node does not answer.
    pub fn observation(&self, world: &World, through: NodeId) -> Option<Observation> {
        let answering = |id, shard| {
            world.machine(id).filter(|it| it.is_running() && !it.is_stopped())?;
            self.shard(id, shard)
        };
        let first = answering(through, ShardId(0))?;
        let mut seen = first.admin().observation();
        for shard in self.shards() {
            let report = |id: NodeId| {
                let is_admitted =
                    |it: &Node| shard == first.shard() || it.modules().groups.is_known_pool();
                let node = answering(id, shard).filter(is_admitted)?;
                Some((id.at(shard), node.admin().report(Cover::All)))
            };
            let linked = self.nodes().filter(|id| first.admin().is_linked(*id));
            seen.add(linked.filter_map(report).collect());
        }
        Some(seen)
    }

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
            coverage.mark_if(node.modules().links.queued_bytes_max() > 0, Mark::PeerBacklog);
            coverage.mark_if(node.pool().space_report().full, Mark::PoolFull);
        }
        for volume in 0..self.0.sizes.volumes {
            let members = up.iter().filter_map(|id| self.member(*id, volume));
            let leaders = members.filter(|member| member.group().leading_term().is_some());
            coverage.mark_if(leaders.count() > 1, Mark::DeposedLeader);
        }
    }
}
