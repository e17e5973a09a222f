//! Whether nodes may stop: every group must keep a majority in sync without them.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use ballast_block::{GroupId, NodeId};

use super::Observation;
use crate::model::{Part, Replica, Volume, VolumePhase, handle, in_maintenance};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Shortfall {
    /// The volume's [`handle`]; `None` for the cluster group.
    pub volume: Option<String>,
    /// Its members that are known to be in sync, and keep running.
    pub left: usize,
    /// Its members that count.
    pub all: usize,
    /// No wait helps, because the nodes that were named have most of its members.
    pub lasts: bool,
}

impl fmt::Display for Shortfall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { left, all, .. } = self;
        match &self.volume {
            Some(name) if *all == 1 => write!(f, "volume {name} would be without its only replica"),
            Some(name) => write!(f, "volume {name} would have {left} of {all} replicas in sync"),
            None if *all == 1 => write!(f, "the cluster would be without its only voter"),
            None => write!(f, "the cluster would have {left} of {all} voters in sync"),
        }
    }
}

/// A group's members: the node of each, and whether it is in sync.
struct Quorum<'a> {
    /// `None` for the cluster group.
    volume: Option<&'a Volume>,
    now: Vec<(NodeId, bool)>,
    /// Those after its open change; empty without one.
    after: Vec<(NodeId, bool)>,
}

impl Observation {
    /// The groups that need one of `nodes`. Nodes in maintenance count as stopped, and so do the
    /// replicas of a shard that the observing node does not serve, and those without their key.
    pub fn shortfalls(&self, nodes: &BTreeSet<NodeId>) -> Vec<Shortfall> {
        self.quorums().filter_map(|quorum| self.shortfall_of(&quorum, nodes)).collect()
    }

    /// For each node that has [`Self::shortfalls`] by itself, their number and the first. Unlike a
    /// call of that for each node, this takes no longer with more nodes.
    pub fn needs(&self) -> BTreeMap<NodeId, (usize, Shortfall)> {
        let mut needs = BTreeMap::new();
        for quorum in self.quorums() {
            let members = quorum.now.iter().chain(&quorum.after);
            for node in BTreeSet::from_iter(members.map(|&(node, _)| node)) {
                if let Some(shortfall) = self.shortfall_of(&quorum, &[node].into()) {
                    needs.entry(node).or_insert((0, shortfall)).0 += 1;
                }
            }
        }
        needs
    }

    fn quorums(&self) -> impl Iterator<Item = Quorum<'_>> {
        let voters = self.state.nodes().filter(|node| node.votes);
        let now = voters.map(|node| (node.id, self.is_member_in_sync(node.id))).collect();
        let ready = self.state.volumes().filter(|volume| volume.phase == VolumePhase::Ready);
        let of_volumes = ready.map(|volume| {
            let member = |replica: &Replica| {
                let has_key = self.key_report(replica).is_none_or(|key| !key.is_missing);
                (replica.node, has_key && self.is_good_when_it_votes(&volume.part, replica))
            };
            let changes = volume.part.change().filter(|_| volume.part.changes.cancelled.is_none());
            let after = changes.into_iter().flat_map(|_| volume.part.replicas_after());
            let after = after.filter_map(|id| self.state.replica(id)).map(member).collect();
            Quorum { volume: Some(volume), now: self.counted(volume).map(member).collect(), after }
        });
        [Quorum { volume: None, now, after: Vec::new() }].into_iter().chain(of_volumes)
    }

    fn shortfall_of(&self, quorum: &Quorum<'_>, nodes: &BTreeSet<NodeId>) -> Option<Shortfall> {
        let of = |members| self.shortfall(quorum.volume, members, nodes);
        of(&quorum.now).or_else(|| of(&quorum.after))
    }

    /// A switch waits for the replicas that join. Once it has begun, they may vote already.
    fn is_good_when_it_votes(&self, part: &Part, replica: &Replica) -> bool {
        if !part.joining().contains(&replica.id) {
            return self.is_good(replica);
        }
        let leader = self.leader(part.group_id).filter(|_| self.report(replica).is_some());
        !part.is_switching()
            || leader.is_some_and(|(_, report)| report.caught_up.contains(&replica.id.0))
    }

    fn shortfall(
        &self,
        volume: Option<&Volume>,
        members: &[(NodeId, bool)],
        nodes: &BTreeSet<NodeId>,
    ) -> Option<Shortfall> {
        let others = || members.iter().filter(|(node, _)| !nodes.contains(node));
        let good =
            others().filter(|(node, is_good)| *is_good && !in_maintenance(&self.state, *node));
        let (all, staying, left) = (members.len(), others().count(), good.count());
        let lasts = staying * 2 <= all;
        (staying < all && left * 2 <= all).then(|| Shortfall {
            volume: volume.map(handle),
            left,
            all,
            lasts,
        })
    }

    /// How many groups one of `nodes` leads although a member elsewhere could.
    pub fn leads_to_hand_over(&self, nodes: &BTreeSet<NodeId>) -> usize {
        let is_led = |id: GroupId| self.leader(id).is_some_and(|(node, _)| nodes.contains(&node));
        let is_heir =
            |replica: &Replica| self.is_good(replica) && !in_maintenance(&self.state, replica.node);
        let led = self.state.volumes().filter(|volume| is_led(volume.part.group_id));
        let mut serving = self.state.nodes().filter(|node| node.maintenance.is_none());
        let cluster =
            is_led(GroupId::CLUSTER) && serving.any(|node| self.is_member_in_sync(node.id));
        led.filter(|volume| self.counted(volume).any(is_heir)).count() + usize::from(cluster)
    }
}
