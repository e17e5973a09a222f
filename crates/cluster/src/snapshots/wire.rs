//! The replicated form of snapshots and clones. Frozen, like `crate::wire`.

use prost::Message;

use crate::wire::{ListingNumber, SnapshotPhaseNumber};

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
}

#[derive(Clone, PartialEq, Message)]
pub struct ReleaseSnapshotLease {
    #[prost(bytes = "vec", tag = "1")]
    pub snapshot: Vec<u8>,
    #[prost(string, tag = "2")]
    pub host: String,
    #[prost(uint64, tag = "3")]
    pub epoch: u64,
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
