//! Merges the changes of one range into its pages, and finds the places that this frees.
//!
//! A merge runs in memory without an await, so a look-up sees the range either before or after it.
//! Moves are applied before pruning, so a pruned version frees the place that it was moved to.
//!
//! A *tip* is the newest version of a block. A range's tips make up its *head* page; all other
//! versions are history, in *chunk* pages.
//!
//! A version's *end* is noted once, when it stops being the tip, and can only fall afterwards. It
//! is never taken from the next version in history, because a page in between may be lost.
//!
//! A merge has five phases:
//! 1. [`Work::gather`] takes the versions out of the range's pages.
//! 2. [`Work::apply`] adds the delta's writes and follows its moves.
//! 3. [`Work::prune`] adds the trims' tombstones and drops the versions that nothing needs.
//! 4. [`Work::emit`] sorts what is left into pages.
//! 5. [`State::replace`] puts those into the directory.

use std::collections::BTreeSet;

use ballast_block::Sequence;

use crate::delta::{Change, ChangeKind, Delta};
use crate::directory::{Range, Slot, Slots};
use crate::holds::Holds;
use crate::label::Label;
use crate::limits::CHUNK_RECORDS_MAX;
use crate::lookup::{Loaded, Missing, page_of};
use crate::page::{Format, Page, PageKind, chunk_records};
use crate::state::{State, Trim};
use crate::types::{Move, Place};
use crate::version::{RANGE_BLOCKS, TOMBSTONE, Version};

/// This many chunks of one size tier are merged together.
const TIER_CHUNKS: usize = 8;

/// The `source` of an entry that comes from the delta instead of a page.
const FRESH: usize = usize::MAX;

/// A version, and the number of the slot that it came from.
#[derive(Clone, Copy)]
struct Entry {
    version: Version,
    source: usize,
    /// No snapshot from the version's sequence up to below this one shows another version. 0 if
    /// that is not known.
    end: u64,
}

/// A version that stays in history, and the label that it adds to its chunk's.
#[derive(Clone, Copy)]
struct Ended {
    entry: Entry,
    label: Label,
}

impl Entry {
    fn fresh(version: Version) -> Self {
        Self { version, source: FRESH, end: 0 }
    }

    /// Whether it came from a history page.
    fn is_history(&self, slots: &[Slot]) -> bool {
        slots.get(self.source).is_some_and(|slot| slot.kind == PageKind::Chunk)
    }
}

#[derive(Default)]
pub(crate) struct Merged {
    /// Places that no version refers to any more.
    pub freed: Vec<(u64, u32)>,
    /// Clean pages that left the cache, in bytes.
    pub uncached: usize,
}

/// Which blocks a merge searches for versions that nothing needs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Prune {
    /// Those that have changed since the last merge.
    Changed,
    /// All: a pin or a snapshot is gone, and history may have died with it.
    All,
}

/// Which pages of a range a merge has read.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Gathered {
    /// The head page, and history pages only where they are due to be merged.
    Heads,
    All,
}

/// A move names a version that may lie in a history page which was not gathered.
#[derive(Debug)]
struct NeedsHistory;

struct Work {
    entries: Vec<Entry>,
    /// Per slot: whether its page must be rewritten or dropped.
    changed: Vec<bool>,
    gathered: Gathered,
    has_history: bool,
    /// Per block: the sequence of its tip before the merge, or 0.
    old_tips: [u64; 256],
    /// Per slot: whether it is a gathered chunk whose records have no ends.
    is_plain: Vec<bool>,
    /// Moves that match no version, oldest first.
    unmatched: Vec<Move>,
    freed: Vec<u64>,
}

impl State {
    pub fn merge_range(
        &mut self,
        range: u32,
        prune: Prune,
        format: Format,
        loaded: &Loaded,
    ) -> Result<Merged, Vec<Missing>> {
        let (delta, mut trims) = (self.directory.delta(range), self.trims(range));
        if prune == Prune::Changed && trims.is_empty() && delta.is_none() {
            return Ok(Merged::default());
        }
        let nothing = Range::default();
        let entry = self.directory.range(range).unwrap_or(&nothing);
        // A change that is older than the pages, as a resync brings them, lands in their history.
        let is_older =
            |change: Change<'_>| change.kind != ChangeKind::Move && change.sequence <= entry.newest;
        let has_older = || {
            self.directory.changes(range).any(is_older)
                || trims.iter().any(|trim| trim.sequence <= entry.newest)
        };
        let needs_history =
            prune == Prune::All || entry.lacks_head() || entry.has_history() && has_older();
        let gathered = if needs_history { Gathered::All } else { Gathered::Heads };
        let mut work = Work::gather(range, entry, gathered, format, loaded)?;
        let mut before = work.ends();
        if let Err(NeedsHistory) = work.apply(range, delta) {
            work = Work::gather(range, entry, Gathered::All, format, loaded)?;
            before = work.ends();
            work.apply(range, delta).expect("all history is gathered");
        }
        trims.sort_unstable_by_key(|trim| trim.sequence);
        let is_shelved = self.shelves.contains_key(&range);
        let unmatched = std::mem::take(&mut work.unmatched);
        if is_shelved {
            work.freed.retain(|place| unmatched.iter().all(|one| one.to.0 != *place));
        }
        // A tombstone that hides nothing here may still hide a version in another page.
        let floor = if work.lacks_history() || is_shelved { 0 } else { self.floor };
        work.prune(&self.holds, floor, &touched(delta, &trims, prune), &trims);
        let newest = trims.last().map_or(0, |trim| trim.sequence);
        let newest = newest.max(delta.map_or(0, |delta| delta.newest)).max(entry.newest);
        let (freed, after) = (std::mem::take(&mut work.freed), work.ends());
        let slots = work.emit(range, entry.slots(), format);
        let is_same = |(kept, slot): (&Kept, &Slot)| match kept {
            Kept::Old(_, label) => *label == slot.label,
            Kept::Fresh(..) => false,
        };
        let is_same =
            slots.len() == entry.slots().len() && slots.iter().zip(entry.slots()).all(is_same);
        if is_same && delta.is_none() && trims.is_empty() {
            // Nothing has died here, so the leaf need not be written again.
            return Ok(Merged::default());
        }
        self.charges.merged(&before, &after);
        self.shelves.entry(range).and_modify(|shelf| shelf.moves.extend(unmatched));
        Ok(self.replace(range, slots, newest, freed))
    }

    /// Puts the new pages of a range in place of the old ones.
    fn replace(&mut self, range: u32, slots: Vec<Kept>, newest: u64, freed: Vec<u64>) -> Merged {
        self.take_delta(range);
        let generation = self.generation;
        let entry = self.directory.range_mut(range);
        let mut old: Vec<Option<Slot>> = match std::mem::take(&mut entry.slots) {
            Slots::None => Vec::new(),
            Slots::One(slot) => vec![Some(slot)],
            Slots::Many(slots) => slots.into_iter().map(Some).collect(),
        };
        let slots = slots.into_iter().map(|kept| match kept {
            Kept::Old(i, label) => Slot { label, ..old[i].take().expect("each is kept once") },
            Kept::Fresh(page, label) => {
                self.dirty_bytes += page.dirty_bytes();
                Slot::fresh(page, label)
            }
        });
        entry.slots = Slots::from_vec(slots.collect());
        entry.newest = newest;
        entry.merged = generation;
        let uncached = old.iter().flatten().map(|slot| self.release(slot)).sum();
        self.directory.leaf_mut(range).dirty = true;
        self.note_history(range);
        Merged { freed: in_runs(freed), uncached }
    }
}

/// The blocks whose versions must be checked for liveness.
fn touched(delta: Option<&Delta>, trims: &[Trim], prune: Prune) -> [bool; 256] {
    let mut touched = [prune == Prune::All; 256];
    let changes = delta.into_iter().flat_map(|delta| delta.changes());
    let changes = changes.map(|change| (change.start, change.last));
    for (start, last) in changes.chain(trims.iter().map(|trim| (trim.start, trim.last))) {
        touched[usize::from(start)..=usize::from(last)].fill(true);
    }
    touched
}

impl Work {
    /// Collects the versions of the head page, and of history chunks if `gathered` asks for them or
    /// they are due to be merged.
    fn gather(
        range: u32,
        pages: &Range,
        gathered: Gathered,
        format: Format,
        loaded: &Loaded,
    ) -> Result<Self, Vec<Missing>> {
        let (slots, has_history) = (pages.slots(), pages.has_history());
        let crowded = crowded(slots, format);
        let (mut entries, mut missing) = (Vec::new(), Vec::new());
        let (mut old_tips, mut is_plain) = ([0; 256], vec![false; slots.len()]);
        for (source, slot) in slots.iter().enumerate() {
            if gathered == Gathered::Heads && !slot.kind.is_head() && !crowded[source] {
                continue;
            }
            match page_of(slot, loaded) {
                Some(page) if slot.kind.is_head() => page.for_each(0, 255, |version| {
                    old_tips[usize::from(version.block)] = version.sequence;
                    entries.push(Entry { version, source, end: 0 });
                }),
                Some(page) => {
                    is_plain[source] = !page.has_ends();
                    let push = |version, end| entries.push(Entry { version, source, end });
                    page.for_each_ended((0, 255), slot.label, push);
                }
                None => missing.push(Missing::of(range, slot)),
            }
        }
        if !missing.is_empty() {
            return Err(missing);
        }
        entries.sort_by_key(|entry| entry.version.key());
        let (changed, unmatched, freed) = (crowded, Vec::new(), Vec::new());
        Ok(Self { entries, changed, gathered, has_history, old_tips, is_plain, unmatched, freed })
    }

    /// Whether the range has versions that were not gathered.
    fn lacks_history(&self) -> bool {
        self.has_history && self.gathered == Gathered::Heads
    }

    /// The end of each block of payload that a later version has replaced. If history is lacking,
    /// an end may be too high, but by as much before a merge as after it.
    fn ends(&self) -> Vec<u64> {
        let pairs = self.entries.array_windows().map(|[a, b]| (&a.version, &b.version));
        let replaced = pairs.filter(|(old, new)| old.is_replaced_by(new) && !old.is_tombstone());
        replaced.map(|(_, new)| new.sequence).collect()
    }

    /// Applies writes, marks and moves in the order in which they came.
    fn apply(&mut self, range: u32, delta: Option<&Delta>) -> Result<(), NeedsHistory> {
        let (mut added, mut unowned) = (Vec::new(), BTreeSet::new());
        for change in delta.into_iter().flat_map(|delta| delta.changes()) {
            match change.kind {
                ChangeKind::Write | ChangeKind::Mark => {
                    let versions = (change.start..=change.last).map(|block| change.version(block));
                    added.extend(versions.map(Entry::fresh));
                }
                ChangeKind::Trim => {}
                ChangeKind::Move => {
                    let (from, to) = change.places();
                    // The move itself has freed its old place, which may hold other data by now.
                    unowned.remove(&from);
                    if !self.relocate(&change, &mut added) {
                        if self.lacks_history() {
                            return Err(NeedsHistory);
                        }
                        // The version was pruned before the move arrived, or its page is lost, so
                        // nothing refers to the copy.
                        unowned.insert(to);
                        let block = u64::from(range) * RANGE_BLOCKS + u64::from(change.start);
                        let (sequence, from, to) =
                            (Sequence(change.sequence), Place(from), Place(to));
                        self.unmatched.push(Move { block, sequence, from, to });
                    }
                }
            }
        }
        self.freed.extend(unowned);
        self.entries.append(&mut added);
        self.entries.sort_by_key(|entry| entry.version.key());
        let Self { entries, changed, freed, .. } = self;
        // For equal keys the later entry wins. `dedup_by` drops `later`, so copy it over `earlier`.
        entries.dedup_by(|later, earlier| {
            let same = later.version.key() == earlier.version.key();
            if same {
                let (old, new) = (earlier.version.place, later.version.place);
                if old != new && old != TOMBSTONE {
                    freed.push(old);
                }
                if let Some(changed) = changed.get_mut(earlier.source) {
                    *changed = true;
                }
                *earlier = Entry { end: earlier.end, ..*later };
            }
            same
        });
        Ok(())
    }

    fn relocate(&mut self, change: &Change<'_>, added: &mut [Entry]) -> bool {
        let (from, to) = change.places();
        let key = (change.start, change.sequence);
        let is = |entry: &&mut Entry| entry.version.key() == key && entry.version.place == from;
        if let Some(entry) = added.iter_mut().rev().find(is) {
            entry.version.place = to;
            return true;
        }
        let at = self.entries.partition_point(|entry| entry.version.key() < key);
        let Some(entry) = self.entries[at..].iter_mut().next().filter(is) else { return false };
        entry.version.place = to;
        self.changed[entry.source] = true;
        true
    }

    /// Adds the tombstones of trims and drops what nothing needs, block by block.
    fn prune(&mut self, holds: &Holds, floor: u64, touched: &[bool; 256], trims: &[Trim]) {
        let entries = std::mem::take(&mut self.entries);
        self.entries.reserve(entries.len());
        let (mut group, mut kept) = (Vec::new(), Vec::new());
        for block in entries.chunk_by(|a, b| a.version.block == b.version.block) {
            let number = block[0].version.block;
            if !touched[usize::from(number)] {
                self.entries.extend_from_slice(block);
                continue;
            }
            group.clear();
            group.extend_from_slice(block);
            for &Trim { sequence, start, last } in trims {
                if start <= number && number <= last {
                    add_tombstone(&mut group, sequence);
                }
            }
            let versions: Vec<Version> = group.iter().map(|entry| entry.version).collect();
            holds.judge(&versions, floor, &mut kept);
            for (entry, &kept) in group.iter().zip(&kept) {
                if kept {
                    self.entries.push(*entry);
                    continue;
                }
                if let Some(changed) = self.changed.get_mut(entry.source) {
                    *changed = true;
                }
                if !entry.version.is_tombstone() {
                    self.freed.push(entry.version.place);
                }
            }
        }
    }

    /// Sorts what is left into pages: the newest versions into the head, the rest into history.
    /// Pages in which nothing changed stay.
    fn emit(mut self, range: u32, slots: &[Slot], format: Format) -> Vec<Kept> {
        if format == Format::WithEnds {
            self.note_ends(slots);
        }
        let (tips, others) = self.tips(slots);
        // When a version moves to another page, its old page must be rewritten too.
        let entries = others.iter().map(|ended| &ended.entry);
        for entry in entries.filter(|entry| entry.source != FRESH && !entry.is_history(slots)) {
            self.changed[entry.source] = true;
        }
        let mut kept = Vec::new();
        if !tips.is_empty() {
            let own = slots.iter().position(|slot| slot.kind.is_head());
            let mut fresh = own.is_none_or(|own| self.changed[own]);
            for tip in tips.iter().filter(|tip| Some(tip.source) != own) {
                fresh = true;
                if tip.source != FRESH {
                    self.changed[tip.source] = true;
                }
            }
            kept.push(match own {
                Some(own) if !fresh => Kept::Old(own, Label::ANY),
                _ => {
                    let tips: Vec<Version> = tips.iter().map(|tip| tip.version).collect();
                    Kept::Fresh(Page::head(range, &tips), Label::ANY)
                }
            });
        }
        kept.extend(self.emit_history(range, slots, &others, format));
        kept
    }

    /// Gives an end to each version that has just been replaced as the tip, and lowers the ends
    /// that an older version has arrived before. A version that arrives below the tip gets none.
    fn note_ends(&mut self, slots: &[Slot]) {
        let mut lowest = vec![u64::MAX; slots.len()];
        for i in 1..self.entries.len() {
            let next = self.entries[i].version;
            let entry = &mut self.entries[i - 1];
            if !entry.version.is_replaced_by(&next) {
                continue;
            }
            if entry.is_history(slots) {
                lowest[entry.source] = lowest[entry.source].min(next.sequence);
                self.changed[entry.source] |= next.sequence < entry.end;
            } else if entry.version.sequence >= self.old_tips[usize::from(next.block)] {
                entry.end = next.sequence;
            }
            entry.end = entry.end.min(next.sequence);
        }
        // The label of a plain chunk stands for its ends, so they are stored before it rises.
        for (i, slot) in slots.iter().enumerate().filter(|_| self.gathered == Gathered::All) {
            self.changed[i] |= self.is_plain[i] && lowest[i] > slot.label.lowest();
        }
    }

    /// Keeps the history pages that have not changed, and packs the other `versions` into new ones.
    fn emit_history(
        &self,
        range: u32,
        slots: &[Slot],
        versions: &[Ended],
        format: Format,
    ) -> Vec<Kept> {
        let (mut loose, mut labels) = (Vec::new(), vec![None::<Label>; slots.len()]);
        for &ended in versions {
            let source = ended.entry.source;
            match ended.entry.is_history(slots) && !self.changed[source] {
                true => {
                    labels[source] = Some(labels[source].unwrap_or(ended.label).and(ended.label))
                }
                false => loose.push(ended),
            }
        }
        let chunks = slots.iter().enumerate().filter(|(_, slot)| slot.kind == PageKind::Chunk);
        let chunks = chunks.filter(|(i, _)| !self.changed[*i]);
        let mut kept =
            Vec::from_iter(chunks.map(|(i, slot)| Kept::Old(i, labels[i].unwrap_or(slot.label))));
        // By end, so that each chunk of a long history has a narrow label.
        loose.sort_by_key(|ended| ended.label.lowest());
        for these in loose.chunks_mut(CHUNK_RECORDS_MAX) {
            let label = these.iter().fold(these[0].label, |all, ended| all.and(ended.label));
            these.sort_unstable_by_key(|ended| ended.entry.version.key());
            let (versions, ends): (Vec<Version>, Vec<u64>) =
                these.iter().map(|ended| (ended.entry.version, ended.entry.end)).unzip();
            let ends = (format == Format::WithEnds).then_some(&ends[..]);
            kept.push(Kept::Fresh(Page::chunk(range, &versions, ends), label));
        }
        kept
    }

    /// The newest version of each block, and all others.
    fn tips(&self, slots: &[Slot]) -> (Vec<Entry>, Vec<Ended>) {
        let (mut tips, mut others) = (Vec::new(), Vec::new());
        for (i, &entry) in self.entries.iter().enumerate() {
            let next = self.entries.get(i + 1).map(|next| next.version);
            let Some(next) = next.filter(|next| entry.version.is_replaced_by(next)) else {
                tips.push(entry);
                continue;
            };
            // What replaced a version of a chunk may lie in another chunk, which was not gathered.
            let label = match self.lacks_history() && entry.is_history(slots) {
                true => slots[entry.source].label,
                false => Label::new(next.sequence, next.sequence),
            };
            others.push(Ended { entry, label });
        }
        (tips, others)
    }
}

/// A page of the range after a merge, with its label.
enum Kept {
    /// Number of the slot whose page stays as it is.
    Old(usize, Label),
    Fresh(Page, Label),
}

/// Adds a tombstone for a trim where it hides something.
fn add_tombstone(group: &mut Vec<Entry>, sequence: u64) {
    let visible = group.iter().filter(|entry| entry.version.sequence <= sequence);
    let Some(hidden) = visible.max_by_key(|entry| entry.version.sequence) else { return };
    if hidden.version.is_tombstone() || hidden.version.sequence == sequence {
        return;
    }
    let block = hidden.version.block;
    let version = Version { sequence, place: TOMBSTONE, crc: 0, block };
    let at = group.partition_point(|entry| entry.version.key() < version.key());
    group.insert(at, Entry::fresh(version));
}

/// Marks the chunks to merge: those in a size tier that has at least [`TIER_CHUNKS`]. Full chunks
/// are never merged.
fn crowded(slots: &[Slot], format: Format) -> Vec<bool> {
    const FULL: u32 = 3;
    let tier = |slot: &Slot| {
        // Merging `TIER_CHUNKS` chunks of one tier reaches the next.
        match chunk_records(slot.bytes(), format) {
            0..14 => 0,
            14..106 => 1,
            106..736 => 2,
            _ => FULL,
        }
    };
    let chunks = || slots.iter().filter(|slot| slot.kind == PageKind::Chunk);
    let full =
        |of: u32| of < FULL && chunks().filter(|slot| tier(slot) == of).count() >= TIER_CHUNKS;
    let crowded: Vec<u32> = (0..FULL).filter(|&of| full(of)).collect();
    let is = |slot: &Slot| slot.kind == PageKind::Chunk && crowded.contains(&tier(slot));
    slots.iter().map(is).collect()
}

/// Coalesces places into (first, count) runs.
fn in_runs(mut places: Vec<u64>) -> Vec<(u64, u32)> {
    places.sort_unstable();
    places.chunk_by(|one, next| one + 1 == *next).map(|run| (run[0], run.len() as u32)).collect()
}
