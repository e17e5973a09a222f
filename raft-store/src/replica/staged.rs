//! What a resync has brought so far, and how far its install has got. [`super::resync`] has the
//! steps, and does the I/O.

use std::cell::{Cell, Ref, RefCell};
use std::rc::Rc;

use ballast_block::Sequence;
use bytes::Bytes;

use crate::pool::unused_maps::Owns;
use crate::replica::Hidden;
use crate::replica::core::Map;
use crate::replica::saved::ResyncV1;
use crate::replica::trims::Trims;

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

    pub fn note_trim(&self, sequence: Sequence, start: u64, end: u64) {
        self.trims.borrow_mut().note(sequence, start, end);
    }

    pub fn note_snapshot_cut(&self) {
        self.trims.borrow_mut().cut();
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
