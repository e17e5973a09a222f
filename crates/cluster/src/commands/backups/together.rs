//! Schedules that cut their volumes as one group of snapshots.
//!
//! Apply can't have volumes hold their writes. So a run only notes that a group is owed, and the
//! cluster group's leader takes it. For backups the members stay hidden, and each gets a job.

use ballast_block::VolumeId;

use super::{jobs, schedules};
use crate::error::Error;
use crate::limits::GROUP_VOLUMES_MAX;
use crate::model::{
    BackupWork, ClusterState, Id, Job, Schedule, Seen, Snapshot, SnapshotGroup, SnapshotPhase,
    Volume, Work, shortened,
};

/// The series that hold the rest of the groups which `job` makes a backup for.
pub fn other_series(state: &ClusterState, schedule: &Schedule, job: &Job) -> Vec<Id> {
    if schedule.together.is_none() {
        return Vec::new();
    }
    let members = state.volumes().filter(|volume| schedule.is_for(volume));
    let series = members.filter_map(|volume| Some(volume.series_in(&job.repository)?.id));
    series.filter(|id| *id != job.series).take(GROUP_VOLUMES_MAX).collect()
}

/// Skips the time while a job of the last one is open: all volumes must begin together.
pub(super) fn run(state: &ClusterState, schedule: &mut Schedule) {
    if schedules::open_jobs(state, schedule).next().is_none() {
        let is_owed = state.volumes().any(|volume| schedule.is_for(volume));
        schedule.together.get_or_insert_default().is_owed = is_owed;
        schedule.problem.clear();
    }
}

/// The schedule, if it is as it was seen, and still owes a group.
pub(crate) fn owing<'a>(state: &'a ClusterState, seen: &Seen) -> Option<&'a Schedule> {
    state
        .backups
        .schedules
        .get(&seen.name)
        .filter(|schedule| schedule.seen() == *seen && schedule.owes_group())
}

/// Notes why a group is still owed. Returns whether that is news.
pub(crate) fn note_problem(state: &mut ClusterState, seen: &Seen, problem: &str) -> bool {
    let problem = shortened(problem);
    let is_news = owing(state, seen).is_some_and(|schedule| schedule.problem != problem);
    if is_news {
        state.backups.schedules.get_mut(&seen.name).expect("it was found").problem = problem;
    }
    is_news
}

/// Notes that the schedule has its group, and asks for the backups if it makes any. Their jobs then
/// keep the members.
pub(crate) fn settle(
    state: &mut ClusterState,
    name: &str,
    group: &SnapshotGroup,
) -> Result<(), Error> {
    let mut schedule = state.backups.schedules[name].clone();
    let together = schedule.together.as_mut().expect("it owes a group");
    let mut gone = Vec::<VolumeId>::new();
    if let Some(repository) = &schedule.repository {
        state.backups.repository(repository)?;
        for member in &group.members {
            let snapshot = Some(member.snapshot);
            let work = BackupWork { snapshot, schedule: name.to_owned(), ..BackupWork::default() };
            let id = Id::from(member.snapshot.0).derive("backup");
            let job = Job::new(id, repository.clone(), Work::Backup(work), group.created_at_ms);
            jobs::add(state, jobs::of_volume(job, &state.volumes[&member.volume]));
        }
        let cut = Vec::from_iter(group.members.iter().map(|member| member.volume));
        gone.extend(together.members.iter().filter(|id| !cut.contains(id)));
        // No job ends for those, so the older groups, which have them, are not displaced.
        together.note_backups(group.created_at_ms, (cut.len() + gone.len()) as u32);
        if !schedule.is_for_all {
            together.members = [cut, gone.clone()].concat();
            together.members.truncate(GROUP_VOLUMES_MAX + 1);
        }
    }
    together.is_owed = false;
    schedule.problem = gone.first().map_or_default(|&id| left_out(state, name, id));
    state.backups.schedules.insert(schedule.name.clone(), schedule);
    Ok(())
}

fn left_out(state: &ClusterState, schedule: &str, id: VolumeId) -> String {
    let volume = state.volume(id).map_or(id.to_string(), |volume| volume.name.clone());
    format!(
        "volume {volume} is deleted or demoted, so the backups that were made with it all stay. \
         `ballastctl schedule set {schedule}` lets them expire"
    )
}

/// Whether each member of a schedule's group can still be backed up after those of its series.
/// Another backup, or a demotion, may have come between the cut and its confirmation.
pub(crate) fn is_in_turn(state: &ClusterState, schedule: &Schedule, group: &SnapshotGroup) -> bool {
    let Some(repository) = &schedule.repository else { return true };
    group.snapshots(state).all(|(volume, member)| {
        let open = state.backups.open().filter(|job| job.repository == *repository);
        let made = volume.series().iter().filter(|series| series.repository == *repository);
        let made = made.filter_map(|series| Some(series.last?.snapshot.snapshot()));
        // A backup that is made has had its snapshot deleted, which has the later revision then.
        let is_later = |snapshot: &Snapshot| match snapshot.phase {
            SnapshotPhase::Deleting => snapshot.sequence > member.sequence,
            _ => snapshot.revision > member.revision,
        };
        let mut others = open.filter_map(Job::snapshot).chain(made);
        volume.standby().is_none()
            && !others.any(|id| volume.snapshots.get(id).is_some_and(is_later))
    })
}

/// The groups that a schedule no longer keeps. One that lacks a member is a bad one.
pub fn expired(state: &ClusterState, schedule: &Schedule) -> Vec<Id> {
    let own = state.snapshot_groups().listed().filter(|group| group.schedule == schedule.name);
    let readable = |group: &SnapshotGroup| {
        group.snapshots(state).filter(|member| member.1.is_readable()).count()
    };
    let mut all = Vec::from_iter(own.map(|group| (group, readable(group) == group.members.len())));
    all.sort_by_key(|(group, _)| group.revision);
    // A deleted or demoted volume keeps its snapshots, which are of no use without the others.
    let may_go = |(volume, snapshot): (&Volume, &Snapshot)| {
        volume.is_live()
            && volume.standby().is_none()
            && snapshot.check_may_go(volume, false).is_ok()
    };
    let times =
        Vec::from_iter(all.iter().map(|(group, is_whole)| (group.created_at_ms, *is_whole)));
    let expired = schedule.keep.expired_of_mixed(&schedule.zone, &times).into_iter();
    let unused = expired.map(|nth| all[nth].0).filter(|group| group.snapshots(state).all(may_go));
    unused.map(|group| group.id).collect()
}
