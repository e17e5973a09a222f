//! The state as bytes, and how long it may get.
//!
//! The state is encoded for checkpoints and for catching a member up: `"BLSTCLU1"`, the CRC-32 of
//! the rest (little-endian), and then the state's record.

use ballast_block::checksum::crc32;
use ballast_block::limits::CLUSTER_STATE_BYTES_MAX;
use ballast_block::{Feature, Level, ShardId};
use prost::Message;

use super::{ClusterState, NODE_ID_BYTES, Node, PoolSpace, Snapshot, Volume, volume_bytes};
use crate::limits::{LARGE_STATE_BYTES_MAX, STATE_OF_POOL_ONE_IN};
use crate::stored::{StateProblem, Stored};

/// The highest reader version of commands and states that this build understands.
pub const READER_VERSION: u32 = Level::NEWEST.reader_version();

const MAGIC: [u8; 8] = *b"BLSTCLU1";

const HEADER_BYTES: usize = MAGIC.len() + 4;

/// Upper bounds of the encoded length of each kind of record, in bytes, without its strings and
/// lists: every number at its longest, with tags and lengths.
const STATE_BYTES: usize = 176;

const NODE_BYTES: usize = 336;

const LABEL_BYTES: usize = 16;

const POOL_BYTES: usize = 128;

/// With its name, and so is the next.
const KEY_BYTES: usize = 96;

/// With its id in the volume's list.
const REPLICA_BYTES: usize = 64;

/// Bytes that are not a state this build can use.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StateError {
    /// The bytes are too short, or have the wrong magic number.
    #[error("the file is not a cluster state (wrong magic bytes): specify the right file")]
    NotAState,
    #[error("cluster state is damaged (checksum mismatch): use the copy from another node")]
    Checksum,
    #[error(
        "cluster state needs reader version {needs}, this build has {READER_VERSION}: \
         upgrade this node"
    )]
    TooNew { needs: u32 },
    /// The checksum is right and the contents are not: a bug of the build that wrote it.
    #[error("cluster state is not valid protobuf ({0}): use the copy from another node")]
    NotProtobuf(#[from] prost::DecodeError),
    /// The checksum is right and the contents contradict each other: a bug.
    #[error("cluster state is inconsistent ({0}): use the copy from another node")]
    Inconsistent(#[from] StateProblem),
}

/// The first field of a command and of the state: the oldest version that may read the rest.
#[derive(Message)]
pub(crate) struct ReaderVersion {
    #[prost(uint32, tag = "1")]
    pub(crate) min_reader: u32,
}

impl ReaderVersion {
    pub(crate) const TAG: u32 = 1;

    /// In protobuf, one message after another is one message with the fields of both.
    pub(crate) fn encode_with(min_reader: u32, record: &impl Message) -> Vec<u8> {
        [Self { min_reader }.encode_to_vec(), record.encode_to_vec()].concat()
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

    /// The length from which the state takes no more volumes or snapshots.
    pub fn length_limit(&self) -> usize {
        let first = self.pools().filter(|pool| pool.shard == ShardId(0) && !pool.is_lost());
        first.map(|pool| self.length_limit_on(pool.space)).min().unwrap_or(CLUSTER_STATE_BYTES_MAX)
    }

    /// The same, if a first pool with that space were the smallest.
    pub(crate) fn length_limit_on(&self, space: PoolSpace) -> usize {
        let share = match self.level.has(Feature::StateInParts) {
            true => (space.capacity_bytes / STATE_OF_POOL_ONE_IN) as usize,
            false => 0,
        };
        // Events have a limit of their own, and take no room from volumes.
        share.clamp(CLUSTER_STATE_BYTES_MAX, LARGE_STATE_BYTES_MAX) + self.notices.length_at_most()
    }

    /// The length of [`ClusterState::encode`], if it is `limit` bytes or more. Counts exactly only
    /// when that is close, and never looks at a snapshot.
    pub fn length_from(&self, limit: usize) -> Option<usize> {
        (self.length_at_most() >= limit)
            .then(|| self.encoded_length())
            .filter(|&length| length >= limit)
    }

    /// An upper bound of the length of [`ClusterState::encode`].  It looks at no snapshot.
    pub fn length_at_most(&self) -> usize {
        STATE_BYTES
            + self.notices.length_at_most()
            + self.security.length_at_most()
            + self.tokens.length_at_most()
            + self.backups.length_at_most()
            + self.snapshot_groups.length_at_most()
            + self.keys.len() * KEY_BYTES
            + self.erasures.length_at_most()
            + self.nodes().map(node_bytes).sum::<usize>()
            + self.removed.len() * NODE_ID_BYTES
            + self.pools.len() * POOL_BYTES
            + self.volumes().map(volume_bytes).sum::<usize>()
            + self.replicas.len() * REPLICA_BYTES
    }
}

fn node_bytes(node: &Node) -> usize {
    let labels = node.labels.iter().map(|(key, value)| LABEL_BYTES + key.len() + value.len());
    NODE_BYTES + node.name.len() + node.peer_address.len() + labels.sum::<usize>()
}
