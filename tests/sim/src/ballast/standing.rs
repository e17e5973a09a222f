//! Decides whether a node holds every write that may have been acknowledged, so that faults may
//! safely destroy the other copies.

use std::collections::BTreeMap;

use ballast_block::{GroupId, NodeId};
use ballast_raft_store::replica::{Health, Replica};
use ballast_raft_store::types::LogId;

use super::Ballast;
use crate::world::World;

impl Ballast {
    /// Whether the pools of `id` hold, intact and durable, every entry that may be
    /// committed.
    ///
    /// A committed entry is durable on a majority of nodes, so at least a majority minus the nodes
    /// that are down must have it in their running logs. With `and_more`, they must also hold
    /// every entry that any running node has or is writing, since a power loss may leave any of
    /// those on disk.
    pub(super) fn has_all_of(&self, world: &World, id: NodeId, and_more: bool) -> bool {
        let is_up = |node: &NodeId| {
            world.machine(*node).is_some_and(|node| node.is_running())
                && self.running_shards(*node).len() == self.shards().count()
        };
        let all = self.0.sizes.nodes as usize;
        let away = all - self.nodes().filter(is_up).count();
        if away > all / 2 || !is_up(&id) {
            return false;
        }
        let mut ends: BTreeMap<GroupId, Vec<Option<LogId>>> = BTreeMap::new();
        for replica in self.all_running(world).flat_map(|node| node.pool().replicas()) {
            ends.entry(replica.group_id()).or_default().push(last_of(&replica, and_more));
        }
        let own =
            Vec::from_iter(self.running_shards(id).iter().flat_map(|it| it.pool().replicas()));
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

/// The last entry that the replica knows it may have acknowledged; a suspect's log may end earlier.
/// With `and_more`, includes entries still being written.
fn last_of(replica: &Replica, and_more: bool) -> Option<LogId> {
    let last = if and_more { replica.last() } else { replica.durable() };
    match replica.health() {
        Health::Good => last,
        Health::Suspect { end, .. } => last.max(end),
    }
}

/// Whether the replica votes in every configuration of its group. A successor does not at first.
fn votes(replica: &Replica) -> bool {
    let members = replica.membership();
    let halves = members.membership().get_joint_config();
    // A replica that has applied nothing since it started knows no members.
    !halves.is_empty() && halves.iter().all(|voters| voters.contains(&replica.id().0))
}

fn is_whole(replica: &Replica) -> bool {
    let is_good = replica.health() == Health::Good && replica.damaged_entries().is_empty();
    is_good && !replica.is_partly_resynced() && replica.lost().is_none() && replica.has_base()
}
