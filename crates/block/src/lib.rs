//! The nouns of Ballast: ids, geometry, commands, buffers, checksums, limits.
//!
//! Owns no state but the names that nodes are shown by, does no I/O, knows no other Ballast crate.
//! Every other crate may use it.

pub mod attributes;
pub mod buffer;
pub mod changed;
pub mod checksum;
pub mod class;
pub mod command;
pub mod geometry;
pub mod ids;
pub mod key;
pub mod level;
pub mod limits;
pub mod names;
pub mod show;
pub mod size;

pub use buffer::{AlignedBuf, Payload};
pub use class::DiskClass;
pub use command::{IoCommand, IoError, IoReply};
pub use geometry::{BLOCK_SIZE, BlockRange, ByteRange};
pub use ids::{
    AttachmentId, ClusterId, Epoch, Generation, GroupId, NodeId, NodeShard, PoolId, ReplicaId,
    Sequence, ShardId, SnapshotId, VolumeId,
};
pub use key::KeyId;
pub use level::{Feature, Level};
