//! Scrub reads data that no host asks for, to find rot while a peer still has a good copy.
//!
//! It checks against the map and the log, not against headers on disk, so a block holding an intact
//! but older write counts as damaged. It reads the disk, never a cache, and retries a failed read
//! before reporting it. It paces only its rounds of reads, and leaves repairs to the caller.
//! It skips what only recovery reads (superblocks, the last checkpoint, later batch headers),
//! because each checkpoint replaces those.

use std::time::Duration;

use ballast_block::Sequence;
use ballast_block::geometry::{BLOCK_SIZE, BLOCK_SIZE_U64};
use ballast_extent_map::{DiffRun, Place};
use futures_util::future::join_all;

use crate::limits::SCRUB_READ_BYTES;
use crate::pool::shared::Shared;
use crate::replica::core::ReplicaInner;
use crate::replica::read::bad_blocks;
use crate::replica::{DamagedBlock, ReadError, Replica};
use crate::types::LogId;

/// How often the scrub checks whether host I/O is still in flight.
const GIVE_WAY: Duration = Duration::from_millis(5);

/// Delay before a failed read is retried, so that a disk stall or reset does not count as damage.
const TRY_AGAIN: Duration = Duration::from_secs(1);

const READ_BLOCKS: usize = SCRUB_READ_BYTES / BLOCK_SIZE;

/// Disk reads in flight for one step of a scrub whose blocks are scattered: a sixteenth of the
/// ring.
const SCRUB_READS_MAX: usize = 16;

/// Blocks that one write made and nothing has replaced.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Written {
    /// The first of them.
    pub start: u64,
    /// The write's sequence in the volume.
    pub sequence: Sequence,
    /// One checksum per block.
    pub crcs: Vec<u32>,
}

/// What a stretch of a volume holds on one replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stretch {
    /// The first block after the stretch.
    pub next: u64,
    /// The applied sequence at the look-up; `None` while the map reflects no single point in time.
    pub applied: Option<Sequence>,
    /// The written runs, in block order. All other blocks are holes.
    pub written: Vec<Written>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Scrubbed {
    pub stretch: Stretch,
    /// Bytes read from the disk, map pages included.
    pub bytes: u64,
    /// Blocks whose bytes are not what was written.
    pub damaged: Vec<DamagedBlock>,
    /// Map pages that were bad on the disk, and were written anew from memory.
    pub renewed_pages: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ScrubbedLog {
    pub bytes: u64,
    /// Entries found damaged: [`Replica::damaged_entries`] names them.
    pub damaged: u64,
    /// The index to continue at; `None` at the end of the log.
    pub next: Option<u64>,
}

struct Chunk {
    first: Place,
    crcs: Vec<u32>,
}

impl Replica {
    /// Lists the written blocks in `from..end`, or in a prefix of it: one call covers at most one
    /// map page. Reads no payload.
    pub async fn written(&self, from: u64, end: u64) -> Result<Stretch, ReadError> {
        let (stretch, _) = self.inner.stretch(from, end).await?;
        Ok(stretch)
    }

    /// Like [`Self::written`], but also verifies on disk the blocks, their versions in snapshots,
    /// and their map pages. Each round of reads waits up to `patience` for host I/O to finish.
    pub async fn scrub(
        &self,
        from: u64,
        end: u64,
        patience: Duration,
    ) -> Result<Scrubbed, ReadError> {
        let inner = &self.inner;
        inner.shared.give_way(patience).await;
        let pages = inner.map().check_pages(from).await;
        let pages = pages.map_err(|error| inner.map_error(&error))?;
        if pages.renewed > 0 {
            inner.shared.counters.borrow_mut().damaged_pages += pages.renewed;
            tracing::error!(replica = %self.id(), from, count = pages.renewed,
                "map pages are damaged on disk; rewriting them from memory");
            inner.shared.checkpoint().await.map_err(|error| ReadError::Disk {
                replica: self.id(),
                problem: error.to_string(),
            })?;
        }
        // A MiB with a long history is scrubbed piece by piece.
        let (end, history) = inner.history(from, end).await?;
        let (mut bytes, mut damaged) = inner.check_runs(&history, patience).await?;
        let (stretch, runs) = inner.stretch(from, end).await?;
        let (more_bytes, more) = inner.check_runs(&runs, patience).await?;
        bytes += pages.bytes + more_bytes;
        damaged.extend(more);
        if !damaged.is_empty() {
            inner.shared.counters.borrow_mut().damaged_blocks += damaged.len() as u64;
            tracing::error!(replica = %self.id(), blocks = ?damaged,
                "scrub found damaged blocks");
        }
        Ok(Scrubbed { stretch, bytes, damaged, renewed_pages: pages.renewed })
    }

    /// Verifies the payload of some retained log entries, from index `from` on, and marks the
    /// damaged ones.
    pub async fn scrub_log(&self, from: u64, patience: Duration) -> Result<ScrubbedLog, ReadError> {
        let inner = &self.inner;
        inner.knows(0, 0)?;
        let (entries, chunks, next) = inner.some_entries(from);
        let mut seen = ScrubbedLog { next, bytes: bytes_of(&chunks), damaged: 0 };
        let places: Vec<Place> = chunks.iter().map(|chunk| chunk.first).collect();
        let bad = inner.damaged_on_disk(chunks, patience).await?;
        let mut log = inner.log_mut();
        for number in bad.into_iter().map(|(number, _)| number) {
            let id = entries[number];
            // The entry may have been purged or moved meanwhile.
            if let Some(slot) =
                log.find_mut(id).filter(|slot| !slot.damaged && slot.place == places[number])
            {
                slot.damaged = true;
                seen.damaged += 1;
                tracing::error!(replica = %self.id(), %id, "log entry is damaged");
            }
        }
        Ok(seen)
    }
}

impl ReplicaInner {
    /// The next stretch and the places of its blocks. Does not await between look-up and return.
    async fn stretch(&self, from: u64, end: u64) -> Result<(Stretch, Vec<DiffRun>), ReadError> {
        self.knows(0, 0)?;
        let map = self.map();
        let found = map.next_range(from).await;
        let found = found.map_err(|error| self.map_error(&error))?;
        let (next, mut runs) = found.unwrap_or((u64::MAX, Vec::new()));
        let next = next.min(end);
        // Lost blocks would look like a hole.
        self.knows(from, next)?;
        cut_runs(&mut runs, next);
        let installs = self.resync.is_draining();
        let is_whole = !self.is_partly_resynced() && !installs;
        let applied = is_whole.then(|| self.applied.sequence());
        let written = runs.iter().map(|&DiffRun { start, sequence, ref data, .. }| {
            let crcs = data.as_ref().expect("holes are left out").crcs.clone();
            Written { start, sequence, crcs }
        });
        let written = written.collect();
        Ok((Stretch { next, applied, written }, runs))
    }

    /// The next blocks from `from` on that only snapshots show, and the block up to which that is
    /// all.
    async fn history(&self, from: u64, end: u64) -> Result<(u64, Vec<DiffRun>), ReadError> {
        let map = self.map();
        if !map.has_snapshots() {
            return Ok((end, Vec::new()));
        }
        let found = map.next_history(from).await.map_err(|error| self.map_error(&error))?;
        let (next, mut runs) = found.unwrap_or((end, Vec::new()));
        cut_runs(&mut runs, end);
        Ok((next.min(end), runs))
    }

    /// Reads runs that were just looked up. Returns the bytes read and the damaged blocks.
    async fn check_runs(
        &self,
        runs: &[DiffRun],
        patience: Duration,
    ) -> Result<(u64, Vec<DamagedBlock>), ReadError> {
        let (chunks, blocks) = chunks_of(runs);
        let bytes = bytes_of(&chunks);
        let bad = self.damaged_on_disk(chunks, patience).await?;
        Ok((bytes, bad.into_iter().map(|(chunk, nth)| blocks[chunk][nth]).collect()))
    }

    /// Which blocks of which chunks fail their checksum on the disk, and do so again after a
    /// moment. Between the look-up of the places and the pins taken here there must be no await.
    async fn damaged_on_disk(
        &self,
        chunks: Vec<Chunk>,
        patience: Duration,
    ) -> Result<Vec<(usize, usize)>, ReadError> {
        let streams = &self.shared.streams;
        let _pins: Vec<_> = chunks.iter().map(|chunk| streams.pin_segment(chunk.first)).collect();
        let is_intact = async |Chunk { first, crcs }: &Chunk| {
            let read = streams.read_blocks(*first, crcs.len() as u32).await;
            read.is_ok_and(|bytes| bad_blocks(&bytes, crcs).is_empty())
        };
        let mut intact = Vec::with_capacity(chunks.len());
        while intact.len() < chunks.len() {
            self.shared.give_way(patience).await;
            intact.extend(join_all(next_round(&chunks[intact.len()..]).map(&is_intact)).await);
        }
        let failed: Vec<usize> = (0..chunks.len()).filter(|&number| !intact[number]).collect();
        if failed.is_empty() {
            return Ok(Vec::new());
        }
        streams.env().sleep(TRY_AGAIN).await;
        let mut damaged = Vec::new();
        for number in failed {
            let Chunk { first, crcs } = &chunks[number];
            let (_, bad) = self.read_singly(*first, crcs).await?;
            damaged.extend(bad.into_iter().map(|nth| (number, nth)));
        }
        Ok(damaged)
    }

    /// Collects one read's worth of writes from index `from` on, skipping those known to be
    /// damaged. Returns their ids, their places and the index to continue at.
    fn some_entries(&self, from: u64) -> (Vec<LogId>, Vec<Chunk>, Option<u64>) {
        let log = self.log();
        let (mut entries, mut chunks, mut blocks) = (Vec::new(), Vec::new(), 0);
        for slot in log.range(from, u64::MAX) {
            if blocks >= READ_BLOCKS {
                return (entries, chunks, Some(slot.entry.log_id.index));
            }
            if let Some((_, crcs)) = slot.write().filter(|_| !slot.damaged) {
                blocks += crcs.len();
                entries.push(slot.entry.log_id);
                chunks.push(Chunk { first: slot.place, crcs: crcs.to_vec() });
            }
        }
        (entries, chunks, None)
    }
}

/// Cuts runs of payload off at block `end`.
fn cut_runs(runs: &mut Vec<DiffRun>, end: u64) {
    runs.retain(|run| run.start < end);
    for DiffRun { start, count, data, .. } in runs {
        let data = data.as_mut().expect("holes are left out");
        data.crcs.truncate(usize::try_from(end - *start).unwrap_or(usize::MAX));
        *count = data.crcs.len() as u32;
    }
}

/// The first chunks, as many as are read at the same time: at least one.
fn next_round(chunks: &[Chunk]) -> impl Iterator<Item = &Chunk> {
    let mut blocks = 0;
    chunks.iter().take(SCRUB_READS_MAX).take_while(move |chunk| {
        let is_first = blocks == 0;
        blocks += chunk.crcs.len();
        is_first || blocks <= READ_BLOCKS
    })
}

fn bytes_of(chunks: &[Chunk]) -> u64 {
    chunks.iter().map(|chunk| chunk.crcs.len() as u64 * BLOCK_SIZE_U64).sum()
}

/// Groups `runs` into chunks of one disk read each, and lists the blocks of each chunk.
fn chunks_of(runs: &[DiffRun]) -> (Vec<Chunk>, Vec<Vec<DamagedBlock>>) {
    let (mut chunks, mut blocks): (Vec<Chunk>, Vec<Vec<DamagedBlock>>) = (Vec::new(), Vec::new());
    for run in runs {
        let data = run.data.as_ref().expect("holes are left out");
        for (nth, &crc) in (0..).zip(&data.crcs) {
            let (sequence, place) = (run.sequence, data.first.plus(nth));
            let goes_on = |chunk: &&mut Chunk| {
                let length = chunk.crcs.len();
                length < READ_BLOCKS && chunk.first.plus(length as u64) == place
            };
            match chunks.last_mut().filter(goes_on) {
                Some(chunk) => chunk.crcs.push(crc),
                None => {
                    chunks.push(Chunk { first: place, crcs: vec![crc] });
                    blocks.push(Vec::new());
                }
            }
            let block = DamagedBlock { block: run.start + nth, sequence, crc };
            blocks.last_mut().expect("one per chunk").push(block);
        }
    }
    (chunks, blocks)
}

impl Shared {
    /// Waits while hosts read or anything is being written, up to `patience`.
    async fn give_way(&self, patience: Duration) {
        let env = self.streams.env();
        let end = env.now().after(patience);
        while (self.reads.get() > 0 || self.streams.pending_bytes() > 0) && env.now() < end {
            env.sleep(GIVE_WAY.min(patience)).await;
        }
    }
}
