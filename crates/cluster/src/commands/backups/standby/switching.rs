//! How a volume is demoted, becomes a standby, and is promoted.
//!
//! Two clusters never talk. Which of them may go on with a series is decided in its catalog, by the
//! job that a planned promotion waits for. A forced one asks nobody.

use ballast_block::VolumeId;

use super::{Followed, Forced, StandbyCommand, cancel_job, cut_named, discard, guard, standby_mut};
use crate::commands::backups::jobs::{Ask, Finish};
use crate::commands::backups::{jobs, orphans, restores};
use crate::commands::snapshots::rewrites;
use crate::error::Error;
use crate::model::{
    BackupError, BackupId, BackupWork, ClusterState, Found, Id, Job, Outcome, Series, Standby,
    Volume, Whole, Work,
};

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
    let is_such = |job: &&Job| matches!(&job.work, Work::Backup(work) if such(work));
    state.backups.open().filter(is_its).filter(is_such).map(|job| job.number).collect()
}

pub(super) fn demote(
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
    let backups = state.volumes.get_mut(&id).and_then(|volume| volume.backups.as_mut());
    let standby = Standby { repository, is_demoted: true, ..Standby::default() };
    backups.expect("it has a series").standby = Some(standby);
    guard(state, id, command.at_ms);
    Ok(true)
}

pub(super) fn follow(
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
        return Ok(std::mem::replace(age, max_age_seconds) != max_age_seconds);
    }
    // A standby's head may be half written over. What it has of that is known only for its series.
    let last = known.and_then(|series| series.last).filter(|_| is_same || before.is_none());
    let found = Found { good_ms: known.and_then(|series| series.found.good_ms), damaged: 0 };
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
    match volume.following().is_some() && volume.whole_snapshot().is_none() {
        true => Err(BackupError::StandbyHasNoBackup(volume.name.clone()).into()),
        false => Ok(()),
    }
}

pub(super) fn ask_to_promote(
    state: &mut ClusterState,
    command: &StandbyCommand,
) -> Result<bool, Error> {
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

/// A recovery may have lost the snapshot since the job was asked for.
pub(crate) fn judge(state: &ClusterState, job: &Job, finish: &mut Finish) {
    if matches!(job.work, Work::Promote)
        && finish.end.outcome == Outcome::Done
        && let Err(error) = check_whole(&state.volumes[&job.volume.unwrap_or_default()])
    {
        finish.end.outcome = Outcome::Failed;
        finish.problem = error.to_string();
    }
}

pub(crate) fn end(state: &mut ClusterState, job: &Job) {
    let end = job.end.expect("it has ended");
    if end.outcome == Outcome::Done {
        let id = job.volume.expect("it has one");
        promote(state, id, end.at_ms.unwrap_or(job.asked_ms), None);
    }
}

pub(super) fn force(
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
