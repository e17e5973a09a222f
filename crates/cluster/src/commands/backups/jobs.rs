//! The life of a job: it is asked for, taken under an epoch, reported on, and ended.
//!
//! A worker's word counts only under the job's newest epoch. An open job keeps its snapshot. What
//! is special about restores is in `restores.rs`.

use std::collections::{BTreeMap, BTreeSet};

use ballast_block::{Feature, Level, NodeId, PoolId, SnapshotId, VolumeId};

use super::{named, orphans, restores, standby};
use crate::error::Error;
use crate::limits::{JOB_POOL_PERCENT_MAX, SERIES_JOBS_MAX};
use crate::model::{
    BackupError, BackupWork, CheckWork, ClusterState, Edit, End, Found, Holder, Id, Job, Last,
    Outcome, Pool, Progress, Series, Snapshot, Together, Volume, Work, shortened,
};
use crate::stored::Stored;

/// Jobs that stay listed after their end: enough for whoever waits for one to see how it ended.
const ENDED_JOBS_MAX: usize = 128;

#[derive(Clone, Debug, PartialEq, Eq, Stored)]
pub struct Ask {
    /// For a backup, apply fills in the series and the name, and a snapshot if there is none.
    #[stored(1, message)]
    pub job: Job,
    /// See [`crate::CreateSnapshot::absent`].
    #[stored(2, uint32)]
    pub absent: Vec<NodeId>,
    /// A backup begins a new series, and leaves the volume's old one as it is.
    #[stored(3, bool)]
    pub begins_anew: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Stored)]
pub struct Take {
    #[stored(1, uint64)]
    pub job: u64,
    /// The [`Job::heard_at`] that the sender has seen for long enough.
    #[stored(2, uint64)]
    pub heard_at: Option<u64>,
    /// Apply fills in the epoch.
    #[stored(3, message)]
    pub holder: Holder,
    #[stored(4, uint64)]
    pub at_ms: u64,
    #[stored(5, uint32)]
    pub absent: Vec<NodeId>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Stored)]
pub struct Report {
    #[stored(1, uint64)]
    pub job: u64,
    #[stored(2, uint64)]
    pub epoch: u64,
    #[stored(3, message)]
    pub progress: Progress,
    /// The worker gives the job up. With an empty text it is only stopping, and the next need not
    /// wait.
    #[stored(4, string)]
    pub gives_up: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Stored)]
pub struct Finish {
    #[stored(1, uint64)]
    pub job: u64,
    /// `None` if no worker says so.
    #[stored(2, uint64)]
    pub epoch: Option<u64>,
    #[stored(3, message)]
    pub end: End,
    #[stored(4, string)]
    pub problem: String,
    #[stored(5, message)]
    pub progress: Option<Progress>,
    #[stored(6, message)]
    pub found: Option<Found>,
    /// For a restore test that may follow.
    #[stored(7, uint32)]
    pub absent: Vec<NodeId>,
    /// What a restore has found calls for this check of its series.
    #[stored(8, message)]
    pub check: Option<CheckWork>,
    /// A backup has failed because the series has another owner.
    #[stored(9, bool)]
    pub is_taken_over: bool,
    /// A check has found an orphan with another owner, or without backups and packs.
    #[stored(10, bool)]
    pub is_series_over: bool,
}

impl Report {
    /// Leaves out what a cluster at that level cannot store.
    pub fn at(mut self, level: Level) -> Self {
        if !level.has(Feature::JobFindings) {
            self.progress.stall.clear();
        }
        self
    }

    pub(super) fn has_findings(&self) -> bool {
        self.clone().at(Level::OLDEST) != *self
    }
}

impl Finish {
    /// Leaves out what a cluster at that level cannot store.
    pub fn at(mut self, level: Level) -> Self {
        if !level.has(Feature::JobFindings) {
            self.progress.iter_mut().for_each(|progress| progress.stall.clear());
            self.found = self.found.map(|Found { good_ms, damaged, .. }| Found {
                good_ms,
                damaged,
                ..Found::default()
            });
        }
        self
    }

    pub(super) fn has_findings(&self) -> bool {
        self.clone().at(Level::OLDEST) != *self
    }

    /// The end of a job that no worker reports.
    pub fn new(job: u64, outcome: Outcome, at_ms: Option<u64>, problem: &str) -> Self {
        let end = End { outcome, at_ms, backup: None };
        Self { job, end, problem: problem.to_owned(), ..Self::default() }
    }
}

/// The open jobs that a worker could do now, unless one has them: restores first, then the other
/// urgent ones, then by age.
///
/// Jobs that change one series run one after the other, in the order of their cuts. So a backup
/// that is cut when it is taken lets those go first that are cut already.
pub fn due(state: &ClusterState) -> impl Iterator<Item = &Job> {
    fn series(job: &Job) -> (&String, Id) {
        (&job.repository, job.series)
    }
    let (restores, others): (Vec<_>, Vec<_>) = state.backups.open().partition(|job| job.fills());
    let with_cut = others.iter().filter(|job| job.snapshot().is_some());
    let (with_cut, mut busy) =
        (BTreeSet::from_iter(with_cut.map(|job| series(job))), BTreeSet::new());
    let taken = others.iter().filter(|job| job.holder.is_some());
    let taken = BTreeMap::from_iter(taken.map(|job| (series(job), job.number)));
    let others = others.into_iter().filter(move |job| {
        let is_uncut = matches!(job.work, Work::Backup(BackupWork { snapshot: None, .. }));
        let is_passed = taken.get(&series(job)).is_some_and(|number| *number != job.number);
        if is_passed || (is_uncut && with_cut.contains(&series(job))) {
            return false;
        }
        busy.insert(series(job)) && !job.snapshot().is_some_and(|id| state.is_cutting(id))
    });
    let (urgent, others): (Vec<_>, Vec<_>) = others.partition(|job| job.is_urgent());
    restores.into_iter().filter(|job| restores::can_begin(state, job)).chain(urgent).chain(others)
}

/// The urgent jobs that a worker has, or that only other jobs can keep waiting.
pub fn urgent(state: &ClusterState) -> impl Iterator<Item = &Job> {
    let all = state.backups.open().filter(|job| job.is_urgent());
    all.filter(|job| !job.fills() || restores::can_begin(state, job))
}

pub(super) fn ask(state: &mut ClusterState, ask: Ask) -> Result<bool, Error> {
    let Ask { mut job, absent, begins_anew } = ask;
    if state.backups.job_of_request(job.id).is_some() || named::is_known(state, &job)? {
        return Ok(false);
    }
    state.backups.repository(&job.repository)?;
    if let Work::Backup(work) = &job.work {
        let volume = volume_to_back_up(state, &job)?;
        if !work.is_final
            && volume.standby().is_some_and(|standby| standby.repository == job.repository)
        {
            volume.check_no_standby()?;
        }
        job = of_volume(job, volume);
        job.series = if begins_anew { job.id } else { job.series };
    }
    let has_same_series = |other: &&Job| other.has_same_series(&job);
    if state.backups.open().filter(has_same_series).count() >= SERIES_JOBS_MAX {
        return Err(BackupError::TooManyJobs { name: job.name }.into());
    }
    let restore =
        state.backups.open().filter(has_same_series).find(|other| other.restore().is_some());
    match (&job.work, restore) {
        (Work::Restore(_), _) => unreachable!("a restore comes with its volume"),
        (Work::Edit(work), Some(restore)) if work.edit != Edit::Undelete => {
            return Err(BackupError::BeingRestored { job: restore.number }.into());
        }
        (Work::Backup(BackupWork { snapshot: None, .. }), _) => {
            cut(state, &mut job, &absent)?;
        }
        _ => {}
    }
    let number = add(state, job);
    named::add(state, number);
    Ok(true)
}

fn volume_to_back_up<'a>(state: &'a ClusterState, job: &Job) -> Result<&'a Volume, Error> {
    let Some(snapshot) = job.snapshot() else {
        return state.usable(job.volume.unwrap_or_default());
    };
    let (volume, snapshot) = state.listed(snapshot)?;
    snapshot.check_ready()?;
    Ok(volume)
}

/// Makes it a job for the volume's series. Its first has the volume's own id.
pub(super) fn of_volume(job: Job, volume: &Volume) -> Job {
    let known = volume.series_in(&job.repository);
    let series = known.map_or(volume.id.0.into(), |series| series.id);
    Job { series, volume: Some(volume.id), name: volume.name.clone(), ..job }
}

/// Asks for the hidden snapshot of a backup, which the caller must hold before the command ends.
fn cut(state: &mut ClusterState, job: &mut Job, absent: &[NodeId]) -> Result<(), Error> {
    let id = job.volume.expect("a backup has a volume");
    let snapshot = state.draft_snapshot(id, job.id.snapshot(), job.asked_ms)?;
    check_room(state, id, absent)?;
    if let Work::Backup(work) = &mut job.work {
        work.snapshot = Some(snapshot.id);
    }
    state.ask_group(snapshot);
    Ok(())
}

/// Refuses if a pool of the volume is too full for a job's snapshot, unless its node is `absent`.
pub(crate) fn check_room(
    state: &ClusterState,
    id: VolumeId,
    absent: &[NodeId],
) -> Result<(), Error> {
    let volume = &state.volumes[&id];
    let mut pools = state.pools_under(&volume.part);
    if let Some(pool) = pools.find(|pool| !absent.contains(&pool.node) && is_too_full(pool)) {
        let (volume, pool, node) = (volume.name.clone(), pool.id, pool.node);
        return Err(BackupError::PoolTooFullForBackup { volume, pool, node }.into());
    }
    Ok(())
}

fn is_too_full(pool: &Pool) -> bool {
    let percent = u128::from(pool.space.used_bytes) * 100;
    let most = u128::from(pool.space.capacity_bytes) * u128::from(JOB_POOL_PERCENT_MAX);
    !pool.is_lost() && percent >= most
}

/// Opens a job, and returns its number.
pub(super) fn add(state: &mut ClusterState, job: Job) -> u64 {
    state.backups.last_job += 1;
    let number = state.backups.last_job;
    job.snapshot().into_iter().for_each(|snapshot| hold(state, snapshot));
    if let (Work::Backup(_), Some(volume)) = (&job.work, job.volume) {
        orphans::keep(state, volume, |series| {
            series.repository == job.repository && series.id != job.series
        });
        // A volume that had lost the record of its first series continues it.
        state.backups.orphans.remove(&job.orphan_key());
        let volume = &mut state.volumes[&volume];
        let all = &mut volume.backups.get_or_insert_default().series;
        if !all.iter().any(|series| job.is_for(series)) {
            all.retain(|series| series.repository != job.repository);
            let (repository, id, visited_ms) = (job.repository.clone(), job.series, job.asked_ms);
            all.push(Series { repository, id, visited_ms, ..Series::default() });
        }
    }
    state.backups.open.insert(number, Job { number, ..job });
    number
}

fn hold(state: &mut ClusterState, id: SnapshotId) {
    let (_, snapshot) = state.snapshot(id).expect("the caller found it");
    state.put_snapshot(Snapshot { jobs: snapshot.jobs + 1, ..snapshot.clone() });
}

pub(super) fn take(state: &mut ClusterState, take: Take) -> bool {
    let is_meant = |job: &&Job| (job.number, job.heard_at) == (take.job, take.heard_at);
    let Some(mut job) = due(state).find(is_meant).cloned() else { return false };
    let epoch = state.revision + 1;
    if let Work::Backup(BackupWork { snapshot: None, .. }) = &job.work {
        if let Err(error) = cut(state, &mut job, &take.absent) {
            fail(state, job.number, &error.to_string());
            return true;
        }
        hold(state, job.snapshot().expect("it was just cut"));
    }
    if job.fills() {
        let volume = job.volume.expect("it fills one");
        restores::lease_to(state, volume, restores::HOST, false, take.at_ms);
    }
    (job.holder, job.heard_at) = (Some(Holder { epoch, ..take.holder }), Some(epoch));
    job.begun_ms.get_or_insert(take.at_ms);
    state.backups.open.insert(job.number, job);
    true
}

pub(super) fn report(state: &mut ClusterState, report: Report) -> bool {
    let Report { job, epoch, progress, gives_up } = report;
    let Some(job) = state.backups.open.get_mut(&job).filter(|job| job.is_held_under(epoch)) else {
        return false;
    };
    // A worker that waits for the store again has not shown that the problem is over.
    if progress.position > job.progress.position {
        job.problem.clear();
    }
    (job.progress, job.heard_at) = (bounded(progress), Some(state.revision + 1));
    if let Some(problem) = gives_up {
        job.heard_at.take_if(|_| problem.is_empty());
        (job.holder, job.problem) = (None, shortened(&problem));
    }
    true
}

fn bounded(progress: Progress) -> Progress {
    Progress { note: shortened(&progress.note), stall: shortened(&progress.stall), ..progress }
}

pub(super) fn finish(state: &mut ClusterState, mut finish: Finish) -> Result<bool, Error> {
    let is_meant = |job: &&Job| finish.epoch.is_none_or(|epoch| job.is_held_under(epoch));
    let Some(job) = state.backups.open.get(&finish.job).filter(is_meant) else { return Ok(false) };
    if finish.end.outcome == Outcome::Cancelled && job.is_in_doubt() {
        return Err(BackupError::JobInDoubt { job: job.number }.into());
    }
    standby::judge(state, job, &mut finish);
    end(state, finish);
    Ok(true)
}

pub(super) fn cancel(state: &mut ClusterState, job: u64, problem: &str) {
    end(state, Finish::new(job, Outcome::Cancelled, None, problem));
}

pub(crate) fn fail(state: &mut ClusterState, job: u64, problem: &str) {
    end(state, Finish::new(job, Outcome::Failed, None, problem));
}

/// Ends the open jobs that are `such`, and returns whether there were any.
pub(super) fn fail_all(
    state: &mut ClusterState,
    problem: &str,
    such: impl Fn(&ClusterState, &Job) -> bool,
) -> bool {
    let numbers =
        Vec::from_iter(state.backups.open().filter(|job| such(state, job)).map(|job| job.number));
    numbers.iter().for_each(|&job| fail(state, job, problem));
    !numbers.is_empty()
}

pub(super) fn end(state: &mut ClusterState, finish: Finish) {
    let mut job = state.backups.open.remove(&finish.job).expect("the caller found it");
    job.progress = finish.progress.clone().map_or(job.progress, bounded);
    (job.end, job.problem) = (Some(finish.end), shortened(&finish.problem));
    named::note_end(state, &job);
    match &job.work {
        Work::Restore(_) => restores::end(state, &job),
        Work::Follow(work) => standby::end_update(state, &job, work),
        Work::Promote => standby::end_promotion(state, &job),
        Work::Backup(_) | Work::Edit(_) | Work::Check(_) => {
            if let Some(series) = series_of(state, job.volume, &job) {
                note_end(series, &job, &finish);
                restores::test_if_due(state, &job, &finish.absent);
            } else {
                orphans::keep_until_freed(state, &job, &finish);
            }
        }
    }
    if finish.is_series_over {
        state.backups.orphans.remove(&job.orphan_key());
    }
    if let Some(work) = finish.check.filter(|_| job.fills()) {
        restores::have_checked(state, &job, work);
    }
    count_for_group(state, &job);
    // Last: the entry that deletes the snapshot must find that the series needs its bookmark.
    if let Some((_, snapshot)) = state.snapshot_of(&job) {
        state.keep_if_needed(Snapshot { jobs: snapshot.jobs - 1, ..snapshot.clone() });
    }
    if let Work::Edit(work) = &mut job.work {
        // Thousands of them in each ended job would fill the state.
        work.backups = Vec::new();
    }
    let ended = &mut *state.backups.ended;
    ended.push(job);
    ended.drain(..ended.len().saturating_sub(ENDED_JOBS_MAX));
}

/// The record of the job's series, if it is an orphan or that volume has one.
pub(super) fn series_of<'a>(
    state: &'a mut ClusterState,
    volume: Option<VolumeId>,
    job: &Job,
) -> Option<&'a mut Series> {
    if let Some(orphan) = state.backups.orphans.get_mut(&job.orphan_key()) {
        return Some(&mut orphan.series);
    }
    let all = &mut state.volumes.get_mut(&volume?)?.backups.as_mut()?.series;
    all.iter_mut().find(|series| job.is_for(series))
}

fn note_end(series: &mut Series, job: &Job, finish: &Finish) {
    if let Some(found) = &finish.found {
        series.found = Found { cause: shortened(&found.cause), ..found.clone() };
    }
    series.visited_ms = finish.end.at_ms.unwrap_or(series.visited_ms);
    let Work::Backup(work) = &job.work else { return };
    if finish.end.outcome != Outcome::Cancelled {
        series.problem.clone_from(&job.problem);
    }
    series.is_taken_over |= finish.is_taken_over;
    if let Some((backup, snapshot)) = finish.end.backup.zip(work.snapshot) {
        series.last = Some(Last { backup, snapshot: snapshot.0.into() });
        (series.takes_over, series.is_taken_over) = (false, false);
    }
}

/// Counts a job that has ended towards its group.
fn count_for_group(state: &mut ClusterState, job: &Job) {
    let Work::Backup(work) = &job.work else { return };
    let is_its = |together: &Together| together.last_ms == job.asked_ms && together.missing > 0;
    let together =
        state.backups.schedules.get(&work.schedule).and_then(|schedule| schedule.together.as_ref());
    if together.is_some_and(is_its) && job.end.is_some_and(|end| end.outcome == Outcome::Done) {
        let schedule = state.backups.schedules.get_mut(&work.schedule).expect("it was found");
        schedule.together.get_or_insert_default().missing -= 1;
    }
}

/// Ends jobs that take space on a pool which is nearly full. Returns whether there were any.
///
/// Jobs of a repository in trouble have held their snapshots longest, so they go first. The others
/// follow only if the pool's next report is no better.
pub(crate) fn make_room(state: &mut ClusterState, pool: PoolId) -> bool {
    let Some(Pool { node, .. }) = state.pool(pool).filter(|pool| is_too_full(pool)) else {
        return false;
    };
    let problem = format!(
        "pool {pool} of node {} has become {JOB_POOL_PERCENT_MAX}% full, so the job gave up the \
         space that it held: free some",
        node.0
    );
    let takes_space = |state: &ClusterState, job: &Job| {
        let held = state.snapshot_of(job);
        let of_snapshot = held
            .filter(|(_, snapshot)| !snapshot.is_listed() && snapshot.clones == 0)
            .map(|held| held.0);
        let scratch = job.restore().and_then(|restore| restore.tested_by).and(job.volume);
        let mut volumes = of_snapshot.into_iter().chain(scratch.and_then(|id| state.volume(id)));
        volumes.any(|volume| state.pools_under(&volume.part).any(|own| own.id == pool))
    };
    let in_trouble = state.backups.open().filter(|job| !job.trouble().is_empty());
    let in_trouble = BTreeSet::from_iter(in_trouble.map(|job| job.repository.clone()));
    let goes_first = |state: &ClusterState, job: &Job| {
        state.level.has(Feature::JobSpace)
            && in_trouble.contains(&job.repository)
            && takes_space(state, job)
    };
    fail_all(state, &problem, goes_first) || fail_all(state, &problem, takes_space)
}

/// Ends the jobs that need a snapshot which its volume no longer has.
pub(crate) fn note_lost(state: &mut ClusterState, snapshot: SnapshotId) {
    fail_all(state, "a recovery has lost its snapshot", |_, job| job.snapshot() == Some(snapshot));
}

/// Ends the open jobs, because the lost log may have. A restore may have given its volume to hosts
/// there, so it is neither repeated nor undone.
pub(crate) fn recover(state: &mut ClusterState, skipped: u64) {
    // That log may have made a standby's result its only whole snapshot, so failing must spare it.
    for job in state.backups.open.values_mut() {
        if let Work::Follow(work) = &mut job.work {
            work.result = None;
        }
    }
    let is_kept = |job: &Job| job.restore().is_some_and(|restore| restore.tested_by.is_none());
    fail_all(state, "the cluster was recovered: ask again", |_, job| !is_kept(job));
    for number in Vec::from_iter(state.backups.open.keys().copied()) {
        restores::doubt(state, number);
    }
    standby::doubt_all(state);
    if !state.backups.repositories.is_empty() {
        state.backups.last_job += skipped;
    }
}
