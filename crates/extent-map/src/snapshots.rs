//! Snapshots of a volume, and dropping all or part of a map.

use ballast_block::Sequence;

use crate::ExtentMap;
use crate::charges::Charges;
use crate::root::Root;
use crate::state::range_of;
use crate::types::{FreedSink, MapError, PageIo, PageSubject};

/// The sequences of the snapshots in a root; none if it is damaged.
pub fn snapshots_in(root: &[u8]) -> Vec<Sequence> {
    let sequences = |root: Root| root.holds.snapshots().map(Sequence).collect();
    Root::decode(root).map_or_default(sequences)
}

impl<I: PageIo + FreedSink + 'static> ExtentMap<I> {
    /// Keeps what the map shows at `sequence` until the snapshot is deleted. The map must not have
    /// merged a version of a higher sequence yet. Every later root records the snapshot.
    pub fn add_snapshot(&self, sequence: Sequence) {
        let state = &mut *self.state.borrow_mut();
        state.holds.add_snapshot(sequence.0);
        state.charges.add_snapshot(sequence.0, 0);
    }

    /// Deletes a snapshot and returns whether it existed. [`Self::prune`] frees its space.
    pub fn remove_snapshot(&self, sequence: Sequence) -> bool {
        let state = &mut *self.state.borrow_mut();
        let was = state.holds.remove_snapshot(sequence.0);
        if was {
            state.hold_dropped(sequence.0);
            state.charges.remove_snapshot(sequence.0);
        }
        was
    }

    pub fn has_snapshots(&self) -> bool {
        self.state.borrow().holds.has_snapshots()
    }

    pub fn has_snapshot(&self, sequence: Sequence) -> bool {
        self.state.borrow().holds.is_snapshot(sequence.0)
    }

    /// The sequences of the snapshots, ascending.
    pub fn snapshots(&self) -> Vec<Sequence> {
        self.state.borrow().holds.snapshots().map(Sequence).collect()
    }

    /// Whether a snapshot shows the newest version of a block, given that it was written at
    /// `sequence`.
    pub fn is_held(&self, sequence: Sequence) -> bool {
        self.state.borrow().holds.has_snapshot_in(sequence.0, u64::MAX)
    }

    /// The merged blocks that the snapshot at `sequence` needs, and no newer one nor the head.
    pub fn charged_to(&self, sequence: Sequence) -> u64 {
        self.state.borrow().charges.of(sequence.0)
    }

    /// The merged blocks that only snapshots need.
    pub fn history_blocks(&self) -> u64 {
        self.state.borrow().charges.sum()
    }

    /// Whether the MiB of `block` has a page or a change. If not, it was never written.
    pub fn may_have_versions(&self, block: u64) -> bool {
        let range = range_of(block);
        self.state.borrow().directory.next_present(range, range + 1).is_some()
    }

    /// Declares that every replica of the volume has all changes up to `sequence`. Tombstones up to
    /// it are then kept only where they hide a version, and diffs from an older sequence are
    /// refused.
    ///
    /// Lists of changed blocks need all tombstones after the oldest bookmark.
    pub fn expire_tombstones(&self, sequence: Sequence) {
        let state = &mut *self.state.borrow_mut();
        state.floor = state.floor.max(sequence.0);
    }

    /// Destroys the map of a dropped or replaced replica: reports all its places and pages as
    /// freed. The map must not be used afterwards or be part of a later checkpoint.
    ///
    /// # Errors
    /// The first [`MapError`], when pages can't be read. The places of those ranges are not
    /// reported; all other places and all pages are.
    ///
    /// # Panics
    /// Between [`Self::freeze`] and the end of [`Self::write_frozen`]: a bug of the caller.
    pub async fn wipe(&self) -> Result<(), MapError> {
        {
            let state = &mut *self.state.borrow_mut();
            assert!(!state.freezing, "a frozen map is being written");
            state.pins.clear();
            state.holds.release_all();
            state.charges = Charges::default();
            state.prune_everything();
        }
        let mut problem = Ok(());
        while let Err(error) = self.settle().await {
            let (MapError::DamagedPage { what, .. } | MapError::ReadPage { what, .. }) = error
            else {
                return Err(error);
            };
            let PageSubject::Blocks(first) = what else { return Err(error) };
            let uncached = self.state.borrow_mut().drop_range(range_of(first));
            self.cache.subtract(uncached);
            problem = problem.and(Err(error));
        }
        self.release_pages();
        problem
    }
}
