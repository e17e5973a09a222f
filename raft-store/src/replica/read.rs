//! The disk part of a read: map look-up, one read per run of blocks, checksums.
//!
//! Before: `raft-store/src/replica/mod.rs`, called by `crates/volume/src/read/mod.rs`. After:
//! `crates/extent-map/src/lib.rs` for the places, then `raft-store/src/stream/set.rs` for the data.
//!
//! Never returns a byte whose checksum fails (guarantee **checked**): it reports the blocks, and
//! the layer above fetches them from a peer. Payload above the durable watermark comes from memory
//! (hazard **apply-before-flush**). Every disk read pins its segment against reuse.

use std::rc::Rc;

use ballast_block::buffer::BufferPool;
use ballast_block::checksum::{block_crcs, crc32};
use ballast_block::geometry::BLOCK_SIZE;
use ballast_block::{BlockRange, Payload, Sequence, SnapshotId};
use ballast_extent_map::{BlockVersion, MapError, Place, Run, RunContent};
use futures_util::future::{join, join_all};

use crate::replica::core::ReplicaInner;
use crate::replica::{DamagedBlock, ReadContent, ReadError, ReadPart, Source};

/// The indexes, within a payload, of the blocks that are unreadable or fail their checksum.
pub(crate) type BadBlocks = Vec<usize>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReadTarget {
    /// The newest versions.
    Head,
    Snapshot(SnapshotId),
}

impl ReplicaInner {
    /// Reads `range` of the head or a snapshot.
    pub async fn read(
        &self,
        target: ReadTarget,
        range: BlockRange,
    ) -> Result<Vec<ReadPart>, ReadError> {
        let runs = self.runs(target, range).await?;
        if runs.iter().any(|run| run.what == RunContent::Inherited) {
            return Box::pin(self.read_with_base(runs)).await;
        }
        self.joined(join_all(runs.into_iter().map(|run| self.read_run(run))).await)
    }

    /// Reads the runs of a clone, its own and those of its base at the same time.
    async fn read_with_base(&self, runs: Vec<Run>) -> Result<Vec<ReadPart>, ReadError> {
        let order: Vec<bool> = runs.iter().map(|run| run.what == RunContent::Inherited).collect();
        let (inherited, own): (Vec<_>, Vec<_>) =
            runs.into_iter().partition(|run| run.what == RunContent::Inherited);
        let own = join_all(own.into_iter().map(|run| self.read_run(run)));
        let inherited =
            inherited.iter().map(|run| self.read_base(BlockRange::new(run.start, run.count)));
        let (own, inherited) = join(own, join_all(inherited)).await;
        let (mut own, mut inherited) = (own.into_iter(), inherited.into_iter());
        let mut parts = Vec::with_capacity(order.len());
        for is_inherited in order {
            match is_inherited.then(|| inherited.next().expect("one for each run")) {
                None => parts.extend(own.next()),
                Some(Ok(more)) => parts.extend(more.into_iter().map(Ok)),
                Some(Err(error)) => parts.push(Err(error)),
            }
        }
        self.joined(parts)
    }

    /// All parts, or else the damaged blocks of the first replica that has any.
    fn joined(&self, parts: Vec<Result<ReadPart, ReadError>>) -> Result<Vec<ReadPart>, ReadError> {
        let mut answer = Vec::with_capacity(parts.len());
        let mut damaged = None;
        for part in parts {
            match part {
                Ok(part) => answer.push(part),
                Err(ReadError::Damaged { replica, blocks }) => {
                    let (first, all) = damaged.get_or_insert((replica, Vec::new()));
                    all.extend(blocks.into_iter().filter(|_| replica == *first));
                }
                Err(other) => return Err(other),
            }
        }
        let Some((replica, blocks)) = damaged else { return Ok(answer) };
        if replica == self.descriptor.replica {
            self.shared.counters.borrow_mut().damaged_blocks += blocks.len() as u64;
        }
        Err(ReadError::Damaged { replica, blocks })
    }

    /// Runs of allocated (true) and unallocated blocks that cover `range` of the head or a
    /// snapshot.
    pub async fn allocation(
        &self,
        target: ReadTarget,
        range: BlockRange,
    ) -> Result<Vec<(bool, u32)>, ReadError> {
        let mut answer: Vec<(bool, u32)> = Vec::new();
        let mut push = |(allocated, more)| match answer.last_mut() {
            Some((last, count)) if *last == allocated => *count += more,
            _ => answer.push((allocated, more)),
        };
        for Run { start, count, what } in self.runs(target, range).await? {
            match what {
                RunContent::Inherited => {
                    let inherited = self.base_allocation(BlockRange::new(start, count)).await?;
                    inherited.into_iter().for_each(&mut push);
                }
                what => push((what != RunContent::Hole, count)),
            }
        }
        Ok(answer)
    }

    pub(super) async fn runs(
        &self,
        target: ReadTarget,
        range: BlockRange,
    ) -> Result<Vec<Run>, ReadError> {
        let snapshot = match target {
            ReadTarget::Head => return self.lookup(None, range).await,
            ReadTarget::Snapshot(snapshot) => snapshot,
        };
        let missing = ReadError::NoSnapshot { replica: self.descriptor.replica, snapshot };
        let (map, at) = (self.map(), self.snapshot_at(snapshot).ok_or(missing.clone())?);
        let runs = self.lookup(Some(at), range).await?;
        // While a page was read, the snapshot may have been deleted and its versions freed.
        let is_same = self.snapshot_at(snapshot).is_some() && Rc::ptr_eq(&map, &self.map());
        is_same.then_some(runs).ok_or(missing)
    }

    pub(crate) async fn lookup(
        &self,
        at: Option<Sequence>,
        range: BlockRange,
    ) -> Result<Vec<Run>, ReadError> {
        let losses = self.losses.times();
        if self.knows_at(at, range.start, range.end()).is_err() {
            Box::pin(self.check_rewritten(at, range)).await?;
        }
        let runs =
            self.lookup_unchecked(at, range).await.map_err(|error| self.map_error(&error))?;
        // Blocks lost during the look-up would read as a hole, or as an older version.
        match self.losses.times() == losses {
            true => self.knows(0, 0)?,
            false => self.knows_at(at, range.start, range.end())?,
        }
        Ok(runs)
    }

    /// What the map shows, whether or not it has lost versions.
    pub(super) async fn lookup_unchecked(
        &self,
        at: Option<Sequence>,
        range: BlockRange,
    ) -> Result<Vec<Run>, MapError> {
        let (map, base_blocks) = (self.map(), self.base_blocks_at(at));
        if base_blocks == 0 {
            return match map.try_lookup(at, range) {
                Some(runs) => Ok(runs),
                None => map.lookup(at, range).await,
            };
        }
        let runs = map.lookup_over_base(at, range, base_blocks).await?;
        Ok(self.inherited.hidden().apply(at.unwrap_or(self.applied.sequence()), runs))
    }

    /// Fails unless every lost block of `range` was written again.
    pub(super) async fn check_rewritten(
        &self,
        at: Option<Sequence>,
        range: BlockRange,
    ) -> Result<(), ReadError> {
        self.knows(0, 0)?;
        let unknown = self.unknown_in(at, range).await.map_err(|error| self.map_error(&error))?;
        unknown.iter().all(Option::is_none).ok_or(ReadError::MapLost(self.descriptor.replica))
    }

    /// Fails unless the map has lost nothing of blocks `start..end` of the head.
    pub(crate) fn knows(&self, start: u64, end: u64) -> Result<(), ReadError> {
        self.knows_at(None, start, end)
    }

    pub(crate) fn knows_at(
        &self,
        at: Option<Sequence>,
        start: u64,
        end: u64,
    ) -> Result<(), ReadError> {
        self.shared.check()?;
        let id = self.descriptor.replica;
        let is_lost = !self.losses.is_empty() && !self.losses.of(at, start..end).is_empty();
        match (self.is_dropped(), is_lost) {
            (true, _) => Err(ReadError::Dropped(id)),
            (_, true) => Err(ReadError::MapLost(id)),
            _ => Ok(()),
        }
    }

    pub(crate) fn check_readable(&self) -> Result<(), ReadError> {
        (!self.is_partly_resynced()).ok_or(ReadError::PartlyResynced(self.descriptor.replica))
    }

    pub(crate) fn map_error(&self, error: &MapError) -> ReadError {
        self.note_map_damage(error);
        if !self.losses.is_empty() || matches!(error, MapError::DamagedPage { .. }) {
            return ReadError::MapLost(self.descriptor.replica);
        }
        ReadError::Disk { replica: self.descriptor.replica, problem: error.to_string() }
    }

    /// Reads a run. Between the look-up and the pin taken here there is no await.
    async fn read_run(&self, run: Run) -> Result<ReadPart, ReadError> {
        let RunContent::Data { first, versions } = run.what else {
            assert_eq!(run.what, RunContent::Hole, "inherited blocks are read from the base");
            return Ok(ReadPart::hole(run.count));
        };
        let crcs: Vec<u32> = versions.iter().map(|version| version.crc).collect();
        let (payload, bad) = self.read_for_host(first, &crcs).await?;
        if bad.is_empty() {
            let content = ReadContent::Data(payload);
            let source = Some(Source { replica: self.descriptor.replica, versions });
            return Ok(ReadPart { count: run.count, content, crcs, source });
        }
        let name = |&nth: &usize| {
            let BlockVersion { crc, sequence } = versions[nth];
            DamagedBlock { block: run.start + nth as u64, sequence, crc }
        };
        let blocks: Vec<DamagedBlock> = bad.iter().map(name).collect();
        tracing::error!(replica = %self.descriptor.replica, %first, ?blocks, "blocks are damaged");
        Err(ReadError::Damaged { replica: self.descriptor.replica, blocks })
    }

    /// Like [`Self::read_payload`], through the read cache. Repairs, the cleaner and scrubs bypass
    /// that: they must learn what the disk holds.
    async fn read_for_host(
        &self,
        place: Place,
        crcs: &[u32],
    ) -> Result<(Payload, BadBlocks), ReadError> {
        let (shared, blocks) = (&self.shared, crcs.len() as u32);
        let (key, bytes) = (shared.key_of(place), crcs.len() * BLOCK_SIZE);
        let cached = shared.cached_for_host(key, blocks);
        if let Some(payload) = cached.or_else(|| shared.payload_in_memory(place, blocks))
            && bad_blocks(&payload, crcs).is_empty()
        {
            shared.counters.borrow_mut().read_memory_bytes += bytes as u64;
            return Ok((payload, Vec::new()));
        }
        shared.counters.borrow_mut().read_disk_bytes += bytes as u64;
        let (payload, bad) = self.read_from_disk(place, crcs).await?;
        if bad.is_empty() {
            let charge = BufferPool::capacity_of(bytes);
            shared.read_cache.borrow_mut().offer(key, &payload, charge);
        }
        Ok((payload, bad))
    }

    /// The blocks at `place`, and which of them fail their checksum.
    pub(crate) async fn read_payload(
        &self,
        place: Place,
        crcs: &[u32],
    ) -> Result<(Payload, BadBlocks), ReadError> {
        let blocks = u32::try_from(crcs.len()).expect("a run's count is 32 bits");
        if let Some(payload) = self.shared.payload_in_memory(place, blocks)
            && bad_blocks(&payload, crcs).is_empty()
        {
            return Ok((payload, Vec::new()));
        }
        self.read_from_disk(place, crcs).await
    }

    async fn read_from_disk(
        &self,
        place: Place,
        crcs: &[u32],
    ) -> Result<(Payload, BadBlocks), ReadError> {
        let blocks = crcs.len() as u32;
        match self.shared.streams.read_blocks(place, blocks).await {
            Ok(payload) => {
                let bad = bad_blocks(&payload, crcs);
                Ok((payload, bad))
            }
            Err(_) if blocks > 1 => self.read_singly(place, crcs).await,
            Err(_) => {
                self.shared.check()?;
                Ok((Payload::new(), vec![0]))
            }
        }
    }

    /// Retries a failed read block by block, to find the bad blocks.
    pub(crate) async fn read_singly(
        &self,
        place: Place,
        crcs: &[u32],
    ) -> Result<(Payload, BadBlocks), ReadError> {
        let mut whole = self.shared.streams.buffers().get(crcs.len() * BLOCK_SIZE);
        let mut bad = Vec::new();
        for (nth, &crc) in crcs.iter().enumerate() {
            match self.shared.streams.read_blocks(place.plus(nth as u64), 1).await {
                Ok(block) if crc32(&block) == crc => {
                    whole[nth * BLOCK_SIZE..][..BLOCK_SIZE].copy_from_slice(&block);
                }
                Ok(_) | Err(_) => bad.push(nth),
            }
        }
        self.shared.check()?;
        Ok((whole.freeze(), bad))
    }
}

/// Which blocks of `payload` fail their checksum.
pub(crate) fn bad_blocks(payload: &[u8], crcs: &[u32]) -> BadBlocks {
    let blocks = block_crcs(payload);
    blocks.zip(crcs).enumerate().filter(|(_, (is, must))| is != *must).map(|(nth, _)| nth).collect()
}
