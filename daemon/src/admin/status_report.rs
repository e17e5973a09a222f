//! A status report: what this node knows of the cluster at one moment, converted to the
//! administration interface's types.

use std::collections::BTreeMap;
use std::time::Duration;

use ballast_api::v1 as api;
use ballast_block::{GroupId, NodeId, PoolId, ReplicaId, ShardId};
use ballast_node::cluster::{
    ClusterState, Lease, LeaseMode, Node, NodeState, Pool, PoolState, Replica, ReplicaState,
    Volume, VolumePhase,
};
use ballast_node::config::Founder;
use ballast_node::groups::{Cover, NodeReportV1, ReplicaReportV1};
use ballast_node::node;
use tonic::Status;

use super::access::Access;
use super::ancestry::{api_origin, api_progress, api_rollback, listed, shared_bytes};
use super::errors::node_unknown;
use crate::shard::{Condition, ShardEnded};

/// Timeout for the reports of each shard other than 0, so that a hung shard can't hide the rest.
const FURTHER_MAX: Duration = Duration::from_secs(3);

/// One shard's reports, from each node that answered.
type Reports = BTreeMap<NodeId, NodeReportV1>;

/// The cluster's state and what every node that answered reports of itself.
pub struct StatusReport {
    /// This node.
    pub own: NodeId,
    /// All nodes in this node's configuration.
    pub configured: Vec<Founder>,
    /// The limit on provisioned volume size, in percent of pool capacity; `None` for no limit.
    pub overcommit_percent: Option<u64>,
    /// The state as applied here.
    pub state: ClusterState,
    /// Why the cluster permanently refuses pools of this node, by shard.
    pub refused: BTreeMap<ShardId, String>,
    /// Why shards of this node have ended.
    pub ended: BTreeMap<ShardId, String>,
    /// The reports of the nodes that answered, by shard. A shard talks only to peers with the same
    /// shard number, so shards that this node does not serve are missing.
    pub reports: BTreeMap<ShardId, Reports>,
    /// The replicas that are behind and get no further, and for how long. Only for a status.
    pub standing_still: BTreeMap<ReplicaId, Duration>,
}

impl StatusReport {
    /// Collects the current state, and reports on the replicas in `cover`.
    ///
    /// # Errors
    /// [`ShardEnded`]: shard 0 does not serve.
    pub async fn take(access: &Access, cover: Cover) -> Result<Self, ShardEnded> {
        let (first, further) = access.shards.split_first().expect("a node has a shard");
        let heard = async move |node: node::Node| {
            (node.admin().refused(), node.admin().reports_on(cover).await)
        };
        let of_first = first.ask(async move |node: node::Node| {
            let (refused, reports) = heard(node.clone()).await;
            let state = node.admin().cluster_state().clone();
            (state, refused, reports)
        });
        let others = further.iter().map(async |shard| {
            let asked = tokio::time::timeout(FURTHER_MAX, shard.ask(heard)).await;
            Some((shard.id(), asked.ok()?.ok()?))
        });
        let others = futures_util::future::join_all(others);
        let (of_first, others) = futures_util::future::join(of_first, others).await;
        let (state, refused, reports) = of_first?;
        let mut status_report = Self {
            own: access.node,
            configured: access.configured.to_vec(),
            overcommit_percent: access.overcommit_percent,
            state,
            refused: BTreeMap::new(),
            ended: BTreeMap::new(),
            reports: BTreeMap::new(),
            standing_still: BTreeMap::new(),
        };
        let heard = [(first.id(), (refused, reports))].into_iter();
        for (shard, (refused, reports)) in heard.chain(others.into_iter().flatten()) {
            // A refused shard has no peer links, so its lack of reports means nothing.
            if refused.is_none() || shard == first.id() {
                status_report.reports.insert(shard, reports);
            }
            status_report.refused.extend(refused.map(|reason| (shard, reason)));
        }
        for shard in further {
            if let Condition::Ended(error) = shard.condition() {
                status_report.ended.insert(shard.id(), error.to_string());
            }
        }
        for report in status_report.reports.values_mut().flat_map(Reports::values_mut) {
            report.replicas.sort_by_key(|replica| replica.group_id);
        }
        Ok(status_report)
    }

    /// The report of a node's shard 0, which answers whenever the node is up.
    pub fn node_report(&self, node: NodeId) -> Option<&NodeReportV1> {
        self.reports.get(&ShardId(0))?.get(&node)
    }

    /// A node's name in the configuration.
    pub fn name_of(&self, id: NodeId) -> &str {
        let configured = self.configured.iter().find(|it| it.node == id).map(|it| &it.name);
        let name = self.state.node(id).map(|it| &it.name).or(configured);
        name.map_or("a node that is not known", |name| name)
    }

    /// When the report was made, by this node's wall clock.
    pub fn wall_ms(&self) -> u64 {
        self.node_report(self.own).map_or(0, |report| report.wall_ms)
    }

    /// What a node's shards report.
    fn reports_of(&self, node: NodeId) -> impl Iterator<Item = &NodeReportV1> {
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
        all.filter(|(_, replica)| replica.role == "leader" && !replica.alone)
            .max_by_key(|(_, replica)| replica.term)
    }

    /// Whether a replica and its leader both say that it is in sync.
    pub fn in_sync(&self, replica: &Replica) -> bool {
        self.report(replica).is_some_and(|live| self.says_in_sync(live))
    }

    /// Counts a volume's in-sync replicas outside `pool`.
    pub fn in_sync_without(&self, volume: &Volume, pool: PoolId) -> usize {
        let others = self.state.replicas_of(volume.group_id).filter(|it| it.pool != pool);
        others.filter(|it| it.state == ReplicaState::Ready && self.in_sync(it)).count()
    }

    /// Counts the in-sync members of the cluster group on nodes other than `without`.
    pub fn members_in_sync_without(&self, without: NodeId) -> usize {
        let all = self.reports.get(&ShardId(0)).into_iter().flatten();
        let others = all.filter(|(node, _)| **node != without);
        let is_in_sync = |report: &NodeReportV1| {
            let mut replicas = report.replicas.iter();
            replicas.any(|it| it.group_id == GroupId::CLUSTER.0 && self.says_in_sync(it))
        };
        others.filter(|(_, report)| is_in_sync(report)).count()
    }

    /// Counts a group's replicas outside a node that are in sync, or may turn out to be once an
    /// election is over.
    pub fn undecided_without(&self, group_id: GroupId, without: NodeId) -> usize {
        let leader = self.leader(group_id).map(|(_, leader)| leader);
        let others = self.reports.values().flatten().filter(|(node, _)| **node != without);
        let may_be = |it: &&ReplicaReportV1| {
            // A leader that has only just begun has heard from nobody.
            let is_near = |leader: &ReplicaReportV1| it.last_index + 1 >= leader.last_index;
            let is_well = !it.suspect && it.role != "learner" && leader.is_none_or(is_near);
            is_well || self.says_in_sync(it)
        };
        others.filter_map(|(_, report)| of_group(report, group_id)).filter(may_be).count()
    }

    fn says_in_sync(&self, live: &ReplicaReportV1) -> bool {
        let leader = self.leader(GroupId(live.group_id));
        leader.is_some_and(|(_, leader)| leader.says_in_sync(live))
    }

    /// Whether a replica answers, is behind, and gets no further.
    pub fn is_stalled(&self, replica: &Replica) -> bool {
        let live = self.report(replica).filter(|_| !self.in_sync(replica));
        live.is_some_and(|live| {
            live.cramped
                || self.standing_still.contains_key(&replica.id)
                || self.rebuild(replica).is_some_and(|rebuild| rebuild.stall.is_some())
        })
    }

    /// Whether the voters that answer are a majority only with a stalled one. That one keeps the
    /// leader in office, but takes no entry, so nothing commits.
    pub fn needs_stalled_voter(&self, volume: &Volume) -> bool {
        let Some((_, leader)) = self.leader(volume.group_id) else { return false };
        let answers = |it: &&Replica| leader.voters.contains(&it.id.0) && self.report(it).is_some();
        let (stalled, working): (Vec<&Replica>, Vec<&Replica>) =
            (self.state.replicas_of(volume.group_id))
                .filter(answers)
                .partition(|it| self.is_stalled(it));
        // In a change of members the voters are those of both sets, and so more.
        let voters = leader.voters.len();
        voters == volume.replica_count as usize
            && !stalled.is_empty()
            && working.len() * 2 <= voters
    }

    /// A volume's health.
    pub fn health(&self, volume: &Volume) -> api::VolumeHealth {
        if volume.phase != VolumePhase::Ready || !self.reports.contains_key(&volume.shard) {
            return api::VolumeHealth::Unspecified;
        }
        if self.leader(volume.group_id).is_none() || self.needs_stalled_voter(volume) {
            return api::VolumeHealth::Unavailable;
        }
        let replicas = self.state.replicas_of(volume.group_id);
        let good = replicas.filter(|it| it.state == ReplicaState::Ready && self.in_sync(it));
        match count(good.count()) >= volume.replica_count {
            true => api::VolumeHealth::Ok,
            false => api::VolumeHealth::Degraded,
        }
    }

    /// A volume.
    pub fn volume(&self, volume: &Volume) -> api::Volume {
        let phase = match volume.phase {
            VolumePhase::Creating => api::VolumePhase::Creating,
            VolumePhase::Ready if volume.headless => api::VolumePhase::Deleting,
            VolumePhase::Ready => api::VolumePhase::Ready,
            VolumePhase::Deleting => api::VolumePhase::Deleting,
        };
        let counted = self.counted_by(volume);
        api::Volume {
            id: volume.id.to_string(),
            name: volume.name.clone(),
            size_bytes: volume.size_bytes,
            replicas: volume.replica_count,
            phase: phase.into(),
            family: volume.group_id.0,
            created_at_ms: volume.created_at_ms,
            leader_node: self.leader(volume.group_id).map_or(0, |(node, _)| node.0),
            health: self.health(volume).into(),
            shard: volume.shard.0,
            leases: volume.leases.iter().map(|lease| api_lease(volume, lease)).collect(),
            lease_revision: Some(volume.lease_revision),
            used_bytes: counted.and_then(|report| report.used_bytes),
            origin: api_origin(&self.state, volume),
            snapshots: count(listed(volume)),
            snapshot_bytes: counted.map(|report| report.history_bytes),
            shared_bytes: shared_bytes(&self.state, volume),
            rollback: api_rollback(volume),
            flattening: volume.rewrites.flatten.is_some(),
            progress: self.leader(volume.group_id).and_then(|(_, it)| api_progress(volume, it)),
        }
    }

    /// The report with a volume's space: its leader's, or else that of the replica that has applied
    /// the most.
    fn counted_by(&self, volume: &Volume) -> Option<&ReplicaReportV1> {
        let has_counted = |report: &&ReplicaReportV1| report.used_bytes.is_some();
        let leader = self.leader(volume.group_id).map(|(_, leader)| leader);
        leader.filter(has_counted).or_else(|| {
            let reports = self.state.replicas_of(volume.group_id).filter_map(|it| self.report(it));
            reports.filter(has_counted).max_by_key(|it| (it.applied_index, it.used_bytes))
        })
    }

    /// A replica's progress, while it copies blocks from its leader.
    pub fn rebuild(&self, replica: &Replica) -> Option<api::Rebuild> {
        let (_, leader) = self.leader(replica.group_id)?;
        let found = leader.rebuilds.iter().rfind(|it| it.replica == replica.id.0);
        let lags = self.report(replica).is_some() && !self.in_sync(replica);
        let stall = leader.stalls.iter().find(|it| lags && it.replica == replica.id.0);
        let stall = stall.map(|it| api::Stall {
            seconds: it.seconds,
            failures: it.failures,
            last_error: it.last_error.trim_start_matches("peer refused: ").to_owned(),
        });
        let (done_bytes, left_bytes, bytes_per_second) = match (found, &stall) {
            (Some(it), None) => (it.done_bytes, it.left_bytes, it.bytes_per_second),
            (Some(it), Some(_)) => (it.done_bytes, it.left_bytes, 0),
            (None, Some(_)) => (0, leader.used_bytes.unwrap_or(0), 0),
            (None, None) => return None,
        };
        let seconds_left = left_bytes.checked_div(bytes_per_second);
        Some(api::Rebuild { done_bytes, left_bytes, bytes_per_second, seconds_left, stall })
    }

    /// A volume's writers, as reported by its leader.
    pub fn writers_of(&self, volume: &Volume) -> Vec<api::Writer> {
        let leader = self.leader(volume.group_id).into_iter();
        let writers = leader.flat_map(|(_, report)| &report.writers);
        writers.map(|it| api::Writer { node: it.node, epoch: it.epoch }).collect()
    }

    /// A volume's replicas.
    pub fn replicas_of(&self, volume: &Volume) -> Vec<api::Replica> {
        self.state.replicas_of(volume.group_id).map(|replica| self.replica(replica)).collect()
    }

    /// A replica.
    pub fn replica(&self, replica: &Replica) -> api::Replica {
        let volume = self.state.volume_of_group(replica.group_id);
        let state = match replica.state {
            ReplicaState::Creating => api::ReplicaState::Creating,
            ReplicaState::Ready => api::ReplicaState::Ready,
            ReplicaState::Lost => api::ReplicaState::Lost,
            ReplicaState::Removing => api::ReplicaState::Removing,
            ReplicaState::Removed => api::ReplicaState::Removed,
        };
        let live = self.report(replica);
        api::Replica {
            id: replica.id.0,
            volume_id: volume.map(|volume| volume.id.to_string()).unwrap_or_default(),
            volume: volume.map(|volume| volume.name.clone()).unwrap_or_default(),
            node: replica.node.0,
            pool_id: replica.pool.to_string(),
            state: state.into(),
            role: live.map_or(api::ReplicaRole::Unspecified, role).into(),
            term: live.map_or(0, |live| live.term),
            last_log_index: live.map_or(0, |live| live.last_index),
            applied_index: live.map_or(0, |live| live.applied_index),
            lag_bytes: self.lag_bytes(replica),
            in_sync: self.in_sync(replica),
            live: live.is_some(),
            rebuild: self.rebuild(replica),
        }
    }

    /// A replica's lag: the share of the leader's retained log that it is not known to have, a good
    /// estimate if entries are similar in size. During a rebuild, the bytes left to copy.
    fn lag_bytes(&self, replica: &Replica) -> u64 {
        if let Some(rebuild) = self.rebuild(replica) {
            return rebuild.left_bytes;
        }
        let Some((_, leader)) = self.leader(replica.group_id) else { return 0 };
        if leader.replica == replica.id.0 || leader.last_index == 0 {
            return 0;
        }
        let matched = leader.matched.get(&replica.id.0).copied().unwrap_or(0);
        let is_empty = self.report(replica).is_some_and(|live| live.last_index == 0);
        if let Some(all) = leader.used_bytes.filter(|_| is_empty) {
            return all;
        }
        let kept = leader.last_index.saturating_sub(leader.purged_index).max(1);
        let behind = leader.last_index.saturating_sub(matched).min(kept);
        let bytes = u128::from(leader.retained_bytes) * u128::from(behind) / u128::from(kept);
        u64::try_from(bytes).unwrap_or(u64::MAX)
    }

    /// A node.
    pub fn node(&self, node: &Node) -> api::Node {
        let state = match node.state {
            NodeState::Registered => api::NodeState::Registered,
            NodeState::Active => api::NodeState::Active,
        };
        let liveness = match self.node_report(node.id) {
            Some(_) => api::NodeLiveness::Up,
            None => api::NodeLiveness::Down,
        };
        let kept = |replica: &&Replica| replica.state != ReplicaState::Removed;
        let leads = |it: &ReplicaReportV1| it.group_id != 0 && it.role == "leader" && !it.alone;
        let led = |report: &NodeReportV1| match report.leaders {
            Some(leaders) => leaders as usize,
            None => report.replicas.iter().filter(|replica| leads(replica)).count(),
        };
        let leaders = self.reports_of(node.id).map(led).sum();
        let working = self.state.pools_on(node.id).filter(|pool| pool.state == PoolState::Ok);
        let (capacity, used) = working.fold((0, 0), |(capacity, used), pool| {
            (capacity + pool.space.capacity_bytes, used + self.used_bytes(pool))
        });
        let version = self.node_report(node.id).map_or("", |report| &report.version);
        let pools = self.state.pools_on(node.id).filter(|pool| pool.state != PoolState::Lost);
        let nbd = self.node_report(node.id).into_iter().flat_map(|report| &report.nbd_addresses);
        api::Node {
            id: node.id.0,
            name: node.name.clone(),
            peer_address: node.peer_address.clone(),
            labels: node.labels.clone().into_iter().collect(),
            state: state.into(),
            liveness: liveness.into(),
            pools: count(pools.count()),
            replicas: count(self.state.replicas_on(node.id).filter(kept).count()),
            leaders: count(leaders),
            capacity_bytes: capacity,
            used_bytes: used,
            version: version.to_owned(),
            nbd_addresses: nbd.filter(|it| !it.starts_with("unix:")).cloned().collect(),
            nvme_address: self.node_report(node.id).map_or("", |it| &it.nvme_address).to_owned(),
        }
    }

    /// A pool.
    pub fn pool(&self, pool: &Pool) -> api::Pool {
        let in_it = self.state.replicas_on(pool.node);
        let in_it = in_it.filter(|replica| replica.pool == pool.id);
        let replicas = in_it.filter(|replica| replica.state != ReplicaState::Removed).count();
        api::Pool {
            id: pool.id.to_string(),
            node: pool.node.0,
            state: self.pool_state(pool).into(),
            capacity_bytes: pool.space.capacity_bytes,
            used_bytes: self.used_bytes(pool),
            replicas: count(replicas),
            boot_counter: pool.boot_counter,
            shard: pool.shard.0,
            path: self.live_pool(pool).map(|it| it.pool_path.clone()).unwrap_or_default(),
        }
    }

    /// A pool's state, from its node's live report or else as last recorded.
    pub fn pool_state(&self, pool: &Pool) -> api::PoolState {
        let failed = self.live_pool(pool).is_some_and(|report| !report.pool_failure.is_empty());
        let failed = failed || self.is_silent(pool);
        match pool.state {
            PoolState::Lost => api::PoolState::Lost,
            PoolState::Failed => api::PoolState::Failed,
            PoolState::Ok if failed => api::PoolState::Failed,
            PoolState::Ok => api::PoolState::Ok,
        }
    }

    /// Bytes used, from the node's live report or else as last recorded.
    pub fn used_bytes(&self, pool: &Pool) -> u64 {
        self.live_pool(pool).map_or(pool.space.used_bytes, |report| report.pool_used)
    }

    /// Bytes that the volumes with a replica on a pool hold, with their snapshots.
    pub fn needed_bytes(&self, pool: &Pool) -> u64 {
        let on_pool = self.state.replicas_on(pool.node).filter(|replica| replica.pool == pool.id);
        let kept = on_pool.filter(|replica| replica.state != ReplicaState::Removed);
        let volumes = kept.filter_map(|replica| self.state.volume_of_group(replica.group_id));
        let counted = volumes.filter_map(|volume| self.counted_by(volume));
        counted.map(|it| it.used_bytes.unwrap_or(0) + it.history_bytes).sum()
    }

    /// Bytes that volumes can still take.
    pub fn free_bytes(&self, pool: &Pool) -> u64 {
        self.live_pool(pool).map_or(pool.space.free_bytes(), |report| report.pool_free)
    }

    /// Bytes of a pool that only snapshots need; 0 if its node does not answer.
    pub fn snapshot_bytes(&self, pool: &Pool) -> u64 {
        let replicas = self.live_pool(pool).into_iter().flat_map(|report| &report.replicas);
        replicas.map(|replica| replica.history_bytes).sum()
    }

    /// Whether a pool's node answers, and its shard does not.
    pub fn is_silent(&self, pool: &Pool) -> bool {
        if pool.node == self.own && self.ended.contains_key(&pool.shard) {
            return true;
        }
        let reports = self.reports.get(&pool.shard);
        let is_silent = reports.is_some_and(|reports| !reports.contains_key(&pool.node));
        is_silent && self.node_report(pool.node).is_some()
    }

    /// The live report for a pool. A shard's report describes its one serving pool.
    pub fn live_pool(&self, pool: &Pool) -> Option<&NodeReportV1> {
        let serves = |other: &&Pool| other.state != PoolState::Lost;
        let of_shard = self.state.pools_of(pool.node, pool.shard);
        let only = of_shard.filter(serves).count() == 1;
        let report = self.reports.get(&pool.shard)?.get(&pool.node);
        report.filter(|_| only && serves(&pool))
    }
}

/// Finds a group's replica. A shard runs at most one, and [`StatusReport::take`] has sorted them.
fn of_group(report: &NodeReportV1, group_id: GroupId) -> Option<&ReplicaReportV1> {
    let at = report.replicas.binary_search_by_key(&group_id.0, |replica| replica.group_id).ok()?;
    report.replicas.get(at)
}

fn role(replica: &ReplicaReportV1) -> api::ReplicaRole {
    match replica.role.as_str() {
        "leader" => api::ReplicaRole::Leader,
        "follower" => api::ReplicaRole::Follower,
        "learner" => api::ReplicaRole::Learner,
        "candidate" => api::ReplicaRole::Candidate,
        _ => api::ReplicaRole::Unspecified,
    }
}

/// Converts a count to the interface's `u32`, saturating.
pub fn count(number: usize) -> u32 {
    u32::try_from(number).unwrap_or(u32::MAX)
}

/// The node of that name or number.
pub fn find_node(status_report: &StatusReport, name_or_id: &str) -> Result<NodeId, Status> {
    let node = status_report.state.find_node(name_or_id);
    node.map(|node| node.id).ok_or_else(|| node_unknown(name_or_id))
}

/// A lease of a volume.
pub fn api_lease(volume: &Volume, lease: &Lease) -> api::Lease {
    let mode = match lease.mode {
        LeaseMode::SingleNodeWriter => api::LeaseMode::SingleNodeWriter,
        LeaseMode::SingleNodeMultiWriter => api::LeaseMode::SingleNodeMultiWriter,
        LeaseMode::SingleNodePublisher => api::LeaseMode::SingleNodePublisher,
        LeaseMode::Readers => api::LeaseMode::Readers,
        LeaseMode::Writers => api::LeaseMode::Writers,
    };
    api::Lease {
        volume: volume.name.clone(),
        volume_id: volume.id.to_string(),
        host: lease.host.clone(),
        mode: mode.into(),
        read_only: lease.read_only,
        epoch: lease.epoch.get(),
        acquired_at_ms: lease.acquired_at_ms,
        reason: lease.reason.clone(),
    }
}
