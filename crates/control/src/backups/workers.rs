//! Answers a worker's calls: gives it jobs, reads and writes their blocks, and passes its word on
//! to the cluster's log. A job reads only its own snapshot, and writes only its own volume.

use std::time::Duration;

use ballast_api::{rpc, v1 as api};
use ballast_block::changed::ChangedPage;
use ballast_block::geometry::BLOCK_SIZE_U64;
use ballast_block::{Epoch, IoError};
use ballast_cluster::backups::protocol::{
    Answer, AskRate, Assignment, Blocks, Call, Changes, Cut, Offer, Page, Read, Register, Write,
};
use ballast_cluster::backups::{
    self, BackupCommand, Finish, Holder, Job, Outcome, Report, Repository, Series, Take, Work,
};
use ballast_cluster::limits::{
    JOB_CALL_BLOCKS_MAX, JOB_CALL_RUNS_MAX, JOB_CALL_TRIM_BLOCKS_MAX, JOB_TEXT_BYTES_MAX,
    REPOSITORIES_MAX,
};
use ballast_cluster::{ClusterState, Coded, Snapshot, SnapshotContent, Volume};
use ballast_env::planted::PlantedBug;
use ballast_node::hosts::JobClient;
use ballast_secure::Role;
use ballast_volume::state::content::Content as VolumeContent;

use super::{BackupCallError, standby, until_cut};
use crate::changed_blocks::{ChangedBlocksError, page_of};
use crate::control::Control;
use crate::control::workers::WAIT_MAX;
use crate::error::Result;
use crate::server::{Context, Handler, Needs};

/// How often a waiting worker's call looks whether a job has been silent for long enough.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// Longest wait until this node has heard what the worker was told by another.
const HEARD_MAX: Duration = Duration::from_secs(3);

/// Longest wait for a restored volume's group to hear that its job's lease has ended.
const RELEASED_MAX: Duration = Duration::from_secs(3);

impl Handler for rpc::Work {
    const ROLES: &[Role] = &[Role::Backup, Role::Admin];
    const NEEDS: Needs = Needs::Accepted;

    async fn run(cx: &Context, request: Self::Request) -> Result<Self::Response> {
        let call = Call::from_bytes(request.body).ok_or(WorkerIsNewer)?;
        let volume = call.job().and_then(|job| cx.state().backups().job(job)?.volume);
        // A read's blocks are copied on the volume's shard.
        let encoded = async move |control: &Control| Ok(answer(control, call).await?.to_bytes());
        Ok(api::WorkerMessage { body: cx.near(volume, encoded).await? })
    }
}

#[derive(Debug, thiserror::Error, Coded)]
#[code(Unimplemented)]
#[error("ballastd is older than this worker")]
pub struct WorkerIsNewer;

/// Answers a call. One for which [`Call::job`] has a number may be made on any shard. It must run
/// to its end.
pub async fn answer(control: &Control, call: Call) -> Result<Answer> {
    let fits = |worker: &str, repositories: &[String]| {
        let names = repositories.iter().map(String::as_str).chain([worker]);
        repositories.len() <= REPOSITORIES_MAX
            && names.map(str::len).max() <= Some(JOB_TEXT_BYTES_MAX / 4)
    };
    match call {
        Call::Register(call) => register(control, call).await,
        Call::Offer(call) if fits(&call.worker, &call.repositories) => offer(control, call).await,
        Call::Listen(call) if fits(&call.worker, &call.repositories) => Ok(Answer {
            questions: control.workers.listen(&control.env, call).await,
            ..Answer::default()
        }),
        Call::AskRate(call) if fits("", &call.repositories) => rate(control, call).await,
        Call::Offer(_) | Call::Listen(_) | Call::AskRate(_) => {
            Err(BackupCallError::WorkerCallInvalid.into())
        }
        Call::Tell(call) => {
            control.workers.tell(call);
            Ok(Answer::default())
        }
        Call::Report(call) => report(control, call).await,
        Call::Finish(call) => finish(control, call).await,
        Call::Changes(call) => changes(control, call).await,
        Call::Read(call) => read(control, call).await,
        Call::Write(call) => write(control, call).await,
    }
}

async fn register(control: &Control, Register { name, id }: Register) -> Result<Answer> {
    if let Some(id) = id {
        control.decide(BackupCommand::Register(Repository { name: name.clone(), id })).await?;
    }
    Ok(Answer { yes: control.state().backups().repository(&name).is_ok(), ..Answer::default() })
}

async fn offer(control: &Control, offer: Offer) -> Result<Answer> {
    let first_free = |state: &ClusterState| {
        let free = control.workers.due.free(control.env.now(), backups::due(state));
        let able =
            free.iter().filter(|job| job.can_be_done_with(&offer.repositories, &offer.read_only));
        // A few jobs that keep hanging would otherwise take turns with all of a worker's slots.
        let job = able.min_by_key(|job| !job.is_urgent() && !job.problem.is_empty());
        job.map(|job| (job.number, job.heard_at))
    };
    if !offer.takes {
        let end = control.env.now().after(WAIT_MAX);
        while control.env.now() < end {
            if control.until(LOOK_EVERY, |state| first_free(state).is_some()).await {
                return Ok(Answer { yes: true, ..Answer::default() });
            }
        }
        // A node that is cut off would keep the worker waiting for ever.
        return control
            .admin
            .reaches_majority()
            .then(Answer::default)
            .ok_or(BackupCallError::JobNotHeard.into());
    }
    let Some((number, heard_at)) = first_free(&control.state()) else {
        return Ok(Answer::default());
    };
    let holder = Holder { worker: offer.worker, epoch: 0, ticket: control.env.random_u64() };
    let (ticket, at_ms) = (holder.ticket, control.env.wall_ms());
    let take = Take { job: number, heard_at, holder, at_ms, absent: control.absent() };
    control.decide(BackupCommand::Take(take)).await?;
    let is_own = |job: &Job| {
        job.end.is_none() && job.holder.as_ref().is_some_and(|holder| holder.ticket == ticket)
    };
    let Some(job) = control.state().backups().job(number).cloned().filter(is_own) else {
        return Ok(Answer::default());
    };
    if !until_cut(control, &job).await {
        // It is due again once it is cut.
        let (epoch, gives_up) = (job.holder.map_or(0, |holder| holder.epoch), Some(String::new()));
        report(control, Report { job: number, epoch, progress: job.progress, gives_up }).await?;
        return Ok(Answer::default());
    }
    Ok(Answer {
        assignment: assignment(&control.state(), job, at_ms).map(Box::new),
        ..Answer::default()
    })
}

/// `None` if the job has ended meanwhile.
fn assignment(state: &ClusterState, job: Job, now_ms: u64) -> Option<Assignment> {
    let backups = state.backups();
    backups.job(job.number).filter(|current| current.end.is_none())?;
    let cut = state.snapshot_of(&job).map(|(volume, snapshot)| Cut {
        size_bytes: snapshot.size_bytes,
        time_ms: snapshot.created_at_ms,
        content: snapshot.content.clone(),
        is_encrypted: volume.encryption.is_some(),
        claim: volume
            .profile
            .claim
            .as_ref()
            .map_or(String::new(), |claim| format!("{}/{}", claim.namespace, claim.name)),
    });
    let schedule = job.backup().and_then(|work| backups.schedules().get(&work.schedule));
    // A schedule of that name may be another by now.
    let schedule =
        schedule.filter(|schedule| schedule.repository.as_ref() == Some(&job.repository));
    let (series, orphan) = (series_of(state, &job), backups.orphan_of(&job));
    Some(Assignment {
        repository: backups.repository(&job.repository).ok()?,
        cluster: state.cluster(),
        last: series.and_then(|series| Some(series.last?.backup)),
        takes_over: series.is_some_and(|series| series.takes_over),
        is_orphan: orphan.is_some(),
        found: orphan.map_or_default(|orphan| orphan.series.found.clone()),
        cut,
        keep: schedule.map(|schedule| schedule.keep),
        gaps: schedule
            .and_then(|schedule| Some(schedule.together.as_ref()?.gaps()))
            .unwrap_or_default(),
        others: schedule
            .map_or_default(|schedule| backups::together::other_series(state, schedule, &job)),
        zone: schedule.map_or_default(|schedule| schedule.zone.clone()),
        in_use: backups
            .open()
            .filter(|other| other.series == job.series)
            .filter_map(|job| Some(job.restore()?.backup))
            .collect(),
        age_ms: now_ms.saturating_sub(job.asked_ms),
        job,
    })
}

async fn report(control: &Control, report: Report) -> Result<Answer> {
    let Report { job, epoch, .. } = report;
    let report = report.at(control.state().level());
    control.decide(BackupCommand::Report(report)).await?;
    let is_held = control.state().backups().job(job).is_some_and(|held| held.is_held_under(epoch));
    Ok(Answer { is_over: !is_held, ..Answer::default() })
}

async fn finish(control: &Control, mut finish: Finish) -> Result<Answer> {
    let epoch = finish.epoch.and_then(Epoch::new).ok_or(BackupCallError::WorkerCallInvalid)?;
    let Some(job) = held(control, finish.job, epoch.get()).await? else {
        return Ok(over());
    };
    let is_good = matches!(finish.end.outcome, Outcome::Done | Outcome::Damaged);
    let work = job.restore().filter(|_| is_good);
    let volume = control.state().volume(job.volume.unwrap_or_default()).cloned();
    if let Some(volume) = volume.as_ref().filter(|_| is_good)
        && !is_filled(control, &job, volume, epoch).await?
    {
        finish.end.outcome = Outcome::Failed;
        let remedy = if work.is_some() { "restore again" } else { "the job will be retried" };
        finish.problem = format!("the volume was recovered, and may have lost blocks: {remedy}");
    }
    (finish.end.at_ms, finish.absent) = (Some(control.env.wall_ms()), control.absent());
    let finish = finish.at(control.state().level());
    control.decide(BackupCommand::Finish(finish)).await?;
    if let Some(volume) = volume.filter(|_| work.is_some_and(|restore| restore.tested_by.is_none()))
    {
        release(control, &volume).await;
    }
    Ok(Answer::default())
}

/// Has the volume's log note that a job has filled it. Returns false if it may lack blocks.
async fn is_filled(control: &Control, job: &Job, volume: &Volume, epoch: Epoch) -> Result<bool> {
    let declare = |declared: &SnapshotContent, recoveries| {
        control.groups.declare_restored(volume, content(declared.clone()), (epoch, recoveries))
    };
    Ok(match &job.work {
        Work::Restore(work) => declare(&work.content, 0).await?,
        Work::Follow(work) => {
            declare(&work.content, work.recoveries).await?
                && standby::cut_result(control, volume, (job.number, epoch), work).await?
        }
        _ => true,
    })
}

/// Only saves the first host a wait: its attachment would do the same.
async fn release(control: &Control, volume: &Volume) {
    let Some(volume) = control.state().volume(volume.id).cloned() else { return };
    ballast_env::clock::timeout(&control.env, RELEASED_MAX, control.commit_to_group(&volume, None))
        .await;
}

fn content(content: SnapshotContent) -> VolumeContent {
    match content {
        SnapshotContent::Blank => VolumeContent::Blank,
        SnapshotContent::Raw => VolumeContent::Raw,
        SnapshotContent::Filesystem(fs_type) => VolumeContent::Filesystem(fs_type),
    }
}

fn over() -> Answer {
    Answer { is_over: true, ..Answer::default() }
}

/// The job, if it is that worker's as far as this node knows.
async fn held(control: &Control, job: u64, epoch: u64) -> Result<Option<Job>> {
    let find = |state: &ClusterState| {
        state.backups().job(job).filter(|held| held.is_held_under(epoch)).cloned()
    };
    let is_heard = |state: &ClusterState| {
        let snapshot = find(state).and_then(|job| job.snapshot());
        state.revision() >= epoch && snapshot.is_none_or(|id| !state.is_cutting(id))
    };
    control.until(HEARD_MAX, is_heard).await.ok_or(BackupCallError::JobNotHeard)?;
    Ok(find(&control.state()))
}

/// The job's series, if that is still its volume's series.
fn series_of<'a>(state: &'a ClusterState, job: &Job) -> Option<&'a Series> {
    let all = state.volume(job.volume?)?.series();
    all.iter().find(|series| job.is_for(series))
}

fn snapshot_of(control: &Control, job: &Job) -> Result<(Volume, Snapshot), BackupCallError> {
    let state = control.state();
    let found = state.snapshot_of(job).ok_or(BackupCallError::WorkerCallInvalid)?;
    Ok((found.0.clone(), found.1.clone()))
}

/// The volume that the job fills, and its lease.
fn volume_of(control: &Control, job: &Job, epoch: u64) -> Result<(Volume, Epoch), BackupCallError> {
    let volume = job
        .volume
        .filter(|_| job.fills())
        .and_then(|volume| control.state().volume(volume).cloned());
    volume.zip(Epoch::new(epoch)).ok_or(BackupCallError::WorkerCallInvalid)
}

fn runs_of(page: &Page, size_bytes: u64, holes_max: u64) -> Result<ChangedPage, BackupCallError> {
    let count = |page: &ChangedPage, is_data| {
        let runs = page.runs.iter().filter(|run| run.is_data == is_data);
        runs.map(|run| run.blocks.end - run.blocks.start).sum::<u64>()
    };
    let fits = |page: &ChangedPage| {
        page.end <= size_bytes / BLOCK_SIZE_U64
            && page.runs.len() <= JOB_CALL_RUNS_MAX
            && count(page, true) <= JOB_CALL_BLOCKS_MAX
            && count(page, false) <= holes_max
    };
    page.unpack(0).filter(fits).ok_or(BackupCallError::WorkerCallInvalid)
}

async fn changes(control: &Control, ask: Changes) -> Result<Answer> {
    let Some(job) = held(control, ask.job, ask.epoch).await? else { return Ok(over()) };
    let (_, snapshot) = snapshot_of(control, &job)?;
    let since =
        series_of(&control.state(), &job).and_then(|series| series.last).filter(|_| ask.since_last);
    if ask.since_last && since.is_none() {
        return Ok(Answer::default());
    }
    let since = since.map(|last| last.snapshot.snapshot());
    match page_of(control, &snapshot, since, ask.from).await {
        Ok(page) if job.fills() && control.env.is_planted(PlantedBug::LocalChangesKept) => {
            let page = ChangedPage { runs: Vec::new(), ..page };
            Ok(Answer { changes: Some(Page::of(&page, ask.from)), ..Answer::default() })
        }
        Ok(page) => Ok(Answer { changes: Some(Page::of(&page, ask.from)), ..Answer::default() }),
        Err(error) if error.is(ChangedBlocksError::BOOKMARK_UNKNOWN) => Ok(Answer::default()),
        Err(error) if error.is(ChangedBlocksError::SINCE_IS_NEWER) && job.fills() => {
            Ok(Answer::default())
        }
        Err(error) if error.is(ChangedBlocksError::SINCE_IS_NEWER) => {
            Err(BackupCallError::SnapshotOlderThanLastBackup.into())
        }
        Err(error) => Err(error),
    }
}

/// For a restore test it gives no data, and compares that with the scratch volume's.
async fn read(control: &Control, ask: Read) -> Result<Answer> {
    let Some(job) = held(control, ask.job, ask.epoch).await? else { return Ok(over()) };
    let (volume, snapshot) = snapshot_of(control, &job)?;
    let runs = runs_of(&ask.blocks, snapshot.size_bytes, 0)?;
    let failed =
        |volume: &Volume, error| BackupCallError::JobIoFailed(volume.name.clone(), "read", error);
    let read = JobClient::of_snapshot(&control.hosts, &volume, &snapshot).read(&runs).await;
    let read = read.map_err(|error| failed(&volume, error))?;
    if job.restore().is_none() {
        return Ok(Answer {
            blocks: Some(Blocks::new(&read.runs, read.data.into())),
            ..Answer::default()
        });
    }
    let (scratch, epoch) = volume_of(control, &job, ask.epoch)?;
    let restored = async {
        JobClient::of_volume(&control.hosts, &scratch, epoch, true).await?.read(&read.runs).await
    };
    let restored = restored.await.map_err(|error| failed(&scratch, error))?;
    let mut restored = restored.blocks();
    let differs = read.blocks().find(|right| restored.next() != Some(*right)).map(|block| block.0);
    Ok(Answer { blocks: Some(Blocks { differs, ..Blocks::default() }), ..Answer::default() })
}

/// An urgent job that the worker could do may be waiting for this backup's slot, or its series.
fn is_urgent_job_waiting(control: &Control, ask: &AskRate) -> bool {
    let state = control.state();
    let waiting = control.workers.urgent.free(control.env.now(), backups::urgent(&state));
    waiting.iter().any(|job| job.can_be_done_with(&ask.repositories, &ask.read_only))
}

async fn rate(control: &Control, ask: AskRate) -> Result<Answer> {
    let Some(job) = held(control, ask.job, ask.epoch).await? else { return Ok(over()) };
    let (volume, _) = snapshot_of(control, &job)?;
    if is_urgent_job_waiting(control, &ask) {
        return Ok(Answer::default());
    }
    Ok(Answer {
        rate: control.hosts.lowest_job_rate(volume.part.group_id).await,
        ..Answer::default()
    })
}

async fn write(control: &Control, ask: Write) -> Result<Answer> {
    let Some(job) = held(control, ask.job, ask.epoch).await? else { return Ok(over()) };
    let (volume, epoch) = volume_of(control, &job, ask.epoch)?;
    let holes_max = job.follow().map_or(0, |_| JOB_CALL_TRIM_BLOCKS_MAX);
    runs_of(&ask.blocks.runs, volume.size_bytes, holes_max)?;
    let runs = ask.blocks.unpack().ok_or(BackupCallError::WorkerCallInvalid)?;
    if !ask.blocks.data.is_empty() {
        let absent = control.absent();
        job.space().unwrap_or_default().check_write(&control.state(), &volume, &absent)?;
    }
    let written = async {
        JobClient::of_volume(&control.hosts, &volume, epoch, false).await?.write(runs).await
    };
    written
        .await
        .map_err(|error: IoError| BackupCallError::JobIoFailed(volume.name, "written", error))?;
    Ok(Answer::default())
}
