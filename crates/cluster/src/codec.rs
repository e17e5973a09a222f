//! The state and replies as bytes, and the checks of a decoded state.
//!
//! The state is encoded for checkpoints and for catching a member up: `"BLSTCLU1"`, the CRC-32 of
//! the rest (little-endian), and then the state's record. A reply is encoded for a node that has
//! forwarded its command to the cluster group's leader, and is never stored.

use ballast_block::checksum::crc32;
use ballast_block::limits::NODE_SHARDS_MAX;
use ballast_block::{Epoch, Feature, VolumeId};
use prost::Message;
use thiserror::Error;

use crate::command::READER_VERSION;
use crate::error::{Refusal, RefusalCode};
use crate::leases::are_sound;
use crate::records::{ReplicaState, Volume, VolumePhase};
use crate::shared_map::SharedMap;
use crate::snapshots::{Snapshot, Snapshots};
use crate::state::{ClusterState, FIRST_REPLICA, Reply};
use crate::stored::{Form, Record, Stored, distinct, load_distinct};
use crate::{backups, snapshot_groups};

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
    #[error("an id is not 16 bytes")]
    IdLength,
    #[error("a kind, state or phase has an unknown number")]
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

/// The first field of a command and of the state: the oldest version that may read the rest.
#[derive(Message)]
pub(crate) struct ReaderVersion {
    #[prost(uint32, tag = "1")]
    pub(crate) min_reader: u32,
}

impl ReaderVersion {
    /// In protobuf, one message after another is one message with the fields of both.
    pub(crate) fn encode_with(min_reader: u32, record: &impl Message) -> Vec<u8> {
        [Self { min_reader }.encode_to_vec(), record.encode_to_vec()].concat()
    }
}

/// The form of the state's volumes and of a volume's snapshots: `store` leaves them out, and only
/// [`ClusterState::encode`] adds them. So a reply does not grow with the number of snapshots, and
/// the state's length is known without a look at any snapshot.
pub(crate) struct AddedByEncode;

impl Form<SharedMap<VolumeId, Volume>> for AddedByEncode {
    type Record = Vec<Record<Volume>>;

    fn store(_: &SharedMap<VolumeId, Volume>) -> Self::Record {
        Vec::new()
    }

    fn load(records: Self::Record) -> Result<SharedMap<VolumeId, Volume>, StateProblem> {
        let mut volumes = SharedMap::default();
        load_distinct(records, |volume: Volume| volumes.insert(volume.id, volume))?;
        Ok(volumes)
    }
}

impl Form<Snapshots> for AddedByEncode {
    type Record = Vec<Record<Snapshot>>;

    fn store(_: &Snapshots) -> Self::Record {
        Vec::new()
    }

    fn load(records: Self::Record) -> Result<Snapshots, StateProblem> {
        let mut snapshots = Snapshots::default();
        load_distinct(records, |snapshot| snapshots.put(snapshot))?;
        Ok(snapshots)
    }
}

impl ClusterState {
    /// The whole state as bytes. Equal states give equal bytes.
    pub fn encode(&self) -> Vec<u8> {
        let with_snapshots = |volume: &Volume| {
            let mut record = volume.store();
            record.snapshots = volume.snapshots.iter().map(Snapshot::store).collect();
            record
        };
        let mut record = self.store();
        record.volumes = self.volumes.values().map(with_snapshots).collect();
        let body = ReaderVersion::encode_with(self.level.reader_version(), &record);
        [&MAGIC[..], &crc32(&body).to_le_bytes(), &body].concat()
    }

    /// The length of [`ClusterState::encode`]. Looks at no snapshot: their lists know their
    /// lengths.
    pub(crate) fn encoded_length(&self) -> usize {
        let with_tag = |volume: &Volume| {
            let bytes = volume.store().encoded_len() + volume.snapshots.encoded_bytes();
            1 + prost::length_delimiter_len(bytes) + bytes
        };
        let volumes: usize = self.volumes.values().map(with_tag).sum();
        let version = ReaderVersion { min_reader: self.level.reader_version() };
        HEADER_BYTES + version.encoded_len() + self.store().encoded_len() + volumes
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
        let needs = ReaderVersion::decode(body)?.min_reader;
        if needs > READER_VERSION {
            return Err(StateError::TooNew { needs });
        }
        let state = Self::load(Message::decode(body)?)?;
        state.check()?;
        Ok(state)
    }

    /// Builds the fields that are derived from the volumes.
    pub(crate) fn with_indexes(mut self) -> Result<Self, StateProblem> {
        for volume in self.volumes.values() {
            if volume.is_live() {
                distinct(self.names.insert(volume.name.clone(), volume.id))?;
            }
            distinct(self.volume_groups.insert(volume.group_id, volume.id))?;
        }
        self.index_snapshots()?;
        Ok(self)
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
        let listed: usize = self.volumes.values().map(|volume| volume.all_replicas().count()).sum();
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

/// Bytes that are not a reply this build understands.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum ReplyError {
    /// Not even protobuf.
    #[error("cluster reply is not valid protobuf ({0}): upgrade the older of the two nodes")]
    NotProtobuf(#[from] prost::DecodeError),
    /// A kind, code or id that this build does not know.
    #[error("cluster reply is of an unknown kind: upgrade the older of the two nodes")]
    Unknown,
}

impl Reply {
    pub fn encode(&self) -> Vec<u8> {
        self.store().encode_to_vec()
    }

    /// A refusal becomes [`Refusal::Forwarded`].
    pub fn decode(bytes: &[u8]) -> Result<Self, ReplyError> {
        Self::load(Message::decode(bytes)?).map_err(|_| ReplyError::Unknown)
    }
}

/// A snapshot outside its volume's record, with what the state derives.
#[derive(PartialEq, Message)]
#[prost(skip_debug)]
pub(crate) struct SnapshotReply {
    #[prost(message, required, tag = "1")]
    snapshot: Record<Snapshot>,
    #[prost(bytes = "vec", tag = "2")]
    volume: Vec<u8>,
    #[prost(uint32, tag = "3")]
    clones: u32,
}

impl Form<Snapshot> for SnapshotReply {
    type Record = Self;

    fn store(snapshot: &Snapshot) -> Self {
        Self {
            snapshot: snapshot.store(),
            volume: snapshot.volume.store(),
            clones: snapshot.clones,
        }
    }

    fn load(Self { snapshot, volume, clones }: Self) -> Result<Snapshot, StateProblem> {
        Ok(Snapshot { volume: VolumeId::load(volume)?, clones, ..Snapshot::load(snapshot)? })
    }
}

#[derive(PartialEq, Message)]
pub(crate) struct RefusedReply {
    #[prost(int32, tag = "1")]
    code: i32,
    #[prost(string, tag = "2")]
    message: String,
}

impl Stored for Refusal {
    type Record = RefusedReply;

    fn store(&self) -> RefusedReply {
        RefusedReply { code: self.code().store(), message: self.to_string() }
    }

    fn load(RefusedReply { code, message }: RefusedReply) -> Result<Self, StateProblem> {
        Ok(Self::Forwarded { code: RefusalCode::load(code)?, message })
    }
}
