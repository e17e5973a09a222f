//! What is in sync, healthy, and safe to abandon: pure functions of the cluster's state and the
//! nodes' reports (guarantee **told-true**).
//!
//! Never collects reports. They differ from node to node, so apply must not use anything here.

mod groups;
mod guards;
mod pools;
mod provisioning;
mod reports;

use std::collections::BTreeMap;
use std::time::Duration;

use ballast_block::{GroupId, NodeId, ReplicaId, ShardId};

pub use self::groups::VolumeHealth;
pub use self::guards::{Objection, handle};
pub use self::provisioning::{
    Overcommitted, Provisioning, check_growth, check_new, check_replicas,
};
pub use self::reports::{
    NodeReportV1, RebuildV1, ReplicaReportV1, RewriteReportV1, Role, StallV1, WriterV1,
};
use crate::{ClusterState, Replica};

/// One shard's reports, from each node that answered.
pub type Reports = BTreeMap<NodeId, NodeReportV1>;

/// What one node knows of the cluster at one moment.
#[derive(Clone)]
pub struct Observation {
    /// The node that observes.
    pub own: NodeId,
    /// How many nodes the cluster is to have, including those that have not joined yet.
    pub nodes: usize,
    /// The state as applied on the observing node.
    pub state: ClusterState,
    /// Why shards of the observing node have ended.
    pub ended: BTreeMap<ShardId, String>,
    /// The reports of the nodes that answered, by shard. A shard talks only to peers with the same
    /// shard number, so shards that this node does not serve are missing.
    pub reports: BTreeMap<ShardId, Reports>,
    /// The replicas that are behind and get no further, and for how long. Only for a status.
    pub standing_still: BTreeMap<ReplicaId, Duration>,
}

impl Observation {
    /// An observation without reports yet.
    pub fn new(own: NodeId, nodes: usize, state: ClusterState) -> Self {
        let (ended, reports, standing_still) = Default::default();
        Self { own, nodes, state, ended, reports, standing_still }
    }

    /// Adds the reports that one shard of the observing node has collected.
    pub fn add(&mut self, shard: ShardId, mut reports: Reports) {
        for report in reports.values_mut() {
            report.replicas.sort_by_key(|replica| replica.group_id);
        }
        self.reports.insert(shard, reports);
    }

    /// The report of a node's shard 0, which answers whenever the node is up.
    pub fn node_report(&self, node: NodeId) -> Option<&NodeReportV1> {
        self.reports.get(&ShardId(0))?.get(&node)
    }

    /// What a node's shards report.
    pub fn reports_of(&self, node: NodeId) -> impl Iterator<Item = &NodeReportV1> {
        self.reports.values().filter_map(move |reports| reports.get(&node))
    }

    /// A replica's report from its own node.
    pub fn report(&self, replica: &Replica) -> Option<&ReplicaReportV1> {
        let mut here =
            self.reports_of(replica.node).filter_map(|it| of_group(it, replica.group_id));
        here.find(|live| live.replica == replica.id.0)
    }

    /// A group's leader and its replica report. If two nodes claim to lead, the newer term wins. A
    /// leader that no majority follows does not count.
    pub fn leader(&self, group_id: GroupId) -> Option<(NodeId, &ReplicaReportV1)> {
        let reports = self.reports.values().flatten();
        let all = reports.filter_map(|(node, report)| Some((*node, of_group(report, group_id)?)));
        all.filter(|(_, replica)| replica.is_followed()).max_by_key(|(_, replica)| replica.term)
    }
}

/// Finds a group's replica. A shard runs at most one, and [`Observation::add`] has sorted them.
fn of_group(report: &NodeReportV1, group_id: GroupId) -> Option<&ReplicaReportV1> {
    let at = report.replicas.binary_search_by_key(&group_id.0, |replica| replica.group_id).ok()?;
    report.replicas.get(at)
}
