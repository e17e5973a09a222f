//! Standbys: volumes that follow a series of backups, until they are promoted and continue it
//! (docs/decisions/0048-standbys.md).
//!
//! Once it is ready, a standby has a lease that no host holds, so the volume's own log fences every
//! writer. `following.rs` has its jobs, and `switching.rs` how a volume becomes one and stops being
//! one.

pub(super) mod following;
pub(crate) mod switching;

use ballast_block::limits::NAME_BYTES_MAX;
use ballast_block::{Epoch, NodeId, SnapshotId, VolumeId};

use super::{jobs, restores};
use crate::error::Error;
use crate::model::{
    AsId, BackupError, ClusterState, FollowWork, Id, Listing, Series, Snapshot, Standby, Volume,
    VolumePhase, shortened,
};
use crate::stored::Stored;

/// The host of the lease that keeps hosts out.
const HOST: &str = "standby";

#[derive(Clone, Debug, PartialEq, Eq, Stored)]
pub struct StandbyCommand {
    #[stored(1, message, with = AsId)]
    pub volume: VolumeId,
    /// The volume's, as the sender saw it. Each change of its part raises that.
    #[stored(2, uint64)]
    pub lease_revision: u64,
    /// The id of the job or the snapshot that it makes.
    #[stored(3, message)]
    pub random: Id,
    #[stored(4, uint64)]
    pub at_ms: u64,
    /// For a demotion: the nodes whose pools' fill is not known to be current.
    #[stored(12, uint32)]
    pub absent: Vec<NodeId>,
    #[stored(5..=11)]
    pub step: Step,
}

#[derive(Clone, Debug, PartialEq, Eq, Stored)]
pub enum Step {
    /// Ends the volume's writes, and asks for a final backup in this repository.
    #[stored(5, string)]
    Demote(String),
    /// Makes it a standby.
    #[stored(6, message)]
    Follow(Followed),
    /// Asks for a job, unless it has one.
    #[stored(7, message)]
    Update(FollowWork),
    /// The job that is held under this epoch has written all: cuts its result.
    #[stored(8, uint64)]
    Cut(u64),
    /// Asks for a job that promotes it, unless it has one.
    #[stored(9)]
    Promote,
    /// Promotes it now.
    #[stored(10, message)]
    Force(Forced),
    /// Sets [`Standby::problem`].
    #[stored(11, string)]
    Note(String),
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Stored)]
pub struct Followed {
    #[stored(1, string)]
    pub repository: String,
    #[stored(2, message)]
    pub series: Id,
    #[stored(3, uint64)]
    pub max_age_seconds: u64,
    /// It is in doubt, and its leader has said that a job has half written it.
    #[stored(4, bool)]
    pub is_half_written: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Stored)]
pub struct Forced {
    /// It is in doubt, and its leader has said that the head is whole.
    #[stored(1, bool)]
    pub keeps_head: bool,
    /// The series stays its owner's.
    #[stored(2, bool)]
    pub leaves_series: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Behind<'a> {
    /// See [`Standby::is_in_doubt`].
    InDoubt,
    /// It can't read the repository, or take the newest backup.
    Stuck(&'a str),
    /// Its data is so many seconds old.
    Old(u64),
}

impl Volume {
    /// The lease under which a job writes over a standby.
    pub fn filling_lease(&self) -> Option<Epoch> {
        self.standby().and(self.lease(restores::HOST)).map(|lease| lease.epoch)
    }
}

/// The standbys that are behind, by the state alone.
pub fn behind(state: &ClusterState, now_ms: u64) -> Vec<(&Volume, Behind<'_>)> {
    let all = state.volumes().filter(|volume| volume.is_live());
    let all = all.filter_map(|volume| Some((volume, volume.following()?)));
    all.filter_map(|(volume, standby)| {
        let of_job = state.backups.standby_job(volume.id).map(|job| &job.problem);
        let problem =
            of_job.into_iter().chain([&standby.problem]).find(|problem| !problem.is_empty());
        let since_ms = standby.whole.map_or(volume.created_at_ms, |whole| whole.time_ms);
        let why = match (problem, now_ms.saturating_sub(since_ms) / 1000) {
            _ if standby.is_in_doubt => Behind::InDoubt,
            (Some(problem), _) => Behind::Stuck(problem),
            (None, age) if age > standby.max_age_seconds => Behind::Old(age),
            (None, _) => return None,
        };
        Some((volume, why))
    })
    .collect()
}

/// The volumes that were promoted by force and have yet to take that series over. Until then the
/// other site does not know of it.
pub fn takeovers(state: &ClusterState) -> impl Iterator<Item = (&Volume, &Series)> {
    let all = state.volumes().filter(|volume| volume.is_live() && volume.standby().is_none());
    all.flat_map(|volume| {
        volume
            .series()
            .iter()
            .filter(|series| series.takes_over)
            .map(move |series| (volume, series))
    })
}

pub(super) fn apply(state: &mut ClusterState, command: StandbyCommand) -> Result<bool, Error> {
    let volume = state.usable(command.volume)?;
    let step = command.step.clone();
    if volume.lease_revision != command.lease_revision && !matches!(step, Step::Cut(_)) {
        return Err(BackupError::StandbyMovedOn(volume.name.clone()).into());
    }
    match step {
        Step::Demote(repository) => switching::demote(state, &command, repository),
        Step::Follow(followed) => switching::follow(state, &command, followed),
        Step::Update(work) => following::update(state, &command, work),
        Step::Cut(epoch) => following::cut(state, &command, epoch),
        Step::Promote => switching::ask_to_promote(state, &command),
        Step::Force(forced) => switching::force(state, &command, forced),
        Step::Note(problem) => {
            let (standby, problem) = (standby_mut(state, volume.id), shortened(&problem));
            Ok(standby.is_some_and(|standby| {
                std::mem::replace(&mut standby.problem, problem.clone()) != problem
            }))
        }
    }
}

fn standby_mut(state: &mut ClusterState, volume: VolumeId) -> Option<&mut Standby> {
    state.volumes.get_mut(&volume)?.backups.as_mut()?.standby.as_mut()
}

/// Gives a standby the lease that keeps hosts out, in place of a job's.
pub(crate) fn guard(state: &mut ClusterState, id: VolumeId, at_ms: u64) {
    let volume = &state.volumes[&id];
    if volume.standby().is_some() && volume.phase == VolumePhase::Ready {
        restores::lease_to(state, id, HOST, true, at_ms);
    }
}

/// Asks for a listed snapshot called `VOLUME-WORD-N`, with the first free N from `number` on.
fn cut_named(
    state: &mut ClusterState,
    command: &StandbyCommand,
    (word, number): (&str, u64),
) -> Result<SnapshotId, Error> {
    let (id, random) = (command.volume, command.random.snapshot());
    // The pools' fill does not matter: a standby must be able to follow, and to fail back.
    let draft = state.draft_snapshot_of_any(id, random, command.at_ms)?;
    let names = (number..).map(|number| {
        let (name, end) = (&state.volumes[&id].name, format!("-{word}-{number}"));
        format!("{}{end}", &name[..name.len().min(NAME_BYTES_MAX - end.len())])
    });
    let name = state.free_snapshot_name(names);
    let snapshot = draft.id;
    state.ask_group(Snapshot { name, listing: Listing::Listed, ..draft });
    Ok(snapshot)
}

/// Deletes a snapshot that a standby has made for itself, and no longer names.
fn discard(state: &mut ClusterState, snapshot: SnapshotId) {
    // The one refusal left is that a user's rollback needs it. It is then that user's.
    let _kept = state.delete_snapshot(snapshot, true);
}

/// Ends a standby's job and its lease, so that it can be deleted as any volume. In the trash it
/// stays a standby.
pub(crate) fn before_deletion(state: &mut ClusterState, id: VolumeId) {
    if state.volume(id).is_some_and(|volume| volume.is_live() && volume.standby().is_some()) {
        cancel_job(state, id, "its volume was deleted");
        restores::release(&mut state.volumes[&id]);
    }
}

/// Deletes the snapshot that a standby has made for itself, which would keep its space.
pub(crate) fn before_destruction(state: &mut ClusterState, id: VolumeId) {
    // One that a recovery has brought back goes without being deleted again.
    cancel_job(state, id, "its volume was deleted");
    let Some(backups) = state.volumes.get_mut(&id).and_then(|volume| volume.backups.as_mut())
    else {
        return;
    };
    let whole =
        backups.standby.take().and_then(|standby| standby.whole).filter(|whole| !whole.is_kept);
    if let Some(snapshot) = whole.map(|whole| whole.snapshot).or(backups.promoted_to.take()) {
        state.volumes[&id].rewrites.abandon();
        discard(state, snapshot);
    }
}

fn cancel_job(state: &mut ClusterState, volume: VolumeId, problem: &str) {
    if let Some(job) = state.backups.standby_job(volume).map(|job| job.number) {
        jobs::cancel(state, job, problem);
    }
}

/// The log that a recovery has lost may have promoted any of them, and hosts may have written.
pub(super) fn doubt_all(state: &mut ClusterState) {
    let all = state.volumes().filter(|volume| volume.standby().is_some());
    for (id, is_live, at_ms) in
        Vec::from_iter(all.map(|volume| (volume.id, volume.is_live(), volume.created_at_ms)))
    {
        let standby = standby_mut(state, id).expect("it was found");
        standby.is_in_doubt = !standby.is_demoted;
        // A lease from before the recovery would be taken for one that the volume has ended.
        is_live.then(|| guard(state, id, at_ms));
    }
}
