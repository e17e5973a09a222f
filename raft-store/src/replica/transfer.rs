//! The sending side of a resync: pins of the map, and the changes read from them.

use std::rc::Rc;

use ballast_block::geometry::BLOCK_SIZE;
use ballast_block::{Payload, Sequence};
use ballast_env::planted::PlantedBug;
use ballast_extent_map::{DiffData, DiffRun, MapError, PinId};
use futures_util::future::join_all;

use crate::limits::HOLE_RECORD_BYTES;
use crate::replica::core::{Map, ReplicaInner};
use crate::replica::{
    DamagedBlock, DiffChange, DiffCursor, DiffPage, DiffRecord, Hidden, LostBlocks, ReadError,
    Replica, Snapshots,
};
use crate::types::LogId;

/// How much a full pool may grow after a pin is taken, as a fraction of its capacity, before the
/// pin is dropped and the peer continues from a newer one. Less than the cleaner's working space.
const PIN_GROWTH_ONE_IN: u64 = 64;

/// The map as of one entry: what it shows is not freed until it is dropped.
pub struct Pin {
    replica: Replica,
    /// The pinned map. An install may give the replica a different one.
    map: Rc<Map>,
    id: PinId,
    applied: Option<LogId>,
    sequence: Sequence,
    /// The snapshots as of `applied`. The pin holds them, even if they are deleted meanwhile.
    snapshots: Rc<Snapshots>,
    hidden: Rc<Hidden>,
    /// The replica was not partly resynced, so the pin reflects a single point in time.
    whole: bool,
    /// The map's lost blocks and its count of losses when the pin was taken.
    lost: LostBlocks,
    losses: u64,
    /// The pool's live blocks when the pin was taken.
    live_blocks: u64,
    /// The replica's count of written blocks then.
    written: u64,
}

impl Pin {
    pub fn replica(&self) -> &Replica {
        &self.replica
    }

    /// The last entry that the pin contains.
    pub fn applied(&self) -> Option<LogId> {
        self.applied
    }

    pub fn sequence(&self) -> Sequence {
        self.sequence
    }

    /// The snapshots whose versions a diff of this pin has.
    pub fn snapshots(&self) -> &Snapshots {
        &self.snapshots
    }

    /// What long trims had hidden of the base. A diff does not have that.
    pub fn hidden(&self) -> &Hidden {
        &self.hidden
    }

    /// About how many bytes of a pool the volume and its snapshots take.
    pub fn held_bytes(&self) -> u64 {
        (self.map.mapped_blocks() + self.map.history_blocks()) * BLOCK_SIZE as u64
    }

    /// An approximate upper bound on the payload bytes of a resync of `blocks` since `since`. Reads
    /// no page.
    pub fn resync_bound(&self, since: Sequence, blocks: std::ops::Range<u64>) -> u64 {
        let newer = self.map.snapshots().into_iter().filter(|at| *at > since);
        let history: u64 = newer.map(|at| self.map.charged_to(at)).sum();
        // History is not counted by range: assume that it is spread evenly.
        let end = self.map.end().max(1);
        let share = u128::from(blocks.end.min(end).saturating_sub(blocks.start));
        let history = (u128::from(history) * share / u128::from(end)) as u64;
        (self.map.mapped_in_changed(since, blocks) + history) * BLOCK_SIZE as u64
    }

    /// How many bytes hosts have written to the volume since the pin was taken.
    pub fn bytes_written_since(&self) -> u64 {
        (self.replica.inner.applied.written() - self.written) * BLOCK_SIZE as u64
    }

    /// Whether the pool has filled up, perhaps with overwritten blocks or deleted snapshots that
    /// only this pin keeps.
    pub fn fills_pool(&self) -> bool {
        let shared = &self.replica.inner.shared;
        let grown = shared.settled_live().saturating_sub(self.live_blocks);
        let has_grown = self.replica.applied_sequence() > self.sequence
            && grown > shared.budget.capacity_blocks / PIN_GROWTH_ONE_IN;
        let holds_deleted = || self.snapshots.values().any(|at| !self.map.has_snapshot(*at));
        (has_grown || holds_deleted()) && shared.is_full()
    }
}

impl Drop for Pin {
    fn drop(&mut self) {
        self.map.unpin(self.id);
        let inner = &self.replica.inner;
        inner.note_delta();
        // Without later writes or deletions the pin kept nothing alive.
        if inner.applied.sequence() > self.sequence || !self.snapshots.is_empty() {
            inner.shared.unpruned.set(true);
            inner.shared.work.notify_one();
        }
    }
}

impl Replica {
    pub fn pin(&self) -> Pin {
        let (applied, sequence) = (self.applied(), self.applied_sequence());
        let map = self.inner.map();
        let (snapshots, env) = (self.inner.snapshots.all(), self.inner.shared.streams.env());
        let is_held = |_: &Sequence| !env.is_planted(PlantedBug::OnlyNewestVersions);
        let id = map.pin_with(sequence, snapshots.values().copied().filter(is_held));
        let whole = !self.is_partly_resynced();
        let (lost, losses) = (self.inner.losses.all(), self.inner.losses.times());
        let live_blocks = self.inner.shared.settled_live();
        Pin {
            replica: self.clone(),
            map,
            id,
            applied,
            sequence,
            snapshots,
            hidden: self.inner.inherited.hidden(),
            whole,
            lost,
            losses,
            live_blocks,
            written: self.inner.applied.written(),
        }
    }

    /// The versions with a sequence above `since` that `pin` or one of its snapshots shows, from
    /// `from` on, at most about `max_bytes` of payload.
    pub async fn diff(
        &self,
        pin: &Pin,
        since: Sequence,
        from: impl Into<DiffCursor>,
        max_bytes: usize,
    ) -> Result<DiffPage, ReadError> {
        self.diff_despite(pin, since, from.into(), max_bytes, &[]).await
    }

    /// Like [`Self::diff`], but the `hopeless` blocks, which no replica can read, go as
    /// [`DiffChange::Damaged`]. One in an old snapshot would keep every new replica out for ever.
    pub async fn diff_despite(
        &self,
        pin: &Pin,
        since: Sequence,
        from: DiffCursor,
        max_bytes: usize,
        hopeless: &[DamagedBlock],
    ) -> Result<DiffPage, ReadError> {
        let page = self.inner.diff_runs(pin, since, from, max_bytes).await?;
        let (next, partly) = (page.next, page.partly);
        let read = page.runs.into_iter().map(|run| self.inner.read_diff_run(run, hopeless));
        let mut records = Vec::new();
        let mut damaged = Vec::new();
        for outcome in join_all(read).await {
            match outcome {
                Ok(more) => records.extend(more),
                Err(ReadError::Damaged { blocks, .. }) => damaged.extend(blocks),
                Err(other) => return Err(other),
            }
        }
        if damaged.is_empty() {
            return Ok(DiffPage { records, next, partly });
        }
        self.inner.shared.counters.borrow_mut().damaged_blocks += damaged.len() as u64;
        tracing::error!(replica = %self.id(), blocks = ?damaged,
            "blocks to be sent in a resync are damaged");
        Err(ReadError::Damaged { replica: self.id(), blocks: damaged })
    }

    /// Like [`Self::diff`], but returns only trims. They are cheap and free space for the rest.
    pub async fn diff_holes(
        &self,
        pin: &Pin,
        since: Sequence,
        from: impl Into<DiffCursor>,
        max_bytes: usize,
    ) -> Result<DiffPage, ReadError> {
        let walked_bytes = max_bytes.saturating_mul(BLOCK_SIZE / HOLE_RECORD_BYTES);
        let page = self.inner.diff_runs(pin, since, from.into(), walked_bytes).await?;
        let holes = page.runs.into_iter().filter(|run| run.data.is_none());
        let records = holes.map(|DiffRun { start, count, sequence, .. }| {
            let (count, change) = (count.into(), DiffChange::Hole);
            DiffRecord { start, count, sequence, change }
        });
        Ok(DiffPage { records: records.collect(), next: page.next, partly: page.partly })
    }
}

impl ReplicaInner {
    async fn diff_runs(
        &self,
        pin: &Pin,
        since: Sequence,
        from: DiffCursor,
        max_bytes: usize,
    ) -> Result<ballast_extent_map::DiffPage, ReadError> {
        self.knows(0, 0)?;
        let id = self.descriptor.replica;
        if !pin.whole {
            return Err(ReadError::PartlyResynced(id));
        }
        let max_blocks = (max_bytes / BLOCK_SIZE).max(1);
        let (planted, from_block) = (self.planted_pin(pin), from.block);
        let source = planted.unwrap_or(pin.id);
        let page = pin.map.diff(source, since, from, max_blocks).await;
        planted.into_iter().for_each(|wrong| pin.map.unpin(wrong));
        let mut page = page.map_err(|error| match error {
            MapError::DiffTooOld { floor, .. } => ReadError::DiffTooOld { since, floor },
            other => self.map_error(&other),
        })?;
        // Lost blocks look like a hole in this pin, even after they were restored.
        if self.losses.times() != pin.losses {
            return Err(ReadError::MapLost(id));
        }
        let end = page.next.map_or(u64::MAX, |next| next + u64::from(page.partly.is_some()));
        let Some((lost, _)) = pin.lost.within(from_block..end).next() else { return Ok(page) };
        if lost.start == from_block {
            return Err(ReadError::MapLost(id));
        }
        page.runs.retain(|run| run.start < lost.start);
        (page.next, page.partly) = (Some(lost.start), None);
        Ok(page)
    }

    /// The wrong pin that a planted bug reads a page from.
    fn planted_pin(&self, pin: &Pin) -> Option<PinId> {
        let env = self.shared.streams.env();
        if env.is_planted(PlantedBug::VersionsBeyondPin) {
            let now = self.applied.sequence();
            return Some(pin.map.pin_with(now, pin.snapshots.values().copied()));
        }
        let omits = env.is_planted(PlantedBug::PinWithoutSnapshots);
        omits.then(|| pin.map.pin_with(pin.sequence, pin.map.snapshots()))
    }

    async fn read_diff_run(
        &self,
        run: DiffRun,
        hopeless: &[DamagedBlock],
    ) -> Result<Vec<DiffRecord>, ReadError> {
        let DiffRun { start, count, sequence, data } = run;
        let record = |from: usize, count: usize, change| DiffRecord {
            start: start + from as u64,
            count: count as u64,
            sequence,
            change,
        };
        let Some(DiffData { first, crcs }) = data else {
            return Ok(vec![record(0, count as usize, DiffChange::Hole)]);
        };
        let (payload, bad): (Payload, _) = self.read_payload(first, &crcs).await?;
        let name =
            |&nth: &usize| DamagedBlock { block: start + nth as u64, sequence, crc: crcs[nth] };
        let blocks: Vec<_> =
            bad.iter().map(name).filter(|block| !hopeless.contains(block)).collect();
        if !blocks.is_empty() {
            return Err(ReadError::Damaged { replica: self.descriptor.replica, blocks });
        }
        let (mut records, mut from) = (Vec::with_capacity(1), 0);
        for end in bad.into_iter().chain([crcs.len()]) {
            if from < end {
                let payload = payload.slice(from * BLOCK_SIZE..end * BLOCK_SIZE);
                let change = DiffChange::Data { crcs: crcs[from..end].into(), payload };
                records.push(record(from, end - from, change));
            }
            records.extend(crcs.get(end).map(|&crc| record(end, 1, DiffChange::Damaged { crc })));
            from = end + 1;
        }
        Ok(records)
    }
}
