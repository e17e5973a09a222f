//! Finds the blocks that a rollback, a flatten or a rekey has yet to write. Reads only maps, and
//! changes nothing: `crates/volume/src/write/rewrite.rs` writes them through the log.
//!
//! What a map has lost looks unchanged. So no range is skipped while a map has lost any, and the
//! look-up of that range says so.

use ballast_block::{BlockRange, Sequence, SnapshotId};
use ballast_extent_map::{RANGE_BLOCKS, Run, RunContent};

use crate::replica::core::ReplicaInner;
use crate::replica::read::ReadTarget;
use crate::replica::{ReadError, Replica};

/// What the head of a volume is to become.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Goal {
    /// The same as one of its snapshots.
    Rollback {
        to: SnapshotId,
        /// The volume's sequence when the rollback began. Newer blocks are done.
        upto: Sequence,
    },
    /// The same as now, without its base.
    Flatten,
    /// The same as now, without old versions of its own.
    Rekey {
        /// The sequence of the last old one.
        upto: Sequence,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Work {
    Write,
    /// They were written since the snapshot, with the same checksums, as an earlier rollback leaves
    /// them. Only their bytes can tell whether they must be written.
    Compare,
    /// They must become a hole.
    Trim,
}

/// Adjacent blocks of one MiB that need the same.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Piece {
    pub range: BlockRange,
    pub work: Work,
}

impl Goal {
    /// The first MiB in blocks `from..end`, or what is left of it, that may need work. Reads no
    /// page.
    pub fn next_window(self, replica: &Replica, from: u64, end: u64) -> Option<BlockRange> {
        let replica = &*replica.inner;
        let start = match self {
            _ if from >= end => None,
            Goal::Rollback { to, .. } => match replica.snapshot_at(to) {
                Some(since) => {
                    let changed = next_changed(replica, from, since);
                    changed.into_iter().chain(next_no_longer_inherited(replica, from, since)).min()
                }
                None => Some(from),
            },
            Goal::Flatten => next_in_base(replica, None, from),
            Goal::Rekey { .. } => next_changed(replica, from, Sequence(0)),
        };
        let start = start.filter(|start| *start < end)?;
        let end = end.min((start / RANGE_BLOCKS + 1) * RANGE_BLOCKS);
        Some(BlockRange::new(start, (end - start) as u32))
    }

    /// The work that is left in `window`.
    pub async fn pieces(
        self,
        replica: &Replica,
        window: BlockRange,
    ) -> Result<Vec<Piece>, ReadError> {
        let replica = &*replica.inner;
        replica.check_readable()?;
        match self {
            Goal::Rollback { to, upto } => changed_since(replica, to, upto, window).await,
            Goal::Flatten => inherited(replica, window).await,
            Goal::Rekey { upto } => written_upto(replica, upto, window).await,
        }
    }
}

fn next_changed(replica: &ReplicaInner, from: u64, since: Sequence) -> Option<u64> {
    let is_sure = replica.losses.is_empty()
        && replica.check_readable().is_ok()
        && replica.knows(0, 0).is_ok();
    if is_sure { replica.map().next_changed(from..u64::MAX, since) } else { Some(from) }
}

/// The first block from `from` on that the snapshot at `since` may inherit and the head does not.
/// Neither a long trim nor one after a flatten leaves a trace of such blocks in the map.
fn next_no_longer_inherited(replica: &ReplicaInner, from: u64, since: Sequence) -> Option<u64> {
    let start = match replica.base_blocks() {
        0 => from,
        end => {
            replica.inherited.hidden().within(from.min(end)..end).find(|run| run.1 > since)?.0.start
        }
    };
    next_in_base(replica, Some(since), start)
}

/// The first block from `from` on for which the bases, as of `at`, may have data.
pub(super) fn next_in_base(replica: &ReplicaInner, at: Option<Sequence>, from: u64) -> Option<u64> {
    let end = replica.base_blocks_at(at);
    if from >= end {
        return None;
    }
    let found = replica
        .base()
        .and_then(|(base, holder)| Some((holder.snapshot_at(base.snapshot)?, holder)));
    let Some((cut, holder)) = found else { return Some(from) };
    let own = next_changed(&holder, from, Sequence(0));
    own.into_iter().chain(next_in_base(&holder, Some(cut), from)).min().filter(|next| *next < end)
}

/// Adds blocks behind the last piece.
fn push(pieces: &mut Vec<Piece>, start: u64, count: u32, work: Work) {
    match pieces.last_mut() {
        Some(last) if last.work == work && last.range.end() == start => last.range.count += count,
        _ => pieces.push(Piece { range: BlockRange::new(start, count), work }),
    }
}

async fn inherited(replica: &ReplicaInner, window: BlockRange) -> Result<Vec<Piece>, ReadError> {
    let (runs, mut pieces) = (replica.lookup(None, window).await?, Vec::new());
    for Run { mut start, count, .. } in
        runs.into_iter().filter(|run| run.what == RunContent::Inherited)
    {
        for (is_data, count) in replica.base_allocation(BlockRange::new(start, count)).await? {
            if is_data {
                push(&mut pieces, start, count, Work::Write);
            }
            start += u64::from(count);
        }
    }
    Ok(pieces)
}

async fn written_upto(
    replica: &ReplicaInner,
    upto: Sequence,
    window: BlockRange,
) -> Result<Vec<Piece>, ReadError> {
    let mut pieces = Vec::new();
    for Run { start, what, .. } in replica.lookup(None, window).await? {
        let RunContent::Data { versions, .. } = what else { continue };
        for (block, _) in (start..).zip(versions).filter(|(_, version)| version.sequence <= upto) {
            push(&mut pieces, block, 1, Work::Write);
        }
    }
    Ok(pieces)
}

async fn changed_since(
    replica: &ReplicaInner,
    snapshot: SnapshotId,
    upto: Sequence,
    window: BlockRange,
) -> Result<Vec<Piece>, ReadError> {
    let missing = ReadError::NoSnapshot { replica: replica.descriptor.replica, snapshot };
    let since = replica.snapshot_at(snapshot).ok_or(missing)?;
    let runs = match replica.lookup(None, window).await {
        // Writing too much is safe. The read of the snapshot decides whether that can be done.
        Err(ReadError::MapLost(_)) => return Ok(vec![Piece { range: window, work: Work::Write }]),
        runs => runs?,
    };
    // The blocks that may differ, each with its checksum unless it is a hole.
    let mut doubtful: Vec<(u64, Option<u32>)> = Vec::new();
    for Run { start, count, what } in runs {
        match what {
            RunContent::Inherited => {}
            RunContent::Hole => {
                doubtful.extend((start..start + u64::from(count)).map(|block| (block, None)))
            }
            RunContent::Data { versions, .. } => {
                let changed = (start..).zip(versions);
                let changed = changed
                    .filter(|(_, version)| since < version.sequence && version.sequence <= upto);
                doubtful.extend(changed.map(|(block, version)| (block, Some(version.crc))));
            }
        }
    }
    let (Some(&(first, _)), Some(&(last, _))) = (doubtful.first(), doubtful.last()) else {
        return Ok(Vec::new());
    };
    let span = BlockRange::new(first, (last + 1 - first) as u32);
    let then = match checksums(replica, snapshot, span).await {
        Err(ReadError::MapLost(_)) => None,
        then => Some(then?),
    };
    let mut pieces = Vec::new();
    for (block, now) in doubtful {
        let work = match (now, then.as_ref().map(|then| then[(block - first) as usize])) {
            (None, Some(None)) => continue,
            (Some(_), Some(None)) => Work::Trim,
            (now, Some(then)) if now == then => Work::Compare,
            _ => Work::Write,
        };
        push(&mut pieces, block, 1, work);
    }
    Ok(pieces)
}

/// The checksum of each block of a snapshot, through its bases; `None` for a hole.
async fn checksums(
    replica: &ReplicaInner,
    snapshot: SnapshotId,
    range: BlockRange,
) -> Result<Vec<Option<u32>>, ReadError> {
    let mut all = Vec::with_capacity(range.count as usize);
    for Run { start, count, what } in replica.runs(ReadTarget::Snapshot(snapshot), range).await? {
        match what {
            RunContent::Hole => all.resize(all.len() + count as usize, None),
            RunContent::Data { versions, .. } => {
                all.extend(versions.iter().map(|version| Some(version.crc)))
            }
            RunContent::Inherited => {
                let missing = ReadError::BaseMissing(replica.descriptor.replica);
                let (base, holder) = replica.base().ok_or(missing)?;
                let inherited = checksums(&holder, base.snapshot, BlockRange::new(start, count));
                all.extend(Box::pin(inherited).await?);
            }
        }
    }
    Ok(all)
}
