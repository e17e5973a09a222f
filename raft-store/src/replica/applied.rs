//! How far a replica has applied its log, and the state of the layer above at that point. No I/O.

use std::cell::{Cell, RefCell, RefMut};
use std::rc::Rc;

use ballast_block::{ReplicaId, Sequence};
use bytes::Bytes;

use super::TermHistory;
use crate::types::{LogId, StoredMembership};

pub(crate) type StateSource = Rc<dyn Fn() -> Bytes>;

/// The point in the log that the map and the state of the layer above reflect.
#[derive(Default)]
pub(crate) struct Applied {
    id: Cell<Option<LogId>>,
    sequence: Cell<Sequence>,
    /// The blocks of all writes since the pool was opened.
    written: Cell<u64>,
    membership: RefCell<StoredMembership>,
    terms: RefCell<TermHistory>,
    source: RefCell<Option<StateSource>>,
    /// The state from the checkpoint or the last install; empty if the layer above gave none.
    restored: RefCell<Bytes>,
    /// Nothing was applied since `restored` was set, so `source` may not have loaded it yet.
    is_restored: Cell<bool>,
    /// See [`super::excerpts`]. `None` until the layer above has loaded `restored`.
    excerpt: RefCell<Option<Bytes>>,
}

impl Applied {
    /// Nothing is applied, and the volume begins at `sequence`.
    pub fn new(sequence: Sequence) -> Self {
        Self { sequence: Cell::new(sequence), is_restored: Cell::new(true), ..Self::default() }
    }

    pub fn id(&self) -> Option<LogId> {
        self.id.get()
    }

    pub fn sequence(&self) -> Sequence {
        self.sequence.get()
    }

    /// The blocks of all writes that were applied since the pool was opened.
    pub fn written(&self) -> u64 {
        self.written.get()
    }

    pub fn note_written(&self, blocks: u64) {
        self.written.set(self.written.get() + blocks);
    }

    pub fn membership(&self) -> StoredMembership {
        self.membership.borrow().clone()
    }

    /// The voter of the last applied membership, if it has exactly one.
    pub fn only_voter(&self) -> Option<ReplicaId> {
        let membership = self.membership.borrow();
        let mut voters = membership.voter_ids();
        voters.next().filter(|_| voters.next().is_none()).map(ReplicaId)
    }

    /// The recent terms of the committed log.
    pub fn terms(&self) -> RefMut<'_, TermHistory> {
        self.terms.borrow_mut()
    }

    /// The state of the layer above as of [`Self::id`].
    pub fn state(&self) -> Bytes {
        match (self.is_restored.get(), &*self.source.borrow()) {
            (false, Some(source)) => source(),
            _ => self.restored.borrow().clone(),
        }
    }

    /// The excerpt of [`Self::state`], or else all of it.
    pub fn excerpt(&self) -> Bytes {
        self.excerpt.borrow().clone().unwrap_or_else(|| self.state())
    }

    pub fn set_excerpt(&self, bytes: Bytes) {
        self.excerpt.replace(Some(bytes));
    }

    /// Sets what supplies the state once an entry is applied, and returns what did so far.
    pub fn replace_source(&self, source: Option<StateSource>) -> Option<StateSource> {
        self.source.replace(source)
    }

    /// Jumps to the point of a checkpoint or an install.
    pub fn restore(
        &self,
        id: Option<LogId>,
        sequence: Sequence,
        membership: StoredMembership,
        state: Bytes,
    ) {
        self.id.set(id);
        self.sequence.set(sequence);
        self.membership.replace(membership);
        self.restored.replace(state);
        self.is_restored.set(true);
        self.excerpt.replace(None);
    }

    pub fn note_membership(&self, membership: StoredMembership) {
        self.membership.replace(membership);
    }

    /// Notes that `replica` has applied the entry `id`, which may have changed the sequence.
    pub fn advance(&self, replica: ReplicaId, id: LogId, sequence: Option<Sequence>) {
        let before = self.id.replace(Some(id));
        assert!(
            before.is_none_or(|before| before.index < id.index),
            "{replica}: apply of {id} after {before:?}"
        );
        assert!(
            self.source.borrow().is_some(),
            "{replica}: apply before set_state_source: a checkpoint could not say what state \
             belongs to it"
        );
        if let Some(before) = before {
            self.terms().note_step(before, id);
        }
        self.is_restored.set(false);
        if let Some(sequence) = sequence {
            assert!(sequence >= self.sequence.get(), "sequence goes back to {sequence}");
            self.sequence.set(sequence);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::log_id;

    fn with_source() -> Applied {
        let applied = Applied::new(Sequence(0));
        applied.replace_source(Some(Rc::new(|| Bytes::from("live"))));
        applied
    }

    #[test]
    fn a_restored_state_counts_until_the_next_entry() {
        let applied = with_source();
        applied.advance(ReplicaId(1), log_id(1, 0), Some(Sequence(1)));
        let members = StoredMembership::default();
        applied.restore(Some(log_id(2, 9)), Sequence(7), members, Bytes::from("installed"));
        assert_eq!(applied.state(), "installed");
        applied.advance(ReplicaId(1), log_id(2, 10), None);
        assert_eq!((applied.state(), applied.sequence()), (Bytes::from("live"), Sequence(7)));
    }
}
