//! The feature level: what all nodes of a cluster understand, and so what may be written and sent.
//!
//! Code that writes a format unknown to older versions checks the cluster's level first
//! ([`Level::has`]); nothing else compares versions. A command of the cluster group states its own
//! level, which is checked before the command is proposed, so a command needs a [`Feature`] only if
//! other code depends on the same level. Once a version with [`Level::NEWEST`] has been released,
//! new features share the next level.
//!
//! A node serves volumes only from [`Level::OLDEST`] on. Features up to that level are listed only
//! if the cluster's state machine needs them to replay an old log.

use std::fmt;

/// A feature level. It only rises, and for all nodes at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Level(pub u32);

/// A format that may be written and sent only from some level on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Feature {
    /// The level itself, in the cluster's state and in superblocks, and cluster commands of reader
    /// version 7.
    RaisedLevel,
    /// Snapshots in the cluster's state and in a volume's log and map, and resyncs that carry them.
    History,
    /// Snapshots for users: creating them by the admin API, and their readers' leases.
    Snapshots,
    /// Volumes that read through to a snapshot, and deleted volumes that stay for their snapshots.
    Clones,
    /// Writes of a volume's own leader: rollback and flatten.
    OwnWrites,
    /// The time at which a snapshot was cut.
    CutTimes,
    /// Clones that the CSI driver makes for readers of a file system that needs its journal.
    ReplayCopies,
    /// Moves of replicas, changes of their number, and clones with more than their source.
    ReplicaChanges,
    /// Nodes that join and leave, and a cluster group that chooses its own voters.
    Roster,
    /// Maintenance, leaders that return, the planner, placement by zones, and events.
    Upkeep,
    /// Classes of disks, and pools that are slow, failing or retired.
    Disks,
    /// Replicas of a volume on shards of different numbers, and links between such shards.
    AnyPool,
    /// A cluster state that is larger than a peer frame.
    StateInParts,
    /// Traffic for which the cluster requires TLS, and revoked certificates.
    Security,
    /// Encrypted volumes, and their keys.
    Encryption,
    /// A volume's attributes, its claim and its goal, and the trash.
    Attributes,
    /// Reads by followers under a lease for readers, and more such leases.
    ManyReaders,
    /// Repositories, jobs and schedules, and volumes that are being restored.
    Backups,
    /// Groups of snapshots, and holds of writes.
    SnapshotGroups,
    /// Replicas whose log may go on beyond a damaged last header, and recovered replicas that
    /// compare their logs.
    TailDoubt,
    /// The random id of a leader's term, and histories of terms in votes and append streams.
    TermIds,
    /// The number of replicas that a pool can hold, and what follows a failed creation.
    ReplicaLimits,
    /// An administrator's consent to move a replica without its unreadable blocks.
    SkipDamaged,
    /// A first stage of every reduction of a volume's replicas, which verifies them.
    VerifiedReductions,
    /// Groups of snapshots whose leaders hold writes only until their cuts are queued.
    QueuedCuts,
    /// The id of the request that made a snapshot, a group, a clone or a restore.
    RequestIds,
    /// The identity of the administrator who took a lease for a device of their own, and leases of
    /// replay copies that end with that of the source.
    LeaseOwners,
    /// Series of backups that stay on record without their volume, or are found in a repository.
    OrphanSeries,
    /// A volume's key that its leader reports after a recovery, and clones that wait for that.
    RestoredKeys,
    /// A pool's shard number in its superblock.
    StoredShard,
    /// Snapshots that a pool keeps for its clones after their deletion, with their data keys.
    BaseHolds,
    /// The sequence that replaced each version in a map's history.
    ReplacedAt,
    /// Unreadable map pages that a checkpoint lists, so that they are read again after a restart,
    /// and maps that stay unloaded until their pages can be read.
    ShelvedPages,
    /// Pools that erase the plain data of volumes that were encrypted later.
    Erasures,
    /// The space that a restore or a standby's update needs, and its admission.
    JobSpace,
    /// What workers report of a stalled store, of damage, and of space that is to be freed later.
    JobFindings,
}

impl Feature {
    /// The lowest level that allows the feature.
    pub const fn since(self) -> Level {
        match self {
            Feature::RaisedLevel => Level(2),
            Feature::History => Level(3),
            Feature::Snapshots => Level(4),
            Feature::Clones => Level(5),
            Feature::OwnWrites
            | Feature::CutTimes
            | Feature::ReplayCopies
            | Feature::ReplicaChanges
            | Feature::Roster
            | Feature::Upkeep
            | Feature::Disks
            | Feature::AnyPool
            | Feature::StateInParts
            | Feature::Security
            | Feature::Encryption
            | Feature::Attributes
            | Feature::ManyReaders
            | Feature::Backups
            | Feature::SnapshotGroups => Level(6),
            Feature::TailDoubt
            | Feature::TermIds
            | Feature::ReplicaLimits
            | Feature::SkipDamaged
            | Feature::VerifiedReductions
            | Feature::QueuedCuts
            | Feature::RequestIds
            | Feature::LeaseOwners
            | Feature::OrphanSeries
            | Feature::RestoredKeys
            | Feature::StoredShard
            | Feature::BaseHolds
            | Feature::ShelvedPages
            | Feature::Erasures
            | Feature::JobSpace
            | Feature::JobFindings
            | Feature::ReplacedAt => Level(7),
        }
    }
}

impl Level {
    /// The level of versions that predate feature levels.
    pub const FIRST: Level = Level(1);
    /// The level of the previous release, and the lowest at which a node serves volumes. A cluster
    /// below it is migrated when it starts.
    pub const OLDEST: Level = Level(6);
    /// The highest level that this version knows.
    pub const NEWEST: Level = Level(7);

    /// Decodes a stored or received level. Versions that predate levels leave the number at 0.
    pub fn from_number(number: u32) -> Self {
        Level(number).max(Self::FIRST)
    }

    /// The reverse of [`Level::from_number`]. The first level is encoded as 0, to match what older
    /// versions write.
    pub fn number(self) -> u32 {
        if self == Self::FIRST { 0 } else { self.0 }
    }

    /// Whether a feature may be used.
    pub fn has(self, feature: Feature) -> bool {
        self >= feature.since()
    }

    /// The highest reader version of cluster commands and states that every node understands.
    pub const fn reader_version(self) -> u32 {
        self.0 + 5
    }
}

// A cluster is updated node by node from the previous release only.
const _: () = assert!(matches!(Level::NEWEST.0 - Level::OLDEST.0, 0 | 1));

impl fmt::Display for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "level {}", self.0)
    }
}
