//! Which node has all that may have been answered: then the others may lose what they have.

use std::collections::BTreeMap;

use ballast_block::{GroupId, NodeId, ShardId};
use ballast_node::node::Node;
use ballast_raft_store::replica::{Health, Replica};
use ballast_raft_store::types::LogId;

use super::Ballast;
use crate::env::SimEnv;
use crate::world::World;

impl Ballast {
    /// Whether on `id` a shard's pool has, whole and durable, every entry that may be committed.
    ///
    /// A committed entry is durable on a majority of the nodes, of which some may be down: so it is no
    /// later than the end of the log of so many of those that run. With `and_more` it has whatever any of
    /// them has, or is just writing: what of that a power loss leaves on the disk nobody knows before.
    pub(super) fn has_all_of(
        &self,
        world: &World,
        id: NodeId,
        shard: ShardId,
        and_more: bool,
    ) -> bool {
        let is_up = |node: &NodeId| world.machine(*node).is_some_and(|node| node.is_running());
        let running: BTreeMap<NodeId, Node<SimEnv>> = self
            .nodes()
            .filter(is_up)
            .filter_map(|node| Some((node, self.shard(node, shard)?)))
            .collect();
        let all = self.0.sizes.nodes as usize;
        let away = all - running.len();
        let Some(own) = running.get(&id).filter(|_| away <= all / 2) else { return false };
        let mut ends: BTreeMap<GroupId, Vec<Option<LogId>>> = BTreeMap::new();
        for replica in running.values().flat_map(|node| node.pool().replicas()) {
            ends.entry(replica.group_id()).or_default().push(last_of(&replica, and_more));
        }
        let own = own.pool().replicas();
        let reaches = |(group_id, mut ends): (GroupId, Vec<Option<LogId>>)| {
            ends.sort_unstable_by(|one, other| other.cmp(one));
            let nth = if and_more { 0 } else { all / 2 - away };
            let committed = ends.get(nth).copied().flatten();
            let here = own.iter().filter(|it| it.group_id() == group_id && votes(it));
            here.map(Replica::durable).max().flatten() >= committed
        };
        own.iter().all(is_whole) && ends.into_iter().all(reaches)
    }
}

/// Up to where it has acknowledged, as far as it knows: a suspect's log may end before. With `and_more` up to
/// where it may acknowledge by what it has begun to write.
fn last_of(replica: &Replica<SimEnv>, and_more: bool) -> Option<LogId> {
    let last = if and_more { replica.last() } else { replica.durable() };
    match replica.health() {
        Health::Good => last,
        Health::Suspect { end, .. } => last.max(end),
    }
}

/// Whether it counts for every majority of its group: one that takes a lost one's place does not at first.
fn votes(replica: &Replica<SimEnv>) -> bool {
    let members = replica.membership();
    let halves = members.membership().get_joint_config();
    // One that has applied nothing since its start knows of no members.
    !halves.is_empty() && halves.iter().all(|voters| voters.contains(&replica.id().0))
}

fn is_whole(replica: &Replica<SimEnv>) -> bool {
    let is_good = replica.health() == Health::Good && replica.damaged_entries().is_empty();
    is_good && !replica.is_partly_resynced() && replica.lost().is_none()
}
