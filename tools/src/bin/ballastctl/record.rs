//! The output types. Their field names are the stable JSON interface, so fields are only ever
//! added. Sizes are bytes, times milliseconds since 1970; `null` means unknown.

use std::collections::BTreeMap;

use ballast_api::v1;
use serde::Serialize;

use crate::attributes::Profile;
use crate::keys::Encryption;
use crate::leases::Lease;
use crate::replicas::Change;
use crate::rewrites::{LastRollback, Progress};

#[derive(Debug, Serialize)]
pub struct Volume {
    pub id: String,
    pub name: String,
    pub size_bytes: u64,
    pub used_bytes: Option<u64>,
    pub replicas: u32,
    pub phase: &'static str,
    pub health: &'static str,
    pub leader_node: Option<u32>,
    pub family: u64,
    pub shard: u32,
    pub created_at_ms: u64,
    pub leases: Vec<Lease>,
    pub snapshots: u32,
    /// What only its snapshots and their clones still need.
    pub snapshot_bytes: Option<u64>,
    /// What a clone's source had written.
    pub shared_bytes: Option<u64>,
    /// `null` unless it is a clone.
    pub source: Option<Source>,
    pub rollback: Option<LastRollback>,
    pub flattening: bool,
    /// Of the rollback that is running, or else of the flatten or the rekey.
    pub progress: Option<Progress>,
    /// The change of its replicas that is under way.
    pub change: Option<Change>,
    /// Why that change, or else the last one, was cancelled.
    pub change_cancelled: Option<String>,
    /// The class of disks that it asks for.
    pub disks: Option<String>,
    /// `null` if it is plain.
    pub encryption: Option<Encryption>,
    /// Left out while the cluster knows no repository, and the volume has no schedule.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backups: Option<crate::backups::OfVolume>,
    #[serde(flatten)]
    pub profile: Profile,
}

/// What a clone was made from. The snapshot is `null` if a volume was named.
#[derive(Debug, Serialize)]
pub struct Source {
    pub snapshot: Option<String>,
    pub snapshot_id: Option<String>,
    pub volume: Option<String>,
    pub volume_id: Option<String>,
    pub depth: u32,
    pub volume_deleted: bool,
    pub flattened: bool,
    /// Snapshots of the clone from before it was flattened, which keep the source in use.
    pub kept_by: Vec<String>,
}

/// A replica. The fields from `role` on come from its last report, and are unknown without one.
#[derive(Debug, Serialize)]
pub struct Replica {
    pub id: u64,
    pub volume: String,
    pub volume_id: String,
    pub node: u32,
    pub pool_id: String,
    pub state: &'static str,
    pub role: &'static str,
    pub term: Option<u64>,
    pub last_log_index: Option<u64>,
    pub applied_index: Option<u64>,
    pub lag_bytes: Option<u64>,
    pub in_sync: Option<bool>,
    pub rebuild: Option<Rebuild>,
}

/// The progress of a replica that is copying blocks from its leader.
#[derive(Debug, Serialize)]
pub struct Rebuild {
    pub done_bytes: u64,
    pub left_bytes: u64,
    pub bytes_per_second: u64,
    pub seconds_left: Option<u64>,
    /// `null` while it advances.
    pub stall: Option<Stall>,
    /// The human-readable form.
    #[serde(skip)]
    pub text: String,
}

/// A rebuild that has not advanced for `seconds`.
#[derive(Debug, Serialize)]
pub struct Stall {
    pub seconds: u64,
    pub failures: u32,
    pub last_error: Option<String>,
}

#[derive(Debug, Serialize)]
pub struct Node {
    pub id: u32,
    pub name: String,
    pub peer_address: String,
    pub labels: BTreeMap<String, String>,
    pub state: &'static str,
    pub liveness: &'static str,
    pub pools: u32,
    pub replicas: u32,
    pub leaders: u32,
    pub capacity_bytes: u64,
    pub used_bytes: u64,
    pub version: Option<String>,
    pub role: &'static str,
}

#[derive(Debug, Serialize)]
pub struct Pool {
    pub id: String,
    pub node: u32,
    pub shard: u32,
    pub state: &'static str,
    pub capacity_bytes: u64,
    pub used_bytes: u64,
    pub replicas: u32,
    pub boot_counter: u64,
    pub path: Option<String>,
    /// Of its disk.
    pub class: Option<String>,
    pub condition: &'static str,
    pub retired: bool,
}

/// The cluster.
#[derive(Debug, Serialize)]
pub struct Status {
    pub health: &'static str,
    pub reasons: Vec<Reason>,
    pub notes: Vec<Reason>,
    pub cluster_id: String,
    pub generation: u64,
    pub leader_node: Option<u32>,
    pub answering_node: u32,
    pub revision: u64,
    pub counts: Counts,
    /// Whether the table has a line for every reason.
    #[serde(skip)]
    pub detail: bool,
}

/// `ballastctl cluster level`.
#[derive(Debug, Serialize)]
pub struct Level {
    pub level: u32,
    pub next: Option<u32>,
    pub in_the_way: Vec<String>,
}

/// A reason why the cluster is unhealthy.
#[derive(Clone, Debug, Serialize)]
pub struct Reason {
    pub severity: &'static str,
    pub code: String,
    pub object: String,
    pub message: String,
    pub since_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub muted_until_ms: Option<u64>,
    /// The node of the pool that it is about.
    #[serde(skip)]
    pub node: Option<u32>,
}

/// Cluster-wide totals.
#[derive(Debug, Serialize)]
pub struct Counts {
    pub nodes: u32,
    pub nodes_up: u32,
    pub pools: u32,
    pub pools_ok: u32,
    pub volumes: u32,
    pub volumes_ok: u32,
    pub volumes_degraded: u32,
    pub volumes_unavailable: u32,
    pub volumes_deleting: u32,
    pub replicas: u32,
    pub capacity_bytes: u64,
    pub used_bytes: u64,
    pub promised_bytes: u64,
    pub snapshots: u32,
}

/// `ballastctl volume create`.
#[derive(Debug, Serialize)]
pub struct Created {
    pub volume: Volume,
    /// The volume already existed and is unchanged.
    pub existed: bool,
}

/// `ballastctl volume resize`.
#[derive(Debug, Serialize)]
pub struct OneVolume {
    pub volume: Volume,
}

/// `ballastctl volume show`.
#[derive(Debug, Serialize)]
pub struct VolumeDetail {
    pub volume: Volume,
    pub replicas: Vec<Replica>,
    pub writers: Vec<Writer>,
}

/// A client that has a volume open for writing.
#[derive(Debug, Serialize)]
pub struct Writer {
    /// The node that serves it.
    pub node: u32,
    /// The epoch of its lease. `null`, like `host`, if it has no lease.
    pub epoch: Option<u64>,
    pub host: Option<String>,
}

/// `ballastctl volume list`.
#[derive(Debug, Serialize)]
pub struct Volumes {
    pub volumes: Vec<Volume>,
}

/// `ballastctl volume delete`.
#[derive(Debug, Serialize)]
pub struct Deleted {
    pub deleted: bool,
    /// Its snapshots, which stay.
    pub snapshots: u32,
    /// Its clones, which stay.
    pub clones: Vec<String>,
    /// For how long the trash keeps it; 0 = it is gone.
    pub kept_seconds: u64,
}

impl From<v1::DeleteVolumeResponse> for Deleted {
    fn from(it: v1::DeleteVolumeResponse) -> Self {
        let v1::DeleteVolumeResponse { deleted, snapshots, clones, kept_seconds } = it;
        Self { deleted, snapshots, clones, kept_seconds }
    }
}

/// `ballastctl volume move-leader`.
#[derive(Debug, Serialize)]
pub struct LeaderMoved {
    pub leader_node: u32,
}

/// `ballastctl pool replace`.
#[derive(Debug, Serialize)]
pub struct PoolReplaced {
    /// The abandoned pool.
    pub pool: String,
    pub node: u32,
    pub shard: u32,
    /// The replacement number; 0 if the pool was already replaced or the new pool needs none.
    pub replacement: u64,
    /// The new pool is formatted without a replacement number.
    pub without_number: bool,
    /// The least size of the new disk or file.
    pub least_bytes: Option<u64>,
}

/// `ballastctl node list`.
#[derive(Debug, Serialize)]
pub struct Nodes {
    pub nodes: Vec<Node>,
}

/// `ballastctl node show`.
#[derive(Debug, Serialize)]
pub struct NodeDetail {
    pub node: Node,
    pub pools: Vec<Pool>,
}

/// `ballastctl pool list`.
#[derive(Debug, Serialize)]
pub struct Pools {
    pub pools: Vec<Pool>,
}

impl From<v1::Volume> for Volume {
    fn from(it: v1::Volume) -> Self {
        let phase = match it.phase() {
            v1::VolumePhase::Unspecified => "unknown",
            v1::VolumePhase::Creating => "creating",
            v1::VolumePhase::Ready => "ready",
            v1::VolumePhase::Deleting => "deleting",
        };
        let health = match it.health() {
            v1::VolumeHealth::Unspecified => "unknown",
            v1::VolumeHealth::Ok => "ok",
            v1::VolumeHealth::Degraded => "degraded",
            v1::VolumeHealth::Unavailable => "unavailable",
            v1::VolumeHealth::DataLoss => "data-loss",
        };
        Self {
            phase,
            health,
            profile: Profile::from(&it),
            leader_node: known(it.leader_node),
            id: it.id,
            name: it.name,
            size_bytes: it.size_bytes,
            used_bytes: it.used_bytes,
            replicas: it.replicas,
            family: it.family,
            shard: it.shard,
            created_at_ms: it.created_at_ms,
            leases: it.leases.into_iter().map(Lease::from).collect(),
            snapshots: it.snapshots,
            snapshot_bytes: it.snapshot_bytes,
            shared_bytes: it.shared_bytes,
            source: it.origin.map(Source::from),
            rollback: it.rollback.map(LastRollback::from),
            flattening: it.flattening,
            encryption: it.encryption.map(Encryption::from),
            disks: known(it.disks),
            backups: it.backups.map(Into::into),
            progress: it.progress.map(Progress::from),
            change: it.change.map(Change::from),
            change_cancelled: known(it.change_cancelled),
        }
    }
}

impl From<v1::VolumeOrigin> for Source {
    fn from(it: v1::VolumeOrigin) -> Self {
        Self {
            snapshot: known(it.snapshot),
            snapshot_id: known(it.snapshot_id),
            volume: known(it.volume),
            volume_id: known(it.volume_id),
            depth: it.depth,
            volume_deleted: it.volume_deleted,
            flattened: it.flattened,
            kept_by: it.kept_by,
        }
    }
}

impl VolumeDetail {
    /// Builds the record from a node's response about an existing volume.
    pub fn new(volume: v1::Volume, replicas: Vec<v1::Replica>, writers: Vec<v1::Writer>) -> Self {
        let volume = Volume::from(volume);
        let writer = |writer: v1::Writer| {
            let lease = volume.leases.iter().find(|lease| lease.epoch == writer.epoch);
            let host = lease.map(|lease| lease.host.clone());
            Writer { node: writer.node, epoch: known(writer.epoch), host }
        };
        let writers = writers.into_iter().map(writer).collect();
        Self { replicas: replicas.into_iter().map(Replica::from).collect(), writers, volume }
    }
}

impl From<v1::Replica> for Replica {
    fn from(it: v1::Replica) -> Self {
        let state = match it.state() {
            v1::ReplicaState::Unspecified => "unknown",
            v1::ReplicaState::Creating => "creating",
            v1::ReplicaState::Ready => "ready",
            v1::ReplicaState::Lost => "lost",
            v1::ReplicaState::Removing => "removing",
            v1::ReplicaState::Removed => "removed",
            v1::ReplicaState::Filling => "filling",
        };
        let role = match it.role() {
            v1::ReplicaRole::Unspecified => "unknown",
            v1::ReplicaRole::Leader => "leader",
            v1::ReplicaRole::Follower => "follower",
            v1::ReplicaRole::Learner => "learner",
            v1::ReplicaRole::Candidate => "candidate",
        };
        Self {
            state,
            role: if it.live { role } else { "unknown" },
            term: it.live.then_some(it.term),
            last_log_index: it.live.then_some(it.last_log_index),
            applied_index: it.live.then_some(it.applied_index),
            lag_bytes: it.live.then_some(it.lag_bytes),
            in_sync: it.live.then_some(it.in_sync),
            rebuild: it.rebuild.map(Rebuild::from),
            id: it.id,
            volume: it.volume,
            volume_id: it.volume_id,
            node: it.node,
            pool_id: it.pool_id,
        }
    }
}

impl From<v1::Rebuild> for Rebuild {
    fn from(it: v1::Rebuild) -> Self {
        let text = it.to_string();
        let v1::Rebuild { done_bytes, left_bytes, bytes_per_second, seconds_left, stall } = it;
        let stall = stall.map(|v1::Stall { seconds, failures, last_error }| Stall {
            seconds,
            failures,
            last_error: known(last_error),
        });
        Self { done_bytes, left_bytes, bytes_per_second, seconds_left, stall, text }
    }
}

impl From<v1::Node> for Node {
    fn from(it: v1::Node) -> Self {
        let state = match it.state() {
            _ if it.leaving => "leaving",
            _ if it.maintenance_until_ms.is_some() => "maintenance",
            _ if it.draining => "draining",
            _ if it.cordoned => "cordoned",
            v1::NodeState::Unspecified => "unknown",
            v1::NodeState::Registered => "registered",
            v1::NodeState::Active => "active",
        };
        let liveness = match it.liveness() {
            v1::NodeLiveness::Unspecified => "unknown",
            v1::NodeLiveness::Up => "up",
            v1::NodeLiveness::Down => "down",
        };
        Self {
            state,
            liveness,
            role: if it.learner { "learner" } else { "voter" },
            id: it.id,
            name: it.name,
            peer_address: it.peer_address,
            labels: it.labels,
            pools: it.pools,
            replicas: it.replicas,
            leaders: it.leaders,
            capacity_bytes: it.capacity_bytes,
            used_bytes: it.used_bytes,
            version: Some(it.version).filter(|version| !version.is_empty()),
        }
    }
}

impl From<v1::Pool> for Pool {
    fn from(it: v1::Pool) -> Self {
        let state = match it.state() {
            v1::PoolState::Unspecified => "unknown",
            v1::PoolState::Ok => "ok",
            v1::PoolState::Failed => "failed",
            v1::PoolState::Lost => "lost",
        };
        let condition = match it.condition() {
            v1::DiskCondition::Unspecified => "unknown",
            v1::DiskCondition::Sound => "sound",
            v1::DiskCondition::Slow => "slow",
            v1::DiskCondition::Failing => "failing",
        };
        Self {
            state,
            condition,
            class: known(it.class),
            retired: it.retired,
            id: it.id,
            node: it.node,
            shard: it.shard,
            capacity_bytes: it.capacity_bytes,
            used_bytes: it.used_bytes,
            replicas: it.replicas,
            boot_counter: it.boot_counter,
            path: known(it.path),
        }
    }
}

impl From<v1::GetStatusResponse> for Status {
    fn from(it: v1::GetStatusResponse) -> Self {
        let health = health_name(it.health());
        let reason = |reason: v1::HealthReason| Reason {
            severity: health_name(reason.severity()),
            code: reason.code,
            object: reason.object,
            message: reason.message,
            since_ms: known(reason.since_ms),
            muted_until_ms: reason.muted_until_ms,
            node: known(reason.node),
        };
        let counts = it.counts.unwrap_or_default();
        Self {
            health,
            reasons: it.reasons.into_iter().map(reason).collect(),
            notes: it.notes.into_iter().map(reason).collect(),
            cluster_id: it.cluster_id,
            generation: it.generation,
            leader_node: known(it.leader_node),
            answering_node: it.answering_node,
            revision: it.revision,
            detail: false,
            counts: Counts {
                nodes: counts.nodes,
                nodes_up: counts.nodes_up,
                pools: counts.pools,
                pools_ok: counts.pools_ok,
                volumes: counts.volumes,
                volumes_ok: counts.volumes_ok,
                volumes_degraded: counts.volumes_degraded,
                volumes_unavailable: counts.volumes_unavailable,
                volumes_deleting: counts.volumes_deleting,
                replicas: counts.replicas,
                capacity_bytes: counts.capacity_bytes,
                used_bytes: counts.used_bytes,
                promised_bytes: counts.promised_bytes,
                snapshots: counts.snapshots,
            },
        }
    }
}

fn health_name(health: v1::ClusterHealth) -> &'static str {
    match health {
        v1::ClusterHealth::Unspecified => "unknown",
        v1::ClusterHealth::Ok => "ok",
        v1::ClusterHealth::Open => "open",
        v1::ClusterHealth::Degraded => "degraded",
        v1::ClusterHealth::Unavailable => "unavailable",
    }
}

fn known<N: Default + PartialEq>(number: N) -> Option<N> {
    Some(number).filter(|number| *number != N::default())
}
