use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use ballast_block::buffer::BufferPool;
use ballast_block::geometry::BLOCK_SIZE;
use ballast_block::{GroupId, Level, Payload, ReplicaId};
use ballast_env::clock::Instant;
use ballast_env::knobs::Knob;
use ballast_extent_map::{PageCache, Place};
use tokio::sync::{Mutex, Notify, watch};

use crate::limits::{KEEPER_PERIOD, LOG_CACHE_BYTES_MAX, MAP_CACHE_BYTES_MAX};
use crate::log::cache::{PayloadCache, PayloadKey};
use crate::pool::budget::{Budget, Pressure};
use crate::pool::checkpoint::{Reason, Requests};
use crate::pool::dropped::DroppedIds;
use crate::pool::erasure::Eraser;
use crate::pool::map_io::MapIo;
use crate::pool::reclaim::Leaks;
use crate::pool::turns::Queue;
use crate::pool::unused_maps::UnusedMaps;
use crate::pool::{PoolFailure, PoolStats, Space, SpaceReport};
use crate::replica::core::ReplicaInner;
use crate::segment::SegmentCounts;
use crate::stream::{PoolFailed, StreamId, StreamPosition, StreamSet};

/// A full pool accepts writes again once this fraction of its capacity is free, to avoid flapping.
const FULL_UNTIL_ONE_IN: u64 = 64;

/// The last fraction of a pool's capacity is rationed: no volume may take more of it than it leaves
/// free. So the volume that fills the pool stalls, while journals and databases on other volumes
/// keep working.
const SHARED_REST_ONE_IN: u64 = 16;

/// Shared by the pool's handles and its replicas. No borrow is ever held across an await.
pub(crate) struct Shared {
    /// The pool is open for salvage: damaged parts are skipped and the rest is loaded.
    pub salvages: bool,
    /// What salvage has skipped, and of which replica.
    pub tolerated: RefCell<Vec<(ReplicaId, String)>>,
    pub streams: StreamSet,
    /// As the layer above has noted it. The pool's own level may be higher.
    pub cluster_level: Cell<Level>,
    pub replicas: RefCell<BTreeMap<ReplicaId, Rc<ReplicaInner>>>,
    pub dropped: DroppedIds,
    /// See [`super::Pool::set_scrub_state`].
    pub scrub_state: RefCell<bytes::Bytes>,
    /// Recent payload.
    pub cache: RefCell<PayloadCache>,
    /// Payload that hosts have read.
    pub read_cache: RefCell<PayloadCache>,
    /// Payload that was read ahead. Apart from `read_cache`, or a scan would push all out of that.
    pub windows: RefCell<PayloadCache>,
    pub pages: PageCache,
    pub map_io: Rc<MapIo>,
    pub budget: Budget,
    /// Unmerged changes of all maps.
    pub delta_bytes: Cell<usize>,
    /// Blocks in unmerged changes. The data that they overwrote still counts as live.
    pub unmerged_blocks: Cell<u64>,
    /// A snapshot or pin was dropped, or a block repaired, leaving dead blocks that the next merge
    /// reveals.
    pub unpruned: Cell<bool>,
    /// How many replicas there were when their vote slots last had no gap.
    pub dense_slots: Cell<Option<usize>>,
    /// The replica that the keeper has pruned last.
    pub pruned_last: Cell<ReplicaId>,
    pub unused_maps: UnusedMaps,
    pub leaks: Rc<Leaks>,
    pub requests: Requests,
    pub eraser: Eraser,
    /// Hosts' reads and writes that wait for the disk.
    pub turns: Rc<RefCell<Queue>>,
    /// One checkpoint at a time.
    pub checkpointing: Mutex<()>,
    /// Notified when the keeper has work.
    pub work: Notify,
    /// Notified when segments became free.
    pub freed: Notify,
    /// Notified when maps merged changes, or their replica was dropped.
    pub merged: Notify,
    /// The tasks that wait for the memory which a merge frees, and their order.
    pub waiting_for_merge: Cell<u32>,
    pub merge_turns: Mutex<()>,
    /// Notified when the log should be purged, or more of it has become purgeable.
    pub purge: Notify,
    /// The count of opened segments when the append path last considered waking the keeper.
    pub rung_at: Cell<u64>,
    /// Since when the keeper has freed nothing despite trying everything.
    pub useless_since: Cell<Option<Instant>>,
    /// How long the keeper's recent passes took to free segments.
    pub pass: Cell<Option<Duration>>,
    /// Live data reached the capacity and has not dropped well below it since.
    full: Cell<bool>,
    /// Where the hot stream stood when the pool was opened.
    opened_at: u64,
    pub failure: watch::Receiver<Option<PoolFailed>>,
    /// The counters among the statistics. [`super::Pool::stats`] adds the gauges.
    pub counters: RefCell<PoolStats>,
    /// Host reads begun.
    pub host_reads: Cell<u64>,
    /// Host reads in progress. Less urgent I/O yields to them.
    pub reads: Cell<u32>,
    /// Encoded headers are built here, to save an allocation per entry.
    pub scratch: RefCell<Vec<u8>>,
}

/// Adds one to a number until it is dropped.
pub(crate) struct Counted<'a>(&'a Cell<u32>);

impl<'a> Counted<'a> {
    pub fn among(number: &'a Cell<u32>) -> Self {
        number.set(number.get() + 1);
        Self(number)
    }
}

impl Drop for Counted<'_> {
    fn drop(&mut self) {
        self.0.set(self.0.get() - 1);
    }
}

impl Shared {
    pub fn new(streams: StreamSet, salvages: bool) -> Self {
        let env = streams.env();
        let mut budget = Budget::new(streams.segments().geometry());
        budget.unmerged_blocks = env.knob(Knob::UnmergedBlocks, budget.unmerged_blocks);
        budget.checkpoint_log = env.knob(Knob::CheckpointLogBytes, budget.checkpoint_log);
        let leaks = Rc::<Leaks>::default();
        Self {
            salvages,
            tolerated: RefCell::default(),
            cluster_level: Cell::new(Level::OLDEST),
            replicas: RefCell::default(),
            dropped: DroppedIds::default(),
            cache: RefCell::new(PayloadCache::new(
                env.knob(Knob::LogCacheBytes, LOG_CACHE_BYTES_MAX),
            )),
            read_cache: RefCell::new(PayloadCache::new(0)),
            windows: RefCell::new(PayloadCache::new(0)),
            pages: PageCache::new(env.knob(Knob::MapCacheBytes, MAP_CACHE_BYTES_MAX)),
            map_io: Rc::new(MapIo::new(streams.clone(), leaks.clone())),
            budget,
            delta_bytes: Cell::new(0),
            unmerged_blocks: Cell::new(0),
            unpruned: Cell::new(false),
            scrub_state: RefCell::default(),
            dense_slots: Cell::new(None),
            pruned_last: Cell::default(),
            unused_maps: UnusedMaps::default(),
            leaks,
            requests: Requests::default(),
            eraser: Eraser::default(),
            turns: Rc::new(RefCell::new(Queue::new(env.clone()))),
            checkpointing: Mutex::new(()),
            work: Notify::new(),
            freed: Notify::new(),
            merged: Notify::new(),
            waiting_for_merge: Cell::new(0),
            merge_turns: Mutex::new(()),
            purge: Notify::new(),
            rung_at: Cell::new(0),
            useless_since: Cell::new(None),
            pass: Cell::new(None),
            full: Cell::new(false),
            opened_at: streams.hot_position(),
            failure: streams.failure(),
            counters: RefCell::default(),
            host_reads: Cell::new(0),
            reads: Cell::new(0),
            scratch: RefCell::new(Vec::with_capacity(BLOCK_SIZE)),
            streams,
        }
    }

    /// Why the pool takes no more work, if so.
    pub fn check(&self) -> Result<(), PoolFailure> {
        self.failure.borrow().clone().map_or(Ok(()), |failed| Err(failed.into()))
    }

    /// Returns when everything up to and including batch `at` is durable.
    pub async fn durable(&self, stream: StreamId, at: StreamPosition) -> Result<(), PoolFailure> {
        Ok(self.streams.durable(stream, at).await?)
    }

    pub fn request_checkpoint(&self, reason: Reason) {
        self.requests.add(reason, self.streams.env().now());
    }

    pub fn note_read(&self) -> Counted<'_> {
        self.host_reads.update(|reads| reads + 1);
        Counted::among(&self.reads)
    }

    /// Payload that is in memory: not yet durable, or recent.
    pub fn payload_in_memory(&self, place: Place, count: u32) -> Option<Payload> {
        let recent = self.cache.borrow().get(self.key_of(place), count);
        recent.or_else(|| self.streams.pending_payload(place, count))
    }

    /// Remembers payload that was just appended.
    pub fn cache_payload(&self, place: Place, payload: Payload) {
        // The cache keeps the whole buffer, not only the bytes that are used.
        let charge = BufferPool::capacity_of(payload.len());
        self.cache.borrow_mut().put(self.key_of(place), payload, charge);
    }

    /// Payload that a host has read, or that was read ahead.
    pub fn cached_for_host(&self, key: PayloadKey, count: u32) -> Option<Payload> {
        let read = self.read_cache.borrow().get(key, count);
        read.or_else(|| self.windows.borrow().get(key, count))
    }

    /// What the caches know the blocks at `place` by.
    pub fn key_of(&self, place: Place) -> PayloadKey {
        PayloadKey { generation: self.streams.segments().generation_of(place), place }
    }

    pub fn retained_bytes(&self) -> u64 {
        self.replicas.borrow().values().map(|one| one.log().bytes()).sum()
    }

    /// Every replica, by id.
    pub fn all(&self) -> Vec<Rc<ReplicaInner>> {
        self.replicas.borrow().values().cloned().collect()
    }

    /// Whether apply should wait for a merge.
    pub fn delta_is_full(&self) -> bool {
        self.delta_bytes.get() > self.budget.delta_bytes
            || self.unmerged_blocks.get() > self.budget.unmerged_blocks
    }

    /// Whether unmerged changes are so many that some should be merged.
    pub fn wants_merge(&self) -> bool {
        self.delta_bytes.get() > self.budget.delta_bytes / 2
            || self.unmerged_blocks.get() > self.budget.unmerged_blocks / 2
    }

    pub fn pressure(&self) -> Pressure {
        self.budget.pressure(self.streams.segments().counts().free_normal)
    }

    /// Blocks that are certainly live. Excludes those that unmerged changes may have overwritten;
    /// the keeper keeps that number small.
    pub fn settled_live(&self) -> u64 {
        let live = self.streams.segments().counts().live_blocks;
        live.saturating_sub(self.unmerged_blocks.get())
    }

    /// Whether the pool is too full to stage a resync beside the old data.
    pub fn is_crowded(&self) -> bool {
        self.settled_live() >= self.budget.aside_blocks
    }

    /// Whether live data has reached the pool's capacity.
    pub fn is_full(&self) -> bool {
        let capacity = self.budget.capacity_blocks;
        // Hysteresis: a full pool stays full until well below capacity, so writers don't flap.
        let limit =
            if self.full.get() { capacity - capacity / FULL_UNTIL_ONE_IN } else { capacity };
        self.full.set(self.settled_live() >= limit);
        self.full.get()
    }

    pub fn space(&self) -> Space {
        let segments = self.streams.segments();
        let SegmentCounts { total, free, live_blocks, .. } = segments.counts();
        let segment_bytes = segments.geometry().segment_bytes();
        let blocks = |blocks: u64| blocks * BLOCK_SIZE as u64;
        Space {
            total: u64::from(total) * segment_bytes,
            capacity: blocks(self.budget.capacity_blocks),
            used: u64::from(total - free) * segment_bytes,
            live: blocks(live_blocks),
            free: blocks(self.budget.capacity_blocks.saturating_sub(live_blocks)),
        }
    }

    /// The space that leaders may currently count on. Zero credit means that the keeper is behind,
    /// not that the pool is full: waiting writers will get credit.
    pub fn space_report(&self) -> SpaceReport {
        let segments = self.streams.segments();
        let free = segments.counts().free_normal.saturating_sub(self.budget.admitted);
        let usable = segments.geometry().segment_bytes() - BLOCK_SIZE as u64;
        let credit = (u64::from(free) * usable).saturating_sub(self.turns.borrow().unappended());
        SpaceReport {
            credit,
            full: self.is_full(),
            rest: self.shared_rest(),
            pass: self.pass.get(),
        }
    }

    fn shared_rest(&self) -> Option<u64> {
        let capacity = self.budget.capacity_blocks;
        let rest = capacity.saturating_sub(self.settled_live());
        let replicas = self.replicas.borrow();
        let volumes =
            replicas.values().filter(|replica| replica.descriptor.group_id != GroupId::CLUSTER);
        let is_scarce = rest < capacity / SHARED_REST_ONE_IN && volumes.count() > 1;
        is_scarce.then_some(rest * BLOCK_SIZE as u64)
    }

    /// Whether the keeper has tried in vain to free segments: waiting for one is of no use.
    pub fn is_stuck(&self) -> bool {
        // Allow some time for a log purge that may be under way.
        let now = self.streams.env().now();
        let patience = 2 * KEEPER_PERIOD;
        self.useless_since.get().is_some_and(|since| now.since(since) > patience)
    }

    /// Stops the pool, as if by a crash, and drops the references that point back at it.
    pub fn stop(&self) {
        self.streams.close();
        let replicas = std::mem::take(&mut *self.replicas.borrow_mut());
        for replica in replicas.values() {
            let source = replica.applied.replace_source(None);
            let resync = replica.resync.end();
            drop((source, resync));
        }
    }

    /// Bytes of the hot stream, ends of segments that stay unused included, since the pool was
    /// opened.
    pub fn log_age(&self) -> u64 {
        self.streams.hot_position() - self.opened_at
    }

    /// What all replicas together may retain now, in bytes.
    pub fn retention_now(&self) -> u64 {
        match self.pressure() >= Pressure::Pressed {
            true => self.budget.retention_pressed,
            false => self.budget.retention,
        }
    }

    /// For a replica that wants to retain `bytes` of log while all retain `all`: how many bytes it
    /// may retain, and the [`Self::log_age`] before which it may retain nothing.
    pub fn retention(&self, bytes: u64, all: u64) -> (u64, u64) {
        let most = self.retention_now();
        let share = match all > most {
            true => u64::try_from(u128::from(bytes) * u128::from(most) / u128::from(all))
                .expect("less than bytes"),
            false => bytes,
        };
        // Entries from before the open have age 0. Each start begins a new segment, so a few such
        // entries may hold many segments.
        let horizon_min =
            u64::from(self.pressure() == Pressure::Tight).max(self.eraser.purge_before());
        (share, self.log_age().saturating_sub(most).max(horizon_min))
    }

    /// Wakes the keeper if segments are scarce or a checkpoint is due, once per opened segment.
    pub fn note_append(&self) {
        let opened = self.streams.segments().opened();
        if self.rung_at.replace(opened) == opened {
            return;
        }
        let due = self.streams.log_since_checkpoint() >= self.budget.checkpoint_log;
        if due || self.pressure() > Pressure::None {
            self.work.notify_one();
        }
    }

    /// Returns when a segment became free, or the pool failed.
    pub async fn wait_for_space(&self) {
        let mut failure = self.failure.clone();
        let freed = self.freed.notified();
        self.work.notify_one();
        tokio::select! {
            biased;
            () = freed => {}
            _ended = failure.wait_for(Option::is_some) => {}
        }
    }
}
