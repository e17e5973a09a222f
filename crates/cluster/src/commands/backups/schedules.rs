//! Schedules: which volumes they are for, what a run does, and what is overdue.
//!
//! Apply knows no time. The cluster group's leader proposes each run against the schedule's
//! revision, so a time fires once, whoever leads and whatever its clock says.

use std::collections::BTreeSet;

use ballast_block::{Feature, NodeId, SnapshotId, VolumeId};

use super::calendar::{self, Calendar};
use super::{jobs, together};
use crate::error::Error;
use crate::limits::{SCHEDULED_SNAPSHOTS_MAX, SCHEDULES_MAX};
use crate::model::{
    AsId, BackupError, BackupWork, ClusterState, Id, Job, Listing, Schedule, Seen, Snapshot,
    Volume, Work, check_schedule_name, check_schedule_names, fitted_name, numbered, shortened,
};
use crate::stored::Stored;

#[derive(Clone, Debug, Default, PartialEq, Eq, Stored)]
pub struct SetSchedule {
    /// Its revision is the one that the sender saw; 0 if there was no such schedule.
    #[stored(1, message)]
    pub schedule: Schedule,
    #[stored(2, message, repeated, with = AsId)]
    pub joining: Vec<VolumeId>,
    #[stored(3, message, repeated, with = AsId)]
    pub leaving: Vec<VolumeId>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Stored)]
pub struct Run {
    #[stored(1, message)]
    pub schedule: Seen,
    /// Its new [`Schedule::done_ms`].
    #[stored(2, uint64)]
    pub done_ms: u64,
    /// `None` only sets that.
    #[stored(3, uint64)]
    pub at_ms: Option<u64>,
    /// The ids of snapshots and jobs derive from it.
    #[stored(4, message)]
    pub random: Id,
    #[stored(5, uint32)]
    pub absent: Vec<NodeId>,
    /// Why the state takes no more snapshots or jobs; empty if it does.
    #[stored(6, string)]
    pub no_room: String,
}

pub fn find<'a>(state: &'a ClusterState, name: &str) -> Result<&'a Schedule, Error> {
    let found = state.backups.schedules.get(name);
    found.ok_or_else(|| BackupError::UnknownSchedule(shortened(name)).into())
}

impl Schedule {
    /// Its times; `None` if this machine lacks its time zone.
    pub fn calendar(&self) -> Option<Calendar> {
        Calendar::new(&self.cron, &self.zone).ok()
    }
}

/// The proposer has checked the times: apply must not depend on a library's tables.
pub(super) fn set(state: &mut ClusterState, command: SetSchedule) -> Result<bool, Error> {
    let SetSchedule { mut schedule, joining, leaving } = command;
    let name = schedule.name.clone();
    check_schedule_name(&name)?;
    let before = state.backups.schedules.get(&name);
    if before.map_or(0, |schedule| schedule.revision) != schedule.revision {
        return Err(BackupError::ScheduleMovedOn(name).into());
    }
    if let Some(together) = &mut schedule.together {
        // Its runs change that without a new revision.
        *together = before.and_then(|schedule| schedule.together.clone()).unwrap_or_default();
    }
    if before.is_none() && state.backups.schedules.len() >= SCHEDULES_MAX {
        return Err(BackupError::TooManySchedules.into());
    }
    match &schedule.repository {
        Some(repository) => drop(state.backups.repository(repository)?),
        None if schedule.keep.most() > SCHEDULED_SNAPSHOTS_MAX => {
            return Err(BackupError::KeepsTooManySnapshots.into());
        }
        None => {}
    }
    for id in &joining {
        let volume = state.usable(*id)?;
        let names = volume.profile.schedules.iter().chain([&name]).cloned().collect();
        check_schedule_names(&volume.name, &names)?;
    }
    for id in &joining {
        state.volumes[id].profile.schedules.insert(name.clone());
    }
    for id in &leaving {
        if let Some(volume) = state.volumes.get_mut(id) {
            volume.profile.schedules.remove(&name);
        }
    }
    if let Some(mut together) = schedule.together.take() {
        let stays = |volume: &Volume| !schedule.is_for_all && schedule.is_for(volume);
        together.members.retain(|&id| state.volume(id).is_some_and(stays));
        schedule.together = Some(together);
    }
    schedule.revision = state.revision + 1;
    state.backups.schedules.insert(name, schedule);
    Ok(true)
}

/// Volumes may name a schedule that does not exist, whose revision is 0.
pub(super) fn delete(state: &mut ClusterState, seen: &Seen) -> Result<bool, Error> {
    match state.backups.schedules.get(&seen.name) {
        None if seen.revision != 0 => return Ok(false),
        Some(schedule) if schedule.seen() != *seen => {
            return Err(BackupError::ScheduleMovedOn(schedule.name.clone()).into());
        }
        _ => {}
    }
    let members = state.volume_ids(|volume| volume.profile.schedules.contains(&seen.name));
    for id in &members {
        state.volumes[id].profile.schedules.remove(&seen.name);
    }
    let existed = seen.revision != 0 && state.backups.schedules.remove(&seen.name).is_some();
    Ok(existed || !members.is_empty())
}

pub(super) fn run(state: &mut ClusterState, run: &Run) -> bool {
    let known = state.backups.schedules.get(&run.schedule.name);
    let Some(mut schedule) = known.filter(|schedule| schedule.seen() == run.schedule).cloned()
    else {
        return false;
    };
    if run.at_ms.is_some() && schedule.together.is_some() {
        together::run(state, &mut schedule);
    } else if let Some(at_ms) = run.at_ms {
        let volumes = state.volume_ids(|volume| schedule.is_for(volume));
        let problems = match &schedule.repository {
            _ if !run.no_room.is_empty() => vec![run.no_room.clone()],
            Some(repository) => ask_for_backups(state, (run, at_ms), repository, &volumes),
            None => cut_snapshots(state, (run, at_ms), &volumes),
        };
        schedule.problem = shortened(&match &problems[..] {
            [] => String::new(),
            [one] => one.clone(),
            [first, more @ ..] => format!("{first} (and {} more volumes)", more.len()),
        });
    }
    (schedule.done_ms, schedule.revision) = (run.done_ms, state.revision + 1);
    state.backups.schedules.insert(schedule.name.clone(), schedule);
    true
}

/// The open backups that hold a schedule's next run back. From level 7 on, those in a repository
/// that the schedule has left do not.
pub(super) fn open_jobs<'a>(
    state: &'a ClusterState,
    schedule: &'a Schedule,
) -> impl Iterator<Item = &'a Job> {
    let has_left = |job: &Job| {
        state.level.has(Feature::JobSpace) && schedule.repository.as_ref() != Some(&job.repository)
    };
    let is_its = |job: &Job| job.backup().is_some_and(|work| work.schedule == schedule.name);
    state.backups.open().filter(move |job| is_its(job) && !has_left(job))
}

/// Skips the volumes whose last job of this schedule is still open. Returns the problems.
fn ask_for_backups(
    state: &mut ClusterState,
    (run, asked_ms): (&Run, u64),
    repository: &str,
    volumes: &[VolumeId],
) -> Vec<String> {
    if let Err(error) = state.backups.repository(repository) {
        return vec![error.to_string()];
    }
    let work = BackupWork { schedule: run.schedule.name.clone(), ..BackupWork::default() };
    let schedule = &state.backups.schedules[&work.schedule];
    let busy = BTreeSet::from_iter(open_jobs(state, schedule).filter_map(|job| job.volume));
    for volume in volumes.iter().filter(|id| !busy.contains(id)) {
        let (id, repository) = (run.random.derive(&volume.to_string()), repository.to_owned());
        let job = Job::new(id, repository, Work::Backup(work.clone()), asked_ms);
        jobs::add(state, jobs::of_volume(job, &state.volumes[volume]));
    }
    Vec::new()
}

/// Skips the volumes whose last snapshot of this schedule is not cut yet. Returns the problems.
fn cut_snapshots(
    state: &mut ClusterState,
    (run, at_ms): (&Run, u64),
    volumes: &[VolumeId],
) -> Vec<String> {
    let schedule = &run.schedule.name;
    let mut cut = |id: &VolumeId| -> Result<(), Error> {
        let volume = &state.volumes[id];
        if volume
            .snapshots
            .open()
            .any(|snapshot| snapshot.is_listed() && snapshot.schedule == *schedule)
        {
            return Ok(());
        }
        let draft =
            state.draft_snapshot(*id, run.random.derive(&id.to_string()).snapshot(), at_ms)?;
        state.check_fills(*id, &run.absent)?;
        let name = snapshot_name(state, schedule, &volume.name, at_ms);
        state.ask_group(Snapshot {
            name,
            listing: Listing::Listed,
            schedule: schedule.clone(),
            ..draft
        });
        Ok(())
    };
    volumes.iter().filter_map(|id| Some(cut(id).err()?.to_string())).collect()
}

/// `SCHEDULE-VOLUME-YYYYMMDD-HHMM` in UTC, with as much of the volume's name as fits.
fn snapshot_name(state: &ClusterState, schedule: &str, volume: &str, at_ms: u64) -> String {
    let (start, stamp) = (format!("{schedule}-{volume}"), format!("-{}", calendar::stamp(at_ms)));
    state.free_snapshot_name(numbered(&stamp).map(|end| fitted_name(&start, &end)))
}

/// The volume's snapshots that their schedules no longer keep. Only ready ones count.
pub fn expired(state: &ClusterState, volume: &Volume) -> Vec<SnapshotId> {
    let all = volume.snapshots.oldest_first();
    let of_schedule = |schedule: &Schedule| {
        let own = all
            .iter()
            .filter(|snapshot| snapshot.is_readable() && snapshot.schedule == schedule.name);
        let own = Vec::from_iter(own);
        let times = Vec::from_iter(own.iter().map(|snapshot| snapshot.created_at_ms));
        let expired = schedule.keep.expired(&schedule.zone, &times).into_iter().map(|nth| own[nth]);
        Vec::from_iter(
            expired.filter(|snapshot| snapshot.leases.is_empty()).map(|snapshot| snapshot.id),
        )
    };
    state.backups.snapshot_schedules().flat_map(of_schedule).collect()
}

/// A volume that lacks a backup which a schedule should have made by now.
#[derive(Clone, Copy, Debug)]
pub struct Overdue<'a> {
    pub volume: &'a Volume,
    pub schedule: &'a Schedule,
    /// Its newest good backup in that repository.
    pub good_ms: Option<u64>,
}

/// By the cuts of the backups that were reported, so it needs no worker.
pub fn overdue(state: &ClusterState, now_ms: u64) -> Vec<Overdue<'_>> {
    let mut all = Vec::new();
    for schedule in state.backups.schedules.values() {
        let Some(repository) = &schedule.repository else { continue };
        let Some(due_ms) = schedule.calendar().and_then(|calendar| calendar.expected(now_ms))
        else {
            continue;
        };
        for volume in state.volumes().filter(|volume| schedule.is_for(volume)) {
            let series = volume.series_in(repository);
            let good_ms = series.and_then(|series| series.found.good_ms);
            // A backup from the future would hide all that are missed until then.
            let is_fresh =
                good_ms.is_some_and(|good_ms| calendar::is_since(good_ms, due_ms, now_ms));
            if !is_fresh && schedule.created_ms.max(volume.created_at_ms) < due_ms {
                all.push(Overdue { volume, schedule, good_ms });
            }
        }
    }
    all
}
