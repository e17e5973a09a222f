//! Lists, awaits and cancels jobs, and says what a job waits for.

use std::collections::BTreeMap;
use std::time::Duration;

use ballast_api::{rpc, v1 as api};
use ballast_block::geometry::BLOCK_SIZE_U64;
use ballast_cluster::ClusterState;
use ballast_cluster::backups::{
    BackupCommand, BackupError, Edit, Finish, Job, Outcome, Progress, Work,
};
use ballast_secure::Role;

use super::workers_of;
use crate::control::Control;
use crate::control::workers::WorkerError;
use crate::error::Result;
use crate::server::{ADMINS, Audit, Context, Handler, Needs, READERS};

/// Longest that one call waits for a job's end.
const WAIT_MAX: Duration = Duration::from_secs(10);

impl Handler for rpc::ListJobs {
    const ROLES: &[Role] = READERS;
    const NEEDS: Needs = Needs::Joined;

    async fn run(cx: &Context, _: Self::Request) -> Result<Self::Response> {
        let mut jobs = show_jobs(cx, cx.state().backups().jobs().cloned());
        jobs.sort_unstable_by_key(|job| job.number);
        Ok(api::ListJobsResponse { jobs })
    }
}

impl Handler for rpc::GetJob {
    const ROLES: &[Role] = READERS;
    const NEEDS: Needs = Needs::Joined;

    async fn run(cx: &Context, request: Self::Request) -> Result<Self::Response> {
        let wait = Duration::from_millis(request.wait_ms.into()).min(WAIT_MAX);
        Ok(job_response(cx, await_job(cx, request.number, wait).await?))
    }
}

impl Handler for rpc::CancelJob {
    const ROLES: &[Role] = ADMINS;
    const NEEDS: Needs = Needs::Joined;

    fn audit(request: &Self::Request) -> Option<Audit> {
        Audit::change("cancel job", request.number.to_string())
    }

    async fn run(cx: &Context, request: Self::Request) -> Result<Self::Response> {
        Ok(job_response(cx, cancel(cx, request.number).await?))
    }
}

/// A job, once it has ended or `wait` has passed.
async fn await_job(control: &Control, number: u64, wait: Duration) -> Result<Job> {
    let find = |state: &ClusterState| {
        state.backups().job(number).cloned().ok_or(BackupError::UnknownJob(number).into())
    };
    let known = control.look_up(find).await?;
    let has_ended =
        |state: &ClusterState| state.backups().job(number).is_none_or(|job| job.end.is_some());
    control.until(wait, has_ended).await;
    Ok(find(&control.state()).unwrap_or(known))
}

/// Ends a job, unless it has ended. A restore takes its volume with it.
pub async fn cancel(control: &Control, number: u64) -> Result<Job> {
    await_job(control, number, Duration::ZERO).await?;
    let finish = Finish::new(number, Outcome::Cancelled, Some(control.env.wall_ms()), "");
    control.decide(BackupCommand::Finish(finish)).await?;
    await_job(control, number, Duration::ZERO).await
}

pub(super) fn job_response(control: &Control, job: Job) -> api::JobResponse {
    api::JobResponse { job: show_jobs(control, [job]).pop() }
}

/// Jobs as users see them. One that waits without a problem of its own says what for.
pub(super) fn show_jobs(control: &Control, jobs: impl IntoIterator<Item = Job>) -> Vec<api::Job> {
    let state = control.state();
    let stuck = state.backups().open().filter(|job| !job.trouble().is_empty() && !job.fills());
    let stuck = BTreeMap::from_iter(stuck.map(|job| ((job.repository.clone(), job.series), job)));
    let one = |mut record: Job| {
        if record.end.is_none() && record.holder.is_none() && record.problem.is_empty() {
            record.problem = match stuck
                .get(&(record.repository.clone(), record.series))
                .filter(|_| !record.fills())
            {
                Some(first) => format!("queued behind job {}: {}", first.number, first.trouble()),
                None => no_worker(control, &record).unwrap_or_default(),
            };
        }
        if record.end.is_none() {
            record.problem = record.trouble().to_owned();
        }
        job(record)
    };
    jobs.into_iter().map(one).collect()
}

fn no_worker(control: &Control, job: &Job) -> Option<String> {
    let workers = workers_of(control, &job.repository);
    if workers.is_empty() {
        return Some(WorkerError::NoWorker(job.repository.clone()).to_string());
    }
    let is_served = job.can_be_read_only() || workers.iter().any(|(_, writes)| *writes);
    (!is_served).then(|| format!("{} is read_only for all workers", job.repository))
}

fn note(progress: &Progress, state: api::JobState) -> String {
    let gives_way = (progress.gives_way && state == api::JobState::Running)
        .then_some("throttled in favour of host I/O: see `give_way` in the worker's configuration");
    let own = Some(&*progress.note).filter(|note| !note.is_empty());
    Vec::from_iter(own.into_iter().chain(gives_way)).join("; ")
}

fn job(job: Job) -> api::Job {
    let (kind, backup) = match &job.work {
        Work::Backup(_) => ("backup", job.end.and_then(|end| end.backup)),
        Work::Restore(work) if work.tested_by.is_some() => ("restore-test", Some(work.backup)),
        Work::Restore(work) => ("restore", Some(work.backup)),
        Work::Edit(work) if work.edit == Edit::Undelete => ("undelete", None),
        Work::Edit(_) => ("delete", None),
        Work::Check(work) => (if work.is_whole { "verify" } else { "check" }, None),
        Work::Follow(work) => ("follow", Some(work.backup)),
        Work::Promote => ("promote", None),
    };
    let schedule = job.backup().map_or_default(|work| work.schedule.clone());
    let state = match job.end.map(|end| end.outcome) {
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
        series: job.series.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_running_job_says_that_it_gives_way() {
        let progress = Progress { gives_way: true, note: "all".to_owned(), ..Progress::default() };
        assert!(
            note(&progress, api::JobState::Running)
                .starts_with("all; throttled in favour of host I/O")
        );
        assert_eq!(note(&progress, api::JobState::Waiting), "all");
    }
}
