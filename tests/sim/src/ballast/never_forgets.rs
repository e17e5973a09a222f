//! Checks guarantee **never-forgets** inside the nodes: no suspect is cleared, and no replica is
//! freed, too early.
//!
//! Either mistake loses data only together with further faults, which a run seldom has at the right
//! moment. So this module checks the rule itself, by polling all replicas.

use std::collections::BTreeMap;

use ballast_block::{GroupId, ReplicaId};
use ballast_control::Node;
use ballast_raft_store::replica::{Health, Replica};
use ballast_raft_store::types::{LogId, StoredMembership};

use super::members::wrong_voter;
use super::{Ballast, volume_name};
use crate::coverage::{Coverage, Mark};
use crate::world::World;

/// Poll intervals in milliseconds: the usual one, and a shorter one while there is a suspect, which
/// catches up within a few milliseconds.
const POLL_MS: u64 = 20;
const SUSPECT_POLL_MS: u64 = 2;

/// The newest entry and membership that any replica of a group was seen to have applied.
#[derive(Default)]
struct Committed {
    entry: Option<LogId>,
    members: StoredMembership,
}

/// A replica's state at the last poll.
struct Seen {
    group_id: GroupId,
    /// Identifies the process that held the replica.
    incarnation: u64,
    is_suspect: bool,
    /// The last committed entry that was durable on the replica while it was healthy.
    owed: Option<LogId>,
}

#[derive(Default)]
pub(super) struct Watcher {
    groups: BTreeMap<GroupId, Committed>,
    replicas: BTreeMap<ReplicaId, Seen>,
}

impl Watcher {
    /// Polls once. Returns the milliseconds until the next poll, or describes a violation.
    pub(super) fn poll(&mut self, ballast: &Ballast, world: &World) -> Result<u64, String> {
        let up = ballast.nodes().filter(|id| world.machine(*id).is_some_and(|it| it.is_running()));
        let nodes: Vec<_> = up.flat_map(|id| ballast.running_shards(id)).collect();
        let mut pause_ms = POLL_MS;
        for replica in nodes.iter().flat_map(|node| node.pool().replicas()) {
            self.note_applied(&replica);
            if replica.health() != Health::Good {
                pause_ms = SUSPECT_POLL_MS;
            }
        }
        for node in nodes {
            let broken = self
                .freed_early(&node, ballast.0.sizes.volumes, world.coverage())
                .or_else(|| wrong_voter(&node, |id| Some(&self.groups.get(&id)?.members)))
                .or_else(|| self.cleared_early(&node, world.coverage()));
            if let Some(broken) = broken {
                return Err(broken);
            }
        }
        Ok(pause_ms)
    }

    fn note_applied(&mut self, replica: &Replica) {
        let group = self.groups.entry(replica.group_id()).or_default();
        if replica.applied() > group.entry {
            *group = Committed { entry: replica.applied(), members: replica.membership() };
        }
    }

    fn cleared_early(&mut self, node: &Node, coverage: &Coverage) -> Option<String> {
        let incarnation = node.identity().incarnation;
        for replica in node.pool().replicas() {
            let (id, group_id, has) = (replica.id(), replica.group_id(), replica.durable());
            let is_suspect = replica.health() != Health::Good;
            let before = self.replicas.get(&id);
            let mut owed = before.and_then(|it| it.owed);
            if !is_suspect {
                let is_cleared =
                    before.is_some_and(|it| it.is_suspect && it.incarnation == incarnation);
                coverage.mark_if(is_cleared, Mark::SuspectCleared);
                if is_cleared && has < owed {
                    return Some(format!("{id} is cleared with {has:?}, and had {owed:?}"));
                }
                owed = owed.max(has.min(self.groups[&group_id].entry));
            }
            self.replicas.insert(id, Seen { group_id, incarnation, is_suspect, owed });
        }
        None
    }

    /// Finds a replica freed while still a voter. Checks only the first `volumes` volumes, which
    /// are never deleted.
    fn freed_early(&mut self, node: &Node, volumes: usize, coverage: &Coverage) -> Option<String> {
        node.pool().dropped().into_iter().find_map(|id| {
            let seen = self.replicas.remove(&id)?;
            let name = node.admin().cluster_state().volume_of_group(seen.group_id)?.name.clone();
            let is_checked = seen.incarnation == node.identity().incarnation
                && (0..volumes).any(|index| volume_name(index) == name);
            coverage.mark_if(is_checked, Mark::ReplicaFreed);
            let is_broken = is_checked
                && self.groups[&seen.group_id].members.voter_ids().any(|voter| voter == id.0);
            is_broken.then(|| format!("{id} of {name} is freed while it is a voter"))
        })
    }
}
