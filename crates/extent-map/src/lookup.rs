//! Resolves blocks at a sequence: the "map look-up" step of a read. Does no I/O; it returns the
//! pages that the caller must read first.

use std::rc::Rc;

use ballast_block::{BlockRange, Sequence};

use crate::delta::{Change, ChangeKind};
use crate::directory::Slot;
use crate::page::{Page, PageKind};
use crate::shelf::ShelvedPage;
use crate::state::{State, range_of};
use crate::types::{BlockVersion, PageAddress, Place, Run, RunContent};
use crate::version::{RANGE_BLOCKS, TOMBSTONE, Version};

/// Look-ups of up to this many blocks allocate only their result.
const SMALL_LOOKUP: usize = 8;

/// A page that has to be read first.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Missing {
    pub range: u32,
    pub kind: PageKind,
    pub crc: u32,
    pub at: PageAddress,
}

impl Missing {
    pub fn of(range: u32, slot: &Slot) -> Self {
        let Slot { kind, crc, at, .. } = *slot;
        Self { range, kind, crc, at }
    }
}

impl ShelvedPage {
    /// `None` if the kind is unknown.
    pub(crate) fn missing(self, range: u32) -> Option<Missing> {
        Some(Missing { range, kind: PageKind::from_byte(self.kind)?, crc: self.crc, at: self.at })
    }
}

/// Pages read for one operation, which holds on to them even if the cache evicts them.
pub(crate) type Loaded = Vec<(PageAddress, Rc<Page>)>;

/// The page of a slot, if it is in memory.
#[inline]
pub(crate) fn page_of<'a>(slot: &'a Slot, loaded: &'a Loaded) -> Option<&'a Rc<Page>> {
    let find = || loaded.iter().find(|(at, _)| *at == slot.at && !slot.dirty);
    slot.page.as_ref().or_else(|| find().map(|(_, page)| page))
}

/// The sequence at which a look-up finds the newest versions.
pub(crate) const HEAD: u64 = u64::MAX;

impl State {
    /// Visits the `wanted` pages of a range. Returns those that are not in memory, if any.
    pub fn visit_pages(
        &self,
        range: u32,
        loaded: &Loaded,
        wanted: impl Fn(&Slot) -> bool,
        mut visit: impl FnMut(&Slot, &Rc<Page>),
    ) -> Result<(), Vec<Missing>> {
        let mut missing = Vec::new();
        for slot in self.directory.slots(range).iter().filter(|slot| wanted(slot)) {
            match page_of(slot, loaded) {
                Some(page) => visit(slot, page),
                None => missing.push(Missing::of(range, slot)),
            }
        }
        missing.is_empty().ok_or(missing)
    }

    /// What `range` holds, now or at a pinned sequence, as runs.
    pub fn runs(
        &self,
        at: Option<Sequence>,
        range: BlockRange,
        base_blocks: u64,
        loaded: &Loaded,
    ) -> Result<Vec<Run>, Vec<Missing>> {
        let at = at.map_or(HEAD, |at| at.0);
        let count = range.count as usize;
        if count > SMALL_LOOKUP {
            return Ok(runs_of(range.start, &self.shown(at, range, loaded)?, base_blocks));
        }
        let best = &mut [Version::NONE; SMALL_LOOKUP][..count];
        self.look(at, range, loaded, best)?;
        Ok(runs_of(range.start, best, base_blocks))
    }

    /// The version that each block of `range` shows at sequence `at`.
    pub fn shown(
        &self,
        at: u64,
        range: BlockRange,
        loaded: &Loaded,
    ) -> Result<Vec<Version>, Vec<Missing>> {
        let mut best = vec![Version::NONE; range.count as usize];
        self.look(at, range, loaded, &mut best)?;
        Ok(best)
    }

    /// Like [`Self::shown`], into `best`.
    fn look(
        &self,
        at: u64,
        range: BlockRange,
        loaded: &Loaded,
        best: &mut [Version],
    ) -> Result<(), Vec<Missing>> {
        let (mut missing, mut block) = (Vec::new(), range.start);
        let mut rest = best;
        while !rest.is_empty() {
            let first = block % RANGE_BLOCKS;
            let count = rest.len().min((RANGE_BLOCKS - first) as usize);
            let (these, behind) = rest.split_at_mut(count);
            self.look_range(at, range_of(block), first as u8, loaded, these, &mut missing);
            (rest, block) = (behind, block + count as u64);
        }
        if missing.is_empty() { Ok(()) } else { Err(missing) }
    }

    fn look_range(
        &self,
        at: u64,
        range: u32,
        first: u8,
        loaded: &Loaded,
        best: &mut [Version],
        missing: &mut Vec<Missing>,
    ) {
        if let Some(entry) = self.directory.range(range)
            && !entry.slots().is_empty()
        {
            entry.used.set(true);
            self.look_pages(at, range, entry.slots(), first, loaded, best, missing);
        }
        if missing.is_empty() {
            self.look_changes(at, range, first, best);
        }
    }

    /// Overlays `best` with the unmerged changes of `range`.
    fn look_changes(&self, at: u64, range: u32, first: u8, best: &mut [Version]) {
        if let Some(delta) = self.directory.delta(range) {
            let indexed = at == HEAD && {
                let mut blocks = (first..=u8::MAX).zip(best.iter_mut());
                blocks.all(|(block, best)| match delta.newest_of(block) {
                    Ok(None) => true,
                    Ok(Some(change)) => {
                        best.offer(&change.version(block));
                        true
                    }
                    Err(()) => false,
                })
            };
            if !indexed {
                let last = first + (best.len() - 1) as u8;
                delta.for_each_in(first, last, |change| self.look_change(at, first, change, best));
            }
        }
        for wide in &self.wide {
            if let Some((start, last)) = wide.within(range) {
                self.look_hole(at, wide.sequence, (start, last), first, best);
            }
        }
    }

    #[allow(clippy::too_many_arguments, reason = "the parts of one look-up, all of them needed")]
    fn look_pages(
        &self,
        at: u64,
        range: u32,
        slots: &[Slot],
        first: u8,
        loaded: &Loaded,
        best: &mut [Version],
        missing: &mut Vec<Missing>,
    ) {
        let last = first + (best.len() - 1) as u8;
        // History matters only for blocks whose newest version is newer than `at`.
        let mut settled = false;
        if let Some(slot) = slots.iter().find(|slot| slot.kind.is_head()) {
            let Some(page) = page_of(slot, loaded) else {
                missing.push(Missing::of(range, slot));
                return;
            };
            settled = true;
            for (block, best) in (first..=last).zip(best.iter_mut()) {
                match page.tip(block) {
                    Some(tip) if tip.sequence <= at => best.offer(&tip),
                    Some(_) => settled = false,
                    None => settled &= self.holds.has_head(),
                }
            }
        }
        if settled {
            return;
        }
        for slot in slots.iter().filter(|slot| !slot.kind.is_head()) {
            if slot.last < first || slot.first > last {
                continue;
            }
            let Some(page) = page_of(slot, loaded) else {
                missing.push(Missing::of(range, slot));
                continue;
            };
            page.for_each(first, last, |version| {
                if version.sequence <= at {
                    best[usize::from(version.block - first)].offer(&version);
                }
            });
        }
    }

    /// Applies a record that overlaps `best`, which starts at block `first`.
    fn look_change(&self, at: u64, first: u8, change: &Change<'_>, best: &mut [Version]) {
        let last = first + (best.len() - 1) as u8;
        match change.kind {
            ChangeKind::Move => {
                let best = &mut best[usize::from(change.start - first)];
                let (from, to) = change.places();
                if (best.sequence, best.place) == (change.sequence, from) {
                    best.place = to;
                }
            }
            ChangeKind::Write if change.sequence <= at => {
                for block in change.start.max(first)..=change.last.min(last) {
                    best[usize::from(block - first)].offer(&change.version(block));
                }
            }
            ChangeKind::Write => {}
            ChangeKind::Trim | ChangeKind::Mark => {
                self.look_hole(at, change.sequence, (change.start, change.last), first, best);
            }
        }
    }

    fn look_hole(&self, at: u64, sequence: u64, blocks: (u8, u8), first: u8, best: &mut [Version]) {
        let last = first + (best.len() - 1) as u8;
        let (start, end) = blocks;
        if end < first || start > last || sequence > at {
            return;
        }
        for block in start.max(first)..=end.min(last) {
            let hole = Version { sequence, place: TOMBSTONE, crc: 0, block };
            best[usize::from(block - first)].offer(&hole);
        }
    }

    /// Every version of `block`, with moves applied, for the cleaner's liveness check.
    pub fn versions_of(&self, block: u64, loaded: &Loaded) -> Result<Vec<Version>, Vec<Missing>> {
        let (range, within) = (range_of(block), (block % RANGE_BLOCKS) as u8);
        let mut versions = Vec::new();
        let is_needed = |slot: &Slot| slot.first <= within && within <= slot.last;
        self.visit_pages(range, loaded, is_needed, |_, page| {
            page.for_each(within, within, |version| versions.push(version));
        })?;
        let changes = self.directory.changes(range);
        for change in changes.filter(|change| change.start <= within && within <= change.last) {
            match change.kind {
                ChangeKind::Write => {
                    versions.retain(|old: &Version| old.sequence != change.sequence);
                    versions.push(change.version(within));
                }
                ChangeKind::Move => {
                    let (from, to) = change.places();
                    let moved = (change.sequence, from);
                    let is = |old: &&mut Version| (old.sequence, old.place) == moved;
                    versions.iter_mut().filter(is).for_each(|old| old.place = to);
                }
                ChangeKind::Trim | ChangeKind::Mark => {}
            }
        }
        Ok(versions)
    }
}

/// Builds a look-up's result from one version per block. Below `base_blocks`, a block without a
/// version is inherited.
fn runs_of(start: u64, best: &[Version], base_blocks: u64) -> Vec<Run> {
    let mut runs: Vec<Run> = Vec::with_capacity(1);
    for (block, best) in (start..).zip(best) {
        let hole = best.place == 0 || best.place == TOMBSTONE;
        let inherited = best.place == 0 && block < base_blocks;
        let version = BlockVersion { crc: best.crc, sequence: Sequence(best.sequence) };
        let continues = runs.last_mut().filter(|run| match run.what {
            RunContent::Inherited => inherited,
            RunContent::Hole => hole && !inherited,
            RunContent::Data { first, .. } => !hole && first.0 + u64::from(run.count) == best.place,
        });
        if let Some(run) = continues {
            run.count += 1;
            if let RunContent::Data { versions, .. } = &mut run.what {
                versions.push(version);
            }
            continue;
        }
        let what = match hole {
            true if inherited => RunContent::Inherited,
            true => RunContent::Hole,
            false => RunContent::Data { first: Place(best.place), versions: vec![version] },
        };
        runs.push(Run { start: block, count: 1, what });
    }
    runs
}
