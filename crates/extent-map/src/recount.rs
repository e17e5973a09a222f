//! Brings the counts of [`crate::usage`] up to date, and reports them. Counts are not stored: a
//! loaded map estimates them from the lengths of its pages, and reads those pages when no range is
//! stale.

use std::ops::Range;
use std::rc::Rc;

use ballast_block::{BlockRange, Sequence};

use crate::lookup::{HEAD, Loaded};
use crate::page::mapped_max;
use crate::state::{State, range_of};
use crate::types::{FreedSink, PageIo};
use crate::version::{RANGE_BLOCKS, TOMBSTONE};
use crate::{BLOCKS_MAX, ExtentMap};

/// Ranges that are counted before other tasks get their turn: some tens of microseconds.
const RANGES_PER_STEP: usize = 16;

impl State {
    /// After a load, sets each count to the upper bound that the head page's directory entry gives.
    /// Unmerged changes count as writes.
    pub fn estimate_usage(&mut self) {
        for range in self.directory.present(0, u32::MAX) {
            let mut slots = self.directory.slots(range).iter();
            if let Some(head) = slots.find(|slot| slot.kind.is_head()) {
                let span = usize::from(head.last.saturating_sub(head.first)) + 1;
                self.usage.set(range, span.min(mapped_max(head.at.length as usize)));
            }
            match self.directory.delta(range) {
                Some(delta) => {
                    let blocks =
                        delta.changes().map(|change| usize::from(change.last - change.start) + 1);
                    self.usage.written(range, blocks.sum());
                    self.usage.changed(range);
                }
                None => self.usage.estimated.push(range),
            }
        }
    }
}

impl<I: PageIo + FreedSink + 'static> ExtentMap<I> {
    /// Mapped blocks, as counted last.
    pub fn mapped_blocks(&self) -> u64 {
        self.state.borrow().usage.total
    }

    /// At least as many blocks as are mapped, also right after writes. Too many by the overwrites
    /// and trims that have not been counted yet.
    pub fn mapped_blocks_max(&self) -> u64 {
        let usage = &self.state.borrow().usage;
        usage.total + usage.added_max
    }

    /// Mapped blocks of those ranges in `blocks` that may have changed after `since`.
    pub fn mapped_in_changed(&self, since: Sequence, blocks: Range<u64>) -> u64 {
        let state = self.state.borrow();
        let directory = &state.directory;
        let is_changed = |&range: &u32| {
            directory.delta(range).is_some_and(|delta| delta.newest > since.0)
                || directory.range(range).is_some_and(|entry| entry.newest > since.0)
        };
        let [start, end] = [blocks.start, blocks.end].map(|at| range_of(at.min(BLOCKS_MAX)));
        let changed = directory.present(start, end).filter(is_changed);
        changed.map(|range| state.usage.blocks(range)).sum()
    }

    /// Whether [`Self::mapped_blocks`] is exact.
    pub fn is_counted(&self) -> bool {
        let usage = &self.state.borrow().usage;
        usage.stale.is_empty() && usage.estimated.is_empty()
    }

    /// Recounts a few ranges, and stops after the first that needs a disk read.
    pub async fn recount(&self) {
        for _ in 0..RANGES_PER_STEP {
            let Some(range) = self.state.borrow_mut().usage.take_stale() else { return };
            if self.recount_range(range).await {
                return;
            }
        }
    }

    /// Returns whether it read from disk. The pages bypass the cache, which is meant for host I/O.
    async fn recount_range(&self, range: u32) -> bool {
        let blocks = BlockRange::new(u64::from(range) * RANGE_BLOCKS, RANGE_BLOCKS as u32);
        let mut loaded = Loaded::new();
        loop {
            let shown = self.state.borrow().shown(HEAD, blocks, &loaded);
            let missing = match shown {
                Ok(shown) => {
                    let mapped =
                        shown.iter().filter(|one| one.place != 0 && one.place != TOMBSTONE);
                    self.state.borrow_mut().usage.set(range, mapped.count());
                    return !loaded.is_empty();
                }
                Err(missing) => missing,
            };
            for one in missing {
                match self.open_page(&one).await {
                    Ok(page) => loaded.push((one.at, Rc::new(page))),
                    // Reads and scrubs report damage. The repair marks the range as stale again.
                    Err(_) if self.state.borrow().has_page_at(range, one.at) => return true,
                    // A merge replaced it meanwhile.
                    Err(_) => {}
                }
            }
        }
    }
}
