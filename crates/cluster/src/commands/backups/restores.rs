//! Restores: a new volume that only its job may write, until that has ended.
//!
//! A restore that fails takes its volume with it, so no host ever gets half of a backup. A restore
//! test fills a scratch volume, which goes in any case.

use ballast_block::{Epoch, Feature, Level, NodeId, PoolId, ShardId, VolumeId};

use super::jobs::Finish;
use super::{jobs, space, standby};
use crate::commands::creation::{CreateVolume, check_backup, check_create_volume};
use crate::commands::{Apply, Effect, placement, requests};
use crate::error::Error;
use crate::limits::SNAPSHOT_POOL_PERCENT_MAX;
use crate::model::{
    BackupError, CheckWork, ClusterState, Edit, FollowWork, Id, Job, Lease, LeaseMode, LeaseOwner,
    Outcome, Pool, Replica, RestoreTest, RestoreWork, Series, Space, Standby, Volume,
    VolumeBackups, VolumePhase, Work, shortened,
};
use crate::stored::{StateProblem, Stored};

/// The host of a restore's lease.
pub(super) const HOST: &str = "backup-worker";

/// Creates a volume, and the job that fills it from a backup. Returns the volume.
#[derive(Clone, Debug, PartialEq, Eq, Stored)]
#[stored(within = 51, after_load = RestoreVolume::check_work)]
pub struct RestoreVolume {
    #[stored(1, message)]
    pub create: CreateVolume,
    /// A restore, or a standby's first job. Apply fills in the volume.
    #[stored(2, message)]
    pub job: Job,
    /// The backup as it was asked for, to recognise a repeated request.
    #[stored(3, string)]
    pub asked: String,
    /// For a standby: [`Standby::max_age_seconds`].
    #[stored(4, uint64)]
    pub max_age_seconds: u64,
    /// See [`crate::requests`].
    #[stored(5, message)]
    pub request: Option<Id>,
}

impl RestoreVolume {
    fn check_work(self) -> Result<Self, StateProblem> {
        self.job.fills().then_some(self).ok_or(StateProblem::JobMismatch)
    }
}

pub(crate) fn begin(state: &mut ClusterState, command: RestoreVolume) -> Result<Effect, Error> {
    let RestoreVolume { create, job, asked, max_age_seconds, request } = command;
    if let Some(volume) = state.volume_by_name(&create.name) {
        check_backup(volume, Some(&asked))?;
        check_request(volume, request)?;
        return Ok(Effect::volume(volume, false));
    }
    // A late repetition must not make the volume again after its job has failed.
    if let Some(earlier) = state.backups.job_of_request(job.id) {
        let (job, problem) = (earlier.number, earlier.problem.clone());
        return Err(BackupError::RestoreEnded { job, problem }.into());
    }
    state.backups.repository(&job.repository)?;
    let backup =
        job.restore().map(|restore| restore.backup).or(job.follow().map(|follow| follow.backup));
    let backup = backup.expect("decoding has checked it");
    let deletes_it = |job: &&Job| matches!(&job.work, Work::Edit(job) if job.edit != Edit::Undelete && job.backups.contains(&backup));
    if let Some(deletion) = state.backups.open().find(deletes_it) {
        return Err(BackupError::BackupBeingDeleted { job: deletion.number }.into());
    }
    let (id, name) = (create.volume, create.name.clone());
    check_create_volume(&create)?;
    state.check_new_volume(&create)?;
    let (shard, pools) = place(state, &create, &job)?;
    state.add_volume(create, shard, &pools);
    let mut backups = VolumeBackups {
        restored_from: asked,
        restored_number: backup.number,
        request,
        ..Default::default()
    };
    let first = job.follow().cloned();
    if first.is_some() {
        // The standby keeps the record of the series from now on.
        state.backups.orphans.remove(&job.orphan_key());
        let repository = job.repository.clone();
        backups.series.push(Series { repository, id: job.series, ..Series::default() });
        let repository = job.repository.clone();
        backups.standby = Some(Standby { repository, max_age_seconds, ..Standby::default() });
    } else {
        backups.restoring = Some(jobs::add(state, Job { volume: Some(id), name, ..job.clone() }));
    }
    state.volumes[&id].backups = Some(Box::new(backups));
    if let Some(work) = first {
        let (base, begun, result) = Default::default();
        let work = FollowWork { is_first: true, base, begun, result, ..work };
        standby::add_update(state, id, job, work);
    }
    Ok(Effect::volume(&state.volumes[&id], true))
}

/// Chooses pools that have room for the backup's data.
fn place(
    state: &ClusterState,
    create: &CreateVolume,
    job: &Job,
) -> Result<(ShardId, Vec<PoolId>), Error> {
    let anywhere = placement::choose(state, create)?;
    let Some(space @ Space { bytes: bytes @ 1.., .. }) = job.space() else { return Ok(anywhere) };
    let is_test = job.restore().is_some_and(|restore| restore.tested_by.is_some());
    let percent = space.percent_for_new();
    let has_room = |pool: &Pool| bytes <= space::room(state, pool, percent);
    placement::choose_among(state, create, has_room).map_err(|_| match is_test {
        true => BackupError::NoRoomForRestoreTest { bytes }.into(),
        false => BackupError::NoRoomForRestore { bytes, percent }.into(),
    })
}

/// Refuses if another request has restored an existing volume: the same words may mean a newer
/// backup by now.
pub fn check_request(volume: &Volume, request: Option<Id>) -> Result<(), Error> {
    let made_by = volume.backups.as_ref().and_then(|backups| backups.request);
    requests::check_repeat("volume", &volume.name, made_by, request)
}

/// Whether a worker may have a job that fills a volume.
pub(super) fn can_begin(state: &ClusterState, job: &Job) -> bool {
    let volume = || state.volume(job.volume?);
    !job.is_in_doubt() && volume().is_some_and(|volume| volume.phase == VolumePhase::Ready)
}

fn volume_of<'a>(state: &'a mut ClusterState, job: &Job) -> &'a mut Volume {
    let volume = job.volume.and_then(|id| state.volumes.get_mut(&id));
    volume.expect("a restore's volume stays until it has ended")
}

/// Replaces a volume's leases by one that no host has, which fences all earlier writers.
pub(super) fn lease_to(
    state: &mut ClusterState,
    id: VolumeId,
    host: &str,
    read_only: bool,
    at_ms: u64,
) {
    let epoch = Epoch::new(state.revision + 1).expect("one was added");
    let (host, mode, reason) = (host.to_owned(), LeaseMode::SingleNodeWriter, String::new());
    let (owner, volume) = (LeaseOwner::Nobody.at(state.level), &mut state.volumes[&id]);
    volume.leases =
        vec![Lease { host, mode, read_only, epoch, acquired_at_ms: at_ms, reason, owner }];
    volume.last_epoch = Some(epoch);
    volume.lease_revision += 1;
}

pub(super) fn release(volume: &mut Volume) {
    volume.lease_revision += u64::from(volume.leases.pop().is_some());
}

pub(super) fn doubt(state: &mut ClusterState, number: u64) {
    let job = &mut state.backups.open[&number];
    if let Work::Restore(work) = &mut job.work {
        (work.is_in_doubt, job.holder) = (true, None);
    }
    let job = job.clone();
    release(volume_of(state, &job));
}

/// Gives the volume of a job that has ended to its users, or removes it.
pub(super) fn end(state: &mut ClusterState, job: &Job) {
    let (end, volume) = (job.end.expect("it has ended"), volume_of(state, job));
    release(volume);
    volume.backups.as_mut().expect("it was restoring").restoring = None;
    let (id, tested_by) = (volume.id, job.restore().and_then(|restore| restore.tested_by));
    if tested_by.is_some() || !matches!(end.outcome, Outcome::Done | Outcome::Damaged) {
        state.begin_removal(id);
    }
    let source = tested_by.and_then(|id| state.snapshot(id)).map(|(volume, _)| volume.id);
    // Only a worker's verdict says anything of the backup, and only that has a time.
    if let Some(at_ms) = end.at_ms.filter(|_| end.outcome != Outcome::Cancelled)
        && let Some(series) = jobs::series_of(state, source, job)
    {
        let seconds = at_ms.saturating_sub(job.begun_ms.unwrap_or(at_ms)) / 1000;
        series.test = Some(RestoreTest { at_ms, seconds, problem: job.problem.clone() });
    }
}

/// A restore writes no catalog. So if the series is this cluster's, a check marks what it has
/// found, and the next backup does not build on that.
pub(super) fn have_checked(state: &mut ClusterState, restore: &Job, work: CheckWork) {
    let work = Work::Check(work);
    if state.backups.open().any(|job| job.has_same_series(restore) && job.work == work) {
        return;
    }
    let owner =
        state.volumes().find(|volume| volume.own_series().any(|series| restore.is_for(series)));
    let (id, repository) = (restore.id.derive("check"), restore.repository.clone());
    let asked_ms = restore.end.and_then(|end| end.at_ms).unwrap_or(restore.asked_ms);
    if let Some(volume) = owner {
        jobs::add(state, jobs::of_volume(Job::new(id, repository, work, asked_ms), volume));
    }
}

/// Ends the restore of a volume that its user deletes, which removes it. `false` if it has none.
pub(crate) fn cancel(state: &mut ClusterState, volume: VolumeId) -> Result<bool, Error> {
    let Some(job) = state.volume(volume).and_then(Volume::restoring_job) else {
        return Ok(false);
    };
    jobs::finish(state, Finish::new(job, Outcome::Cancelled, None, "its volume was deleted"))
}

/// Ends the restores whose volumes have no replica left, and so will never have a leader.
pub(crate) fn note_lost_pool(state: &mut ClusterState) {
    jobs::fail_all(state, "the pools of its volume are lost", |state, job| {
        let volume = job.restore().and(job.volume).and_then(|id| state.volume(id));
        let is_lost = |replica: &Replica| !replica.state.may_serve();
        volume.is_some_and(|volume| state.replicas_of(volume.part.group_id).all(is_lost))
    });
}

/// Follows a schedule's backup with a restore test, if the last one is old enough or has failed.
pub(super) fn test_if_due(state: &mut ClusterState, backup: &Job, absent: &[NodeId]) {
    let Some((at_ms, test)) = due_test(state, backup) else { return };
    let begun = scratch_for(state, test, absent).and_then(|command| begin(state, command));
    if let (Err(error), Some(series)) = (begun, jobs::series_of(state, backup.volume, backup)) {
        let problem = shortened(&format!("no scratch volume could be made: {error}"));
        series.test = Some(RestoreTest { at_ms, seconds: 0, problem });
    }
}

fn due_test(state: &ClusterState, backup: &Job) -> Option<(u64, Job)> {
    let (Work::Backup(work), end) = (&backup.work, backup.end?) else { return None };
    let period_ms = state.backups.schedules.get(&work.schedule)?.test_seconds? * 1000;
    let (volume, snapshot) = state.snapshot_of(backup)?;
    let last = volume.series_in(&backup.repository)?.test.as_ref();
    let at_ms = end.at_ms.filter(|_| end.outcome == Outcome::Done)?;
    let is_recent =
        |test: &RestoreTest| test.problem.is_empty() && test.at_ms.abs_diff(at_ms) < period_ms;
    // At level 6, a restore from another repository counts too.
    let is_apart =
        |job: &Job| state.level.has(Feature::JobSpace) && job.repository != backup.repository;
    let is_running =
        |job: &Job| job.series == backup.series && job.restore().is_some() && !is_apart(job);
    if last.is_some_and(is_recent) || state.backups.open().any(is_running) {
        return None;
    }
    let work = RestoreWork {
        backup: end.backup?,
        content: snapshot.content.clone(),
        tested_by: work.snapshot,
        space: Space { bytes: snapshot.data_bytes, fills_pools: false }.at(state.level),
        ..RestoreWork::default()
    };
    let job =
        Job::new(backup.id.derive("test"), backup.repository.clone(), Work::Restore(work), at_ms);
    Some((at_ms, Job { series: backup.series, ..job }))
}

/// A volume of one replica, on a pool that it would not fill.
fn scratch_for(state: &ClusterState, job: Job, absent: &[NodeId]) -> Result<RestoreVolume, Error> {
    let (source, snapshot) = state.snapshot_of(&job).expect("it is held");
    let create = CreateVolume {
        volume: VolumeId(job.id.uuid()),
        name: format!("restore-test-{}", &job.id.uuid().simple().to_string()[..12]),
        size_bytes: snapshot.size_bytes,
        replicas: 1,
        created_at_ms: job.asked_ms,
        absent: absent.to_vec(),
        key: source.key().map(str::to_owned),
        ..CreateVolume::default()
    };
    check_create_volume(&create)?;
    let (bytes, pools) = (snapshot.data_bytes, placement::choose(state, &create)?.1);
    let is_full = |pool: &PoolId| {
        let space = state.pools[pool].space;
        space.used_bytes + bytes > space.percent_of_capacity(SNAPSHOT_POOL_PERCENT_MAX)
    };
    // From level 7 on, the test is admitted as any restore is.
    if !state.level.has(Feature::JobSpace) && pools.iter().any(is_full) {
        return Err(BackupError::NoRoomForRestoreTest { bytes }.into());
    }
    let asked = format!("{}/{}", job.repository, source.name);
    Ok(RestoreVolume { create, job, asked, max_age_seconds: 0, request: None })
}

impl Apply for RestoreVolume {
    fn name(&self) -> &'static str {
        "restore-volume"
    }

    fn level(&self) -> Level {
        let of_request = self.request.map_or(Feature::Backups, |_| Feature::RequestIds).since();
        of_request.max(self.job.space().unwrap_or_default().level())
    }

    fn apply(self, state: &mut ClusterState) -> Result<Effect, Error> {
        begin(state, self)
    }
}
