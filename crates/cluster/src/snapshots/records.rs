//! The records of snapshots, and the ancestries of clones.

use ballast_block::{Epoch, Sequence, SnapshotId, VolumeId};
use prost::Message;

use crate::backups::{Content, Id};
use crate::shared_map::SharedMap;
use crate::stored::{Record, StateProblem, Stored, stored_as};

/// A snapshot. Its data belongs to its volume's group.
#[derive(Clone, Debug, PartialEq, Eq, Stored)]
pub struct Snapshot {
    /// Its id. Never used again.
    #[stored(1, bytes)]
    pub id: SnapshotId,
    /// The volume that it was taken of, which may be headless.
    #[stored(skip)]
    pub volume: VolumeId,
    /// Its name: unique among the listed snapshots of the cluster. Empty for a hidden one.
    #[stored(2, string)]
    pub name: String,
    /// Its lifecycle phase.
    #[stored(3, enumeration)]
    pub phase: SnapshotPhase,
    /// Whether users see it.
    #[stored(4, enumeration)]
    pub listing: Listing,
    /// When it was cut, milliseconds since 1970 by the wall clock of its volume's leader. Until
    /// then, and below the level of cut times, when it was asked for. In a listed group, the
    /// group's time.
    #[stored(5, uint64)]
    pub created_at_ms: u64,
    /// The volume's size at the cut, in bytes. Until then, its size when the snapshot was asked
    /// for.
    #[stored(6, uint64)]
    pub size_bytes: u64,
    /// The volume's sequence at the cut. This and the next two fields are set once it is ready.
    #[stored(7, uint64)]
    pub sequence: Sequence,
    /// What the volume held.
    #[stored(8, message, optional)]
    pub content: SnapshotContent,
    /// Approximate bytes that were written and not trimmed, those of the volume's base included.
    #[stored(9, uint64)]
    pub data_bytes: u64,
    /// The volumes that rest on it or wait for its cut. Derived from their ancestries.
    #[stored(skip)]
    pub clones: u32,
    /// The open jobs that read it. Derived from those.
    #[stored(skip)]
    pub jobs: u32,
    /// The schedule that made it, and deletes it in time; else empty.
    #[stored(13, string)]
    pub schedule: String,
    /// The group that it was cut with, until it is deleted. It is hidden while that is pending.
    #[stored(14, message)]
    pub group: Option<Id>,
    /// Its readers' leases, sorted by host.
    #[stored(10, message)]
    pub leases: Vec<SnapshotLease>,
    /// The volume's snapshot revision that asked for its cut or, once it is being deleted, for its
    /// removal.
    #[stored(11, uint64)]
    pub revision: u64,
    /// The state's revision after the last release of a lease of it; 0 = there was none.
    #[stored(12, uint64)]
    pub released_at: u64,
    /// The request that made it, if that had an id.
    #[stored(15, message)]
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
#[derive(Clone, Copy, Debug, PartialEq, Eq, Stored)]
pub enum SnapshotPhase {
    /// Asked for; its volume's group has not reported the cut yet.
    #[stored(1)]
    Cutting,
    /// It is cut, and never changes.
    #[stored(2)]
    Ready,
    /// Nothing needs it; its volume's group has not reported its removal yet.
    #[stored(3)]
    Deleting,
    /// After a recovery its volume's group does not have it. It can only be deleted.
    #[stored(4)]
    Lost,
}

/// Whether users see a snapshot. One that they don't see stays only while it is needed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Stored)]
pub enum Listing {
    /// It has a name, and stays until it is deleted.
    #[stored(1)]
    Listed,
    /// It was taken to clone a volume or to back it up, or its group is pending.
    #[stored(2)]
    Hidden,
    /// Its user has deleted it, and its name is free.
    #[stored(3)]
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

stored_as!(SnapshotContent => Option<Content>, |content| Content::of(content), |record| {
    Ok(record.map_or(Self::Blank, |content| content.fs_type.map_or(Self::Raw, Self::Filesystem)))
});

/// A host's right to read a snapshot. It keeps the snapshot from being deleted.
#[derive(Clone, Debug, PartialEq, Eq, Stored)]
pub struct SnapshotLease {
    #[stored(1, string)]
    pub host: String,
    /// Unique in the cluster for ever, also among the leases of volumes.
    #[stored(2, uint64)]
    pub epoch: Epoch,
    /// When it was requested, milliseconds since 1970 by the proposer's wall clock.
    #[stored(3, uint64)]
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
        all.sort_by_key(|snapshot| {
            (snapshot.phase == SnapshotPhase::Cutting, snapshot.sequence, snapshot.revision)
        });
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

    /// Names the volume in each snapshot, whose stored record leaves the volume out.
    pub(crate) fn set_volume(&mut self, volume: VolumeId) {
        self.all.values_mut().for_each(|snapshot| snapshot.volume = volume);
    }

    pub(crate) fn remove(&mut self, id: SnapshotId) {
        self.open.remove(&id);
        self.encoded_bytes -= self.all.remove(&id).as_ref().map_or(0, encoded_bytes);
    }
}

/// What a snapshot adds to its volume's record: a tag of one byte, a length, and its own record.
fn encoded_bytes(snapshot: &Snapshot) -> usize {
    let bytes = snapshot.store().encoded_len();
    1 + prost::length_delimiter_len(bytes) + bytes
}

/// What a clone was made from. It outlives the source, so that a repeated request is recognised.
#[derive(Clone, Debug, PartialEq, Eq, Stored)]
pub struct Ancestry {
    /// What was asked for. It need not be the base.
    #[stored(1, message)]
    pub source: Source,
    /// The name that the source had.
    #[stored(2, string)]
    pub source_name: String,
    /// The size that the clone was given first, in bytes. It is founded larger if its source grew
    /// before the cut.
    #[stored(3, uint64)]
    pub asked_bytes: u64,
    /// What its replicas begin with.
    #[stored(4, bytes; 5, message, optional; 6, bool)]
    pub start: Start,
    /// The request that made it, if that had an id.
    #[stored(7, message)]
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

#[derive(PartialEq, Message)]
pub(crate) struct SourceRecord {
    #[prost(bytes = "vec", tag = "1")]
    id: Vec<u8>,
    #[prost(bool, tag = "2")]
    is_volume: bool,
}

impl Stored for Source {
    type Record = SourceRecord;

    fn store(&self) -> SourceRecord {
        match self {
            Self::Snapshot(id) => SourceRecord { id: id.store(), is_volume: false },
            Self::Volume(id) => SourceRecord { id: id.store(), is_volume: true },
        }
    }

    fn load(SourceRecord { id, is_volume }: SourceRecord) -> Result<Self, StateProblem> {
        match is_volume {
            true => VolumeId::load(id).map(Self::Volume),
            false => SnapshotId::load(id).map(Self::Snapshot),
        }
    }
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

impl Stored for Start {
    /// The awaited snapshot, the base, and whether the clone is flattened.
    type Record = (Vec<u8>, Option<Record<Base>>, bool);

    fn store(&self) -> Self::Record {
        match self {
            Self::Awaited(snapshot) => (snapshot.store(), None, false),
            Self::Blank => (Vec::new(), None, false),
            Self::Based(base) => (Vec::new(), Some(base.store()), false),
            Self::Flattened(base) => (Vec::new(), Some(base.store()), true),
        }
    }

    fn load((awaited, base, is_flattened): Self::Record) -> Result<Self, StateProblem> {
        match base {
            Some(base) if is_flattened => Base::load(base).map(Self::Flattened),
            Some(base) => Base::load(base).map(Self::Based),
            None if awaited.is_empty() => Ok(Self::Blank),
            None => SnapshotId::load(awaited).map(Self::Awaited),
        }
    }
}

/// The snapshot that a clone rests on.
#[derive(Clone, Debug, PartialEq, Eq, Stored)]
pub struct Base {
    /// The snapshot's volume. It has a replica on every pool that has one of the clone.
    #[stored(1, bytes)]
    pub volume: VolumeId,
    #[stored(2, bytes)]
    pub snapshot: SnapshotId,
    /// The snapshot's size, in bytes.
    #[stored(3, uint64)]
    pub size_bytes: u64,
    /// How many bases lie below the clone, this one included.
    #[stored(4, uint32)]
    pub depth: u32,
    /// What the clone holds at first.
    #[stored(5, message, optional)]
    pub content: SnapshotContent,
}
