//! A replica: one group's log, map and state on one pool. Steps 5 (through [`Log`]) and 7 (apply)
//! of a write, and the disk part of a read.
//!
//! Apply comes from `crates/volume/src/raft/machine.rs` and continues in
//! `raft-store/src/replica/apply.rs`. A read comes from `crates/volume/src/read/mod.rs` and
//! continues in `raft-store/src/replica/read.rs`.
//!
//! Owns the applied state and its log id. Never decides what an entry means: the layer above
//! decides, then calls one `apply_*` per entry, in log order. Never talks to a peer: it reports
//! damaged blocks, and repairs them with bytes that the caller fetched.

mod applied;
mod apply;
mod base;
mod changed;
mod condition;
pub(crate) mod core;
mod doubt;
pub(crate) mod excerpts;
mod forced;
mod health;
pub(crate) mod held;
mod hidden;
mod install;
pub(crate) mod lost;
pub(crate) mod parts;
pub(crate) mod read;
mod read_ahead;
pub(crate) mod record;
mod repair;
mod resync;
mod rewrite;
mod salvage;
pub(crate) mod saved;
mod scrub;
pub(crate) mod shelved;
mod snapshots;
pub(crate) mod staged;
mod suspicion;
mod term_history;
mod transfer;
mod types;
pub(crate) mod unloaded;

use std::rc::Rc;

use ballast_block::geometry::BLOCK_SIZE_U64;
use ballast_block::{BlockRange, GroupId, Level, ReplicaId, Sequence};
use ballast_extent_map::RunContent;
use bytes::Bytes;
use openraft::storage::IOFlushed;

pub use changed::Changed;
pub use condition::Condition;
pub use excerpts::Excerpt;
pub use forced::{recoveries, rewinds, rewound};
pub use held::HeldBase;
pub use hidden::{Hidden, HiddenV1};
pub use lost::LostBlock;
pub use record::SnapshotV1;
pub use repair::Remains;
pub use resync::Resync;
pub use rewrite::{Goal, Piece, Work};
pub use salvage::Salvaged;
pub use scrub::{Scrubbed, ScrubbedLog, Stretch, Written};
pub use snapshots::{SnapshotChange, Snapshots};
pub use term_history::TermHistory;
pub use transfer::Pin;
pub use types::{
    ClearSuspectError, DamagedBlock, DiffChange, DiffPage, DiffRecord, Health, InstallState,
    ReadContent, ReadError, ReadPart, RepairError, ResyncBase, ResyncError, Source,
};
pub use unloaded::UnloadedMap;

pub use ballast_extent_map::{DiffCursor, LostBlocks};

use crate::log::Log;
use crate::pool::turns::Turns;
use crate::pool::{PoolFailure, ReplicaDescriptor};
use crate::stream::StreamId;
use crate::types::{Entry, EntryPayload, LogId, Membership, StoredMembership, log_id};
use core::ReplicaInner;
use read::ReadTarget;

/// One group's copy on this pool. A cheap handle: clones share everything.
#[derive(Clone)]
pub struct Replica {
    pub(crate) inner: Rc<ReplicaInner>,
}

impl Replica {
    pub fn id(&self) -> ReplicaId {
        self.inner.descriptor.replica
    }

    pub fn group_id(&self) -> GroupId {
        self.inner.descriptor.group_id
    }

    pub fn descriptor(&self) -> ReplicaDescriptor {
        self.inner.descriptor.clone()
    }

    /// The cluster's feature level: the highest that all peers are known to understand.
    pub fn cluster_level(&self) -> Level {
        self.inner.shared.cluster_level.get()
    }

    /// Whether it may vote and have its acks counted.
    pub fn health(&self) -> Health {
        self.inner.health.get()
    }

    /// Whether an installed resync is still being moved into the map. Until that ends, the map lags
    /// behind the applied state.
    pub fn is_draining(&self) -> bool {
        self.inner.resync.is_draining()
    }

    /// Whether no block of the head is out of reach: the map has lost none, none is outvoted, and a
    /// clone has its base.
    pub fn can_read_all(&self) -> bool {
        !self.inner.losses.concern(None) && self.inner.has_base_at(None) && !self.is_outvoted()
    }

    /// Sets the blocks on which a majority of the replicas agree against this one. Memory only.
    pub fn set_outvoted(&self, blocks: Vec<u64>) {
        self.inner.health.set_outvoted(blocks);
    }

    /// Whether a majority of the replicas agree against this one on some block.
    pub fn is_outvoted(&self) -> bool {
        self.inner.health.is_outvoted_in(..)
    }

    /// The same for the blocks of a range.
    pub fn is_outvoted_in(&self, range: ballast_block::BlockRange) -> bool {
        self.inner.health.is_outvoted_in(range.start..range.end())
    }

    /// Returns within a second while the pool's disk is stalled, and otherwise waits until it is.
    pub async fn disk_stalling(&self) {
        self.inner.shared.streams.stalling().await;
    }

    /// Whether a resync in place has begun overwriting blocks, and neither its install nor the log
    /// has brought the replica to its end. The blocks are then from different points in time, so
    /// reads are refused. The replica votes and acknowledges as usual: its log and vote are intact,
    /// and no replica is elected that is behind the resync.
    pub fn is_partly_resynced(&self) -> bool {
        self.inner.is_partly_resynced()
    }

    /// Whether the replica needs a resync for which its pool has no space.
    pub fn lacks_space_for_resync(&self) -> bool {
        self.inner.resync.is_out_of_space(self.inner.progress())
    }

    /// The live data that the replica may still add to catch up, in bytes. One that its group needs
    /// may go beyond the pool's capacity, as far as leaders may have admitted writes there.
    pub fn space_to_catch_up(&self) -> u64 {
        let shared = &self.inner.shared;
        let most = match self.inner.resync.is_optional() && !self.is_voter() {
            true => shared.budget.capacity_blocks,
            false => shared.budget.most_blocks,
        };
        most.saturating_sub(shared.settled_live()) * BLOCK_SIZE_U64
    }

    /// Says whether the group has all its copies without this replica. Not stored.
    pub fn set_optional(&self, is_optional: bool) {
        self.inner.resync.set_optional(is_optional);
    }

    /// Notes that the pool is too small for the resync that the replica needs.
    pub fn note_no_space_for_resync(&self) {
        self.inner.resync.note_out_of_space(self.inner.progress());
    }

    pub fn log(&self) -> Log {
        Log { replica: self.clone() }
    }

    /// The last entry of its log, durable or not.
    pub fn last(&self) -> Option<LogId> {
        self.inner.log().last()
    }

    /// Whether its log has exactly this entry.
    pub fn holds(&self, id: LogId) -> bool {
        self.inner.log().holds(id)
    }

    /// The last entry that is durable here.
    pub fn durable(&self) -> Option<LogId> {
        self.inner.records.durable()
    }

    /// Waits until the current log is durable. Returns whether the log has any entry, purged or
    /// not.
    pub async fn settle_log(&self) -> Result<bool, PoolFailure> {
        self.inner.alive()?;
        let shared = &self.inner.shared;
        shared.durable(StreamId::Hot, shared.streams.position(StreamId::Hot)).await?;
        Ok(self.last().is_some())
    }

    /// Durably writes the group's first entry, unless the log has already begun. Call it only while
    /// the replica takes no part in its group.
    pub async fn begin_log(&self, members: Membership) -> Result<(), PoolFailure> {
        if self.last().max(self.applied()).is_none() {
            let first = Entry { log_id: log_id(0, 0), payload: EntryPayload::Membership(members) };
            self.inner.clone().append_entries([first], IOFlushed::noop()).await?;
        }
        self.settle_log().await.map(drop)
    }

    /// Bytes of the volume that are written and not trimmed, as counted last.
    pub fn used_bytes(&self) -> u64 {
        self.inner.map().mapped_blocks() * BLOCK_SIZE_U64
    }

    /// Like [`Self::used_bytes`], but takes each write since the last count for one to new blocks.
    pub fn used_bytes_max(&self) -> u64 {
        self.inner.map().mapped_blocks_max() * BLOCK_SIZE_U64
    }

    /// Does a small part of the work of bringing [`Self::used_bytes`] up to date.
    pub async fn recount(&self) {
        self.inner.map().recount().await;
    }

    pub fn needs_recount(&self) -> bool {
        self.inner.alive().is_ok() && !self.inner.map().is_counted()
    }

    /// The state of the layer above as of [`Self::applied`].
    pub fn applied_state(&self) -> Bytes {
        self.inner.applied.state()
    }

    /// The part of [`Self::applied_state`] that readers of blocks need, or else all of it.
    pub fn excerpt(&self) -> Bytes {
        self.inner.applied.excerpt()
    }

    /// Sets [`Self::excerpt`]. Call it after the entry that changed the state is applied here: a
    /// base that the entry deletes needs the excerpt from before.
    pub fn set_excerpt(&self, bytes: Bytes) {
        self.inner.applied.set_excerpt(bytes);
    }

    /// The excerpts of earlier and later states that some blocks here may need, newest first.
    pub fn kept_excerpts(&self) -> Vec<Excerpt> {
        excerpts::needed(&self.inner).into_iter().rev().map(Excerpt::from).collect()
    }

    /// Sets the callback from which a checkpoint gets the state of the layer above. It is called
    /// synchronously and returns the state as of the last `apply_*`. Set it before the first apply.
    pub fn set_state_source(&self, source: Rc<dyn Fn() -> Bytes>) {
        self.inner.applied.replace_source(Some(source));
    }

    /// The payload of the retained entries with these indexes, in bytes.
    pub fn payload_bytes(&self, indexes: std::ops::Range<u64>) -> u64 {
        let log = self.inner.log();
        let blocks = log.range(indexes.start, indexes.end).map(|slot| u64::from(slot.blocks));
        blocks.sum::<u64>() * BLOCK_SIZE_U64
    }

    pub fn applied(&self) -> Option<LogId> {
        self.inner.applied.id()
    }

    /// The highest sequence given to an `apply_*` so far.
    pub fn applied_sequence(&self) -> Sequence {
        self.inner.applied.sequence()
    }

    pub fn membership(&self) -> StoredMembership {
        self.inner.applied.membership()
    }

    /// Waits until the maps have memory for more unmerged changes (back-pressure).
    ///
    /// # Errors
    /// [`PoolFailure`]: nothing may be applied any more.
    pub async fn wait_for_map_memory(&self) -> Result<(), PoolFailure> {
        self.inner.wait_for_map_memory().await
    }

    /// The queue in which hosts' reads and writes wait for the pool's disk.
    pub fn turns(&self) -> &Turns {
        &self.inner.turns
    }

    /// Reads the newest version of `range`, checked.
    ///
    /// # Errors
    /// [`ReadError`]; no byte whose checksum failed is returned (guarantee **checked**).
    pub async fn read(&self, range: BlockRange) -> Result<Vec<ReadPart>, ReadError> {
        let _reading = self.inner.shared.note_read();
        let _in_flight = self.inner.read_ahead(ReadTarget::Head, range).await;
        self.inner.check_readable()?;
        self.inner.read(ReadTarget::Head, range).await
    }

    /// Takes the damaged blocks that the cleaner found since the last call. They are to be
    /// repaired.
    pub fn take_damaged(&self) -> Vec<DamagedBlock> {
        self.inner.damage.take_found()
    }

    /// Runs of allocated (true) and unallocated blocks that cover `range`.
    pub async fn allocation(&self, range: BlockRange) -> Result<Vec<(bool, u32)>, ReadError> {
        self.inner.check_readable()?;
        self.inner.allocation(ReadTarget::Head, range).await
    }

    /// How many blocks of `range` an overwrite or a trim would free: those that this volume has
    /// written and no snapshot holds.
    pub async fn reclaimable(&self, range: BlockRange) -> Result<u64, ReadError> {
        self.inner.check_readable()?;
        let (runs, map) = (self.inner.lookup(None, range).await?, self.inner.map());
        let versions = runs.iter().flat_map(|run| match &run.what {
            RunContent::Data { versions, .. } => &versions[..],
            RunContent::Hole | RunContent::Inherited => &[],
        });
        Ok(versions.filter(|version| !map.is_held(version.sequence)).count() as u64)
    }

    /// The payload blocks of all versions in the map. At a quiet point, these are the replica's
    /// live blocks. Reads every page.
    pub(crate) async fn held_blocks(&self) -> Result<u64, ReadError> {
        let (map, mut from, mut blocks) = (self.inner.map(), 0, 0);
        let failed = |error| self.inner.map_error(&error);
        while let Some((next, runs)) = map.next_versions(from).await.map_err(failed)? {
            let data = runs.iter().filter(|run| run.data.is_some());
            blocks += data.map(|run| u64::from(run.count)).sum::<u64>();
            from = next;
        }
        Ok(blocks)
    }

    /// Retained (unpurged) log entries, in bytes on disk: an upper bound.
    pub fn retained_bytes(&self) -> u64 {
        self.inner.log().bytes()
    }

    /// The log id to purge up to so that at most `bytes` of applied entries stay retained; `None`
    /// if a durable checkpoint covers nothing to purge. The layer above passes it to openraft's
    /// purge trigger, for idle groups too. Fewer bytes stay if the pool retains too much or is
    /// short of space, and entries too far from the end of the stream never stay (hazard
    /// **segment-reuse**).
    pub fn purge_target(&self, bytes: u64) -> Option<LogId> {
        self.purge_target_among(bytes, self.inner.shared.retained_bytes())
    }

    /// The same, for a caller that asks every replica. `all` is what they retain together.
    pub fn purge_target_among(&self, bytes: u64, all: u64) -> Option<LogId> {
        let (bytes, horizon) = self.inner.shared.retention(bytes, all);
        let covered = self.inner.checkpointed().applied.min(self.applied());
        self.inner.log().purge_target(bytes, horizon, covered)
    }

    /// The last applied entry in the last durable checkpoint, and the membership as of that entry.
    /// `None` until a checkpoint covers an entry of this replica.
    pub fn checkpointed(&self) -> Option<(LogId, StoredMembership)> {
        let covered = self.inner.checkpointed();
        Some((covered.applied?, covered.membership.clone()))
    }

    /// Ids of retained entries whose payload is damaged here: fetch them from a peer (hazard
    /// **damaged-log-entry**).
    pub fn damaged_entries(&self) -> Vec<LogId> {
        let log = self.inner.log();
        log.slots().filter(|slot| slot.damaged).map(|slot| slot.entry.log_id).collect()
    }

    /// The entry that follows `prev` in the log, if its payload is damaged here.
    pub fn damaged_entry_after(&self, prev: LogId) -> Option<LogId> {
        let log = self.inner.log();
        log.get(prev.index + 1).filter(|slot| slot.damaged).map(|slot| slot.entry.log_id)
    }
}
