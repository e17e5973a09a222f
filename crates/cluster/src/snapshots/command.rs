//! The arguments of the commands about snapshots and clones.

use ballast_block::{DiskClass, NodeId, Sequence, SnapshotId, VolumeId};

use super::records::{SnapshotContent, Source};
use crate::attributes::Profile;
use crate::backups::Id;

/// See [`crate::Command::CreateSnapshot`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CreateSnapshot {
    pub volume: VolumeId,
    /// A DNS label.
    pub name: String,
    /// Drawn by the proposer. The snapshot's id derives from it and from the state's revision, so
    /// that a late repetition of the command can't give a deleted snapshot's id to other data.
    pub random: SnapshotId,
    /// The proposer's wall clock, milliseconds since 1970. For display only.
    pub created_at_ms: u64,
    /// Nodes whose replica does not count now: they are down, or it is being rebuilt. The volume's
    /// writes don't wait for their pools, so it does not matter how full those are.
    pub absent: Vec<NodeId>,
    /// See [`crate::requests`].
    pub request: Option<Id>,
}

/// See [`crate::Command::CloneVolume`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CloneVolume {
    /// Random, drawn by the proposer; unused when the clone exists.
    pub volume: VolumeId,
    /// A DNS label.
    pub name: String,
    /// What it is a copy of.
    pub source: Source,
    /// For the hidden snapshot of a source volume: see [`CreateSnapshot::random`].
    pub random: SnapshotId,
    /// Size in bytes, at least the source's; `None` = the source's.
    pub size_bytes: Option<u64>,
    /// 1, 3 or 5, at most the source's; `None` = the source's.
    pub replicas: Option<u32>,
    /// The proposer's wall clock, milliseconds since 1970. For display only.
    pub created_at_ms: u64,
    /// See [`crate::CreateVolume::preferred`]. Only nodes that have the source count.
    pub preferred: Vec<NodeId>,
    /// See [`crate::CreateVolume::absent`] and [`CreateSnapshot::absent`].
    pub absent: Vec<NodeId>,
    /// The class of disks that the source must have; `None` = whichever it has.
    pub disks: Option<DiskClass>,
    /// The name of its wrapping key; `None` = the source's, if that has one.
    pub key: Option<String>,
    /// Its attributes and its claim. It inherits neither.
    pub profile: Profile,
    /// See [`crate::requests`].
    pub request: Option<Id>,
}

/// See [`crate::Command::RollbackVolume`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RollbackVolume {
    pub volume: VolumeId,
    pub snapshot: SnapshotId,
    /// The [`crate::Rewrites::rollbacks`] that the caller saw. With it, a late repetition of the
    /// command undoes no newer write.
    pub seen_rollbacks: u64,
    /// For a snapshot of the present contents, see [`CreateSnapshot::random`]; `None` = take none.
    pub keep: Option<SnapshotId>,
    /// End the volume's leases, which otherwise prevent this.
    pub force: bool,
    /// Leave zeroes where no replica can read the snapshot.
    pub skip_damaged: bool,
    /// The proposer's wall clock, milliseconds since 1970. For display only.
    pub at_ms: u64,
}

/// See [`crate::Command::FlattenVolume`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FlattenVolume {
    /// The clone.
    pub volume: VolumeId,
    /// Leave zeroes where no replica can read the base.
    pub skip_damaged: bool,
    /// The space that it will take on each pool at most, in bytes, as the proposer counted it.
    pub adds_bytes: u64,
}

/// See [`crate::Command::SnapshotsApplied`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotsApplied {
    pub volume: VolumeId,
    /// The snapshot revision that its group has applied.
    pub revision: u64,
    /// The snapshots that the group has, and that the cluster lists as cutting or not at all.
    pub cuts: Vec<CutReport>,
    /// Snapshots that the cluster lists and the group does not have.
    pub absent: Vec<SnapshotId>,
    /// Whether the group has dropped its head.
    pub ended: bool,
    /// The proposer's wall clock, milliseconds since 1970: the time of adopted snapshots.
    pub at_ms: u64,
    /// What the group has rolled back and flattened; `None` below the level that allows those.
    pub rewrites: Option<RewritesApplied>,
}

/// How far a volume's group has come with rollbacks and flattening.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RewritesApplied {
    /// The number of its last rewrite, if that has ended; else 0.
    pub ended: u64,
    /// See [`crate::Rewrites::flattened`].
    pub flattened: Option<Sequence>,
}

/// A snapshot as its volume's group has cut it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CutReport {
    pub snapshot: SnapshotId,
    /// The volume's sequence at the cut.
    pub sequence: Sequence,
    /// Its size then, in bytes.
    pub size_bytes: u64,
    /// What it held.
    pub content: SnapshotContent,
    /// Approximate bytes that it had written and not trimmed, without those of its base.
    pub data_bytes: u64,
    /// When it was cut, milliseconds since 1970 by its leader's wall clock, if that was noted.
    pub at_ms: Option<u64>,
}
