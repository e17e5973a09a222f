//! Walks the map range by range for a scrub: lists the mapped blocks and verifies the pages on
//! disk.
//!
//! Cached pages are read from disk too, since otherwise only a restart would find their damage. The
//! next checkpoint rewrites a page that is bad on disk but intact in memory.

use crate::ExtentMap;
use crate::directory::{LEAF_RANGES, split};
use crate::lookup::HEAD;
use crate::page::PageHeader;
use crate::root::PageRef;
use crate::state::{State, range_of};
use crate::types::{DiffRun, FreedSink, MapError, PageIo};
use crate::version::RANGE_BLOCKS;

/// The result of verifying pages on disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PagesSeen {
    pub bytes: u64,
    /// Damaged pages that the next checkpoint will rewrite.
    pub renewed: u64,
}

impl State {
    /// The pages on disk to verify with `range`: its own, plus the leaf's if it is the first range
    /// of its leaf, plus the change runs if it is the first range of the map.
    fn pages_behind(&self, range: u32) -> Vec<PageRef> {
        let Some(leaf) = self.directory.leaf(range) else { return Vec::new() };
        let slots = leaf.ranges[split(range).1].slots().iter().filter(|slot| !slot.dirty);
        let mut pages: Vec<PageRef> = slots.map(|slot| (slot.at, slot.crc)).collect();
        let first_of = |start| self.directory.next_present(start, range).is_none();
        if first_of(range - range % LEAF_RANGES as u32) {
            pages.extend(&leaf.at);
        }
        if first_of(0) {
            pages.extend(self.runs.iter().flat_map(|run| &run.pages));
        }
        pages
    }
}

impl<I: PageIo + FreedSink + 'static> ExtentMap<I> {
    /// An upper bound: no block at or after this one is mapped.
    pub fn end(&self) -> u64 {
        self.state.borrow().directory.leaves.len() as u64 * LEAF_RANGES as u64 * RANGE_BLOCKS
    }

    /// Finds the next range at or after block `from` that may have data. Returns the first block
    /// after it and its data runs, by write and without holes; `None` at the end of the map.
    pub async fn next_range(&self, from: u64) -> Result<Option<(u64, Vec<DiffRun>)>, MapError> {
        let found =
            self.with_pages(|state, loaded| state.diff_step(HEAD, 0, from, usize::MAX, loaded));
        Ok(found.await?.map(|(next, mut runs)| {
            runs.retain(|run| run.data.is_some());
            (next, runs)
        }))
    }

    /// Verifies on disk the pages of the range that [`Self::next_range`] returns for `from`.
    ///
    /// # Errors
    /// [`MapError`]: a page is damaged and has no copy in memory.
    pub async fn check_pages(&self, from: u64) -> Result<PagesSeen, MapError> {
        let mut seen = PagesSeen::default();
        let pages = {
            let state = self.state.borrow();
            let range = state.directory.next_present(range_of(from), u32::MAX);
            range.map_or_else(Vec::new, |range| state.pages_behind(range))
        };
        for page in pages {
            seen.bytes += u64::from(page.0.length);
            // Retry once, in case the fault was in the transfer and not on disk.
            if self.is_on_disk(page).await || self.is_on_disk(page).await {
                continue;
            }
            // Ignore a page that was replaced during the read: its space may have been reused.
            if self.pages().contains(&page.0) {
                self.rewrite(|at| at == page.0).await?;
                seen.renewed += 1;
            }
        }
        Ok(seen)
    }

    async fn is_on_disk(&self, (at, crc): PageRef) -> bool {
        let read = self.io.read_page(at).await;
        read.is_ok_and(|bytes| PageHeader::open(&bytes, crc).is_ok())
    }
}
