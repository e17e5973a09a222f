//! What a user may change of a volume that is in use (docs/decisions/0039-attributes.md).
//!
//! Attributes act as soon as a serving node sees them. Another number of replicas or class of disks
//! is only stored here, as a goal for `crates/cluster/src/planner/goals.rs`.

use std::collections::{BTreeMap, BTreeSet};

use ballast_block::attributes::{AttributeChanges, Attributes, Limits};
use ballast_block::{DiskClass, VolumeId};
use prost::Message;
use thiserror::Error;

use crate::changes::{ChangeRefusal, Motive, check_count, clones_of, source_of};
use crate::disks::DiskRefusal;
use crate::error::{Refusal, RefusalCode};
use crate::health::handle;
use crate::limits::CLAIM_BYTES_MAX;
use crate::records::{Node, Pool, PoolState, Volume};
use crate::roster::Duty;
use crate::state::{ClusterState, Outcome, Reply};
use crate::stored::{Form, StateProblem, Stored, ZeroIsNone, stored_as};

/// What a volume's user has said of it, beyond its size and where it lies.
#[derive(Clone, Debug, Default, PartialEq, Eq, Stored)]
pub struct Profile {
    /// Its limits, and its time in the trash.
    #[stored(1, map = "int32, uint64")]
    pub attributes: Attributes,
    /// The Kubernetes claim that it was made for.
    #[stored(2, message)]
    pub claim: Option<Box<Claim>>,
    /// The names of its schedules, which need not exist.
    #[stored(3, string)]
    pub schedules: BTreeSet<String>,
}

/// What it takes to make a volume's PersistentVolume and claim again. Nothing here acts on it.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Claim {
    #[prost(string, tag = "1")]
    pub namespace: String,
    #[prost(string, tag = "2")]
    pub name: String,
    #[prost(string, tag = "3")]
    pub storage_class: String,
    #[prost(string, repeated, tag = "4")]
    pub access_modes: Vec<String>,
    #[prost(bool, tag = "5")]
    pub block: bool,
    #[prost(string, tag = "6")]
    pub fs_type: String,
    #[prost(string, repeated, tag = "7")]
    pub mount_options: Vec<String>,
}

impl Claim {
    /// Whether it is short enough to be kept.
    pub fn fits(&self) -> bool {
        self.encoded_len() <= CLAIM_BYTES_MAX
    }
}

stored_as!(Claim);

/// What the planner has yet to bring about for a volume.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Stored)]
#[stored(flatten)]
pub struct Goal {
    /// That many replicas.
    pub replicas: Option<u32>,
    /// All replicas on [`Volume::disks`], which has changed.
    pub moves_to_class: bool,
}

/// See [`crate::Command::ModifyVolume`].
#[derive(Clone, Debug, PartialEq, Eq, Stored)]
pub struct ModifyVolume {
    #[stored(1, bytes)]
    pub volume: VolumeId,
    /// The state's revision that the sender saw, so that a late command undoes no later one.
    #[stored(2, uint64)]
    pub seen_revision: u64,
    /// What changes.
    #[stored(3, map = "int32, uint64"; 4, uint32, optional; 5, enumeration, optional)]
    pub to: Modification,
}

/// What is absent stays as it is.
#[derive(Clone, Debug, Default, PartialEq, Eq, Stored)]
#[stored(flatten)]
pub struct Modification {
    /// New attributes.
    #[stored(with = ZeroResets)]
    pub attributes: AttributeChanges,
    /// 1, 3 or 5.
    pub replicas: Option<u32>,
    /// The new [`Volume::disks`].
    #[stored(with = ZeroResets)]
    pub disks: Option<Option<DiskClass>>,
}

/// Stores a request to reset a setting as the value 0.
pub(crate) struct ZeroResets;

impl Form<AttributeChanges> for ZeroResets {
    type Record = BTreeMap<i32, u64>;

    fn store(changes: &AttributeChanges) -> Self::Record {
        changes
            .iter()
            .map(|(attribute, value)| (attribute.store(), ZeroIsNone::store(value)))
            .collect()
    }

    fn load(record: Self::Record) -> Result<AttributeChanges, StateProblem> {
        let change = |(number, value)| Ok((Stored::load(number)?, ZeroIsNone::load(value)?));
        record.into_iter().map(change).collect()
    }
}

impl Form<Option<Option<DiskClass>>> for ZeroResets {
    type Record = Option<i32>;

    fn store(disks: &Option<Option<DiskClass>>) -> Self::Record {
        disks.as_ref().map(ZeroIsNone::store)
    }

    fn load(record: Self::Record) -> Result<Option<Option<DiskClass>>, StateProblem> {
        record.map(ZeroIsNone::load).transpose()
    }
}

stored_as!(Attributes => BTreeMap<i32, u64>, |all| ZeroResets::store(&all.changes()), |record| {
    Ok(Self::from(&ZeroResets::load(record)?))
});

/// Why a volume does not get the attributes that were asked for.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum AttributeRefusal {
    #[error("volume {0:?} was changed since the request was made: ask again")]
    MovedOn(String),
    #[error(
        "volume {volume:?} exists and is different: {difference}; change it with `ballastctl \
         volume set`, or use another name"
    )]
    Differs { volume: String, difference: String },
    #[error(
        "volume {volume:?} lies beside its source {of:?}, so it can't have more replicas than that, \
         or other disks: change the source, or run `ballastctl volume flatten {volume}` first"
    )]
    TiedToSource { volume: String, of: String },
}

impl AttributeRefusal {
    pub(crate) fn code(&self) -> RefusalCode {
        match self {
            Self::MovedOn(_) => RefusalCode::Aborted,
            Self::Differs { .. } => RefusalCode::AlreadyExists,
            Self::TiedToSource { .. } => RefusalCode::InvalidArgument,
        }
    }
}

impl Volume {
    /// What each of its hosts may do, unless that is unlimited.
    pub fn limits(&self) -> Option<Limits> {
        self.profile.attributes.limits(self.size_bytes)
    }

    /// Whether the planner has something to bring about for it.
    pub fn has_goal(&self) -> bool {
        self.goal != Goal::default()
    }

    /// Gives up a goal that would drop replicas.
    pub(crate) fn end_goal_of_fewer(&mut self) {
        self.goal.replicas.take_if(|count| *count < self.replica_count);
    }

    /// How many replicas it has once its goal is reached.
    pub fn replicas_wanted(&self) -> u32 {
        let coming = self.change().map(|change| change.replica_count);
        self.goal.replicas.or(coming).unwrap_or(self.replica_count)
    }
}

/// Refuses unless an existing volume has the attributes that are asked for.
pub(crate) fn check_same(volume: &Volume, asked: &Profile) -> Result<(), AttributeRefusal> {
    match volume.profile.attributes.difference(&asked.attributes.changes()) {
        Some(difference) => {
            Err(AttributeRefusal::Differs { volume: volume.name.clone(), difference })
        }
        None => Ok(()),
    }
}

pub(crate) fn modify(state: &mut ClusterState, command: ModifyVolume) -> Result<Outcome, Refusal> {
    let ModifyVolume { volume: id, seen_revision, to } = command;
    let before = state.usable(id)?;
    let mut after = before.clone();
    after.profile.attributes = after.profile.attributes.with(&to.attributes);
    after.disks = to.disks.unwrap_or(before.disks);
    after.goal.replicas = to.replicas.or(before.goal.replicas);
    after.goal.moves_to_class |= to.disks.is_some();
    after.goal = goal_left(state, &after);
    if after == *before {
        return Ok(Outcome { reply: Reply::Volume(after), changed: false });
    }
    if seen_revision < before.modified_at {
        return Err(AttributeRefusal::MovedOn(after.name).into());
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
    Ok(Outcome { reply: Reply::Volume(after), changed: true })
}

/// Refuses a goal that waiting does not bring nearer. Space and silent nodes only delay one.
fn check_goal(state: &ClusterState, before: &Volume, after: &Volume) -> Result<(), Refusal> {
    let (volume, wanted, disks) = (after.name.clone(), after.replicas_wanted(), after.disks);
    check_count(after, wanted)?;
    if before.changes.widening {
        return Err(Refusal::VolumeNotReady { name: volume });
    }
    if let Some(source) = source_of(state, after)
        && (wanted > source.replicas_wanted() || disks != before.disks)
    {
        return Err(AttributeRefusal::TiedToSource { volume, of: handle(source) }.into());
    }
    let is_wider = |clone: &&Volume| !clone.changes.widening && clone.replicas_wanted() > wanted;
    if let Some(it) = clones_of(state, after).into_iter().find(is_wider) {
        let (clone, has) = (handle(it), it.replicas_wanted());
        return Err(ChangeRefusal::CloneIsWider { volume, count: wanted, clone, has }.into());
    }
    let can_hold = |node: &&Node| {
        let has_one =
            |pool: &Pool| state.members_of(after.group_id).any(|replica| replica.pool == pool.id);
        let is_open = |pool: &Pool| node.duty == Duty::Serving && !pool.disk.is_leaving();
        let mut pools = state.pools_on(node.id).filter(|pool| pool.state != PoolState::Lost);
        pools.any(|pool| pool.disk.is_of(disks) && (has_one(pool) || is_open(pool)))
    };
    match state.nodes().filter(can_hold).count() as u32 {
        found if found < wanted => Err(DiskRefusal::TooFew { volume, disks, wanted, found }.into()),
        _ => Ok(()),
    }
}

/// Clones move with their source, so they ask for its class. One may be flattened before that.
fn pass_class_on(state: &mut ClusterState, source: VolumeId, disks: Option<DiskClass>) {
    let clones =
        Vec::from_iter(clones_of(state, &state.volumes[&source]).iter().map(|clone| clone.id));
    for id in clones {
        let mut clone = state.volumes[&id].clone();
        (clone.disks, clone.goal.moves_to_class) = (disks, true);
        clone.goal = goal_left(state, &clone);
        state.volumes.insert(id, clone);
        pass_class_on(state, id, disks);
    }
}

/// Gives up what would make the planner begin the open change again, or drop replicas after it.
/// A goal of more replicas outlives an unrelated move: a claim's class may promise them.
pub(crate) fn end_goal_with_change(state: &mut ClusterState, id: VolumeId) {
    let volume = state.volumes.get_mut(&id).expect("the caller found it");
    match volume.change() {
        Some(it) if it.motive == Motive::Goal => {
            volume.goal.replicas = None;
            end_goal_of_class(state, id);
        }
        Some(it) if it.replica_count != volume.replica_count => volume.goal.replicas = None,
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
            && volume.change().is_none_or(|change| change.replica_count == count)
    };
    let mut disks =
        state.members_of(volume.group_id).map(|replica| state.pools[&replica.pool].disk);
    Goal {
        replicas: volume.goal.replicas.filter(|&count| !has(count)),
        moves_to_class: volume.goal.moves_to_class && disks.any(|disk| !disk.is_of(volume.disks)),
    }
}
