//! Lists and relocates the pages of a map. A checkpoint writes only changed pages, so the pages of
//! idle ranges would otherwise occupy nearly empty segments for ever.

use crate::ExtentMap;
use crate::directory::Slot;
use crate::lookup::{Loaded, Missing};
use crate::state::State;
use crate::types::{FreedSink, MapError, PageAddress, PageIo};

impl State {
    /// Every page that the last root refers to, plus those written or replaced since.
    fn pages(&self) -> Vec<PageAddress> {
        let mut pages = self.superseded.clone();
        pages.extend(self.shelves.values().flat_map(|shelf| &shelf.pages).map(|page| page.at));
        pages.extend(self.runs.iter().flat_map(|run| run.pages.iter().map(|(at, _)| *at)));
        for leaf in self.directory.leaves.iter().flatten() {
            pages.extend(leaf.at.iter().map(|(at, _)| *at));
            let slots = leaf.ranges.iter().flat_map(|range| range.slots());
            pages.extend(slots.filter(|slot| !slot.dirty).map(|slot| slot.at));
        }
        pages
    }

    /// Releases and returns every page on disk that is part of the map, or was since the last
    /// freeze.
    fn take_pages(&mut self) -> Vec<PageAddress> {
        self.forget_shelves(0..u64::MAX);
        let pages = self.pages();
        self.superseded.clear();
        self.runs.clear();
        self.directory.leaves.iter_mut().flatten().for_each(|leaf| leaf.at.clear());
        pages
    }

    /// Makes the next checkpoint rewrite the directory leaves and change runs that `there` selects.
    /// Returns the ranges that have selected pages.
    fn mark_for_rewrite(&mut self, there: &impl Fn(PageAddress) -> bool) -> Vec<u32> {
        let on_runs = self.runs.iter().flat_map(|run| &run.pages);
        self.rewrite_runs |= on_runs.into_iter().any(|(at, _)| there(*at));
        let mut ranges = Vec::new();
        for (number, leaf) in (0u32..).zip(self.directory.leaves.iter_mut()) {
            let Some(leaf) = leaf else { continue };
            leaf.dirty |= leaf.at.iter().any(|(at, _)| there(*at));
            for (within, range) in (0u32..).zip(leaf.ranges.iter()) {
                if range.slots().iter().any(|slot| !slot.dirty && there(slot.at)) {
                    ranges.push(number * leaf.ranges.len() as u32 + within);
                }
            }
        }
        ranges
    }

    /// Marks the range's pages that `there` selects as dirty. Returns the bytes that left the
    /// cache, or the pages that must be read first.
    fn dirty_pages(
        &mut self,
        range: u32,
        there: &impl Fn(PageAddress) -> bool,
        loaded: &Loaded,
    ) -> Result<usize, Vec<Missing>> {
        if self.directory.range(range).is_none() {
            return Ok(0);
        }
        let wanted = |slot: &Slot| !slot.dirty && there(slot.at);
        let mut pages = Vec::new();
        self.visit_pages(range, loaded, wanted, |slot, page| {
            pages.push((slot.at, slot.page.is_some(), page.clone()));
        })?;
        let (mut uncached, mut dirtied) = (0, 0);
        let entry = self.directory.range_mut(range);
        for (at, cached, page) in pages {
            let slots = entry.slots.as_mut_slice().iter_mut();
            let Some(slot) = slots.into_iter().find(|slot| !slot.dirty && slot.at == at) else {
                continue;
            };
            uncached += if cached { page.memory() } else { 0 };
            dirtied += page.dirty_bytes();
            slot.dirty = true;
            slot.page = Some(page);
            self.superseded.push(at);
        }
        self.clean_bytes -= uncached;
        self.dirty_bytes += dirtied;
        self.directory.leaf_mut(range).dirty = true;
        Ok(uncached)
    }
}

impl<I: PageIo + FreedSink + 'static> ExtentMap<I> {
    /// Every page of the map on disk, for the caller's space accounting.
    pub fn pages(&self) -> Vec<PageAddress> {
        self.state.borrow().pages()
    }

    /// Ends a map whose blocks now belong to another map: reports all its pages as freed, but no
    /// blocks. The map must not be used afterwards.
    ///
    /// # Panics
    /// Between [`Self::freeze`] and the end of [`Self::write_frozen`]: a bug of the caller.
    pub fn release_pages(&self) {
        assert!(!self.state.borrow().freezing, "a frozen map is being written");
        let pages = self.state.borrow_mut().take_pages();
        pages.into_iter().for_each(|at| self.io.page_freed(at));
    }

    /// Reports the payload of all blocks at or after `from` as freed. The map must be settled, and
    /// only [`Self::release_pages`] may follow.
    ///
    /// # Errors
    /// [`MapError`]: a page can't be read. Its payload and all after it is not reported.
    pub async fn free_from(&self, mut from: u64) -> Result<(), MapError> {
        while let Some((next, runs)) = self.next_versions(from).await? {
            for run in runs {
                run.data.iter().for_each(|data| self.free(data.first, run.count));
            }
            from = next;
            crate::turn().await;
        }
        Ok(())
    }

    pub fn is_pinned(&self) -> bool {
        !self.state.borrow().pins.is_empty()
    }

    /// Makes the next checkpoint rewrite every page whose address `there` selects.
    ///
    /// # Errors
    /// [`MapError`]: a page can't be read, and stays where it is.
    pub async fn rewrite(&self, there: impl Fn(PageAddress) -> bool) -> Result<(), MapError> {
        let ranges = self.state.borrow_mut().mark_for_rewrite(&there);
        for range in ranges {
            let dirty =
                |loaded: &Loaded| self.state.borrow_mut().dirty_pages(range, &there, loaded);
            self.cache.subtract(self.with_loaded(dirty).await?);
            crate::turn().await;
        }
        Ok(())
    }
}
