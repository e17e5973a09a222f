use std::collections::{BTreeMap, BTreeSet};

use ballast_block::attributes::{AttributeChanges, Attributes, Limits};
use ballast_block::limits::{NAME_BYTES_MAX, VOLUME_BYTES_MAX, VOLUME_BYTES_MIN};
use ballast_block::show::UNITS;
use ballast_block::{
    BLOCK_SIZE, DiskClass, Epoch, Feature, Level, NodeId, Sequence, SnapshotId, VolumeId,
};
use ballast_derive::Coded;
use prost::Message;

use super::{
    AddedByEncode, Ancestry, BackupError, Base, Changes, Encryption, Flatten, Lease, LeaseError,
    LeaseOwner, Leased, Part, Rewrites, Series, Snapshot, SnapshotError, SnapshotPhase, Snapshots,
    Standby, Start, VolumeBackups, is_name, shortened_name,
};
use crate::error::Error;
use crate::limits::CLAIM_BYTES_MAX;
use crate::shared::SharedMap;
use crate::stored::{
    Form, Record, StateProblem, Stored, ZeroIsNone, encoded_len, form, load_distinct, stored_as,
};

pub(crate) const NODE_ID_BYTES: usize = 8;

const VOLUME_BYTES: usize = 152;

const LEASE_BYTES: usize = 52;

const ANCESTRY_BYTES: usize = 276;

const REWRITES_BYTES: usize = 256;

const CHANGES_BYTES: usize = 128;

/// With the goal.
const ATTRIBUTES_BYTES: usize = 144;

/// Around a record or a string whose length is known.
pub(crate) const FRAME_BYTES: usize = 8;

const TRASHED_BYTES: usize = 40;

const ENCRYPTION_BYTES: usize = 96;

/// How many ids, epochs and revisions a recovery skips, because the lost tail of the log may have
/// issued some. Far more than fit in the moments that the surviving copy lacks.
pub(crate) const SKIPPED: u64 = 1 << 20;

#[derive(Clone, Debug, Default, PartialEq, Eq, Stored)]
#[stored(after_store = Volume::shorten, after_load = Volume::complete)]
pub struct Volume {
    /// Its id; NVMe NQN and NGUID derive from it.
    #[stored(1, bytes)]
    pub id: VolumeId,
    /// Its name: unique among the volumes that are [live](Self::is_live).
    #[stored(2, string)]
    pub name: String,
    /// Its size in bytes: whole blocks.
    #[stored(3, uint64)]
    pub size_bytes: u64,
    /// The size at creation. Every replica starts from it, even one created much later; otherwise
    /// replicas would apply the same log differently.
    #[stored(9, uint64)]
    pub founded_bytes: u64,
    #[stored(4, uint64; 10, uint32; 6, uint64, repeated; 20, message, optional; 16, uint64)]
    pub part: Part,
    /// How many replicas it is to have.
    #[stored(5, uint32)]
    pub replica_count: u32,
    /// When its creation was asked for, milliseconds since 1970 by the proposer's wall clock.
    #[stored(7, uint64)]
    pub created_at_ms: u64,
    #[stored(8, enumeration)]
    pub phase: VolumePhase,
    /// Its leases, sorted by host.
    #[stored(11, message)]
    pub leases: Vec<Lease>,
    /// The epoch of its last lease, if it ever had one. Only grows.
    #[stored(12, uint64, zero_is_none)]
    pub last_epoch: Option<Epoch>,
    /// Raised by every change of `leases`, to tell which of two copies is newer, by every
    /// release that names the current revision, and by every approval of a switch of replicas.
    #[stored(13, uint64)]
    pub lease_revision: u64,
    #[stored(14, message, repeated, with = AddedByEncode)]
    pub snapshots: Snapshots,
    /// Raised by every snapshot that is asked for, deleted or no longer needed, by every
    /// rollback, flatten, rekey and rewrap, and when it becomes headless.
    #[stored(15, uint64)]
    pub snapshot_revision: u64,
    /// Its user has deleted it, and it stays only for its snapshots. It remains in phase `Ready`
    /// until they are gone, so that its replicas are repaired like any others.
    #[stored(17, bool)]
    pub headless: bool,
    /// What it was made from, if it is a clone.
    #[stored(18, message)]
    pub ancestry: Option<Ancestry>,
    #[stored(19, message, omit_default)]
    pub rewrites: Rewrites,
    /// The node that an administrator wants to lead it.
    #[stored(21, uint32)]
    pub chosen_leader: Option<NodeId>,
    /// The nodes on which a user has put a replica. Spreading and balancing leave those alone.
    #[stored(22, uint32)]
    pub chosen_nodes: Vec<NodeId>,
    /// The class of disks for its replicas; `None` = any. A clone has its source's.
    #[stored(23, enumeration)]
    pub disks: Option<DiskClass>,
    /// Present if it is to be encrypted.
    #[stored(24, message)]
    pub encryption: Option<Box<Encryption>>,
    #[stored(25, message, omit_default)]
    pub profile: Profile,
    #[stored(26, uint32, optional; 27, bool)]
    pub goal: Goal,
    /// The state's revision that last modified its attributes or its goal.
    #[stored(28, uint64)]
    pub modified_at: u64,
    /// Present while it is in the trash. It is then in phase `Ready`, and not headless.
    #[stored(29, message)]
    pub trashed: Option<Trashed>,
    /// Present once it is backed up, and if it is from a backup.
    #[stored(30, message)]
    pub backups: Option<Box<VolumeBackups>>,
}

impl Volume {
    /// Leaves out the size at creation if the volume has not grown.
    fn shorten(mut record: Record<Self>) -> Record<Self> {
        if record.founded_bytes == record.size_bytes {
            record.founded_bytes = 0;
        }
        record
    }

    /// Fills in what the record leaves out.
    fn complete(mut self) -> Result<Self, StateProblem> {
        if self.founded_bytes == 0 {
            self.founded_bytes = self.size_bytes;
        }
        self.snapshots.set_volume(self.id);
        Ok(self)
    }

    /// Whether it exists for its users: it is neither deleted nor being deleted.
    pub fn is_live(&self) -> bool {
        !self.is_deleted() && self.phase != VolumePhase::Deleting
    }

    /// Whether its user has deleted it, and it stays in the trash or for its snapshots.
    pub fn is_deleted(&self) -> bool {
        self.headless || self.trashed.is_some()
    }

    /// Its phase as users see it: a clone is not ready before it has all the replicas that were
    /// asked for, nor a volume before its restore has ended.
    pub fn phase_for_users(&self) -> VolumePhase {
        if self.part.changes.widening || self.is_restoring() {
            VolumePhase::Creating
        } else {
            self.phase
        }
    }

    /// Whether only a job may hold its lease: it is being restored, or is a standby.
    pub fn is_filled_by_job(&self) -> bool {
        self.is_restoring() || self.standby().is_some()
    }

    /// Whether hosts have it, and none of them may write.
    pub fn has_only_readers(&self) -> bool {
        !self.leases.is_empty() && self.leases.iter().all(|lease| lease.read_only)
    }

    /// The snapshot that it, or an older snapshot of it, reads wherever it has not written.
    pub fn base(&self) -> Option<&Base> {
        match &self.ancestry.as_ref()?.start {
            Start::Based(base) => Some(base),
            Start::Awaited(_) | Start::Blank | Start::Flattened(_) => None,
        }
    }

    /// The base that its log begins with. Unlike [`Self::base`], it never changes.
    pub fn founding_base(&self) -> Option<&Base> {
        match &self.ancestry.as_ref()?.start {
            Start::Based(base) | Start::Flattened(base) => Some(base),
            Start::Awaited(_) | Start::Blank => None,
        }
    }

    /// How many bases a read of its head may pass through.
    pub fn depth(&self) -> u32 {
        self.depth_at(Sequence(u64::MAX))
    }

    /// The same for a snapshot that was cut at `sequence`.
    pub fn depth_at(&self, sequence: Sequence) -> u32 {
        let is_flat = self.rewrites.flattened.is_some_and(|from| sequence >= from);
        self.base().filter(|_| !is_flat).map_or(0, |base| base.depth)
    }

    /// The snapshots from before it was flattened. They still read its base.
    pub fn snapshots_on_base(&self) -> impl Iterator<Item = &Snapshot> {
        let from = self.rewrites.flattened.filter(|_| self.base().is_some());
        from.into_iter().flat_map(|from| {
            let is_cut = |phase| matches!(phase, SnapshotPhase::Ready | SnapshotPhase::Deleting);
            self.snapshots
                .iter()
                .filter(move |snapshot| is_cut(snapshot.phase) && snapshot.sequence < from)
        })
    }

    /// Whether it is a clone that waits for the cut of its source.
    pub fn awaits_cut(&self) -> bool {
        self.ancestry.as_ref().is_some_and(|ancestry| matches!(ancestry.start, Start::Awaited(_)))
    }

    /// The snapshot that it rests on or waits for.
    pub fn held(&self) -> Option<SnapshotId> {
        self.ancestry.as_ref()?.start.held()
    }

    /// Whether a user or a clone needs one of its snapshots.
    pub(crate) fn is_needed(&self) -> bool {
        self.snapshots.iter().any(|snapshot| snapshot.phase != SnapshotPhase::Deleting)
    }

    pub fn lease(&self, host: &str) -> Option<&Lease> {
        self.leases.iter().find(|lease| lease.host == host)
    }

    pub fn is_read_only_lease(&self, epoch: Epoch) -> bool {
        self.lease_of_epoch(epoch).is_some_and(|lease| lease.read_only)
    }

    pub fn lease_of_epoch(&self, epoch: Epoch) -> Option<&Lease> {
        self.leases.iter().find(|lease| lease.epoch == epoch)
    }

    /// The name of its wrapping key, if it is to be encrypted.
    pub fn key(&self) -> Option<&str> {
        Some(&self.encryption.as_ref()?.key)
    }

    /// See [`Encryption::asked`].
    pub fn key_asked(&self) -> Option<u64> {
        Some(self.encryption.as_ref()?.asked)
    }

    /// What each of its hosts may do, unless that is unlimited.
    pub fn limits(&self) -> Option<Limits> {
        self.profile.attributes.limits(self.size_bytes)
    }

    /// Whether the planner has something to bring about for it.
    pub fn has_goal(&self) -> bool {
        self.goal != Goal::default()
    }

    /// Gives up a goal that would drop replicas.
    pub(crate) fn end_goal_of_fewer(&mut self) {
        self.goal.replicas.take_if(|count| *count < self.replica_count);
    }

    /// How many replicas it has once its goal is reached.
    pub fn replicas_wanted(&self) -> u32 {
        let coming = self.part.change().map(|change| change.replica_count);
        self.goal.replicas.or(coming).unwrap_or(self.replica_count)
    }

    /// Whether its group has not reported its snapshots since a recovery, so that any of them may
    /// differ from the cluster's records.
    pub fn has_snapshots_in_doubt(&self) -> bool {
        self.snapshot_revision > self.part.snapshots_reported + SKIPPED / 2
    }

    /// The most replicas that it is to have, however its open change ends.
    pub fn replica_count_max(&self) -> u32 {
        self.part.change().map_or(0, |change| change.replica_count).max(self.replica_count)
    }

    /// Whether it is a clone whose head still reads its base.
    pub fn can_be_flattened(&self) -> bool {
        self.founding_base().is_some() && self.rewrites.flattened.is_none()
    }

    /// The job that still fills it from a backup.
    pub fn restoring_job(&self) -> Option<u64> {
        self.backups.as_ref()?.restoring
    }

    pub fn is_restoring(&self) -> bool {
        self.restoring_job().is_some()
    }

    pub fn series(&self) -> &[Series] {
        self.backups.as_ref().map_or(&[], |backups| &backups.series)
    }

    pub fn series_in(&self, repository: &str) -> Option<&Series> {
        self.series().iter().find(|series| series.repository == repository)
    }

    /// Those that it adds to, as far as this cluster knows. Only these are looked after from here:
    /// a job for another would interrupt its owner's.
    pub fn own_series(&self) -> impl Iterator<Item = &Series> {
        let given_up = self.standby().map(|standby| &standby.repository);
        self.series()
            .iter()
            .filter(move |series| Some(&series.repository) != given_up && !series.is_taken_over)
    }

    /// Present while it is a standby, or demoted.
    pub fn standby(&self) -> Option<&Standby> {
        self.backups.as_ref()?.standby.as_ref()
    }

    /// The same if jobs write to it, so that its head is not for use.
    pub fn following(&self) -> Option<&Standby> {
        self.standby().filter(|standby| !standby.is_demoted)
    }

    /// The series that it follows, or has given up.
    pub fn standby_series(&self) -> Option<&Series> {
        self.series_in(&self.standby()?.repository)
    }

    /// What clones and a promotion of a standby get, unless that is lost or not cut yet.
    pub fn whole_snapshot(&self) -> Option<&Snapshot> {
        let snapshot = self.snapshots.get(self.following()?.whole?.snapshot);
        // One from before the first write can't be rolled back to.
        snapshot.filter(|snapshot| snapshot.is_readable() && snapshot.sequence > Sequence(0))
    }

    /// Refuses what is `asked` while a host has a lease.
    pub(crate) fn check_no_lease(&self, asked: Leased) -> Result<(), Error> {
        let Some(lease) = self.leases.first() else { return Ok(()) };
        let (name, host, mode) = (self.name.clone(), lease.host.clone(), lease.mode);
        Err(LeaseError::VolumeLeased { name, host, mode, asked }.into())
    }

    /// Refuses while a job fills it.
    pub(crate) fn check_not_restoring(&self) -> Result<(), Error> {
        let Some(job) = self.restoring_job() else { return Ok(()) };
        Err(BackupError::VolumeRestoring { volume: self.name.clone(), job }.into())
    }

    /// Refuses a standby, and a demoted volume.
    pub fn check_no_standby(&self) -> Result<(), Error> {
        let Some(Standby { is_demoted, .. }) = self.standby() else { return Ok(()) };
        Err(BackupError::VolumeIsStandby { volume: self.name.clone(), is_demoted: *is_demoted }
            .into())
    }

    /// Refuses while the volume holds a mixture of two moments.
    pub(crate) fn check_not_rolling_back(&self) -> Result<(), Error> {
        let Some(rollback) = self.rewrites.rolling_back() else { return Ok(()) };
        let (volume, snapshot) = (self.name.clone(), rollback.to_name.clone());
        Err(SnapshotError::VolumeRollingBack { volume, snapshot }.into())
    }

    /// Asks the group for a flatten, under a number that it has not seen.
    pub(crate) fn ask_to_flatten(&mut self, skip_damaged: bool, adds_bytes: u64) {
        self.snapshot_revision += 1;
        let number = self.snapshot_revision;
        self.rewrites.flatten = Some(Flatten { number, skip_damaged, adds_bytes });
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Stored)]
pub enum VolumePhase {
    /// Placed; its Raft group is not formed yet.
    #[default]
    #[stored(1)]
    Creating,
    /// Its Raft group was formed: it can be used.
    #[stored(2)]
    Ready,
    /// Its data is being removed; its name is free again.
    #[stored(3)]
    Deleting,
}

/// The feature level that a new volume or clone with these settings needs.
pub(crate) fn level_of_settings(
    class: Option<DiskClass>,
    key: Option<&str>,
    profile: &Profile,
) -> Level {
    let needs = [
        (class.is_some(), Feature::Disks),
        (key.is_some(), Feature::Encryption),
        (*profile != Profile::default(), Feature::Attributes),
    ];
    let used = needs.into_iter().filter(|&(is_set, _)| is_set);
    used.map(|(_, feature)| feature.since()).fold(Level::FIRST, Level::max)
}

form!(AddedByEncode: SharedMap<VolumeId, Volume> => Vec<Record<Volume>>, |_| Vec::new(), |records| {
    let mut volumes = SharedMap::default();
    load_distinct(records, |volume: Volume| volumes.insert(volume.id, volume))?;
    Ok(volumes)
});

pub(crate) fn volume_bytes(volume: &Volume) -> usize {
    let leases = volume.leases.iter().map(lease_bytes);
    let ancestry = volume.ancestry.as_ref().map_or(0, |_| ANCESTRY_BYTES);
    let snapshots = volume.snapshots.encoded_bytes();
    let rewrites = if volume.rewrites == Rewrites::default() { 0 } else { REWRITES_BYTES };
    let changes = if volume.part.changes == Changes::default() {
        0
    } else {
        CHANGES_BYTES + FRAME_BYTES + volume.part.changes.problem.len()
    };
    let parts =
        ancestry + snapshots + rewrites + changes + volume.chosen_nodes.len() * NODE_ID_BYTES;
    let encryption = volume.encryption.as_ref().map_or(0, |_| ENCRYPTION_BYTES);
    VOLUME_BYTES
        + volume.name.len()
        + leases.sum::<usize>()
        + parts
        + encryption
        + volume.backups.as_ref().map_or(0, |backups| FRAME_BYTES + encoded_len(backups))
        + profile_bytes(volume)
}

fn lease_bytes(lease: &Lease) -> usize {
    let owner = if let LeaseOwner::Admin(identity) = &lease.owner { identity.len() } else { 0 };
    LEASE_BYTES + lease.host.len() + lease.reason.len() + owner
}

fn profile_bytes(volume: &Volume) -> usize {
    let is_set = volume.modified_at > 0 || !volume.profile.attributes.is_empty();
    let claim = volume.profile.claim.as_ref().map_or(0, |claim| FRAME_BYTES + claim.encoded_len());
    let schedules: usize =
        volume.profile.schedules.iter().map(|name| FRAME_BYTES + name.len()).sum();
    usize::from(is_set) * ATTRIBUTES_BYTES
        + claim
        + schedules
        + volume.trashed.map_or(0, |_| TRASHED_BYTES)
}

/// What a volume's user has said of it, beyond its size and where it lies.
#[derive(Clone, Debug, Default, PartialEq, Eq, Stored)]
pub struct Profile {
    /// Its limits, and its time in the trash.
    #[stored(1, map = "int32, uint64")]
    pub attributes: Attributes,
    /// The Kubernetes claim that it was made for.
    #[stored(2, message)]
    pub claim: Option<Box<Claim>>,
    /// The names of its schedules, which need not exist.
    #[stored(3, string)]
    pub schedules: BTreeSet<String>,
}

/// What it takes to make a volume's PersistentVolume and claim again. Nothing here acts on it.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Claim {
    #[prost(string, tag = "1")]
    pub namespace: String,
    #[prost(string, tag = "2")]
    pub name: String,
    #[prost(string, tag = "3")]
    pub storage_class: String,
    #[prost(string, repeated, tag = "4")]
    pub access_modes: Vec<String>,
    #[prost(bool, tag = "5")]
    pub block: bool,
    #[prost(string, tag = "6")]
    pub fs_type: String,
    #[prost(string, repeated, tag = "7")]
    pub mount_options: Vec<String>,
}

impl Claim {
    pub fn fits(&self) -> bool {
        self.encoded_len() <= CLAIM_BYTES_MAX
    }
}

stored_as!(Claim);

/// What the planner has yet to bring about for a volume.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Stored)]
#[stored(flatten)]
pub struct Goal {
    /// That many replicas.
    pub replicas: Option<u32>,
    /// All replicas on [`Volume::disks`], which has changed.
    pub moves_to_class: bool,
}

/// Stores a request to reset a setting as the value 0.
pub(crate) struct ZeroResets;

impl Form<AttributeChanges> for ZeroResets {
    type Record = BTreeMap<i32, u64>;

    fn store(changes: &AttributeChanges) -> Self::Record {
        changes
            .iter()
            .map(|(attribute, value)| (attribute.store(), ZeroIsNone::store(value)))
            .collect()
    }

    fn load(record: Self::Record) -> Result<AttributeChanges, StateProblem> {
        let change = |(number, value)| Ok((Stored::load(number)?, ZeroIsNone::load(value)?));
        record.into_iter().map(change).collect()
    }
}

form!(ZeroResets: Option<Option<DiskClass>> => Option<i32>,
    |disks| disks.as_ref().map(ZeroIsNone::store),
    |record| record.map(ZeroIsNone::load).transpose()
);

stored_as!(Attributes => BTreeMap<i32, u64>, |all| ZeroResets::store(&all.changes()), |record| {
    Ok(Self::from(&ZeroResets::load(record)?))
});

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Stored)]
pub struct Trashed {
    /// The state's revision that deleted it.
    #[stored(1, uint64)]
    pub deleted_at: u64,
    /// The revision that set `left_seconds`.
    #[stored(2, uint64)]
    pub counted_at: u64,
    /// For how long it is kept after that.
    #[stored(3, uint64)]
    pub left_seconds: u64,
}

/// What users call a volume: its name, or its id once it is deleted and the name is free.
pub fn handle(volume: &Volume) -> String {
    if volume.is_deleted() { volume.id.to_string() } else { volume.name.clone() }
}

/// Checks a volume's name: a DNS label (RFC 1123) that is not a UUID, because a volume may be named
/// by its id wherever it may be named by its name.
pub fn check_volume_name(name: &str) -> Result<(), Error> {
    is_name(name)
        .ok_or_else(|| VolumeError::VolumeNameInvalid { name: shortened_name(name) }.into())
}

pub fn check_volume_size(name: &str, size_bytes: u64) -> Result<(), Error> {
    let Some(problem) = size_problem(size_bytes) else { return Ok(()) };
    Err(VolumeError::VolumeSizeInvalid { name: name.to_owned(), size_bytes, problem }.into())
}

fn size_problem(size_bytes: u64) -> Option<SizeProblem> {
    match size_bytes {
        0 => Some(SizeProblem::Zero),
        _ if !size_bytes.is_multiple_of(BLOCK_SIZE as u64) => Some(SizeProblem::NotWholeBlocks),
        1..VOLUME_BYTES_MIN => Some(SizeProblem::TooSmall),
        VOLUME_BYTES_MIN..=VOLUME_BYTES_MAX => None,
        _ => Some(SizeProblem::TooLarge),
    }
}

pub(crate) fn check_replica_count(name: &str, replicas: u32) -> Result<(), Error> {
    match replicas {
        1 | 3 | 5 => Ok(()),
        _ => Err(VolumeError::ReplicaCountInvalid { name: name.to_owned(), replicas }.into()),
    }
}

/// Refuses a volume that is being created or deleted.
pub(crate) fn check_phase(name: &str, phase: VolumePhase) -> Result<(), Error> {
    match phase {
        VolumePhase::Creating => Err(VolumeError::VolumeNotReady { name: name.to_owned() }.into()),
        VolumePhase::Deleting => {
            Err(VolumeError::VolumeBeingDeleted { name: name.to_owned() }.into())
        }
        VolumePhase::Ready => Ok(()),
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SizeProblem {
    #[error("the size is 0, and the minimum is {}", exact(VOLUME_BYTES_MIN))]
    Zero,
    #[error("the size must be a multiple of {BLOCK_SIZE}")]
    NotWholeBlocks,
    #[error("the minimum is {}", exact(VOLUME_BYTES_MIN))]
    TooSmall,
    #[error("the maximum is {}", exact(VOLUME_BYTES_MAX))]
    TooLarge,
}

/// Formats a size in the largest unit that needs no rounding: different sizes must not look alike.
pub(crate) fn exact(bytes: u64) -> String {
    let fits = |(_, scale): &(&str, u64)| bytes > 0 && bytes.is_multiple_of(*scale);
    let (unit, scale) = UNITS.into_iter().find(fits).unwrap_or(("bytes", 1));
    format!("{} {unit}", bytes / scale)
}

fn volume_difference(size: u64, asked_size: u64, replicas: u32, asked_replicas: u32) -> String {
    let mut parts = Vec::new();
    if size != asked_size {
        parts.push(format!("size {} (requested: {})", exact(size), exact(asked_size)));
    }
    if replicas != asked_replicas {
        parts.push(format!("replica count {replicas} (requested: {asked_replicas})"));
    }
    parts.join(" and ")
}

/// The command that gives an existing volume what was requested. Volumes cannot shrink.
fn difference_remedy(size: u64, asked_size: u64, replicas_differ: bool) -> &'static str {
    match asked_size.cmp(&size) {
        std::cmp::Ordering::Greater if replicas_differ => {
            ", or run `ballastctl volume resize` and `ballastctl volume set --replicas`"
        }
        std::cmp::Ordering::Greater => ", or run `ballastctl volume resize`",
        std::cmp::Ordering::Equal => ", or run `ballastctl volume set --replicas`",
        std::cmp::Ordering::Less if replicas_differ => {
            ", or request the existing size and replica count"
        }
        std::cmp::Ordering::Less => ", or request the existing size",
    }
}

pub(crate) fn class_in_words(class: Option<DiskClass>) -> String {
    class.map_or_else(|| "disks of any class".to_owned(), |class| format!("{class} disks"))
}

/// The errors about volumes that the commands of several files give.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Coded)]
#[code(FailedPrecondition)]
pub enum VolumeError {
    #[code(InvalidArgument)]
    #[error(
        "volume name {name:?} is not valid: use 1 to {NAME_BYTES_MAX} characters from a-z, 0-9 \
         and '-', starting and ending with a letter or digit, and not a UUID"
    )]
    VolumeNameInvalid { name: String },
    #[code(InvalidArgument)]
    #[error("size of {} for volume {name:?} is not valid: {problem}", exact(*size_bytes))]
    VolumeSizeInvalid { name: String, size_bytes: u64, problem: SizeProblem },
    #[code(InvalidArgument)]
    #[error("volume {name:?} cannot have {replicas} replicas: use 1, 3 or 5")]
    ReplicaCountInvalid { name: String, replicas: u32 },
    #[code(AlreadyExists)]
    #[error(
        "volume {name:?} already exists with {}. Use another name{}",
        volume_difference(*size_bytes, *asked_bytes, *replicas, *asked_replicas),
        difference_remedy(*size_bytes, *asked_bytes, u32::ne(replicas, asked_replicas))
    )]
    VolumeDiffers {
        name: String,
        size_bytes: u64,
        asked_bytes: u64,
        replicas: u32,
        asked_replicas: u32,
    },
    /// The proposer's random id is in use: a collision, or a retry under a new name.
    #[code(AlreadyExists)]
    #[error("volume id {volume} belongs to volume {name:?}: try again with a new id")]
    VolumeIdTaken { volume: VolumeId, name: String },
    #[code(NotFound)]
    #[error("volume {volume} does not exist: see `ballastctl volume list`")]
    UnknownVolume { volume: VolumeId },
    #[error("volume {name:?} is still being created: try again when it is ready")]
    VolumeNotReady { name: String },
    #[error("volume {name:?} is being deleted: create another volume")]
    VolumeBeingDeleted { name: String },
    #[code(AlreadyExists)]
    #[error(
        "volume {volume:?} already exists with different attributes: {difference}. Change them \
         with `ballastctl volume set`, or use another name"
    )]
    AttributesDiffer { volume: String, difference: String },
    #[code(AlreadyExists)]
    #[error(
        "volume {volume:?} already exists on {} (requested: {asked} disks). Use another name, or \
         run `ballastctl volume set --disks`",
        class_in_words(*has)
    )]
    DiskClassDiffers { volume: String, has: Option<DiskClass>, asked: DiskClass },
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn volume_names() {
        for good in ["a", "data-1", "pvc-7f1e0a3c-0000-4000-8000-000000000000", &"x".repeat(63)] {
            assert_eq!(check_volume_name(good), Ok(()), "{good}");
        }
        let long = "x".repeat(64);
        let uuid = "7f1e0a3c-0000-4000-8000-000000000000";
        for bad in ["", "-a", "a-", "A", "a_b", "a/b", "../a", "a.b", "a b", "ä", &long, uuid] {
            assert!(check_volume_name(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn volume_sizes() {
        let problem = size_problem;
        assert_eq!(problem(0), Some(SizeProblem::Zero));
        assert_eq!(problem((1 << 20) + 1), Some(SizeProblem::NotWholeBlocks));
        assert_eq!(problem(4096), Some(SizeProblem::TooSmall));
        assert_eq!(problem(VOLUME_BYTES_MAX + 4096), Some(SizeProblem::TooLarge));
        assert_eq!(problem(u64::MAX), Some(SizeProblem::NotWholeBlocks));
        assert_eq!(problem(VOLUME_BYTES_MIN), None);
        assert_eq!(problem(VOLUME_BYTES_MAX), None);
    }
}
