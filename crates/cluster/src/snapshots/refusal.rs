//! Why a command about a snapshot or a clone was refused.

use ballast_block::limits::NAME_BYTES_MAX;
use ballast_block::show::show_size;
use ballast_block::{Feature, NodeId, PoolId, SnapshotId};
use thiserror::Error;

use crate::error::{RefusalCode, exact};
use crate::limits::{BASES_MAX, SNAPSHOT_POOL_PERCENT_MAX, VOLUME_SNAPSHOTS_MAX};

/// Why a command about a snapshot or a clone was refused: the thing, the problem, the remedy.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum SnapshotRefusal {
    /// See the message.
    #[error(
        "snapshot name {name:?} is not valid: use 1 to {NAME_BYTES_MAX} of a-z, 0-9 and '-', \
         with a letter or digit at both ends, and not a UUID"
    )]
    NameInvalid { name: String },
    /// See the message.
    #[error(
        "snapshot {name:?} exists, and is of {} volume, {volume:?}: use another name",
        if *is_deleted { "an earlier, deleted" } else { "another" }
    )]
    NameTaken { name: String, volume: String, is_deleted: bool },
    /// See the message.
    #[error(
        "{kind} {name:?} exists, and is older than this command: delete it, use another name, or \
         accept it as it is with `--if-absent`"
    )]
    MadeEarlier { kind: &'static str, name: String },
    /// See the message.
    #[error("snapshots {one:?} and {other:?} are of different volumes: compare two of one volume")]
    Unrelated { one: String, other: String },
    /// A collision of random ids.
    #[error("snapshot id {snapshot} is in use: ask again")]
    IdTaken { snapshot: SnapshotId },
    /// See the message.
    #[error("snapshot {snapshot} does not exist: see `ballastctl snapshot list`")]
    Unknown { snapshot: SnapshotId },
    /// See the message.
    #[error("snapshot {name:?} is still being cut: try again when it is ready")]
    NotReady { name: String },
    /// See the message.
    #[error("snapshot {name:?} did not survive a recovery of the cluster: delete it")]
    Lost { name: String },
    /// See the message.
    #[error(
        "volume {volume:?} has {VOLUME_SNAPSHOTS_MAX} snapshots, those that clones rest on \
         included, which is the limit: delete snapshots or clones of it"
    )]
    TooMany { volume: String },
    /// See the message.
    #[error(
        "pool {pool} of {node} is {percent}% full, and from {SNAPSHOT_POOL_PERCENT_MAX}% on volume \
         {volume:?} gets no snapshot, because each overwrite would take new space: delete \
         snapshots or volumes there, or trim them"
    )]
    PoolTooFull { volume: String, pool: PoolId, node: NodeId, percent: u64 },
    /// See the message.
    #[error(
        "snapshot {name:?} is leased to host {host:?}: release the lease first \
         (`ballastctl snapshot detach`), or delete the snapshot by force (`--force`)"
    )]
    Leased { name: String, host: String },
    /// See the message.
    #[error(
        "snapshot {name:?} has {limit} leases, which is the limit: release one \
         first"
    )]
    TooManyLeases { name: String, limit: usize },
    /// See the message.
    #[error(
        "volume {volume:?} has snapshots, which can outlive it only from feature {} on: delete them \
         first, or see `ballastctl cluster level --raise`",
        Feature::Clones.since()
    )]
    VolumeHasSnapshots { volume: String },
    /// See the message.
    #[error(
        "pool {pool} can't be abandoned: the snapshots of the deleted volume {volume:?} would be left \
         without a majority of their replicas; bring back their other nodes first, delete them and \
         their clones (`ballastctl snapshot list --all`), or take their loss by force \
         (docs/guide/recover.md)"
    )]
    PoolHoldsSnapshots { pool: PoolId, volume: String },
    /// A volume of that name exists, and was not made from the source that was asked for.
    #[error("volume {name:?} exists and has another source: {made}; use another name")]
    SourceDiffers { name: String, made: String },
    /// See the message.
    #[error(
        "clone {name:?} can't have {}: its source has {}; ask for that or more",
        exact(*asked_bytes),
        exact(*source_bytes)
    )]
    CloneTooSmall { name: String, asked_bytes: u64, source_bytes: u64 },
    /// See the message.
    #[error(
        "clone {name:?} can't have {asked} replicas: each lies beside one of its source, which has \
         {source_replicas}; ask for that many at most, or raise the cluster to feature {} \
         (`ballastctl cluster level`)",
        Feature::ReplicaChanges.since()
    )]
    CloneTooWide { name: String, asked: u32, source_replicas: u32 },
    /// See the message.
    #[error(
        "clone {name:?} would rest on more than {most} snapshots, one below the other: clone an \
         earlier source; from feature {} on, such chains are shortened (`ballastctl cluster level`)",
        Feature::OwnWrites.since()
    )]
    CloneTooDeep { name: String, most: u32 },
    /// See the message.
    #[error(
        "volume {volume:?} rests on {BASES_MAX} snapshots, one below the other, and a snapshot of it \
         could not be cloned: run `ballastctl volume flatten {volume} --wait` first"
    )]
    TooDeep { volume: String },
    /// See the message.
    #[error(
        "volume {volume:?} is being rolled back to snapshot {snapshot:?}: wait until that is done \
         (`ballastctl volume show {volume}`)"
    )]
    RollingBack { volume: String, snapshot: String },
    /// See the message.
    #[error(
        "snapshot {name:?} is not one of volume {volume:?}, but of {} volume {owner:?}: restore it \
         with `ballastctl volume create NAME --from-snapshot {name}`",
        if *is_deleted { "an earlier, deleted" } else { "another" }
    )]
    OfOtherVolume { name: String, volume: String, owner: String, is_deleted: bool },
    /// A volume that was written is never formatted, so it would be of no use without its data.
    #[error(
        "snapshot {name:?} was taken before its volume was ever written: create a new volume instead"
    )]
    NeverWritten { name: String },
    /// See the message.
    #[error(
        "volume {volume:?} was rolled back by another request meanwhile: see `ballastctl volume show \
         {volume}`, and ask again"
    )]
    RollbacksMovedOn { volume: String },
    /// See the message.
    #[error("a lease of snapshot {name:?} was released after this request was made: ask again")]
    ReadersMovedOn { name: String },
    /// See the message.
    #[error(
        "volume {volume:?} needs {} for that on each of its pools, and pool {pool} of {node} has room \
         for {}: {remedy}",
        show_size(*needs_bytes),
        show_size(*room_bytes)
    )]
    NoRoom {
        volume: String,
        needs_bytes: u64,
        pool: PoolId,
        node: NodeId,
        room_bytes: u64,
        remedy: &'static str,
    },
    /// See the message.
    #[error(
        "clone {name:?} wants {wanted} replicas, and volume {volume:?}, on which it rests, has only \
         {left} left: replace the lost pools (see `ballastctl pool list`), or ask for fewer replicas"
    )]
    TooFewBases { name: String, volume: String, wanted: u32, left: usize },
    /// See the message.
    #[error(
        "clone {name:?} needs a replica on pool {pool}, which has reached its limit of replicas: \
         delete volumes there"
    )]
    PoolCrowded { name: String, pool: PoolId },
    /// See the message.
    #[error(
        "volume {name:?} is the replay copy of host {host:?}, whose lease of the source has ended: \
         attach the source to that host first"
    )]
    ReplayIsOver { name: String, host: String },
}

impl SnapshotRefusal {
    pub(crate) fn code(&self) -> RefusalCode {
        match self {
            Self::NameInvalid { .. } | Self::Unrelated { .. } | Self::CloneTooWide { .. } => {
                RefusalCode::InvalidArgument
            }
            Self::Unknown { .. } => RefusalCode::NotFound,
            Self::NameTaken { .. } | Self::MadeEarlier { .. } | Self::SourceDiffers { .. } => {
                RefusalCode::AlreadyExists
            }
            Self::IdTaken { .. } | Self::RollbacksMovedOn { .. } | Self::ReadersMovedOn { .. } => {
                RefusalCode::Aborted
            }
            Self::NotReady { .. }
            | Self::Lost { .. }
            | Self::Leased { .. }
            | Self::VolumeHasSnapshots { .. }
            | Self::PoolHoldsSnapshots { .. }
            | Self::CloneTooDeep { .. }
            | Self::TooDeep { .. }
            | Self::RollingBack { .. }
            | Self::OfOtherVolume { .. }
            | Self::NeverWritten { .. }
            | Self::ReplayIsOver { .. }
            | Self::TooFewBases { .. } => RefusalCode::FailedPrecondition,
            Self::TooMany { .. }
            | Self::PoolTooFull { .. }
            | Self::NoRoom { .. }
            | Self::TooManyLeases { .. }
            | Self::PoolCrowded { .. } => RefusalCode::ResourceExhausted,
            Self::CloneTooSmall { .. } => RefusalCode::OutOfRange,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_taken_name_says_whether_its_volume_is_deleted() {
        for (is_deleted, whose) in [(false, "another"), (true, "an earlier, deleted")] {
            let (name, volume) = ("monday".to_owned(), "db".to_owned());
            let said = SnapshotRefusal::NameTaken { name, volume, is_deleted }.to_string();
            assert!(said.contains(&format!("is of {whose} volume, \"db\": use")), "{said}");
        }
    }
}
