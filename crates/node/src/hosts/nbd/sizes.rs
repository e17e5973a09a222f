//! Volume sizes that this node has reported to its clients.
//!
//! A volume's group may commit a new size before this node's cluster state shows it. A client that
//! receives the new size assumes it on all its connections to this node, so their sessions must
//! accept it too. Never decides whether a write is inside the volume: the volume's group does.

use std::cell::RefCell;
use std::collections::BTreeMap;

use ballast_block::GroupId;

/// The reported sizes that are ahead of this node's cluster state. Almost always empty.
#[derive(Default)]
pub(crate) struct SizesTold(RefCell<BTreeMap<GroupId, u64>>);

impl SizesTold {
    /// Records that a client was sent `size`, in bytes. `known` returns a volume's size in the
    /// cluster state. Drops the entries that the state has caught up with, and those of deleted
    /// volumes.
    pub(crate) fn tell(
        &self,
        group_id: GroupId,
        size: u64,
        known: impl Fn(GroupId) -> Option<u64>,
    ) {
        let mut told = self.0.borrow_mut();
        let is_news = |group_id, size| known(group_id).is_some_and(|known| known < size);
        told.retain(|&group_id, size| is_news(group_id, *size));
        if is_news(group_id, size) {
            let largest = told.entry(group_id).or_insert(size);
            *largest = size.max(*largest);
        }
    }

    /// The largest size recorded for a volume; 0 if none.
    pub(crate) fn of(&self, group_id: GroupId) -> u64 {
        self.0.borrow().get(&group_id).copied().unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reported_size_is_kept_until_the_cluster_state_catches_up() {
        let (grown, other) = (GroupId(1), GroupId(2));
        let told = SizesTold::default();
        let known = |group_id| (group_id == grown).then_some(10);
        told.tell(grown, 10, known);
        assert_eq!(told.of(grown), 0, "that is known");
        told.tell(grown, 30, known);
        told.tell(grown, 20, known);
        assert_eq!((told.of(grown), told.of(other)), (30, 0));
        told.tell(other, 50, known);
        assert_eq!((told.of(grown), told.of(other)), (30, 0), "there is no such volume");
        told.tell(grown, 20, |_| Some(30));
        assert_eq!(told.of(grown), 0, "caught up");
        assert!(told.0.borrow().is_empty());
    }
}
