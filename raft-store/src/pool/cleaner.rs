//! The cleaner moves live data out of the emptiest segments, so that they can be freed. Not on the
//! path of a write.
//!
//! Its victims are full segments that hold no retained entry and precede the recovery start. It
//! verifies their live blocks, copies them to the cold stream, the damaged ones as they are, and
//! updates the maps. The next checkpoint makes that durable and frees the segment; an earlier crash
//! leaves it unchanged. A block's owner comes from the segment's batch headers, and is trusted only
//! if the owner's map agrees. The cleaner never waits for space or for a merge: it runs in the
//! keeper, which provides both.

use std::rc::Rc;

use ballast_block::geometry::BLOCK_SIZE;
use ballast_block::limits::TRANSFER_BLOCKS_MAX;
use ballast_block::{Payload, ReplicaId, Sequence};
use ballast_env::planted::PlantedBug;
use ballast_extent_map::{MapError, Move, Place};
use bytes::Bytes;
use prost::Message;

use crate::entry::{self, Body, Command, WriteData};
use crate::format::batch::{Batch, BatchRecord};
use crate::limits::{CLEANER_PENDING_BYTES_MAX, CLEANER_TRANSFER_BYTES};
use crate::pool::shared::Shared;
use crate::pool::walk::Walk;
use crate::pool::{CheckpointError, PoolFailure};
use crate::replica::DamagedBlock;
use crate::replica::core::{Map, ReplicaInner};
use crate::replica::record::{MovedEntryV1, MovedV1};
use crate::replica::staged::ResyncState;
use crate::segment::Victim;
use crate::stream::{AppendError, RecordKind, SpaceClass, StreamId};
use crate::types::EntryPayload;

/// Limits a run of moved blocks to this fraction of a segment, because the rest of a segment is
/// wasted when a run does not fit.
const RUN_ONE_IN: u32 = 16;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cleaned {
    /// No live data remains.
    Empty,
    /// Some live data could not be moved.
    Stuck,
    /// There is no segment left to move to.
    NoSpace,
}

impl Shared {
    /// Moves a segment's live data to the cold stream.
    pub(crate) async fn clean(&self, victim: Victim) -> Result<Cleaned, CheckpointError> {
        let (mut walk, mut read) = (Walk::new(self, victim.segment), Vec::new());
        while let Some((batch, header)) = walk.next_batch().await {
            for write in self.live_writes(&batch, header) {
                let mut nth = 0;
                while nth < write.crcs.len() as u32 {
                    let (count, run) = write.replica.read_to_move(&mut walk, &write, nth).await?;
                    read.extend(run);
                    nth += count;
                }
            }
            let blocks: usize = read.iter().map(|run: &ReadRun| run.crcs.len()).sum();
            if blocks >= TRANSFER_BLOCKS_MAX && !self.append_all(&mut read).await? {
                return Ok(Cleaned::NoSpace);
            }
        }
        if !self.append_all(&mut read).await? {
            return Ok(Cleaned::NoSpace);
        }
        self.check().map_err(CheckpointError::Pool)?;
        match self.streams.segments().live_runs(victim.segment).is_empty() {
            true => Ok(Cleaned::Empty),
            false => Ok(Cleaned::Stuck),
        }
    }

    /// Whether all live data in a segment can be found and read. Notes damaged blocks for repair.
    pub(crate) async fn can_be_emptied(&self, victim: Victim) -> bool {
        let (mut walk, mut found) = (Walk::new(self, victim.segment), 0);
        while let Some((batch, header)) = walk.next_batch().await {
            for write in self.live_writes(&batch, header) {
                match self.readable(&mut walk, write).await {
                    Some(live) => found += live,
                    None => return false,
                }
            }
            if self.wants_merge() {
                self.merge_some().await;
            }
        }
        found >= self.streams.segments().live_runs(victim.segment).iter().map(|run| run.1).sum()
    }

    /// The writes of a batch that still have a live block.
    fn live_writes(&self, batch: &Batch, header: Place) -> Vec<StoredWrite> {
        let segments = self.streams.segments();
        let is_live = |place: Place, blocks: usize| {
            (0..blocks as u64).any(|nth| segments.is_live(place.plus(nth)))
        };
        let mut live = Vec::new();
        for record in &batch.records {
            let first = header.plus(1 + u64::from(record.payload_first));
            if !is_live(first, record.payload_blocks as usize) {
                continue;
            }
            let replica = self.replicas.borrow().get(&record.replica).cloned();
            let (Some(replica), Some((writes, crcs))) = (replica, writes_of(record)) else {
                continue;
            };
            let mut at = 0;
            for (start, blocks) in writes {
                let place = first.plus(at as u64);
                if is_live(place, blocks) {
                    let crcs = crcs[at..][..blocks].to_vec();
                    live.push(StoredWrite { replica: replica.clone(), start, place, crcs });
                }
                at += blocks;
            }
        }
        live
    }

    /// Counts the live blocks of a write; `None` if one of them can't be read.
    async fn readable(&self, walk: &mut Walk<'_>, write: StoredWrite) -> Option<u32> {
        let StoredWrite { replica, start, place, crcs } = write;
        let segments = self.streams.segments();
        let is_live = |nth: usize| segments.is_live(place.plus(nth as u64));
        let live = (0..crcs.len()).filter(|&nth| is_live(nth)).count() as u32;
        if live == 0 {
            return Some(0);
        }
        let (_, mut bad) = walk.payload(&replica, place, &crcs).await.ok()?;
        bad.retain(|&nth| is_live(nth));
        for &nth in &bad {
            let block = start + nth as u64;
            if let Ok(Some(owner)) = replica.owner(block, place.plus(nth as u64)).await {
                replica.note_damaged(&owner, block, &crcs[nth..], &[0]);
            }
        }
        for nth in bad {
            self.read_damaged(place.plus(nth as u64)).await?;
        }
        Some(live)
    }

    /// The bytes to move for a block that has failed its checksum, so that it does not keep a whole
    /// segment from its neighbours. They stay as they are, and so does the checksum. Two reads must
    /// agree, or the fault may be in the transfer. A block that can't be read keeps its segment,
    /// also on a full pool: it may be the last copy, and the disk may recover.
    async fn read_damaged(&self, place: Place) -> Option<Bytes> {
        let read = async || self.streams.read_blocks(place, 1).await.ok();
        match (read().await, read().await) {
            (Some(first), Some(second)) if first == second => Some(first),
            _ => None,
        }
    }

    /// Appends the runs to the cold stream together: separately, each would cost a header block.
    /// Returns `false` if there is no space.
    ///
    /// The cleaner waits for no scheduler slot. On a pool that volumes share, it keeps one transfer
    /// in flight at a time instead, which bounds its delay of their requests (guarantee **fair**).
    async fn append_all(&self, read: &mut Vec<ReadRun>) -> Result<bool, CheckpointError> {
        let moves_durable = || self.durable(StreamId::Cold, self.streams.position(StreamId::Cold));
        if self.streams.pending_bytes() > CLEANER_PENDING_BYTES_MAX {
            moves_durable().await?;
        }
        let is_shared = self.turns.borrow().is_shared();
        let mut in_flight = 0;
        for run in read.drain(..) {
            if is_shared && in_flight + run.payload.len() > CLEANER_TRANSFER_BYTES {
                moves_durable().await?;
                in_flight = 0;
            }
            in_flight += run.payload.len();
            if !run.replica.clone().append_moved(run)? {
                return Ok(false);
            }
        }
        if is_shared && in_flight > 0 {
            moves_durable().await?;
        }
        if self.wants_merge() {
            self.merge_some().await;
        }
        Ok(true)
    }
}

pub(crate) fn map_failed(replica: ReplicaId, error: &MapError) -> CheckpointError {
    CheckpointError::Map { replica, problem: error.to_string() }
}

/// Blocks of a volume that lie back to back in a batch.
struct StoredWrite {
    replica: Rc<ReplicaInner>,
    /// The first block of the volume.
    start: u64,
    place: Place,
    crcs: Vec<u32>,
}

/// The first block in the volume and the number of blocks, for each write of a record.
type Writes = Vec<(u64, usize)>;

/// What a record's payload is made of, and the checksums of all its blocks.
pub(super) fn writes_of(record: &BatchRecord) -> Option<(Writes, Vec<u32>)> {
    let (writes, crcs): (Writes, _) = match record.kind {
        RecordKind::Entry => {
            let entry = entry::decode(&record.body, Some(WriteData::Stored)).ok()?;
            let EntryPayload::Normal(Command { body: Body::Write { targets, crcs, .. }, .. }) =
                entry.payload
            else {
                return None;
            };
            (
                targets.ranges().map(|range| (range.start, range.count as usize)).collect(),
                crcs.to_vec(),
            )
        }
        RecordKind::Moved => {
            let moved = MovedV1::decode(&record.body[..]).ok()?;
            (vec![(moved.block, moved.crcs.len())], moved.crcs)
        }
        RecordKind::MovedEntry => {
            let moved = MovedEntryV1::decode(&record.body[..]).ok()?;
            (moved.writes(), moved.crcs)
        }
        _ => return None,
    };
    let blocks: usize = writes.iter().map(|(_, blocks)| blocks).sum();
    (blocks == crcs.len() && blocks == record.payload_blocks as usize).then_some((writes, crcs))
}

/// The version that a payload belongs to, and the map in which it was found.
struct Owner {
    sequence: Sequence,
    /// The replica's map at that time.
    map: Rc<Map>,
    /// The resync whose map held the version, if `map` did not.
    resync: Option<Rc<ResyncState>>,
}

impl PartialEq for Owner {
    fn eq(&self, other: &Self) -> bool {
        let id = |one: &Self| one.resync.as_ref().map(|resync| resync.id);
        self.sequence == other.sequence
            && id(self) == id(other)
            && Rc::ptr_eq(&self.map, &other.map)
    }
}

/// Blocks of one version whose payload lies back to back.
struct ReadRun {
    replica: Rc<ReplicaInner>,
    owner: Owner,
    from: Place,
    /// The first block of the volume.
    block: u64,
    crcs: Vec<u32>,
    payload: Payload,
}

impl ReplicaInner {
    /// Remembers the `bad` blocks for repair. `bad` and `crcs` are indexed from block `first`.
    fn note_damaged(&self, owner: &Owner, first: u64, crcs: &[u32], bad: &[usize]) {
        // A resync's blocks are not in the replica's map yet.
        if owner.resync.is_some() {
            return;
        }
        let sequence = owner.sequence;
        let name = |&at: &usize| DamagedBlock { block: first + at as u64, sequence, crc: crcs[at] };
        self.damage.note_found(bad.iter().map(name));
    }

    /// Reads a run of blocks of one version, from the `nth` block of a write's payload. Returns
    /// how many blocks to advance, and the run if it can be moved.
    async fn read_to_move(
        self: &Rc<Self>,
        walk: &mut Walk<'_>,
        write: &StoredWrite,
        nth: u32,
    ) -> Result<(u32, Option<ReadRun>), CheckpointError> {
        let StoredWrite { start, ref crcs, place, .. } = *write;
        let found = self.run_to_move(start, crcs.len() as u32, place, nth).await?;
        let Some((owner, blocks)) = found else { return Ok((1, None)) };
        let crcs = &crcs[nth as usize..(nth + blocks) as usize];
        let (from, block) = (place.plus(nth.into()), start + u64::from(nth));
        let Ok((mut payload, bad)) = walk.payload(self, from, crcs).await else {
            return Ok((blocks, None));
        };
        if !bad.is_empty() {
            self.shared.counters.borrow_mut().damaged_blocks += bad.len() as u64;
            self.note_damaged(&owner, block, crcs, &bad);
            tracing::error!(replica = %self.descriptor.replica, %from, block, count = bad.len(),
                "the cleaner found damaged blocks");
            let mut run = self.shared.streams.buffers().get(crcs.len() * BLOCK_SIZE);
            run[..payload.len()].copy_from_slice(&payload);
            for nth in bad {
                let read = self.shared.read_damaged(from.plus(nth as u64)).await;
                let Some(bytes) = read else { return Ok((blocks, None)) };
                run[nth * BLOCK_SIZE..][..BLOCK_SIZE].copy_from_slice(&bytes);
            }
            payload = run.freeze();
        }
        let (replica, crcs) = (self.clone(), crcs.to_vec());
        Ok((blocks, Some(ReadRun { replica, owner, from, block, crcs, payload })))
    }

    /// Moves a run that was read. Returns `false` when there is nowhere to move it.
    fn append_moved(&self, read: ReadRun) -> Result<bool, CheckpointError> {
        let ReadRun { owner, from, block, crcs, payload, .. } = read;
        let body = MovedV1::new(block, owner.sequence, &crcs).encode_to_vec();
        let to = match self.try_append_cold(SpaceClass::Cleaner, &body, payload, &crcs) {
            Ok(appended) => appended.place,
            Err(AppendError::OutOfSpace { .. }) => return Ok(false),
            Err(AppendError::PoolFailed(failed)) => return Err(PoolFailure::from(failed).into()),
        };
        let segments = self.shared.streams.segments();
        if self.shared.streams.env().is_planted(PlantedBug::LiveBlockFreed) {
            segments.mark_dead(from, 1);
        }
        let mut moved = 0;
        for offset in 0..crcs.len() as u64 {
            let (block, from, to) = (block + offset, from.plus(offset), to.plus(offset));
            // The block may have died since it was read.
            let map = self.holder(&owner, block).filter(|_| segments.is_live(from));
            let Some(map) = map else {
                segments.mark_dead(to, 1);
                continue;
            };
            let sequence = owner.sequence;
            map.relocate(&[Move { block, sequence, from, to }]);
            // A stale map does not free the old place, but its header has vouched for this one.
            segments.mark_dead(from, 1);
            moved += BLOCK_SIZE as u64;
        }
        self.shared.counters.borrow_mut().cleaner_bytes_moved += moved;
        self.note_delta();
        Ok(true)
    }

    /// The map that holds `block` now: since `owner` was found, a resync's changes may have moved
    /// into the replica's map. `None` if the map was replaced.
    fn holder(&self, owner: &Owner, block: u64) -> Option<Rc<Map>> {
        let own = self.map();
        let resync = owner.resync.as_ref();
        if resync.is_some_and(|resync| Rc::ptr_eq(&resync.map, &own)) {
            return Some(own);
        }
        match resync.filter(|resync| block >= resync.moved()) {
            Some(resync) => self.resync.is(resync).then(|| resync.map.clone()),
            None => Rc::ptr_eq(&owner.map, &own).then_some(own),
        }
    }

    /// The longest run, from the `nth` block of a payload on, that one version of one map owns.
    async fn run_to_move(
        &self,
        start: u64,
        blocks: u32,
        place: Place,
        nth: u32,
    ) -> Result<Option<(Owner, u32)>, CheckpointError> {
        let mut run: Option<(Owner, u32)> = None;
        let most = self.shared.streams.segments().geometry().segment_blocks / RUN_ONE_IN;
        for at in nth..blocks.min(nth + most.min(TRANSFER_BLOCKS_MAX as u32)) {
            let owner = self.owner(start + u64::from(at), place.plus(at.into())).await?;
            match (owner, &mut run) {
                (Some(owner), None) => run = Some((owner, 1)),
                (Some(owner), Some((first, count))) if owner == *first => *count += 1,
                _ => break,
            }
        }
        Ok(run)
    }

    /// Which version owns the payload at `place`.
    async fn owner(&self, block: u64, place: Place) -> Result<Option<Owner>, CheckpointError> {
        if !self.shared.streams.segments().is_live(place) {
            return Ok(None);
        }
        let failed = |error: MapError| map_failed(self.descriptor.replica, &error);
        let map = self.map();
        let held = map.holds(block, place).await.inspect_err(|e| self.note_map_damage(e));
        if let Some(sequence) = held.map_err(failed)? {
            return Ok(Some(Owner { sequence, map, resync: None }));
        }
        let Some(resync) = self.resync.current() else { return Ok(None) };
        let held = resync.map.holds(block, place).await.map_err(failed)?;
        let resync = Some(resync);
        Ok(held.map(|sequence| Owner { sequence, map, resync }))
    }
}
