//! The replicated and checkpointed form, as protobuf. Frozen: tags are never re-used, types never
//! changed; fields are only added, and a reader that must not ignore one is kept out by
//! `min_reader`.

mod numbers;

use std::collections::BTreeMap;

use prost::{Message, Oneof};

pub use self::numbers::*;
use crate::attributes::wire::{ModifyRecord, ProfileRecord};
use crate::backups::command::{BackupRecord, RestoreRecord};
use crate::backups::{BackupsRecord, VolumeBackups};
use crate::changes::wire::{ChangeCommand, ChangesRecord};
use crate::disks::wire::{DiskCommand, DiskRecord};
use crate::keys::erasures::ErasuresRecord;
use crate::keys::wire::{EncryptionRecord, KeyCommandRecord, KeyRecord};
use crate::notices::wire::{NoticeRecord, NoticesRecord};
use crate::records;
use crate::roster::wire::{JoinedReply, RosterRecord};
use crate::security::wire::{RuleCommand, RulesRecord};
use crate::snapshot_groups::wire::{SnapshotGroup, SnapshotGroupRecord};
use crate::snapshots::wire as snapshots;
use crate::stops::wire::{MaintenanceRecord, StopRecord};
use crate::trash::wire::{TrashRecord, Trashed};

#[derive(Clone, PartialEq, Message)]
pub struct CommandRecord {
    #[prost(uint32, tag = "1")]
    pub min_reader: u32,
    #[prost(
        oneof = "CommandKind",
        tags = "16, 17, 18, 19, 20, 21, 22, 23, 24, 25, 26, 27, 28, 29, 30, 31, 32, 33, 34, 35, 36, 37, 38, 39, 40, 41, 42, 43, 44, 45, 46, 47, 48, 49, 50, 51, 52"
    )]
    pub kind: Option<CommandKind>,
}

#[derive(Clone, PartialEq, Oneof)]
pub enum CommandKind {
    #[prost(message, tag = "16")]
    RegisterNode(RegisterNode),
    #[prost(message, tag = "17")]
    NodeBooted(NodeBooted),
    #[prost(message, tag = "18")]
    ReportPool(ReportPool),
    #[prost(message, tag = "19")]
    CreateVolume(CreateVolume),
    #[prost(message, tag = "20")]
    ReplicaReady(ReplicaReady),
    #[prost(message, tag = "21")]
    GroupFormed(GroupFormed),
    #[prost(message, tag = "22")]
    ResizeVolume(ResizeVolume),
    #[prost(message, tag = "23")]
    DeleteVolume(DeleteVolume),
    #[prost(message, tag = "24")]
    ReplicaRemoved(ReplicaRemoved),
    #[prost(message, tag = "25")]
    ReplacePool(ReplacePool),
    #[prost(message, tag = "26")]
    ReplaceReplica(ReplaceReplica),
    #[prost(message, tag = "27")]
    AcquireLease(AcquireLease),
    #[prost(message, tag = "28")]
    ReleaseLease(ReleaseLease),
    #[prost(message, tag = "29")]
    RaiseLevel(RaiseLevel),
    #[prost(message, tag = "30")]
    Recover(Recover),
    #[prost(message, tag = "31")]
    ReplicasLeft(ReplicasLeft),
    #[prost(message, tag = "32")]
    CreateSnapshot(snapshots::CreateSnapshot),
    #[prost(message, tag = "33")]
    DeleteSnapshot(snapshots::DeleteSnapshot),
    #[prost(message, tag = "34")]
    SnapshotsApplied(snapshots::SnapshotsApplied),
    #[prost(message, tag = "35")]
    AcquireSnapshotLease(snapshots::AcquireSnapshotLease),
    #[prost(message, tag = "36")]
    ReleaseSnapshotLease(snapshots::ReleaseSnapshotLease),
    #[prost(message, tag = "37")]
    CloneVolume(snapshots::CloneVolume),
    #[prost(message, tag = "38")]
    DoubtSnapshots(snapshots::DoubtSnapshots),
    #[prost(message, tag = "39")]
    RollbackVolume(snapshots::RollbackVolume),
    #[prost(message, tag = "40")]
    FlattenVolume(snapshots::FlattenVolume),
    #[prost(message, tag = "41")]
    ChangeReplicas(ChangeCommand),
    #[prost(message, tag = "42")]
    Roster(RosterRecord),
    #[prost(message, tag = "43")]
    Stop(StopRecord),
    #[prost(message, tag = "44")]
    Notice(NoticeRecord),
    #[prost(message, tag = "45")]
    Disk(DiskCommand),
    #[prost(message, tag = "46")]
    Security(RuleCommand),
    #[prost(message, tag = "47")]
    Key(KeyCommandRecord),
    #[prost(message, tag = "48")]
    ModifyVolume(ModifyRecord),
    #[prost(message, tag = "49")]
    Trash(TrashRecord),
    #[prost(message, tag = "50")]
    Backup(Box<BackupRecord>),
    #[prost(message, tag = "51")]
    RestoreVolume(Box<RestoreRecord>),
    #[prost(message, tag = "52")]
    SnapshotGroup(SnapshotGroupRecord),
}

#[derive(Clone, PartialEq, Message)]
pub struct Recover {
    #[prost(uint64, tag = "1")]
    pub generation: u64,
    #[prost(bytes = "vec", repeated, tag = "2")]
    pub lost: Vec<Vec<u8>>,
}

#[derive(Clone, PartialEq, Message)]
pub struct ReplicasLeft {
    #[prost(uint64, tag = "1")]
    pub group_id: u64,
    #[prost(uint64, repeated, tag = "2")]
    pub members: Vec<u64>,
}

#[derive(Clone, PartialEq, Message)]
pub struct RegisterNode {
    #[prost(uint32, tag = "1")]
    pub node: u32,
    #[prost(string, tag = "2")]
    pub name: String,
    #[prost(string, tag = "3")]
    pub peer_address: String,
    #[prost(btree_map = "string, string", tag = "4")]
    pub labels: BTreeMap<String, String>,
}

#[derive(Clone, PartialEq, Message)]
pub struct NodeBooted {
    #[prost(uint32, tag = "1")]
    pub node: u32,
    #[prost(bytes = "vec", tag = "2")]
    pub pool: Vec<u8>,
    #[prost(uint64, tag = "3")]
    pub boot_counter: u64,
    #[prost(fixed64, tag = "4")]
    pub incarnation: u64,
    #[prost(message, optional, tag = "5")]
    pub space: Option<SpaceRecord>,
    #[prost(fixed64, tag = "6")]
    pub settled: u64,
    #[prost(uint64, tag = "7")]
    pub settled_boot: u64,
    #[prost(fixed64, tag = "8")]
    pub offered: u64,
    #[prost(uint64, tag = "9")]
    pub member: u64,
    #[prost(uint32, tag = "10")]
    pub shard: u32,
    #[prost(uint64, tag = "11")]
    pub told_boot: u64,
    #[prost(fixed64, tag = "12")]
    pub told_incarnation: u64,
    #[prost(uint32, tag = "13")]
    pub level: u32,
}

#[derive(Clone, PartialEq, Message)]
pub struct ReplaceReplica {
    #[prost(uint64, tag = "1")]
    pub replica: u64,
}

#[derive(Clone, PartialEq, Message)]
pub struct ReplacePool {
    #[prost(uint32, tag = "1")]
    pub node: u32,
    #[prost(bytes = "vec", tag = "2")]
    pub pool: Vec<u8>,
    #[prost(bool, tag = "3")]
    pub guarded: bool,
}

#[derive(Clone, PartialEq, Message)]
pub struct ReportPool {
    #[prost(bytes = "vec", tag = "1")]
    pub pool: Vec<u8>,
    #[prost(message, optional, tag = "2")]
    pub space: Option<SpaceRecord>,
    #[prost(enumeration = "PoolStateNumber", tag = "3")]
    pub state: i32,
}

#[derive(Clone, PartialEq, Message)]
pub struct CreateVolume {
    #[prost(bytes = "vec", tag = "1")]
    pub volume: Vec<u8>,
    #[prost(string, tag = "2")]
    pub name: String,
    #[prost(uint64, tag = "3")]
    pub size_bytes: u64,
    #[prost(uint32, tag = "4")]
    pub replicas: u32,
    #[prost(uint64, tag = "5")]
    pub created_at_ms: u64,
    #[prost(uint32, repeated, tag = "6")]
    pub preferred: Vec<u32>,
    #[prost(uint32, repeated, tag = "7")]
    pub absent: Vec<u32>,
    #[prost(enumeration = "ClassNumber", optional, tag = "8")]
    pub disks: Option<i32>,
    #[prost(string, optional, tag = "9")]
    pub key: Option<String>,
    #[prost(message, optional, tag = "10")]
    pub profile: Option<ProfileRecord>,
}

#[derive(Clone, PartialEq, Message)]
pub struct ReplicaReady {
    #[prost(uint64, tag = "1")]
    pub replica: u64,
}

#[derive(Clone, PartialEq, Message)]
pub struct GroupFormed {
    #[prost(uint64, tag = "1")]
    pub group_id: u64,
}

#[derive(Clone, PartialEq, Message)]
pub struct ResizeVolume {
    #[prost(bytes = "vec", tag = "1")]
    pub volume: Vec<u8>,
    #[prost(uint64, tag = "2")]
    pub size_bytes: u64,
}

#[derive(Clone, PartialEq, Message)]
pub struct DeleteVolume {
    #[prost(bytes = "vec", tag = "1")]
    pub volume: Vec<u8>,
}

#[derive(Clone, PartialEq, Message)]
pub struct ReplicaRemoved {
    #[prost(uint64, tag = "1")]
    pub replica: u64,
}

#[derive(Clone, PartialEq, Message)]
pub struct AcquireLease {
    #[prost(bytes = "vec", tag = "1")]
    pub volume: Vec<u8>,
    #[prost(string, tag = "2")]
    pub host: String,
    #[prost(enumeration = "LeaseModeNumber", tag = "3")]
    pub mode: i32,
    #[prost(bool, tag = "4")]
    pub read_only: bool,
    #[prost(bool, tag = "5")]
    pub force: bool,
    #[prost(string, tag = "6")]
    pub reason: String,
    #[prost(uint64, tag = "7")]
    pub at_ms: u64,
    #[prost(bool, tag = "8")]
    pub unique_epoch: bool,
    #[prost(uint64, optional, tag = "9")]
    pub seen_revision: Option<u64>,
    #[prost(string, optional, tag = "10")]
    pub owner: Option<String>,
}

#[derive(Clone, PartialEq, Message)]
pub struct ReleaseLease {
    #[prost(bytes = "vec", tag = "1")]
    pub volume: Vec<u8>,
    #[prost(string, tag = "2")]
    pub host: String,
    #[prost(uint64, tag = "3")]
    pub epoch: u64,
    #[prost(uint64, optional, tag = "4")]
    pub seen_revision: Option<u64>,
}

#[derive(Clone, PartialEq, Message)]
pub struct RaiseLevel {
    #[prost(uint32, tag = "1")]
    pub to: u32,
    #[prost(message, repeated, tag = "2")]
    pub starts: Vec<StartRecord>,
}

#[derive(Clone, PartialEq, Message)]
pub struct StartRecord {
    #[prost(bytes = "vec", tag = "1")]
    pub pool: Vec<u8>,
    #[prost(uint64, tag = "2")]
    pub boot_counter: u64,
    #[prost(fixed64, tag = "3")]
    pub incarnation: u64,
}

#[derive(Clone, PartialEq, Message)]
pub struct StateRecord {
    #[prost(uint32, tag = "1")]
    pub min_reader: u32,
    #[prost(bytes = "vec", tag = "2")]
    pub cluster: Vec<u8>,
    #[prost(uint64, tag = "3")]
    pub generation: u64,
    #[prost(uint64, tag = "4")]
    pub revision: u64,
    #[prost(uint64, tag = "5")]
    pub next_group: u64,
    #[prost(uint64, tag = "6")]
    pub next_replica: u64,
    #[prost(message, repeated, tag = "7")]
    pub nodes: Vec<NodeRecord>,
    #[prost(message, repeated, tag = "8")]
    pub pools: Vec<PoolRecord>,
    #[prost(message, repeated, tag = "9")]
    pub volumes: Vec<VolumeRecord>,
    #[prost(message, repeated, tag = "10")]
    pub replicas: Vec<ReplicaRecord>,
    /// Left out at the first level.
    #[prost(uint32, tag = "11")]
    pub level: u32,
    #[prost(uint32, repeated, tag = "12")]
    pub removed: Vec<u32>,
    #[prost(uint64, tag = "13")]
    pub weakened_at: u64,
    #[prost(message, optional, tag = "14")]
    pub notices: Option<NoticesRecord>,
    #[prost(bool, tag = "15")]
    pub is_planner_paused: bool,
    #[prost(message, optional, tag = "16")]
    pub security: Option<RulesRecord>,
    #[prost(message, repeated, tag = "17")]
    pub keys: Vec<KeyRecord>,
    #[prost(uint64, tag = "18")]
    pub keep_deleted_seconds: u64,
    #[prost(message, optional, tag = "19")]
    pub backups: Option<BackupsRecord>,
    #[prost(message, repeated, tag = "20")]
    pub snapshot_groups: Vec<SnapshotGroup>,
    #[prost(message, optional, tag = "21")]
    pub erasures: Option<ErasuresRecord>,
}

#[derive(Clone, PartialEq, Message)]
pub struct NodeRecord {
    #[prost(uint32, tag = "1")]
    pub id: u32,
    #[prost(string, tag = "2")]
    pub name: String,
    #[prost(string, tag = "3")]
    pub peer_address: String,
    #[prost(btree_map = "string, string", tag = "4")]
    pub labels: BTreeMap<String, String>,
    #[prost(enumeration = "NodeStateNumber", tag = "5")]
    pub state: i32,
    #[prost(uint64, tag = "6")]
    pub member: u64,
    #[prost(bool, tag = "7")]
    pub replacing: bool,
    #[prost(uint64, optional, tag = "8")]
    pub last_granted: Option<u64>,
    #[prost(bool, tag = "9")]
    pub is_learner: bool,
    /// Left out while it serves.
    #[prost(enumeration = "DutyNumber", optional, tag = "10")]
    pub duty: Option<i32>,
    #[prost(message, optional, tag = "11")]
    pub maintenance: Option<MaintenanceRecord>,
    #[prost(uint64, optional, tag = "12")]
    pub stand_in: Option<u64>,
}

#[derive(Clone, PartialEq, Message)]
pub struct PoolRecord {
    #[prost(bytes = "vec", tag = "1")]
    pub id: Vec<u8>,
    #[prost(uint32, tag = "2")]
    pub node: u32,
    #[prost(uint64, tag = "3")]
    pub boot_counter: u64,
    #[prost(fixed64, tag = "4")]
    pub incarnation: u64,
    #[prost(message, optional, tag = "5")]
    pub space: Option<SpaceRecord>,
    #[prost(enumeration = "PoolStateNumber", tag = "6")]
    pub state: i32,
    #[prost(fixed64, tag = "7")]
    pub mark: u64,
    #[prost(uint32, tag = "8")]
    pub shard: u32,
    #[prost(message, optional, tag = "9")]
    pub disk: Option<DiskRecord>,
}

#[derive(Clone, Copy, PartialEq, Message)]
pub struct SpaceRecord {
    #[prost(uint64, tag = "1")]
    pub capacity_bytes: u64,
    #[prost(uint64, tag = "2")]
    pub used_bytes: u64,
}

#[derive(Clone, PartialEq, Message)]
pub struct VolumeRecord {
    #[prost(bytes = "vec", tag = "1")]
    pub id: Vec<u8>,
    #[prost(string, tag = "2")]
    pub name: String,
    #[prost(uint64, tag = "3")]
    pub size_bytes: u64,
    #[prost(uint64, tag = "4")]
    pub group_id: u64,
    #[prost(uint32, tag = "5")]
    pub replica_count: u32,
    #[prost(uint64, repeated, tag = "6")]
    pub replicas: Vec<u64>,
    #[prost(uint64, tag = "7")]
    pub created_at_ms: u64,
    #[prost(enumeration = "VolumePhaseNumber", tag = "8")]
    pub phase: i32,
    /// Left out where it is `size_bytes`.
    #[prost(uint64, tag = "9")]
    pub founded_bytes: u64,
    #[prost(uint32, tag = "10")]
    pub shard: u32,
    #[prost(message, repeated, tag = "11")]
    pub leases: Vec<LeaseRecord>,
    #[prost(uint64, tag = "12")]
    pub last_epoch: u64,
    #[prost(uint64, tag = "13")]
    pub lease_revision: u64,
    /// By id. Left out in replies.
    #[prost(message, repeated, tag = "14")]
    pub snapshots: Vec<snapshots::SnapshotRecord>,
    #[prost(uint64, tag = "15")]
    pub snapshot_revision: u64,
    #[prost(uint64, tag = "16")]
    pub snapshots_reported: u64,
    #[prost(bool, tag = "17")]
    pub headless: bool,
    #[prost(message, optional, boxed, tag = "18")]
    pub ancestry: Option<Box<snapshots::AncestryRecord>>,
    #[prost(message, optional, boxed, tag = "19")]
    pub rewrites: Option<Box<snapshots::RewritesRecord>>,
    #[prost(message, optional, boxed, tag = "20")]
    pub changes: Option<Box<ChangesRecord>>,
    #[prost(uint32, optional, tag = "21")]
    pub chosen_leader: Option<u32>,
    #[prost(uint32, repeated, tag = "22")]
    pub chosen_nodes: Vec<u32>,
    #[prost(enumeration = "ClassNumber", optional, tag = "23")]
    pub disks: Option<i32>,
    #[prost(message, optional, boxed, tag = "24")]
    pub encryption: Option<Box<EncryptionRecord>>,
    #[prost(message, optional, tag = "25")]
    pub profile: Option<ProfileRecord>,
    #[prost(uint32, optional, tag = "26")]
    pub goal_replicas: Option<u32>,
    #[prost(bool, tag = "27")]
    pub moves_to_class: bool,
    #[prost(uint64, tag = "28")]
    pub modified_at: u64,
    #[prost(message, optional, tag = "29")]
    pub trashed: Option<Trashed>,
    #[prost(message, optional, boxed, tag = "30")]
    pub backups: Option<Box<VolumeBackups>>,
}

#[derive(Clone, PartialEq, Message)]
pub struct LeaseRecord {
    #[prost(string, tag = "1")]
    pub host: String,
    #[prost(enumeration = "LeaseModeNumber", tag = "2")]
    pub mode: i32,
    #[prost(bool, tag = "3")]
    pub read_only: bool,
    #[prost(uint64, tag = "4")]
    pub epoch: u64,
    #[prost(uint64, tag = "5")]
    pub acquired_at_ms: u64,
    #[prost(string, tag = "6")]
    pub reason: String,
    /// Left out if it is unknown, and empty for nobody.
    #[prost(string, optional, tag = "7")]
    pub owner: Option<String>,
}

#[derive(Clone, PartialEq, Message)]
pub struct ReplicaRecord {
    #[prost(uint64, tag = "1")]
    pub id: u64,
    #[prost(uint64, tag = "2")]
    pub group_id: u64,
    #[prost(uint32, tag = "3")]
    pub node: u32,
    #[prost(bytes = "vec", tag = "4")]
    pub pool: Vec<u8>,
    #[prost(enumeration = "ReplicaStateNumber", tag = "5")]
    pub state: i32,
}

#[derive(Clone, PartialEq, Message)]
pub struct ReplyRecord {
    #[prost(oneof = "ReplyKind", tags = "1, 2, 3, 4, 5, 6, 7, 8, 9")]
    pub kind: Option<ReplyKind>,
}

#[derive(Clone, PartialEq, Oneof)]
pub enum ReplyKind {
    #[prost(message, tag = "1")]
    Done(DoneReply),
    #[prost(message, tag = "2")]
    Volume(VolumeRecord),
    #[prost(message, tag = "3")]
    PoolRolledBack(PoolRolledBackReply),
    #[prost(message, tag = "4")]
    Refused(RefusedReply),
    #[prost(message, tag = "5")]
    Replacing(ReplacingReply),
    #[prost(message, tag = "6")]
    Abandoned(AbandonedReply),
    #[prost(message, tag = "7")]
    PoolOlder(PoolOlderReply),
    #[prost(message, tag = "8")]
    Snapshot(snapshots::SnapshotReply),
    #[prost(message, tag = "9")]
    Joined(JoinedReply),
}

#[derive(Clone, Copy, PartialEq, Message)]
pub struct PoolOlderReply {
    #[prost(uint64, tag = "1")]
    pub boot_counter: u64,
    #[prost(fixed64, tag = "2")]
    pub incarnation: u64,
}

#[derive(Clone, Copy, PartialEq, Message)]
pub struct ReplacingReply {
    #[prost(uint64, tag = "1")]
    pub member: u64,
}

#[derive(Clone, Copy, PartialEq, Message)]
pub struct AbandonedReply {}

#[derive(Clone, Copy, PartialEq, Message)]
pub struct DoneReply {}

#[derive(Clone, PartialEq, Message)]
pub struct PoolRolledBackReply {
    #[prost(bytes = "vec", tag = "1")]
    pub pool: Vec<u8>,
    #[prost(uint64, tag = "2")]
    pub known: u64,
    #[prost(uint64, tag = "3")]
    pub reported: u64,
    #[prost(uint64, repeated, tag = "4")]
    pub lost: Vec<u64>,
}

#[derive(Clone, PartialEq, Message)]
pub struct RefusedReply {
    #[prost(enumeration = "RefusalCodeNumber", tag = "1")]
    pub code: i32,
    #[prost(string, tag = "2")]
    pub message: String,
}

impl From<records::PoolSpace> for SpaceRecord {
    fn from(space: records::PoolSpace) -> Self {
        Self { capacity_bytes: space.capacity_bytes, used_bytes: space.used_bytes }
    }
}

impl From<SpaceRecord> for records::PoolSpace {
    fn from(record: SpaceRecord) -> Self {
        Self { capacity_bytes: record.capacity_bytes, used_bytes: record.used_bytes }
    }
}
