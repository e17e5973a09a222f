//! The cluster group's commands.

use std::collections::{BTreeMap, BTreeSet};

use ballast_block::{
    DiskClass, Epoch, Feature, GroupId, Level, NodeId, PoolId, ReplicaId, ShardId, SnapshotId,
    VolumeId,
};
use prost::Message;
use thiserror::Error;

use crate::attributes::{ModifyVolume, Profile};
use crate::backups::{BackupCommand, RestoreVolume};
use crate::changes::ChangeReplicas;
use crate::codec::ReaderVersion;
use crate::disks::DiskChange;
use crate::keys::KeyCommand;
use crate::notices::Notice;
use crate::records::{LeaseMode, LeaseOwner, PoolSpace, PoolState};
use crate::roster::RosterCommand;
use crate::security::RuleChange;
use crate::snapshot_groups::SnapshotGroupCommand;
use crate::snapshots::{
    CloneVolume, CreateSnapshot, FlattenVolume, RollbackVolume, SnapshotsApplied,
};
use crate::stops::StopCommand;
use crate::stored::{Form, StateProblem, Stored, entries};
use crate::trash::TrashCommand;

/// The highest reader version of commands and states that this build understands.
pub const READER_VERSION: u32 = Level::NEWEST.reader_version();

/// One entry of the cluster group's log. Each may be applied twice: the second time changes
/// nothing.
#[derive(Clone, Debug, PartialEq, Eq, Stored)]
pub enum Command {
    /// Register a node, or change its address and labels. Id and name together identify the node.
    #[stored(16, message)]
    RegisterNode(RegisterNode),
    /// A node reports that it has opened a pool, before it uses any replica there.
    #[stored(17, message)]
    NodeBooted(NodeBooted),
    /// Mark a node's pool as lost, so that a freshly formatted one can replace it. A retry gets the
    /// same reply. A pool of shard 0 takes its cluster group member with it, so its replacement
    /// needs the new member id from the reply.
    #[stored(25)]
    ReplacePool {
        /// The pool's node.
        #[stored(1, uint32)]
        node: NodeId,
        /// The pool to abandon.
        #[stored(2, bytes)]
        pool: PoolId,
        /// Refuse if a volume or the cluster group would have no majority without the pool. False
        /// if the caller accepts that loss.
        #[stored(3, bool)]
        guarded: bool,
    },
    /// Replace a replica that can't be repaired, because its vote or extent map is lost, by one
    /// with a new id in the same pool. A no-op if it was replaced already.
    #[stored(26)]
    ReplaceReplica {
        /// The replica to replace.
        #[stored(1, uint64)]
        replica: ReplicaId,
    },
    /// A pool's use or health changed.
    #[stored(18)]
    ReportPool {
        #[stored(1, bytes)]
        pool: PoolId,
        /// Its size and use now.
        #[stored(2, message)]
        space: PoolSpace,
        /// Its health now. `Lost` is final and loses its replicas.
        #[stored(3, enumeration)]
        state: PoolState,
    },
    /// Create a volume and place its replicas. Returns the existing volume if name, size and
    /// replica count match.
    #[stored(19, message)]
    CreateVolume(CreateVolume),
    /// A node has made a replica in its pool.
    #[stored(20)]
    ReplicaReady {
        /// The new replica.
        #[stored(1, uint64)]
        replica: ReplicaId,
    },
    /// A volume's Raft group was initialised.
    #[stored(21)]
    GroupFormed {
        #[stored(1, uint64)]
        group_id: GroupId,
    },
    /// Grow a volume. A no-op if it has that size already.
    #[stored(22)]
    ResizeVolume {
        #[stored(1, bytes)]
        volume: VolumeId,
        /// Its new size in bytes.
        #[stored(2, uint64)]
        size_bytes: u64,
    },
    /// Delete a volume that has no leases. It goes to the trash if it is to be kept; otherwise one
    /// with snapshots becomes headless. A no-op if it is deleted already.
    #[stored(23)]
    DeleteVolume {
        #[stored(1, bytes)]
        volume: VolumeId,
    },
    /// A pool holds nothing of a removed replica any more.
    #[stored(24)]
    ReplicaRemoved {
        /// The removed replica.
        #[stored(1, uint64)]
        replica: ReplicaId,
    },
    /// Let a host use a volume. Returns the existing lease if host, mode and access match.
    #[stored(27, message)]
    AcquireLease(AcquireLease),
    /// End a host's lease. Ends nothing if the host has none, or one with another epoch: a delayed
    /// release must not end a later lease.
    #[stored(28)]
    ReleaseLease {
        /// The leased volume.
        #[stored(1, bytes)]
        volume: VolumeId,
        /// The lease's holder.
        #[stored(2, string)]
        host: String,
        /// The lease to end; `None` = whichever the host has.
        #[stored(3, uint64, zero_is_none)]
        epoch: Option<Epoch>,
        /// The [`crate::Volume::lease_revision`] that the caller saw. If it has changed, the
        /// command is refused. Otherwise it is raised, even with no lease to end, so that no
        /// earlier request is granted afterwards. `None` = release unconditionally.
        #[stored(4, uint64)]
        seen_revision: Option<u64>,
    },
    /// Raise the feature level, allowing formats that older versions don't know. Refused unless
    /// `starts` has the latest start of every pool that is not lost, which proves that no node was
    /// downgraded after it reported support for the level. A no-op if the level is reached already.
    #[stored(29)]
    RaiseLevel {
        #[stored(1, uint32, with = ExactLevel)]
        to: Level,
        /// The starts, each by a process that knows the level and has raised its pool to it.
        #[stored(2, message, repeated, with = PoolStarts)]
        starts: BTreeMap<PoolId, PoolStart>,
    },
    /// Continue without pools that majorities depend on, including the cluster group's. Never
    /// proposed: recovery writes it directly into the surviving log. The surviving copy of the
    /// state may lack the latest changes.
    #[stored(30)]
    Recover {
        /// The cluster's generation after the recovery. A no-op if it is reached already.
        #[stored(1, uint64)]
        generation: u64,
        /// The pools, lost from then on.
        #[stored(2, bytes)]
        lost: BTreeSet<PoolId>,
    },
    /// A recovery has removed lost replicas from a volume's group. Delete them, and place new
    /// replicas where possible.
    #[stored(31)]
    ReplicasLeft {
        /// The volume's group.
        #[stored(1, uint64)]
        group_id: GroupId,
        /// The group's current members, as reported by its leader.
        #[stored(2, uint64)]
        members: BTreeSet<ReplicaId>,
    },
    /// Ask a volume's group for a snapshot. Returns the existing one if name and volume match, and
    /// the request's id if it has one.
    #[stored(32, message)]
    CreateSnapshot(CreateSnapshot),
    /// Delete a snapshot. Its name is free at once; its data stays while clones rest on it. A no-op
    /// if it is not listed.
    #[stored(33)]
    DeleteSnapshot {
        #[stored(1, bytes)]
        snapshot: SnapshotId,
        /// End its readers' leases, which otherwise prevent this.
        #[stored(2, bool)]
        force: bool,
    },
    /// A volume's leader reports what its group has cut and deleted.
    #[stored(34, message)]
    SnapshotsApplied(SnapshotsApplied),
    /// A volume's leader has found its group at an older snapshot revision than was reported: the
    /// group alone was recovered. Has it report all its snapshots. A no-op if that is due already.
    #[stored(38)]
    DoubtSnapshots {
        #[stored(1, bytes)]
        volume: VolumeId,
    },
    /// Let a host read a snapshot. Returns the existing lease if the host has one.
    #[stored(35)]
    AcquireSnapshotLease {
        #[stored(1, bytes)]
        snapshot: SnapshotId,
        /// The host that will read it.
        #[stored(2, string)]
        host: String,
        /// The proposer's wall clock, milliseconds since 1970. For display only.
        #[stored(3, uint64)]
        at_ms: u64,
        /// The state's revision when the request arrived. Nothing is granted if a release has come
        /// since, so a delayed request brings no lease back. `None` = grant unconditionally.
        #[stored(4, uint64)]
        seen_revision: Option<u64>,
    },
    /// End a host's lease of a snapshot. Ends nothing if it has none, or one with another epoch.
    #[stored(36)]
    ReleaseSnapshotLease {
        #[stored(1, bytes)]
        snapshot: SnapshotId,
        /// The lease's holder.
        #[stored(2, string)]
        host: String,
        /// The lease to end; `None` = whichever the host has.
        #[stored(3, uint64, zero_is_none)]
        epoch: Option<Epoch>,
        /// The state's revision that the caller saw. A later lease stays, and no earlier request is
        /// granted afterwards. `None` = release unconditionally.
        #[stored(4, uint64)]
        seen_revision: Option<u64>,
    },
    /// Create a volume that begins as a copy of a snapshot or of another volume. Returns the
    /// existing volume if name, source, size and replica count match, and the request's id if it
    /// has one.
    #[stored(37, message)]
    CloneVolume(CloneVolume),
    /// Ask a volume's group to write the contents of one of its snapshots again. Takes the place of
    /// a rollback that is running.
    #[stored(39, message)]
    RollbackVolume(RollbackVolume),
    /// Ask a clone's group to copy what it reads from its base. A no-op for any other volume.
    #[stored(40, message)]
    FlattenVolume(FlattenVolume),
    /// Take one step of a change of a volume's replicas. Returns the volume.
    #[stored(41, message)]
    ChangeReplicas(ChangeReplicas),
    /// Changes which nodes belong to the cluster, or what is recorded of their part in it.
    #[stored(42, message)]
    Roster(RosterCommand),
    /// Grants or ends maintenance, or chooses a leader.
    #[stored(43, message)]
    Stop(StopCommand),
    /// Records an event, or mutes a reason.
    #[stored(44, message)]
    Notice(Notice),
    /// Records something about a pool's disk.
    #[stored(45)]
    Disk(#[stored(1, bytes)] PoolId, #[stored(2..=5)] DiskChange),
    /// Requires TLS, or revokes certificates; or takes that back.
    #[stored(46, message)]
    Security(RuleChange),
    /// Takes a wrapping key into use, or asks volumes to change their keys.
    #[stored(47, message)]
    Key(KeyCommand),
    /// Changes a volume's attributes and its goal, all or nothing. Returns the volume.
    #[stored(48, message)]
    ModifyVolume(ModifyVolume),
    /// Restores or purges volumes in the trash, or sets their time.
    #[stored(49, message)]
    Trash(TrashCommand),
    /// Changes a repository, a job or a schedule.
    #[stored(50, message)]
    Backup(Box<BackupCommand>),
    /// Creates a volume, and the job that fills it from a backup. Returns the volume.
    #[stored(51, message)]
    RestoreVolume(Box<RestoreVolume>),
    /// Begins, lists or deletes a group of snapshots.
    #[stored(52, message)]
    SnapshotGroup(SnapshotGroupCommand),
}

/// See [`Command::RegisterNode`].
#[derive(Clone, Debug, PartialEq, Eq, Stored)]
pub struct RegisterNode {
    /// Its number, from 1.
    #[stored(1, uint32)]
    pub node: NodeId,
    /// Its name: a DNS subdomain.
    #[stored(2, string)]
    pub name: String,
    /// Where peers reach it: `host:port`.
    #[stored(3, string)]
    pub peer_address: String,
    /// Topology and the like.
    #[stored(4, map = "string, string")]
    pub labels: BTreeMap<String, String>,
}

/// See [`Command::NodeBooted`].
///
/// A counter that is not newer than the known one means that the pool's contents were rolled back
/// (hazard **amnesia**): the pool and its replicas are lost. Two cases must not be mistaken for
/// that. A *repeated* report is recognised because it names its process. A *delayed* report may
/// come from an earlier process, so the cluster first replies with the start it knows, and the pool
/// is lost only if the process is alive to echo it ([`NodeBooted::told`]).
///
/// The counter alone is not enough: it grows with each start, even of a pool that was refused. The
/// marks do not: see [`crate::records::Pool::mark`] and `docs/internals/disk-format.md`.
#[derive(Clone, Debug, PartialEq, Eq, Stored)]
pub struct NodeBooted {
    #[stored(1, uint32)]
    pub node: NodeId,
    #[stored(2, bytes)]
    pub pool: PoolId,
    /// The node's shard that serves the pool.
    #[stored(10, uint32)]
    pub shard: ShardId,
    /// The counter that this start wrote to the pool's superblocks, from 1.
    #[stored(3, uint64)]
    pub boot_counter: u64,
    /// Random, drawn once per process start.
    #[stored(4, fixed64)]
    pub incarnation: u64,
    /// The pool's size and use.
    #[stored(5, message)]
    pub space: PoolSpace,
    /// The last mark that the pool knows to be accepted; 0 = none.
    #[stored(6, fixed64)]
    pub settled: u64,
    /// The boot counter of the start that was accepted with it.
    #[stored(7, uint64)]
    pub settled_boot: u64,
    /// The mark that the pool offers; 0 from versions without marks.
    #[stored(8, fixed64)]
    pub offered: u64,
    /// The pool's member of the cluster group, if it has one: only pools of shard 0 do.
    #[stored(9, uint64, zero_is_none)]
    pub member: Option<ReplicaId>,
    /// The start from a `PoolOlder` reply, echoed to prove that this process is alive after it.
    #[stored(11, uint64, zero_is_none; 12, fixed64)]
    pub told: Option<PoolStart>,
    /// The feature level in the pool's superblocks; the first from versions without levels.
    #[stored(13, uint32)]
    pub level: Level,
}

/// A start of a pool by a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Stored)]
#[stored(flatten)]
pub struct PoolStart {
    /// The counter that it wrote to the pool's superblocks, from 1.
    pub boot_counter: u64,
    /// Random, drawn once per process start.
    pub incarnation: u64,
}

entries!(PoolStarts(
    #[stored(1, bytes)]
    PoolId,
    #[stored(2, uint64; 3, fixed64)]
    PoolStart,
));

/// Stores the first level as 1, unlike [`Level::number`].
struct ExactLevel;

impl Form<Level> for ExactLevel {
    type Record = u32;

    fn store(level: &Level) -> u32 {
        level.0
    }

    fn load(number: u32) -> Result<Level, StateProblem> {
        Ok(Level(number))
    }
}

/// See [`Command::CreateVolume`].
#[derive(Clone, Debug, PartialEq, Eq, Stored)]
pub struct CreateVolume {
    /// Random, drawn by the proposer; unused when the volume exists.
    #[stored(1, bytes)]
    pub volume: VolumeId,
    /// A DNS label.
    #[stored(2, string)]
    pub name: String,
    /// Size in bytes: whole blocks.
    #[stored(3, uint64)]
    pub size_bytes: u64,
    /// 1, 3 or 5.
    #[stored(4, uint32)]
    pub replicas: u32,
    /// The proposer's wall clock, milliseconds since 1970. For display only.
    #[stored(5, uint64)]
    pub created_at_ms: u64,
    /// Nodes that should get replicas if they have space, most preferred first. Only a hint: it
    /// never causes a refusal, and is ignored when comparing with an existing volume.
    #[stored(6, uint32)]
    pub preferred: Vec<NodeId>,
    /// Nodes that did not answer when the volume was asked for: they get a replica only where there
    /// are not enough others.
    #[stored(7, uint32)]
    pub absent: Vec<NodeId>,
    /// The class of disks for its replicas; `None` = any.
    #[stored(8, enumeration)]
    pub disks: Option<DiskClass>,
    /// The name of its wrapping key; `None` = it is plain.
    #[stored(9, string)]
    pub key: Option<String>,
    /// Its attributes and its claim.
    #[stored(10, message, omit_default)]
    pub profile: Profile,
}

/// See [`Command::AcquireLease`].
#[derive(Clone, Debug, PartialEq, Eq, Stored)]
pub struct AcquireLease {
    /// The volume to lease.
    #[stored(1, bytes)]
    pub volume: VolumeId,
    /// The host that will use it.
    #[stored(2, string)]
    pub host: String,
    /// How the host uses the volume, and whether others may too.
    #[stored(3, enumeration)]
    pub mode: LeaseMode,
    /// Whether its writes are to be refused. Readers never write, whatever this says.
    #[stored(4, bool)]
    pub read_only: bool,
    /// End other hosts' conflicting leases.
    #[stored(5, bool)]
    pub force: bool,
    /// The reason for `force`; ignored without it.
    #[stored(6, string)]
    pub reason: String,
    /// The proposer's wall clock, milliseconds since 1970. For display only.
    #[stored(7, uint64)]
    pub at_ms: u64,
    /// Whether the epoch must be unique in the whole cluster. Always set, and always sent: a
    /// released version that finds it unset grants the volume's next epoch instead, and so does
    /// this one. Only the simulator clears it, to prove that it finds a reused epoch.
    #[stored(8, bool)]
    pub unique_epoch: bool,
    /// The [`crate::Volume::lease_revision`] that the caller saw. If it has changed, nothing is
    /// granted, so a delayed request has no effect once others have followed it. `None` = grant
    /// unconditionally.
    #[stored(9, uint64)]
    pub seen_revision: Option<u64>,
    /// Whose own device it is for.
    #[stored(10, string, optional)]
    pub owner: LeaseOwner,
}

/// Bytes of the log that are not a command this build can apply.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum CommandError {
    /// A newer build wrote it. The replica must halt, not skip it.
    #[error(
        "cluster command needs reader version {needs}, this build has {READER_VERSION}: \
         upgrade this node"
    )]
    TooNew {
        /// The version it needs.
        needs: u32,
    },
    /// Not a command.
    #[error("cluster command is malformed ({0}): the log entry is damaged")]
    Malformed(#[from] StateProblem),
    /// Not even protobuf.
    #[error("cluster command is not valid protobuf ({0}): the log entry is damaged")]
    NotProtobuf(#[from] prost::DecodeError),
}

impl Command {
    /// Its name, for logs and metrics.
    pub fn name(&self) -> &'static str {
        match self {
            Command::RegisterNode(_) => "register-node",
            Command::NodeBooted(_) => "node-booted",
            Command::ReplacePool { .. } => "replace-pool",
            Command::ReplaceReplica { .. } => "replace-replica",
            Command::ReportPool { .. } => "report-pool",
            Command::CreateVolume(_) => "create-volume",
            Command::ReplicaReady { .. } => "replica-ready",
            Command::GroupFormed { .. } => "family-formed",
            Command::ResizeVolume { .. } => "resize-volume",
            Command::DeleteVolume { .. } => "delete-volume",
            Command::ReplicaRemoved { .. } => "replica-removed",
            Command::AcquireLease(_) => "acquire-lease",
            Command::ReleaseLease { .. } => "release-lease",
            Command::RaiseLevel { .. } => "raise-level",
            Command::Recover { .. } => "recover",
            Command::ReplicasLeft { .. } => "replicas-left",
            Command::CreateSnapshot(_) => "create-snapshot",
            Command::DeleteSnapshot { .. } => "delete-snapshot",
            Command::SnapshotsApplied(_) => "views-taken",
            Command::DoubtSnapshots { .. } => "doubt-views",
            Command::AcquireSnapshotLease { .. } => "acquire-snapshot-lease",
            Command::ReleaseSnapshotLease { .. } => "release-snapshot-lease",
            Command::CloneVolume(_) => "clone-volume",
            Command::RollbackVolume(_) => "rollback-volume",
            Command::FlattenVolume(_) => "flatten-volume",
            Command::ChangeReplicas(_) => "change-replicas",
            Command::Roster(_) => "change-roster",
            Command::Stop(_) => "plan-stop",
            Command::Notice(_) => "notice",
            Command::Disk(..) => "change-disk",
            Command::Security(_) => "change-security",
            Command::Key(_) => "change-keys",
            Command::ModifyVolume(_) => "modify-volume",
            Command::Trash(_) => "change-trash",
            Command::Backup(_) => "change-backups",
            Command::RestoreVolume(_) => "restore-volume",
            Command::SnapshotGroup(_) => "change-snapshot-group",
        }
    }

    /// The oldest reader version that applies the command correctly; an older node halts at it. A
    /// command whose meaning changes gets a higher version. A command is proposed only
    /// once the feature level shows that all nodes understand it
    /// ([`crate::ClusterState::check_level`]).
    pub fn min_reader(&self) -> u32 {
        let own_writes = Feature::OwnWrites.since().reader_version();
        match self {
            Command::RaiseLevel { to, .. } => to.reader_version(),
            _ if self.has_request_id() => Feature::RequestIds.since().reader_version(),
            Command::AcquireLease(it) if it.owner != LeaseOwner::Unknown => {
                Feature::LeaseOwners.since().reader_version()
            }
            Command::RollbackVolume(_)
            | Command::FlattenVolume(_)
            | Command::AcquireSnapshotLease { seen_revision: Some(_), .. }
            | Command::ReleaseSnapshotLease { seen_revision: Some(_), .. } => own_writes,
            Command::CreateSnapshot(it) if !it.absent.is_empty() => own_writes,
            Command::SnapshotsApplied(it) if it.rewrites.is_some() => own_writes,
            Command::SnapshotsApplied(it) if it.cuts.iter().any(|cut| cut.at_ms.is_some()) => {
                Feature::CutTimes.since().reader_version()
            }
            Command::Key(KeyCommand::Restore(_)) => Feature::RestoredKeys.since().reader_version(),
            Command::Key(KeyCommand::Erased(_)) => Feature::Erasures.since().reader_version(),
            Command::Key(_)
            | Command::CreateVolume(CreateVolume { key: Some(_), .. })
            | Command::CloneVolume(CloneVolume { key: Some(_), .. }) => {
                Feature::Encryption.since().reader_version()
            }
            Command::ModifyVolume(_) | Command::Trash(_) => {
                Feature::Attributes.since().reader_version()
            }
            Command::CreateVolume(CreateVolume { profile, .. })
            | Command::CloneVolume(CloneVolume { profile, .. })
                if *profile != Profile::default() =>
            {
                Feature::Attributes.since().reader_version()
            }
            Command::Disk(_, DiskChange::ReplicasMax(_)) => {
                Feature::ReplicaLimits.since().reader_version()
            }
            Command::Disk(..)
            | Command::CreateVolume(CreateVolume { disks: Some(_), .. })
            | Command::CloneVolume(CloneVolume { disks: Some(_), .. }) => {
                Feature::Disks.since().reader_version()
            }
            Command::Backup(it) if matches!(**it, BackupCommand::Adopt(_)) => {
                Feature::OrphanSeries.since().reader_version()
            }
            Command::Backup(_) | Command::RestoreVolume(_) => {
                Feature::Backups.since().reader_version()
            }
            Command::SnapshotGroup(_) => Feature::SnapshotGroups.since().reader_version(),
            Command::ChangeReplicas(it) => it.step.feature().since().reader_version(),
            Command::Security(_) => Feature::Security.since().reader_version(),
            Command::Roster(_) => Feature::Roster.since().reader_version(),
            Command::Stop(_) | Command::Notice(_) => Feature::Upkeep.since().reader_version(),
            Command::CloneVolume(_) => Feature::Clones.since().reader_version(),
            Command::AcquireSnapshotLease { .. } | Command::ReleaseSnapshotLease { .. } => {
                Feature::Snapshots.since().reader_version()
            }
            Command::CreateSnapshot(_)
            | Command::DeleteSnapshot { .. }
            | Command::SnapshotsApplied(_)
            | Command::DoubtSnapshots { .. } => Feature::History.since().reader_version(),
            Command::Recover { .. } | Command::ReplicasLeft { .. } => {
                Feature::RaisedLevel.since().reader_version()
            }
            _ => Level::FIRST.reader_version(),
        }
    }

    fn has_request_id(&self) -> bool {
        match self {
            Command::CreateSnapshot(it) => it.request.is_some(),
            Command::CloneVolume(it) => it.request.is_some(),
            Command::RestoreVolume(it) => it.request.is_some(),
            Command::SnapshotGroup(SnapshotGroupCommand::Confirm(it)) => it.request.is_some(),
            _ => false,
        }
    }

    /// Its replicated form.
    pub fn encode(&self) -> Vec<u8> {
        ReaderVersion::encode_with(self.min_reader(), &self.store())
    }

    /// From its replicated form.
    ///
    /// # Errors
    /// [`CommandError::TooNew`] for one of a newer build, the others for damage.
    pub fn decode(bytes: &[u8]) -> Result<Self, CommandError> {
        match ReaderVersion::decode(bytes)?.min_reader {
            needs if needs > READER_VERSION => Err(CommandError::TooNew { needs }),
            _ => Ok(Self::load(Message::decode(bytes)?)?),
        }
    }
}

impl std::fmt::Display for Command {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.name())
    }
}

impl From<BackupCommand> for Command {
    fn from(command: BackupCommand) -> Self {
        Self::Backup(Box::new(command))
    }
}

impl From<SnapshotGroupCommand> for Command {
    fn from(command: SnapshotGroupCommand) -> Self {
        Self::SnapshotGroup(command)
    }
}
