//! Everything that a map has in memory, and the changes to it that need no disk.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;

use crate::charges::Charges;
use crate::delta::{Change, ChangeKind, Delta};
use crate::directory::{Directory, Slot, split};
use crate::holds::Holds;
use crate::label::{Label, Labels};
use crate::page::Page;
use crate::shelf::Shelves;
use crate::types::{Move, PageAddress};
use crate::usage::Usage;
use crate::version::{RANGE_BLOCKS, SEQUENCE_MAX};

/// Bytes that a wide trim counts for in the delta. More than its record, to get it merged sooner,
/// because every look-up scans all wide trims.
const WIDE_BYTES: usize = 256;

/// A trim of more than this many ranges is a single wide record instead of one record per range.
const WIDE_RANGES: u64 = 64;

/// Wide trims that may wait in a map with snapshots, where they are merged in the background.
/// Further ones take a record per range, and so hold their writer back.
const WAITING_WIDE_MAX: usize = 64;

/// Beyond this many ranges (16 GiB), a record for each would take apply too long.
const RANGES_AT_ONCE_MAX: u64 = 1 << 14;

/// A trim over many ranges. It stays until every range that it touches was merged.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Wide {
    pub id: u64,
    pub sequence: u64,
    pub start: u64,
    pub end: u64,
    /// The first range into which the trim is not merged yet.
    pub cursor: u32,
}

impl Wide {
    /// The first and last block of `range` that it covers.
    #[inline]
    pub fn within(&self, range: u32) -> Option<(u8, u8)> {
        let first = u64::from(range) * RANGE_BLOCKS;
        let (start, end) = (self.start.max(first), self.end.min(first + RANGE_BLOCKS));
        (start < end).then(|| ((start - first) as u8, (end - 1 - first) as u8))
    }
}

/// A trim, cut to one range.
#[derive(Clone, Copy)]
pub(crate) struct Trim {
    pub sequence: u64,
    /// The first and the last block, counted within the range.
    pub start: u8,
    pub last: u8,
}

/// Changes that a checkpoint wrote unmerged.
#[derive(Clone, Debug)]
pub(crate) struct ChangesRun {
    pub generation: u32,
    pub pages: Vec<(PageAddress, u32)>,
}

/// The ends of versions that may be dead.
#[derive(Default)]
pub(crate) struct Unpruned {
    /// What the running pass looks for; empty if none runs.
    pub sought: Labels,
    /// The first range that the pass has not finished.
    pub next: u32,
    /// Numbers the passes, because two tasks may prune at once.
    pub pass: u64,
    pub waiting: Labels,
    /// Ranges whose changes are to be merged. Not stored.
    pub changed: Vec<u32>,
}

impl Unpruned {
    pub fn note(&mut self, label: Label) {
        self.waiting.insert(label);
    }

    /// Everything that is not pruned everywhere yet.
    pub fn labels(&self) -> Labels {
        let mut all = self.waiting.clone();
        self.sought.as_slice().iter().for_each(|label| all.insert(*label));
        all
    }

    pub fn is_empty(&self) -> bool {
        self.sought.is_empty() && self.waiting.is_empty()
    }
}

#[derive(Default)]
pub(crate) struct State {
    pub directory: Directory,
    pub holds: Holds,
    pub wide: Vec<Wide>,
    pub usage: Usage,
    pub delta_bytes: usize,
    /// Pages that are not on disk yet: see `Page::dirty_bytes`.
    pub dirty_bytes: usize,
    /// Memory of cached pages that are on disk.
    pub clean_bytes: usize,
    /// Number of the last freeze.
    pub generation: u32,
    /// Ascending by generation; at most 256 apart, so that their low bytes tell them apart.
    pub runs: Vec<ChangesRun>,
    /// Records that are neither merged nor replaced, by the low byte of their generation.
    pub live: Box<[u32]>,
    /// Ranges with changes since the last freeze; may contain duplicates.
    pub touched: Vec<u32>,
    /// Pages of the last root that the next root no longer refers to.
    pub superseded: Vec<PageAddress>,
    /// Tombstones up to this sequence are kept only where they hide a version.
    pub floor: u64,
    /// By pin: the sequences of its snapshots, ascending, and last its own.
    pub pins: BTreeMap<u64, Vec<u64>>,
    pub next_id: u64,
    /// Ranges with history chunks.
    pub history: BTreeSet<u32>,
    pub unpruned: Unpruned,
    pub charges: Charges,
    /// A frozen map is not written yet.
    pub freezing: bool,
    /// Some run pages must move, so the next freeze rewrites all unmerged changes.
    pub rewrite_runs: bool,
    /// Some places may belong to others: see [`crate::places`].
    pub is_stale: bool,
    pub shelves: Shelves,
    /// Ranges with changes, by the size class of their delta; stale entries are skipped.
    classes: Vec<VecDeque<u32>>,
    classed: usize,
    deltas: usize,
}

fn class_of(bytes: usize) -> usize {
    (usize::BITS - bytes.leading_zeros()) as usize
}

impl State {
    pub fn new(holds: Holds) -> Self {
        let classes = vec![VecDeque::new(); usize::BITS as usize + 1];
        Self { holds, live: Box::new([0; 256]), next_id: 1, classes, ..Self::default() }
    }

    /// The tag for new changes: the low byte of the next freeze's generation.
    fn tag(&self) -> u8 {
        self.generation.wrapping_add(1) as u8
    }

    #[inline]
    fn change(&mut self, range: u32, push: impl FnOnce(&mut Delta, u8)) {
        let tag = self.tag();
        let entry = &mut self.directory.leaf_mut(range).deltas[split(range).1];
        let (mut memory, mut bytes) = (0, 0);
        if let Some(delta) = entry {
            (memory, bytes) = (delta.memory(), delta.bytes().len());
        } else {
            self.deltas += 1;
        }
        let delta = entry.get_or_insert_default();
        if delta.unfrozen == 0 {
            self.touched.push(range);
        }
        push(delta, tag);
        self.delta_bytes += delta.memory();
        self.delta_bytes -= memory;
        let class = class_of(delta.bytes().len());
        if class != class_of(bytes) {
            self.classes[class].push_back(range);
            self.classed += 1;
        }
    }

    pub fn write(&mut self, sequence: u64, start: u64, place: u64, crcs: &[u32]) {
        assert!(sequence <= SEQUENCE_MAX);
        let (mut block, mut place, mut crcs) = (start, place, crcs);
        while !crcs.is_empty() {
            let within = block % RANGE_BLOCKS;
            let count = crcs.len().min((RANGE_BLOCKS - within) as usize);
            let (these, rest) = crcs.split_at(count);
            self.usage.written(range_of(block), count);
            self.change(range_of(block), |delta, tag| {
                delta.push_write(within as u8, tag, sequence, place, these);
            });
            (block, place, crcs) = (block + count as u64, place + count as u64, rest);
        }
    }

    /// With `mark`, records the hole even where nothing is mapped. Returns whether it is left to
    /// pruning.
    pub fn trim(&mut self, sequence: u64, start: u64, count: u64, mark: bool) -> bool {
        assert!(sequence <= SEQUENCE_MAX);
        let end = start + count;
        let ranges = end.div_ceil(RANGE_BLOCKS) - start / RANGE_BLOCKS;
        let waits = self.holds.has_snapshots();
        let is_crowded = waits && self.wide.len() >= WAITING_WIDE_MAX;
        if !mark && ranges > if is_crowded { RANGES_AT_ONCE_MAX } else { WIDE_RANGES } {
            let last = ((end - 1) / RANGE_BLOCKS) as usize / 256;
            let mut leaves = self.directory.leaves.iter().skip(start as usize / 65536);
            if leaves.by_ref().take(last + 1 - start as usize / 65536).all(Option::is_none) {
                return false;
            }
            self.trim_wide(sequence, start, end);
            return waits;
        }
        let kind = if mark { ChangeKind::Mark } else { ChangeKind::Trim };
        let mut block = start;
        while block < end {
            let range = range_of(block);
            let stop = end.min((u64::from(range) + 1) * RANGE_BLOCKS);
            if mark || self.directory.next_present(range, range + 1).is_some() {
                let blocks = ((block % RANGE_BLOCKS) as u8, ((stop - 1) % RANGE_BLOCKS) as u8);
                self.usage.changed(range);
                self.change(range, |delta, tag| {
                    delta.push_hole(kind, blocks, tag, sequence);
                });
            }
            block = stop;
        }
        false
    }

    /// The unmerged trims of a range: its own, and then the wide ones.
    pub fn trims(&self, range: u32) -> Vec<Trim> {
        let narrow = self.directory.changes(range).filter(|change| change.kind == ChangeKind::Trim);
        let narrow =
            narrow.map(|Change { sequence, start, last, .. }| Trim { sequence, start, last });
        let wide = self.wide.iter().filter_map(|wide| {
            let (start, last) = wide.within(range)?;
            Some(Trim { sequence: wide.sequence, start, last })
        });
        narrow.chain(wide).collect()
    }

    /// The part of `delta_bytes` that is left to pruning.
    pub fn waiting_bytes(&self) -> usize {
        if self.holds.has_snapshots() { self.wide.len() * WIDE_BYTES } else { 0 }
    }

    pub fn trim_wide(&mut self, sequence: u64, start: u64, end: u64) {
        let (id, cursor) = (self.next_id, range_of(start));
        self.next_id += 1;
        self.wide.push(Wide { id, sequence, start, end, cursor });
        self.delta_bytes += WIDE_BYTES;
        for range in self.directory.present(cursor, range_of(end - 1) + 1) {
            self.usage.changed(range);
        }
    }

    pub fn relocate(&mut self, one: &Move) {
        let block = (one.block % RANGE_BLOCKS) as u8;
        self.change(range_of(one.block), |delta, tag| {
            let places = (one.from.0, one.to.0);
            delta.push_move(block, tag, one.sequence.0, places);
        });
    }

    /// Loads a range's unmerged changes from a checkpoint.
    pub fn restore(&mut self, range: u32, records: &[u8], tag: u8) -> Result<(), &'static str> {
        let mut restored = Ok(0);
        self.change(range, |delta, _| restored = delta.restore(records, tag));
        self.live[usize::from(tag)] += restored?;
        Ok(())
    }

    /// Takes the changes of a range out: they are being merged.
    pub fn take_delta(&mut self, range: u32) -> Option<Box<Delta>> {
        self.directory.delta(range)?;
        let delta = self.directory.leaf_mut(range).deltas[split(range).1].take()?;
        self.delta_bytes -= delta.memory();
        self.deltas -= 1;
        for change in delta.changes().take_while(|change| change.offset < delta.frozen as usize) {
            self.live[usize::from(change.tag)] -= 1;
        }
        Some(delta)
    }

    /// The range with the most changes, up to a factor of two.
    pub fn fullest(&mut self) -> Option<u32> {
        if self.classed > 4 * self.deltas + 1024 {
            self.classify();
        }
        for class in (1..self.classes.len()).rev() {
            while let Some(range) = self.classes[class].pop_front() {
                self.classed -= 1;
                let delta = self.directory.delta(range);
                if delta.is_some_and(|delta| class_of(delta.bytes().len()) == class) {
                    // It stays listed until it is merged: reading its page may fail.
                    self.classes[class].push_front(range);
                    self.classed += 1;
                    return Some(range);
                }
            }
        }
        None
    }

    /// Rebuilds the size classes, to drop the stale entries that merged and refilled ranges leave.
    fn classify(&mut self) {
        self.classes.iter_mut().for_each(VecDeque::clear);
        self.classed = 0;
        let sized = self.changed().into_iter();
        let sized: Vec<_> =
            sized.map(|(range, delta)| (range, class_of(delta.bytes().len()))).collect();
        for (range, class) in sized {
            self.classed += 1;
            self.classes[class].push_back(range);
        }
    }

    pub fn changed(&self) -> Vec<(u32, &Delta)> {
        let leaves = self.directory.leaves.iter().enumerate();
        let leaves = leaves.filter_map(|(i, leaf)| Some((i, leaf.as_ref()?)));
        let deltas = leaves.flat_map(|(i, leaf)| {
            let deltas = leaf.deltas.iter().enumerate();
            deltas.filter_map(move |(j, delta)| Some(((i * 256 + j) as u32, delta.as_deref()?)))
        });
        deltas.collect()
    }

    /// Queues all unmerged changes for the next checkpoint again, so that the old runs can be
    /// dropped.
    pub fn retag_all(&mut self, tag: u8) {
        self.touched = self.changed().into_iter().map(|(range, _)| range).collect();
        self.live.fill(0);
        for i in 0..self.touched.len() {
            let range = self.touched[i];
            let delta = &mut self.directory.leaf_mut(range).deltas[split(range).1];
            delta.as_mut().expect("listed above").retag(tag);
        }
    }

    /// The next range that the oldest wide trim has to reach; finished trims are dropped.
    pub fn next_wide(&mut self) -> Option<(u64, u32)> {
        while let Some(wide) = self.wide.first() {
            let end = range_of(wide.end - 1) + 1;
            if let Some(range) = self.directory.next_present(wide.cursor, end) {
                return Some((wide.id, range));
            }
            self.wide.remove(0);
            self.delta_bytes -= WIDE_BYTES;
        }
        None
    }

    pub fn wide_reached(&mut self, id: u64, range: u32) {
        if let Some(wide) = self.wide.iter_mut().find(|wide| wide.id == id) {
            wide.cursor = wide.cursor.max(range + 1);
        }
    }

    /// Evicts the clean pages of a range, unless it was used since the last attempt.
    pub fn evict(&mut self, range: u32) -> Evicted {
        let Some(entry) = self.directory.range(range) else { return Evicted::Bytes(0) };
        if entry.used.replace(false) {
            return Evicted::Used;
        }
        let entry = self.directory.range_mut(range);
        entry.ringed = false;
        let mut bytes = 0;
        for slot in entry.slots.as_mut_slice().iter_mut().filter(|slot| !slot.dirty) {
            bytes += slot.page.take().map_or(0, |page| page.memory());
        }
        self.clean_bytes -= bytes;
        Evicted::Bytes(bytes)
    }

    /// Updates `history` after the pages of a range have changed.
    pub fn note_history(&mut self, range: u32) {
        let has = self.directory.range(range).is_some_and(|range| range.has_history());
        if has {
            self.history.insert(range);
        } else {
            self.history.remove(&range);
        }
    }

    /// Lists the ranges with history: after a load.
    pub fn find_history(&mut self) {
        for range in Vec::from_iter(self.directory.present(0, u32::MAX)) {
            self.note_history(range);
        }
    }

    /// Notes what may have died with a pin or snapshot, unless another one holds the same sequence.
    pub fn hold_dropped(&mut self, sequence: u64) {
        if !self.holds.has_any_in(sequence, sequence + 1) {
            self.unpruned.note(self.holds.ends_held_by(sequence));
        }
    }

    /// Makes the next pass of pruning check all history for dead versions.
    pub fn prune_everything(&mut self) {
        self.unpruned.note(Label::ANY);
    }

    /// Accounts for a page that has left its range. Returns the bytes that left the cache.
    pub fn release(&mut self, slot: &Slot) -> usize {
        let page = slot.page.as_deref();
        if slot.dirty {
            self.dirty_bytes -= page.map_or(0, Page::dirty_bytes);
            return 0;
        }
        self.superseded.push(slot.at);
        let uncached = page.map_or(0, Page::memory);
        self.clean_bytes -= uncached;
        uncached
    }

    /// Drops a range whose pages can't be read. Returns the bytes that left the cache.
    pub fn drop_range(&mut self, range: u32) -> usize {
        self.take_delta(range);
        self.usage.changed(range);
        let slots = std::mem::take(&mut self.directory.range_mut(range).slots);
        let uncached = slots.as_slice().iter().map(|slot| self.release(slot)).sum();
        self.history.remove(&range);
        uncached
    }

    /// Caches a page that was read, if its slot still exists and is empty. Returns the bytes added,
    /// and whether the range must be added to the cache's ring.
    pub fn cached(&mut self, range: u32, at: PageAddress, page: &Rc<Page>) -> (usize, bool) {
        if !self.has_page_at(range, at) {
            return (0, false);
        }
        let entry = self.directory.range_mut(range);
        let slots = entry.slots.as_mut_slice().iter_mut();
        let mut empty = slots.filter(|slot| !slot.dirty && slot.at == at && slot.page.is_none());
        let Some(slot) = empty.next() else { return (0, false) };
        slot.page = Some(page.clone());
        self.clean_bytes += page.memory();
        (page.memory(), !std::mem::replace(&mut entry.ringed, true))
    }

    /// Whether `range` has a clean page at `at`.
    pub fn has_page_at(&self, range: u32, at: PageAddress) -> bool {
        let slots = self.directory.slots(range);
        slots.iter().any(|slot| !slot.dirty && slot.at == at)
    }
}

pub(crate) enum Evicted {
    /// This many bytes were evicted.
    Bytes(usize),
    /// The range is in use: ask again later.
    Used,
}

#[inline]
pub(crate) fn range_of(block: u64) -> u32 {
    u32::try_from(block / RANGE_BLOCKS).expect("block numbers are below VOLUME_BYTES_MAX")
}
