//! Lists the blocks of a snapshot that were written or trimmed after some sequence. Reads only
//! maps, and needs no snapshot at that sequence: each version has its own, and trims leave
//! tombstones.
//!
//! What a map has lost looks unchanged (hazard **missed-change**). So a MiB with lost blocks is
//! never skipped, and is listed whole.

use std::ops::Range;
use std::rc::Rc;

use ballast_block::changed::ChangedPage;
use ballast_block::{BlockRange, Sequence, SnapshotId};
use ballast_env::planted::PlantedBug;
use ballast_extent_map::{RANGE_BLOCKS, Run, RunContent};

use crate::limits::CHANGED_PAGE_TIME;
use crate::replica::core::ReplicaInner;
use crate::replica::read::ReadTarget;
use crate::replica::rewrite::next_in_base;
use crate::replica::{ReadError, Replica};

/// MiB with changes in one page of changed blocks. At 128 runs each, it fits a peer frame.
const CHANGED_RANGES_MAX: u32 = 256;

/// Blocks (16 GiB) that are searched for changes before the shard's other tasks run. That takes
/// under a millisecond.
const CHANGED_SEARCH_BLOCKS: u64 = 1 << 22;

/// A question about a snapshot's blocks.
#[derive(Clone, Copy, Debug)]
pub struct Changed {
    pub snapshot: SnapshotId,
    /// `None` asks for all its data, a base's included. A clone must not have been flattened
    /// between this sequence and the snapshot: trims of its base may have left no trace then.
    pub since: Option<Sequence>,
}

impl Changed {
    /// The answer for the first of `blocks`, and at least one of them.
    pub async fn page(
        self,
        replica: &Replica,
        blocks: Range<u64>,
    ) -> Result<ChangedPage, ReadError> {
        let (replica, mut ranges) = (&*replica.inner, 0);
        let env = replica.shared.streams.env();
        let until = env.now().after(CHANGED_PAGE_TIME);
        let mut page = ChangedPage { end: blocks.start, ..ChangedPage::default() };
        while page.end < blocks.end {
            let searched = page.end..blocks.end.min(page.end + CHANGED_SEARCH_BLOCKS);
            let at = self.sequence_on(replica)?;
            if let Some(start) = self.next_doubtful(replica, at, searched.clone()) {
                page.end = blocks.end.min((start / RANGE_BLOCKS + 1) * RANGE_BLOCKS);
                self.add(replica, at, start..page.end, &mut page).await?;
                ranges += 1;
            } else {
                page.end = searched.end;
                env.yield_now().await;
            }
            if ranges == CHANGED_RANGES_MAX || env.now() >= until {
                break;
            }
        }
        Ok(page)
    }

    fn sequence_on(self, replica: &ReplicaInner) -> Result<Sequence, ReadError> {
        replica.knows(0, 0)?;
        let (id, snapshot) = (replica.descriptor.replica, self.snapshot);
        replica.snapshot_at(snapshot).ok_or(ReadError::NoSnapshot { replica: id, snapshot })
    }

    /// The first of `blocks` whose MiB may have something to list. Reads no page.
    fn next_doubtful(
        self,
        replica: &ReplicaInner,
        at: Sequence,
        blocks: Range<u64>,
    ) -> Option<u64> {
        let own = replica.map().next_changed(blocks.clone(), self.since.unwrap_or(Sequence(0)));
        let lost = replica.losses.of(Some(at), blocks.clone()).first().map(|(run, _)| run.start);
        let lost = lost.filter(|_| !replica.is_planted(PlantedBug::LostIsUnchanged));
        let of_base = match self.since {
            None => Some(blocks.start),
            Some(since) => {
                hidden_after(replica, since, blocks.clone()).first().map(|run| run.start)
            }
        };
        let of_base = of_base.and_then(|from| next_in_base(replica, Some(at), from));
        [own, lost, of_base].into_iter().flatten().min().filter(|start| *start < blocks.end)
    }

    /// `blocks` lie in one MiB.
    async fn add(
        self,
        replica: &ReplicaInner,
        at: Sequence,
        blocks: Range<u64>,
        page: &mut ChangedPage,
    ) -> Result<(), ReadError> {
        let range = BlockRange::new(blocks.start, (blocks.end - blocks.start) as u32);
        let added = match self.since {
            None => self.add_allocated(replica, range, page).await,
            Some(since) => self.add_newer(replica, (since, at), range, page).await,
        };
        match added {
            Err(ReadError::MapLost(_)) if replica.is_planted(PlantedBug::LostIsUnchanged) => Ok(()),
            Err(ReadError::MapLost(_) | ReadError::BaseMissing(_)) => {
                page.is_rough = true;
                page.push(blocks, true);
                Ok(())
            }
            added => added,
        }
    }

    async fn add_allocated(
        self,
        replica: &ReplicaInner,
        range: BlockRange,
        page: &mut ChangedPage,
    ) -> Result<(), ReadError> {
        let mut end = range.start;
        for (is_data, count) in
            replica.allocation(ReadTarget::Snapshot(self.snapshot), range).await?
        {
            end += u64::from(count);
            if is_data {
                page.push(end - u64::from(count)..end, true);
            }
        }
        Ok(())
    }

    async fn add_newer(
        self,
        replica: &ReplicaInner,
        (since, at): (Sequence, Sequence),
        range: BlockRange,
        page: &mut ChangedPage,
    ) -> Result<(), ReadError> {
        let (map, losses) = (replica.map(), replica.losses.times());
        replica.knows_at(Some(at), range.start, range.end())?;
        let sequences =
            map.sequences(Some(at), range).await.map_err(|error| replica.map_error(&error))?;
        // Last, because this checks that the snapshot is still there.
        let runs = replica.runs(ReadTarget::Snapshot(self.snapshot), range).await?;
        if replica.losses.times() != losses || !Rc::ptr_eq(&map, &replica.map()) {
            return Err(ReadError::MapLost(replica.descriptor.replica));
        }
        let hidden = hidden_after(replica, since, range.start..range.end());
        let lists_holes = !replica.is_planted(PlantedBug::TrimsUnlisted);
        for Run { start, count, what } in runs {
            for block in start..start + u64::from(count) {
                let is_newer = sequences[(block - range.start) as usize] > since;
                let is_changed = match what {
                    RunContent::Inherited => false,
                    RunContent::Data { .. } => is_newer,
                    RunContent::Hole => {
                        lists_holes && (is_newer || hidden.iter().any(|run| run.contains(&block)))
                    }
                };
                if is_changed {
                    page.push(block..block + 1, what != RunContent::Hole);
                }
            }
        }
        Ok(())
    }
}

/// Where long trims have hidden a clone's base after `since`. They leave no tombstones.
fn hidden_after(replica: &ReplicaInner, since: Sequence, blocks: Range<u64>) -> Vec<Range<u64>> {
    let hidden = replica.inherited.hidden();
    hidden.within(blocks).filter(|(_, at)| *at > since).map(|(run, _)| run).collect()
}
