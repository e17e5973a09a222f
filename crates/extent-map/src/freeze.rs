//! A map's checkpoint: captured atomically, and written in the background.
//!
//! The root refers to directory leaves, which refer to pages; only changed ones are rewritten.
//! Unmerged changes are written once each, in one run per checkpoint. Each range records up to
//! which run it is merged.

use std::rc::Rc;

use bytes::Bytes;

use crate::delta::Delta;
use crate::directory::{LEAF_RANGES, Range, encode_leaf, split};
use crate::limits::{CHANGES_PAGE_BYTES, RUNS_MAX, RUNS_WASTE_BYTES};
use crate::page::{Page, PageHeader, PageKind};
use crate::root::{PageRef, Root};
use crate::state::{ChangesRun, State};
use crate::types::{FreedSink, MapError, PageAddress, PageIo};
use crate::version::get32;
use crate::{ExtentMap, turn};

/// Runs are rewritten at the latest when the oldest is this many generations old, because the low
/// bytes of their generations must differ.
const GENERATIONS_MAX: u32 = 200;

/// A map as it stood when it was frozen. Its memory is shared with the map until either changes.
pub struct FrozenMap {
    /// Without the leaves in `leaves` and the pages in `changes`.
    root: Root,
    leaves: Vec<(u32, Rc<Vec<Range>>)>,
    changes: Vec<Bytes>,
    superseded: Vec<PageAddress>,
    /// Generation of the oldest run that a load may read.
    oldest: u32,
}

impl State {
    fn freeze(&mut self) -> FrozenMap {
        assert!(!self.freezing, "the frozen map before this one is not written yet");
        self.freezing = true;
        self.generation += 1;
        self.drop_runs();
        let changes = self.freeze_changes();
        let mut superseded = std::mem::take(&mut self.superseded);
        let (mut leaves, mut clean) = (Vec::new(), Vec::new());
        for (number, leaf) in self.directory.leaves.iter_mut().enumerate() {
            let number = number as u32;
            let Some(leaf) = leaf else { continue };
            if leaf.dirty {
                leaf.dirty = false;
                superseded.extend(leaf.at.drain(..).map(|(at, _)| at));
                leaves.push((number, leaf.ranges.clone()));
            } else if !leaf.at.is_empty() {
                clean.push((number, leaf.at.clone()));
            }
        }
        let mut unpruned = self.unpruned.labels();
        for sequence in self.holds.volatile() {
            unpruned.insert(self.holds.ends_held_by(sequence));
        }
        let root = Root {
            generation: self.generation,
            unpruned,
            charges: self.charges.clone(),
            floor: self.floor,
            holds: self.holds.clone(),
            wide: self.wide.clone(),
            runs: self.runs.iter().map(|run| (run.generation, run.pages.clone())).collect(),
            leaves: clean,
        };
        let oldest = self.runs.first().map_or(self.generation, |run| run.generation);
        FrozenMap { root, leaves, changes, superseded, oldest }
    }

    /// Drops fully merged runs. If a rewrite is due, drops all runs and queues their unmerged
    /// changes again.
    fn drop_runs(&mut self) {
        let pages = self.runs.iter().flat_map(|run| &run.pages);
        let bytes: usize = pages.map(|(at, _)| at.length as usize).sum();
        let oldest = self.runs.first().map_or(self.generation, |run| run.generation);
        let rewrite = std::mem::take(&mut self.rewrite_runs)
            || self.runs.len() >= RUNS_MAX
            || self.generation - oldest >= GENERATIONS_MAX
            || bytes > 2 * self.delta_bytes + RUNS_WASTE_BYTES;
        if rewrite {
            self.retag_all(self.generation as u8);
        }
        let Self { runs, live, superseded, .. } = self;
        runs.retain(|run| {
            let needed = !rewrite && live[usize::from(run.generation as u8)] > 0;
            if !needed {
                superseded.extend(run.pages.iter().map(|(at, _)| *at));
            }
            needed
        });
    }

    /// Encodes the unmerged changes since the last freeze as pages.
    fn freeze_changes(&mut self) -> Vec<Bytes> {
        let mut touched = std::mem::take(&mut self.touched);
        touched.sort_unstable();
        touched.dedup();
        let mut pages = ChangesPages::new(self.generation);
        let mut records = 0;
        for range in touched {
            let delta = &mut self.directory.leaf_mut(range).deltas[split(range).1];
            if let Some(delta) = delta.as_deref_mut().filter(|delta| delta.unfrozen > 0) {
                records += delta.unfrozen;
                pages.push(range, delta);
                delta.freeze();
            }
        }
        self.live[usize::from(self.generation as u8)] = records;
        pages.finish()
    }

    /// Marks a written page of a frozen leaf as clean, if the map still uses it. Returns the bytes
    /// that became clean, and whether the range must be added to the cache's ring.
    fn installed(&mut self, range: u32, page: &Rc<Page>, at: PageAddress) -> (usize, bool) {
        let entry = self.directory.range_mut(range);
        let is_it = |slot: &&mut crate::directory::Slot| {
            slot.dirty && slot.page.as_ref().is_some_and(|one| Rc::ptr_eq(one, page))
        };
        let Some(slot) = entry.slots.as_mut_slice().iter_mut().find(is_it) else {
            self.superseded.push(at);
            return (0, false);
        };
        slot.at = at;
        slot.dirty = false;
        let enlist = !std::mem::replace(&mut entry.ringed, true);
        self.dirty_bytes -= page.dirty_bytes();
        self.clean_bytes += page.memory();
        (page.memory(), enlist)
    }
}

struct ChangesPages {
    generation: u32,
    pages: Vec<Bytes>,
    page: Vec<u8>,
    count: u32,
}

impl ChangesPages {
    fn new(generation: u32) -> Self {
        Self { generation, pages: Vec::new(), page: PageHeader::space(0), count: 0 }
    }

    /// Adds the records of `range` that are in no checkpoint yet, as one entry or, if large,
    /// several.
    fn push(&mut self, range: u32, delta: &Delta) {
        let mut from = delta.frozen as usize;
        let bytes = delta.bytes();
        while from < bytes.len() {
            let fits = from + CHANGES_PAGE_BYTES / 2;
            let mut ends = delta.changes_from(from).map(|change| change.end());
            let first = ends.next().expect("there is a record at `from`");
            let end = ends.take_while(|&end| end <= fits).last().unwrap_or(first);
            if self.page.len() + 8 + end - from > CHANGES_PAGE_BYTES {
                self.close();
            }
            self.page.extend_from_slice(&range.to_le_bytes());
            self.page.extend_from_slice(&((end - from) as u32).to_le_bytes());
            self.page.extend_from_slice(&bytes[from..end]);
            self.count += 1;
            from = end;
        }
    }

    fn close(&mut self) {
        let header = PageHeader {
            count: self.count,
            ..PageHeader::empty(PageKind::Changes, self.generation)
        };
        let page = std::mem::replace(&mut self.page, PageHeader::space(CHANGES_PAGE_BYTES));
        self.pages.push(header.seal(page));
        self.count = 0;
    }

    fn finish(mut self) -> Vec<Bytes> {
        if self.count > 0 {
            self.close();
        }
        self.pages
    }
}

impl<I: PageIo + FreedSink + 'static> ExtentMap<I> {
    /// Captures the map's current state, without I/O. The previous frozen map must be written
    /// first.
    pub fn freeze(&self) -> FrozenMap {
        self.state.borrow_mut().freeze()
    }

    /// Writes what has changed since the previous freeze. Returns the root for the checkpoint body.
    ///
    /// # Errors
    /// [`MapError`]. The frozen changes are then lost, so the caller must fail the pool.
    pub async fn write_frozen(&self, frozen: FrozenMap) -> Result<Vec<u8>, MapError> {
        let FrozenMap { mut root, leaves, changes, superseded, oldest } = frozen;
        for (number, ranges) in leaves {
            let pages = self.write_leaf(number, ranges, oldest, root.holds.has_snapshots())?;
            if !pages.is_empty() {
                root.leaves.push((number, pages));
            }
            self.cache.shrink();
            turn().await;
        }
        root.leaves.sort_unstable_by_key(|leaf| leaf.0);
        if !changes.is_empty() {
            let pages = changes.into_iter().map(|page| self.append(page));
            let pages = pages.collect::<Result<Vec<_>, _>>()?;
            let generation = root.generation;
            root.runs.push((generation, pages.clone()));
            self.state.borrow_mut().runs.push(ChangesRun { generation, pages });
        }
        superseded.into_iter().for_each(|at| self.io.page_freed(at));
        self.state.borrow_mut().freezing = false;
        Ok(root.encode())
    }

    fn append(&self, page: Bytes) -> Result<PageRef, MapError> {
        let crc = get32::<4>(&page, 0);
        let at = self.io.append_page(page).map_err(MapError::WritePage)?;
        assert!(at.offset > 0 && at.offset < 1 << 56, "page addresses are 56 bits, never 0");
        Ok((at, crc))
    }

    /// Writes the dirty pages of a frozen leaf, then the leaf.
    fn write_leaf(
        &self,
        number: u32,
        ranges: Rc<Vec<Range>>,
        oldest: u32,
        labelled: bool,
    ) -> Result<Vec<PageRef>, MapError> {
        let mut written = Vec::new();
        for (range, pages) in (number * LEAF_RANGES as u32..).zip(ranges.iter()) {
            for slot in pages.slots().iter().filter(|slot| slot.dirty) {
                let page = slot.page.as_ref().expect("a dirty page is in memory").clone();
                written.push((range, page, PageAddress::default()));
            }
        }
        // Heads are replaced by the next merge and chunks stay, so they don't share blocks.
        for is_head in [true, false] {
            let alike =
                written.iter_mut().filter(|(_, page, _)| page.header().kind.is_head() == is_head);
            let alike: Vec<_> = alike.collect();
            let pages = alike.iter().map(|(_, page, _)| page.bytes().clone()).collect();
            let addresses = self.io.append_pages(pages).map_err(MapError::WritePage)?;
            alike.into_iter().zip(addresses).for_each(|(page, at)| page.2 = at);
        }
        let mut next = written.iter();
        let pages = encode_leaf(number, &ranges, oldest, labelled, |slot| match slot.dirty {
            true => next.next().expect("listed in the same order").2,
            false => slot.at,
        });
        let pages: Vec<_> =
            pages.into_iter().map(|page| self.append(page)).collect::<Result<_, _>>()?;
        drop(ranges);
        let state = &mut *self.state.borrow_mut();
        state.directory.leaf_mut(number * LEAF_RANGES as u32).at.clone_from(&pages);
        for (range, page, at) in &written {
            let (bytes, enlist) = state.installed(*range, page, *at);
            self.cache.add(&self.state, *range, bytes, enlist);
        }
        Ok(pages)
    }
}
