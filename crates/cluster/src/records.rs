//! The records of nodes, pools, volumes, leases and replicas.

use std::collections::BTreeMap;
use std::num::NonZeroU64;

use ballast_block::{
    DiskClass, Epoch, Feature, GroupId, Level, NodeId, NodeShard, PoolId, ReplicaId, Sequence,
    ShardId, SnapshotId, VolumeId,
};

use crate::attributes::{Goal, Profile};
use crate::backups::VolumeBackups;
use crate::changes::Changes;
use crate::codec::AddedByEncode;
use crate::disks::Disk;
use crate::keys::Encryption;
use crate::roster::Duty;
use crate::snapshots::{Ancestry, Base, Rewrites, Snapshot, SnapshotPhase, Snapshots, Start};
use crate::stops::Maintenance;
use crate::stored::{Form, Keyed, Record, StateProblem, Stored};
use crate::trash::Trashed;

/// A storage node.
#[derive(Clone, Debug, PartialEq, Eq, Stored)]
pub struct Node {
    /// Its number.
    #[stored(1, uint32)]
    pub id: NodeId,
    /// Its name: in Kubernetes, the node's name. Never changes for an id.
    #[stored(2, string)]
    pub name: String,
    /// Where its peers reach it: `host:port`.
    #[stored(3, string)]
    pub peer_address: String,
    /// Topology and other labels from the administrator.
    #[stored(4, map = "string, string")]
    pub labels: BTreeMap<String, String>,
    /// Its lifecycle state.
    #[stored(5, enumeration)]
    pub state: NodeState,
    /// Its member id in the cluster group, if the cluster gave it one. A listed node's first member
    /// has the node's number.
    #[stored(6, uint64, zero_is_none)]
    pub member: Option<ReplicaId>,
    /// It waits for a first pool with a new member: it has just joined, or its pool was abandoned.
    #[stored(7, bool)]
    pub replacing: bool,
    /// While it waits: the last member id that it was given to format with, from `member` on.
    #[stored(8, uint64)]
    pub last_granted: Option<ReplicaId>,
    /// A further member, which it keeps in memory while its first pool does not open. That one
    /// never votes.
    #[stored(12, uint64)]
    pub stand_in: Option<ReplicaId>,
    /// Whether it votes in the cluster group, as the group's leader last reported.
    #[stored(9, bool, with = IsLearner)]
    pub votes: bool,
    /// What the administrator wants of it.
    #[stored(10, enumeration, omit_default)]
    pub duty: Duty,
    /// Its permission to stop.
    #[stored(11, message)]
    pub maintenance: Option<Maintenance>,
}

impl Node {
    /// Whether it waits for a first pool that has this member.
    pub fn expects(&self, member: ReplicaId) -> bool {
        let first = self.cluster_member();
        self.replacing && (first..=self.last_granted.unwrap_or(first)).contains(&member)
    }

    /// The id of its member in the cluster group.
    pub fn cluster_member(&self) -> ReplicaId {
        self.member.unwrap_or(ReplicaId(u64::from(self.id.0)))
    }
}

impl Keyed for Node {
    type Key = NodeId;

    fn key(&self) -> NodeId {
        self.id
    }
}

/// Stores [`Node::votes`] inverted, because the nodes of older versions all vote.
struct IsLearner;

impl Form<bool> for IsLearner {
    type Record = bool;

    fn store(votes: &bool) -> bool {
        !votes
    }

    fn load(is_learner: bool) -> Result<bool, StateProblem> {
        Ok(!is_learner)
    }
}

/// A node's lifecycle state. Liveness is not replicated: each peer observes it for itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Stored)]
pub enum NodeState {
    /// Known by name, has never started with a pool.
    #[stored(1)]
    Registered,
    /// Has started with a pool at least once.
    #[stored(2)]
    Active,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Stored)]
pub struct Pool {
    /// Its id, from its superblock.
    #[stored(1, bytes)]
    pub id: PoolId,
    /// The node that holds it.
    #[stored(2, uint32)]
    pub node: NodeId,
    /// The node's shard that serves it, as at its first start. Never changes.
    #[stored(8, uint32)]
    pub shard: ShardId,
    /// The start counter of its superblock, as last accepted. Only grows.
    #[stored(3, uint64)]
    pub boot_counter: u64,
    /// The process that reported that start; tells a repeated report from a second start.
    #[stored(4, fixed64)]
    pub incarnation: u64,
    /// The last accepted mark. A pool that has it neither as settled nor as offered was rolled back
    /// (hazard **amnesia**). `None` if a version without marks reported the pool.
    #[stored(7, fixed64, zero_is_none)]
    pub mark: Option<NonZeroU64>,
    /// Its size and use, as last reported.
    #[stored(5, message)]
    pub space: PoolSpace,
    /// Whether it may be used.
    #[stored(6, enumeration)]
    pub state: PoolState,
    /// What it lies on.
    #[stored(9, message, omit_default)]
    pub disk: Disk,
}

impl Pool {
    /// The shard that serves it.
    pub fn place(&self) -> NodeShard {
        self.node.at(self.shard)
    }
}

impl Keyed for Pool {
    type Key = PoolId;

    fn key(&self) -> PoolId {
        self.id
    }
}

/// Approximate size and use of a pool: for placement and display, not for admission.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Stored)]
pub struct PoolSpace {
    /// Bytes that volumes can ever use: reserves are subtracted.
    #[stored(1, uint64)]
    pub capacity_bytes: u64,
    /// Bytes of these that can't be given to new writes now.
    #[stored(2, uint64)]
    pub used_bytes: u64,
}

impl PoolSpace {
    /// Bytes left.
    pub fn free_bytes(&self) -> u64 {
        self.capacity_bytes.saturating_sub(self.used_bytes)
    }

    /// Whether `now` differs enough from what was last reported to be worth a replicated command:
    /// by 1/64 of the capacity, or the pool has just become full or stopped being so.
    pub fn worth_reporting(&self, now: &PoolSpace) -> bool {
        self.capacity_bytes != now.capacity_bytes
            || self.used_bytes.abs_diff(now.used_bytes) >= (now.capacity_bytes / 64).max(1)
            || (self.free_bytes() == 0) != (now.free_bytes() == 0)
    }
}

/// Whether a pool may be used.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Stored)]
pub enum PoolState {
    /// Works.
    #[stored(1)]
    Ok,
    /// Its last write failed or was overdue. Its replicas keep their ids: it may come back.
    #[stored(2)]
    Failed,
    /// Gone, or may have forgotten what it acknowledged: it and its replicas never serve again.
    #[stored(3)]
    Lost,
}

#[derive(Clone, Debug, PartialEq, Eq, Stored)]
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
    /// The Raft group that replicates it.
    #[stored(4, uint64)]
    pub group_id: GroupId,
    /// Its *home*: the shard number of its first replica, and below feature level 6 of all. Its
    /// log names only the members' shards that differ from this, so it never changes.
    #[stored(10, uint32)]
    pub shard: ShardId,
    /// How many replicas it is to have.
    #[stored(5, uint32)]
    pub replica_count: u32,
    /// The replicas that count, lost ones included, in rising order. `changes` has the others.
    #[stored(6, uint64)]
    pub replicas: Vec<ReplicaId>,
    /// When its creation was asked for, milliseconds since 1970 by the proposer's wall clock.
    #[stored(7, uint64)]
    pub created_at_ms: u64,
    /// Its lifecycle phase.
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
    /// The newest snapshot revision that its group has reported as applied.
    #[stored(16, uint64)]
    pub snapshots_reported: u64,
    /// Its user has deleted it, and it stays only for its snapshots. It remains in phase `Ready`
    /// until they are gone, so that its replicas are repaired like any others.
    #[stored(17, bool)]
    pub headless: bool,
    /// What it was made from, if it is a clone.
    #[stored(18, message)]
    pub ancestry: Option<Ancestry>,
    /// Its rollbacks, and whether it is flattened.
    #[stored(19, message, omit_default)]
    pub rewrites: Rewrites,
    /// The changes of its replicas.
    #[stored(20, message, omit_default)]
    pub changes: Changes,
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
    /// Its attributes and its claim.
    #[stored(25, message, omit_default)]
    pub profile: Profile,
    /// What the planner has yet to bring about.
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
        if self.changes.widening || self.is_restoring() {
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

    /// The lease of a host.
    pub fn lease(&self, host: &str) -> Option<&Lease> {
        self.leases.iter().find(|lease| lease.host == host)
    }

    /// The lease with that epoch.
    pub fn lease_of_epoch(&self, epoch: Epoch) -> Option<&Lease> {
        self.leases.iter().find(|lease| lease.epoch == epoch)
    }
}

/// Which host may use a volume, and how.
#[derive(Clone, Debug, PartialEq, Eq, Stored)]
pub struct Lease {
    /// The host: in Kubernetes, the node that the pod runs on.
    #[stored(1, string)]
    pub host: String,
    /// How the host uses the volume, and whether others may too.
    #[stored(2, enumeration)]
    pub mode: LeaseMode,
    /// Whether its writes are refused.
    #[stored(3, bool)]
    pub read_only: bool,
    /// The fencing token. It is unique in the cluster for ever, even after the volume is deleted:
    /// any later lease of any volume has a higher epoch.
    #[stored(4, uint64)]
    pub epoch: Epoch,
    /// When it was requested, milliseconds since 1970 by the proposer's wall clock. For display
    /// only.
    #[stored(5, uint64)]
    pub acquired_at_ms: u64,
    /// Why it was taken by force; else empty.
    #[stored(6, string)]
    pub reason: String,
    /// Whose own device it is for.
    #[stored(7, string, optional)]
    pub owner: LeaseOwner,
}

/// The administrator who took a lease for a device of their own. Only that one's certificate still
/// opens the lease after it has expired.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LeaseOwner {
    /// It was granted below the level that records this, or to an administrator without a
    /// certificate.
    Unknown,
    /// It was granted for another's use.
    Nobody,
    /// The identity in that administrator's certificate.
    Admin(String),
}

impl LeaseOwner {
    /// What a cluster at `level` records of it.
    #[must_use]
    pub fn at(self, level: Level) -> Self {
        if level.has(Feature::LeaseOwners) { self } else { Self::Unknown }
    }
}

impl Stored for LeaseOwner {
    type Record = Option<String>;

    fn store(&self) -> Option<String> {
        match self {
            Self::Unknown => None,
            Self::Nobody => Some(String::new()),
            Self::Admin(identity) => Some(identity.clone()),
        }
    }

    fn load(record: Option<String>) -> Result<Self, StateProblem> {
        Ok(match record {
            None => Self::Unknown,
            Some(identity) if identity.is_empty() => Self::Nobody,
            Some(identity) => Self::Admin(identity),
        })
    }
}

/// A lease's access mode. Leases can coexist only if all are `Readers` or all are `Writers`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Stored)]
pub enum LeaseMode {
    /// One host, one use of it there.
    #[stored(1)]
    SingleNodeWriter,
    /// One host, several uses of it there.
    #[stored(2)]
    SingleNodeMultiWriter,
    /// One host, and one publish target on it: ReadWriteOncePod.
    #[stored(3)]
    SingleNodePublisher,
    /// Many hosts that read. Always read-only.
    #[stored(4)]
    Readers,
    /// Many hosts that write: raw blocks only, they must agree among themselves.
    #[stored(5)]
    Writers,
}

impl LeaseMode {
    /// Whether several hosts may have a lease of this mode at a time.
    pub fn is_shared(self) -> bool {
        matches!(self, LeaseMode::Readers | LeaseMode::Writers)
    }

    /// Whether a lease of this mode can coexist with another host's lease of mode `other`.
    pub fn goes_with(self, other: LeaseMode) -> bool {
        self == other && self.is_shared()
    }

    /// Its name in messages and on the command line.
    pub fn name(self) -> &'static str {
        match self {
            LeaseMode::SingleNodeWriter => "single-node-writer",
            LeaseMode::SingleNodeMultiWriter => "single-node-multi-writer",
            LeaseMode::SingleNodePublisher => "single-node-publisher",
            LeaseMode::Readers => "readers",
            LeaseMode::Writers => "writers",
        }
    }
}

impl std::fmt::Display for LeaseMode {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.name())
    }
}

/// A volume's lifecycle phase.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Stored)]
pub enum VolumePhase {
    /// Placed; its Raft group is not formed yet.
    #[stored(1)]
    Creating,
    /// Its Raft group was formed: it can be used.
    #[stored(2)]
    Ready,
    /// Its data is being removed; its name is free again.
    #[stored(3)]
    Deleting,
}

/// A replica: one node's copy of a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Stored)]
pub struct Replica {
    /// Its id, which is its Raft member id too.
    #[stored(1, uint64)]
    pub id: ReplicaId,
    /// Its volume's group.
    #[stored(2, uint64)]
    pub group_id: GroupId,
    /// The node that holds it.
    #[stored(3, uint32)]
    pub node: NodeId,
    /// The pool that holds it.
    #[stored(4, bytes)]
    pub pool: PoolId,
    /// Its lifecycle state.
    #[stored(5, enumeration)]
    pub state: ReplicaState,
}

/// A replica's lifecycle state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Stored)]
pub enum ReplicaState {
    /// Its node has yet to create it.
    #[stored(1)]
    Creating,
    /// It exists in its pool.
    #[stored(2)]
    Ready,
    /// Its pool was lost. It never votes again.
    #[stored(3)]
    Lost,
    /// Its node has yet to remove it and confirm that.
    #[stored(4)]
    Removing,
    /// Its pool confirmed the removal. Kept until all of the volume's replicas are removed, so that
    /// a node that was away learns of the removal.
    #[stored(5)]
    Removed,
}

impl ReplicaState {
    /// Whether a replica in this state serves, or will once it is made.
    pub fn may_serve(self) -> bool {
        matches!(self, ReplicaState::Creating | ReplicaState::Ready)
    }
}
