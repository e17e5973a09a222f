//! What is in sync, healthy, and safe to abandon: pure functions of the cluster's state and the
//! nodes' reports (guarantee **told-true**).
//!
//! Never collects reports. They differ from node to node, so apply must not use anything here.

mod groups;
mod guards;
mod pools;
mod provisioning;
mod reports;
mod slow;
mod stops;

use std::collections::BTreeMap;
use std::sync::OnceLock;
use std::time::Duration;

use ballast_block::{Feature, GroupId, NodeId, NodeShard, ReplicaId, ShardId};

pub use self::groups::VolumeHealth;
pub use self::guards::{Objection, handle};
pub use self::provisioning::{
    Overcommitted, Provisioning, check_growth, check_new, check_replicas,
};
pub use self::reports::{
    DatesV1, NodeReportV1, PlainV1, RebuildV1, ReplicaKeyV1, ReplicaReportV1, RewriteReportV1,
    Role, SecurityV1, StallV1, WatchV1, WriterV1,
};
pub use self::stops::Shortfall;
use crate::{ClusterState, Replica};

/// The reports of the shards with one number, from each node that answered.
pub type Reports = BTreeMap<NodeId, NodeReportV1>;

/// Where a replica's report is: its shard, its node, and its position in the node's report.
type Position = (ShardId, NodeId, usize);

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
    reports: BTreeMap<ShardId, Reports>,
    /// Where each group's leader is among `reports`. Nearly every question begins with it.
    leaders: OnceLock<BTreeMap<GroupId, Position>>,
    /// Where each replica is there, sorted by its id. A search of the reports themselves would miss
    /// the cache at each step.
    replicas: OnceLock<(Vec<u64>, Vec<Position>)>,
    /// The replicas that are behind and get no further, and for how long. Only for a status.
    pub standing_still: BTreeMap<ReplicaId, Duration>,
}

impl Observation {
    /// An observation without reports yet.
    pub fn new(own: NodeId, nodes: usize, state: ClusterState) -> Self {
        let (ended, reports, leaders, replicas, standing_still) = Default::default();
        Self { own, nodes, state, ended, reports, leaders, replicas, standing_still }
    }

    /// Adds the reports of the shards that answered.
    pub fn add(&mut self, reports: BTreeMap<NodeShard, NodeReportV1>) {
        for (NodeShard { node, shard }, mut report) in reports {
            report.replicas.sort_by_key(|replica| replica.group_id);
            self.reports_mut().entry(shard).or_default().insert(node, report);
        }
    }

    /// Whether the shards of that number were asked. Below feature level 6, a node reaches only
    /// those of the numbers that it serves.
    pub fn sees(&self, shard: ShardId) -> bool {
        self.state.level().has(Feature::AnyPool) || self.reports.contains_key(&shard)
    }

    /// The reports, by shard number.
    pub fn reports(&self) -> &BTreeMap<ShardId, Reports> {
        &self.reports
    }

    /// The same, to change them. Each report's replicas must stay sorted by group.
    pub fn reports_mut(&mut self) -> &mut BTreeMap<ShardId, Reports> {
        self.leaders.take();
        self.replicas.take();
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

    /// A replica's report from its own node.
    pub fn report(&self, replica: &Replica) -> Option<&ReplicaReportV1> {
        let (ids, places) = self.replicas.get_or_init(|| self.find_replicas());
        let first = ids.partition_point(|id| *id < replica.id.0);
        let same = ids[first..].iter().zip(&places[first..]).take_while(|it| *it.0 == replica.id.0);
        let mut here = same.filter(|(_, place)| place.1 == replica.node).map(|it| self.at(*it.1));
        here.find(|live| live.group_id == replica.group_id.0)
    }

    fn find_replicas(&self) -> (Vec<u64>, Vec<Position>) {
        let mut all = Vec::new();
        for (&shard, reports) in &self.reports {
            for (&node, report) in reports {
                let replicas = report.replicas.iter().enumerate();
                all.extend(replicas.map(|(position, it)| (it.replica, (shard, node, position))));
            }
        }
        all.sort_unstable();
        all.into_iter().unzip()
    }

    /// A group's leader and its replica report. If two nodes claim to lead, the newer term wins. A
    /// leader that no majority follows does not count.
    pub fn leader(&self, group_id: GroupId) -> Option<(NodeId, &ReplicaReportV1)> {
        let place = *self.leaders.get_or_init(|| self.find_leaders()).get(&group_id)?;
        Some((place.1, self.at(place)))
    }

    /// The shard of [`Self::leader`].
    pub fn leader_place(&self, group_id: GroupId) -> Option<NodeShard> {
        let &(shard, node, _) = self.leaders.get_or_init(|| self.find_leaders()).get(&group_id)?;
        Some(node.at(shard))
    }

    fn at(&self, (shard, node, position): Position) -> &ReplicaReportV1 {
        &self.reports[&shard][&node].replicas[position]
    }

    fn find_leaders(&self) -> BTreeMap<GroupId, Position> {
        let mut leaders = BTreeMap::new();
        for (&shard, reports) in &self.reports {
            for (&node, report) in reports {
                let all = report.replicas.iter().enumerate();
                for (position, leader) in all.filter(|(_, it)| it.is_followed()) {
                    let place = (shard, node, position);
                    let known = leaders.entry(GroupId(leader.group_id)).or_insert(place);
                    if self.at(*known).term <= leader.term {
                        *known = place;
                    }
                }
            }
        }
        // A sleeping leader goes by its links, and may have missed an election among their ends.
        let all = self.reports.values().flat_map(BTreeMap::values).flat_map(|it| &it.replicas);
        for member in all.filter(|it| !it.diverged) {
            let is_deposed = |it: &ReplicaReportV1| {
                it.asleep && it.term < member.term && it.voters.contains(&member.replica)
            };
            let group_id = GroupId(member.group_id);
            if leaders.get(&group_id).is_some_and(|&place| is_deposed(self.at(place))) {
                leaders.remove(&group_id);
            }
        }
        leaders
    }
}

/// Finds a group's replica. A shard runs at most one, and [`Observation::add`] has sorted them.
fn of_group(report: &NodeReportV1, group_id: GroupId) -> Option<&ReplicaReportV1> {
    let at = report.replicas.binary_search_by_key(&group_id.0, |replica| replica.group_id).ok()?;
    report.replicas.get(at)
}
