//! Standbys: volumes that follow a series of backups, until they are promoted and continue it
//! (docs/internals/backup-jobs.md).
//!
//! Once it is ready, a standby has a lease that no host holds, so the volume's own log fences every
//! writer.
//!
//! An update writes over the head, and then has it cut. Only when that snapshot is ready does it
//! take the place of the last one, so a standby always has one moment to be promoted to.
//!
//! Two clusters never talk. Which of them may go on with a series is decided in its catalog, by the
//! job that a planned promotion waits for. A forced one asks nobody.

use ballast_block::{Epoch, NodeId, SnapshotId, VolumeId};

use super::jobs::{Ask, Finish};
use super::{jobs, orphans, restores};
use crate::commands::set;
use crate::commands::snapshots::rewrites;
use crate::error::Error;
use crate::model::{
    AsId, BackupError, BackupId, BackupWork, ClusterState, FollowWork, Found, Id, Job, Last,
    Listing, Outcome, Series, Snapshot, SnapshotPhase, Standby, Volume, VolumePhase, Whole, Work,
    check_volume_size, fitted_name, shortened,
};
use crate::stored::Stored;

/// The host of the lease that keeps hosts out.
const HOST: &str = "standby";

/// Unfinished backups that a standby remembers. With as many, its next job writes everything.
const STANDBY_BEGUN_MAX: usize = 16;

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
    /// For a demotion or an update: the nodes whose pools' fill is not known to be current.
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
        let of_job = state.backups.standby_job(volume.id).map(Job::trouble);
        let problem =
            of_job.into_iter().chain([&*standby.problem]).find(|problem| !problem.is_empty());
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
        Step::Demote(repository) => demote(state, &command, repository),
        Step::Follow(followed) => follow(state, &command, followed),
        Step::Update(work) => update(state, &command, work),
        Step::Cut(epoch) => cut(state, &command, epoch),
        Step::Promote => ask_to_promote(state, &command),
        Step::Force(forced) => force(state, &command, forced),
        Step::Note(problem) => {
            let standby = standby_mut(state, volume.id);
            Ok(standby.is_some_and(|standby| set(&mut standby.problem, shortened(&problem))))
        }
    }
}

fn standby_mut(state: &mut ClusterState, volume: VolumeId) -> Option<&mut Standby> {
    state.backups_mut(volume)?.standby.as_mut()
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
    let ends = (number..).map(|number| format!("-{word}-{number}"));
    let name =
        state.free_snapshot_name(ends.map(|end| fitted_name(&state.volumes[&id].name, &end)));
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
    let Some(backups) = state.backups_mut(id) else {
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
    for id in state.volume_ids(|volume| volume.standby().is_some()) {
        let (is_live, at_ms) = (state.volumes[&id].is_live(), state.volumes[&id].created_at_ms);
        let standby = standby_mut(state, id).expect("it was found");
        standby.is_in_doubt = !standby.is_demoted;
        // A lease from before the recovery would be taken for one that the volume has ended.
        is_live.then(|| guard(state, id, at_ms));
    }
}

fn check_unleased(volume: &Volume) -> Result<(), Error> {
    volume.check_not_rolling_back()?;
    match volume.leases.first().filter(|_| volume.standby().is_none()) {
        Some(lease) => {
            let (volume, host) = (volume.name.clone(), lease.host.clone());
            Err(BackupError::LeasedToHost { volume, host }.into())
        }
        None => Ok(()),
    }
}

/// The volume's open backups in that repository, which are `such`.
fn backups_of(
    state: &ClusterState,
    (volume, repository): (VolumeId, &str),
    such: impl Fn(&BackupWork) -> bool,
) -> Vec<u64> {
    let is_its = |job: &&Job| job.volume == Some(volume) && job.repository == repository;
    let is_such = |job: &&Job| job.backup().is_some_and(&such);
    state.backups.open().filter(is_its).filter(is_such).map(|job| job.number).collect()
}

fn demote(
    state: &mut ClusterState,
    command: &StandbyCommand,
    repository: String,
) -> Result<bool, Error> {
    let id = command.volume;
    let volume = &state.volumes[&id];
    check_unleased(volume)?;
    if volume
        .standby()
        .is_some_and(|standby| !standby.is_demoted || standby.repository != repository)
    {
        volume.check_no_standby()?;
    }
    let work = Work::Backup(BackupWork { is_final: true, ..BackupWork::default() });
    let job = Job::new(command.random, repository.clone(), work, command.at_ms);
    let job = Job { volume: Some(id), ..job };
    if !jobs::ask(state, Ask { job, absent: command.absent.clone(), begins_anew: false })? {
        return Ok(false);
    }
    // They would come after the final one.
    for job in backups_of(state, (id, &repository), |work| work.snapshot.is_none()) {
        jobs::cancel(state, job, "its volume was demoted");
    }
    let standby = Standby { repository, is_demoted: true, ..Standby::default() };
    state.backups_mut(id).expect("it has a series").standby = Some(standby);
    guard(state, id, command.at_ms);
    Ok(true)
}

fn follow(
    state: &mut ClusterState,
    command: &StandbyCommand,
    Followed { repository, series, max_age_seconds, is_half_written }: Followed,
) -> Result<bool, Error> {
    let id = command.volume;
    let volume = &state.volumes[&id];
    state.backups.repository(&repository)?;
    check_unleased(volume)?;
    let known =
        volume.series().iter().find(|known| (&known.repository, known.id) == (&repository, series));
    let before =
        volume.following().filter(|standby| !standby.is_in_doubt || is_half_written).cloned();
    let is_same =
        known.is_some() && before.as_ref().is_some_and(|standby| standby.repository == repository);
    if is_same
        && before.as_ref().is_some_and(|standby| standby.problem.is_empty() && !standby.is_in_doubt)
    {
        let age = &mut standby_mut(state, id).expect("it was found").max_age_seconds;
        return Ok(set(age, max_age_seconds));
    }
    // A standby's head may be half written over. What it has of that is known only for its series.
    let last = known.and_then(|series| series.last).filter(|_| is_same || before.is_none());
    let found =
        Found { good_ms: known.and_then(|series| series.found.good_ms), ..Found::default() };
    let (whole, begun) = match before {
        Some(standby) => {
            // No catalog has this backup, which stands for those that the lost log has begun.
            let begun = if standby.is_in_doubt { vec![BackupId::default()] } else { standby.begun };
            (standby.whole.map(|whole| Whole { is_kept: true, ..whole }), begun)
        }
        None => {
            let snapshot = cut_named(state, command, ("before-follow", 1))?;
            (Some(Whole { snapshot, time_ms: command.at_ms, is_kept: true }), Vec::new())
        }
    };
    cancel_job(state, id, "its volume follows anew");
    for job in backups_of(state, (id, &repository), |_| true) {
        jobs::cancel(state, job, "its volume has become a standby");
    }
    orphans::keep(state, id, |other| other.repository == repository && other.id != series);
    state.backups.orphans.remove(&(repository.clone(), series));
    let backups = state.volumes[&id].backups.get_or_insert_default();
    let given_up = backups.standby.take().map(|standby| standby.repository);
    backups.series.retain(|series| {
        series.repository != repository && Some(&series.repository) != given_up.as_ref()
    });
    backups.series.push(Series {
        repository: repository.clone(),
        id: series,
        last,
        found,
        ..Series::default()
    });
    backups.standby =
        Some(Standby { repository, whole, begun, max_age_seconds, ..Standby::default() });
    guard(state, id, command.at_ms);
    Ok(true)
}

/// Refuses a standby that has no moment to go back to.
fn check_whole(volume: &Volume) -> Result<(), Error> {
    (volume.following().is_none() || volume.whole_snapshot().is_some())
        .ok_or_else(|| BackupError::StandbyHasNoBackup(volume.name.clone()).into())
}

fn ask_to_promote(state: &mut ClusterState, command: &StandbyCommand) -> Result<bool, Error> {
    let volume = &state.volumes[&command.volume];
    let Some(series) =
        volume.standby_series().filter(|_| state.backups.standby_job(volume.id).is_none())
    else {
        return Ok(false);
    };
    check_whole(volume)?;
    if volume.standby().is_some_and(|standby| standby.is_in_doubt) {
        return Err(BackupError::StandbyInDoubt(volume.name.clone()).into());
    }
    let job = Job::new(command.random, series.repository.clone(), Work::Promote, command.at_ms);
    jobs::add(state, jobs::of_volume(job, volume));
    Ok(true)
}

pub(super) fn end_promotion(state: &mut ClusterState, job: &Job) {
    let end = job.end.expect("it has ended");
    if end.outcome == Outcome::Done {
        let id = job.volume.expect("it has one");
        promote(state, id, end.at_ms.unwrap_or(job.asked_ms), None);
    }
}

fn force(
    state: &mut ClusterState,
    command: &StandbyCommand,
    forced: Forced,
) -> Result<bool, Error> {
    let id = command.volume;
    let volume = &state.volumes[&id];
    if volume.standby().is_none() {
        return Ok(false);
    }
    if !forced.keeps_head {
        check_whole(volume)?;
    }
    cancel_job(state, id, "its volume was promoted");
    promote(state, id, command.at_ms, Some(forced));
    Ok(true)
}

/// A standby is always rolled back, which writes nothing unless a job was cut short.
fn promote(state: &mut ClusterState, id: VolumeId, at_ms: u64, forced: Option<Forced>) {
    let Forced { keeps_head, leaves_series } = forced.unwrap_or_default();
    let revision = state.revision;
    let volume = &mut state.volumes[&id];
    let back_to = volume.whole_snapshot().filter(|_| !keeps_head).cloned();
    restores::release(volume);
    let backups = volume.backups.as_mut().expect("it is a standby");
    let Standby { repository, whole, .. } = backups.standby.take().expect("it is one");
    // One that shares no backup with the series would only replace it with other data.
    let is_left = |series: &Series| {
        leaves_series || forced.is_some() && series.last.is_none() && whole.is_some()
    };
    for series in backups.series.iter_mut().filter(|series| series.repository == repository) {
        if is_left(series) {
            // Without a record it would go back to the series of its own id, which may be this one.
            let id = Id::from(id.0).derive(&format!("series {revision} {at_ms}"));
            let repository = repository.clone();
            *series = Series { repository, id, visited_ms: at_ms, ..Series::default() };
            continue;
        }
        (series.takes_over, series.is_taken_over) = (forced.is_some(), false);
        (series.problem, series.visited_ms) = (String::new(), at_ms);
    }
    backups.promoted_to =
        whole.filter(|whole| !whole.is_kept && back_to.is_some()).map(|whole| whole.snapshot);
    back_to.iter().for_each(|snapshot| rewrites::roll_back_unleased(volume, snapshot));
    for job in backups_of(state, (id, &repository), |work| work.is_final) {
        jobs::cancel(state, job, "its volume was promoted");
    }
    after_rollback(state, id, at_ms);
}

/// Once a promoted volume is whole again: deletes the standby's snapshot, and has the series taken
/// over by a backup. Call it whenever a rollback has ended.
pub(crate) fn after_rollback(state: &mut ClusterState, id: VolumeId, asked_ms: u64) {
    let volume = &mut state.volumes[&id];
    let is_usable = volume.is_live() && volume.rewrites.rolling_back().is_none();
    let Some(backups) =
        volume.backups.as_mut().filter(|backups| is_usable && backups.standby.is_none())
    else {
        return;
    };
    let snapshot = backups.promoted_to.take();
    let taken = backups
        .series
        .iter()
        .filter(|series| series.takes_over)
        .map(|series| series.repository.clone());
    for repository in Vec::from_iter(taken) {
        if backups_of(state, (id, &repository), |_| true).is_empty() {
            let job = Id::from(id.0).derive(&format!("{repository} {}", state.revision));
            let job = Job::new(job, repository, Work::Backup(BackupWork::default()), asked_ms);
            jobs::add(state, jobs::of_volume(job, &state.volumes[&id]));
        }
    }
    snapshot.into_iter().for_each(|id| discard(state, id));
}

fn update(
    state: &mut ClusterState,
    command: &StandbyCommand,
    work: FollowWork,
) -> Result<bool, Error> {
    let volume = &state.volumes[&command.volume];
    let Some(standby) = volume.following().filter(|standby| !standby.is_in_doubt) else {
        return Ok(false);
    };
    let whole = standby.whole.and_then(|whole| volume.snapshots.get(whole.snapshot));
    // A job's lease would keep what the volume held from being cut.
    let is_early = whole.is_some_and(|snapshot| snapshot.phase == SnapshotPhase::Cutting);
    if is_early || state.backups.standby_job(volume.id).is_some() {
        return Ok(false);
    }
    check_volume_size(&volume.name, volume.size_bytes.max(work.size_bytes))?;
    work.space.admit(state, volume, &command.absent)?;
    let is_known = volume.whole_snapshot().is_some() && standby.begun.len() < STANDBY_BEGUN_MAX;
    let (base, begun) = (standby.whole.filter(|_| is_known), standby.begun.clone());
    let work = FollowWork { base, begun, is_first: false, result: None, ..work };
    let series = volume.standby_series().expect("a standby has one");
    let (id, repository) = (volume.id, series.repository.clone());
    let job = Job::new(command.random, repository, Work::Follow(work.clone()), command.at_ms);
    let job = Job { series: series.id, ..job };
    // What a job has met is over only when one is done; what a look has met, now.
    if let Some(standby) = standby_mut(state, id).filter(|standby| standby.begun.is_empty()) {
        standby.problem.clear();
    }
    add_update(state, id, job, work);
    Ok(true)
}

/// Opens the job, and grows the volume for it.
pub(super) fn add_update(state: &mut ClusterState, id: VolumeId, job: Job, work: FollowWork) {
    let begun = &mut standby_mut(state, id).expect("the caller found it").begun;
    if !begun.contains(&work.backup) && begun.len() < STANDBY_BEGUN_MAX {
        begun.push(work.backup);
    }
    let volume = &mut state.volumes[&id];
    volume.size_bytes = volume.size_bytes.max(work.size_bytes);
    let work = Work::Follow(FollowWork { volume_bytes: volume.size_bytes, ..work });
    let job = Job { volume: Some(id), name: volume.name.clone(), work, ..job };
    jobs::add(state, job);
}

fn cut(state: &mut ClusterState, command: &StandbyCommand, epoch: u64) -> Result<bool, Error> {
    let job = state.backups.standby_job(command.volume).filter(|job| job.is_held_under(epoch));
    let uncut = job
        .and_then(|job| Some((job.number, job.follow().filter(|follow| follow.result.is_none())?)));
    let Some((number, work)) = uncut.map(|(number, work)| (number, work.clone())) else {
        return Ok(false);
    };
    let result = cut_named(state, command, ("standby", work.backup.number.into()))?;
    let work = FollowWork { result: Some(result), ..work };
    state.backups.open[&number].work = Work::Follow(work);
    Ok(true)
}

/// Fails a job that its worker reports as done, if the snapshot that it needs is not there.
pub(super) fn judge(state: &ClusterState, job: &Job, finish: &mut Finish) {
    if finish.end.outcome != Outcome::Done {
        return;
    }
    let is_readable = |id| state.snapshot(id).is_some_and(|(_, result)| result.is_readable());
    finish.problem = match &job.work {
        Work::Follow(work) if !work.result.is_some_and(is_readable) => {
            "the snapshot of its result was not cut: it is tried again".to_owned()
        }
        // A recovery may have lost the snapshot since the job was asked for.
        Work::Promote
            if let Err(error) = check_whole(&state.volumes[&job.volume.unwrap_or_default()]) =>
        {
            error.to_string()
        }
        _ => return,
    };
    finish.end.outcome = Outcome::Failed;
}

pub(super) fn end_update(state: &mut ClusterState, job: &Job, work: &FollowWork) {
    let (id, end) = (job.volume.expect("it has one"), job.end.expect("it has ended"));
    guard(state, id, end.at_ms.unwrap_or(job.asked_ms));
    let standby = standby_mut(state, id).expect("a standby stays one until its job has ended");
    let Some(snapshot) = work.result.filter(|_| end.outcome == Outcome::Done) else {
        if end.outcome != Outcome::Cancelled {
            standby.problem.clone_from(&job.problem);
        }
        return work.result.into_iter().for_each(|id| discard(state, id));
    };
    let (before, whole) =
        (standby.whole, Whole { snapshot, time_ms: work.time_ms, is_kept: false });
    standby.whole = Some(whole);
    standby.begun.clear();
    standby.problem.clear();
    let series = jobs::series_of(state, Some(id), job).expect("a standby has one");
    series.last = Some(Last { backup: work.backup, snapshot: snapshot.0.into() });
    series.found.good_ms = Some(work.time_ms);
    state.backups_mut(id).expect("it is a standby").restored_number = work.backup.number;
    if let Some(before) = before.filter(|whole| !whole.is_kept) {
        discard(state, before.snapshot);
    }
}
