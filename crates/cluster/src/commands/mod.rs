//! For each feature: its commands, their effect on the state, and the errors that only it gives.
//! `creation`, `removal` and `placement` have the effects that several features share.
//!
//! A feature's module is also its public interface, and re-exports the feature's records. A
//! command's error is deterministic: every replica returns the same error, and the state is
//! unchanged.

pub mod backups;
pub(crate) mod cluster;
mod creation;
pub mod keys;
pub mod leases;
pub mod nodes;
pub mod notices;
pub(crate) mod placement;
pub mod pools;
mod removal;
pub mod replay;
pub mod replicas;
pub mod requests;
pub mod security;
pub mod snapshot_groups;
pub mod snapshots;
pub mod stops;
pub mod tokens;
pub mod trash;
pub mod volumes;

use ballast_block::{Level, NodeId, PoolId, ReplicaId, VolumeId};
use prost::Message;

use crate::error::Error;
use crate::model::{ClusterState, PoolStart, Snapshot, Volume};
use crate::stored::{Record, Stored, form};

#[derive(Clone, Debug, PartialEq, Eq, Stored)]
#[allow(clippy::large_enum_variant, reason = "a reply lives for one call")]
pub enum Reply {
    /// The command took effect, now or earlier.
    #[stored(1)]
    Done,
    /// The volume that was created, resized, leased, or existed already, as it is now. Encoding
    /// the reply leaves out its snapshots.
    #[stored(2, message)]
    Volume(Volume),
    /// The snapshot that was asked for, leased, or existed already, as it is now.
    #[stored(8, message, with = SnapshotReply)]
    Snapshot(Snapshot),
    /// The cluster knows a later start of the pool; nothing was changed. If the reporting process
    /// is still alive, its pool was rolled back. It confirms that by repeating its report with
    /// `known`.
    #[stored(7)]
    PoolOlder {
        #[stored(1, uint64; 2, fixed64)]
        known: PoolStart,
    },
    /// The pool's contents were rolled back: it and its replicas are lost. Its node must not use
    /// it; a new pool may be made on its disk.
    #[stored(3)]
    PoolRolledBack {
        #[stored(1, bytes)]
        pool: PoolId,
        /// The newest start that the cluster knows.
        #[stored(2, uint64)]
        known: u64,
        #[stored(3, uint64)]
        reported: u64,
        /// Its lost replicas, including those lost earlier.
        #[stored(4, uint64)]
        lost: Vec<ReplicaId>,
    },
    /// The pool is abandoned. Its replacement must be formatted with this cluster group member.
    #[stored(5)]
    Replacing {
        /// The id of the node's next member of the cluster group.
        #[stored(1, uint64)]
        member: ReplicaId,
    },
    /// The pool is abandoned. It is not on shard 0, so its replacement has no cluster group member.
    #[stored(6)]
    Abandoned,
    /// A machine may format its first pool with these ids.
    #[stored(9)]
    Joined {
        #[stored(1, uint32)]
        node: NodeId,
        #[stored(2, uint64)]
        member: ReplicaId,
    },
    /// Nothing was changed.
    #[stored(4, message)]
    Refused(Error),
}

pub(crate) struct Effect {
    pub(crate) reply: Reply,
    pub(crate) changed: bool,
}

impl Effect {
    pub(crate) fn done(changed: bool) -> Self {
        Self { reply: Reply::Done, changed }
    }

    pub(crate) fn volume(volume: &Volume, changed: bool) -> Self {
        Self { reply: Reply::Volume(volume.clone()), changed }
    }
}

/// The commands of one feature. Their stored tags are unique among those of all features.
pub(crate) trait Apply: Stored<Record: Message + Default> {
    /// For logs and metrics.
    fn name(&self) -> &'static str;

    /// The lowest feature level at which every node applies the command correctly. A command whose
    /// meaning changes needs a higher level.
    fn level(&self) -> Level;

    /// An error must leave the state as it was.
    fn apply(self, state: &mut ClusterState) -> Result<Effect, Error>;
}

/// Bytes that are not a reply this build understands.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReplyError {
    #[error("cluster reply is not valid protobuf ({0}): upgrade the older of the two nodes")]
    NotProtobuf(#[from] prost::DecodeError),
    /// A kind, code or id that this build does not know.
    #[error("cluster reply is of an unknown kind: upgrade the older of the two nodes")]
    Unknown,
}

impl Reply {
    /// Turns a refusal into its error.
    pub fn into_result(self) -> Result<Self, Error> {
        match self {
            Self::Refused(error) => Err(error),
            reply => Ok(reply),
        }
    }

    pub fn encode(&self) -> Vec<u8> {
        self.store().encode_to_vec()
    }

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

form!(SnapshotReply: Snapshot => Self, |snapshot| {
    Self { snapshot: snapshot.store(), volume: snapshot.volume.store(), clones: snapshot.clones }
}, |Self { snapshot, volume, clones }| {
    Ok(Snapshot { volume: VolumeId::load(volume)?, clones, ..Snapshot::load(snapshot)? })
});

/// Assigns `value`, and returns whether that has changed anything.
fn set<T: PartialEq>(place: &mut T, value: T) -> bool {
    std::mem::replace(place, value) != *place
}

fn truncated(mut text: String, bytes: usize) -> String {
    text.truncate(text.floor_char_boundary(bytes));
    text.shrink_to_fit();
    text
}
