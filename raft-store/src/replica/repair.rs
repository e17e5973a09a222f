//! Repair of damaged payload: reads a block version for a peer, and stores bytes fetched from one.

use std::rc::Rc;

use ballast_block::buffer::BufferPool;
use ballast_block::checksum::{block_crcs, crc32};
use ballast_block::geometry::BLOCK_SIZE;
use ballast_block::{BlockRange, Payload};
use ballast_extent_map::{Move, Place, RunContent};
use prost::Message;

use crate::log::index::Slot;
use crate::pool::PoolFailure;
use crate::pool::requests::Reason;
use crate::pool::shared::count;
use crate::replica::core::ReplicaInner;
use crate::replica::record::{MovedEntryV1, MovedV1};
use crate::replica::{DamagedBlock, ReadError, RepairError};
use crate::stream::{
    AppendError, Appended, RecordHead, RecordKind, SpaceClass, StreamId, StreamPosition,
};
use crate::types::LogId;

impl ReplicaInner {
    /// The place of exactly the block version `wanted`.
    pub(super) async fn place_of(&self, wanted: &DamagedBlock) -> Result<Option<Place>, ReadError> {
        let range = BlockRange::new(wanted.block, 1);
        // Try the newest version, then the version as of the wanted sequence.
        for at in [None, Some(wanted.sequence)] {
            let runs = match self.lookup(at, range).await {
                Err(_) if at.is_some() => continue,
                outcome => outcome?,
            };
            if let Some(RunContent::Data { first, versions }) =
                runs.into_iter().next().map(|run| run.what)
                && versions.first().is_some_and(|version| version.sequence == wanted.sequence)
            {
                return Ok(Some(first));
            }
        }
        Ok(None)
    }

    /// Reads exactly the block version `wanted`.
    pub async fn read_record(&self, wanted: DamagedBlock) -> Result<Option<Payload>, ReadError> {
        let Some(place) = self.place_of(&wanted).await? else { return Ok(None) };
        let (payload, bad) = self.read_payload(place, &[wanted.crc]).await?;
        if bad.is_empty() {
            return Ok(Some(payload));
        }
        Err(ReadError::Damaged { replica: self.descriptor.replica, blocks: vec![wanted] })
    }

    pub async fn repair(&self, damaged: DamagedBlock, payload: Payload) -> Result<(), RepairError> {
        if payload.len() != BLOCK_SIZE || crc32(&payload) != damaged.crc {
            return Err(RepairError::WrongBytes { block: damaged.block });
        }
        let body = MovedV1::new(damaged.block, damaged.sequence, &[damaged.crc]);
        let body = body.encode_to_vec();
        let (to, at) =
            self.append_cold(SpaceClass::Cleaner, &body, payload, &[damaged.crc]).await?;
        let held = self.shared.leaks.hold(to);
        let durable = self.shared.streams.durable(StreamId::Cold, at).await;
        durable.map_err(PoolFailure::from)?;
        let (segments, map) = (self.shared.streams.segments(), self.map());
        let from = self.place_of(&damaged).await;
        held.end();
        let from = from.inspect_err(|_| segments.mark_dead(to, 1))?;
        // A map that a full copy has replaced meanwhile frees its blocks itself.
        match from.filter(|from| segments.is_live(*from) && Rc::ptr_eq(&map, &self.map())) {
            Some(from) => {
                let DamagedBlock { block, sequence, .. } = damaged;
                map.relocate(&[Move { block, sequence, from, to }]);
                self.note_damaged_entry(from);
                self.note_delta();
                // The cleaner may have skipped the old place's segment, and tries again after a
                // merge.
                self.shared.unpruned.set(true);
                self.shared.request_checkpoint(Reason::Repaired);
                count(&self.shared.counters.repaired_blocks, 1);
            }
            None => segments.mark_dead(to, 1),
        }
        Ok(())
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

    /// Repairs a damaged retained entry by appending its payload to the hot stream again.
    pub async fn repair_entry(&self, id: LogId, payload: Payload) -> Result<(), RepairError> {
        let (targets, crcs) = {
            let log = self.log();
            match log.get(id.index).filter(|slot| slot.entry.log_id == id && slot.damaged) {
                Some(slot) => slot.write().expect("only writes are found damaged"),
                None => return Ok(()),
            }
        };
        if payload.len() != crcs.len() * BLOCK_SIZE
            || !block_crcs(&payload).eq(crcs.iter().copied())
        {
            return Err(RepairError::WrongEntry { index: id.index });
        }
        let body = MovedEntryV1::new(id, &targets, &crcs).encode_to_vec();
        let (class, kind) = (SpaceClass::Trim, RecordKind::MovedEntry);
        let appended =
            self.append_or_wait(class, kind, &body, Some(payload.clone()), &crcs).await?;
        let (key, charge) =
            (self.shared.key_of(appended.place), BufferPool::capacity_of(payload.len()));
        self.shared.cache.borrow_mut().put(key, payload, charge);
        if !self.move_entry(id, appended.place) {
            self.shared.streams.segments().mark_dead(appended.place, crcs.len() as u32);
        }
        let durable = self.shared.streams.durable(StreamId::Hot, appended.at).await;
        durable.map_err(PoolFailure::from)?;
        count(&self.shared.counters.repaired_blocks, crcs.len() as u64);
        Ok(())
    }

    /// Points a retained entry at its new payload at `to`. Does not change the map. Returns
    /// false, and leaves that payload to the caller, if the log no longer has the entry.
    #[must_use]
    pub fn move_entry(&self, id: LogId, to: Place) -> bool {
        let segments = self.shared.streams.segments();
        let mut log = self.log_mut();
        let Some(slot) = log.get_mut(id.index).filter(|slot| slot.entry.log_id == id) else {
            return false;
        };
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

    /// Queues payload on the cold stream, waiting for space where there is none.
    pub async fn append_cold(
        &self,
        class: SpaceClass,
        body: &[u8],
        payload: Payload,
        crcs: &[u32],
    ) -> Result<(Place, StreamPosition), PoolFailure> {
        loop {
            self.shared.check()?;
            match self.try_append_cold(class, body, payload.clone(), crcs) {
                Ok(appended) => return Ok((appended.place, appended.at)),
                Err(AppendError::PoolFailed(failed)) => return Err(failed.into()),
                Err(AppendError::OutOfSpace { .. }) => self.shared.wait_for_space().await,
            }
        }
    }

    /// Like [`Self::append_cold`], but never waits for space. For the keeper, which frees space
    /// itself.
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
