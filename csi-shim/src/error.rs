//! Why a call is refused, and the one place that gives each reason its gRPC code.
//!
//! The codes follow the CSI specification. The cluster's own errors pass through with their code
//! and message.

use std::path::PathBuf;

use ballast_attach::cluster::ClusterError;
use ballast_attach::error::AttachError;
use ballast_attach::host::HostError;
use ballast_block::attributes::AttributeError;
use thiserror::Error;
use tonic::{Code, Status};

use crate::kubernetes::KubernetesError;
use crate::limits::{FIELD_BYTES_MAX, NODE_ID_BYTES_MAX};

/// Why a call is refused.
#[derive(Debug, Error)]
pub enum Refusal {
    /// A required field is empty.
    #[error("{0} is missing: the call must name it")]
    FieldMissing(&'static str),
    /// A field is longer than the specification allows.
    #[error("{field} has {bytes} bytes: at most {max} are allowed")]
    FieldTooLong {
        /// Its name.
        field: &'static str,
        /// Its length.
        bytes: usize,
        /// The maximum length.
        max: usize,
    },
    /// The parameters of a class that this driver does not have, each with its remedy.
    #[error("{}", .0.join("; "))]
    ParametersUnknown(Vec<String>),
    /// A VolumeSnapshotClass parameter.
    #[error("parameter {0:?} is unknown: remove it, a snapshot's only parameter is repository")]
    SnapshotParameterUnknown(String),
    /// A VolumeGroupSnapshotClass parameter.
    #[error("parameter {0:?} is unknown: remove it, a group has none and stays in the cluster")]
    GroupParameterUnknown(String),
    /// A parameter with a value that it can't have.
    #[error("parameter {name} can't be {value:?}: use {allowed}")]
    ParameterInvalid {
        /// The parameter.
        name: &'static str,
        value: String,
        /// What it may be.
        allowed: &'static str,
    },
    /// The same for a volume's attribute.
    #[error("parameter {0}")]
    Attribute(#[from] AttributeError),
    /// An unsupported volume capability.
    #[error("{0}")]
    CapabilityUnsupported(String),
    /// The publish context is not one that the controller gave.
    #[error("publish_context is not valid: {0}")]
    ContextInvalid(String),
    /// A negative page length.
    #[error("max_entries can't be {0}: use 0 for all")]
    EntriesInvalid(i32),
    /// A negative length of messages.
    #[error("max_results can't be {0}: use 0 to leave it to the driver")]
    ResultsInvalid(i32),
    /// An offset before a volume's start.
    #[error("starting_offset can't be {0}: a volume begins at 0")]
    OffsetNegative(i64),
    /// A path that is relative or contains `..`.
    #[error("{field} can't be {path:?}: use an absolute path")]
    PathInvalid {
        /// The field's name.
        field: &'static str,
        /// Its value.
        path: String,
    },
    /// A mount flag that is not a mount option.
    #[error("mount flag {0:?} is not valid: give options only, such as noatime")]
    FlagInvalid(String),
    /// Neither the publish context nor the command line gives an NBD address.
    #[error(
        "no NBD address is known: the cluster's nodes report none, so give this \
         node --nbd-address"
    )]
    AddressMissing,
    /// The volume is staged in another way.
    #[error("volume {0:?} is staged on this node in another way: unstage it first")]
    StagedDiffers(String),
    /// The publish context has been superseded by a newer lease.
    #[error("volume {volume:?} was staged under a newer lease than {epoch}: publish it again")]
    LeaseOld {
        volume: String,
        /// The older lease.
        epoch: u64,
    },
    /// Stage comes before publish.
    #[error("volume {0:?} is not staged on this node: stage it first")]
    NotStaged(String),
    /// The device is still writing back, or is in use.
    #[error(
        "volume {volume:?} is still held by the kernel of this node as {devices}: what was written \
         to it is on its way to its servers, or it is mounted elsewhere on this node; try again"
    )]
    DeviceHeld {
        volume: String,
        /// The devices that are held.
        devices: String,
    },
    /// The host has built a device of its own on the volume's.
    #[error(
        "volume {volume:?} is held on this node by {holders}: stop that with its own tool (mdadm, \
         vgchange, dmsetup), and install Ballast's udev rule so that the node leaves volumes alone"
    )]
    DeviceStacked {
        volume: String,
        /// Each holder, with the device or partition that it holds.
        holders: String,
    },
    /// Unpublish comes before unstage.
    #[error("volume {volume:?} is still published at {target:?}: unpublish it first")]
    PublishedStill { volume: String, target: PathBuf },
    /// The volume is already published at this target with different settings.
    #[error("volume {volume:?} is published at {target:?} in another way: unpublish it first")]
    PublishedDiffers { volume: String, target: PathBuf },
    /// A ReadWriteOncePod volume is already published at another target.
    #[error("volume {volume:?} has a single publisher, and is published at {target:?}")]
    PublishedOnce {
        volume: String,
        /// The existing target path.
        target: PathBuf,
    },
    /// The file system shut down after an I/O error, and a pod still uses it.
    #[error(
        "the file system of volume {volume:?} has shut itself down on this node after an error, and a pod has \
         it at {target:?}: when that pod is deleted, the volume is checked and mounted again"
    )]
    FileSystemDead {
        volume: String,
        /// The pod's target path.
        target: PathBuf,
    },
    /// The volume is not at the path that the caller gave.
    #[error("volume {volume:?} is not at {path:?}")]
    NotAt {
        volume: String,
        /// Where it was looked for.
        path: PathBuf,
    },
    /// The content can't be mounted and must not be formatted over (never-format-data).
    #[error("volume {volume:?} can't be mounted: {problem}")]
    ContentUnusable {
        volume: String,
        /// Why.
        problem: String,
    },
    /// A reader can mount only a replay copy.
    #[error(
        "volume {volume:?} can't be mounted for reading only: {why}. Mount it once for writing"
    )]
    WritesNeeded {
        volume: String,
        /// What has to be written.
        why: &'static str,
    },
    /// A reader's replay copy can't be made.
    #[error("volume {volume:?} is read from a clone, because {why}; making that failed: {seen}")]
    CopyFailed {
        volume: String,
        /// What has to be written.
        why: &'static str,
        /// The cluster's error, whose code is kept.
        seen: Box<Refusal>,
    },
    /// The file system does not understand some mount options.
    #[error(
        "volume {volume:?} can't be mounted: {fs_type} does not accept the mount option {options}: \
         correct mountOptions in the PersistentVolume and in its StorageClass"
    )]
    OptionsUnknown {
        volume: String,
        /// Its file system.
        fs_type: String,
        /// The options, quoted.
        options: String,
    },
    /// `e2fsck` can't repair the file system by itself.
    #[error(
        "volume {volume:?} can't be mounted: its file system has errors that need manual repair \
         ({said}): run e2fsck on it"
    )]
    CheckFailed {
        volume: String,
        /// How the check ended.
        said: String,
    },
    /// A tool failed or hung while the volume's pools were out of space.
    #[error(
        "volume {volume:?} lacks space: {pools}. Free some first, since that may \
         have caused this: {seen}"
    )]
    SpaceLacks {
        volume: String,
        /// The cluster's description of the pools.
        pools: String,
        /// The host's error. Its code is kept, because the same cleanup is needed.
        seen: Box<Refusal>,
    },
    /// An operation on the host failed.
    #[error(transparent)]
    Host(Box<HostError>),
    /// Whether the class has `allowedTopologies` is not known yet.
    #[error("the claim's StorageClass can't be read: {0}")]
    ClassUnread(#[source] KubernetesError),
    /// A bug of ours.
    #[error("{0} ended without an answer: report this bug; try again")]
    CallBroken(&'static str),
    /// No such snapshot.
    #[error("there is no snapshot {0:?}: see `ballastctl snapshot list`")]
    SnapshotUnknown(String),
    /// The cluster may have recorded the snapshot, and then takes it as soon as it can.
    #[error("snapshot {name:?} may still be taken, so ask for it again: {seen}")]
    SnapshotUndecided {
        name: String,
        /// Why there is no answer.
        seen: Box<Refusal>,
    },
    /// Another call for the same snapshot runs.
    #[error("another call for snapshot {0:?} is running: try again when it has ended")]
    SnapshotCallRunning(String),
    /// No such group.
    #[error("there is no group of snapshots {0:?}: see `ballastctl snapshot list`")]
    GroupUnknown(String),
    /// The caller has another group in mind.
    #[error("snapshot {snapshot:?} is not of group {group}: name only its members")]
    NotInGroup {
        /// The snapshot's id.
        snapshot: String,
        group: String,
    },
    /// The job of a backup has ended without one.
    #[error("the backup has failed ({0}): delete this snapshot, and ask for another")]
    BackupFailed(String),
    /// The source of a restore is still being made.
    #[error("{0} is not complete yet: see `ballastctl job list`, and try again")]
    BackupNotReady(String),
    /// The cluster does not delete a backup, usually because it is another cluster's.
    #[error("{0}. To keep the backup, set `deletionPolicy: Retain` in its VolumeSnapshotContent")]
    BackupKept(#[source] ClusterError),
    /// A job is filling the volume.
    #[error("volume {name:?} is being restored, so ask for it again: {progress}")]
    Restoring {
        name: String,
        /// How far the job has come, or what it waits for.
        progress: String,
    },
    /// That job has ended, and its volume is gone.
    #[error("the restore has failed (job {job}: {problem}): to try again, make the claim anew")]
    RestoreFailed {
        /// Its number.
        job: u64,
        /// Why.
        problem: String,
    },
    /// A size that no volume can have.
    #[error("{0}")]
    CapacityInvalid(String),
    /// A size range without a possible size.
    #[error("{0}")]
    CapacityOutOfRange(String),
    /// A volume of this name exists with different properties.
    #[error("volume {name:?} exists and is different: {difference}; use another name")]
    VolumeDiffers {
        name: String,
        /// What differs.
        difference: String,
    },
    /// No such host.
    #[error(
        "there is no node {0:?} in the cluster: see `ballastctl node list`, or let hosts without \
         storage use volumes with --hosts any"
    )]
    HostUnknown(String),
    /// A node id that the specification allows but that is too long for a host name.
    #[error("there is no node {host:?}: give the --node-id of one, which has at most {max} bytes")]
    HostImpossible {
        /// What was given.
        host: String,
        /// The longest name.
        max: usize,
    },
    /// A page token that this driver did not give.
    #[error("starting_token {0:?} did not come from this driver: list again from the beginning")]
    TokenInvalid(String),
    /// Another call for the same volume runs.
    #[error("another call for volume {0:?} is running: try again when it has ended")]
    CallRunning(String),
    /// A request to the cluster failed.
    #[error(transparent)]
    Cluster(#[from] ClusterError),
}

impl Refusal {
    /// Whether the orchestrator treats this error as final and never asks to undo partial work. The
    /// kubelet does so for all codes except those below.
    pub fn is_final(&self) -> bool {
        let passing = [
            Code::Cancelled,
            Code::DeadlineExceeded,
            Code::Unavailable,
            Code::ResourceExhausted,
            Code::Aborted,
        ];
        !passing.contains(&self.code())
    }

    /// The code that the specification names.
    pub fn code(&self) -> Code {
        match self {
            Refusal::FieldMissing(_)
            | Refusal::FieldTooLong { .. }
            | Refusal::ParametersUnknown(_)
            | Refusal::ParameterInvalid { .. }
            | Refusal::Attribute(_)
            | Refusal::CapabilityUnsupported(_)
            | Refusal::SnapshotParameterUnknown(_)
            | Refusal::GroupParameterUnknown(_)
            | Refusal::NotInGroup { .. }
            | Refusal::ContextInvalid(_)
            | Refusal::EntriesInvalid(_)
            | Refusal::ResultsInvalid(_)
            | Refusal::PathInvalid { .. }
            | Refusal::FlagInvalid(_)
            | Refusal::CapacityInvalid(_) => Code::InvalidArgument,
            Refusal::CapacityOutOfRange(_) => Code::OutOfRange,
            Refusal::VolumeDiffers { .. }
            | Refusal::StagedDiffers(_)
            | Refusal::PublishedDiffers { .. } => Code::AlreadyExists,
            Refusal::SnapshotUnknown(_)
            | Refusal::GroupUnknown(_)
            | Refusal::HostUnknown(_)
            | Refusal::HostImpossible { .. }
            | Refusal::NotAt { .. } => Code::NotFound,
            Refusal::AddressMissing
            | Refusal::BackupFailed(_)
            | Refusal::BackupKept(_)
            | Refusal::RestoreFailed { .. }
            | Refusal::LeaseOld { .. }
            | Refusal::NotStaged(_)
            | Refusal::PublishedStill { .. }
            | Refusal::PublishedOnce { .. }
            | Refusal::WritesNeeded { .. }
            | Refusal::FileSystemDead { .. }
            | Refusal::CheckFailed { .. }
            | Refusal::ContentUnusable { .. } => Code::FailedPrecondition,
            Refusal::DeviceHeld { .. }
            | Refusal::DeviceStacked { .. }
            | Refusal::ClassUnread(_)
            | Refusal::BackupNotReady(_)
            | Refusal::SnapshotUndecided { .. } => Code::Unavailable,
            Refusal::OffsetNegative(_) => Code::OutOfRange,
            Refusal::TokenInvalid(_)
            | Refusal::CallRunning(_)
            | Refusal::Restoring { .. }
            | Refusal::SnapshotCallRunning(_) => Code::Aborted,
            Refusal::CallBroken(_) | Refusal::OptionsUnknown { .. } => Code::Internal,
            Refusal::Host(error) => match **error {
                HostError::Slow { .. } => Code::Unavailable,
                HostError::LeaseOver(_) => Code::FailedPrecondition,
                HostError::VolumeDeleted(_) => Code::NotFound,
                _ => Code::Internal,
            },
            Refusal::SpaceLacks { seen, .. } | Refusal::CopyFailed { seen, .. } => seen.code(),
            Refusal::Cluster(error) => code_of(error),
        }
    }
}

fn code_of(error: &ClusterError) -> Code {
    match error {
        ClusterError::VolumeUnknown(_) => Code::NotFound,
        ClusterError::VolumeNotReady { .. } => Code::Unavailable,
        ClusterError::LeasesChanged(_) => Code::Aborted,
        ClusterError::AnswerIncomplete(_) => Code::Internal,
        // The node is older than the driver. An orchestrator would take the call for unsupported.
        ClusterError::Refused(_) if error.is(Code::Unimplemented) => Code::FailedPrecondition,
        ClusterError::Refused(status) => status.code(),
    }
}

impl From<AttachError> for Refusal {
    fn from(error: AttachError) -> Self {
        match error {
            AttachError::Host(error) => error.into(),
            AttachError::Cluster(error) => error.into(),
        }
    }
}

impl From<HostError> for Refusal {
    fn from(error: HostError) -> Self {
        Refusal::Host(Box::new(error))
    }
}

impl From<Refusal> for Status {
    fn from(refusal: Refusal) -> Self {
        Status::new(refusal.code(), refusal.to_string())
    }
}

/// A required name of a host.
///
/// # Errors
/// As [`required`].
pub fn required_host<'a>(field: &'static str, value: &'a str) -> Result<&'a str, Refusal> {
    bounded(field, value, NODE_ID_BYTES_MAX)
}

/// A required id or name.
///
/// # Errors
/// When it is empty or longer than the specification allows.
pub fn required<'a>(field: &'static str, value: &'a str) -> Result<&'a str, Refusal> {
    bounded(field, value, FIELD_BYTES_MAX)
}

fn bounded<'a>(field: &'static str, value: &'a str, max: usize) -> Result<&'a str, Refusal> {
    let bytes = value.len();
    match bytes {
        0 => Err(Refusal::FieldMissing(field)),
        _ if bytes > max => Err(Refusal::FieldTooLong { field, bytes, max }),
        _ => Ok(value),
    }
}
