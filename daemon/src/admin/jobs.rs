//! Backups, jobs and schedules, to and from the administration interface's types.

use std::collections::BTreeMap;

use ballast_api::v1 as api;
use ballast_block::geometry::BLOCK_SIZE_U64;
use ballast_node::admin::backups::{self, BackupError};
use ballast_node::admin::{Admin, AdminError};
use ballast_node::cluster::ClusterState;
use ballast_node::cluster::backups::protocol::{ListedBackup, ListedSeries, Listing};
use ballast_node::cluster::backups::{Edit, Handle, Id, Job, Outcome, Progress, Schedule, Work};
use ballast_node::cluster::limits::STANDBY_AGE_SECONDS_DEFAULT;
use tonic::Status;
use uuid::Uuid;

use super::errors::status;
use super::status_report::count;

/// From about here a pool holds writes that add blocks.
const FULL_PERCENT: u64 = 95;

/// The least and the most seconds between two restore tests, and of a standby's age.
const PERIOD_SECONDS: std::ops::RangeInclusive<u64> = 1..=3660 * 86_400;

/// The id of a request, or of a page.
pub fn id(what: &str, text: &str) -> Result<Id, Status> {
    let id = Uuid::try_parse(text).ok().filter(|id| !id.is_nil());
    id.map(Id::from)
        .ok_or_else(|| Status::invalid_argument(format!("{what} {text:?} is no random UUID")))
}

/// The id of a request that need not have one.
pub fn optional_id(request_id: &str) -> Result<Option<Id>, Status> {
    (!request_id.is_empty()).then(|| id("request_id", request_id)).transpose()
}

/// The age of a standby's data from which it is behind.
pub fn max_age(seconds: Option<u64>) -> Result<u64, Status> {
    let seconds = Some(seconds.unwrap_or(STANDBY_AGE_SECONDS_DEFAULT));
    let seconds = seconds.filter(|seconds| PERIOD_SECONDS.contains(seconds));
    seconds.ok_or_else(|| Status::invalid_argument("give a standby an age of 1s to 3660d"))
}

/// Jobs as users see them. One that waits without a problem of its own says what for.
pub fn shown(admin: &Admin, jobs: impl IntoIterator<Item = Job>) -> Vec<api::Job> {
    let state = admin.cluster_state();
    let stuck = state.backups().open().filter(|job| !job.problem.is_empty() && !job.fills());
    let stuck = BTreeMap::from_iter(stuck.map(|job| ((job.repository.clone(), job.series), job)));
    let one = |mut record: Job| {
        if record.end.is_none() && record.holder.is_none() && record.problem.is_empty() {
            record.problem = match stuck
                .get(&(record.repository.clone(), record.series))
                .filter(|_| !record.fills())
            {
                Some(first) => format!("job {} is before it: {}", first.number, first.problem),
                None => no_worker(admin, &record).unwrap_or_default(),
            };
        }
        if record.end.is_none() && record.problem.is_empty() {
            record.problem = full_pool(&state, &record).unwrap_or_default();
        }
        job(record)
    };
    jobs.into_iter().map(one).collect()
}

fn no_worker(admin: &Admin, job: &Job) -> Option<String> {
    let workers = backups::workers_of(admin, &job.repository);
    if workers.is_empty() {
        return Some(BackupError::NoWorker(job.repository.clone()).to_string());
    }
    let is_served = job.can_be_read_only() || workers.iter().any(|(_, writes)| *writes);
    (!is_served).then(|| format!("{} is read_only for all workers", job.repository))
}

/// A restore's writes wait there as a host's do, which its worker can't tell from a slow node.
fn full_pool(state: &ClusterState, job: &Job) -> Option<String> {
    let volume = state.volume(job.volume.filter(|_| job.fills())?.volume())?;
    let mut pools =
        state.replicas_of(volume.part.group_id).filter_map(|replica| state.pool(replica.pool));
    let full = pools
        .find(|pool| pool.space.used_bytes > pool.space.capacity_bytes / 100 * FULL_PERCENT)?;
    Some(format!(
        "a pool of {} is full, or nearly so: see `ballastctl status`",
        state.node(full.node)?.name
    ))
}

fn note(progress: &Progress, state: api::JobState) -> String {
    let gives_way = (progress.gives_way && state == api::JobState::Running)
        .then_some("it slows down for hosts: see `give_way` in the worker's file");
    let own = Some(&*progress.note).filter(|note| !note.is_empty());
    Vec::from_iter(own.into_iter().chain(gives_way)).join("; ")
}

fn job(job: Job) -> api::Job {
    let (kind, schedule, backup) = match job.what() {
        Work::Backup(it) => ("backup", it.schedule.clone(), job.end.and_then(|end| end.backup)),
        Work::Restore(it) if it.tested_by.is_some() => {
            ("restore-test", String::new(), Some(it.backup))
        }
        Work::Restore(it) => ("restore", String::new(), Some(it.backup)),
        Work::Edit(it) if it.edit() == Edit::Undelete => ("undelete", String::new(), None),
        Work::Edit(_) => ("delete", String::new(), None),
        Work::Check(it) => (if it.is_whole { "verify" } else { "check" }, String::new(), None),
        Work::Follow(it) => ("follow", String::new(), Some(it.backup)),
        Work::Promote(_) => ("promote", String::new(), None),
    };
    let state = match job.end.map(|end| end.outcome()) {
        None if job.holder.is_none() => api::JobState::Waiting,
        None => api::JobState::Running,
        Some(Outcome::Done) => api::JobState::Done,
        Some(Outcome::Damaged) => api::JobState::Damaged,
        Some(Outcome::Failed) => api::JobState::Failed,
        Some(Outcome::Cancelled) => api::JobState::Cancelled,
    };
    let note = note(&job.progress, state);
    let bytes = |blocks: u64| blocks.saturating_mul(BLOCK_SIZE_U64);
    api::Job {
        number: job.number,
        kind: kind.to_owned(),
        state: state.into(),
        repository: job.repository,
        name: job.name,
        schedule,
        worker: job.holder.map_or_default(|holder| holder.worker),
        asked_ms: job.asked_ms,
        begun_ms: job.begun_ms,
        ended_ms: job.end.and_then(|end| end.at_ms),
        done_bytes: bytes(job.progress.position),
        size_bytes: bytes(job.progress.blocks),
        copied_bytes: bytes(job.progress.copied),
        lost_bytes: bytes(job.progress.lost),
        bytes_per_second: job.progress.bytes_per_second,
        seconds_left: job.progress.seconds_left.filter(|_| state == api::JobState::Running),
        problem: job.problem,
        note,
        backup: backup.map(|backup| backup.number),
        series: job.series.uuid().to_string(),
    }
}

pub fn page((repository, id): (&str, Id), listing: Listing) -> api::ListBackupsResponse {
    let one = |series: &ListedSeries, backup: &ListedBackup| api::Backup {
        repository: repository.to_owned(),
        name: series.name.clone(),
        series: series.id.uuid().to_string(),
        number: backup.id.number,
        time_ms: backup.cut.time_ms,
        size_bytes: backup.cut.size_bytes,
        added_bytes: backup.added_bytes,
        state: backup.state.clone(),
        schedule: backup.schedule.clone(),
        encrypted: backup.cut.is_encrypted,
        claim: backup.cut.claim.clone(),
        handle: backup.snapshot.map_or(String::new(), |snapshot| {
            Handle { repository: id, series: series.id, snapshot }.to_string()
        }),
        is_final: backup.is_final,
        cluster_id: series.cluster.map_or_default(|id| id.uuid().to_string()),
    };
    let warning = |series: &ListedSeries| {
        format!("{}, so newer backups of {} may be lost", series.warning, series.name)
    };
    let all = listing.series.iter();
    api::ListBackupsResponse {
        backups: all
            .clone()
            .flat_map(|series| series.backups.iter().map(move |backup| one(series, backup)))
            .collect(),
        warnings: all.filter(|series| !series.warning.is_empty()).map(warning).collect(),
        next_page_token: listing.next.map_or_default(|id| id.uuid().to_string()),
    }
}

pub fn schedule(state: &ClusterState, it: &Schedule) -> api::Schedule {
    api::Schedule {
        name: it.name.clone(),
        cron: it.cron.clone(),
        zone: it.zone.clone(),
        repository: it.repository.clone(),
        keep: it.keep.to_string(),
        all_volumes: it.is_for_all,
        together: it.together.is_some(),
        test_seconds: it.test_seconds,
        volumes: count(state.volumes().filter(|volume| it.is_for(volume)).count()),
        next_ms: it.calendar().and_then(|calendar| calendar.after(it.done_ms)),
        problem: it.problem.clone(),
        revision: it.revision,
    }
}

pub fn schedule_asked(it: api::Schedule) -> Result<Schedule, Status> {
    match it.test_seconds {
        Some(_) if it.repository.is_none() => {
            Err("only a schedule that makes backups can test them: give --to")
        }
        Some(seconds) if !PERIOD_SECONDS.contains(&seconds) => {
            Err("give restore tests 1s to 3660d")
        }
        _ => Ok(()),
    }
    .map_err(Status::invalid_argument)?;
    Ok(Schedule {
        keep: it.keep.parse().map_err(|refusal| status(AdminError::from(refusal)))?,
        name: it.name,
        cron: it.cron.split_whitespace().collect::<Vec<_>>().join(" "),
        zone: if it.zone.is_empty() { "UTC".to_owned() } else { it.zone },
        repository: it.repository,
        is_for_all: it.all_volumes,
        together: it.together.then(Default::default),
        test_seconds: it.test_seconds,
        ..Schedule::default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_running_job_says_that_it_gives_way() {
        let progress = Progress { gives_way: true, note: "all".to_owned(), ..Progress::default() };
        assert!(
            note(&progress, api::JobState::Running).starts_with("all; it slows down for hosts")
        );
        assert_eq!(note(&progress, api::JobState::Waiting), "all");
    }
}
