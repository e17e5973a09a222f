//! Reads ahead of a host that reads a volume in order with one request in flight.
//!
//! Fills the read cache and decides nothing: the host's read still looks its blocks up and checks
//! them (`raft-store/src/replica/read.rs`). A host with a deeper queue keeps the disk busy itself.

use std::cell::Cell;
use std::rc::Rc;

use ballast_block::BlockRange;
use ballast_block::buffer::BufferPool;
use ballast_block::geometry::{BLOCK_SIZE, BLOCK_SIZE_U64};
use ballast_block::limits::VOLUME_BYTES_MAX;
use ballast_extent_map::{Run, RunContent};
use futures_util::future::join_all;
use tokio::sync::Notify;

use crate::pool::shared::Counted;
use crate::replica::core::ReplicaInner;
use crate::replica::read::ReadTarget;

/// Reads that must have followed each other before any is read ahead.
const STREAK_MIN: u32 = 3;

/// Blocks of one window of read-ahead (1 MiB): the largest pooled buffer.
const READ_AHEAD_BLOCKS_MAX: u32 = 256;

/// Disk reads of one window of read-ahead: a quarter of the ring, so that writes find space there.
const READ_AHEAD_RUNS_MAX: usize = 64;

#[derive(Default)]
pub(super) struct Reader {
    in_flight: Cell<u32>,
    streak: Cell<Option<Streak>>,
    /// The window that is being read.
    window: Cell<Option<BlockRange>>,
    arrived: Notify,
}

/// Reads of one target, each beginning where the last one ended.
#[derive(Clone, Copy)]
struct Streak {
    target: ReadTarget,
    reads: u32,
    /// The block after the last read.
    next: u64,
    /// The block after the last window.
    until: u64,
}

impl Streak {
    fn after(before: Option<Self>, target: ReadTarget, range: BlockRange) -> Self {
        let next = range.end();
        match before.filter(|streak| streak.target == target && streak.next == range.start) {
            Some(streak) => Self {
                target,
                reads: streak.reads.saturating_add(1),
                next,
                until: streak.until.max(next),
            },
            None => Self { target, reads: 1, next, until: next },
        }
    }

    /// The next window, once the reader has come near the end of the last one. It grows with the
    /// streak, and is a whole number of requests so that none lies in two windows.
    fn next_window(self, request: u32) -> Option<BlockRange> {
        let blocks = self.reads.min(READ_AHEAD_BLOCKS_MAX.checked_div(request)?) * request;
        let is_due = self.reads >= STREAK_MIN && self.until - self.next < u64::from(blocks);
        let is_inside = self.until + u64::from(blocks) <= VOLUME_BYTES_MAX / BLOCK_SIZE_U64;
        (is_due && is_inside).then(|| BlockRange::new(self.until, blocks))
    }
}

impl ReplicaInner {
    /// Notes a host's read, which is in flight until the result is dropped. Waits if its blocks are
    /// on their way already.
    pub(super) async fn read_ahead(
        self: &Rc<Self>,
        target: ReadTarget,
        range: BlockRange,
    ) -> Counted<'_> {
        let reader = &self.reader;
        let in_flight = Counted::among(&reader.in_flight);
        if reader
            .window
            .get()
            .is_some_and(|window| window.start <= range.start && range.end() <= window.end())
        {
            reader.arrived.notified().await;
        }
        let has_space = self.shared.windows.borrow().limit() > 0;
        if reader.in_flight.get() > 1 || !has_space {
            reader.streak.set(None);
            return in_flight;
        }
        let mut streak = Streak::after(reader.streak.get(), target, range);
        if reader.window.get().is_none()
            && let Some(window) = streak.next_window(range.count)
        {
            streak.until = window.end();
            reader.window.set(Some(window));
            self.shared.streams.env().spawn(self.clone().read_window(target, window, range.count));
        }
        reader.streak.set(Some(streak));
        in_flight
    }

    /// For a host that reads `request` blocks at a time. Ignores errors: the host's own read meets
    /// them again, and reports them.
    async fn read_window(self: Rc<Self>, target: ReadTarget, window: BlockRange, request: u32) {
        let runs = self.runs(target, window).await.unwrap_or_default();
        join_all(runs.iter().take(READ_AHEAD_RUNS_MAX).map(|run| self.cache_run(run, request)))
            .await;
        self.reader.window.set(None);
        self.reader.arrived.notify_waiters();
    }

    async fn cache_run(&self, run: &Run, request: u32) {
        let RunContent::Data { first, .. } = run.what else { return };
        let (shared, bytes) = (&self.shared, run.count as usize * BLOCK_SIZE);
        let key = shared.key_of(first);
        let is_cached = shared.cached_for_host(key, run.count).is_some();
        // A run may span several writes. If the first is in memory and large enough to answer the
        // host's read, the later ones usually are too.
        if is_cached || shared.payload_in_memory(first, request.min(run.count)).is_some() {
            return;
        }
        shared.counters.borrow_mut().read_ahead_bytes += bytes as u64;
        if let Ok(payload) = shared.streams.read_blocks(first, run.count).await {
            let charge = BufferPool::capacity_of(bytes);
            shared.read_cache.borrow_mut().offer(key, &payload, charge);
            shared.windows.borrow_mut().put(key, payload, charge);
        }
    }
}
