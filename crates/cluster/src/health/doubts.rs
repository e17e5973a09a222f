//! Which groups wait for absent nodes, after a damaged last write or a recovery, and which wait for
//! a disk that fails to read a replica's map.

use std::collections::BTreeSet;

use ballast_block::{GroupId, NodeId, NodeShard};

use super::{NodeReportV1, Observation};

/// What the replicas of one group wait for.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Doubt {
    /// The nodes on which the last write is damaged.
    pub damaged: BTreeSet<NodeId>,
    /// The nodes that could tell whether it was acknowledged.
    pub absent: BTreeSet<NodeId>,
}

impl Observation {
    /// What a group's replicas wait for, if any does.
    pub fn doubt(&self, group_id: GroupId) -> Option<Doubt> {
        let mut doubt = Doubt::default();
        for (place, report) in self.with_doubts() {
            for found in report.doubts.iter().filter(|doubt| doubt.group_id == group_id.0) {
                doubt.damaged.insert(place.node);
                doubt.absent.extend(found.absent.iter().copied().map(NodeId));
            }
        }
        Some(doubt).filter(|doubt| !doubt.damaged.is_empty())
    }

    /// The shards that have such a replica.
    pub fn shards_in_doubt(&self) -> impl Iterator<Item = NodeShard> {
        self.with_doubts().map(|(place, _)| place)
    }

    /// A node that a recovered group waits for, because it may have later data.
    pub fn awaited_survivor(&self, group_id: GroupId) -> Option<NodeId> {
        self.by_place()
            .find_map(|(_, report)| report.awaited_survivors.get(&group_id.0).copied().map(NodeId))
    }

    /// The replicas whose maps can't be loaded, by place and group.
    pub fn unloaded(&self) -> impl Iterator<Item = (NodeShard, GroupId)> {
        self.by_place()
            .flat_map(|(place, report)| report.unloaded.iter().map(move |id| (place, GroupId(*id))))
    }

    fn with_doubts(&self) -> impl Iterator<Item = (NodeShard, &NodeReportV1)> {
        self.by_place().filter(|(_, report)| !report.doubts.is_empty())
    }

    fn by_place(&self) -> impl Iterator<Item = (NodeShard, &NodeReportV1)> {
        self.reports.iter().flat_map(|(&shard, reports)| {
            reports.iter().map(move |(node, report)| (node.at(shard), report))
        })
    }
}
