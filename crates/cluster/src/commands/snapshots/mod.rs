//! Snapshots in the cluster's state: finding, creating, leasing and deleting them.
//!
//! The cluster only states intent. Each request raises the volume's snapshot revision; the volume's
//! group cuts and deletes under that revision, and its leader reports back (`report`). A record
//! stays until its group has reported that it is gone, and is not deleted while a clone holds it
//! (hazard **missing-base**).

pub(crate) mod clones;
mod report;
pub(crate) mod rewrites;

use ballast_block::limits::{BASES_MAX, NAME_BYTES_MAX};
use ballast_block::show::show_size;
use ballast_block::{DiskClass, Feature, Level, NodeId, PoolId, Sequence, SnapshotId, VolumeId};
use ballast_derive::Coded;

use super::backups::standby;
use super::placement::class_in_words;
use super::requests::check_repeat;
use super::volumes::{VolumeError, exact};
use super::{Apply, Effect, Reply, snapshot_groups};
use crate::error::Error;
use crate::limits::{SNAPSHOT_POOL_PERCENT_MAX, VOLUME_SNAPSHOTS_MAX};
pub use crate::model::snapshots::*;
use crate::model::{
    ClusterState, Id, Pool, PoolState, Profile, Volume, is_name, level_of_settings, shortened_name,
};
use crate::stored::Stored;

#[derive(Clone, Debug, PartialEq, Eq, Stored)]
pub enum SnapshotCommand {
    /// Ask a volume's group for a snapshot. Returns the existing one if name and volume match, and
    /// the request's id if it has one.
    #[stored(32, message)]
    Create(CreateSnapshot),
    /// Delete a snapshot. Its name is free at once; its data stays while clones rest on it. A no-op
    /// if it is not listed.
    #[stored(33)]
    Delete {
        #[stored(1, bytes)]
        snapshot: SnapshotId,
        /// End its readers' leases, which otherwise prevent this.
        #[stored(2, bool)]
        force: bool,
    },
    /// A volume's leader reports what its group has cut and deleted.
    #[stored(34, message)]
    Applied(SnapshotsApplied),
    /// A volume's leader has found its group at an older snapshot revision than was reported: the
    /// group alone was recovered. Has it report all its snapshots. A no-op if that is due already.
    #[stored(38)]
    Doubt {
        #[stored(1, bytes)]
        volume: VolumeId,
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
}

impl Apply for SnapshotCommand {
    fn name(&self) -> &'static str {
        match self {
            Self::Create(..) => "create-snapshot",
            Self::Delete { .. } => "delete-snapshot",
            Self::Applied(..) => "views-taken",
            Self::Doubt { .. } => "doubt-views",
            Self::CloneVolume(..) => "clone-volume",
            Self::RollbackVolume(..) => "rollback-volume",
            Self::FlattenVolume(..) => "flatten-volume",
        }
    }

    fn level(&self) -> Level {
        match self {
            Self::Create(CreateSnapshot { request: Some(_), .. })
            | Self::CloneVolume(CloneVolume { request: Some(_), .. }) => {
                Feature::RequestIds.since()
            }
            Self::Create(command) if !command.absent.is_empty() => Feature::OwnWrites.since(),
            Self::Applied(report) if report.rewrites.is_some() => Feature::OwnWrites.since(),
            Self::Applied(report) if report.cuts.iter().any(|cut| cut.at_ms.is_some()) => {
                Feature::CutTimes.since()
            }
            Self::Create(_) | Self::Delete { .. } | Self::Applied(_) | Self::Doubt { .. } => {
                Feature::History.since()
            }
            Self::CloneVolume(CloneVolume { disks, key, profile, .. }) => {
                level_of_settings(*disks, key.as_deref(), profile).max(Feature::Clones.since())
            }
            Self::RollbackVolume(_) | Self::FlattenVolume(_) => Feature::OwnWrites.since(),
        }
    }

    fn apply(self, state: &mut ClusterState) -> Result<Effect, Error> {
        match self {
            Self::Create(command) => state.create_snapshot(command),
            Self::Delete { snapshot, force } => state.delete_snapshot(snapshot, force),
            Self::Applied(report) => Ok(state.snapshots_applied(report)),
            Self::Doubt { volume } => Ok(state.doubt_snapshots_of(volume)),
            Self::CloneVolume(command) => state.clone_volume(command),
            Self::RollbackVolume(command) => rewrites::roll_back(state, &command),
            Self::FlattenVolume(command) => rewrites::flatten(state, &command),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Stored)]
pub struct CreateSnapshot {
    #[stored(1, bytes)]
    pub volume: VolumeId,
    /// A DNS label.
    #[stored(2, string)]
    pub name: String,
    /// Drawn by the proposer. The snapshot's id derives from it and from the state's revision, so
    /// that a late repetition of the command can't give a deleted snapshot's id to other data.
    #[stored(3, bytes)]
    pub random: SnapshotId,
    /// The proposer's wall clock, milliseconds since 1970. For display only.
    #[stored(4, uint64)]
    pub created_at_ms: u64,
    /// Nodes whose replica does not count now: they are down, or it is being rebuilt. The volume's
    /// writes don't wait for their pools, so it does not matter how full those are.
    #[stored(5, uint32)]
    pub absent: Vec<NodeId>,
    /// See [`crate::requests`].
    #[stored(6, message)]
    pub request: Option<Id>,
}

#[derive(Clone, Debug, PartialEq, Eq, Stored)]
pub struct CloneVolume {
    /// Random, drawn by the proposer; unused when the clone exists.
    #[stored(1, bytes)]
    pub volume: VolumeId,
    /// A DNS label.
    #[stored(2, string)]
    pub name: String,
    #[stored(3, message)]
    pub source: Source,
    /// For the hidden snapshot of a source volume: see [`CreateSnapshot::random`].
    #[stored(4, bytes)]
    pub random: SnapshotId,
    /// Size in bytes, at least the source's; `None` = the source's.
    #[stored(5, uint64)]
    pub size_bytes: Option<u64>,
    /// 1, 3 or 5, at most the source's; `None` = the source's.
    #[stored(6, uint32)]
    pub replicas: Option<u32>,
    /// The proposer's wall clock, milliseconds since 1970. For display only.
    #[stored(7, uint64)]
    pub created_at_ms: u64,
    /// See [`crate::CreateVolume::preferred`]. Only nodes that have the source count.
    #[stored(8, uint32)]
    pub preferred: Vec<NodeId>,
    /// See [`crate::CreateVolume::absent`] and [`CreateSnapshot::absent`].
    #[stored(9, uint32)]
    pub absent: Vec<NodeId>,
    /// The class of disks that the source must have; `None` = whichever it has.
    #[stored(10, enumeration)]
    pub disks: Option<DiskClass>,
    /// The name of its wrapping key; `None` = the source's, if that has one.
    #[stored(11, string)]
    pub key: Option<String>,
    /// Its attributes and its claim. It inherits neither.
    #[stored(12, message, omit_default)]
    pub profile: Profile,
    /// See [`crate::requests`].
    #[stored(13, message)]
    pub request: Option<Id>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Stored)]
pub struct RollbackVolume {
    #[stored(1, bytes)]
    pub volume: VolumeId,
    #[stored(2, bytes)]
    pub snapshot: SnapshotId,
    /// The [`crate::Rewrites::rollbacks`] that the caller saw. With it, a late repetition of the
    /// command undoes no newer write.
    #[stored(3, uint64)]
    pub seen_rollbacks: u64,
    /// For a snapshot of the present contents, see [`CreateSnapshot::random`]; `None` = take none.
    #[stored(4, bytes)]
    pub keep: Option<SnapshotId>,
    /// End the volume's leases, which otherwise prevent this.
    #[stored(5, bool)]
    pub force: bool,
    /// Leave zeroes where no replica can read the snapshot.
    #[stored(6, bool)]
    pub skip_damaged: bool,
    /// The proposer's wall clock, milliseconds since 1970. For display only.
    #[stored(7, uint64)]
    pub at_ms: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Stored)]
pub struct FlattenVolume {
    #[stored(1, bytes)]
    pub volume: VolumeId,
    /// Leave zeroes where no replica can read the base.
    #[stored(2, bool)]
    pub skip_damaged: bool,
    /// The space that it will take on each pool at most, in bytes, as the proposer counted it.
    #[stored(3, uint64)]
    pub adds_bytes: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Stored)]
pub struct SnapshotsApplied {
    #[stored(1, bytes)]
    pub volume: VolumeId,
    /// The snapshot revision that its group has applied.
    #[stored(2, uint64)]
    pub revision: u64,
    /// The snapshots that the group has, and that the cluster lists as cutting or not at all.
    #[stored(3, message)]
    pub cuts: Vec<CutReport>,
    /// Snapshots that the cluster lists and the group does not have.
    #[stored(4, bytes)]
    pub absent: Vec<SnapshotId>,
    /// Whether the group has dropped its head.
    #[stored(5, bool)]
    pub ended: bool,
    /// The proposer's wall clock, milliseconds since 1970: the time of adopted snapshots.
    #[stored(6, uint64)]
    pub at_ms: u64,
    /// What the group has rolled back and flattened; `None` below the level that allows those.
    #[stored(7, message)]
    pub rewrites: Option<RewritesApplied>,
}

/// How far a volume's group has come with rollbacks and flattening.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Stored)]
pub struct RewritesApplied {
    /// The number of its last rewrite, if that has ended; else 0.
    #[stored(1, uint64)]
    pub ended: u64,
    /// See [`crate::Rewrites::flattened`].
    #[stored(2, uint64)]
    pub flattened: Option<Sequence>,
}

/// A snapshot as its volume's group has cut it.
#[derive(Clone, Debug, PartialEq, Eq, Stored)]
pub struct CutReport {
    #[stored(1, bytes)]
    pub snapshot: SnapshotId,
    #[stored(2, uint64)]
    pub sequence: Sequence,
    /// Its size then, in bytes.
    #[stored(3, uint64)]
    pub size_bytes: u64,
    #[stored(4, message, optional)]
    pub content: SnapshotContent,
    /// Approximate bytes that it had written and not trimmed, without those of its base.
    #[stored(5, uint64)]
    pub data_bytes: u64,
    /// When it was cut, milliseconds since 1970 by its leader's wall clock, if that was noted.
    #[stored(6, uint64)]
    pub at_ms: Option<u64>,
}

impl ClusterState {
    /// The listed snapshot of that name or id.
    pub fn find_snapshot(&self, name_or_id: &str) -> Option<(&Volume, &Snapshot)> {
        let by_id = || self.listed(SnapshotId(uuid::Uuid::try_parse(name_or_id).ok()?)).ok();
        self.snapshot_by_name(name_or_id).or_else(by_id)
    }

    pub(crate) fn listed(&self, id: SnapshotId) -> Result<(&Volume, &Snapshot), Error> {
        let found = self.snapshot(id).filter(|(_, snapshot)| snapshot.is_listed());
        found.ok_or(SnapshotError::UnknownSnapshot { snapshot: id }.into())
    }

    pub(crate) fn create_snapshot(&mut self, command: CreateSnapshot) -> Result<Effect, Error> {
        let CreateSnapshot { volume, name, random, created_at_ms, absent, request } = command;
        check_snapshot_name(&name)?;
        if let Some((owner, snapshot)) = self.snapshot_by_name(&name) {
            if owner.id != volume {
                let (volume, is_deleted) = (owner.name.clone(), owner.is_deleted());
                return Err(SnapshotError::SnapshotNameTaken { name, volume, is_deleted }.into());
            }
            check_repeat("snapshot", &name, snapshot.request, request)?;
            return Ok(Effect { reply: Reply::Snapshot(snapshot.clone()), changed: false });
        }
        let hidden = self.draft_snapshot(volume, random, created_at_ms)?;
        self.check_fills(volume, &absent)?;
        let snapshot = Snapshot { name, listing: Listing::Listed, request, ..hidden };
        self.ask_group(snapshot.clone());
        Ok(Effect { reply: Reply::Snapshot(snapshot), changed: true })
    }

    /// Refuses if a pool of the volume is too full for a snapshot, unless its node is `absent`.
    pub fn check_fills(&self, id: VolumeId, absent: &[NodeId]) -> Result<(), Error> {
        let volume = self.usable(id)?;
        let is_excused = |node| self.level.has(Feature::OwnWrites) && absent.contains(&node);
        for replica in
            self.replicas_of(volume.part.group_id).filter(|replica| !is_excused(replica.node))
        {
            check_fill(volume, &self.pools[&replica.pool])?;
        }
        Ok(())
    }

    /// The record of a new hidden snapshot, if the volume may have one. Changes nothing.
    pub(crate) fn draft_snapshot(
        &self,
        id: VolumeId,
        random: SnapshotId,
        created_at_ms: u64,
    ) -> Result<Snapshot, Error> {
        self.usable(id)?.check_not_following()?;
        self.draft_snapshot_of_any(id, random, created_at_ms)
    }

    /// The same, also of a standby.
    pub(crate) fn draft_snapshot_of_any(
        &self,
        id: VolumeId,
        random: SnapshotId,
        created_at_ms: u64,
    ) -> Result<Snapshot, Error> {
        let volume = self.usable(id)?;
        let name = || volume.name.clone();
        volume.check_not_rolling_back()?;
        if volume.part.changes.widening {
            // One from before the end of its flatten would tie it to its source's pools.
            return Err(VolumeError::VolumeNotReady { name: name() }.into());
        }
        if volume.snapshots.len() >= VOLUME_SNAPSHOTS_MAX {
            return Err(SnapshotError::TooManySnapshots { volume: name() }.into());
        }
        if volume.depth() >= BASES_MAX {
            return Err(SnapshotError::VolumeTooDeep { volume: name() }.into());
        }
        let snapshot = derive_id(random, self.revision);
        if self.snapshot(snapshot).is_some() {
            return Err(SnapshotError::SnapshotIdTaken { snapshot }.into());
        }
        Ok(Snapshot::cutting(snapshot, volume, created_at_ms))
    }

    /// Stores a record that the volume's group must act on, under the next snapshot revision.
    pub(crate) fn ask_group(&mut self, snapshot: Snapshot) {
        let volume = self.volumes.get_mut(&snapshot.volume).expect("the caller found it");
        volume.snapshot_revision += 1;
        let revision = volume.snapshot_revision;
        self.put_snapshot(Snapshot { revision, ..snapshot });
    }

    pub(crate) fn delete_snapshot(&mut self, id: SnapshotId, force: bool) -> Result<Effect, Error> {
        let Ok((volume, snapshot)) = self.listed(id) else { return Ok(Effect::done(false)) };
        standby::check_unneeded(self, volume, snapshot)?;
        snapshot.check_may_go(volume, force)?;
        let (listing, group) = (Listing::Deleted, snapshot.group);
        let deleted = Snapshot { listing, leases: Vec::new(), group: None, ..snapshot.clone() };
        if deleted.is_needed() {
            // The group has nothing to do yet, but every deletion has a revision.
            self.volumes.get_mut(&deleted.volume).expect("it was found").snapshot_revision += 1;
        }
        self.keep_if_needed(deleted);
        group.into_iter().for_each(|group| snapshot_groups::note_deleted(self, group));
        Ok(Effect::done(true))
    }

    /// Stores a changed record, and begins its deletion if nothing needs it.
    pub(crate) fn keep_if_needed(&mut self, snapshot: Snapshot) {
        if snapshot.is_needed() {
            return self.put_snapshot(snapshot);
        }
        let volume = snapshot.volume;
        self.ask_group(Snapshot { phase: SnapshotPhase::Deleting, ..snapshot });
        self.remove_if_unneeded(volume);
    }
}

impl Snapshot {
    /// Refuses its deletion while its volume is rolled back to it, or a host reads it.
    pub(crate) fn check_may_go(&self, volume: &Volume, force: bool) -> Result<(), Error> {
        if volume.rewrites.rolling_back().is_some_and(|rollback| rollback.to == self.id) {
            volume.check_not_rolling_back()?;
        }
        if let Some(lease) = self.leases.first().filter(|_| !force) {
            let (name, host) = (self.name.clone(), lease.host.clone());
            return Err(SnapshotError::SnapshotLeased { name, host }.into());
        }
        Ok(())
    }

    /// Refuses unless it is cut, and not lost.
    pub fn check_ready(&self) -> Result<(), Error> {
        let name = self.name.clone();
        match self.phase {
            SnapshotPhase::Ready => Ok(()),
            SnapshotPhase::Lost => Err(SnapshotError::SnapshotLost { name }.into()),
            SnapshotPhase::Cutting | SnapshotPhase::Deleting => {
                Err(SnapshotError::SnapshotNotReady { name }.into())
            }
        }
    }
}

/// Checks a snapshot's name, by the rules for volumes.
pub fn check_snapshot_name(name: &str) -> Result<(), Error> {
    match is_name(name) {
        true => Ok(()),
        false => Err(SnapshotError::SnapshotNameInvalid { name: shortened_name(name) }.into()),
    }
}

/// Mixes `revision` into the last six bytes, which carry neither the UUID's version nor variant.
fn derive_id(random: SnapshotId, revision: u64) -> SnapshotId {
    let mixed = u128::from_be_bytes(*random.as_bytes()) ^ u128::from(revision % (1 << 48));
    SnapshotId::from_bytes(mixed.to_be_bytes())
}

/// Refuses if a pool of `volume` is too full for a snapshot. A lost pool takes no writes.
fn check_fill(volume: &Volume, pool: &Pool) -> Result<(), Error> {
    let used = u128::from(pool.space.used_bytes) * 100;
    let percent = used.checked_div(pool.space.capacity_bytes.into()).unwrap_or(100).min(100) as u64;
    if percent < SNAPSHOT_POOL_PERCENT_MAX || pool.state == PoolState::Lost {
        return Ok(());
    }
    let (volume, node) = (volume.name.clone(), pool.node);
    Err(SnapshotError::PoolTooFullForSnapshot { volume, pool: pool.id, node, percent }.into())
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Coded)]
#[code(FailedPrecondition)]
pub enum SnapshotError {
    #[code(InvalidArgument)]
    #[error(
        "snapshot name {name:?} is not valid: use 1 to {NAME_BYTES_MAX} of a-z, 0-9 and '-', \
         with a letter or digit at both ends, and not a UUID"
    )]
    SnapshotNameInvalid { name: String },
    #[code(AlreadyExists)]
    #[error(
        "snapshot {name:?} exists, and is of {} volume, {volume:?}: use another name",
        if *is_deleted { "an earlier, deleted" } else { "another" }
    )]
    SnapshotNameTaken { name: String, volume: String, is_deleted: bool },
    #[code(AlreadyExists)]
    #[error(
        "{kind} {name:?} exists, and is older than this command: delete it, use another name, or \
         accept it as it is with `--if-absent`"
    )]
    MadeByEarlierRequest { kind: &'static str, name: String },
    #[code(InvalidArgument)]
    #[error("snapshots {one:?} and {other:?} are of different volumes: compare two of one volume")]
    SnapshotsUnrelated { one: String, other: String },
    /// A collision of random ids.
    #[code(Aborted)]
    #[error("snapshot id {snapshot} is in use: ask again")]
    SnapshotIdTaken { snapshot: SnapshotId },
    #[code(NotFound)]
    #[error("snapshot {snapshot} does not exist: see `ballastctl snapshot list`")]
    UnknownSnapshot { snapshot: SnapshotId },
    #[error("snapshot {name:?} is still being cut: try again when it is ready")]
    SnapshotNotReady { name: String },
    #[error("snapshot {name:?} did not survive a recovery of the cluster: delete it")]
    SnapshotLost { name: String },
    #[code(ResourceExhausted)]
    #[error(
        "volume {volume:?} has {VOLUME_SNAPSHOTS_MAX} snapshots, those that clones rest on \
         included, which is the limit: delete snapshots or clones of it"
    )]
    TooManySnapshots { volume: String },
    #[code(ResourceExhausted)]
    #[error(
        "pool {pool} of {node} is {percent}% full, and from {SNAPSHOT_POOL_PERCENT_MAX}% on volume \
         {volume:?} gets no snapshot, because each overwrite would take new space: delete \
         snapshots or volumes there, or trim them"
    )]
    PoolTooFullForSnapshot { volume: String, pool: PoolId, node: NodeId, percent: u64 },
    #[error(
        "snapshot {name:?} is leased to host {host:?}: release the lease first \
         (`ballastctl snapshot detach`), or delete the snapshot by force (`--force`)"
    )]
    SnapshotLeased { name: String, host: String },
    #[error(
        "volume {volume:?} has snapshots, which can outlive it only from feature {} on: delete them \
         first, or see `ballastctl cluster level --raise`",
        Feature::Clones.since()
    )]
    VolumeHasSnapshots { volume: String },
    /// A volume of that name exists, and was not made from the source that was asked for.
    #[code(AlreadyExists)]
    #[error("volume {name:?} exists and has another source: {made}; use another name")]
    VolumeSourceDiffers { name: String, made: String },
    #[code(OutOfRange)]
    #[error(
        "clone {name:?} can't have {}: its source has {}; ask for that or more",
        exact(*asked_bytes),
        exact(*source_bytes)
    )]
    CloneTooSmall { name: String, asked_bytes: u64, source_bytes: u64 },
    #[code(InvalidArgument)]
    #[error(
        "clone {name:?} can't have {asked} replicas: each lies beside one of its source, which has \
         {source_replicas}; ask for that many at most, or raise the cluster to feature {} \
         (`ballastctl cluster level`)",
        Feature::ReplicaChanges.since()
    )]
    CloneTooWide { name: String, asked: u32, source_replicas: u32 },
    #[error(
        "clone {name:?} would rest on more than {most} snapshots, one below the other: clone an \
         earlier source; from feature {} on, such chains are shortened (`ballastctl cluster level`)",
        Feature::OwnWrites.since()
    )]
    CloneTooDeep { name: String, most: u32 },
    #[error(
        "volume {volume:?} rests on {BASES_MAX} snapshots, one below the other, and a snapshot of it \
         could not be cloned: run `ballastctl volume flatten {volume} --wait` first"
    )]
    VolumeTooDeep { volume: String },
    #[error(
        "volume {volume:?} is being rolled back to snapshot {snapshot:?}: wait until that is done \
         (`ballastctl volume show {volume}`)"
    )]
    VolumeRollingBack { volume: String, snapshot: String },
    #[error(
        "snapshot {name:?} is not one of volume {volume:?}, but of {} volume {owner:?}: restore it \
         with `ballastctl volume create NAME --from-snapshot {name}`",
        if *is_deleted { "an earlier, deleted" } else { "another" }
    )]
    SnapshotOfOtherVolume { name: String, volume: String, owner: String, is_deleted: bool },
    /// A volume that was written is never formatted, so it would be of no use without its data.
    #[error(
        "snapshot {name:?} was taken before its volume was ever written: create a new volume instead"
    )]
    SnapshotNeverWritten { name: String },
    #[code(Aborted)]
    #[error(
        "volume {volume:?} was rolled back by another request meanwhile: see `ballastctl volume show \
         {volume}`, and ask again"
    )]
    RollbacksMovedOn { volume: String },
    #[code(ResourceExhausted)]
    #[error(
        "volume {volume:?} needs {} for that on each of its pools, and pool {pool} of {node} has room \
         for {}: {remedy}",
        show_size(*needs_bytes),
        show_size(*room_bytes)
    )]
    NoRoomForRewrite {
        volume: String,
        needs_bytes: u64,
        pool: PoolId,
        node: NodeId,
        room_bytes: u64,
        remedy: &'static str,
    },
    #[error(
        "clone {name:?} wants {wanted} replicas, and volume {volume:?}, on which it rests, has only \
         {left} left: replace the lost pools (see `ballastctl pool list`), or ask for fewer replicas"
    )]
    TooFewSourceReplicas { name: String, volume: String, wanted: u32, left: usize },
    #[code(ResourceExhausted)]
    #[error(
        "clone {name:?} needs a replica on pool {pool}, which has reached its limit of replicas: \
         delete volumes there"
    )]
    PoolAtReplicaLimit { name: String, pool: PoolId },
    #[code(InvalidArgument)]
    #[error(
        "clone {volume:?} can't ask for {asked} disks: it begins on the pools of its source, which \
         asks for {}; ask for the same or for no class, or copy the data to a new volume",
        class_in_words(*source_has)
    )]
    DiskClassNotOfSource { volume: String, asked: DiskClass, source_has: Option<DiskClass> },
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_taken_name_says_whether_its_volume_is_deleted() {
        for (is_deleted, whose) in [(false, "another"), (true, "an earlier, deleted")] {
            let (name, volume) = ("monday".to_owned(), "db".to_owned());
            let said = SnapshotError::SnapshotNameTaken { name, volume, is_deleted }.to_string();
            assert!(said.contains(&format!("is of {whose} volume, \"db\": use")), "{said}");
        }
    }
}
