//! The streams of a pool: append, group commit, durable watermark, reads, checkpoints, recovery.
//! Write path: step 5 (append).
//!
//! This is the layer between the log (`raft-store/src/log/append.rs`) and the disk
//! (`crates/env/src/linux/disk.rs`). All it knows about a record's meaning is whether the record
//! can be interpreted without its payload.

mod block_reader;
mod commit;
mod open;
mod queue;
mod record;
mod scan;
mod set;
mod superblocks;
mod symptoms;
mod verdict;
mod votes;
mod watchdog;

pub use commit::{CommitCheckpointError, Committed, FrozenSegments};
pub use open::{
    Inspected, OpenStoreError, Opened, PoolInfo, identify, inspect, open, stored_level,
};
pub use queue::{DurableCallback, StreamStats};
pub use record::{
    AppendError, Appended, PayloadState, PoolFailed, Replayed, StoredPayload, StreamPosition,
};
pub use scan::ScanError;
pub use set::{ReadError, StreamSet};
pub use symptoms::Symptoms;
pub use verdict::{DroppedRecords, Finding, Suspicion, suspects};

pub use crate::format::record::{RecordHead, RecordKind, StreamId};
pub use crate::segment::SpaceClass;
pub use superblocks::PoolExpectation;
