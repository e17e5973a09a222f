//! Snapshots and the ancestries of clones, as plain types.

use ballast_block::{Epoch, Sequence, SnapshotId, VolumeId};

use super::codec::encoded_bytes;
use crate::backups::Id;
use crate::shared_map::SharedMap;

/// A snapshot. Its data belongs to its volume's group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Snapshot {
    /// Its id. Never used again.
    pub id: SnapshotId,
    /// The volume that it was taken of, which may be headless.
    pub volume: VolumeId,
    /// Its name: unique among the listed snapshots of the cluster. Empty for a hidden one.
    pub name: String,
    /// Its lifecycle phase.
    pub phase: SnapshotPhase,
    /// Whether users see it.
    pub listing: Listing,
    /// When it was cut, milliseconds since 1970 by the wall clock of its volume's leader. Until
    /// then, and below the level of cut times, when it was asked for. In a listed group, the
    /// group's time.
    pub created_at_ms: u64,
    /// The volume's size at the cut, in bytes. Until then, its size when the snapshot was asked
    /// for.
    pub size_bytes: u64,
    /// The volume's sequence at the cut. This and the next two fields are set once it is ready.
    pub sequence: Sequence,
    /// What the volume held.
    pub content: SnapshotContent,
    /// Approximate bytes that were written and not trimmed, those of the volume's base included.
    pub data_bytes: u64,
    /// The volumes that rest on it or wait for its cut. Derived from their ancestries.
    pub clones: u32,
    /// The open jobs that read it. Derived from those.
    pub jobs: u32,
    /// The schedule that made it, and deletes it in time; else empty.
    pub schedule: String,
    /// The group that it was cut with, until it is deleted. It is hidden while that is pending.
    pub group: Option<Id>,
    /// Its readers' leases, sorted by host.
    pub leases: Vec<SnapshotLease>,
    /// The volume's snapshot revision that asked for its cut or, once it is being deleted, for its
    /// removal.
    pub revision: u64,
    /// The state's revision after the last release of a lease of it; 0 = there was none.
    pub released_at: u64,
    /// The request that made it, if that had an id.
    pub request: Option<Id>,
}

impl Snapshot {
    /// Whether users see it.
    pub fn is_listed(&self) -> bool {
        self.listing == Listing::Listed
    }

    /// Whether a user, a clone, a job or a pending group needs it.
    pub(crate) fn is_needed(&self) -> bool {
        self.is_listed() || self.clones > 0 || self.jobs > 0 || self.group.is_some()
    }

    /// Whether hosts may read it.
    pub fn is_readable(&self) -> bool {
        self.is_listed() && self.phase == SnapshotPhase::Ready
    }

    /// The lease of a host.
    pub fn lease(&self, host: &str) -> Option<&SnapshotLease> {
        self.leases.iter().find(|lease| lease.host == host)
    }

    /// The lease with that epoch.
    pub fn lease_of_epoch(&self, epoch: Epoch) -> Option<&SnapshotLease> {
        self.leases.iter().find(|lease| lease.epoch == epoch)
    }

    fn is_open(&self) -> bool {
        matches!(self.phase, SnapshotPhase::Cutting | SnapshotPhase::Deleting)
    }
}

/// A snapshot's lifecycle phase.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SnapshotPhase {
    /// Asked for; its volume's group has not reported the cut yet.
    Cutting,
    /// It is cut, and never changes.
    Ready,
    /// Nothing needs it; its volume's group has not reported its removal yet.
    Deleting,
    /// After a recovery its volume's group does not have it. It can only be deleted.
    Lost,
}

/// Whether users see a snapshot. One that they don't see stays only while it is needed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Listing {
    /// It has a name, and stays until it is deleted.
    Listed,
    /// It was taken to clone a volume or to back it up, or its group is pending.
    Hidden,
    /// Its user has deleted it, and its name is free.
    Deleted,
}

/// What a volume held when a snapshot was cut. A clone begins with the same record.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum SnapshotContent {
    /// No use had been declared.
    #[default]
    Blank,
    /// A file system of this type.
    Filesystem(String),
    /// Data of another kind, or a file system that was not finished.
    Raw,
}

/// A host's right to read a snapshot. It keeps the snapshot from being deleted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotLease {
    pub host: String,
    /// Unique in the cluster for ever, also among the leases of volumes.
    pub epoch: Epoch,
    /// When it was requested, milliseconds since 1970 by the proposer's wall clock.
    pub acquired_at_ms: u64,
}

/// The snapshots of one volume, in every phase and listing. Copies share them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Snapshots {
    all: SharedMap<SnapshotId, Snapshot>,
    open: SharedMap<SnapshotId, ()>,
    encoded_bytes: usize,
}

impl Snapshots {
    /// How many there are.
    pub fn len(&self) -> usize {
        self.all.len()
    }

    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// One of them.
    pub fn get(&self, id: SnapshotId) -> Option<&Snapshot> {
        self.all.get(&id)
    }

    /// All of them, by id.
    pub fn iter(&self) -> impl Iterator<Item = &Snapshot> {
        self.all.iter().map(|(_, snapshot)| snapshot)
    }

    /// All of them, in the order of their cuts.
    pub fn oldest_first(&self) -> Vec<&Snapshot> {
        let mut all: Vec<&Snapshot> = self.iter().collect();
        all.sort_by_key(|it| (it.phase == SnapshotPhase::Cutting, it.sequence, it.revision));
        all
    }

    /// Those that the volume's group has yet to cut or to remove, by id.
    pub fn open(&self) -> impl Iterator<Item = &Snapshot> {
        self.open.iter().map(|(id, ())| self.get(*id).expect("open ones are among all"))
    }

    /// The length of their records in the encoded state.
    pub(crate) fn encoded_bytes(&self) -> usize {
        self.encoded_bytes
    }

    /// Adds or replaces a record, and returns the one replaced.
    pub(crate) fn put(&mut self, snapshot: Snapshot) -> Option<Snapshot> {
        match snapshot.is_open() {
            true => self.open.insert(snapshot.id, ()),
            false => self.open.remove(&snapshot.id),
        };
        self.encoded_bytes += encoded_bytes(&snapshot);
        let before = self.all.insert(snapshot.id, snapshot);
        self.encoded_bytes -= before.as_ref().map_or(0, encoded_bytes);
        before
    }

    pub(crate) fn remove(&mut self, id: SnapshotId) {
        self.open.remove(&id);
        self.encoded_bytes -= self.all.remove(&id).as_ref().map_or(0, encoded_bytes);
    }
}

/// What a clone was made from. It outlives the source, so that a repeated request is recognised.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ancestry {
    /// What was asked for. It need not be the base.
    pub source: Source,
    /// The name that the source had.
    pub source_name: String,
    /// The size that the clone was given first, in bytes. It is founded larger if its source grew
    /// before the cut.
    pub asked_bytes: u64,
    /// What its replicas begin with.
    pub start: Start,
    /// The request that made it, if that had an id.
    pub request: Option<Id>,
}

/// What a clone is asked to be a copy of.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Source {
    /// A listed snapshot.
    Snapshot(SnapshotId),
    /// A volume, at a moment after the request.
    Volume(VolumeId),
}

/// What a clone's replicas begin with.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Start {
    /// Unknown until this snapshot is cut. No replica is made before.
    Awaited(SnapshotId),
    /// Nothing: the source had never been written, or the clone is being removed.
    Blank,
    /// A snapshot, which it reads wherever it has not written.
    Based(Base),
    /// A snapshot that it has copied and that may be gone. Its log still begins with it.
    Flattened(Base),
}

impl Start {
    /// The snapshot that must stay for the clone.
    pub fn held(&self) -> Option<SnapshotId> {
        match self {
            Start::Awaited(snapshot) | Start::Based(Base { snapshot, .. }) => Some(*snapshot),
            Start::Blank | Start::Flattened(_) => None,
        }
    }
}

/// The snapshot that a clone rests on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Base {
    /// The snapshot's volume. It has a replica on every pool that has one of the clone.
    pub volume: VolumeId,
    pub snapshot: SnapshotId,
    /// The snapshot's size, in bytes.
    pub size_bytes: u64,
    /// How many bases lie below the clone, this one included.
    pub depth: u32,
    /// What the clone holds at first.
    pub content: SnapshotContent,
}
