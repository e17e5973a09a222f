//! The state as bytes, for checkpoints and for catching a member up: `"BLSTCLU1"`, CRC-32 of the
//! rest (little-endian), then a `StateRecord`.

use std::num::NonZeroU64;

use ballast_block::checksum::crc32;
use ballast_block::limits::NODE_SHARDS_MAX;
use ballast_block::{
    ClusterId, Epoch, Feature, GroupId, Level, NodeId, PoolId, ReplicaId, ShardId, VolumeId,
};
use prost::Message;
use thiserror::Error;

use crate::attributes::Goal;
use crate::attributes::wire::ProfileRecord;
use crate::backups;
use crate::changes::wire::ChangesRecord;
use crate::command::READER_VERSION;
use crate::disks::wire::{DiskRecord, class, class_number};
use crate::keys::erasures::ErasuresRecord;
use crate::keys::wire::KeyRecord;
use crate::leases::are_sound;
use crate::notices::wire::NoticesRecord;
use crate::records::{Lease, LeaseOwner, Node, Pool, Replica, ReplicaState, Volume, VolumePhase};
use crate::roster::Duty;
use crate::security::wire::RulesRecord;
use crate::snapshot_groups;
use crate::snapshots::codec::{rewrites, rewrites_record, snapshots};
use crate::state::{ClusterState, FIRST_REPLICA};
use crate::wire::{
    LeaseRecord, NodeRecord, PoolRecord, ReplicaRecord, StateRecord, UnknownNumber, VolumeRecord,
};

const MAGIC: [u8; 8] = *b"BLSTCLU1";
const HEADER_BYTES: usize = MAGIC.len() + 4;

/// Bytes that are not a state this build can use.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum StateError {
    /// The bytes are too short, or have the wrong magic number.
    #[error("this is not a cluster state (its first bytes are wrong): give the right file")]
    NotAState,
    /// Damaged.
    #[error("cluster state fails its checksum: it is damaged; take it from another node")]
    Checksum,
    /// A newer build wrote it.
    #[error(
        "cluster state needs reader version {needs}, this build has {READER_VERSION}: \
         upgrade this node"
    )]
    TooNew {
        /// The version it needs.
        needs: u32,
    },
    /// The checksum is right and the contents are not: a bug of the build that wrote it.
    #[error("cluster state is not valid protobuf ({0}); take it from another node")]
    NotProtobuf(#[from] prost::DecodeError),
    /// The checksum is right and the contents contradict each other: a bug.
    #[error("cluster state contradicts itself: {0}; take it from another node")]
    Inconsistent(#[from] StateProblem),
}

/// A contradiction in a state. None can come about by [`ClusterState::apply`].
#[derive(Clone, Copy, Debug, Error, PartialEq, Eq)]
pub enum StateProblem {
    /// An id is not 16 bytes.
    #[error("an id is not 16 bytes")]
    IdLength,
    /// A state or phase has an unknown number.
    #[error("a state or phase has an unknown number")]
    UnknownNumber,
    /// Two records have one id, or two volumes or snapshots one name.
    #[error("an id or a name occurs twice")]
    Duplicate,
    /// An id counter would give out an id that is in use, or 0.
    #[error("an id counter is behind the ids in use")]
    CounterBehind,
    /// A pool or replica is on a node that is not there.
    #[error("a pool or a replica is on an unknown node")]
    UnknownNode,
    /// A replica is in a pool that is not there, or on another node than its pool.
    #[error("a replica's pool is not on its node")]
    PoolMismatch,
    /// A volume's list of replicas and the replicas differ.
    #[error("a volume and its replicas disagree")]
    ReplicaMismatch,
    /// A shard's number is over the limit.
    #[error("a shard's number is over the limit")]
    ShardInvalid,
    /// Below feature level 6, a replica's pool is of another shard than its volume.
    #[error("a replica is on another shard than its volume")]
    ShardMismatch,
    /// Two replicas of one volume are on one shard of one node.
    #[error("two replicas of one volume are on one shard of one node")]
    SharedNode,
    /// A replica is being removed that is neither dropped nor of a deleted volume, or the reverse.
    #[error("a replica is in a state that its volume's phase rules out")]
    PhaseMismatch,
    /// A volume's leases are incompatible, or one has an epoch that was never issued.
    #[error("a volume's leases contradict each other")]
    LeaseMismatch,
    /// A snapshot stays that nothing needs, one that is needed is being deleted, or a volume's
    /// phase or snapshot revision does not fit its snapshots.
    #[error("a volume and its snapshots disagree")]
    SnapshotMismatch,
    /// A clone's base is gone, differs from the clone's record of it, or is not on the clone's
    /// pools.
    #[error("a clone and its base disagree")]
    BaseMismatch,
    /// A restore has no volume or the reverse, or a job's number was not given out.
    #[error("a job and its volume disagree")]
    JobMismatch,
    /// A group of snapshots lacks its members, or a member its group.
    #[error("a group of snapshots and its members disagree")]
    GroupMismatch,
}

impl From<UnknownNumber> for StateProblem {
    fn from(_: UnknownNumber) -> Self {
        StateProblem::UnknownNumber
    }
}

impl ClusterState {
    /// The whole state as bytes. Equal states give equal bytes.
    pub fn encode(&self) -> Vec<u8> {
        let volumes = self.volumes.values().map(with_snapshots).collect();
        let body = StateRecord { volumes, ..self.without_volumes() }.encode_to_vec();
        let mut bytes = Vec::with_capacity(HEADER_BYTES + body.len());
        bytes.extend_from_slice(&MAGIC);
        bytes.extend_from_slice(&crc32(&body).to_le_bytes());
        bytes.extend_from_slice(&body);
        bytes
    }

    /// The length of [`ClusterState::encode`]. Looks at no snapshot: their lists know their
    /// lengths.
    pub(crate) fn encoded_length(&self) -> usize {
        let with_tag = |volume: &Volume| {
            let bytes = VolumeRecord::from(volume).encoded_len() + volume.snapshots.encoded_bytes();
            1 + prost::length_delimiter_len(bytes) + bytes
        };
        let volumes: usize = self.volumes.values().map(with_tag).sum();
        HEADER_BYTES + self.without_volumes().encoded_len() + volumes
    }

    fn without_volumes(&self) -> StateRecord {
        StateRecord {
            min_reader: self.level.reader_version(),
            cluster: self.cluster.as_bytes().to_vec(),
            generation: self.generation,
            revision: self.revision,
            next_group: self.next_group,
            next_replica: self.next_replica,
            nodes: self.nodes.values().map(NodeRecord::from).collect(),
            pools: self.pools.values().map(PoolRecord::from).collect(),
            volumes: Vec::new(),
            replicas: self.replicas.values().map(ReplicaRecord::from).collect(),
            level: self.level.number(),
            removed: self.removed.iter().map(|node| node.0).collect(),
            weakened_at: self.weakened_at,
            notices: NoticesRecord::of(&self.notices),
            is_planner_paused: self.is_planner_paused,
            keep_deleted_seconds: self.keep_deleted_seconds,
            backups: self.backups.record(),
            snapshot_groups: self.snapshot_groups.all().cloned().collect(),
            security: RulesRecord::of(&self.security),
            keys: self.keys.values().map(KeyRecord::from).collect(),
            erasures: ErasuresRecord::of(&self.erasures),
        }
    }

    /// Decodes the output of [`ClusterState::encode`].
    ///
    /// # Errors
    /// [`StateError`]: the bytes are damaged, from a newer version, or inconsistent.
    pub fn decode(bytes: &[u8]) -> Result<Self, StateError> {
        let (magic, rest) = bytes.split_first_chunk().ok_or(StateError::NotAState)?;
        if *magic != MAGIC {
            return Err(StateError::NotAState);
        }
        let (crc, body) = rest.split_first_chunk().ok_or(StateError::NotAState)?;
        if u32::from_le_bytes(*crc) != crc32(body) {
            return Err(StateError::Checksum);
        }
        let record = StateRecord::decode(body)?;
        if record.min_reader > READER_VERSION {
            return Err(StateError::TooNew { needs: record.min_reader });
        }
        let state = ClusterState::from_record(record)?;
        state.check()?;
        Ok(state)
    }

    fn from_record(record: StateRecord) -> Result<Self, StateProblem> {
        let mut state = ClusterState::new(ClusterId::from_bytes(id_bytes(&record.cluster)?));
        state.generation = record.generation;
        state.revision = record.revision;
        state.level = Level::from_number(record.level);
        state.next_group = record.next_group;
        state.next_replica = record.next_replica;
        *state.removed = record.removed.into_iter().map(NodeId).collect();
        state.weakened_at = record.weakened_at;
        *state.notices = record.notices.unwrap_or_default().try_into()?;
        state.is_planner_paused = record.is_planner_paused;
        state.keep_deleted_seconds = record.keep_deleted_seconds;
        *state.security = record.security.unwrap_or_default().try_into()?;
        *state.keys = record.keys.into_iter().map(KeyRecord::by_name).collect();
        *state.erasures = record.erasures.unwrap_or_default().try_into()?;
        state.backups = record.backups.unwrap_or_default().try_into()?;
        state.snapshot_groups = record.snapshot_groups.try_into()?;
        for node in record.nodes {
            let node = Node::try_from(node)?;
            once(state.nodes.insert(node.id, node))?;
        }
        for pool in record.pools {
            let pool = Pool::try_from(pool)?;
            once(state.pools.insert(pool.id, pool))?;
        }
        for replica in record.replicas {
            let replica = Replica::try_from(replica)?;
            once(state.replicas.insert(replica))?;
        }
        for volume in record.volumes {
            let volume = Volume::try_from(volume)?;
            if volume.is_live() {
                once(state.names.insert(volume.name.clone(), volume.id))?;
            }
            once(state.volume_groups.insert(volume.group_id, volume.id))?;
            once(state.volumes.insert(volume.id, volume))?;
        }
        state.index_snapshots()?;
        Ok(state)
    }

    /// Checks the invariants that hold after every command.
    ///
    /// # Errors
    /// The first [`StateProblem`] found.
    pub fn check(&self) -> Result<(), StateProblem> {
        let last_group = self.volume_groups.keys().next_back().map_or(0, |group_id| group_id.0);
        let members = self
            .nodes
            .values()
            .filter_map(|node| node.last_granted.or(node.member).max(node.stand_in));
        let replicas = self.replicas.keys().copied().chain(members);
        let last_replica = replicas.max().map_or(0, |replica| replica.0);
        if self.next_group <= last_group || self.next_replica <= last_replica.max(FIRST_REPLICA - 1)
        {
            return Err(StateProblem::CounterBehind);
        }
        if self.nodes.keys().any(|node| self.removed.contains(node)) {
            return Err(StateProblem::Duplicate);
        }
        if self.pools.values().any(|pool| !self.nodes.contains_key(&pool.node)) {
            return Err(StateProblem::UnknownNode);
        }
        if self.pools.values().any(|pool| pool.shard.0 as usize >= NODE_SHARDS_MAX) {
            return Err(StateProblem::ShardInvalid);
        }
        let listed: usize = self.volumes.values().map(|it| it.all_replicas().count()).sum();
        if listed != self.replicas.len() {
            return Err(StateProblem::ReplicaMismatch);
        }
        self.volumes.values().try_for_each(|volume| self.check_volume(volume))?;
        backups::check(self)?;
        snapshot_groups::check(self)?;
        self.check_snapshots()
    }

    fn check_volume(&self, volume: &Volume) -> Result<(), StateProblem> {
        let has_any_pool = self.level.has(Feature::AnyPool);
        let mut places = Vec::with_capacity(volume.replicas.len());
        if !are_sound(volume) || Epoch::encode(volume.last_epoch) > self.revision {
            return Err(StateProblem::LeaseMismatch);
        }
        let mut leaving = volume.change().into_iter().flat_map(|change| &change.drop);
        if !volume.replicas.is_sorted_by(|a, b| a < b)
            || leaving.any(|id| !volume.replicas.contains(id))
        {
            return Err(StateProblem::ReplicaMismatch);
        }
        for id in volume.all_replicas() {
            let replica = self.replicas.get(&id).ok_or(StateProblem::ReplicaMismatch)?;
            if replica.group_id != volume.group_id {
                return Err(StateProblem::ReplicaMismatch);
            }
            let pool = self.pools.get(&replica.pool).ok_or(StateProblem::PoolMismatch)?;
            if pool.node != replica.node {
                return Err(StateProblem::PoolMismatch);
            }
            if pool.shard != volume.shard && !has_any_pool {
                return Err(StateProblem::ShardMismatch);
            }
            let removal = matches!(replica.state, ReplicaState::Removing | ReplicaState::Removed);
            let is_dropped = volume.changes.dropped.contains(&id);
            if removal != (is_dropped || volume.phase == VolumePhase::Deleting) {
                return Err(StateProblem::PhaseMismatch);
            }
            places.push(pool.place());
        }
        places.sort();
        if places.array_windows().any(|[a, b]| a == b) {
            return Err(StateProblem::SharedNode);
        }
        Ok(())
    }
}

/// Refuses what an insertion has replaced.
fn once<V>(replaced: Option<V>) -> Result<(), StateProblem> {
    match replaced {
        None => Ok(()),
        Some(_) => Err(StateProblem::Duplicate),
    }
}

pub(crate) fn id_bytes(bytes: &[u8]) -> Result<[u8; 16], StateProblem> {
    bytes.try_into().map_err(|_| StateProblem::IdLength)
}

impl From<&Node> for NodeRecord {
    fn from(node: &Node) -> Self {
        let mut record = NodeRecord {
            id: node.id.0,
            name: node.name.clone(),
            peer_address: node.peer_address.clone(),
            labels: node.labels.clone(),
            state: 0,
            member: node.member.map_or(0, |member| member.0),
            replacing: node.replacing,
            last_granted: node.last_granted.map(|member| member.0),
            stand_in: node.stand_in.map(|member| member.0),
            is_learner: !node.votes,
            duty: None,
            maintenance: node.maintenance.as_ref().map(Into::into),
        };
        if node.duty != Duty::Serving {
            record.set_duty(node.duty.into());
        }
        record.set_state(node.state.into());
        record
    }
}

impl TryFrom<NodeRecord> for Node {
    type Error = StateProblem;

    fn try_from(record: NodeRecord) -> Result<Self, StateProblem> {
        let state = record.state().try_into()?;
        let duty = record.duty.map_or(Ok(Duty::Serving), |_| record.duty().try_into())?;
        Ok(Node {
            id: NodeId(record.id),
            name: record.name,
            peer_address: record.peer_address,
            labels: record.labels,
            state,
            member: (record.member != 0).then_some(ReplicaId(record.member)),
            replacing: record.replacing,
            last_granted: record.last_granted.map(ReplicaId),
            stand_in: record.stand_in.map(ReplicaId),
            votes: !record.is_learner,
            duty,
            maintenance: record.maintenance.map(Into::into),
        })
    }
}

impl From<&Pool> for PoolRecord {
    fn from(pool: &Pool) -> Self {
        let mut record = PoolRecord {
            id: pool.id.as_bytes().to_vec(),
            node: pool.node.0,
            shard: pool.shard.0,
            boot_counter: pool.boot_counter,
            incarnation: pool.incarnation,
            space: Some(pool.space.into()),
            state: 0,
            mark: pool.mark.map_or(0, NonZeroU64::get),
            disk: DiskRecord::of(&pool.disk),
        };
        record.set_state(pool.state.into());
        record
    }
}

impl TryFrom<PoolRecord> for Pool {
    type Error = StateProblem;

    fn try_from(record: PoolRecord) -> Result<Self, StateProblem> {
        Ok(Pool {
            id: PoolId::from_bytes(id_bytes(&record.id)?),
            node: NodeId(record.node),
            shard: ShardId(record.shard),
            boot_counter: record.boot_counter,
            incarnation: record.incarnation,
            mark: NonZeroU64::new(record.mark),
            space: record.space.unwrap_or_default().into(),
            disk: record.disk.map(TryInto::try_into).transpose()?.unwrap_or_default(),
            state: record.state().try_into()?,
        })
    }
}

fn with_snapshots(volume: &Volume) -> VolumeRecord {
    VolumeRecord { snapshots: volume.snapshots.iter().map(Into::into).collect(), ..volume.into() }
}

/// Without the snapshots, so that a reply does not grow with their number.
impl From<&Volume> for VolumeRecord {
    fn from(volume: &Volume) -> Self {
        let mut record = VolumeRecord {
            id: volume.id.as_bytes().to_vec(),
            name: volume.name.clone(),
            size_bytes: volume.size_bytes,
            group_id: volume.group_id.0,
            shard: volume.shard.0,
            replica_count: volume.replica_count,
            replicas: volume.replicas.iter().map(|replica| replica.0).collect(),
            created_at_ms: volume.created_at_ms,
            phase: 0,
            founded_bytes: if volume.founded_bytes == volume.size_bytes {
                0
            } else {
                volume.founded_bytes
            },
            leases: volume.leases.iter().map(LeaseRecord::from).collect(),
            last_epoch: Epoch::encode(volume.last_epoch),
            lease_revision: volume.lease_revision,
            snapshots: Vec::new(),
            snapshot_revision: volume.snapshot_revision,
            snapshots_reported: volume.snapshots_reported,
            headless: volume.headless,
            ancestry: volume.ancestry.as_ref().map(|ancestry| Box::new(ancestry.into())),
            rewrites: rewrites_record(&volume.rewrites),
            changes: ChangesRecord::of(&volume.changes),
            chosen_leader: volume.chosen_leader.map(|node| node.0),
            chosen_nodes: volume.chosen_nodes.iter().map(|node| node.0).collect(),
            disks: volume.disks.map(class_number),
            encryption: volume.encryption.clone().map(|it| Box::new((*it).into())),
            profile: ProfileRecord::of(&volume.profile),
            goal_replicas: volume.goal.replicas,
            moves_to_class: volume.goal.moves_to_class,
            modified_at: volume.modified_at,
            trashed: volume.trashed,
            backups: volume.backups.clone(),
        };
        record.set_phase(volume.phase.into());
        record
    }
}

impl TryFrom<VolumeRecord> for Volume {
    type Error = StateProblem;

    fn try_from(record: VolumeRecord) -> Result<Self, StateProblem> {
        let phase = record.phase().try_into()?;
        let id = VolumeId::from_bytes(id_bytes(&record.id)?);
        Ok(Volume {
            id,
            name: record.name,
            size_bytes: record.size_bytes,
            founded_bytes: match record.founded_bytes {
                0 => record.size_bytes,
                founded => founded,
            },
            group_id: GroupId(record.group_id),
            shard: ShardId(record.shard),
            replica_count: record.replica_count,
            replicas: record.replicas.into_iter().map(ReplicaId).collect(),
            created_at_ms: record.created_at_ms,
            phase,
            leases: record.leases.into_iter().map(Lease::try_from).collect::<Result<_, _>>()?,
            last_epoch: Epoch::new(record.last_epoch),
            lease_revision: record.lease_revision,
            snapshots: snapshots(id, record.snapshots)?,
            snapshot_revision: record.snapshot_revision,
            snapshots_reported: record.snapshots_reported,
            headless: record.headless,
            ancestry: record.ancestry.map(|ancestry| (*ancestry).try_into()).transpose()?,
            rewrites: rewrites(*record.rewrites.unwrap_or_default())?,
            changes: (*record.changes.unwrap_or_default()).try_into()?,
            chosen_leader: record.chosen_leader.map(NodeId),
            chosen_nodes: record.chosen_nodes.into_iter().map(NodeId).collect(),
            disks: record.disks.map(class).transpose()?,
            encryption: record.encryption.map(|it| Box::new((*it).into())),
            profile: record.profile.try_into()?,
            goal: Goal { replicas: record.goal_replicas, moves_to_class: record.moves_to_class },
            modified_at: record.modified_at,
            trashed: record.trashed,
            backups: record.backups,
        })
    }
}

impl From<&Lease> for LeaseRecord {
    fn from(lease: &Lease) -> Self {
        let mut record = LeaseRecord {
            host: lease.host.clone(),
            mode: 0,
            read_only: lease.read_only,
            epoch: lease.epoch.get(),
            acquired_at_ms: lease.acquired_at_ms,
            reason: lease.reason.clone(),
            owner: lease.owner.encode(),
        };
        record.set_mode(lease.mode.into());
        record
    }
}

impl TryFrom<LeaseRecord> for Lease {
    type Error = StateProblem;

    fn try_from(record: LeaseRecord) -> Result<Self, StateProblem> {
        let mode = record.mode().try_into()?;
        Ok(Lease {
            host: record.host,
            mode,
            read_only: record.read_only,
            epoch: Epoch::new(record.epoch).ok_or(StateProblem::LeaseMismatch)?,
            acquired_at_ms: record.acquired_at_ms,
            reason: record.reason,
            owner: LeaseOwner::decode(record.owner),
        })
    }
}

impl From<&Replica> for ReplicaRecord {
    fn from(replica: &Replica) -> Self {
        let mut record = ReplicaRecord {
            id: replica.id.0,
            group_id: replica.group_id.0,
            node: replica.node.0,
            pool: replica.pool.as_bytes().to_vec(),
            state: 0,
        };
        record.set_state(replica.state.into());
        record
    }
}

impl TryFrom<ReplicaRecord> for Replica {
    type Error = StateProblem;

    fn try_from(record: ReplicaRecord) -> Result<Self, StateProblem> {
        Ok(Replica {
            id: ReplicaId(record.id),
            group_id: GroupId(record.group_id),
            node: NodeId(record.node),
            pool: PoolId::from_bytes(id_bytes(&record.pool)?),
            state: record.state().try_into()?,
        })
    }
}
