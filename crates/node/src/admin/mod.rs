//! A shard's status for peers and the control plane: reports, load, metrics, and the pool's feature
//! level.

mod accept_loss;
pub(crate) mod level;
pub mod load;
mod metrics;
pub mod security;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use ballast_block::{DiskClass, GroupId, NodeId, NodeShard, ReplicaId, ShardId};
use ballast_cluster::backups::calendar::time_zone;
use ballast_cluster::health::{KeyInMemoryV1, Observation, WatchV1};
use ballast_cluster::{ClusterState, InTheWay, PoolState};
use ballast_env::clock::timeout;
use ballast_secure::at_rest::KeyProblem;

pub use self::accept_loss::LossNotAccepted;
pub use self::level::{LevelNow, RiseError};
pub use self::metrics::describe_metrics;
use crate::cluster_group::{ClusterGroup, Members};
use crate::context::ShardContext;
use crate::groups::{Cover, Groups, NodeReportV1, ReportAskV1};
use crate::hosts::Hosts;
use crate::peers::calls::refused;
use crate::peers::connection::PeerError;
use crate::peers::links::Links;
use crate::repair::{Finding, Repair, Resyncs, ScrubNow};
use crate::shards::PoolLevels;

/// Longest that a node with a failed disk keeps running in order to report the failure.
const FAILURE_REPORT_MAX: Duration = Duration::from_secs(2);

/// What the operating system says about a pool's disk or file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskNow {
    /// Its size in bytes, which may have grown since the pool was opened.
    pub bytes: u64,
    /// It is a file in memory.
    pub is_in_memory: bool,
    /// Its class, if that is configured or can be told.
    pub class: Option<DiskClass>,
}

/// One shard's answers about itself. It asks the modules below.
pub struct Admin {
    context: Rc<ShardContext>,
    /// What the migration of an old cluster was last found to wait for.
    migration_blockers: RefCell<Vec<InTheWay>>,
    disk: Cell<DiskNow>,
    watch: RefCell<Option<WatchV1>>,
    levels: PoolLevels,
    links: Rc<Links>,
    cluster: Rc<ClusterGroup>,
    groups: Rc<Groups>,
    repair: Rc<Repair>,
    hosts: Rc<Hosts>,
}

impl Admin {
    pub(crate) fn new(
        context: &Rc<ShardContext>,
        levels: &PoolLevels,
        groups: &Rc<Groups>,
        repair: &Rc<Repair>,
        hosts: &Rc<Hosts>,
    ) -> Rc<Self> {
        Rc::new(Self {
            context: context.clone(),
            migration_blockers: RefCell::default(),
            disk: Cell::default(),
            watch: RefCell::default(),
            levels: levels.clone(),
            links: groups.links.clone(),
            cluster: groups.cluster.clone(),
            groups: groups.clone(),
            repair: repair.clone(),
            hosts: hosts.clone(),
        })
    }

    pub fn cluster_state(&self) -> std::cell::Ref<'_, ClusterState> {
        self.cluster.state()
    }

    pub fn members(&self) -> Members {
        self.cluster.members()
    }

    /// Whether this node serves: its pool is open and the cluster has accepted it.
    pub fn is_ready(&self) -> bool {
        self.groups.is_accepted() && self.context.pool.failure().borrow().is_none()
    }

    /// Whether this node has links to a majority of the cluster group. For shard 0.
    pub fn reaches_majority(&self) -> bool {
        let is_linked = |place| self.links.is_up(place);
        self.cluster.group().is_some_and(|group| group.has_majority(is_linked))
    }

    /// Whether that is this node, or one that it has a link to.
    pub fn is_linked(&self, node: NodeId) -> bool {
        self.links.reaches(node)
    }

    /// Why the cluster has permanently refused this node's pool, if it has.
    pub fn refused(&self) -> Option<String> {
        self.groups.refusal()
    }

    /// Why the cluster has not accepted this start of the pool so far, if it has said.
    pub fn not_accepted(&self) -> Option<String> {
        self.groups.not_accepted()
    }

    /// Reports to the cluster that this node's pool has failed, so that other nodes show it. Best
    /// effort: the node is about to exit.
    pub async fn report_failure(&self) {
        self.context.stopping.send_replace(true);
        let id = self.links.identity().pool;
        let Some(pool) = self.cluster.state().pool(id).copied() else { return };
        let reported = self.cluster.report_pool(&pool, PoolState::Failed);
        timeout(&self.context.env, FAILURE_REPORT_MAX, reported).await;
    }

    /// Reports the pool of another shard of this node as failed, so that other nodes show it and
    /// placement avoids it. Returns whether the cluster has recorded that. The pool's next start
    /// clears the failure.
    pub async fn report_ended(&self, shard: ShardId) -> bool {
        let pools: Vec<_> = {
            let state = self.cluster_state();
            let of_shard = state.pools_of(self.context.config.node, shard);
            of_shard.filter(|pool| pool.state == PoolState::Ok).copied().collect()
        };
        for pool in pools {
            if self.cluster.report_pool(&pool, PoolState::Failed).await.is_err() {
                return false;
            }
        }
        true
    }

    /// Begins an observation with what this node knows without asking.
    pub fn observation(&self) -> Observation {
        let own = self.context.config.node;
        Observation::new(own, self.members().count(), self.cluster_state().clone())
    }

    /// The state, with the reports that this shard collects (`crates/node/src/groups/report.rs`).
    pub async fn observe(&self, cover: Cover) -> Observation {
        let reports = self.reports_on(cover).await;
        let mut seen = self.observation();
        seen.add(reports);
        seen
    }

    /// The reports alone.
    pub async fn reports_on(&self, cover: Cover) -> BTreeMap<NodeShard, NodeReportV1> {
        self.groups.all_reports(cover, self.report(cover)).await
    }

    /// Answers a peer that asks for the report of this shard, or of another of this node.
    pub(crate) async fn answer_report(&self, ask: ReportAskV1) -> Result<NodeReportV1, PeerError> {
        let Some(shard) = ask.shard.map(ShardId) else { return Ok(self.report(ask.cover())) };
        let report = self.groups.report_of(self.context.config.node.at(shard), ask.cover()).await;
        report.ok_or_else(|| refused(format!("{shard} is not running")))
    }

    pub fn report(&self, cover: Cover) -> NodeReportV1 {
        let mut report = self.groups.report(cover);
        for replica in
            report.replicas.iter_mut().filter(|replica| replica.group_id != GroupId::CLUSTER.0)
        {
            let (group_id, id) = (GroupId(replica.group_id), ReplicaId(replica.replica));
            replica.rebuilds = self.repair.rebuilds_of(group_id);
            replica.stalls = self.links.transfers.stalled(group_id, self.context.env.now());
            let found = |finding| self.repair.scrubs.of(finding, id).len() as u64;
            replica.differing = found(Finding::Differing);
            replica.unrepaired =
                found(Finding::Unrepaired).max(self.groups.unserved.count(group_id));
        }
        if let Some(error) = &self.context.stands_in {
            report.pool_failure = error.to_string();
        }
        report.watch = self.watch.borrow().clone();
        let disk = self.disk.get();
        report.pool_in_memory = disk.is_in_memory;
        let geometry = self.context.pool.segments().geometry();
        report.pool_unused = geometry.growth_to(disk.bytes);
        report.pool_outgrown = geometry.is_outgrown_by(disk.bytes);
        report.write_micros =
            self.context.pool.symptoms().write_time.map(|time| time.as_micros() as u64);
        report.nbd_addresses = self.hosts.nbd_addresses().iter().map(ToString::to_string).collect();
        report.nvme_address = self.hosts.nvme_portal();
        report.grpc_address =
            self.context.config.grpc_listen.as_ref().map_or_default(ToString::to_string);
        if cover == Cover::All && self.cluster.member().is_some() {
            let security =
                report.security.insert(self.context.config.security.report(report.wall_ms));
            security.exposure = Some(self.context.config.exposure.clone());
            let state = self.cluster_state();
            let zones = state.backups().schedules().values().map(|schedule| schedule.zone.clone());
            report.zones_missing = zones.filter(|zone| time_zone(zone).is_none()).collect();
        }
        if matches!(cover, Cover::All | Cover::NODE) {
            self.add_keys(&mut report);
        }
        report
    }

    fn add_keys(&self, report: &mut NodeReportV1) {
        let ring = &self.context.config.keys;
        report.keys = ring.keys().iter().map(|key| key.id().clone().into()).collect();
        for KeyProblem { message: problem, only_in_memory } in ring.problems() {
            match only_in_memory {
                Some(key) => {
                    report.keys_only_in_memory.push(KeyInMemoryV1 { key: key.into(), problem })
                }
                None => report.key_problems.push(problem),
            }
        }
    }

    /// Takes what the program has learnt about the pool's disk, for the reports.
    pub fn note_disk(&self, disk: DiskNow) {
        self.disk.set(disk);
    }

    pub(crate) fn disk(&self) -> DiskNow {
        self.disk.get()
    }

    /// Takes the planner's clocks, for the reports.
    pub fn note_watch(&self, watch: WatchV1) {
        self.watch.replace(Some(watch));
    }

    pub fn scrubbed(&self) -> ScrubNow {
        self.repair.scrubbed()
    }

    /// Resyncs since the start.
    pub fn resyncs(&self) -> Resyncs {
        self.repair.resyncs()
    }
}
