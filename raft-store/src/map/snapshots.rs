//! Branches and snapshots of a volume, and dropping all or part of a map.
//!
//! No layer above creates snapshots or clones yet. The map's keys, pages and liveness rules already
//! support them; the commands for them belong to the layers above.

use ballast_block::{BranchId, Sequence};

use super::ExtentMap;
use super::state::range_of;
use super::types::{FreedSink, MapError, PageIo, PageSubject};

impl<I: PageIo + FreedSink + 'static> ExtentMap<I> {
    /// Keeps the view of `branch` at `sequence`, which must be its newest, until the snapshot is
    /// deleted. Every later root records the snapshot.
    pub fn add_snapshot(&self, branch: BranchId, sequence: Sequence) {
        self.state.borrow_mut().branches.add_snapshot(branch.0, sequence.0);
    }

    /// Deletes a snapshot and returns whether it existed. The next merge frees its space.
    pub fn remove_snapshot(&self, branch: BranchId, sequence: Sequence) -> bool {
        let state = &mut *self.state.borrow_mut();
        let was = state.branches.remove_snapshot(branch.0, sequence.0);
        if was {
            state.look_for_dead();
        }
        was
    }

    /// Creates a writable branch that starts as `parent` at `sequence`, which must be pinned or its
    /// newest. The branch is a clone or, with [`Self::retire_branch`] of the old head, a rollback.
    pub fn fork(&self, parent: BranchId, sequence: Sequence) -> BranchId {
        BranchId(self.state.borrow_mut().branches.fork(parent.0, sequence.0))
    }

    /// Marks `branch` as no longer written or read at its newest state. Only its snapshots and
    /// forks still keep its versions alive; the next merge frees the rest.
    pub fn retire_branch(&self, branch: BranchId) {
        let state = &mut *self.state.borrow_mut();
        state.branches.retire(branch.0);
        state.look_for_dead();
    }

    /// Declares that every replica of the volume has all changes up to `sequence`. Tombstones up to
    /// it are then kept only where they hide a version, and diffs from an older sequence are
    /// refused.
    pub fn forget_tombstones(&self, sequence: Sequence) {
        let state = &mut *self.state.borrow_mut();
        state.floor = state.floor.max(sequence.0);
    }

    /// Drops the mapping of the 256 blocks from `first` on, because one of their pages is
    /// unreadable. They are unmapped until rewritten, and the map no longer knows which payload was
    /// theirs.
    pub fn lose(&self, first: u64) {
        let uncached = self.state.borrow_mut().lose(range_of(first));
        self.cache.subtract(uncached);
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
            state.branches.let_go();
            state.look_for_dead();
        }
        let mut problem = Ok(());
        while let Err(error) = self.merge(0).await {
            let (MapError::DamagedPage { what, .. } | MapError::ReadPage { what, .. }) = error
            else {
                return Err(error);
            };
            let PageSubject::Blocks(first) = what else { return Err(error) };
            let uncached = self.state.borrow_mut().forget(range_of(first));
            self.cache.subtract(uncached);
            problem = problem.and(Err(error));
        }
        let pages = self.state.borrow_mut().give_up_pages();
        pages.into_iter().for_each(|at| self.io.page_freed(at));
        problem
    }
}
