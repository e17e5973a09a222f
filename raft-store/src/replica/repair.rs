//! Repair of damaged payload: reads a block version for a peer, and stores bytes fetched from one.

use std::rc::Rc;

use ballast_block::checksum::{block_crcs, crc32};
use ballast_block::geometry::BLOCK_SIZE;
use ballast_block::{AlignedBuf, BlockRange, Payload, Sequence};
use ballast_extent_map::{Move, Place, RunContent};
use bytes::Bytes;
use prost::Message;

use crate::log::index::Slot;
use crate::pool::PoolFailure;
use crate::pool::checkpoint::Reason;
use crate::replica::core::ReplicaInner;
use crate::replica::record::{MovedEntryV1, MovedV1};
use crate::replica::{DamagedBlock, ReadError, RepairError, Replica};
use crate::stream::{AppendError, Appended, RecordHead, RecordKind, SpaceClass, StreamId};
use crate::types::LogId;

impl Replica {
    /// Reads exactly the block version `wanted`, for a peer that is repairing its copy. Returns
    /// `None` if this replica does not have that version.
    pub async fn read_record(&self, wanted: DamagedBlock) -> Result<Option<Payload>, ReadError> {
        let inner = &self.inner;
        let Some(place) = inner.place_of(&wanted).await? else { return Ok(None) };
        let (payload, bad) = inner.read_payload(place, &[wanted.crc]).await?;
        if bad.is_empty() {
            return Ok(Some(payload));
        }
        Err(ReadError::Damaged { replica: self.id(), blocks: vec![wanted] })
    }

    /// Replaces the bytes of a damaged block by `payload` (one block), wherever its record is by
    /// now; nothing happens if it was overwritten meanwhile. Returns when it is readable; it is
    /// durable with the next checkpoint, which the keeper makes within seconds.
    pub async fn repair(&self, damaged: DamagedBlock, payload: Payload) -> Result<(), RepairError> {
        let inner = &self.inner;
        if payload.len() != BLOCK_SIZE || crc32(&payload) != damaged.crc {
            return Err(RepairError::WrongBytes { block: damaged.block });
        }
        let crcs = [damaged.crc];
        let body = MovedV1::new(damaged.block, damaged.sequence, &crcs).encode_to_vec();
        let Appended { place: to, at, .. } = loop {
            inner.shared.check()?;
            match inner.try_append_cold(SpaceClass::Cleaner, &body, payload.clone(), &crcs) {
                Ok(appended) => break appended,
                Err(AppendError::PoolFailed(failed)) => {
                    return Err(PoolFailure::from(failed).into());
                }
                Err(AppendError::OutOfSpace { .. }) => inner.shared.wait_for_space().await,
            }
        };
        let held = inner.shared.leaks.hold(to);
        inner.shared.durable(StreamId::Cold, at).await?;
        let (segments, map) = (inner.shared.streams.segments(), inner.map());
        let from = inner.place_of(&damaged).await;
        held.end();
        let from = from.inspect_err(|_| segments.mark_dead(to, 1))?;
        // A map that a full copy has replaced meanwhile frees its blocks itself.
        match from.filter(|from| segments.is_live(*from) && Rc::ptr_eq(&map, &inner.map())) {
            Some(from) => {
                let DamagedBlock { block, sequence, .. } = damaged;
                map.relocate(&[Move { block, sequence, from, to }]);
                inner.note_damaged_entry(from);
                inner.note_delta();
                // The cleaner may have skipped the old place's segment, and tries again after a
                // merge.
                inner.shared.unpruned.set(true);
                inner.shared.request_checkpoint(Reason::Repaired);
                inner.shared.counters.borrow_mut().repaired_blocks += 1;
            }
            None => segments.mark_dead(to, 1),
        }
        Ok(())
    }

    /// Gives a damaged retained entry its payload back. Durable when it returns.
    pub async fn repair_entry(&self, id: LogId, payload: Payload) -> Result<(), RepairError> {
        let inner = &self.inner;
        let damaged = inner.log().find(id).filter(|slot| slot.damaged).cloned();
        let Some(slot) = damaged else { return Ok(()) };
        let (targets, crcs) = slot.write().expect("only writes are found damaged");
        if payload.len() != crcs.len() * BLOCK_SIZE
            || !block_crcs(&payload).eq(crcs.iter().copied())
        {
            return Err(RepairError::WrongEntry { index: id.index });
        }
        let body = MovedEntryV1::new(id, targets, crcs).encode_to_vec();
        let (class, kind) = (SpaceClass::Trim, RecordKind::MovedEntry);
        let appended =
            inner.append_or_wait(class, kind, &body, Some(payload.clone()), crcs).await?;
        inner.shared.cache_payload(appended.place, payload);
        if !inner.move_entry(id, appended.place) {
            inner.shared.streams.segments().mark_dead(appended.place, crcs.len() as u32);
        }
        inner.shared.durable(StreamId::Hot, appended.at).await?;
        inner.shared.counters.borrow_mut().repaired_blocks += crcs.len() as u64;
        Ok(())
    }

    /// Whether the head or a snapshot may still show that version, and it is damaged here.
    pub async fn is_still_damaged(&self, block: DamagedBlock) -> bool {
        self.inner.is_torn(block).await.unwrap_or(true)
    }

    /// Blocks that were applied with damaged payload and still have it, to be repaired.
    pub async fn torn_blocks(&self) -> Vec<DamagedBlock> {
        let mut torn = Vec::new();
        for block in self.inner.damage.torn_in_turn() {
            match self.inner.is_torn(block).await {
                Ok(true) => torn.push(block),
                Ok(false) => self.inner.damage.note_not_torn(block),
                // The map is being repaired; the next call tries again.
                Err(_) => break,
            }
        }
        torn
    }
}

impl ReplicaInner {
    /// Remembers the blocks of a write at `start` that was applied with damaged payload. Usually a
    /// crash tore the write here while a majority committed it elsewhere.
    ///
    /// Followers serve no reads, so without this list such a block would silently lack a copy until
    /// the next scrub. The list is in memory only; after a second crash, the scrub has to find the
    /// blocks.
    #[cold]
    pub fn note_torn(&self, sequence: Sequence, start: u64, crcs: &[u32]) {
        self.shared.counters.borrow_mut().torn_applied += 1;
        let blocks = (start..).zip(crcs);
        self.damage.note_torn(blocks.map(|(block, &crc)| DamagedBlock { block, sequence, crc }));
    }

    /// Whether that version is the block's newest or a snapshot may show it, and it is damaged.
    async fn is_torn(&self, block: DamagedBlock) -> Result<bool, ReadError> {
        let place = match self.place_at(None, &block).await? {
            None if self.map().is_held(block.sequence) => self.place_of(&block).await?,
            newest => newest,
        };
        let Some(place) = place else { return Ok(false) };
        let (_, bad) = self.read_payload(place, &[block.crc]).await?;
        Ok(!bad.is_empty())
    }

    /// The place of exactly the block version `wanted`.
    async fn place_of(&self, wanted: &DamagedBlock) -> Result<Option<Place>, ReadError> {
        // Try the newest version, then the version as of the wanted sequence.
        match self.place_at(None, wanted).await? {
            None => Ok(self.place_at(Some(wanted.sequence), wanted).await.unwrap_or(None)),
            newest => Ok(newest),
        }
    }

    /// The place of `wanted`, if that is the version which its block shows at `at`.
    async fn place_at(
        &self,
        at: Option<Sequence>,
        wanted: &DamagedBlock,
    ) -> Result<Option<Place>, ReadError> {
        let runs = self.lookup(at, BlockRange::new(wanted.block, 1)).await?;
        let Some(RunContent::Data { first, versions }) = runs.first().map(|run| &run.what) else {
            return Ok(None);
        };
        Ok((versions[0].sequence == wanted.sequence).then_some(*first))
    }

    /// Marks the retained entry with payload at `place` for repair too: a follower may need it.
    fn note_damaged_entry(&self, place: Place) {
        let mut log = self.log_mut();
        let holds =
            |slot: &&Slot| slot.place <= place && place < slot.place.plus(slot.blocks.into());
        let index = log.slots().filter(|slot| slot.is_write()).find(holds);
        let index = index.map(|slot| slot.entry.log_id.index);
        if let Some(slot) = index.and_then(|index| log.get_mut(index)) {
            slot.damaged = true;
        }
    }

    /// Points a retained entry at its new payload at `to`. Does not change the map. Returns
    /// false, and leaves that payload to the caller, if the log no longer has the entry.
    #[must_use]
    pub fn move_entry(&self, id: LogId, to: Place) -> bool {
        let segments = self.shared.streams.segments();
        let mut log = self.log_mut();
        let Some(slot) = log.find_mut(id) else { return false };
        let from = std::mem::replace(&mut slot.place, to);
        slot.damaged = false;
        let blocks = slot.blocks;
        segments.release(from);
        segments.retain(to);
        let applied = self.applied.id() >= Some(id);
        if !applied {
            segments.mark_dead(from, blocks);
            return true;
        }
        // The map keeps the old place. Its damaged blocks are repaired one by one as they are read,
        // and most may be overwritten by then.
        segments.mark_dead(to, blocks);
        true
    }

    /// Queues payload on the cold stream. Never waits for space: the keeper, which frees space, is
    /// among the callers.
    pub fn try_append_cold(
        &self,
        class: SpaceClass,
        body: &[u8],
        payload: Payload,
        crcs: &[u32],
    ) -> Result<Appended, AppendError> {
        let replica = self.descriptor.replica;
        let head = RecordHead { kind: RecordKind::Moved, replica, op: 0, body };
        self.shared.streams.append(StreamId::Cold, class, head, Some(payload), crcs)
    }
}

/// The intact blocks of an entry that have been found so far, in copies that are each damaged in
/// other blocks. An entry may hold many writes, and none may be lost while every block is intact
/// somewhere.
pub struct Remains {
    crcs: Rc<[u32]>,
    blocks: Vec<Option<Bytes>>,
}

impl Remains {
    /// No block yet of exactly that write in the log of `replica`.
    pub fn new(replica: &Replica, id: LogId) -> Self {
        let crcs = find(replica, id).map_or_default(|(_, crcs)| crcs);
        Self { blocks: vec![None; crcs.len()], crcs }
    }

    /// The **unchecked** copy that `replica` has, for [`Self::add`]; empty if it has none. A bad
    /// sector may make this take seconds.
    pub async fn copy_in(replica: &Replica, id: LogId) -> Bytes {
        let Some((place, crcs)) = find(replica, id) else { return Bytes::new() };
        let read = replica.inner.read_payload(place, &crcs).await;
        read.map_or_default(|(payload, _bad)| payload)
    }

    pub fn is_empty(&self) -> bool {
        self.blocks.iter().all(Option::is_none)
    }

    /// Takes the intact blocks of one more copy. Returns the payload once it is whole.
    pub fn add(&mut self, copy: &Bytes) -> Option<Payload> {
        let parts = copy.as_chunks::<BLOCK_SIZE>().0.iter().zip(self.crcs.iter());
        for (block, (part, crc)) in self.blocks.iter_mut().zip(parts) {
            if block.is_none() && crc32(part) == *crc {
                *block = Some(copy.slice_ref(part));
            }
        }
        if self.blocks.is_empty() || self.blocks.contains(&None) {
            return None;
        }
        let mut whole = AlignedBuf::zeroed(self.blocks.len() * BLOCK_SIZE);
        for (to, block) in whole.chunks_mut(BLOCK_SIZE).zip(self.blocks.iter().flatten()) {
            to.copy_from_slice(block);
        }
        Some(whole.freeze())
    }
}

fn find(replica: &Replica, id: LogId) -> Option<(Place, Rc<[u32]>)> {
    let log = replica.inner.log();
    let slot = log.find(id)?;
    Some((slot.place, slot.write()?.1.clone()))
}
