//! Whether nodes may stop: every group must keep a majority in sync without them, and they must be
//! able to load their keys again.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use ballast_block::{GroupId, KeyId, NodeId};

use super::Observation;
use crate::model::{Replica, Volume, VolumePhase, handle, in_maintenance};

/// A reason against a stop.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Shortfall {
    /// A group would have no majority.
    Majority {
        /// The volume's [`handle`]; `None` for the cluster group.
        volume: Option<String>,
        /// Its members that it can rely on, and that keep running.
        left: usize,
        /// Its members that count.
        all: usize,
        /// The nodes that were named have most of its members.
        lasts: bool,
    },
    /// The node of that name has a key only in memory.
    Key { node: String, key: KeyId },
}

impl Shortfall {
    /// Whether no wait helps.
    pub fn lasts(&self) -> bool {
        !matches!(self, Self::Majority { lasts: false, .. })
    }
}

impl fmt::Display for Shortfall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Majority { volume: Some(name), all: 1, .. } => {
                write!(f, "volume {name} would be without its only replica")
            }
            Self::Majority { volume: Some(name), left, all, .. } => {
                write!(f, "volume {name} would have {left} of {all} replicas in sync")
            }
            Self::Majority { volume: None, all: 1, .. } => {
                write!(f, "the cluster would be without its only voter")
            }
            Self::Majority { volume: None, left, all, .. } => {
                write!(f, "the cluster would have {left} of {all} voters in sync")
            }
            Self::Key { node, key } => {
                write!(f, "node {node} could not load key {key} again after a restart")
            }
        }
    }
}

/// A group's members: the node of each, and whether the group can rely on it.
struct Quorum<'a> {
    /// `None` for the cluster group.
    volume: Option<&'a Volume>,
    now: Vec<(NodeId, bool)>,
    /// Those after its open change; empty without one.
    after: Vec<(NodeId, bool)>,
}

impl Observation {
    /// All reasons against stopping `nodes`.
    pub fn shortfalls(&self, nodes: &BTreeSet<NodeId>) -> Vec<Shortfall> {
        let keys = nodes.iter().filter_map(|&node| self.key_shortfall(node));
        keys.chain(self.lost_majorities(nodes)).collect()
    }

    fn key_shortfall(&self, node: NodeId) -> Option<Shortfall> {
        let key = self.node_report(node)?.keys_only_in_memory.first()?.key.id();
        Some(Shortfall::Key { node: self.state.node_name(node), key })
    }

    /// The groups that need one of `nodes`. Nodes in maintenance count as stopped, and so do the
    /// replicas of a shard that the observing node does not serve, and those without their key.
    pub fn lost_majorities(&self, nodes: &BTreeSet<NodeId>) -> Vec<Shortfall> {
        self.quorums().filter_map(|quorum| self.shortfall_of(&quorum, nodes)).collect()
    }

    /// For each node that has [`Self::shortfalls`] by itself, their number and the first. Unlike a
    /// call of that for each node, this takes no longer with more nodes.
    pub fn needs(&self) -> BTreeMap<NodeId, (usize, Shortfall)> {
        let keys = self
            .state
            .nodes()
            .filter_map(|node| Some((node.id, (1, self.key_shortfall(node.id)?))));
        let mut needs: BTreeMap<NodeId, (usize, Shortfall)> = keys.collect();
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
            let member = |replica: &Replica| (replica.node, self.is_reliable(volume, replica));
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
        (staying < all && left * 2 <= all).then(|| Shortfall::Majority {
            volume: volume.map(handle),
            left,
            all,
            lasts,
        })
    }

    /// How many groups one of `nodes` leads although a member elsewhere could.
    pub fn leads_to_hand_over(&self, nodes: &BTreeSet<NodeId>) -> usize {
        let is_led = |id: GroupId| self.leader(id).is_some_and(|(node, _)| nodes.contains(&node));
        let has_heir = |volume: &&Volume| {
            self.counted(volume).any(|replica| {
                self.is_reliable(volume, replica) && !in_maintenance(&self.state, replica.node)
            })
        };
        let led = self.state.volumes().filter(|volume| is_led(volume.part.group_id));
        let mut serving = self.state.nodes().filter(|node| node.maintenance.is_none());
        let cluster =
            is_led(GroupId::CLUSTER) && serving.any(|node| self.is_member_in_sync(node.id));
        led.filter(has_heir).count() + usize::from(cluster)
    }
}
