//! Why a command was refused. A refusal is a decision of the state machine, the same on every
//! replica, and changes nothing.

use std::collections::BTreeMap;

use ballast_block::limits::{
    HOST_NAME_BYTES_MAX, NAME_BYTES_MAX, NODE_SHARDS_MAX, PEER_ADDRESS_BYTES_MAX, VOLUME_BYTES_MAX,
    VOLUME_BYTES_MIN,
};
use ballast_block::show::UNITS;
use ballast_block::{BLOCK_SIZE, GroupId, Level, NodeId, PoolId, ReplicaId, ShardId, VolumeId};
use thiserror::Error;

use crate::attributes::AttributeRefusal;
use crate::backups::BackupRefusal;
use crate::changes::ChangeRefusal;
use crate::disks::DiskRefusal;
use crate::keys::KeyRefusal;
use crate::limits::{
    LABEL_BYTES_MAX, LEASE_REASON_BYTES_MAX, NODE_LABELS_MAX, NODE_NAME_BYTES_MAX, NODE_POOLS_MAX,
};
use crate::records::LeaseMode;
use crate::roster::RosterRefusal;
use crate::security::SecurityRefusal;
use crate::snapshot_groups::SnapshotGroupRefusal;
use crate::snapshots::SnapshotRefusal;
use crate::stored::Stored;
use crate::trash::TrashRefusal;

/// The kind of a refusal; each is the gRPC status code of the same name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Stored)]
pub enum RefusalCode {
    /// The command is invalid in any state.
    #[stored(1)]
    InvalidArgument,
    /// The named object does not exist.
    #[stored(2)]
    NotFound,
    /// The object exists, with different parameters.
    #[stored(3)]
    AlreadyExists,
    /// The cluster must be changed first.
    #[stored(4)]
    FailedPrecondition,
    /// A limit or the space is used up.
    #[stored(5)]
    ResourceExhausted,
    /// The state that the caller saw has changed: read it again.
    #[stored(6)]
    Aborted,
    /// A size does not fit the object that it refers to.
    #[stored(7)]
    OutOfRange,
}

/// Why a command was refused: the thing, the problem, the remedy.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum Refusal {
    /// See the message.
    #[error(
        "volume name {name:?} is not valid: use 1 to {NAME_BYTES_MAX} of a-z, 0-9 and '-', \
         with a letter or digit at both ends, and not a UUID"
    )]
    VolumeNameInvalid { name: String },
    /// See [`SizeProblem`].
    #[error("size of {} for volume {name:?} is not valid: {problem}", exact(*size_bytes))]
    VolumeSizeInvalid { name: String, size_bytes: u64, problem: SizeProblem },
    /// See the message.
    #[error("{replicas} replicas for volume {name:?} are not valid: use 1, 3 or 5")]
    ReplicaCountInvalid { name: String, replicas: u32 },
    /// A volume of that name exists, with other parameters.
    #[error(
        "volume {name:?} exists and is different: {}; use another name, or ask for what it has",
        volume_difference(*size_bytes, *asked_bytes, *replicas, *asked_replicas)
    )]
    VolumeDiffers {
        name: String,
        size_bytes: u64,
        asked_bytes: u64,
        replicas: u32,
        asked_replicas: u32,
    },
    /// The proposer's random id is in use: a collision, or a retry under a new name.
    #[error("volume id {volume} belongs to volume {name:?}: try again with a new id")]
    VolumeIdTaken { volume: VolumeId, name: String },
    /// See the message.
    #[error(
        "volume {name:?} wants {wanted} replicas and the cluster has {}: \
         start the others, or ask for fewer replicas",
        counted(*registered, "node", "nodes")
    )]
    TooFewNodes { name: String, wanted: u32, registered: u32 },
    /// See the message.
    #[error(
        "volume {name:?} wants {wanted} replicas and only {} a working pool: \
         bring back the failed pools (see `ballastctl pool list`), or ask for fewer replicas",
        counted(*usable, "node has", "nodes have")
    )]
    TooFewUsableNodes { name: String, wanted: u32, usable: u32 },
    /// See the message.
    #[error(
        "volume {name:?} wants {wanted} replicas and only {} a pool with free \
         space: delete volumes or add pools",
        counted(*usable, "node has", "nodes have")
    )]
    NoSpace { name: String, wanted: u32, usable: u32 },
    /// A volume can't use pools of different shards; see the message.
    #[error(
        "volume {name:?} wants {wanted} replicas, all on pools of one shard number, and none has \
         that many nodes with a working pool ({}): bring back the failed pools (see `ballastctl \
         pool list`), give the nodes equally many pools, or ask for fewer replicas",
        nodes_per_shard(usable)
    )]
    TooFewUsableNodesOnOneShard { name: String, wanted: u32, usable: BTreeMap<ShardId, u32> },
    /// A volume can't use pools of different shards; see the message.
    #[error(
        "volume {name:?} wants {wanted} replicas, all on pools of one shard number, and none has \
         that many nodes with a pool with free space ({}): delete volumes or add pools",
        nodes_per_shard(usable)
    )]
    NoSpaceOnOneShard { name: String, wanted: u32, usable: BTreeMap<ShardId, u32> },
    /// See the message.
    #[error("volume {volume} does not exist: see `ballastctl volume list`")]
    UnknownVolume { volume: VolumeId },
    /// See the message.
    #[error("volume {name:?} is still being created: try again when it is ready")]
    VolumeNotReady { name: String },
    /// See the message.
    #[error("volume {name:?} is being deleted: create another one")]
    VolumeBeingDeleted { name: String },
    /// See the message.
    #[error(
        "volume {name:?} has {} and can't shrink to {}: create a smaller volume and copy",
        exact(*size_bytes),
        exact(*asked_bytes)
    )]
    ShrinkRefused { name: String, size_bytes: u64, asked_bytes: u64 },
    /// See the message.
    #[error("{group_id} does not exist: its volume was deleted")]
    UnknownGroup { group_id: GroupId },
    /// See the message.
    #[error("{replica} does not exist: its volume was deleted")]
    UnknownReplica { replica: ReplicaId },
    /// See the message.
    #[error("{replica} is lost: its pool may have forgotten what it acknowledged; remove its data")]
    ReplicaLost { replica: ReplicaId },
    /// See the message.
    #[error("{replica} is to be removed: remove its data and confirm")]
    ReplicaBeingRemoved { replica: ReplicaId },
    /// A node confirmed the removal of a replica that nobody asked it to remove.
    #[error("{replica} is not to be removed: keep its data, and report this as a bug")]
    ReplicaNotRemoving { replica: ReplicaId },
    /// See [`NodeProblem`].
    #[error("{node} can't be registered: {problem}")]
    NodeInvalid { node: NodeId, problem: NodeProblem },
    /// See the message.
    #[error(
        "node {} is {name:?}, not {asked:?}: a node keeps its name, so change it back; another \
         machine needs an id of its own",
        node.0
    )]
    NodeDiffers { node: NodeId, name: String, asked: String },
    /// See the message.
    #[error("node name {name:?} belongs to node {}: give node {} another name", owner.0, node.0)]
    NodeNameTaken { node: NodeId, name: String, owner: NodeId },
    /// See the message.
    #[error("{node} can't be registered: the cluster has {limit} nodes, which is its limit")]
    TooManyNodes { node: NodeId, limit: usize },
    /// See the message.
    #[error("{node} is not registered: register it first")]
    UnknownNode { node: NodeId },
    /// See the message.
    #[error("pool {pool} is not known: its node has not reported a start with it")]
    UnknownPool { pool: PoolId },
    /// See the message.
    #[error("boot counter 0 of pool {pool} is not valid: a start raises it to 1 at least")]
    BootCounterInvalid { pool: PoolId },
    /// See the message.
    #[error(
        "{shard} of {node} can't serve pool {pool}: a node has {NODE_SHARDS_MAX} shards at most; \
         configure fewer pools"
    )]
    ShardInvalid { node: NodeId, pool: PoolId, shard: ShardId },
    /// See the message.
    #[error(
        "pool {pool} on {shard} of {node} has a member of the cluster group ({member}), which only \
         pools of shard-0 have: put the node's pools back in their order in the configuration"
    )]
    MemberOnOtherShard { node: NodeId, pool: PoolId, shard: ShardId, member: ReplicaId },
    /// See the message.
    #[error(
        "pool {pool} belongs to {known} of its node and was started on {reported}, because the \
         pool has not recorded its shard yet: list the node's disks in the order of their shards"
    )]
    PoolShardDiffers { pool: PoolId, known: ShardId, reported: ShardId },
    /// See the message.
    #[error("pool {pool} belongs to {owner}, not to {node}: move the disk back")]
    PoolOnOtherNode { pool: PoolId, owner: NodeId, node: NodeId },
    /// See the message.
    #[error("pool {pool} was lost and never serves again: make a new pool on its disk")]
    PoolLost { pool: PoolId },
    /// See the message.
    #[error(
        "pool {pool} is not the one that {node} is known by ({known}): if that one is lost, say so \
         with `ballastctl pool replace`, and format this one as it tells you"
    )]
    PoolNotExpected { node: NodeId, pool: PoolId, known: PoolId },
    /// See the message.
    #[error(
        "pool {pool} knows of a start that the cluster does not know ({settled_boot}, the cluster \
         knows {known}): the cluster group went back in time; bring back its nodes, or if all run, \
         export the volumes (docs/guide/last-copy.md)"
    )]
    PoolAhead { pool: PoolId, settled_boot: u64, known: u64 },
    /// See the message.
    #[error(
        "{replica} can't be replaced now: it takes a majority of the other replicas to bring back \
         what it held; bring back their nodes"
    )]
    ReplicaNotReplaceable { replica: ReplicaId },
    /// See the message.
    #[error(
        "pool {pool} can't be replaced: a cluster of {nodes} can't bring back what it held; a cluster of 3 \
         or more nodes can"
    )]
    NotReplaceable { pool: PoolId, nodes: usize },
    /// See the message.
    #[error(
        "pool {pool} can't be abandoned: {left} of the {replicas} replicas of volume {name:?} would be \
         left, which is no majority, and without one nobody can say what it held; bring back its other \
         nodes first, delete the volume (from the trash too), or take its loss by force \
         (docs/guide/recover.md)"
    )]
    PoolHoldsMajority { pool: PoolId, name: String, left: usize, replicas: usize },
    /// See the message.
    #[error(
        "pool {pool} can't be abandoned: {left} of the {nodes} nodes would be left in the cluster group, \
         which is no majority; bring back the others, or finish replacing their pools, first, or take the \
         loss by force"
    )]
    PoolHoldsClusterMajority { pool: PoolId, left: usize, nodes: usize },
    /// See the message.
    #[error("pool {pool} can't be added: {node} has {NODE_POOLS_MAX} pools, which is its limit")]
    TooManyPools { node: NodeId, pool: PoolId },
    /// See the message.
    #[error(
        "host name {host:?} is not valid: use 1 to {HOST_NAME_BYTES_MAX} of letters, digits, '.', \
         '-' and '_'"
    )]
    HostInvalid { host: String },
    /// See the message.
    #[error(
        "to take a lease of volume {name:?} by force, give a reason of 1 to \
         {LEASE_REASON_BYTES_MAX} bytes without control characters: it is kept with the lease"
    )]
    LeaseReasonInvalid { name: String },
    /// Another host's lease blocks the operation. `asked` names the operation and its remedy.
    #[error("volume {name:?} is leased to host {host:?} ({mode}): {asked}")]
    VolumeLeased { name: String, host: String, mode: LeaseMode, asked: Leased },
    /// See the message.
    #[error(
        "host {host:?} has a lease of volume {name:?} already, and a different one ({mode}{}): \
         release it first",
        if *read_only { ", read-only" } else { "" }
    )]
    LeaseDiffers { name: String, host: String, mode: LeaseMode, read_only: bool },
    /// See the message.
    #[error("volume {name:?} has {limit} leases, which is the limit: release one first")]
    TooManyLeases { name: String, limit: usize },
    /// See the message.
    #[error(
        "leases of volume {name:?} have changed since the caller read them (revision {now}, not {seen}): \
         read them again"
    )]
    LeasesMovedOn { name: String, seen: u64, now: u64 },
    /// See the message.
    #[error(
        "{command} needs a newer feature level than the cluster has ({level}): see `ballastctl cluster \
         level`"
    )]
    LevelTooLow { command: &'static str, level: Level },
    /// See the message.
    #[error(
        "{node} restarted with pool {pool} while the cluster was being raised to {to}: try again"
    )]
    StartedAnew { node: NodeId, pool: PoolId, to: Level },
    /// See the message.
    #[error(
        "{node} starts pool {pool} at {known}, and the cluster is at {level}: unless the node raises \
         its pool within seconds, install the program that the other nodes run"
    )]
    StartTooOld { node: NodeId, pool: PoolId, known: Level, level: Level },
    /// See [`SnapshotRefusal`].
    #[error(transparent)]
    Snapshot(#[from] SnapshotRefusal),
    /// See [`ChangeRefusal`].
    #[error(transparent)]
    Change(#[from] ChangeRefusal),
    /// See [`RosterRefusal`].
    #[error(transparent)]
    Roster(#[from] RosterRefusal),
    /// See [`DiskRefusal`].
    #[error(transparent)]
    Disk(#[from] DiskRefusal),
    /// See [`SecurityRefusal`].
    #[error(transparent)]
    Security(#[from] SecurityRefusal),
    /// See [`KeyRefusal`].
    #[error(transparent)]
    Key(#[from] KeyRefusal),
    /// See [`AttributeRefusal`].
    #[error(transparent)]
    Attribute(#[from] AttributeRefusal),
    /// See [`TrashRefusal`].
    #[error(transparent)]
    Trash(#[from] TrashRefusal),
    /// See [`BackupRefusal`].
    #[error(transparent)]
    Backup(#[from] BackupRefusal),
    /// See [`SnapshotGroupRefusal`].
    #[error(transparent)]
    SnapshotGroup(#[from] SnapshotGroupRefusal),
    /// A refusal that came from the node that leads the cluster group, as it was worded there.
    #[error("{message}")]
    Forwarded { code: RefusalCode, message: String },
}

impl Refusal {
    /// Its kind.
    pub fn code(&self) -> RefusalCode {
        use RefusalCode as Code;
        match self {
            Refusal::VolumeNameInvalid { .. }
            | Refusal::VolumeSizeInvalid { .. }
            | Refusal::ReplicaCountInvalid { .. }
            | Refusal::ShrinkRefused { .. }
            | Refusal::HostInvalid { .. }
            | Refusal::LeaseReasonInvalid { .. }
            | Refusal::NodeInvalid { .. }
            | Refusal::ShardInvalid { .. }
            | Refusal::MemberOnOtherShard { .. }
            | Refusal::BootCounterInvalid { .. } => Code::InvalidArgument,
            Refusal::UnknownVolume { .. }
            | Refusal::UnknownGroup { .. }
            | Refusal::UnknownReplica { .. }
            | Refusal::UnknownNode { .. }
            | Refusal::UnknownPool { .. } => Code::NotFound,
            Refusal::VolumeDiffers { .. }
            | Refusal::VolumeIdTaken { .. }
            | Refusal::LeaseDiffers { .. }
            | Refusal::NodeDiffers { .. }
            | Refusal::NodeNameTaken { .. } => Code::AlreadyExists,
            Refusal::TooFewNodes { .. }
            | Refusal::TooFewUsableNodes { .. }
            | Refusal::TooFewUsableNodesOnOneShard { .. }
            | Refusal::VolumeNotReady { .. }
            | Refusal::VolumeBeingDeleted { .. }
            | Refusal::VolumeLeased { .. }
            | Refusal::ReplicaLost { .. }
            | Refusal::ReplicaBeingRemoved { .. }
            | Refusal::ReplicaNotRemoving { .. }
            | Refusal::PoolOnOtherNode { .. }
            | Refusal::PoolShardDiffers { .. }
            | Refusal::PoolLost { .. }
            | Refusal::PoolNotExpected { .. }
            | Refusal::PoolAhead { .. }
            | Refusal::NotReplaceable { .. }
            | Refusal::PoolHoldsMajority { .. }
            | Refusal::PoolHoldsClusterMajority { .. }
            | Refusal::LevelTooLow { .. }
            | Refusal::StartedAnew { .. }
            | Refusal::StartTooOld { .. }
            | Refusal::ReplicaNotReplaceable { .. } => Code::FailedPrecondition,
            Refusal::NoSpace { .. }
            | Refusal::NoSpaceOnOneShard { .. }
            | Refusal::TooManyLeases { .. }
            | Refusal::TooManyNodes { .. }
            | Refusal::TooManyPools { .. } => Code::ResourceExhausted,
            Refusal::LeasesMovedOn { .. } => Code::Aborted,
            Refusal::Snapshot(refusal) => refusal.code(),
            Refusal::Change(refusal) => refusal.code(),
            Refusal::Roster(refusal) => refusal.code(),
            Refusal::Disk(refusal) => refusal.code(),
            Refusal::Security(refusal) => refusal.code(),
            Refusal::Key(refusal) => refusal.code(),
            Refusal::Attribute(refusal) => refusal.code(),
            Refusal::Trash(refusal) => refusal.code(),
            Refusal::Backup(refusal) => refusal.code(),
            Refusal::SnapshotGroup(refusal) => refusal.code(),
            Refusal::Forwarded { code, .. } => *code,
        }
    }
}

/// What is wrong with a volume's size.
#[derive(Clone, Copy, Debug, Error, PartialEq, Eq)]
pub enum SizeProblem {
    /// It is 0.
    #[error("it is 0; the smallest volume has {}", exact(VOLUME_BYTES_MIN))]
    Zero,
    #[error("it is not a multiple of {BLOCK_SIZE}")]
    NotWholeBlocks,
    /// It is under the limit.
    #[error("the smallest volume has {}", exact(VOLUME_BYTES_MIN))]
    TooSmall,
    /// It is over the limit.
    #[error("the largest volume has {}", exact(VOLUME_BYTES_MAX))]
    TooLarge,
}

/// The operation that another host's lease blocks.
#[derive(Clone, Copy, Debug, Error, PartialEq, Eq)]
pub enum Leased {
    /// Acquiring an incompatible lease.
    #[error(
        "release it there first (unpublish it), or, if that host is gone or cut off, take it over \
         by force, with a reason (`ballastctl volume attach --force --reason TEXT`)"
    )]
    Acquire,
    /// The deletion of the volume.
    #[error(
        "a volume in use is not deleted; release its leases first (`ballastctl lease list`, \
         `ballastctl volume detach`)"
    )]
    Delete,
    /// A rollback of the volume.
    #[error(
        "a volume in use is not rolled back; stop its users and release its leases first \
         (`ballastctl volume detach`), or end them with `--force`"
    )]
    Rollback,
}

/// What is wrong with a node's registration.
#[derive(Clone, Copy, Debug, Error, PartialEq, Eq)]
pub enum NodeProblem {
    /// Node ids start at 1.
    #[error("its id is 0; number nodes from 1")]
    IdZero,
    /// Its name is not a DNS subdomain.
    #[error("its name is not a DNS name of 1 to {NODE_NAME_BYTES_MAX} of a-z, 0-9, '-' and '.'")]
    Name,
    /// Its address is not `host:port`.
    #[error("its peer address is not host:port of at most {PEER_ADDRESS_BYTES_MAX} bytes")]
    PeerAddress,
    /// Its labels are too many, too long, or have an empty key.
    #[error(
        "its labels are not at most {NODE_LABELS_MAX}, each with a key that is not empty and at \
         most {LABEL_BYTES_MAX} bytes in key and in value"
    )]
    Labels,
}

fn counted(count: u32, one: &str, several: &str) -> String {
    format!("{count} {}", if count == 1 { one } else { several })
}

/// Formats a size in the largest unit that needs no rounding: different sizes must not look alike.
pub(crate) fn exact(bytes: u64) -> String {
    let fits = |(_, scale): &(&str, u64)| bytes > 0 && bytes.is_multiple_of(*scale);
    let (unit, scale) = UNITS.into_iter().find(fits).unwrap_or(("bytes", 1));
    format!("{} {unit}", bytes / scale)
}

fn nodes_per_shard(usable: &BTreeMap<ShardId, u32>) -> String {
    let parts: Vec<String> =
        usable.iter().map(|(shard, nodes)| format!("{shard}: {nodes}")).collect();
    parts.join(", ")
}

fn volume_difference(size: u64, asked_size: u64, replicas: u32, asked_replicas: u32) -> String {
    let mut parts = Vec::new();
    if size != asked_size {
        parts.push(format!("it has {}, not {}", exact(size), exact(asked_size)));
    }
    if replicas != asked_replicas {
        parts.push(format!("it has {replicas} replicas, not {asked_replicas}"));
    }
    parts.join(", and ")
}
