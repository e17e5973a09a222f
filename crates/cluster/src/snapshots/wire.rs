//! The replicated form of snapshots and clones. Frozen, like `crate::wire`.

use prost::Message;

use crate::backups::Id;
use crate::wire::{ListingNumber, RollbackPhaseNumber, SnapshotPhaseNumber};

#[derive(Clone, PartialEq, Message)]
pub struct CreateSnapshot {
    #[prost(bytes = "vec", tag = "1")]
    pub volume: Vec<u8>,
    #[prost(string, tag = "2")]
    pub name: String,
    #[prost(bytes = "vec", tag = "3")]
    pub random: Vec<u8>,
    #[prost(uint64, tag = "4")]
    pub created_at_ms: u64,
    #[prost(uint32, repeated, tag = "5")]
    pub absent: Vec<u32>,
    #[prost(message, optional, tag = "6")]
    pub request: Option<Id>,
}

#[derive(Clone, PartialEq, Message)]
pub struct DeleteSnapshot {
    #[prost(bytes = "vec", tag = "1")]
    pub snapshot: Vec<u8>,
    #[prost(bool, tag = "2")]
    pub force: bool,
}

#[derive(Clone, PartialEq, Message)]
pub struct SnapshotsApplied {
    #[prost(bytes = "vec", tag = "1")]
    pub volume: Vec<u8>,
    #[prost(uint64, tag = "2")]
    pub revision: u64,
    #[prost(message, repeated, tag = "3")]
    pub cuts: Vec<CutRecord>,
    #[prost(bytes = "vec", repeated, tag = "4")]
    pub absent: Vec<Vec<u8>>,
    #[prost(bool, tag = "5")]
    pub ended: bool,
    #[prost(uint64, tag = "6")]
    pub at_ms: u64,
    #[prost(message, optional, tag = "7")]
    pub rewrites: Option<RewritesApplied>,
}

#[derive(Clone, Copy, PartialEq, Message)]
pub struct RewritesApplied {
    #[prost(uint64, tag = "1")]
    pub ended: u64,
    #[prost(uint64, optional, tag = "2")]
    pub flattened: Option<u64>,
}

#[derive(Clone, PartialEq, Message)]
pub struct RollbackVolume {
    #[prost(bytes = "vec", tag = "1")]
    pub volume: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    pub snapshot: Vec<u8>,
    #[prost(uint64, tag = "3")]
    pub seen_rollbacks: u64,
    #[prost(bytes = "vec", optional, tag = "4")]
    pub keep: Option<Vec<u8>>,
    #[prost(bool, tag = "5")]
    pub force: bool,
    #[prost(bool, tag = "6")]
    pub skip_damaged: bool,
    #[prost(uint64, tag = "7")]
    pub at_ms: u64,
}

#[derive(Clone, PartialEq, Message)]
pub struct FlattenVolume {
    #[prost(bytes = "vec", tag = "1")]
    pub volume: Vec<u8>,
    #[prost(bool, tag = "2")]
    pub skip_damaged: bool,
    #[prost(uint64, tag = "3")]
    pub adds_bytes: u64,
}

/// Left out for a volume that was never rolled back or flattened.
#[derive(Clone, PartialEq, Message)]
pub struct RewritesRecord {
    #[prost(message, optional, tag = "1")]
    pub rollback: Option<RollbackRecord>,
    #[prost(message, optional, tag = "2")]
    pub flatten: Option<FlattenRecord>,
    #[prost(uint64, optional, tag = "3")]
    pub flattened: Option<u64>,
}

#[derive(Clone, PartialEq, Message)]
pub struct RollbackRecord {
    #[prost(uint64, tag = "1")]
    pub count: u64,
    #[prost(uint64, tag = "2")]
    pub number: u64,
    #[prost(bytes = "vec", tag = "3")]
    pub to: Vec<u8>,
    #[prost(string, tag = "4")]
    pub to_name: String,
    #[prost(string, optional, tag = "5")]
    pub kept_as: Option<String>,
    #[prost(bool, tag = "6")]
    pub skip_damaged: bool,
    #[prost(enumeration = "RollbackPhaseNumber", tag = "7")]
    pub phase: i32,
}

#[derive(Clone, Copy, PartialEq, Message)]
pub struct FlattenRecord {
    #[prost(uint64, tag = "1")]
    pub number: u64,
    #[prost(bool, tag = "2")]
    pub skip_damaged: bool,
    #[prost(uint64, tag = "3")]
    pub adds_bytes: u64,
}

#[derive(Clone, PartialEq, Message)]
pub struct DoubtSnapshots {
    #[prost(bytes = "vec", tag = "1")]
    pub volume: Vec<u8>,
}

#[derive(Clone, PartialEq, Message)]
pub struct CutRecord {
    #[prost(bytes = "vec", tag = "1")]
    pub snapshot: Vec<u8>,
    #[prost(uint64, tag = "2")]
    pub sequence: u64,
    #[prost(uint64, tag = "3")]
    pub size_bytes: u64,
    #[prost(message, optional, tag = "4")]
    pub content: Option<ContentRecord>,
    #[prost(uint64, tag = "5")]
    pub data_bytes: u64,
    #[prost(uint64, optional, tag = "6")]
    pub at_ms: Option<u64>,
}

/// Left out for a blank volume. Without a file system's type it means raw data.
#[derive(Clone, PartialEq, Message)]
pub struct ContentRecord {
    #[prost(string, optional, tag = "1")]
    pub fs_type: Option<String>,
}

#[derive(Clone, PartialEq, Message)]
pub struct AcquireSnapshotLease {
    #[prost(bytes = "vec", tag = "1")]
    pub snapshot: Vec<u8>,
    #[prost(string, tag = "2")]
    pub host: String,
    #[prost(uint64, tag = "3")]
    pub at_ms: u64,
    #[prost(uint64, optional, tag = "4")]
    pub seen_revision: Option<u64>,
}

#[derive(Clone, PartialEq, Message)]
pub struct ReleaseSnapshotLease {
    #[prost(bytes = "vec", tag = "1")]
    pub snapshot: Vec<u8>,
    #[prost(string, tag = "2")]
    pub host: String,
    #[prost(uint64, tag = "3")]
    pub epoch: u64,
    #[prost(uint64, optional, tag = "4")]
    pub seen_revision: Option<u64>,
}

#[derive(Clone, PartialEq, Message)]
pub struct CloneVolume {
    #[prost(bytes = "vec", tag = "1")]
    pub volume: Vec<u8>,
    #[prost(string, tag = "2")]
    pub name: String,
    #[prost(message, optional, tag = "3")]
    pub source: Option<SourceRecord>,
    #[prost(bytes = "vec", tag = "4")]
    pub random: Vec<u8>,
    #[prost(uint64, optional, tag = "5")]
    pub size_bytes: Option<u64>,
    #[prost(uint32, optional, tag = "6")]
    pub replicas: Option<u32>,
    #[prost(uint64, tag = "7")]
    pub created_at_ms: u64,
    #[prost(uint32, repeated, tag = "8")]
    pub preferred: Vec<u32>,
    #[prost(uint32, repeated, tag = "9")]
    pub absent: Vec<u32>,
    #[prost(enumeration = "crate::wire::ClassNumber", optional, tag = "10")]
    pub disks: Option<i32>,
    #[prost(string, optional, tag = "11")]
    pub key: Option<String>,
    #[prost(message, optional, tag = "12")]
    pub profile: Option<crate::attributes::wire::ProfileRecord>,
    #[prost(message, optional, tag = "13")]
    pub request: Option<Id>,
}

#[derive(Clone, PartialEq, Message)]
pub struct SourceRecord {
    #[prost(bytes = "vec", tag = "1")]
    pub id: Vec<u8>,
    #[prost(bool, tag = "2")]
    pub is_volume: bool,
}

#[derive(Clone, PartialEq, Message)]
pub struct SnapshotRecord {
    #[prost(bytes = "vec", tag = "1")]
    pub id: Vec<u8>,
    #[prost(string, tag = "2")]
    pub name: String,
    #[prost(enumeration = "SnapshotPhaseNumber", tag = "3")]
    pub phase: i32,
    #[prost(enumeration = "ListingNumber", tag = "4")]
    pub listing: i32,
    #[prost(uint64, tag = "5")]
    pub created_at_ms: u64,
    #[prost(uint64, tag = "6")]
    pub size_bytes: u64,
    #[prost(uint64, tag = "7")]
    pub sequence: u64,
    #[prost(message, optional, tag = "8")]
    pub content: Option<ContentRecord>,
    #[prost(uint64, tag = "9")]
    pub data_bytes: u64,
    #[prost(message, repeated, tag = "10")]
    pub leases: Vec<ReaderRecord>,
    #[prost(uint64, tag = "11")]
    pub revision: u64,
    #[prost(uint64, tag = "12")]
    pub released_at: u64,
    #[prost(string, tag = "13")]
    pub schedule: String,
    #[prost(message, optional, tag = "14")]
    pub group: Option<Id>,
    #[prost(message, optional, tag = "15")]
    pub request: Option<Id>,
}

#[derive(Clone, PartialEq, Message)]
pub struct ReaderRecord {
    #[prost(string, tag = "1")]
    pub host: String,
    #[prost(uint64, tag = "2")]
    pub epoch: u64,
    #[prost(uint64, tag = "3")]
    pub acquired_at_ms: u64,
}

/// With neither `awaited` nor `base`, the clone began blank.
#[derive(Clone, PartialEq, Message)]
pub struct AncestryRecord {
    #[prost(message, optional, tag = "1")]
    pub source: Option<SourceRecord>,
    #[prost(string, tag = "2")]
    pub source_name: String,
    #[prost(uint64, tag = "3")]
    pub asked_bytes: u64,
    #[prost(bytes = "vec", tag = "4")]
    pub awaited: Vec<u8>,
    #[prost(message, optional, tag = "5")]
    pub base: Option<BaseRecord>,
    /// The clone is flattened, and holds `base` no longer.
    #[prost(bool, tag = "6")]
    pub released: bool,
    #[prost(message, optional, tag = "7")]
    pub request: Option<Id>,
}

#[derive(Clone, PartialEq, Message)]
pub struct BaseRecord {
    #[prost(bytes = "vec", tag = "1")]
    pub volume: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    pub snapshot: Vec<u8>,
    #[prost(uint64, tag = "3")]
    pub size_bytes: u64,
    #[prost(uint32, tag = "4")]
    pub depth: u32,
    #[prost(message, optional, tag = "5")]
    pub content: Option<ContentRecord>,
}

#[derive(Clone, PartialEq, Message)]
pub struct SnapshotReply {
    #[prost(message, optional, tag = "1")]
    pub snapshot: Option<SnapshotRecord>,
    #[prost(bytes = "vec", tag = "2")]
    pub volume: Vec<u8>,
    #[prost(uint32, tag = "3")]
    pub clones: u32,
}
