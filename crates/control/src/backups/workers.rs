//! Answers a worker's calls: gives it jobs, and passes its word on to the cluster's log.

use std::time::Duration;

use ballast_api::{rpc, v1 as api};
use ballast_block::Epoch;
use ballast_cluster::backups::protocol::{Answer, Assignment, Call, Cut, Offer, Register};
use ballast_cluster::backups::{
    self, BackupCommand, Finish, Holder, Job, Outcome, Report, Repository, Take, Work,
};
use ballast_cluster::limits::{JOB_TEXT_BYTES_MAX, REPOSITORIES_MAX};
use ballast_cluster::{ClusterState, Coded, SnapshotContent, Volume};
use ballast_secure::Role;
use ballast_volume::state::content::Content as VolumeContent;

use super::{blocks, standby, until_cut};
use crate::backups::error::BackupCallError;
use crate::control::Control;
use crate::control::workers::WAIT_MAX;
use crate::error::Result;
use crate::server::{Context, Handler, Needs};

/// How often a waiting worker's call looks whether a job has been silent for long enough.
const LOOK_EVERY: Duration = Duration::from_secs(1);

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
        Call::AskRate(call) if fits("", &call.repositories) => blocks::rate(control, call).await,
        Call::Offer(_) | Call::Listen(_) | Call::AskRate(_) => {
            Err(BackupCallError::WorkerCallInvalid.into())
        }
        Call::Tell(call) => {
            control.workers.tell(call);
            Ok(Answer::default())
        }
        Call::Report(call) => report(control, call).await,
        Call::Finish(call) => finish(control, call).await,
        Call::Changes(call) => blocks::changes(control, call).await,
        Call::Read(call) => blocks::read(control, call).await,
        Call::Write(call) => blocks::write(control, call).await,
    }
}

async fn register(control: &Control, Register { name, id }: Register) -> Result<Answer> {
    if let Some(id) = id {
        control
            .decide(BackupCommand::Register(Repository { name: name.clone(), id }).into())
            .await?;
    }
    Ok(Answer { yes: control.state().backups().repository(&name).is_ok(), ..Answer::default() })
}

async fn offer(control: &Control, offer: Offer) -> Result<Answer> {
    let first_free = |state: &ClusterState| {
        let free = control.workers.due.free(control.env.now(), backups::due(state));
        let job =
            free.iter().find(|job| job.can_be_done_with(&offer.repositories, &offer.read_only));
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
    control
        .decide(
            BackupCommand::Take(Take {
                job: number,
                heard_at,
                holder,
                at_ms,
                absent: control.absent(),
            })
            .into(),
        )
        .await?;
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
    let cut = job.snapshot().and_then(|id| state.snapshot(id)).map(|(volume, snapshot)| Cut {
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
    let schedule = match &job.work {
        Work::Backup(work) => backups.schedules().get(&work.schedule),
        _ => None,
    };
    // A schedule of that name may be another by now.
    let schedule =
        schedule.filter(|schedule| schedule.repository.as_ref() == Some(&job.repository));
    Some(Assignment {
        repository: backups.repository(&job.repository).ok()?,
        cluster: state.cluster(),
        last: blocks::last_of(state, &job).map(|last| last.backup),
        takes_over: blocks::series_of(state, &job).is_some_and(|series| series.takes_over),
        is_orphan: backups.is_for_orphan(&job),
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
    control.decide(BackupCommand::Report(report).into()).await?;
    let is_held = control.state().backups().job(job).is_some_and(|held| held.is_held_under(epoch));
    Ok(Answer { is_over: !is_held, ..Answer::default() })
}

async fn finish(control: &Control, mut finish: Finish) -> Result<Answer> {
    let epoch = finish.epoch.and_then(Epoch::new).ok_or(BackupCallError::WorkerCallInvalid)?;
    let Some(job) = blocks::held(control, finish.job, epoch.get()).await? else {
        return Ok(blocks::over());
    };
    let is_good = matches!(finish.end.outcome, Outcome::Done | Outcome::Damaged);
    let work = job.restore().filter(|_| is_good);
    let volume = control.state().volume(job.volume.unwrap_or_default()).cloned();
    if let Some(volume) = volume.as_ref().filter(|_| is_good)
        && !is_filled(control, &job, volume, epoch).await?
    {
        finish.end.outcome = Outcome::Failed;
        let remedy = if work.is_some() { "restore again" } else { "it is tried again" };
        finish.problem = format!("its volume was recovered, which may have lost blocks: {remedy}");
    }
    (finish.end.at_ms, finish.absent) = (Some(control.env.wall_ms()), control.absent());
    control.decide(BackupCommand::Finish(finish).into()).await?;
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
