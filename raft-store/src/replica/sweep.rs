//! Frees leaked payload: blocks that only a lost part of a map referred to.
//!
//! Such payload stays marked live, on disk too, and nothing else frees it. Like the cleaner, the
//! sweep finds a block's owner in the segment's batch headers, then checks that the replica's map
//! no longer refers to it. A second free could hit reused space, so the sweep runs only while the
//! replica has a single map and no checkpoint is disposing of others.

use ballast_extent_map::Place;

use crate::format::SegmentNumber;
use crate::format::batch::BatchRecord;
use crate::pool::CheckpointError;
use crate::pool::cleaner::{map_failed, owner_of};
use crate::replica::Replica;
use crate::replica::core::ReplicaInner;
use crate::replica::lost::LostBlocks;

/// Blocks whose old payload may be marked live although no map refers to it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Leaked {
    pub(crate) blocks: LostBlocks,
    /// The newest segment generation that can hold leaked payload. In later segments, live but
    /// unmapped payload may just not be applied yet.
    before: u64,
    /// How often more were noted, so that a sweep does not clear what was noted while it ran.
    additions: u64,
}

/// The result of sweeping one segment.
#[derive(Default)]
pub(crate) struct Swept {
    /// Blocks freed.
    pub(crate) freed: u64,
    /// Live blocks follow an unreadable header, so a later sweep must try again.
    pub(crate) has_more: bool,
}

/// A repair that has written a block which no map has yet.
pub(crate) struct UnderWay<'a>(&'a ReplicaInner);

impl Drop for UnderWay<'_> {
    fn drop(&mut self) {
        self.0.damage.repairs.set(self.0.damage.repairs.get() - 1);
    }
}

impl Replica {
    /// Whether there may be payload that only a lost part of the map knew of.
    pub fn has_leaked(&self) -> bool {
        self.inner.damage.leaked.get().is_some()
    }

    /// Frees leaked payload in the segments that may be cleaned, and returns the number of blocks.
    /// The lost blocks must be restored or exist on a peer: they can't be salvaged afterwards.
    ///
    /// # Errors
    /// [`CheckpointError`].
    pub async fn sweep(&self) -> Result<u64, CheckpointError> {
        let inner = &self.inner;
        let Some(leaked) = inner.damage.leaked.get() else { return Ok(0) };
        // The last checkpoint may still refer to the lost page.
        inner.shared.checkpoint().await?;
        let (segments, mut has_more) = inner.shared.streams.segments().used_before(leaked.before);
        let mut freed = 0;
        for segment in segments {
            let found = inner.sweep_segment(segment, leaked).await?;
            let Some(found) = found else { return Ok(freed) };
            freed += found.freed;
            has_more |= found.has_more;
        }
        if !has_more && inner.damage.leaked.get().is_some_and(|it| it.additions == leaked.additions)
        {
            inner.damage.leaked.set(None);
        }
        if freed > 0 {
            tracing::warn!(replica = %self.id(), freed, "reclaimed leaked blocks");
            inner.shared.work.notify_one();
        }
        Ok(freed)
    }
}

impl ReplicaInner {
    /// Notes that the payload of these blocks may have leaked.
    pub(crate) fn note_leak(&self, more: LostBlocks) {
        let blocks = more.and(self.damage.leaked.get().map(|leaked| leaked.blocks));
        let before = self.shared.streams.segments().generation();
        let additions = self.damage.leaked.get().map_or(0, |leaked| leaked.additions + 1);
        self.damage.leaked.set(Some(Leaked { blocks, before, additions }));
    }

    pub(crate) fn begin_repair(&self) -> UnderWay<'_> {
        self.damage.repairs.set(self.damage.repairs.get() + 1);
        UnderWay(self)
    }

    /// Whether only the replica's own map can refer to its payload.
    pub(crate) fn has_one_map(&self) -> bool {
        self.resync.borrow().is_none()
            && self.damage.repairs.get() == 0
            && !self.dropped.get()
            && !self.shared.has_unused_maps()
    }

    /// Sweeps one segment. Returns `None` if that is not safe right now.
    async fn sweep_segment(
        &self,
        segment: SegmentNumber,
        Leaked { blocks, before, .. }: Leaked,
    ) -> Result<Option<Swept>, CheckpointError> {
        let segments = self.shared.streams.segments();
        let _pin = self.shared.streams.pin_segment(segments.geometry().place(segment, 1));
        // The segment may have been cleaned and reused since the list was made.
        let at_rest = || segments.generation_at_rest(segment).filter(|it| *it <= before);
        let Some(generation) = at_rest() else { return Ok(Some(Swept::default())) };
        let (mut records, block) = self.shared.records_in(segment, generation).await;
        records.retain(|(_, record)| record.replica == self.descriptor.replica);
        let _no_map_ends = self.shared.checkpointing.lock().await;
        if !self.has_one_map() || at_rest() != Some(generation) {
            return Ok(None);
        }
        let has_more = segments.is_live_from(segment, block);
        let mut unheld = Vec::new();
        for (place, record) in &records {
            self.find_unheld(record, *place, blocks, &mut unheld).await?;
        }
        if unheld.is_empty() {
            return Ok(Some(Swept { freed: 0, has_more }));
        }
        // Unmerged changes may free some of these blocks. Merge now, so that none is freed twice.
        self.merge(|_| 0).await?;
        if !self.has_one_map() {
            return Ok(None);
        }
        unheld.retain(|place| segments.is_live(*place));
        unheld.iter().for_each(|place| segments.mark_dead(*place, 1));
        Ok(Some(Swept { freed: unheld.len() as u64, has_more }))
    }

    /// Adds to `unheld` the live blocks of a record's payload that the map does not refer to.
    async fn find_unheld(
        &self,
        record: &BatchRecord,
        place: Place,
        leaked: LostBlocks,
        unheld: &mut Vec<Place>,
    ) -> Result<(), CheckpointError> {
        let Some((start, _)) = owner_of(record) else { return Ok(()) };
        let segments = self.shared.streams.segments();
        for nth in 0..u64::from(record.payload_blocks) {
            let (block, at) = (start + nth, place.plus(nth));
            if !leaked.touches(block, block + 1) || !segments.is_live(at) {
                continue;
            }
            let held = self.map().holds(block, at).await.inspect_err(|e| self.note_map_damage(e));
            let held = held.map_err(|error| map_failed(self.descriptor.replica, &error))?;
            if held.is_none() {
                unheld.push(at);
            }
        }
        Ok(())
    }
}
