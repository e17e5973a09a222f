//! `ballastctl job`, and the wait for a job's end.
//!
//! Workers do the jobs. Ending this program ends only the wait.

use std::time::Instant;

use ballast_api::{Client, v1};
use ballast_block::show::{show_seconds, show_size};
use ballast_tools::table::{fields, printable, table};
use ballast_tools::time::show_time;
use clap::Subcommand;
use serde::Serialize;
use thiserror::Error;
use tonic::Code;

use crate::cli::Cli;
use crate::line::Line;
use crate::render::{Answer, or_dash};
use crate::run::{Failure, afresh, all, show};

/// How long one call waits for the end, and so how often the progress is shown, in milliseconds.
const POLL_MS: u32 = 500;

/// `ballastctl job ...`
#[derive(Debug, Subcommand)]
pub enum JobCommand {
    /// List the jobs that are open, and the last that have ended
    #[command(visible_alias = "ls")]
    List,
    /// Show one
    Show {
        /// Its number
        job: u64,
    },
    /// Wait for its end, or until no worker has had it for --timeout. Exit code 3: it found damage
    Wait {
        /// Its number
        job: u64,
    },
    /// End it, unless it has ended. A restore takes its volume with it
    Cancel {
        /// Its number
        job: u64,
    },
}

/// A job has not ended well.
#[derive(Debug, Error)]
pub enum JobFailure {
    #[error("job {0} has failed: {1}")]
    Failed(u64, String),
    #[error("job {0} was cancelled{1}")]
    Cancelled(u64, String),
    #[error("job {0} has not gone on for {1} s: {2}. It stays open: see `ballastctl job show {0}`")]
    Stalled(u64, u64, String),
}

#[derive(Debug, Serialize)]
pub struct Job {
    pub number: u64,
    kind: String,
    pub state: &'static str,
    repository: String,
    name: String,
    series: String,
    backup: Option<u32>,
    schedule: Option<String>,
    worker: Option<String>,
    asked_ms: u64,
    begun_ms: Option<u64>,
    ended_ms: Option<u64>,
    done_bytes: u64,
    size_bytes: u64,
    copied_bytes: u64,
    lost_bytes: u64,
    bytes_per_second: u64,
    seconds_left: Option<u64>,
    problem: Option<String>,
    note: Option<String>,
}

#[derive(Serialize)]
struct OneJob {
    job: Job,
}

#[derive(Serialize)]
struct Jobs {
    jobs: Vec<Job>,
}

pub async fn run(cli: &Cli, client: &Client, command: &JobCommand) -> Result<String, Failure> {
    let request = |number: &u64| v1::GetJobRequest { number: *number, wait_ms: 0 };
    match command {
        JobCommand::List => {
            Ok(show(cli, &Jobs { jobs: all(client.list_jobs(v1::ListJobsRequest {}).await?.jobs) }))
        }
        JobCommand::Show { job } => {
            follow(cli, client, client.get_job(request(job)).await?, false).await
        }
        JobCommand::Wait { job } => {
            follow(cli, client, client.get_job(request(job)).await?, true).await
        }
        JobCommand::Cancel { job } => {
            follow(cli, client, client.cancel_job(request(job)).await?, false).await
        }
    }
}

/// Shows the job of an answer; with `waits`, once it has ended.
pub async fn follow(
    cli: &Cli,
    client: &Client,
    answer: v1::JobResponse,
    waits: bool,
) -> Result<String, Failure> {
    let job = answer.job.ok_or(Failure::AnswerIncomplete("job"))?;
    let job = if waits { wait(cli, client, job).await? } else { job };
    let damage = (waits && job.state() == v1::JobState::Damaged).then(|| job.problem.clone());
    with_damage(show(cli, &OneJob { job: job.into() }), damage)
}

/// An answer that is printed in any case, and fails if there was damage.
pub fn with_damage(answer: String, damage: Option<String>) -> Result<String, Failure> {
    match damage {
        Some(problem) => Err(Failure::Damaged { answer, problem: printable(&problem) }),
        None => Ok(answer),
    }
}

/// Waits until the job is done, with or without damage.
pub async fn wait(cli: &Cli, client: &Client, mut job: v1::Job) -> Result<v1::Job, Failure> {
    let (line, mut moved, mut trouble) = (Line::new(), Instant::now(), None);
    loop {
        let (number, problem) = (job.number, printable(&job.problem));
        match job.state() {
            v1::JobState::Done | v1::JobState::Damaged => return Ok(job),
            v1::JobState::Failed => return Err(JobFailure::Failed(number, problem).into()),
            v1::JobState::Cancelled if problem.is_empty() => {
                return Err(JobFailure::Cancelled(number, problem).into());
            }
            v1::JobState::Cancelled => {
                return Err(JobFailure::Cancelled(number, format!(": {problem}")).into());
            }
            _ => line.show(&format!("job {number}: {}", Job::from(job.clone()).progress())),
        }
        if moved.elapsed() > cli.timeout {
            let why = match stalled(&afresh(cli, client), &job).await {
                _ if trouble.is_some() => trouble.take(),
                why => why,
            };
            match why {
                Some(why) => {
                    return Err(JobFailure::Stalled(number, cli.timeout.as_secs(), why).into());
                }
                None => moved = Instant::now(),
            }
        }
        match afresh(cli, client).get_job(v1::GetJobRequest { number, wait_ms: POLL_MS }).await {
            Ok(answer) => {
                let before = std::mem::replace(
                    &mut job,
                    answer.job.ok_or(Failure::AnswerIncomplete("job"))?,
                );
                (moved, trouble) =
                    (if job.done_bytes > before.done_bytes { Instant::now() } else { moved }, None);
            }
            Err(status) if status.code() == Code::Unavailable => {
                trouble = Some(status.message().to_owned());
                tokio::time::sleep(std::time::Duration::from_millis(POLL_MS.into())).await;
            }
            Err(status) => return Err(status.into()),
        }
    }
}

/// Why a job does not go on. `None` if it only takes long, or waits for its turn.
async fn stalled(client: &Client, job: &v1::Job) -> Option<String> {
    if !job.problem.is_empty() {
        return Some(printable(&job.problem));
    }
    let known = client.list_repositories(v1::ListRepositoriesRequest {}).await.ok()?.repositories;
    let has_none = known
        .iter()
        .any(|repository| repository.name == job.repository && repository.workers.is_empty());
    has_none.then(|| {
        format!(
            "no worker for {} is connected to the node: start `ballast-backup run`",
            job.repository
        )
    })
}

impl From<v1::Job> for Job {
    fn from(it: v1::Job) -> Self {
        let state = match it.state() {
            v1::JobState::Unspecified => "unknown",
            v1::JobState::Waiting => "waiting",
            v1::JobState::Running => "running",
            v1::JobState::Done => "done",
            v1::JobState::Damaged => "damaged",
            v1::JobState::Failed => "failed",
            v1::JobState::Cancelled => "cancelled",
        };
        let known = |text: String| Some(text).filter(|text| !text.is_empty());
        Self {
            number: it.number,
            kind: it.kind,
            state,
            repository: it.repository,
            name: it.name,
            series: it.series,
            backup: it.backup,
            schedule: known(it.schedule),
            worker: known(it.worker),
            asked_ms: it.asked_ms,
            begun_ms: it.begun_ms,
            ended_ms: it.ended_ms,
            done_bytes: it.done_bytes,
            size_bytes: it.size_bytes,
            copied_bytes: it.copied_bytes,
            lost_bytes: it.lost_bytes,
            bytes_per_second: it.bytes_per_second,
            seconds_left: it.seconds_left,
            problem: known(it.problem),
            note: known(it.note),
        }
    }
}

impl Job {
    pub fn progress(&self) -> String {
        let (copied, rate) = (show_size(self.copied_bytes), show_size(self.bytes_per_second));
        match self.state {
            "done" | "damaged" if self.size_bytes > 0 => format!("{copied} copied, {rate}/s"),
            "waiting" | "running" if self.size_bytes > 0 => {
                let percent = u128::from(self.done_bytes) * 100 / u128::from(self.size_bytes);
                let left = self
                    .seconds_left
                    .map(|seconds| format!(", {rate}/s, {} left", show_seconds(seconds)));
                format!("{percent}%, {copied} copied{}", left.unwrap_or_default())
            }
            "waiting" | "running" => self.state.to_owned(),
            _ => "-".to_owned(),
        }
    }
}

impl Answer for OneJob {
    fn text(&self) -> String {
        let it = &self.job;
        let made = it.backup.filter(|_| it.kind == "backup");
        let lines = [
            ("Job", Some(format!("{} ({} of {}, {})", it.number, it.kind, it.name, it.repository))),
            ("State", Some(it.state.to_owned())),
            ("Backup", made.map(|number| format!("{}/{}@{number}", it.repository, it.name))),
            ("Series", Some(it.series.clone())),
            ("Schedule", it.schedule.clone()),
            ("Worker", it.worker.clone()),
            ("Asked", Some(show_time(it.asked_ms))),
            ("Ended", it.ended_ms.map(show_time)),
            ("Progress", (it.size_bytes > 0).then(|| it.progress())),
            ("Problem", it.problem.clone()),
            ("Note", it.note.clone()),
        ];
        fields(&Vec::from_iter(lines.into_iter().filter_map(|(name, value)| Some((name, value?)))))
    }
}

impl Answer for Jobs {
    fn text(&self) -> String {
        let row = |job: &Job| {
            [
                job.number.to_string(),
                job.kind.clone(),
                job.name.clone(),
                job.repository.clone(),
                job.state.to_owned(),
                show_time(job.asked_ms),
                if job.size_bytes > 0 { job.progress() } else { "-".to_owned() },
                or_dash(job.problem.as_ref()),
            ]
        };
        let header = ["JOB", "KIND", "NAME", "REPOSITORY", "STATE", "ASKED", "PROGRESS", "PROBLEM"];
        table(header, &Vec::from_iter(self.jobs.iter().map(row)))
    }
}
