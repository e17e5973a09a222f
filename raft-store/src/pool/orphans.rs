//! Frees orphans: live payload of dropped replicas that no map refers to. Not on the path of a
//! write.
//!
//! Dropping a replica frees what its map knows. That misses the blocks of a lost page which were
//! not swept yet, and all blocks if the process ends while the map is still pinned. The pool then
//! reads the batch headers of its segments once, as [`crate::replica::Replica::sweep`] does for the
//! leaks of a replica that still exists.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use ballast_env::clock::Instant;

use crate::format::SegmentNumber;
use crate::limits::{ORPHAN_RETRY_SECONDS, ORPHAN_SEGMENTS_SAVED_MAX};
use crate::pool::shared::Shared;
use crate::replica::saved::OrphansV1;
use crate::replica::sweep::Swept;

/// The progress of the search for orphans.
#[derive(Default)]
pub(crate) struct Orphans {
    /// The segments that may hold some.
    unswept: RefCell<BTreeSet<SegmentNumber>>,
    /// Those among them in which live blocks follow a header that could not be read.
    unreadable: RefCell<BTreeSet<SegmentNumber>>,
    /// When those are tried again: the disk's errors may have been brief.
    retry_at: Cell<Instant>,
    /// A pass may get further than the last one did.
    is_due: Cell<bool>,
    is_running: Cell<bool>,
}

impl Orphans {
    pub fn may_exist(&self) -> bool {
        !self.unswept.borrow().is_empty()
    }

    /// A checkpoint disposes of maps, and lets more segments be cleaned.
    pub fn note_checkpoint(&self) {
        self.is_due.set(self.may_exist());
    }
}

impl Shared {
    /// Notes that any segment may hold orphans.
    pub(crate) fn note_orphans(&self) {
        self.orphans.unswept.replace(self.streams.segments().with_payload().into_iter().collect());
        self.orphans.unreadable.take();
        self.orphans.is_due.set(true);
    }

    /// What a checkpoint keeps. Its segments may take months to come to rest, and a restart must
    /// not begin anew for their sake.
    pub(crate) fn freeze_orphans(&self) -> Option<OrphansV1> {
        let unswept = self.orphans.unswept.borrow();
        // The maps that a checkpoint leaves are pinned, and a restart would lose track of them.
        if self.has_unused_maps() || unswept.len() > ORPHAN_SEGMENTS_SAVED_MAX {
            return Some(OrphansV1::default());
        }
        let segments: Vec<u32> = unswept.iter().map(|segment| segment.0).collect();
        (!segments.is_empty()).then_some(OrphansV1 { segments })
    }

    pub(crate) fn recall_orphans(&self, saved: &OrphansV1) {
        self.note_orphans();
        if !saved.segments.is_empty() {
            self.orphans.unswept.borrow_mut().retain(|it| saved.segments.contains(&it.0));
        }
    }

    /// Frees the orphans of a segment that the cleaner can't empty. Where one was unknown, more
    /// are.
    pub(crate) async fn free_orphans_of_victim(&self, segment: SegmentNumber) {
        if self.dropped.borrow().is_empty() {
            return;
        }
        let freed = self.free_orphans_in(segment).await.map_or(0, |swept| swept.freed);
        if freed > 0 && !self.orphans.unswept.borrow().contains(&segment) {
            self.note_orphans();
        }
    }

    /// Starts a pass if one is due. It has a task of its own, because it may take hours.
    pub(crate) fn sweep_orphans_if_due(self: &Rc<Self>) {
        if self.orphans.is_running.get() {
            return;
        }
        let is_time = self.streams.env().now() >= self.orphans.retry_at.get();
        let retries = is_time && !self.orphans.unreadable.take().is_empty();
        if !self.orphans.is_due.take() && !retries {
            return;
        }
        self.orphans.is_running.set(true);
        let shared = self.clone();
        self.streams.env().spawn(async move {
            shared.sweep_orphans().await;
            shared.orphans.is_running.set(false);
        });
    }

    async fn sweep_orphans(&self) {
        let (segments, mut freed) = (self.streams.segments(), 0);
        for segment in self.orphans.unswept.clone().into_inner() {
            let swept = match segments.has_payload(segment) {
                true if self.orphans.unreadable.borrow().contains(&segment) => None,
                true => self.free_orphans_in(segment).await,
                false => Some(Swept::default()),
            };
            let Some(swept) = swept else { continue };
            freed += swept.freed;
            if swept.has_more {
                let pause = Duration::from_secs(ORPHAN_RETRY_SECONDS);
                self.orphans.retry_at.set(self.streams.env().now().after(pause));
                self.orphans.unreadable.borrow_mut().insert(segment);
            } else {
                self.orphans.unswept.borrow_mut().remove(&segment);
            }
        }
        if freed > 0 {
            tracing::warn!(freed, "reclaimed leaked blocks of dropped replicas");
            self.work.notify_one();
        }
    }

    /// `None` if the segment can't be swept right now.
    async fn free_orphans_in(&self, segment: SegmentNumber) -> Option<Swept> {
        let segments = self.streams.segments();
        // A map that frees a block later could hit reused space.
        let may_sweep = || !self.has_unused_maps() && self.check().is_ok();
        let at_rest = || segments.generation_at_rest(segment).filter(|_| may_sweep());
        let generation = at_rest()?;
        let _pin = self.streams.pin_segment(segments.geometry().place(segment, 1));
        let (records, end) = self.records_in(segment, generation).await;
        let _no_map_ends = self.checkpointing.lock().await;
        at_rest().filter(|now| *now == generation)?;
        let live = || segments.live_runs(segment).iter().map(|run| u64::from(run.1)).sum::<u64>();
        let (dropped, before) = (self.dropped.borrow(), live());
        for (place, record) in records.iter().filter(|(_, it)| dropped.contains(&it.replica)) {
            segments.mark_dead(*place, record.payload_blocks);
        }
        Some(Swept { freed: before - live(), has_more: segments.is_live_from(segment, end) })
    }
}
