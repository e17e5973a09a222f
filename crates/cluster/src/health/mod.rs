//! What is in sync, healthy, and safe to abandon: pure functions of the cluster's state and the
//! nodes' reports (guarantee **told-true**).
//!
//! This module does not collect the reports. Reports differ from node to node, so the
//! deterministic `ClusterState::apply` must not use anything here.

mod groups;
mod guards;
mod index;
mod pools;
mod provisioning;
mod reports;
mod stops;

use std::collections::BTreeMap;
use std::sync::OnceLock;
use std::time::Duration;

use ballast_block::{GroupId, NodeId, NodeShard, ReplicaId, ShardId, VolumeId};

pub use self::groups::{Doubt, Redundancy};
pub use self::guards::AbandonError;
use self::index::{Index, Position};
pub use self::provisioning::{
    Overcommitted, Provisioning, check_growth, check_new, check_replicas,
};
pub use self::reports::*;
pub use self::stops::Shortfall;
use crate::model::{ClusterState, Replica};

/// The reports of the shards with one number, from each node that answered.
pub type Reports = BTreeMap<NodeId, NodeReportV1>;

/// What one node knows of the cluster at one moment.
#[derive(Clone)]
pub struct Observation {
    pub own: NodeId,
    /// How many nodes the cluster is to have, including those that have not joined yet.
    pub nodes: usize,
    /// The state as applied on the observing node.
    pub state: ClusterState,
    /// Why shards of the observing node have ended.
    pub ended: BTreeMap<ShardId, String>,
    reports: BTreeMap<ShardId, Reports>,
    /// Made from `reports` at the first question.
    index: OnceLock<Index>,
    /// The replicas that are behind and get no further, and for how long. Only for a status.
    pub standing_still: BTreeMap<ReplicaId, Duration>,
    /// For the planner: the volumes whose failed verification may be tried again, each with the
    /// `Changes::revision` that the failure has left. The others' goals wait.
    pub rested: BTreeMap<VolumeId, u64>,
}

impl Observation {
    pub fn new(own: NodeId, nodes: usize, state: ClusterState) -> Self {
        let (ended, reports, index, standing_still, rested) = Default::default();
        Self { own, nodes, state, ended, reports, index, standing_still, rested }
    }

    /// Adds the reports of the shards that answered.
    pub fn add(&mut self, reports: BTreeMap<NodeShard, NodeReportV1>) {
        for (NodeShard { node, shard }, mut report) in reports {
            report.replicas.sort_by_key(|replica| replica.group_id);
            self.reports_mut().entry(shard).or_default().insert(node, report);
        }
    }

    pub fn reports(&self) -> &BTreeMap<ShardId, Reports> {
        &self.reports
    }

    /// The same, to change them. Each report's replicas must stay sorted by group.
    pub fn reports_mut(&mut self) -> &mut BTreeMap<ShardId, Reports> {
        self.index.take();
        &mut self.reports
    }

    /// The report of a node's shard 0, which answers whenever the node is up.
    pub fn node_report(&self, node: NodeId) -> Option<&NodeReportV1> {
        self.shard_report(node.first_shard())
    }

    /// A shard's report, if it has answered.
    pub fn shard_report(&self, place: NodeShard) -> Option<&NodeReportV1> {
        self.reports.get(&place.shard)?.get(&place.node)
    }

    /// What a node's shards report.
    pub fn reports_of(&self, node: NodeId) -> impl Iterator<Item = &NodeReportV1> {
        self.reports.values().filter_map(move |reports| reports.get(&node))
    }

    /// How long no node has started, joined, left or changed its labels. Goes by the shortest time,
    /// because a node that has just joined or restarted knows that first.
    pub fn settled(&self) -> Duration {
        let reports = self.reports.values().flat_map(BTreeMap::values);
        let all =
            reports.map(|report| report.watch.as_ref().map_or(0, |watch| watch.settled_seconds));
        Duration::from_secs(all.min().unwrap_or(0))
    }

    /// A replica's report from its own node.
    pub fn report(&self, replica: &Replica) -> Option<&ReplicaReportV1> {
        Some(self.at(self.index().member(replica)?.position))
    }

    /// A group's leader and its replica report. If two nodes claim to lead, the newer term wins. A
    /// leader that no majority follows does not count.
    pub fn leader(&self, group_id: GroupId) -> Option<(NodeId, &ReplicaReportV1)> {
        let place = self.index().leader(group_id)?;
        Some((place.1, self.at(place)))
    }

    pub fn leader_place(&self, group_id: GroupId) -> Option<NodeShard> {
        let (shard, node, _) = self.index().leader(group_id)?;
        Some(node.at(shard))
    }

    fn at(&self, (shard, node, position): Position) -> &ReplicaReportV1 {
        &self.reports[&shard][&node].replicas[position]
    }

    fn index(&self) -> &Index {
        self.index.get_or_init(|| Index::of(&self.reports))
    }
}

/// Finds a group's replica. A shard runs at most one, and [`Observation::add`] has sorted them.
fn of_group(report: &NodeReportV1, group_id: GroupId) -> Option<&ReplicaReportV1> {
    let at = report.replicas.binary_search_by_key(&group_id.0, |replica| replica.group_id).ok()?;
    report.replicas.get(at)
}
