//! The sequences of deleted snapshots, so that the changes since one of them can still be listed.
//!
//! Pure, part of the replicated state. Callers name snapshots, never sequences: a recovery can take
//! the volume back in time, and sequences are then given out again. A bookmark in the volume's own
//! log is lost together with the writes before it (hazard **missed-change**).

use ballast_block::{Sequence, SnapshotId};
use prost::Message;

/// Bookmarks of snapshots that users have deleted. A backup program needs only its last one.
const BOOKMARKS_MAX: usize = 32;

#[derive(Clone, PartialEq, Message)]
pub struct SetBookmarksV1 {
    /// The ids of those deleted snapshots that users have made.
    #[prost(bytes = "vec", repeated, tag = "1")]
    of_users: Vec<Vec<u8>>,
    /// The ids that backups build on. They stay until a command leaves them out.
    #[prost(bytes = "vec", repeated, tag = "2")]
    of_backups: Vec<Vec<u8>>,
    /// A recovery may have lost an earlier cut under the same id, of other data.
    #[prost(bool, tag = "3")]
    may_cut_again: bool,
}

impl SetBookmarksV1 {
    pub fn new(of_users: &[SnapshotId], of_backups: &[SnapshotId], may_cut_again: bool) -> Self {
        let bytes = |ids: &[SnapshotId]| ids.iter().map(|id| id.as_bytes().into()).collect();
        Self { of_users: bytes(of_users), of_backups: bytes(of_backups), may_cut_again }
    }
}

/// The bookmarks, as they are stored in the volume's state.
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct Bookmarks {
    /// In the order of their deletion.
    #[prost(message, repeated, tag = "1")]
    of_users: Vec<Bookmark>,
    #[prost(message, repeated, tag = "2")]
    of_backups: Vec<Bookmark>,
    /// Snapshots whose id may stand for other data, too. No changes are listed since them.
    #[prost(bytes = "vec", repeated, tag = "3")]
    cut_again: Vec<Vec<u8>>,
}

#[derive(Clone, PartialEq, Eq, Message)]
struct Bookmark {
    #[prost(bytes = "vec", tag = "1")]
    snapshot: Vec<u8>,
    #[prost(uint64, tag = "2")]
    sequence: u64,
}

impl Bookmarks {
    /// The sequence of a snapshot that is deleted, or else was cut at `present`.
    pub(crate) fn sequence_of(&self, id: &[u8], present: Option<Sequence>) -> Option<Sequence> {
        let marked = self.of_backups.iter().chain(&self.of_users).find(|mark| mark.snapshot == id);
        let known = present.or(marked.map(|mark| Sequence(mark.sequence)));
        known.filter(|_| !self.cut_again.iter().any(|again| again == id))
    }

    /// Call it between an entry's cuts and its deletions. `present` gives a snapshot's sequence.
    pub(crate) fn set(
        &mut self,
        command: &SetBookmarksV1,
        (cut, delete): (&[SnapshotId], &[SnapshotId]),
        present: impl Fn(&[u8]) -> Option<Sequence>,
    ) {
        if command.may_cut_again {
            self.cut_again.extend(cut.iter().map(|id| id.as_bytes().to_vec()));
        }
        let is_deleted =
            |id: &Vec<u8>| delete.iter().any(|deleted| deleted.as_bytes()[..] == id[..]);
        let mark = |id: &Vec<u8>| {
            let sequence = self.sequence_of(id, present(id))?.0;
            Some(Bookmark { snapshot: id.clone(), sequence })
        };
        let of_users = command.of_users.iter().filter(|id| is_deleted(id) && present(id).is_some());
        let mut of_users = Vec::from_iter(of_users.filter_map(mark));
        of_users.sort_by_key(|mark| mark.sequence);
        self.of_backups = command.of_backups.iter().filter_map(mark).collect();
        self.of_users.append(&mut of_users);
        self.of_users.drain(..self.of_users.len().saturating_sub(BOOKMARKS_MAX));
        self.cut_again.retain(|id| !is_deleted(id));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(number: u8) -> SnapshotId {
        SnapshotId::from_bytes([number; 16])
    }

    /// Cuts and deletes a snapshot whose sequence is its number.
    fn pass(bookmarks: &mut Bookmarks, number: u8, command: &SetBookmarksV1) {
        let present = |id: &[u8]| (id[0] == number).then_some(Sequence(number.into()));
        bookmarks.set(command, (&[id(number)], &[id(number)]), present);
    }

    fn known(bookmarks: &Bookmarks) -> Vec<u8> {
        (0..100)
            .filter(|number| bookmarks.sequence_of(id(*number).as_bytes(), None).is_some())
            .collect()
    }

    #[test]
    fn a_backups_bookmark_outlives_any_number_of_others() {
        let mut bookmarks = Bookmarks::default();
        pass(&mut bookmarks, 1, &SetBookmarksV1::new(&[], &[id(1)], false));
        for number in 2..50 {
            pass(&mut bookmarks, number, &SetBookmarksV1::new(&[id(number)], &[id(1)], false));
        }
        assert_eq!(known(&bookmarks), Vec::from_iter([1].into_iter().chain(18..50)));
        pass(&mut bookmarks, 50, &SetBookmarksV1::new(&[], &[id(50)], false));
        assert_eq!(known(&bookmarks), Vec::from_iter(18..51), "and takes no user's place");
    }

    #[test]
    fn a_snapshot_that_may_have_been_cut_twice_leaves_none() {
        let mut bookmarks = Bookmarks::default();
        pass(&mut bookmarks, 1, &SetBookmarksV1::new(&[id(1)], &[id(1)], true));
        assert_eq!(bookmarks, Bookmarks::default());
    }
}
