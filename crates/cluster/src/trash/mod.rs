//! Deleted volumes that can still be brought back (docs/decisions/0040-trash.md).
//!
//! Such a volume has lost its name and nothing else: its own group does not know, and it is
//! repaired like any other. Its time is counted down by commands, and never compared with a date.

use ballast_block::VolumeId;
use ballast_block::attributes::Attribute;
use ballast_block::limits::KEEP_DELETED_SECONDS_MAX;
use thiserror::Error;

use crate::backups::standby;
use crate::error::{Refusal, RefusalCode};
use crate::records::{Volume, VolumePhase};
use crate::state::{ClusterState, Outcome, Reply};
use crate::stored::Stored;
use crate::validate::check_volume_name;

/// That a volume is in the trash.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Stored)]
pub struct Trashed {
    /// The state's revision that deleted it.
    #[stored(1, uint64)]
    pub deleted_at: u64,
    /// The revision that set `left_seconds`.
    #[stored(2, uint64)]
    pub counted_at: u64,
    /// For how long it is kept after that.
    #[stored(3, uint64)]
    pub left_seconds: u64,
}

/// A command about the trash. One that names a [`Trashed::deleted_at`] is for that deletion only.
#[derive(Clone, Debug, PartialEq, Eq, Stored)]
pub enum TrashCommand {
    /// Keeps every volume that is deleted from now on for at least so many seconds.
    #[stored(1, uint64)]
    KeepAll(u64),
    /// Brings a volume back under that name, and returns it.
    #[stored(2)]
    Restore {
        #[stored(1, bytes)]
        volume: VolumeId,
        #[stored(2, uint64)]
        deleted_at: u64,
        #[stored(3, string)]
        name: String,
    },
    /// Deletes a volume for good.
    #[stored(3)]
    Purge {
        #[stored(1, bytes)]
        volume: VolumeId,
        #[stored(2, uint64)]
        deleted_at: u64,
    },
    /// Takes time off volumes, and purges those that have none left.
    #[stored(4)]
    Count(#[stored(1, message)] Vec<Elapsed>),
}

/// Time that a volume has spent in the trash since it was last counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Stored)]
pub struct Elapsed {
    #[stored(1, bytes)]
    pub volume: VolumeId,
    /// The [`Trashed::counted_at`] that the sender has seen all that time, so none counts twice.
    #[stored(2, uint64)]
    pub counted_at: u64,
    /// By the sender's monotonic clock.
    #[stored(4, uint64)]
    pub seconds: u64,
}

/// Why a volume is not brought back or purged.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum TrashRefusal {
    #[error("the trash has no volume {0:?}: see `ballastctl trash list`")]
    Unknown(String),
    #[error("the trash has several volumes {0:?}: give an id from `ballastctl trash list`")]
    Ambiguous(String),
    #[error("another volume is called {0:?}: restore this one with `--name NEW`")]
    NameTaken(String),
}

impl TrashRefusal {
    pub(crate) fn code(&self) -> RefusalCode {
        match self {
            Self::Unknown(_) => RefusalCode::NotFound,
            Self::Ambiguous(_) => RefusalCode::FailedPrecondition,
            Self::NameTaken(_) => RefusalCode::AlreadyExists,
        }
    }
}

/// The volumes in the trash, by id.
pub fn contents(state: &ClusterState) -> impl Iterator<Item = (&Volume, Trashed)> {
    state.volumes().filter_map(|volume| Some((volume, volume.trashed?)))
}

/// The one volume in the trash that has that id, or had that name.
pub fn find<'a>(
    state: &'a ClusterState,
    name_or_id: &str,
) -> Result<(&'a Volume, Trashed), TrashRefusal> {
    let id = uuid::Uuid::try_parse(name_or_id).ok().map(VolumeId);
    let mut found =
        contents(state).filter(|(volume, _)| Some(volume.id) == id || volume.name == name_or_id);
    match (found.next(), found.next()) {
        (Some(one), None) => Ok(one),
        (Some(_), Some(_)) => Err(TrashRefusal::Ambiguous(name_or_id.to_owned())),
        (None, _) => Err(TrashRefusal::Unknown(name_or_id.to_owned())),
    }
}

/// Whether a volume is neither live nor in the trash.
pub fn is_purged(state: &ClusterState, id: VolumeId) -> bool {
    state.volume(id).is_none_or(|volume| !volume.is_live() && volume.trashed.is_none())
}

/// For how many seconds the trash keeps the volume: the longer of its own time and the cluster's.
fn time_for(state: &ClusterState, volume: &Volume) -> u64 {
    let own = volume.profile.attributes.get(Attribute::KeepDeleted);
    own.unwrap_or(0).max(state.keep_deleted_seconds)
}

/// Puts a live volume without leases into the trash, if it is to be kept. Returns whether it is.
pub(crate) fn take(state: &mut ClusterState, id: VolumeId) -> bool {
    let volume = &state.volumes[&id];
    let (left_seconds, now) = (time_for(state, volume), state.revision + 1);
    if left_seconds == 0 || volume.phase_for_users() != VolumePhase::Ready {
        return false;
    }
    let volume = state.volumes.get_mut(&id).expect("the caller found it");
    state.names.remove(&volume.name);
    volume.trashed = Some(Trashed { deleted_at: now, counted_at: now, left_seconds });
    true
}

/// Gives all volumes the longest time. The log that a recovery has lost may have restored some, and
/// what it has saved is their last copy.
pub(crate) fn hold_all(state: &mut ClusterState) {
    for trashed in state.volumes.values_mut().filter_map(|volume| volume.trashed.as_mut()) {
        (trashed.left_seconds, trashed.counted_at) = (KEEP_DELETED_SECONDS_MAX, state.revision + 1);
    }
}

pub(crate) fn apply(state: &mut ClusterState, command: TrashCommand) -> Result<Outcome, Refusal> {
    Ok(Outcome::done(match command {
        TrashCommand::KeepAll(seconds) => {
            std::mem::replace(&mut state.keep_deleted_seconds, seconds) != seconds
        }
        TrashCommand::Restore { volume, deleted_at, name } => {
            return restore(state, volume, deleted_at, name);
        }
        TrashCommand::Purge { volume, deleted_at } => {
            has(state, volume, deleted_at).then(|| state.destroy(volume)).is_some()
        }
        TrashCommand::Count(all) => {
            all.into_iter().filter_map(|elapsed| count(state, elapsed)).count() > 0
        }
    }))
}

fn has(state: &ClusterState, id: VolumeId, deleted_at: u64) -> bool {
    state
        .volume(id)
        .and_then(|volume| volume.trashed)
        .is_some_and(|trashed| trashed.deleted_at == deleted_at)
}

fn restore(
    state: &mut ClusterState,
    id: VolumeId,
    deleted_at: u64,
    name: String,
) -> Result<Outcome, Refusal> {
    check_volume_name(&name)?;
    match state.volume_by_name(&name) {
        Some(it) if it.id == id => Ok(Outcome { reply: Reply::Volume(it.clone()), changed: false }),
        _ if !has(state, id, deleted_at) => Err(TrashRefusal::Unknown(id.to_string()).into()),
        Some(_) => Err(TrashRefusal::NameTaken(name).into()),
        None => {
            state.names.insert(name.clone(), id);
            let volume = state.volumes.get_mut(&id).expect("it was found");
            (volume.name, volume.trashed) = (name, None);
            let created_at_ms = volume.created_at_ms;
            standby::guard(state, id, created_at_ms);
            // A promotion's rollback may have ended in the trash.
            standby::switching::after_rollback(state, id, created_at_ms);
            Ok(Outcome { reply: Reply::Volume(state.volumes[&id].clone()), changed: true })
        }
    }
}

/// `None` if that time was counted before, or the volume has left the trash since.
fn count(state: &mut ClusterState, elapsed: Elapsed) -> Option<()> {
    let trashed = state.volumes.get_mut(&elapsed.volume)?.trashed.as_mut();
    let trashed = trashed.filter(|trashed| trashed.counted_at == elapsed.counted_at)?;
    trashed.counted_at = state.revision + 1;
    trashed.left_seconds = trashed.left_seconds.saturating_sub(elapsed.seconds);
    if trashed.left_seconds == 0 {
        state.destroy(elapsed.volume);
    }
    Some(())
}
