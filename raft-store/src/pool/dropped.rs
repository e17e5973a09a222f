//! The ids of the replicas that a pool has dropped, which it never creates again (hazard
//! **resurrection**).

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;

use ballast_block::ReplicaId;

use crate::limits::DROPPED_IDS_MAX;

#[derive(Default)]
pub(crate) struct DroppedIds {
    listed: RefCell<BTreeSet<ReplicaId>>,
    /// All ids below this one count as dropped.
    floor: Cell<ReplicaId>,
}

impl DroppedIds {
    pub fn add(&self, id: ReplicaId) {
        self.listed.borrow_mut().insert(id);
    }

    pub fn contains(&self, id: ReplicaId) -> bool {
        id < self.floor.get() || self.listed.borrow().contains(&id)
    }

    pub fn listed(&self) -> Vec<ReplicaId> {
        self.listed.borrow().iter().copied().collect()
    }

    pub fn floor(&self) -> ReplicaId {
        self.floor.get()
    }

    pub fn raise_floor(&self, to: ReplicaId) {
        self.floor.set(self.floor.get().max(to));
    }

    /// Replaces the oldest ids by the floor. The cluster gives ids out in rising order, so a
    /// replica that is still to be created is not older than thousands that were dropped.
    pub fn shorten(&self) {
        let mut listed = self.listed.borrow_mut();
        while listed.len() > DROPPED_IDS_MAX {
            let oldest = listed.pop_first().expect("there are many");
            self.raise_floor(ReplicaId(oldest.0 + 1));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_ids_leave_the_list_and_stay_refused() {
        let (dropped, end) = (DroppedIds::default(), 4 * DROPPED_IDS_MAX as u64);
        let ids = || (0..end).step_by(2).map(ReplicaId);
        ids().for_each(|id| dropped.add(id));
        dropped.shorten();
        assert_eq!(dropped.listed().len(), DROPPED_IDS_MAX);
        assert!(ids().all(|id| dropped.contains(id)));
        assert!(!dropped.contains(ReplicaId(end / 2 + 1)), "it is newer than the oldest listed");
    }
}
