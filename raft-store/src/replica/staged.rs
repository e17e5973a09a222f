//! What a resync has brought so far, and how far its install has got. [`super::resync`] has the
//! steps, and does the I/O.

use std::cell::{Cell, Ref, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use ballast_block::Sequence;
use bytes::Bytes;

use crate::pool::unused_maps::Owns;
use crate::replica::Hidden;
use crate::replica::core::Map;
use crate::replica::saved::ResyncV1;

/// All changes have moved into the replica's map.
pub(super) const ALL: u64 = u64::MAX;

/// A resync's changes.
pub(crate) struct ResyncState {
    pub id: u64,
    pub since: Sequence,
    pub from_empty: bool,
    /// How many times the replica's map had lost blocks when the resync began.
    pub losses: u64,
    pub map: Rc<Map>,
    in_place: Cell<Option<Sequence>>,
    trims: RefCell<Trims>,
    hidden: RefCell<Hidden>,
    is_damaged: Cell<bool>,
    is_installed: Cell<bool>,
    moved: Cell<u64>,
    /// The checkpoint did not say how far the changes had moved.
    moved_is_unknown: bool,
}

impl ResyncState {
    /// A resync without changes so far. `map` is empty.
    pub fn new(id: u64, since: Sequence, from_empty: bool, losses: u64, map: Map) -> Self {
        Self {
            id,
            since,
            from_empty,
            losses,
            map: Rc::new(map),
            in_place: Cell::new(None),
            trims: RefCell::default(),
            hidden: RefCell::default(),
            is_damaged: Cell::new(false),
            is_installed: Cell::new(false),
            moved: Cell::new(0),
            moved_is_unknown: false,
        }
    }

    /// The resync that a checkpoint kept. No more changes arrive, so it is not in place.
    pub fn recall(saved: &ResyncV1, map: Map) -> Self {
        Self {
            hidden: RefCell::new(Hidden::decode(&saved.hidden)),
            is_installed: Cell::new(saved.installed),
            moved: Cell::new(saved.moved.unwrap_or(0)),
            moved_is_unknown: saved.installed && saved.moved.is_none(),
            ..Self::new(saved.id, Sequence(saved.since), saved.from_empty, 0, map)
        }
    }

    /// What a checkpoint keeps, but for the map.
    pub fn saved(&self) -> ResyncV1 {
        ResyncV1 {
            id: self.id,
            since: self.since.0,
            installed: self.is_installed(),
            map: Bytes::new(),
            from_empty: self.from_empty,
            hidden: self.hidden().encode(),
            moved: Some(self.moved()),
        }
    }

    /// For a resync in place, the highest sequence allowed. Changes then go straight into the
    /// replica's map, and `map` stays empty.
    pub fn in_place(&self) -> Option<Sequence> {
        self.in_place.get()
    }

    pub fn allow_in_place(&self, upto: Sequence) {
        self.in_place.set(Some(upto));
    }

    /// The trims applied from the log since a resync in place began.
    pub fn trims(&self) -> Ref<'_, Trims> {
        self.trims.borrow()
    }

    /// Records a trim of blocks `start..end`. `sequence` must rise from call to call.
    pub fn note_trim(&self, sequence: Sequence, start: u64, end: u64) {
        self.trims.borrow_mut().since_cut.note(sequence, start, end);
    }

    pub fn note_snapshot_cut(&self) {
        let trims = &mut *self.trims.borrow_mut();
        if !trims.since_cut.0.is_empty() {
            trims.before_cuts.push(std::mem::take(&mut trims.since_cut));
        }
    }

    /// What the sender's long trims have hidden of the base. The install adds it to the replica's.
    pub fn hidden(&self) -> Ref<'_, Hidden> {
        self.hidden.borrow()
    }

    pub fn hide_all(&self, hidden: &Hidden) {
        self.hidden.borrow_mut().add_all(hidden);
    }

    /// Whether a page of `map` can't be read, so that the changes are not complete.
    pub fn is_damaged(&self) -> bool {
        self.is_damaged.get()
    }

    pub fn note_damaged(&self) {
        self.is_damaged.set(true);
    }

    pub fn is_installed(&self) -> bool {
        self.is_installed.get()
    }

    pub fn note_installed(&self) {
        self.is_installed.set(true);
    }

    /// Changes below this block have moved into the replica's map. From then on, only that map
    /// tracks where the cleaner moves them.
    pub fn moved(&self) -> u64 {
        self.moved.get()
    }

    pub fn note_moved(&self, below: u64) {
        self.moved.set(below);
    }

    /// The blocks that `map` frees if the resync is abandoned now. After an install, the replica's
    /// map owns those that have moved, and the cleaner may have relocated them. If both maps freed
    /// them, the second could free reused space.
    pub fn owns(&self) -> Owns {
        match self.moved() {
            _ if self.moved_is_unknown => Owns::Nothing,
            0 => Owns::All,
            ALL => Owns::Nothing,
            block => Owns::From(block),
        }
    }

    /// Whether abandoning the resync may leave blocks that no map frees.
    pub fn may_leak(&self) -> bool {
        self.is_damaged() || self.moved_is_unknown
    }
}

/// The trims since a resync in place began. Trimming an unmapped block leaves no trace in the map,
/// so the resync could otherwise resurrect older data.
#[derive(Debug, Default)]
pub(crate) struct Trims {
    /// One for each snapshot that was cut meanwhile, which must not see a later trim in place of
    /// the one before it.
    before_cuts: Vec<NewestTrims>,
    since_cut: NewestTrims,
}

impl Trims {
    /// The trims later than `sequence` within `start..end` that the head or a snapshot may show:
    /// each with its blocks.
    pub fn after(&self, sequence: Sequence, start: u64, end: u64) -> Vec<(Sequence, u64, u64)> {
        let all = self.before_cuts.iter().chain([&self.since_cut]);
        all.flat_map(|trims| trims.after(sequence, start, end)).collect()
    }
}

/// The newest trim of each block.
#[derive(Debug, Default)]
struct NewestTrims(BTreeMap<u64, Sequence>);

impl NewestTrims {
    fn note(&mut self, sequence: Sequence, start: u64, end: u64) {
        let behind = self.at(end);
        let within = self.0.range(start..=end);
        let within: Vec<_> = within.map(|(&key, _)| key).collect();
        within.iter().for_each(|key| _ = self.0.remove(key));
        self.0.insert(start, sequence);
        self.0.insert(end, behind);
    }

    fn at(&self, block: u64) -> Sequence {
        let before = self.0.range(..=block).next_back();
        before.map_or(Sequence(0), |(_, &sequence)| sequence)
    }

    fn after(&self, sequence: Sequence, start: u64, end: u64) -> Vec<(Sequence, u64, u64)> {
        let borders = self.0.range(start + 1..end).map(|(&key, _)| key);
        let starts = std::iter::once(start).chain(borders.clone());
        let ends = borders.chain([end]);
        let stretches = starts.zip(ends).map(|(from, to)| (self.at(from), from, to));
        stretches.filter(|(trimmed, ..)| *trimmed > sequence).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BLOCKS: u64 = 12;

    #[test]
    fn the_newest_trim_of_each_block_is_known() {
        let mut state = 5_u64;
        let mut below = |end: u64| {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            (state >> 33) % end
        };
        for _ in 0..300 {
            let (mut trims, mut newest) = (Trims::default(), [0; BLOCKS as usize]);
            for sequence in 1..=below(8) {
                let start = below(BLOCKS);
                let end = start + 1 + below(BLOCKS - start);
                trims.since_cut.note(Sequence(sequence), start, end);
                newest[start as usize..end as usize].fill(sequence);
            }
            let since = below(8);
            let start = below(BLOCKS);
            let end = start + 1 + below(BLOCKS - start);
            let mut told = [0; BLOCKS as usize];
            for (sequence, from, to) in trims.after(Sequence(since), start, end) {
                told[from as usize..to as usize].fill(sequence.0);
            }
            for block in 0..BLOCKS {
                let known = newest[block as usize];
                let wanted = (start..end).contains(&block) && known > since;
                assert_eq!(told[block as usize], if wanted { known } else { 0 }, "{trims:?}");
            }
        }
    }
}
