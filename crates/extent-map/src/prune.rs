//! Pruning: frees the versions that died with a snapshot or pin, and merges wide trims, a few
//! ranges at a time.
//!
//! Dropping a snapshot or pin only notes which ends may have died ([`crate::label`]). A pass over
//! the directory then merges the ranges that have a chunk with such a label. Deletions during a
//! pass wait for the next one, so that many share it.

use crate::label::Labels;
use crate::merge::Prune;
use crate::state::State;
use crate::types::{FreedSink, MapError, PageIo};
use crate::{ExtentMap, turn};

/// Ranges whose labels are compared before other tasks get their turn: some 100 microseconds.
const RANGES_PER_TURN: usize = 1024;

enum Found {
    /// This range must be merged, in this pass.
    Range(u32, u64),
    /// Nothing among the ranges that it has looked at so far.
    NothingYet,
    Nothing,
}

impl State {
    fn next_unpruned(&mut self) -> Found {
        if self.unpruned.is_empty() {
            return Found::Nothing;
        }
        if self.unpruned.sought.is_empty() {
            self.unpruned.sought = std::mem::take(&mut self.unpruned.waiting);
            self.unpruned.next = 0;
            self.unpruned.pass += 1;
        }
        for _ in 0..RANGES_PER_TURN {
            // In a map that is being wiped, head pages hold dead versions too.
            let range = match self.holds.has_head() {
                true => self.history.range(self.unpruned.next..).next().copied(),
                false => self.directory.next_present(self.unpruned.next, u32::MAX),
            };
            let Some(range) = range else {
                self.unpruned.sought = Labels::default();
                break;
            };
            let pages = self.directory.range(range).expect("it is present");
            let is_sought = |label| self.unpruned.sought.overlaps(label);
            if !self.holds.has_head() || pages.labels().any(is_sought) {
                return Found::Range(range, self.unpruned.pass);
            }
            self.unpruned.next = range + 1;
        }
        Found::NothingYet
    }
}

impl<I: PageIo + FreedSink + 'static> ExtentMap<I> {
    pub fn needs_pruning(&self) -> bool {
        let unpruned = &self.state.borrow().unpruned;
        !unpruned.is_empty() || !unpruned.changed.is_empty() || self.has_wide_trim()
    }

    /// Has [`Self::prune`] merge the changes that exist now, which frees what they have replaced.
    /// Unlike a merge of everything, that comes to an end while writes go on.
    pub fn prune_changes(&self) {
        let mut state = self.state.borrow_mut();
        state.unpruned.changed = state.changed().into_iter().map(|(range, _)| range).collect();
    }

    /// Works on wide trims and on what dropped snapshots and pins have left. Stops after `ranges`
    /// ranges, or once the pages that it has made dirty reach `dirty_bytes`.
    ///
    /// # Errors
    /// [`MapError`]. The range stays unpruned.
    pub async fn prune(&self, ranges: usize, dirty_bytes: usize) -> Result<(), MapError> {
        let most = self.dirty_bytes().saturating_add(dirty_bytes);
        for _ in 0..ranges {
            let has_worked =
                self.trim_next().await? || self.merge_next().await? || self.prune_next().await?;
            if !has_worked || self.dirty_bytes() >= most {
                break;
            }
        }
        Ok(())
    }

    /// Merges the changes of some ranges, within the limits of [`Self::prune`].
    pub async fn merge_step(&self, ranges: usize, dirty_bytes: usize) -> Result<(), MapError> {
        let most = self.dirty_bytes().saturating_add(dirty_bytes);
        for _ in 0..ranges {
            let fullest = self.state.borrow_mut().fullest();
            let Some(range) = fullest.filter(|_| self.dirty_bytes() < most) else { break };
            self.merge_range(range, Prune::Changed).await?;
        }
        Ok(())
    }

    /// Whether [`Self::merge`] leaves a wide trim to [`Self::prune`].
    pub fn has_wide_trim(&self) -> bool {
        let state = self.state.borrow();
        state.holds.has_snapshots() && !state.wide.is_empty()
    }

    /// Merges and prunes everything. All accounting is exact afterwards (the quiet point).
    pub async fn settle(&self) -> Result<(), MapError> {
        self.merge(0).await?;
        self.prune(usize::MAX, usize::MAX).await
    }

    /// Merges the oldest wide trim into its next range. Returns whether there was one.
    pub(crate) async fn trim_next(&self) -> Result<bool, MapError> {
        let next = self.state.borrow_mut().next_wide();
        let Some((id, range)) = next else { return Ok(false) };
        self.merge_range(range, Prune::Changed).await?;
        self.state.borrow_mut().wide_reached(id, range);
        Ok(true)
    }

    async fn merge_next(&self) -> Result<bool, MapError> {
        let Some(range) = self.state.borrow().unpruned.changed.last().copied() else {
            return Ok(false);
        };
        self.merge_range(range, Prune::Changed).await?;
        self.state.borrow_mut().unpruned.changed.pop_if(|last| *last == range);
        Ok(true)
    }

    async fn prune_next(&self) -> Result<bool, MapError> {
        let found = self.state.borrow_mut().next_unpruned();
        match found {
            Found::Nothing => return Ok(false),
            Found::NothingYet => turn().await,
            Found::Range(range, pass) => {
                self.merge_range(range, Prune::All).await?;
                let unpruned = &mut self.state.borrow_mut().unpruned;
                if unpruned.pass == pass {
                    unpruned.next = unpruned.next.max(range + 1);
                }
            }
        }
        Ok(true)
    }
}
