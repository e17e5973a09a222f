//! A volume's snapshots, as its own log has cut them: guarantee **point-in-time**.
//!
//! Pure, part of the replicated state. The cluster group decides which snapshots there are to be,
//! and has their names. Its decisions arrive under a revision, so a leader that has not heard of a
//! deletion can't cut that snapshot again.

use std::collections::BTreeMap;

use ballast_block::{Sequence, SnapshotId};
use ballast_raft_store::replica::SnapshotChange;
use prost::Message;

use super::bookmarks::Bookmarks;
use super::command::{SetContentV1, SetSnapshotsV1};
use super::content::Content;

/// The volume as it was when a snapshot was cut.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cut {
    /// Its sequence: 0 if it had never been written, and 1 for a clone that had written nothing.
    pub sequence: Sequence,
    /// Its size in bytes.
    pub size: u64,
    pub content: Content,
    /// When, milliseconds since 1970 by its leader's wall clock, if that was noted.
    pub at_ms: Option<u64>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Snapshots {
    revision: u64,
    snapshots: BTreeMap<SnapshotId, Cut>,
    has_ended: bool,
    bookmarks: Bookmarks,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct SnapshotsV1 {
    #[prost(uint64, tag = "1")]
    revision: u64,
    #[prost(message, repeated, tag = "2")]
    snapshots: Vec<CutV1>,
    #[prost(bool, tag = "3")]
    has_ended: bool,
    /// Since version 5 of the state.
    #[prost(message, optional, tag = "4")]
    bookmarks: Option<Bookmarks>,
}

#[derive(Clone, PartialEq, Message)]
struct CutV1 {
    #[prost(bytes = "vec", tag = "1")]
    id: Vec<u8>,
    #[prost(uint64, tag = "2")]
    sequence: u64,
    #[prost(uint64, tag = "3")]
    size: u64,
    #[prost(message, required, tag = "4")]
    content: SetContentV1,
    /// Since version 5 of the state.
    #[prost(uint64, optional, tag = "5")]
    at_ms: Option<u64>,
}

pub(crate) fn id_of(bytes: &[u8]) -> Option<SnapshotId> {
    bytes.try_into().ok().map(SnapshotId::from_bytes)
}

impl Snapshots {
    /// The cluster group's revision that these snapshots reflect; 0 = there never was a snapshot.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// Whether the volume is deleted, and only its snapshots are left.
    pub fn has_ended(&self) -> bool {
        self.has_ended
    }

    pub fn get(&self, id: SnapshotId) -> Option<&Cut> {
        self.snapshots.get(&id)
    }

    /// The sequence since which the changes of a snapshot count, also of a deleted one.
    pub fn sequence_of(&self, id: SnapshotId) -> Option<Sequence> {
        self.bookmarks.sequence_of(id.as_bytes(), self.get(id).map(|cut| cut.sequence))
    }

    /// Whether it has the times of cuts, or bookmarks.
    pub(crate) fn needs_version_5(&self) -> bool {
        self.bookmarks != Bookmarks::default() || self.iter().any(|(_, cut)| cut.at_ms.is_some())
    }

    /// All snapshots, by id.
    pub fn iter(&self) -> impl Iterator<Item = (SnapshotId, &Cut)> {
        self.snapshots.iter().map(|(&id, cut)| (id, cut))
    }

    /// Carries out a command on a volume that is as `now` says, whatever the command's revision.
    /// Returns what has changed; `None` if an id is malformed, and then nothing has.
    pub(crate) fn set(
        &mut self,
        command: &SetSnapshotsV1,
        now: &Cut,
        (rolling_back_to, is_half_written): (Option<SnapshotId>, bool),
    ) -> Option<SnapshotChange> {
        let ids = |all: &[Vec<u8>]| all.iter().map(|id| id_of(id)).collect::<Option<Vec<_>>>();
        let (mut cut, mut delete) = (ids(&command.cut)?, ids(&command.delete)?);
        self.revision = self.revision.max(command.revision);
        // After the end a snapshot would be empty, and a standby's could be of two moments.
        cut.retain(|id| !self.has_ended && !is_half_written && !self.snapshots.contains_key(id));
        if let Some(target) = rolling_back_to {
            // The cluster group asks for neither, unless a recovery has hidden the rollback.
            cut.clear();
            delete.retain(|id| *id != target || command.end);
        }
        self.snapshots.extend(cut.iter().map(|&id| (id, now.clone())));
        if let Some(bookmarks) = &command.bookmarks {
            let present = |id: &[u8]| Some(self.snapshots.get(&id_of(id)?)?.sequence);
            self.bookmarks.set(bookmarks, (&cut, &delete), present);
        }
        delete.retain(|id| self.snapshots.remove(id).is_some());
        let ends = command.end && !std::mem::replace(&mut self.has_ended, true);
        Some(SnapshotChange { cut, delete, end: ends.then_some(Sequence(now.sequence.0 + 1)) })
    }

    /// `None` if there never was a snapshot: older versions can read such a state.
    pub(crate) fn to_state(&self) -> Option<SnapshotsV1> {
        let stored = |(id, cut): (SnapshotId, &Cut)| CutV1 {
            id: id.as_bytes().into(),
            sequence: cut.sequence.0,
            size: cut.size,
            content: SetContentV1::of(&cut.content),
            at_ms: cut.at_ms,
        };
        let (revision, has_ended) = (self.revision, self.has_ended);
        let snapshots = self.iter().map(stored).collect();
        let bookmarks = Some(self.bookmarks.clone()).filter(|marks| *marks != Bookmarks::default());
        (revision > 0).then_some(SnapshotsV1 { revision, snapshots, has_ended, bookmarks })
    }

    pub(crate) fn from_state(state: &SnapshotsV1) -> Option<Self> {
        let cut = |stored: &CutV1| {
            let content = Content::from_kind(stored.content.kind, &stored.content.fs_type)?;
            let (sequence, size, at_ms) = (Sequence(stored.sequence), stored.size, stored.at_ms);
            let cut = Cut { sequence, size, content, at_ms };
            Some((id_of(&stored.id)?, cut))
        };
        let snapshots = state.snapshots.iter().map(cut).collect::<Option<_>>()?;
        let bookmarks = state.bookmarks.clone().unwrap_or_default();
        Some(Self { revision: state.revision, snapshots, has_ended: state.has_ended, bookmarks })
    }
}
