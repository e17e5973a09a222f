//! Loads the map of a checkpoint: its directory and its unmerged changes. A damaged page costs only
//! what was in it (`crates/extent-map/src/loss.rs`).

use std::cell::RefCell;
use std::ops::Range;
use std::rc::Rc;

use ballast_block::Sequence;
use bytes::Bytes;
use futures_util::{StreamExt, stream};

use crate::directory::{LEAF_RANGES, decode_leaf};
use crate::loss::{Loss, LostBlocks};
use crate::page::{HEADER_BYTES, PageHeader, PageKind};
use crate::root::{PageRef, Root};
use crate::state::{ChangesRun, State};
use crate::types::{FreedSink, MapError, PageAddress, PageIo, PageSubject};
use crate::version::{RANGE_BLOCKS, get32};
use crate::{ExtentMap, PageCache, read_checked};

const LEAF: u32 = LEAF_RANGES as u32;

/// Leaves read at a time at load: enough to keep a disk busy.
const LOAD_DEPTH: usize = 16;

#[derive(Debug, Default)]
pub struct Unread {
    /// One for each page.
    pub errors: Vec<MapError>,
    /// The blocks of which the map may lack versions.
    pub lost: LostBlocks,
}

impl<I: PageIo + FreedSink + 'static> ExtentMap<I> {
    /// Loads the map of a checkpoint, if all of it can be read.
    pub async fn load(root: &[u8], io: Rc<I>, cache: &PageCache) -> Result<Self, MapError> {
        let (map, mut unread) = Self::load_partly(root, io, cache, Sequence(0)).await?;
        unread.errors.pop().map_or(Ok(map), Err)
    }

    /// Loads what can be read of a map that had no version newer than `upto`. Without a page of
    /// changes it is stale ([`Self::is_stale`]).
    pub async fn load_partly(
        root: &[u8],
        io: Rc<I>,
        cache: &PageCache,
        upto: Sequence,
    ) -> Result<(Self, Unread), MapError> {
        let root = Root::decode(root).map_err(MapError::DamagedRoot)?;
        let (mut state, mut unread) = (State::new(root.holds), Unread::default());
        state.generation = root.generation;
        state.floor = root.floor;
        let loss = Loss { upto, before: None, is_recent: false, has_true_ends: false };
        for ranges in load_leaves(&mut state, &*io, &root.leaves, &mut unread.errors).await {
            state.lose_ranges(ranges.clone());
            unread.lost.add(first_block(ranges.start)..first_block(ranges.end), loss);
        }
        if let Some(lost) = load_changes(&mut state, &*io, root.runs, &mut unread.errors).await {
            // No later root may refer to the damaged page.
            (state.is_stale, state.rewrite_runs) = (true, true);
            for blocks in state.not_merged_upto(lost) {
                unread.lost.add(blocks, Loss { is_recent: true, ..loss });
            }
        }
        for wide in root.wide {
            state.trim_wide(wide.sequence, wide.start, wide.end);
        }
        state.find_history();
        state.estimate_usage();
        state.charges = root.charges;
        root.unpruned.as_slice().iter().for_each(|label| state.unpruned.note(*label));
        Ok((Self { state: Rc::new(RefCell::new(state)), io, cache: cache.clone() }, unread))
    }
}

fn first_block(range: u32) -> u64 {
    u64::from(range) * RANGE_BLOCKS
}

impl State {
    /// Empties ranges of one leaf, whose entries can't be read.
    fn lose_ranges(&mut self, ranges: Range<u32>) {
        self.directory.leaf_mut(ranges.start).dirty = true;
        for range in ranges {
            // Changes that were merged into their pages must not be restored: their places may
            // have been freed since.
            let merged = self.generation;
            *self.directory.range_mut(range) = crate::directory::Range { merged, ..<_>::default() };
        }
    }

    /// The blocks whose pages may lack changes of `generation`.
    fn not_merged_upto(&self, generation: u32) -> Vec<Range<u64>> {
        let is_merged = |range: &u32| {
            self.directory.range(*range).is_some_and(|entry| entry.merged >= generation)
        };
        let (mut runs, mut at) = (Vec::new(), 0);
        for range in (0..self.directory.leaves.len() as u32 * LEAF).filter(is_merged) {
            runs.extend(Some(at..first_block(range)).filter(|run| !run.is_empty()));
            at = first_block(range + 1);
        }
        runs.push(at..u64::MAX);
        runs
    }
}

/// Reads the directory. Returns the ranges that its damaged pages may have listed.
async fn load_leaves(
    state: &mut State,
    io: &impl PageIo,
    leaves: &[(u32, Vec<PageRef>)],
    errors: &mut Vec<MapError>,
) -> Vec<Range<u32>> {
    let pages = leaves.iter();
    let pages = pages.flat_map(|(number, pages)| pages.iter().map(|page| (*number, *page)));
    let mut pages = stream::iter(pages)
        .map(|(number, page)| {
            let what = PageSubject::Directory(first_block(number * LEAF));
            async move { (number, page, what, read(io, what, page.0, page.1).await) }
        })
        .buffered(LOAD_DEPTH);
    // A leaf's pages list its ranges in order, so a damaged one lies between its neighbours.
    let (mut lost, mut listed_upto) = (Vec::<Range<u32>>::new(), 0);
    while let Some((number, (at, crc), what, read)) = pages.next().await {
        let first = number * LEAF;
        let leaf = state.directory.leaf_mut(first);
        let ranges = Rc::get_mut(&mut leaf.ranges).expect("not shared yet");
        let damaged = |problem| MapError::DamagedPage { what, at, problem };
        match read.and_then(|bytes| decode_leaf(number, &bytes, crc, ranges).map_err(damaged)) {
            Ok(listed) => {
                leaf.at.push((at, crc));
                let start = first + u32::from(*listed.start());
                lost.iter_mut().for_each(|lost| lost.end = lost.end.min(start));
                listed_upto = first + u32::from(*listed.end()) + 1;
            }
            Err(error) => {
                errors.push(error);
                lost.push(listed_upto.max(first)..first + LEAF);
            }
        }
    }
    lost
}

/// Restores the unmerged changes. Returns the newest generation that has a damaged page.
async fn load_changes(
    state: &mut State,
    io: &impl PageIo,
    runs: Vec<(u32, Vec<PageRef>)>,
    errors: &mut Vec<MapError>,
) -> Option<u32> {
    let mut lost = None;
    for (generation, pages) in runs {
        for &(at, crc) in &pages {
            let what = PageSubject::Changes;
            let damaged = |problem| MapError::DamagedPage { what, at, problem };
            let read = read(io, what, at, crc).await;
            let restored =
                read.and_then(|page| restore(state, generation, &page, crc).map_err(damaged));
            if let Err(error) = restored {
                errors.push(error);
                lost = Some(generation);
            }
        }
        state.runs.push(ChangesRun { generation, pages });
    }
    lost
}

/// Reads a page, and checks its header.
async fn read(
    io: &impl PageIo,
    what: PageSubject,
    at: PageAddress,
    crc: u32,
) -> Result<Bytes, MapError> {
    read_checked(io, what, at, |bytes| PageHeader::open(&bytes, crc).map(|_| bytes)).await
}

/// Loads a page of changes, skipping ranges that have already merged them.
fn restore(state: &mut State, generation: u32, page: &[u8], crc: u32) -> Result<(), &'static str> {
    let header = PageHeader::open_as(page, crc, PageKind::Changes, generation)?;
    let mut rest = &page[HEADER_BYTES..];
    for _ in 0..header.count {
        let entry = rest.split_off(..8).ok_or("length")?;
        let (range, length) = (get32::<4>(entry, 0), get32::<4>(entry, 4) as usize);
        let records = rest.split_off(..length).ok_or("length")?;
        if u64::from(range) >= 1 << 26 {
            return Err("range number");
        }
        if state.directory.range(range).is_none_or(|entry| entry.merged < generation) {
            state.restore(range, records, generation as u8)?;
        }
    }
    if rest.is_empty() { Ok(()) } else { Err("length") }
}
