//! The jobs that bring a standby up to a newer backup.
//!
//! A job writes over the head, and then has it cut. Only when that snapshot is ready does it take
//! the place of the last one, so a standby always has one moment to be promoted to.

use ballast_block::VolumeId;

use super::{StandbyCommand, cut_named, discard, guard, standby_mut};
use crate::commands::backups::jobs;
use crate::commands::backups::jobs::Finish;
use crate::error::Error;
use crate::model::{
    ClusterState, FollowWork, Job, Last, Outcome, Snapshot, SnapshotPhase, Standby, Whole, Work,
    check_volume_size,
};

/// Unfinished backups that a standby remembers. With as many, its next job writes everything.
const STANDBY_BEGUN_MAX: usize = 16;

pub(super) fn update(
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
    let is_known = volume.whole_snapshot().is_some() && standby.begun.len() < STANDBY_BEGUN_MAX;
    let (base, begun) = (standby.whole.filter(|_| is_known), standby.begun.clone());
    let work = FollowWork { base, begun, is_first: false, result: None, ..work };
    let series = volume.standby_series().expect("a standby has one");
    let (id, repository) = (volume.id, series.repository.clone());
    let job = Job::new(command.random, repository, Work::Follow(work.clone()), command.at_ms);
    let job = Job { series: series.id, ..job };
    // What a job has met is over only when one is done; what a look has met, now.
    standby_mut(state, id)
        .filter(|standby| standby.begun.is_empty())
        .into_iter()
        .for_each(|standby| standby.problem.clear());
    add(state, id, job, work);
    Ok(true)
}

/// Opens the job, and grows the volume for it.
pub(crate) fn add(state: &mut ClusterState, id: VolumeId, job: Job, work: FollowWork) {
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

pub(super) fn cut(
    state: &mut ClusterState,
    command: &StandbyCommand,
    epoch: u64,
) -> Result<bool, Error> {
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

/// A job is not done without the snapshot of its result.
pub(crate) fn judge(state: &ClusterState, job: &Job, finish: &mut Finish) {
    let Some(work) = job.follow() else { return };
    let result = work.result.and_then(|id| state.snapshot(id)).map(|found| found.1);
    if finish.end.outcome == Outcome::Done && !result.is_some_and(Snapshot::is_readable) {
        finish.end.outcome = Outcome::Failed;
        finish.problem = "the snapshot of its result was not cut: it is tried again".to_owned();
    }
}

pub(crate) fn end(state: &mut ClusterState, job: &Job, work: &FollowWork) {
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
    *standby = Standby {
        whole: Some(whole),
        begun: Vec::new(),
        problem: String::new(),
        ..standby.clone()
    };
    let series = jobs::series_of(state, Some(id), job).expect("a standby has one");
    series.last = Some(Last { backup: work.backup, snapshot: snapshot.0.into() });
    series.found.good_ms = Some(work.time_ms);
    let backups = state.volumes.get_mut(&id).and_then(|volume| volume.backups.as_mut());
    backups.expect("it is a standby").restored_number = work.backup.number;
    if let Some(before) = before.filter(|whole| !whole.is_kept) {
        discard(state, before.snapshot);
    }
}
