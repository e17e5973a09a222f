//! What is wrong with backups and schedules. All of it is in the cluster's state, so it needs no
//! worker.

use std::collections::{BTreeMap, BTreeSet};

use ballast_api::v1 as api;
use ballast_block::show::show_seconds;
use ballast_cluster::backups::schedules::{self, Overdue};
use ballast_cluster::backups::standby::{self, Behind};
use ballast_cluster::backups::{self, BackupError, Job, Series, orphans};
use ballast_cluster::{ClusterState, Volume};

use super::{degraded, note};
use crate::report::StatusReport;

/// An idle worker takes a job within milliseconds.
const UNTAKEN_MS_MAX: u64 = 30_000;

pub fn all(seen: &StatusReport, reasons: &mut Vec<api::HealthReason>) {
    let (state, now_ms) = (&seen.state, seen.wall_ms());
    reasons.extend(
        schedules::overdue(state, now_ms).into_iter().map(|late| overdue(state, late, now_ms)),
    );
    for volume in state.volumes().filter(|volume| volume.is_live()) {
        volume.series().iter().for_each(|series| of_series(volume, series, reasons));
    }
    reasons.extend(
        orphans::of_no_live_volume(state).filter_map(|orphan| of_left_series(orphan.1, orphan.2)),
    );
    reasons.extend(failing_jobs(state));
    reasons.extend(standby::behind(state, now_ms).into_iter().map(behind));
    reasons.extend(standby::takeovers(state).map(takeover));
    for node in state.nodes() {
        let missing = seen.node_report(node.id).map_or_default(|report| &report.zones_missing[..]);
        for schedule in
            state.backups().schedules().values().filter(|schedule| missing.contains(&schedule.zone))
        {
            let message = format!(
                "schedule {} cannot run while node {} is the cluster leader: the node lacks the \
                 time zone {}. Install or update tzdata on the node, and restart the node",
                schedule.name, node.name, schedule.zone
            );
            reasons.push(degraded("schedule-failing", &schedule.name, message));
        }
    }
    for schedule in
        state.backups().schedules().values().filter(|schedule| !schedule.problem.is_empty())
    {
        let (name, problem) = (&schedule.name, &schedule.problem);
        let what =
            schedule.together.as_ref().map_or("skipped a volume", |_| "did not complete its group");
        let message = format!("the last run of schedule {name} {what}: {problem}");
        reasons.push(degraded("schedule-failing", name, message));
    }
}

fn overdue(
    state: &ClusterState,
    Overdue { volume, schedule, good_ms }: Overdue<'_>,
    now_ms: u64,
) -> api::HealthReason {
    let repository = schedule.repository.as_deref().unwrap_or_default();
    let is_its = |job: &&Job| job.repository == repository && job.volume == Some(volume.id);
    let series = volume.series_in(repository);
    let why = match (state.backups().open().find(is_its), series.map(|series| &series.problem)) {
        (Some(job), _) if !job.trouble().is_empty() => {
            format!("job {} is waiting: {}", job.number, job.trouble())
        }
        (Some(Job { number, holder: None, .. }), _) => {
            format!(
                "job {number} is waiting for a backup worker: see `ballastctl backup repositories`"
            )
        }
        (Some(Job { number, .. }), _) => format!("see `ballastctl job show {number}`"),
        (None, Some(problem)) if !problem.is_empty() => {
            format!("the last attempt failed: {problem}")
        }
        (None, _) => format!("run `ballastctl schedule run {}` to back up now", schedule.name),
    };
    let last = good_ms.map_or("no successful backup".to_owned(), |good_ms| {
        format!(
            "no successful backup from the last {}",
            show_seconds(now_ms.saturating_sub(good_ms) / 1000)
        )
    });
    let message = format!(
        "volume {} has {last} in {repository}, although schedule {} was due; {why}",
        volume.name, schedule.name
    );
    degraded("backup-overdue", &volume.name, message)
}

/// One reason for each repository, because trouble with a store stops all of the store's jobs.
fn failing_jobs(state: &ClusterState) -> impl Iterator<Item = api::HealthReason> {
    let mut failing: BTreeMap<&str, Vec<&Job>> = BTreeMap::new();
    for job in state.backups().open().filter(|job| !job.trouble().is_empty()) {
        failing.entry(&job.repository).or_default().push(job);
    }
    failing.into_iter().map(|(repository, jobs)| {
        let Job { number, name, .. } = jobs[0];
        let others = match jobs.len() - 1 {
            0 => String::new(),
            count => format!(" (and {count} more: see `ballastctl job list`)"),
        };
        let message = format!(
            "job {number} for {name} in repository {repository} is waiting{others}: {}",
            jobs[0].trouble()
        );
        degraded("job-failing", repository, message)
    })
}

fn behind((volume, why): (&Volume, Behind<'_>)) -> api::HealthReason {
    let name = &volume.name;
    let message = match why {
        Behind::InDoubt => BackupError::StandbyInDoubt(name.clone()).to_string(),
        Behind::Stuck(problem) => format!("standby {name} is not applying new backups: {problem}"),
        Behind::Old(seconds) => format!(
            "standby {name} has no data from the last {}: see `ballastctl job list`, and check \
             that the source site still makes backups",
            show_seconds(seconds)
        ),
    };
    degraded("standby-behind", name, message)
}

fn takeover((volume, series): (&Volume, &Series)) -> api::HealthReason {
    let why = match series.problem.as_str() {
        "" => "see `ballastctl job list`".to_owned(),
        problem => {
            format!("the backup is retried every minute, and the last attempt failed: {problem}")
        }
    };
    let message = format!(
        "volume {} was promoted by force, and the other site cannot detect the promotion until \
         the volume's first backup to {} completes; {why}",
        volume.name, series.repository
    );
    degraded("takeover-waits", &volume.name, message)
}

/// It goes by the series' id, because the name may be another volume's by now.
fn of_left_series(name: &str, series: &Series) -> Option<api::HealthReason> {
    let (count, id) = (series.found.damaged, series.id);
    (count > 0).then(|| {
        let message = format!(
            "an earlier backup series of volume {name} has backups that may be damaged ({count}): \
             {}",
            advice(
                series,
                &id.to_string(),
                "Restore what you need, then delete the damaged backups"
            )
        );
        degraded("backup-damaged", &id.to_string(), message)
    })
}

/// What to do about the damage of a series that goes by `name`.
fn advice(series: &Series, name: &str, remedy: &str) -> String {
    match series.found.cause.as_str() {
        "" => format!(
            "run `ballastctl backup list {}/{name}` to see which. {remedy}",
            series.repository
        ),
        cause => cause.to_owned(),
    }
}

fn of_series(volume: &Volume, series: &Series, reasons: &mut Vec<api::HealthReason>) {
    let (name, repository) = (&volume.name, &series.repository);
    if series.is_taken_over {
        let message =
            format!("volume {name} is no longer backed up to {repository}: {}", series.problem);
        reasons.push(degraded("series-taken-over", name, message));
    }
    if let count @ 1.. = series.found.damaged {
        let message = format!(
            "volume {name} has backups in {repository} that may be damaged ({count}): {}",
            advice(series, name, "Make a new backup, then delete the damaged ones")
        );
        reasons.push(degraded("backup-damaged", name, message));
    }
    if let Some(test) = series.test.as_ref().filter(|test| !test.problem.is_empty()) {
        let message = format!(
            "the restore test of volume {name} from {repository} failed, and will be repeated \
             after the next scheduled backup: {}",
            test.problem
        );
        reasons.push(degraded("restore-test-failed", name, message));
    }
}

/// Jobs that no worker takes, and schedules that volumes name and the cluster lacks.
pub fn notes(seen: &StatusReport) -> Vec<api::HealthReason> {
    let state = &seen.state;
    let served =
        state.backups().open().filter(|job| job.holder.is_some() || !job.problem.is_empty());
    let served = BTreeSet::from_iter(served.map(|job| &job.repository));
    let untaken = backups::due(state).filter(|job| {
        seen.wall_ms().saturating_sub(job.asked_ms) > UNTAKEN_MS_MAX
            && !served.contains(&job.repository)
    });
    let waiting = untaken.map(|Job { number, name, .. }| {
        let message = format!(
            "job {number} for {name} is waiting: no backup worker has picked up the job. Start \
             `ballast-backup run`"
        );
        note("job-waits", name, message)
    });
    let named = state.volumes().filter(|volume| volume.is_live());
    let named = named
        .flat_map(|volume| volume.profile.schedules.iter().map(move |schedule| (volume, schedule)));
    let lacking = named.filter(|(_, schedule)| !state.backups().schedules().contains_key(*schedule)).map(|(volume, name)| {
        let message = format!(
            "volume {} refers to schedule {name}, which does not exist: create the schedule with \
             `ballastctl schedule create {name}`, or remove the reference with `ballastctl \
             schedule delete {name}`",
            volume.name
        );
        note("schedule-missing", &volume.name, message)
    });
    waiting.chain(lacking).collect()
}
