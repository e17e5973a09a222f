//! A status report: what this node knows of the cluster at one moment, converted to the
//! administration interface's types.

mod changes;
pub mod plain_data;
mod plan;

use std::collections::BTreeMap;
use std::ops::{Deref, DerefMut};
use std::time::Duration;

use ballast_api::v1 as api;
use ballast_block::{NodeId, ShardId};
use ballast_node::cluster::health::{Observation, Role};
use ballast_node::cluster::nodes::Duty;
use ballast_node::cluster::planner::Patience;
use ballast_node::cluster::{
    Lease, LeaseMode, Node, NodeState, Pool, PoolState, Replica, ReplicaState, Volume, VolumePhase,
    pools, readers,
};
use ballast_node::cluster_group::Members;
use ballast_node::groups::{Cover, NodeReportV1, ReplicaReportV1};
use ballast_node::node;
use tokio::sync::Semaphore;
use tonic::Status;

use super::access::Access;
use super::ancestry::{api_origin, api_progress, api_rollback, listed, shared_bytes};
use super::errors::node_unknown;
use super::profile;
use crate::shard::{Condition, ShardEnded};

/// Timeout for the reports of each shard other than 0, so that a hung shard can't hide the rest.
const FURTHER_MAX: Duration = Duration::from_secs(3);

/// The cluster's state and what every node that answered reports of itself.
pub struct StatusReport {
    /// What health is judged by.
    pub seen: Observation,
    /// The volumes whose creation, change or deletion makes no progress, and for how long.
    pub stuck: Vec<(ballast_block::VolumeId, std::time::Duration)>,
    /// The cluster's nodes.
    pub members: Members,
    /// How long the planner waits.
    pub patience: Patience,
    /// The limit on provisioned volume size, in percent of pool capacity; `None` for no limit.
    pub overcommit_percent: Option<u64>,
    /// Why the cluster refuses pools of this node, by shard. Shard 0's only if that is for good.
    pub refused: BTreeMap<ShardId, String>,
    /// What the cluster waits for, if it serves nothing until it is migrated from an old release.
    pub migration: Option<String>,
}

impl Deref for StatusReport {
    type Target = Observation;

    fn deref(&self) -> &Observation {
        &self.seen
    }
}

impl DerefMut for StatusReport {
    fn deref_mut(&mut self) -> &mut Observation {
        &mut self.seen
    }
}

impl StatusReport {
    /// Collects the current state, and reports on the replicas in `cover`.
    ///
    /// # Errors
    /// [`ShardEnded`]: shard 0 does not serve.
    pub async fn take(access: &Access, cover: Cover) -> Result<Self, ShardEnded> {
        let (first, further) = access.shards.split_first().expect("a node has a shard");
        let of_first = first.ask(async move |node: node::Node| {
            let (admin, patience) = (node.admin(), node.upkeep().patience());
            (
                admin.observe(cover).await,
                admin.members(),
                patience,
                admin.refused(),
                admin.migration(),
            )
        });
        // Shard 0's report says why it is not accepted, so other nodes show that too.
        let why = async |node: node::Node| node.admin().refused().or(node.admin().not_accepted());
        let others = further.iter().map(async |shard| {
            let asked = tokio::time::timeout(FURTHER_MAX, shard.ask(why)).await;
            Some((shard.id(), asked.ok()?.ok()??))
        });
        let others = futures_util::future::join_all(others);
        let (of_first, others) = futures_util::future::join(of_first, others).await;
        let (seen, members, patience, refused, migration) = of_first?;
        let refused = refused.map(|reason| (first.id(), reason));
        let mut status_report = Self {
            seen,
            stuck: Vec::new(),
            members,
            patience,
            overcommit_percent: access.overcommit_percent,
            refused: others.into_iter().flatten().chain(refused).collect(),
            migration,
        };
        for shard in further {
            if let Condition::Ended(error) = shard.condition() {
                status_report.ended.insert(shard.id(), error.to_string());
            }
        }
        Ok(status_report)
    }

    /// Does work that grows with the volumes on another thread. The listeners' thread must go on
    /// answering probes and pings, or their senders take the node for dead.
    pub async fn study<T: Send + 'static>(
        self,
        work: impl FnOnce(Self) -> T + Send + 'static,
    ) -> T {
        // One at a time, so that many callers take no more cores from the hosts than one.
        static TURN: Semaphore = Semaphore::const_new(1);
        let turn = TURN.acquire().await;
        let studied = tokio::task::spawn_blocking(move || {
            let _turn = turn;
            work(self)
        });
        studied.await.expect("a panic ends the process")
    }

    /// A node's name in the configuration.
    pub fn name_of(&self, id: NodeId) -> &str {
        let configured = self.members.get(id).map(|contact| &contact.name);
        let name = self.state.node(id).map(|node| &node.name).or(configured);
        name.map_or("a node that is not known", |name| name)
    }

    /// When the report was made, by this node's wall clock.
    pub fn wall_ms(&self) -> u64 {
        self.node_report(self.own).map_or(0, |report| report.wall_ms)
    }

    /// A volume. `status::with_conditions` calls this, and knows the health.
    pub fn volume(&self, volume: &Volume, health: api::VolumeHealth) -> api::Volume {
        let phase = match volume.phase_for_users() {
            VolumePhase::Creating => api::VolumePhase::Creating,
            VolumePhase::Ready if volume.is_deleted() => api::VolumePhase::Deleting,
            VolumePhase::Ready => api::VolumePhase::Ready,
            VolumePhase::Deleting => api::VolumePhase::Deleting,
        };
        let counted = self.measured_by(volume);
        let lease = |lease: &Lease| {
            let place = readers::replica_under(&self.state, volume, lease.epoch, None);
            api::Lease { reader_node: place.unwrap_or_default().node.0, ..api_lease(volume, lease) }
        };
        api::Volume {
            id: volume.id.to_string(),
            name: volume.name.clone(),
            size_bytes: volume.size_bytes,
            replicas: volume.replica_count,
            phase: phase.into(),
            family: volume.part.group_id.0,
            created_at_ms: volume.created_at_ms,
            leader_node: self.leader(volume.part.group_id).map_or(0, |(node, _)| node.0),
            health: health.into(),
            shard: volume.shard.0,
            leases: volume.leases.iter().map(lease).collect(),
            lease_revision: Some(volume.lease_revision),
            used_bytes: counted.and_then(|report| report.used_bytes),
            origin: api_origin(&self.state, volume),
            snapshots: count(listed(volume)),
            snapshot_bytes: counted.map(|report| report.history_bytes),
            shared_bytes: shared_bytes(&self.state, volume),
            rollback: api_rollback(volume),
            flattening: volume.rewrites.flatten.is_some(),
            progress: self
                .leader(volume.part.group_id)
                .and_then(|(_, report)| api_progress(volume, report)),
            change: self.change(volume),
            change_cancelled: volume
                .part
                .changes
                .cancelled
                .map_or_default(|cause| cause.to_string()),
            disks: volume.disks.map_or_default(|class| class.to_string()),
            encryption: self.encryption(volume),
            backups: profile::backups(&self.state, volume),
            ..profile::shown(volume)
        }
    }

    /// How a volume is encrypted. After a recovery, only its replicas may know that it is.
    pub fn encryption(&self, volume: &Volume) -> Option<api::Encryption> {
        let (asked, report) = (volume.encryption.as_ref(), self.measured_by(volume));
        let said = report.and_then(|report| report.key.as_ref());
        let used = said.map(|said| said.key.id());
        let key =
            asked.map(|encryption| &encryption.key).or(used.as_ref().map(|key| &key.name))?.clone();
        let is_rekeyed = said.is_some_and(|said| {
            !said.has_old_blocks && asked.is_none_or(|encryption| encryption.asked <= said.asked)
        });
        Some(api::Encryption {
            key_version: used.filter(|used| used.name == key).map_or(0, |used| used.version),
            rekeying: report.map(|_| !is_rekeyed && volume.phase == VolumePhase::Ready),
            key,
            plain_data: plain_data::of(self, volume.id),
        })
    }

    /// A replica's progress, while it copies blocks from its leader.
    pub fn rebuild(&self, replica: &Replica) -> Option<api::Rebuild> {
        let (_, leader) = self.leader(replica.group_id)?;
        let found = leader.rebuilds.iter().rfind(|rebuild| rebuild.replica == replica.id.0);
        let stall = self.stall(replica).map(|stall| api::Stall {
            seconds: stall.seconds,
            failures: stall.failures,
            last_error: stall.last_error.trim_start_matches("peer refused: ").to_owned(),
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
        let leader = self.leader(volume.part.group_id).into_iter();
        let writers = leader.flat_map(|(_, report)| &report.writers);
        writers.map(|writer| api::Writer { node: writer.node, epoch: writer.epoch }).collect()
    }

    /// A volume's replicas, with those that join.
    pub fn replicas_of(&self, volume: &Volume) -> Vec<api::Replica> {
        self.with_joining(volume).map(|replica| self.replica(replica)).collect()
    }

    pub fn replica(&self, replica: &Replica) -> api::Replica {
        let volume = self.state.volume_of_group(replica.group_id);
        let state = match replica.state {
            ReplicaState::Creating => api::ReplicaState::Creating,
            ReplicaState::Ready
                if volume.is_some_and(|volume| volume.part.joining().contains(&replica.id)) =>
            {
                api::ReplicaState::Filling
            }
            ReplicaState::Ready => api::ReplicaState::Ready,
            ReplicaState::Lost => api::ReplicaState::Lost,
            ReplicaState::Removing => api::ReplicaState::Removing,
            ReplicaState::Removed => api::ReplicaState::Removed,
        };
        let live = self.report(replica);
        api::Replica {
            id: replica.id.0,
            volume_id: volume.map_or_default(|volume| volume.id.to_string()),
            volume: volume.map_or_default(|volume| volume.name.clone()),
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
            chosen: volume.is_some_and(|volume| volume.chosen_nodes.contains(&replica.node)),
            chosen_to_lead: volume.is_some_and(|volume| volume.chosen_leader == Some(replica.node)),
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

    /// Whether a retired pool is empty, and its node runs without it.
    pub fn is_taken_out(&self, pool: &Pool) -> bool {
        self.state.is_emptied(pool) && self.pool_state(pool) != PoolState::Ok
    }

    pub fn node(&self, node: &Node) -> api::Node {
        let state = match node.state {
            NodeState::Registered => api::NodeState::Registered,
            NodeState::Active => api::NodeState::Active,
        };
        let liveness = match self.node_report(node.id) {
            Some(_) => api::NodeLiveness::Up,
            None => api::NodeLiveness::Down,
        };
        let leads = |report: &ReplicaReportV1| report.group_id != 0 && report.is_followed();
        let led = |report: &NodeReportV1| match report.leaders {
            Some(leaders) => leaders as usize,
            None => report.replicas.iter().filter(|replica| leads(replica)).count(),
        };
        let leaders = self.reports_of(node.id).map(led).sum();
        let works = |pool: &&Pool| self.pool_state(pool) == PoolState::Ok;
        let working = self.state.pools_on(node.id).filter(works);
        let (capacity, used) = working.fold((0, 0), |(capacity, used), pool| {
            (capacity + pool.space.capacity_bytes, used + self.used_bytes(pool))
        });
        let version = self.node_report(node.id).map_or("", |report| &report.version);
        let pools = self.state.pools_on(node.id).filter(|pool| pool.state != PoolState::Lost);
        let pools = pools.filter(|pool| !self.is_taken_out(pool));
        let nbd = self.node_report(node.id).into_iter().flat_map(|report| &report.nbd_addresses);
        api::Node {
            id: node.id.0,
            name: node.name.clone(),
            peer_address: node.peer_address.clone(),
            labels: node.labels.clone().into_iter().collect(),
            state: state.into(),
            liveness: liveness.into(),
            pools: count(pools.count()),
            replicas: count(
                self.state.pools_on(node.id).map(|pool| self.state.replica_count_of(pool.id)).sum(),
            ),
            leaders: count(leaders),
            capacity_bytes: capacity,
            used_bytes: used,
            learner: !node.votes,
            cordoned: matches!(node.duty, Duty::Cordoned | Duty::Draining),
            draining: node.duty == Duty::Draining,
            leaving: node.duty == Duty::Leaving,
            maintenance_until_ms: node.maintenance.as_ref().map(|maintenance| maintenance.until_ms),
            version: version.to_owned(),
            nbd_addresses: nbd.filter(|address| !address.starts_with("unix:")).cloned().collect(),
            nvme_address: self
                .node_report(node.id)
                .map_or("", |report| &report.nvme_address)
                .to_owned(),
        }
    }

    pub fn pool(&self, pool: &Pool) -> api::Pool {
        let state = match self.pool_state(pool) {
            PoolState::Ok => api::PoolState::Ok,
            PoolState::Failed => api::PoolState::Failed,
            PoolState::Lost => api::PoolState::Lost,
        };
        let condition = match pool.disk.condition {
            pools::Condition::Sound => api::DiskCondition::Sound,
            pools::Condition::Slow => api::DiskCondition::Slow,
            pools::Condition::Failing => api::DiskCondition::Failing,
        };
        api::Pool {
            id: pool.id.to_string(),
            node: pool.node.0,
            state: state.into(),
            capacity_bytes: pool.space.capacity_bytes,
            used_bytes: self.used_bytes(pool),
            replicas: count(self.state.replica_count_of(pool.id)),
            boot_counter: pool.boot_counter,
            shard: pool.shard.0,
            path: self.live_pool(pool).map_or_default(|report| report.pool_path.clone()),
            class: pool.disk.class.map_or_default(|class| class.to_string()),
            condition: condition.into(),
            retired: pool.disk.is_retired,
        }
    }
}

fn role(replica: &ReplicaReportV1) -> api::ReplicaRole {
    match replica.role() {
        Role::Leader => api::ReplicaRole::Leader,
        Role::Follower => api::ReplicaRole::Follower,
        Role::Learner => api::ReplicaRole::Learner,
        Role::Candidate => api::ReplicaRole::Candidate,
        Role::Stopped | Role::Unknown => api::ReplicaRole::Unspecified,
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
        reader_node: 0,
    }
}

#[cfg(test)]
mod tests {
    use std::thread;

    use crate::admin::volumes::tests::{leased, status_report};

    #[test]
    fn a_report_is_not_studied_on_the_listeners_thread() {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let studied = status_report(leased(1, 0)).study(|_| thread::current().id());
        assert_ne!(runtime.block_on(studied), thread::current().id());
    }
}
