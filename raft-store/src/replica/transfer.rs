//! The sending side of a resync: frozen views of the map, and the changes read from them.

use std::rc::Rc;

use ballast_block::geometry::BLOCK_SIZE;
use ballast_block::limits::VIEW_GROWTH_ONE_IN;
use ballast_block::{Payload, Sequence};
use ballast_env::Env;
use futures_util::future::join_all;

use crate::map::{DiffRun, MapError, PinId, ROOT_BRANCH};
use crate::pool::shared::count;
use crate::replica::core::{Map, ReplicaInner};
use crate::replica::{
    DamagedBlock, DiffChange, DiffPage, DiffRecord, LostBlocks, ReadError, Replica,
};
use crate::types::LogId;

/// A frozen view of the map: what it shows is not freed until it is dropped.
pub struct Pin<E: Env> {
    replica: Replica<E>,
    /// The pinned map. An install may give the replica a different one.
    map: Rc<Map<E>>,
    id: PinId,
    applied: Option<LogId>,
    sequence: Sequence,
    /// The replica was not partly resynced, so the view reflects a single point in time.
    whole: bool,
    /// The map's lost blocks and its count of losses when the view was taken.
    lost: Option<LostBlocks>,
    losses: u64,
    /// The pool's live blocks when the view was taken.
    live_blocks: u64,
}

impl<E: Env> Pin<E> {
    /// The replica.
    pub fn replica(&self) -> &Replica<E> {
        &self.replica
    }

    /// The last entry that the view contains.
    pub fn applied(&self) -> Option<LogId> {
        self.applied
    }

    /// The sequence of the view.
    pub fn sequence(&self) -> Sequence {
        self.sequence
    }

    /// An approximate upper bound on the payload bytes of a resync of `blocks` since `since`. Reads
    /// no page.
    pub fn resync_bound(&self, since: Sequence, blocks: std::ops::Range<u64>) -> u64 {
        self.map.mapped_in_changed(since, blocks) * BLOCK_SIZE as u64
    }

    /// Whether the pool has filled up, perhaps with overwritten blocks that only this view keeps.
    pub fn fills_pool(&self) -> bool {
        let shared = &self.replica.inner.shared;
        let grown = shared.settled_live().saturating_sub(self.live_blocks);
        self.replica.applied_sequence() > self.sequence
            && grown > shared.budget.capacity_blocks / VIEW_GROWTH_ONE_IN
            && shared.is_full()
    }
}

impl<E: Env> Drop for Pin<E> {
    fn drop(&mut self) {
        self.map.unpin(self.id);
        let inner = &self.replica.inner;
        inner.note_delta();
        // Without later writes the view kept nothing alive. Waking the keeper then would cause a
        // loop: the keeper requests a log purge, and each purge takes a view for openraft.
        if inner.applied.borrow().sequence > self.sequence {
            inner.shared.untidy.set(true);
            inner.shared.work.notify_one();
        }
    }
}

impl<E: Env> Replica<E> {
    /// Freezes a view at what is applied, for a resync of a peer.
    pub fn pin(&self) -> Pin<E> {
        let (applied, sequence) = {
            let applied = self.inner.applied.borrow();
            (applied.id, applied.sequence)
        };
        let map = self.inner.map();
        let id = map.pin(ROOT_BRANCH, sequence);
        let whole = !self.is_partly_resynced();
        let (lost, losses) = (self.lost(), self.inner.damage.losses.get());
        let live_blocks = self.inner.shared.settled_live();
        Pin { replica: self.clone(), map, id, applied, sequence, whole, lost, losses, live_blocks }
    }

    /// Changes with a sequence above `since` that `pin` shows, from block `from_block`, at most
    /// about `max_bytes` of payload.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub async fn diff(
        &self,
        pin: &Pin<E>,
        since: Sequence,
        from_block: u64,
        max_bytes: usize,
    ) -> Result<DiffPage, ReadError> {
        let page = self.inner.diff_runs(pin, since, from_block, max_bytes).await?;
        let next = page.next;
        let read = page.runs.into_iter().map(|run| self.inner.read_diff_run(run));
        let mut records = Vec::new();
        let mut damaged = Vec::new();
        for outcome in join_all(read).await {
            match outcome {
                Ok(record) => records.push(record),
                Err(ReadError::Damaged { blocks, .. }) => damaged.extend(blocks),
                Err(other) => return Err(other),
            }
        }
        if damaged.is_empty() {
            return Ok(DiffPage { records, next });
        }
        count(&self.inner.shared.counters.damaged_blocks, damaged.len() as u64);
        tracing::error!(replica = %self.id(), blocks = ?damaged, "blocks of a resync are damaged");
        Err(ReadError::Damaged { replica: self.id(), blocks: damaged })
    }

    /// Like [`Self::diff`], but returns only trims. They are cheap and free space for the rest.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub async fn diff_holes(
        &self,
        pin: &Pin<E>,
        since: Sequence,
        from_block: u64,
        max_bytes: usize,
    ) -> Result<DiffPage, ReadError> {
        let page = self.inner.diff_runs(pin, since, from_block, max_bytes).await?;
        let holes = page.runs.into_iter().filter(|run| run.data.is_none());
        let records = holes.map(|DiffRun { start, count, branch, sequence, .. }| {
            let (count, change) = (count.into(), DiffChange::Hole);
            DiffRecord { branch, start, count, sequence, change }
        });
        Ok(DiffPage { records: records.collect(), next: page.next })
    }
}

impl<E: Env> ReplicaInner<E> {
    async fn diff_runs(
        &self,
        pin: &Pin<E>,
        since: Sequence,
        from_block: u64,
        max_bytes: usize,
    ) -> Result<crate::map::DiffPage, ReadError> {
        self.knows(0, 0)?;
        let id = self.descriptor.replica;
        if !pin.whole {
            return Err(ReadError::PartlyResynced(id));
        }
        let max_blocks = (max_bytes / BLOCK_SIZE).max(1);
        let page = pin.map.diff(pin.id, since, from_block, max_blocks).await;
        let mut page = page.map_err(|error| match error {
            MapError::DiffTooOld { floor, .. } => ReadError::DiffTooOld { since, floor },
            other => self.map_error(&other),
        })?;
        // Lost blocks look like a hole in this view, even after they were restored.
        if self.damage.losses.get() != pin.losses {
            return Err(ReadError::MapLost(id));
        }
        let Some(lost) = pin.lost else { return Ok(page) };
        if lost.touches(from_block, from_block + 1) {
            return Err(ReadError::MapLost(id));
        }
        if lost.touches(from_block, page.next.unwrap_or(u64::MAX)) {
            page.runs.retain(|run| run.start < lost.start);
            page.next = Some(lost.start);
        }
        Ok(page)
    }

    async fn read_diff_run(&self, run: DiffRun) -> Result<DiffRecord, ReadError> {
        let DiffRun { start, count, branch, sequence, data } = run;
        let record = |change| DiffRecord { branch, start, count: count.into(), sequence, change };
        let Some(data) = data else { return Ok(record(DiffChange::Hole)) };
        let (payload, bad): (Payload, _) = self.read_payload(data.first, &data.crcs).await?;
        if bad.is_empty() {
            return Ok(record(DiffChange::Data { crcs: data.crcs.into(), payload }));
        }
        let name = |&nth: &usize| DamagedBlock {
            branch,
            block: start + nth as u64,
            sequence,
            crc: data.crcs[nth],
        };
        let blocks = bad.iter().map(name).collect();
        Err(ReadError::Damaged { replica: self.descriptor.replica, blocks })
    }
}
