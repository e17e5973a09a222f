//! The arguments of the commands about snapshots and clones.

use ballast_block::{DiskClass, NodeId, Sequence, SnapshotId, VolumeId};

use super::records::{SnapshotContent, Source};
use crate::attributes::Profile;
use crate::backups::Id;
use crate::stored::Stored;

/// See [`crate::Command::CreateSnapshot`].
#[derive(Clone, Debug, PartialEq, Eq, Stored)]
pub struct CreateSnapshot {
    #[stored(1, bytes)]
    pub volume: VolumeId,
    /// A DNS label.
    #[stored(2, string)]
    pub name: String,
    /// Drawn by the proposer. The snapshot's id derives from it and from the state's revision, so
    /// that a late repetition of the command can't give a deleted snapshot's id to other data.
    #[stored(3, bytes)]
    pub random: SnapshotId,
    /// The proposer's wall clock, milliseconds since 1970. For display only.
    #[stored(4, uint64)]
    pub created_at_ms: u64,
    /// Nodes whose replica does not count now: they are down, or it is being rebuilt. The volume's
    /// writes don't wait for their pools, so it does not matter how full those are.
    #[stored(5, uint32)]
    pub absent: Vec<NodeId>,
    /// See [`crate::requests`].
    #[stored(6, message)]
    pub request: Option<Id>,
}

/// See [`crate::Command::CloneVolume`].
#[derive(Clone, Debug, PartialEq, Eq, Stored)]
pub struct CloneVolume {
    /// Random, drawn by the proposer; unused when the clone exists.
    #[stored(1, bytes)]
    pub volume: VolumeId,
    /// A DNS label.
    #[stored(2, string)]
    pub name: String,
    /// What it is a copy of.
    #[stored(3, message)]
    pub source: Source,
    /// For the hidden snapshot of a source volume: see [`CreateSnapshot::random`].
    #[stored(4, bytes)]
    pub random: SnapshotId,
    /// Size in bytes, at least the source's; `None` = the source's.
    #[stored(5, uint64)]
    pub size_bytes: Option<u64>,
    /// 1, 3 or 5, at most the source's; `None` = the source's.
    #[stored(6, uint32)]
    pub replicas: Option<u32>,
    /// The proposer's wall clock, milliseconds since 1970. For display only.
    #[stored(7, uint64)]
    pub created_at_ms: u64,
    /// See [`crate::CreateVolume::preferred`]. Only nodes that have the source count.
    #[stored(8, uint32)]
    pub preferred: Vec<NodeId>,
    /// See [`crate::CreateVolume::absent`] and [`CreateSnapshot::absent`].
    #[stored(9, uint32)]
    pub absent: Vec<NodeId>,
    /// The class of disks that the source must have; `None` = whichever it has.
    #[stored(10, enumeration)]
    pub disks: Option<DiskClass>,
    /// The name of its wrapping key; `None` = the source's, if that has one.
    #[stored(11, string)]
    pub key: Option<String>,
    /// Its attributes and its claim. It inherits neither.
    #[stored(12, message, omit_default)]
    pub profile: Profile,
    /// See [`crate::requests`].
    #[stored(13, message)]
    pub request: Option<Id>,
}

/// See [`crate::Command::RollbackVolume`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Stored)]
pub struct RollbackVolume {
    #[stored(1, bytes)]
    pub volume: VolumeId,
    #[stored(2, bytes)]
    pub snapshot: SnapshotId,
    /// The [`crate::Rewrites::rollbacks`] that the caller saw. With it, a late repetition of the
    /// command undoes no newer write.
    #[stored(3, uint64)]
    pub seen_rollbacks: u64,
    /// For a snapshot of the present contents, see [`CreateSnapshot::random`]; `None` = take none.
    #[stored(4, bytes)]
    pub keep: Option<SnapshotId>,
    /// End the volume's leases, which otherwise prevent this.
    #[stored(5, bool)]
    pub force: bool,
    /// Leave zeroes where no replica can read the snapshot.
    #[stored(6, bool)]
    pub skip_damaged: bool,
    /// The proposer's wall clock, milliseconds since 1970. For display only.
    #[stored(7, uint64)]
    pub at_ms: u64,
}

/// See [`crate::Command::FlattenVolume`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Stored)]
pub struct FlattenVolume {
    /// The clone.
    #[stored(1, bytes)]
    pub volume: VolumeId,
    /// Leave zeroes where no replica can read the base.
    #[stored(2, bool)]
    pub skip_damaged: bool,
    /// The space that it will take on each pool at most, in bytes, as the proposer counted it.
    #[stored(3, uint64)]
    pub adds_bytes: u64,
}

/// See [`crate::Command::SnapshotsApplied`].
#[derive(Clone, Debug, PartialEq, Eq, Stored)]
pub struct SnapshotsApplied {
    #[stored(1, bytes)]
    pub volume: VolumeId,
    /// The snapshot revision that its group has applied.
    #[stored(2, uint64)]
    pub revision: u64,
    /// The snapshots that the group has, and that the cluster lists as cutting or not at all.
    #[stored(3, message)]
    pub cuts: Vec<CutReport>,
    /// Snapshots that the cluster lists and the group does not have.
    #[stored(4, bytes)]
    pub absent: Vec<SnapshotId>,
    /// Whether the group has dropped its head.
    #[stored(5, bool)]
    pub ended: bool,
    /// The proposer's wall clock, milliseconds since 1970: the time of adopted snapshots.
    #[stored(6, uint64)]
    pub at_ms: u64,
    /// What the group has rolled back and flattened; `None` below the level that allows those.
    #[stored(7, message)]
    pub rewrites: Option<RewritesApplied>,
}

/// How far a volume's group has come with rollbacks and flattening.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Stored)]
pub struct RewritesApplied {
    /// The number of its last rewrite, if that has ended; else 0.
    #[stored(1, uint64)]
    pub ended: u64,
    /// See [`crate::Rewrites::flattened`].
    #[stored(2, uint64)]
    pub flattened: Option<Sequence>,
}

/// A snapshot as its volume's group has cut it.
#[derive(Clone, Debug, PartialEq, Eq, Stored)]
pub struct CutReport {
    #[stored(1, bytes)]
    pub snapshot: SnapshotId,
    /// The volume's sequence at the cut.
    #[stored(2, uint64)]
    pub sequence: Sequence,
    /// Its size then, in bytes.
    #[stored(3, uint64)]
    pub size_bytes: u64,
    /// What it held.
    #[stored(4, message, optional)]
    pub content: SnapshotContent,
    /// Approximate bytes that it had written and not trimmed, without those of its base.
    #[stored(5, uint64)]
    pub data_bytes: u64,
    /// When it was cut, milliseconds since 1970 by its leader's wall clock, if that was noted.
    #[stored(6, uint64)]
    pub at_ms: Option<u64>,
}
