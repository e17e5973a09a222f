//! A read on the leader: gate, map, disk, checksum, decryption; repair from a peer where a checksum
//! fails.
//!
//! A snapshot never changes, so any replica reads it, without the gate. Nor does a volume while it
//! is leased to readers.
//!
//! Before: `crates/volume/src/volume_group.rs`. After: `crates/volume/src/read_gate.rs`, then
//! `raft-store/src/replica/read.rs`.

use std::pin::pin;

use ballast_block::checksum::crcs_at;
use ballast_block::command::ReadPart;
use ballast_block::geometry::{BLOCK_SIZE, BLOCK_SIZE_U64};
use ballast_block::limits::{BASES_MAX, ENTRY_BLOCKS_MAX, TRANSFER_BYTES_MAX};
use ballast_block::{BlockRange, ByteRange, Epoch, IoError, ReplicaId, SnapshotId};
use ballast_env::planted::PlantedBug;
use ballast_raft_store::entry::Origin;
use ballast_raft_store::pool::turns::{Turn, Work};
use ballast_raft_store::replica::{
    Condition, DamagedBlock, LostBlock, ReadContent, ReadError, ReadPart as StoredPart, RepairError,
};
use futures_util::future::LocalBoxFuture;

use crate::machine::Machine;
use crate::read_gate::Reads;
use crate::stages;
use crate::volume_group::{ExecuteError, OperationReply, VolumeGroup};

/// Repair attempts per read: damage may be found block by block, or strike again.
const REPAIR_ROUNDS_MAX: u32 = 3;

impl VolumeGroup {
    pub(crate) async fn read(
        &self,
        origin: &Origin,
        range: ByteRange,
    ) -> Result<OperationReply, ExecuteError> {
        self.check_end(end_block(range)).await?;
        let blocks = blocks_of(range)?;
        let group = &self.inner.group;
        let start = group.env().now();
        let term = self.read_barrier(origin).await?;
        let turn = self.turn_to_read(blocks).await?;
        if turn.was_queued() {
            // A follower may have applied a write that the next leader has not, so a later read
            // would lose it.
            if group.leading_term() != Some(term) {
                return Err(ExecuteError::NotLeader { hint: group.leader() });
            }
            self.check_lease(origin)?;
        }
        let before = self.check_head()?;
        let parts = self.read_stored(None, blocks, Some(turn)).await?;
        self.check_same_head(before)?;
        stages::note(&self.inner.stages.read, start, group.env().now());
        Ok(self.answer(parts, range, blocks))
    }

    /// Reads what the volume holds for as long as the readers' lease `epoch` is in force, whether
    /// this replica leads or not. Only the leader knows if it still is (hazard **stale-reader**).
    ///
    /// # Errors
    /// Any error means only that the leader should be asked.
    pub async fn read_for_reader(
        &self,
        epoch: Epoch,
        range: ByteRange,
    ) -> Result<OperationReply, ExecuteError> {
        self.check_serves_reader(epoch, range)?;
        let blocks = blocks_of(range)?;
        let turn = self.turn_to_read(blocks).await?;
        self.check_serves_reader(epoch, range)?;
        let parts = self.read_stored(None, blocks, Some(turn)).await?;
        self.check_serves_reader(epoch, range)?;
        Ok(self.answer(parts, range, blocks))
    }

    /// Checks that the applied state has the lease, and that the map shows that state. A resync
    /// changes the map first.
    fn check_serves_reader(&self, epoch: Epoch, range: ByteRange) -> Result<(), ExecuteError> {
        let (state, replica) = (self.state(), self.inner.group.replica());
        if range.offset.checked_add(range.length).is_none_or(|end| end > state.size()) {
            return Err(IoError::RangeOutside.into());
        }
        let is_current = state.leases().is_among_readers(epoch)
            && replica.condition() == Condition::Whole
            && !replica.is_draining()
            && replica.applied_sequence() == state.sequence();
        if !is_current && !self.inner.group.env().is_planted(PlantedBug::AnyReplicaAnswers) {
            return Err(ExecuteError::NotLeader { hint: None });
        }
        self.check_head().map(drop)
    }

    fn answer(
        &self,
        parts: Vec<StoredPart>,
        range: ByteRange,
        blocks: BlockRange,
    ) -> OperationReply {
        self.inner.reads.set(self.inner.reads.get() + 1);
        let (parts, crcs) = cut(parts, range, blocks);
        OperationReply::Data(parts, crcs)
    }

    /// The status of no blocks only tells that the lease of `origin` is in force.
    pub(crate) async fn status(
        &self,
        origin: &Origin,
        range: BlockRange,
    ) -> Result<OperationReply, ExecuteError> {
        self.check_end(Some(range.end())).await?;
        self.read_barrier(origin).await?;
        let before = self.check_head()?;
        if range.count == 0 {
            return Ok(OperationReply::Status(Vec::new()));
        }
        let runs = self.unless_disk_stalls(self.inner.group.replica().allocation(range)).await?;
        self.check_same_head(before)?;
        match runs {
            Ok(runs) => Ok(OperationReply::Status(runs)),
            Err(error) => Err(self.unreadable_in(None, range, error).await),
        }
    }

    /// Reads a snapshot on this replica, whether it leads or not.
    ///
    /// # Errors
    /// [`ExecuteError::NotLeader`] without a hint if this replica can't answer: ask another.
    pub async fn read_snapshot(
        &self,
        id: SnapshotId,
        range: ByteRange,
    ) -> Result<OperationReply, ExecuteError> {
        self.check_snapshot_end(id, end_block(range))?;
        let blocks = blocks_of(range)?;
        let turn = self.turn_to_read(blocks).await?;
        let parts = self.read_stored(Some(id), blocks, Some(turn)).await?;
        Ok(self.answer(parts, range, blocks))
    }

    /// Which blocks of a snapshot are allocated.
    ///
    /// # Errors
    /// As [`Self::read_snapshot`].
    pub async fn snapshot_status(
        &self,
        id: SnapshotId,
        range: BlockRange,
    ) -> Result<OperationReply, ExecuteError> {
        self.check_snapshot_end(id, Some(range.end()))?;
        let runs = self.inner.group.replica().snapshot_allocation(id, range);
        match self.unless_disk_stalls(runs).await? {
            Ok(runs) => Ok(OperationReply::Status(runs)),
            Err(error) => Err(self.unreadable_in(Some(id), range, error).await),
        }
    }

    fn check_snapshot_end(&self, id: SnapshotId, end: Option<u64>) -> Result<(), ExecuteError> {
        let size = self.state().snapshots().get(id).map(|cut| cut.size.div_ceil(BLOCK_SIZE_U64));
        let size = size.filter(|_| !self.inner.group.replica().has_diverged());
        let size = size.ok_or(ExecuteError::NotLeader { hint: None })?;
        if end.is_some_and(|end| end <= size) { Ok(()) } else { Err(IoError::RangeOutside.into()) }
    }

    /// Checks that a range that ends at block `end` is inside the volume. The local state may
    /// predate the last resize, so the range is refused only after leadership is confirmed.
    pub(crate) async fn check_end(&self, end: Option<u64>) -> Result<(), ExecuteError> {
        let is_inside = || {
            let size = self.state().size().div_ceil(BLOCK_SIZE_U64);
            end.is_some_and(|end| end <= size)
        };
        if is_inside() {
            return Ok(());
        }
        Box::pin(self.inner.group.confirm_leadership()).await?;
        if is_inside() { Ok(()) } else { Err(IoError::RangeOutside.into()) }
    }

    /// Waits until the locally applied state may be served to the attachment of `origin`.
    /// Returns the term in which this replica leads.
    async fn read_barrier(&self, origin: &Origin) -> Result<u64, ExecuteError> {
        let group = &self.inner.group;
        let term = group.wake_and_pass_gate().await?;
        if group.settings().reads != Reads::Auto || !self.is_sole_local_writer(origin) {
            Box::pin(group.gate().confirm(term)).await?;
        }
        if self.awaits_end_of_leases(term) {
            return Err(ExecuteError::NotLeader { hint: None });
        }
        self.check_lease(origin).map(|()| term)
    }

    /// This comes before the look-up, or the cleaner could reuse the places meanwhile.
    async fn turn_to_read(&self, blocks: BlockRange) -> Result<Turn, ExecuteError> {
        let turn = self.inner.group.replica().turns().to_read(Work::of_blocks(blocks.count));
        self.unless_disk_stalls(turn.wait()).await?;
        Ok(turn)
    }

    /// Waits for the disk, but sends the caller on if the disk stalls and another replica leads. A
    /// leader waits on, so that reads still end if all disks are that slow.
    async fn unless_disk_stalls<T>(
        &self,
        work: impl Future<Output = T>,
    ) -> Result<T, ExecuteError> {
        let group = &self.inner.group;
        let mut work = pin!(work);
        loop {
            tokio::select! {
                biased;
                done = &mut work => return Ok(done),
                () = group.replica().disk_stalling() => {}
            }
            if group.leading_term().is_none() && group.has_other_voters() {
                return Err(ExecuteError::NotLeader { hint: group.leader() });
            }
        }
    }

    /// Whether all writes come from this attachment, through the leader's own node.
    fn is_sole_local_writer(&self, origin: &Origin) -> bool {
        let state = self.state();
        state.writer().is_some_and(|writer| writer.attachment == origin.attachment)
            && !state.leases().is_shared(origin.epoch)
            && self.inner.group.leader().is_some_and(|it| it.node == origin.holder)
    }

    /// Checks the reader's lease here, because reads never go through the log. Call it after
    /// passing the gate: until then, the local lease table may predate the reader's lease.
    fn check_lease(&self, origin: &Origin) -> Result<(), ExecuteError> {
        if self.state().leases().has_ended(origin.epoch) {
            return Err(IoError::Fenced.into());
        }
        Ok(())
    }

    /// Checks that the volume has not ended, which unmaps its head, and is not being rolled back.
    /// Returns the number of its last rollback.
    fn check_head(&self) -> Result<u64, ExecuteError> {
        let state = self.state();
        if state.snapshots().has_ended() || state.is_rolling_back() || state.is_half_written() {
            return Err(IoError::Fenced.into());
        }
        Ok(state.rewrites().last_rollback())
    }

    /// The same after a look-up: while that waits for a page, the end or a whole rollback may be
    /// applied.
    fn check_same_head(&self, before: u64) -> Result<(), ExecuteError> {
        if self.check_head()? == before { Ok(()) } else { Err(IoError::Fenced.into()) }
    }

    /// Reads one block for a merge. The caller has passed the gate and holds the lock.
    pub(crate) async fn read_block(&self, block: u64, out: &mut [u8]) -> Result<(), ExecuteError> {
        let out = &mut out[..BLOCK_SIZE];
        match &self.read_stored(None, BlockRange::new(block, 1), None).await?[..] {
            [StoredPart { content: ReadContent::Data(bytes), .. }] => out.copy_from_slice(bytes),
            _ => out.fill(0),
        }
        Ok(())
    }

    /// Reads the head, or a snapshot. A host's `turn` ends before a repair, which waits for peers.
    pub(crate) async fn read_stored(
        &self,
        snapshot: Option<SnapshotId>,
        range: BlockRange,
        mut turn: Option<Turn>,
    ) -> Result<Vec<StoredPart>, ExecuteError> {
        let replica = self.inner.group.replica();
        if replica.is_outvoted_in(range) {
            return Err(ExecuteError::NotLeader { hint: None });
        }
        // A round repairs one replica, and a clone reads through several.
        let bases = if self.inner.is_clone { BASES_MAX } else { 0 };
        for _ in 0..REPAIR_ROUNDS_MAX + bases {
            let read = match snapshot {
                None => self.unless_disk_stalls(pin!(replica.read(range))).await?,
                Some(id) => {
                    self.unless_disk_stalls(Box::pin(replica.read_snapshot(id, range))).await?
                }
            };
            drop(turn.take());
            match read {
                Ok(mut parts) => {
                    let decrypted = self.decrypt(range.start, &mut parts);
                    return decrypted.map(|()| parts).map_err(|locked| self.locked(&locked));
                }
                Err(ReadError::Damaged { replica, blocks }) => {
                    for damaged in blocks {
                        Box::pin(self.repair(replica, damaged)).await?;
                    }
                }
                Err(error) => {
                    return Err(Box::pin(self.unreadable_in(snapshot, range, error)).await);
                }
            }
        }
        Err(IoError::Damaged.into())
    }

    /// Repairs a block of this replica, or of a base from that one's peers. If the pool stops
    /// meanwhile, as a dying disk makes it, the host is sent on to the next leader.
    async fn repair(&self, of: ReplicaId, damaged: DamagedBlock) -> Result<(), ExecuteError> {
        let replica = self.inner.group.replica().layer(of).ok_or(ExecuteError::Stopped)?;
        let fetched = self.inner.services.fetch_block(replica.group_id(), damaged).await;
        let Some(payload) = fetched else {
            // A pool that stops takes the links to the peers with it.
            if let Err(ReadError::Pool(_)) = replica.read_record(damaged).await {
                return Err(ExecuteError::Stopped);
            }
            tracing::error!(family = %replica.group_id(), ?damaged, "no replica has this block");
            return Err(IoError::Damaged.into());
        };
        replica.repair(damaged, payload).await.map_err(|error| {
            tracing::error!(family = %replica.group_id(), ?damaged, %error, "can't repair block");
            match error {
                RepairError::Pool(_) => ExecuteError::Stopped,
                RepairError::Read(error) => self.unreadable(error),
                _ => ExecuteError::Failed(IoError::Damaged),
            }
        })
    }

    /// Like [`Self::unreadable`], but sends nobody on to replicas that have all lost the same
    /// block. It is boxed, so that it does not enlarge the future of every read.
    pub(crate) fn unreadable_in(
        &self,
        snapshot: Option<SnapshotId>,
        range: BlockRange,
        error: ReadError,
    ) -> LocalBoxFuture<'_, ExecuteError> {
        Box::pin(async move {
            let replica = self.inner.group.replica();
            if matches!(error, ReadError::MapLost(_) | ReadError::BaseMissing(_))
                && let Some(lost) = LostBlock::first(replica, snapshot, range).await
                && self.inner.services.is_lost_everywhere(lost.clone()).await
            {
                let (family, block) = (lost.replica.group_id(), lost.block);
                tracing::error!(%family, block, "every replica's map has lost this block");
                return IoError::Damaged.into();
            }
            self.unreadable(error)
        })
    }

    pub(crate) fn unreadable(&self, error: ReadError) -> ExecuteError {
        match error {
            ReadError::Pool(_) | ReadError::Dropped(_) => ExecuteError::Stopped,
            // Another replica has it, or this one will.
            ReadError::NoSnapshot { .. } | ReadError::BaseMissing(_) => {
                ExecuteError::NotLeader { hint: None }
            }
            // This replica is about to hand over to one that can read, or no longer leads.
            ReadError::MapLost(_) | ReadError::PartlyResynced(_)
                if self.inner.group.has_other_voters() =>
            {
                ExecuteError::NotLeader { hint: None }
            }
            error => {
                tracing::error!(%error, "cannot read the volume's blocks");
                ExecuteError::Failed(IoError::Damaged)
            }
        }
    }
}

/// The blocks that a read covers, if one answer can hold them.
fn blocks_of(range: ByteRange) -> Result<BlockRange, IoError> {
    let blocks = range.covering_blocks();
    match blocks.count as usize > ENTRY_BLOCKS_MAX {
        true => Err(IoError::TooLarge { limit: TRANSFER_BYTES_MAX as u64 }),
        false => Ok(blocks),
    }
}

/// The first block after a byte range; `None` if the range overflows.
pub(crate) fn end_block(range: ByteRange) -> Option<u64> {
    range.offset.checked_add(range.length).map(|end| end.div_ceil(BLOCK_SIZE_U64))
}

/// Cuts whole blocks down to the requested bytes. Returns the parts, and their checksums unless all
/// were decrypted.
fn cut(parts: Vec<StoredPart>, range: ByteRange, blocks: BlockRange) -> (Vec<ReadPart>, Vec<u32>) {
    let mut at = blocks.start * BLOCK_SIZE_U64;
    let mut out = Vec::with_capacity(parts.len());
    let mut crcs = Vec::new();
    let has_crcs = parts.iter().any(|part| !part.crcs.is_empty());
    for part in parts {
        let end = at + u64::from(part.count) * BLOCK_SIZE_U64;
        let (from, to) = (at.max(range.offset), end.min(range.end()));
        if from < to {
            out.push(match part.content {
                ReadContent::Hole => ReadPart::Hole(to - from),
                ReadContent::Data(bytes) => {
                    let index = |byte: u64| usize::try_from(byte - at).expect("in a transfer");
                    let data = bytes.slice(index(from)..index(to));
                    match (from, to) == (at, end) && !part.crcs.is_empty() {
                        _ if !has_crcs => {}
                        true if crcs.is_empty() => crcs = part.crcs,
                        true => crcs.extend(part.crcs),
                        false => crcs.extend(crcs_at(from, &data)),
                    }
                    ReadPart::Data(data)
                }
            });
        }
        at = end;
    }
    (out, crcs)
}

#[cfg(test)]
mod tests {
    use ballast_block::AlignedBuf;
    use ballast_block::checksum::crc32;

    use super::*;

    #[test]
    fn cut_keeps_just_the_bytes_asked_for() {
        let data = AlignedBuf::copy_of(&[7; BLOCK_SIZE]).freeze();
        let hole = StoredPart::hole;
        let stored = StoredPart { content: ReadContent::Data(data), crcs: vec![5], ..hole(1) };
        let parts = vec![hole(1), stored.clone(), hole(2)];
        let range = ByteRange::new(4096 + 4095, 4098 + 4096);
        let lengths = |parts: Vec<ReadPart>| {
            parts
                .iter()
                .map(|part| (matches!(part, ReadPart::Data(_)), part.len()))
                .collect::<Vec<_>>()
        };
        let (parts, crcs) = cut(parts, range, BlockRange::new(1, 4));
        assert_eq!(lengths(parts), [(false, 1), (true, 4096), (false, 4097)]);
        assert_eq!(crcs, [5], "a whole block keeps the checksum that it is stored with");
        let mixed = vec![stored.clone(), StoredPart { crcs: Vec::new(), ..stored.clone() }];
        let (_, crcs) = cut(mixed, ByteRange::new(0, 8192), BlockRange::new(0, 2));
        assert_eq!(crcs, [5, crc32(&[7; BLOCK_SIZE])], "also beside a decrypted one");
        let (parts, crcs) = cut(vec![stored], ByteRange::new(4100, 10), BlockRange::new(1, 1));
        assert_eq!((lengths(parts), crcs), (vec![(true, 10)], vec![crc32(&[7; 10])]));
    }
}
