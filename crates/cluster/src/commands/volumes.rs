//! Creating, resizing, modifying and deleting volumes.
//!
//! Attributes act as soon as a serving node sees them (docs/decisions/0039-attributes.md). Another
//! number of replicas or class of disks is only stored, as a goal for
//! `crates/cluster/src/planner/goals.rs`.

use ballast_block::attributes::AttributeChanges;
use ballast_block::limits::{NAME_BYTES_MAX, VOLUME_BYTES_MAX, VOLUME_BYTES_MIN};
use ballast_block::show::UNITS;
use ballast_block::{
    BLOCK_SIZE, DiskClass, Feature, GroupId, Level, NodeId, PoolId, ShardId, SnapshotId, VolumeId,
};
use ballast_derive::Coded;

use super::backups::{orphans, restores, schedules, standby};
use super::leases::{LeaseError, Leased};
pub use super::placement::PlacementError;
use super::placement::{self, class_in_words};
use super::replicas::{ReplicaError, changes};
use super::snapshots::SnapshotError;
use super::snapshots::clones::check_source;
use super::{Apply, Effect, Reply, keys, replay, trash};
use crate::error::Error;
pub use crate::model::volumes::*;
use crate::model::{
    Ancestry, Changes, ClusterState, Duty, Encryption, Motive, Node, Part, Pool, PoolState,
    Replica, ReplicaState, Start, clones_of, is_name, shortened_name, source_of,
};
use crate::stored::Stored;

#[derive(Clone, Debug, PartialEq, Eq, Stored)]
pub enum VolumeCommand {
    /// Create a volume and place its replicas. Returns the existing volume if name, size and
    /// replica count match.
    #[stored(19, message)]
    Create(CreateVolume),
    /// Grow a volume. A no-op if it has that size already.
    #[stored(22)]
    Resize {
        #[stored(1, bytes)]
        volume: VolumeId,
        /// Its new size in bytes.
        #[stored(2, uint64)]
        size_bytes: u64,
    },
    /// Delete a volume that has no leases. It goes to the trash if it is to be kept; otherwise one
    /// with snapshots becomes headless. A no-op if it is deleted already.
    #[stored(23)]
    Delete {
        #[stored(1, bytes)]
        volume: VolumeId,
    },
    /// Changes a volume's attributes and its goal, all or nothing. Returns the volume.
    #[stored(48, message)]
    Modify(ModifyVolume),
}

impl Apply for VolumeCommand {
    fn name(&self) -> &'static str {
        match self {
            Self::Create(..) => "create-volume",
            Self::Resize { .. } => "resize-volume",
            Self::Delete { .. } => "delete-volume",
            Self::Modify(..) => "modify-volume",
        }
    }

    fn level(&self) -> Level {
        match self {
            Self::Create(CreateVolume { disks, key, profile, .. }) => {
                level_of_settings(*disks, key.as_deref(), profile)
            }
            Self::Modify(_) => Feature::Attributes.since(),
            Self::Resize { .. } | Self::Delete { .. } => Level::FIRST,
        }
    }

    fn apply(self, state: &mut ClusterState) -> Result<Effect, Error> {
        match self {
            Self::Create(command) => state.create_volume(command),
            Self::Resize { volume, size_bytes } => state.resize_volume(volume, size_bytes),
            Self::Delete { volume } => state.delete_volume(volume),
            Self::Modify(command) => modify(state, command),
        }
    }
}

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
    #[stored(10, message, omit_default)]
    pub profile: Profile,
}

#[derive(Clone, Debug, PartialEq, Eq, Stored)]
pub struct ModifyVolume {
    #[stored(1, bytes)]
    pub volume: VolumeId,
    /// The state's revision that the sender saw, so that a late command undoes no later one.
    #[stored(2, uint64)]
    pub seen_revision: u64,
    #[stored(3, map = "int32, uint64"; 4, uint32, optional; 5, enumeration, optional)]
    pub to: Modification,
}

/// What is absent stays as it is.
#[derive(Clone, Debug, Default, PartialEq, Eq, Stored)]
#[stored(flatten)]
pub struct Modification {
    #[stored(with = ZeroResets)]
    pub attributes: AttributeChanges,
    /// 1, 3 or 5.
    pub replicas: Option<u32>,
    /// The new [`Volume::disks`].
    #[stored(with = ZeroResets)]
    pub disks: Option<Option<DiskClass>>,
}

impl ClusterState {
    pub(crate) fn create_volume(&mut self, command: CreateVolume) -> Result<Effect, Error> {
        check_create_volume(&command)?;
        if let Some(volume) = self.volume_by_name(&command.name) {
            check_source(volume, None)?;
            restores::check_same(volume, None)?;
            keys::check_same(volume, command.key.as_deref())?;
            check_same_attributes(volume, &command.profile)?;
            return existing_volume(volume, command.size_bytes, command.replicas, command.disks);
        }
        keys::check_known(self, command.key.as_deref())?;
        schedules::check_names(&command.name, &command.profile.schedules)?;
        self.check_id_is_free(command.volume)?;
        let (shard, places) = placement::choose(self, &command)?;
        let volume = self.add_volume(command, shard, places, None);
        Ok(Effect { reply: Reply::Volume(volume), changed: true })
    }

    pub(crate) fn check_id_is_free(&self, id: VolumeId) -> Result<(), Error> {
        match self.volumes.get(&id) {
            Some(volume) => {
                Err(VolumeError::VolumeIdTaken { volume: id, name: volume.name.clone() }.into())
            }
            None => Ok(()),
        }
    }

    pub(crate) fn add_volume(
        &mut self,
        command: CreateVolume,
        shard: ShardId,
        places: Vec<(NodeId, PoolId)>,
        ancestry: Option<Ancestry>,
    ) -> Volume {
        let group_id = GroupId(self.next_group);
        self.next_group += 1;
        let replicas = places.iter().map(|&(_, pool)| self.add_replica(group_id, pool)).collect();
        let is_chosen =
            |node: &NodeId| self.level.has(Feature::Upkeep) && command.preferred.contains(node);
        let chosen_nodes = places.iter().map(|&(node, _)| node).filter(is_chosen).collect();
        let asked = self.revision + 1;
        let part =
            Part { group_id, shard, replicas, changes: Changes::default(), snapshots_reported: 0 };
        let volume = Volume {
            created_at_ms: command.created_at_ms,
            ancestry,
            chosen_nodes,
            disks: command.disks,
            encryption: command
                .key
                .map(|key| Box::new(Encryption { key, asked, from_birth: true })),
            profile: command.profile,
            ..Volume::new(command.volume, command.name, command.size_bytes, part, command.replicas)
        };
        self.names.insert(volume.name.clone(), volume.id);
        self.volume_groups.insert(group_id, volume.id);
        self.volumes.insert(volume.id, volume.clone());
        volume
    }

    pub(crate) fn resize_volume(&mut self, id: VolumeId, size: u64) -> Result<Effect, Error> {
        let volume = self.volumes.get_mut(&id).filter(|volume| !volume.is_deleted());
        let volume = volume.ok_or(VolumeError::UnknownVolume { volume: id })?;
        check_phase(&volume.name, volume.phase)?;
        check_volume_size(&volume.name, size)?;
        if size < volume.size_bytes {
            let (size_bytes, asked_bytes) = (volume.size_bytes, size);
            return Err(VolumeError::ShrinkRefused {
                name: volume.name.clone(),
                size_bytes,
                asked_bytes,
            }
            .into());
        }
        let changed = size != volume.size_bytes;
        volume.size_bytes = size;
        Ok(Effect::volume(volume, changed))
    }

    pub(crate) fn delete_volume(&mut self, id: VolumeId) -> Result<Effect, Error> {
        if restores::cancel(self, id)? {
            return Ok(Effect::done(true));
        }
        standby::before_deletion(self, id);
        let Some(volume) = self.volumes.get(&id).filter(|volume| volume.is_live()) else {
            return Ok(Effect::done(false));
        };
        if let Some(lease) = volume.leases.first() {
            let (name, host) = (volume.name.clone(), lease.host.clone());
            let asked = Leased::Delete;
            return Err(LeaseError::VolumeLeased { name, host, mode: lease.mode, asked }.into());
        }
        if volume.is_needed() && !self.level.has(Feature::Clones) {
            return Err(SnapshotError::VolumeHasSnapshots { volume: volume.name.clone() }.into());
        }
        // Nobody could take it back, and what stays of the volume needs its replicas.
        self.volumes.get_mut(&id).expect("it was found").end_goal_of_fewer();
        if !trash::take(self, id) {
            self.destroy(id);
        }
        Ok(Effect::done(true))
    }

    /// Deletes a volume for good, except for what its snapshots need.
    pub(crate) fn destroy(&mut self, id: VolumeId) {
        standby::before_destruction(self, id);
        if self.volumes[&id].is_needed() { self.behead(id) } else { self.begin_removal(id) }
    }

    /// Frees the name of a volume that ends, unless it has lost it before: it may be another's.
    fn forget(&mut self, id: VolumeId) {
        let volume = self.volumes.get_mut(&id).expect("the caller found it");
        if volume.is_live() {
            self.names.remove(&volume.name);
        }
        volume.trashed = None;
    }

    /// Takes a volume from its users. Its group stays for the snapshots, and frees the rest.
    pub(crate) fn behead(&mut self, id: VolumeId) {
        standby::before_destruction(self, id);
        self.forget(id);
        let volume = self.volumes.get_mut(&id).expect("the caller found it");
        volume.headless = true;
        volume.rewrites.abandon();
        volume.snapshot_revision += 1;
        // Only a volume that a recovery has brought back can have leases here.
        volume.lease_revision += u64::from(!volume.leases.is_empty());
        let ended = std::mem::take(&mut volume.leases);
        replay::note_ended(self, id, &ended);
        self.remove_if_unneeded(id);
    }

    /// Begins to remove a headless volume once all its snapshots are being deleted. It does not
    /// wait for their group, which may have lost its majority for good.
    pub(crate) fn remove_if_unneeded(&mut self, id: VolumeId) {
        let volume = &self.volumes[&id];
        if volume.headless && !volume.is_needed() {
            self.begin_removal(id);
        }
    }

    /// Has the pools remove a volume that nothing needs.
    pub(crate) fn begin_removal(&mut self, id: VolumeId) {
        let snapshots: Vec<SnapshotId> =
            self.volumes[&id].snapshots.iter().map(|snapshot| snapshot.id).collect();
        for snapshot in snapshots {
            self.drop_snapshot(snapshot);
        }
        self.forget(id);
        let volume = self.volumes.get_mut(&id).expect("the caller found it");
        volume.goal = Goal::default();
        volume.phase = VolumePhase::Deleting;
        volume.rewrites.abandon();
        changes::note_deleted(&mut volume.part);
        for replica in &volume.part.replicas {
            let state = match self.replicas[replica].state {
                ReplicaState::Creating | ReplicaState::Ready => ReplicaState::Removing,
                ReplicaState::Lost => ReplicaState::Removed,
                going @ (ReplicaState::Removing | ReplicaState::Removed) => going,
            };
            self.replicas.set_state(*replica, state);
        }
        let group_id = volume.part.group_id;
        if self.level.has(Feature::OwnWrites) {
            self.release_base_of_deleted(id);
        }
        self.drop_if_removed(group_id);
    }

    /// Lets the base of a clone that is being removed go, without waiting for a node that is down.
    /// Each pool drops its replica of the clone before that of the base's volume.
    pub(crate) fn release_base_of_deleted(&mut self, id: VolumeId) {
        let ancestry = self.volumes.get_mut(&id).and_then(|volume| volume.ancestry.as_mut());
        let Some(ancestry) = ancestry else { return };
        if let Some(snapshot) = std::mem::replace(&mut ancestry.start, Start::Blank).held() {
            self.release_hold(snapshot);
        }
    }

    /// Drops the record of a dropped replica once its pool has confirmed, and that of a deleted
    /// volume once all have. Below [`Feature::OwnWrites`], a clone holds its base until then.
    pub(crate) fn drop_if_removed(&mut self, group_id: GroupId) {
        changes::delete_removed(self, group_id);
        let removed = |replica: &Replica| replica.state == ReplicaState::Removed;
        let Some(volume) = self.volume_of_group(group_id) else { return };
        if volume.phase != VolumePhase::Deleting || !self.replicas_of(group_id).all(removed) {
            return;
        }
        let (id, replicas, held) = (volume.id, volume.part.replicas.clone(), volume.held());
        orphans::keep(self, id, |_| true);
        self.volumes.remove(&id);
        self.volume_groups.remove(&group_id);
        for replica in replicas {
            self.replicas.remove(&replica);
        }
        if let Some(snapshot) = held {
            self.release_hold(snapshot);
        }
    }

    /// A volume that users may change.
    pub(crate) fn usable(&self, id: VolumeId) -> Result<&Volume, Error> {
        let volume = self.volume(id).filter(|volume| !volume.is_deleted());
        let volume = volume.ok_or(VolumeError::UnknownVolume { volume: id })?;
        volume.check_not_restoring()?;
        check_phase(&volume.name, volume.phase)?;
        Ok(volume)
    }
}

pub(crate) fn existing_volume(
    volume: &Volume,
    asked_bytes: u64,
    asked_replicas: u32,
    asked_disks: Option<DiskClass>,
) -> Result<Effect, Error> {
    if let Some(asked) = asked_disks.filter(|&class| volume.disks != Some(class)) {
        let (volume, has) = (volume.name.clone(), volume.disks);
        return Err(VolumeError::DiskClassDiffers { volume, has, asked }.into());
    }
    if volume.size_bytes == asked_bytes && volume.replica_count == asked_replicas {
        return Ok(Effect::volume(volume, false));
    }
    Err(VolumeError::VolumeDiffers {
        name: volume.name.clone(),
        size_bytes: volume.size_bytes,
        asked_bytes,
        replicas: volume.replica_count,
        asked_replicas,
    }
    .into())
}

/// Refuses unless an existing volume has the attributes that are asked for.
pub(crate) fn check_same_attributes(volume: &Volume, asked: &Profile) -> Result<(), Error> {
    match volume.profile.attributes.difference(&asked.attributes.changes()) {
        Some(difference) => {
            Err(VolumeError::AttributesDiffer { volume: volume.name.clone(), difference }.into())
        }
        None => Ok(()),
    }
}

pub(crate) fn modify(state: &mut ClusterState, command: ModifyVolume) -> Result<Effect, Error> {
    let ModifyVolume { volume: id, seen_revision, to } = command;
    let before = state.usable(id)?;
    let mut after = before.clone();
    after.profile.attributes = after.profile.attributes.with(&to.attributes);
    after.disks = to.disks.unwrap_or(before.disks);
    after.goal.replicas = to.replicas.or(before.goal.replicas);
    after.goal.moves_to_class |= to.disks.is_some();
    after.goal = goal_left(state, &after);
    if after == *before {
        return Ok(Effect { reply: Reply::Volume(after), changed: false });
    }
    if seen_revision < before.modified_at {
        return Err(VolumeError::VolumeMovedOn(after.name).into());
    }
    // Keeping the replicas that it has is never refused, whatever its source or its clones want.
    let is_new_count =
        after.goal.replicas.is_some() && after.replicas_wanted() != before.replicas_wanted();
    if is_new_count || after.disks != before.disks {
        check_goal(state, before, &after)?;
    }
    if after.disks != before.disks {
        pass_class_on(state, id, after.disks);
    }
    after.modified_at = state.revision + 1;
    state.volumes.insert(id, after.clone());
    Ok(Effect { reply: Reply::Volume(after), changed: true })
}

/// Refuses a goal that waiting does not bring nearer. Space and silent nodes only delay one.
fn check_goal(state: &ClusterState, before: &Volume, after: &Volume) -> Result<(), Error> {
    let (volume, wanted, disks) = (after.name.clone(), after.replicas_wanted(), after.disks);
    check_replica_count(&after.name, wanted)?;
    if before.part.changes.widening {
        return Err(VolumeError::VolumeNotReady { name: volume }.into());
    }
    if let Some(source) = source_of(state, after)
        && (wanted > source.replicas_wanted() || disks != before.disks)
    {
        return Err(VolumeError::CloneTiedToSource { volume, of: handle(source) }.into());
    }
    let is_wider =
        |clone: &&Volume| !clone.part.changes.widening && clone.replicas_wanted() > wanted;
    if let Some(wider) = clones_of(state, after).into_iter().find(is_wider) {
        let (clone, has) = (handle(wider), wider.replicas_wanted());
        return Err(ReplicaError::CloneHasMoreReplicas { volume, count: wanted, clone, has }.into());
    }
    let can_hold = |node: &&Node| {
        let has_one = |pool: &Pool| {
            state.members_of(after.part.group_id).any(|replica| replica.pool == pool.id)
        };
        let is_open = |pool: &Pool| node.duty == Duty::Serving && !pool.disk.is_leaving();
        let mut pools = state.pools_on(node.id).filter(|pool| pool.state != PoolState::Lost);
        pools.any(|pool| pool.disk.is_of(disks) && (has_one(pool) || is_open(pool)))
    };
    match state.nodes().filter(can_hold).count() as u32 {
        found if found < wanted => {
            Err(PlacementError::TooFewSuitableDisks { volume, class: disks, wanted, found }.into())
        }
        _ => Ok(()),
    }
}

/// Clones move with their source, so they ask for its class. One may be flattened before that.
fn pass_class_on(state: &mut ClusterState, source: VolumeId, class: Option<DiskClass>) {
    let clones =
        Vec::from_iter(clones_of(state, &state.volumes[&source]).iter().map(|clone| clone.id));
    for id in clones {
        let mut clone = state.volumes[&id].clone();
        (clone.disks, clone.goal.moves_to_class) = (class, true);
        clone.goal = goal_left(state, &clone);
        state.volumes.insert(id, clone);
        pass_class_on(state, id, class);
    }
}

/// Gives up what would make the planner begin the open change again, or drop replicas after it.
/// A goal of more replicas outlives an unrelated move: a claim's class may promise them.
pub(crate) fn end_goal_with_change(state: &mut ClusterState, id: VolumeId) {
    let volume = state.volumes.get_mut(&id).expect("the caller found it");
    match volume.part.change() {
        Some(change) if change.motive == Motive::Goal => {
            volume.goal.replicas = None;
            end_goal_of_class(state, id);
        }
        Some(change) if change.replica_count != volume.replica_count => volume.goal.replicas = None,
        _ => volume.end_goal_of_fewer(),
    }
}

/// Also that of its clones, which can't move without it.
fn end_goal_of_class(state: &mut ClusterState, id: VolumeId) {
    state.volumes.get_mut(&id).expect("the caller found it").goal.moves_to_class = false;
    let clones = Vec::from_iter(clones_of(state, &state.volumes[&id]).iter().map(|clone| clone.id));
    clones.into_iter().for_each(|clone| end_goal_of_class(state, clone));
}

/// The volume's goal without the parts that are reached, and that no open change can undo.
pub(crate) fn goal_left(state: &ClusterState, volume: &Volume) -> Goal {
    let has = |count: u32| {
        count == volume.replica_count
            && volume.part.change().is_none_or(|change| change.replica_count == count)
    };
    let mut disks =
        state.members_of(volume.part.group_id).map(|replica| state.pools[&replica.pool].disk);
    Goal {
        replicas: volume.goal.replicas.filter(|&count| !has(count)),
        moves_to_class: volume.goal.moves_to_class && disks.any(|disk| !disk.is_of(volume.disks)),
    }
}

/// Checks a volume's name: a DNS label (RFC 1123) that is not a UUID, because a volume may be named
/// by its id wherever it may be named by its name.
pub fn check_volume_name(name: &str) -> Result<(), Error> {
    if is_name(name) {
        Ok(())
    } else {
        Err(VolumeError::VolumeNameInvalid { name: shortened_name(name) }.into())
    }
}

pub fn check_volume_size(name: &str, size_bytes: u64) -> Result<(), Error> {
    let Some(problem) = size_problem(size_bytes) else { return Ok(()) };
    Err(VolumeError::VolumeSizeInvalid { name: name.to_owned(), size_bytes, problem }.into())
}

fn size_problem(size_bytes: u64) -> Option<SizeProblem> {
    match size_bytes {
        0 => Some(SizeProblem::Zero),
        _ if !size_bytes.is_multiple_of(BLOCK_SIZE as u64) => Some(SizeProblem::NotWholeBlocks),
        1..VOLUME_BYTES_MIN => Some(SizeProblem::TooSmall),
        VOLUME_BYTES_MIN..=VOLUME_BYTES_MAX => None,
        _ => Some(SizeProblem::TooLarge),
    }
}

pub(crate) fn check_create_volume(command: &CreateVolume) -> Result<(), Error> {
    check_volume_name(&command.name)?;
    check_volume_size(&command.name, command.size_bytes)?;
    check_replica_count(&command.name, command.replicas)
}

pub(crate) fn check_replica_count(name: &str, replicas: u32) -> Result<(), Error> {
    match replicas {
        1 | 3 | 5 => Ok(()),
        _ => Err(VolumeError::ReplicaCountInvalid { name: name.to_owned(), replicas }.into()),
    }
}

/// Refuses a volume that is being created or deleted.
pub(crate) fn check_phase(name: &str, phase: VolumePhase) -> Result<(), Error> {
    match phase {
        VolumePhase::Creating => Err(VolumeError::VolumeNotReady { name: name.to_owned() }.into()),
        VolumePhase::Deleting => {
            Err(VolumeError::VolumeBeingDeleted { name: name.to_owned() }.into())
        }
        VolumePhase::Ready => Ok(()),
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SizeProblem {
    #[error("it is 0; the smallest volume has {}", exact(VOLUME_BYTES_MIN))]
    Zero,
    #[error("it is not a multiple of {BLOCK_SIZE}")]
    NotWholeBlocks,
    #[error("the smallest volume has {}", exact(VOLUME_BYTES_MIN))]
    TooSmall,
    #[error("the largest volume has {}", exact(VOLUME_BYTES_MAX))]
    TooLarge,
}

/// Formats a size in the largest unit that needs no rounding: different sizes must not look alike.
pub(crate) fn exact(bytes: u64) -> String {
    let fits = |(_, scale): &(&str, u64)| bytes > 0 && bytes.is_multiple_of(*scale);
    let (unit, scale) = UNITS.into_iter().find(fits).unwrap_or(("bytes", 1));
    format!("{} {unit}", bytes / scale)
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

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Coded)]
#[code(FailedPrecondition)]
pub enum VolumeError {
    #[code(InvalidArgument)]
    #[error(
        "volume name {name:?} is not valid: use 1 to {NAME_BYTES_MAX} of a-z, 0-9 and '-', \
         with a letter or digit at both ends, and not a UUID"
    )]
    VolumeNameInvalid { name: String },
    #[code(InvalidArgument)]
    #[error("size of {} for volume {name:?} is not valid: {problem}", exact(*size_bytes))]
    VolumeSizeInvalid { name: String, size_bytes: u64, problem: SizeProblem },
    #[code(InvalidArgument)]
    #[error("{replicas} replicas for volume {name:?} are not valid: use 1, 3 or 5")]
    ReplicaCountInvalid { name: String, replicas: u32 },
    /// A volume of that name exists, with other parameters.
    #[code(AlreadyExists)]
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
    #[code(AlreadyExists)]
    #[error("volume id {volume} belongs to volume {name:?}: try again with a new id")]
    VolumeIdTaken { volume: VolumeId, name: String },
    #[code(NotFound)]
    #[error("volume {volume} does not exist: see `ballastctl volume list`")]
    UnknownVolume { volume: VolumeId },
    #[error("volume {name:?} is still being created: try again when it is ready")]
    VolumeNotReady { name: String },
    #[error("volume {name:?} is being deleted: create another one")]
    VolumeBeingDeleted { name: String },
    #[code(InvalidArgument)]
    #[error(
        "volume {name:?} has {} and can't shrink to {}: create a smaller volume and copy",
        exact(*size_bytes),
        exact(*asked_bytes)
    )]
    ShrinkRefused { name: String, size_bytes: u64, asked_bytes: u64 },
    #[code(Aborted)]
    #[error("volume {0:?} was changed since the request was made: ask again")]
    VolumeMovedOn(String),
    #[code(AlreadyExists)]
    #[error(
        "volume {volume:?} exists and is different: {difference}; change it with `ballastctl \
         volume set`, or use another name"
    )]
    AttributesDiffer { volume: String, difference: String },
    #[code(InvalidArgument)]
    #[error(
        "volume {volume:?} lies beside its source {of:?}, so it can't have more replicas than that, \
         or other disks: change the source, or run `ballastctl volume flatten {volume}` first"
    )]
    CloneTiedToSource { volume: String, of: String },
    #[code(AlreadyExists)]
    #[error("volume {volume:?} exists and is different: it asks for {}, not for {asked} disks", class_in_words(*has))]
    DiskClassDiffers { volume: String, has: Option<DiskClass>, asked: DiskClass },
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn volume_names() {
        for good in ["a", "data-1", "pvc-7f1e0a3c-0000-4000-8000-000000000000", &"x".repeat(63)] {
            assert_eq!(check_volume_name(good), Ok(()), "{good}");
        }
        let long = "x".repeat(64);
        let uuid = "7f1e0a3c-0000-4000-8000-000000000000";
        for bad in ["", "-a", "a-", "A", "a_b", "a/b", "../a", "a.b", "a b", "ä", &long, uuid] {
            assert!(check_volume_name(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn volume_sizes() {
        let problem = size_problem;
        assert_eq!(problem(0), Some(SizeProblem::Zero));
        assert_eq!(problem((1 << 20) + 1), Some(SizeProblem::NotWholeBlocks));
        assert_eq!(problem(4096), Some(SizeProblem::TooSmall));
        assert_eq!(problem(VOLUME_BYTES_MAX + 4096), Some(SizeProblem::TooLarge));
        assert_eq!(problem(u64::MAX), Some(SizeProblem::NotWholeBlocks));
        assert_eq!(problem(VOLUME_BYTES_MIN), None);
        assert_eq!(problem(VOLUME_BYTES_MAX), None);
    }
}
