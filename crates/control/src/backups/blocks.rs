//! A worker's calls about blocks. A job reads only its own snapshot, and writes only its own
//! volume.

use std::time::Duration;

use ballast_block::changed::ChangedPage;
use ballast_block::geometry::BLOCK_SIZE_U64;
use ballast_block::{Epoch, IoError};
use ballast_cluster::backups::protocol::{Answer, AskRate, Blocks, Changes, Page, Read, Write};
use ballast_cluster::backups::{self, Job, Last, Series};
use ballast_cluster::limits::{JOB_CALL_BLOCKS_MAX, JOB_CALL_RUNS_MAX, JOB_CALL_TRIM_BLOCKS_MAX};
use ballast_cluster::{ClusterState, Snapshot, Volume};
use ballast_env::planted::PlantedBug;
use ballast_node::hosts::JobClient;

use crate::backups::error::BackupCallError;
use crate::changed_blocks::{ChangedBlocksError, page_of};
use crate::control::Control;
use crate::error::Result;

/// Longest wait until this node has heard what the worker was told by another.
const HEARD_MAX: Duration = Duration::from_secs(3);

pub(crate) fn over() -> Answer {
    Answer { is_over: true, ..Answer::default() }
}

/// The job, if it is that worker's as far as this node knows.
pub(crate) async fn held(control: &Control, job: u64, epoch: u64) -> Result<Option<Job>> {
    let find = |state: &ClusterState| {
        state.backups().job(job).filter(|held| held.is_held_under(epoch)).cloned()
    };
    let is_heard = |state: &ClusterState| {
        let snapshot = find(state).and_then(|job| job.snapshot());
        state.revision() >= epoch && snapshot.is_none_or(|id| !state.is_cutting(id))
    };
    match control.until(HEARD_MAX, is_heard).await {
        true => Ok(find(&control.state())),
        false => Err(BackupCallError::JobNotHeard.into()),
    }
}

/// The last backup of the job's series, if that is still its volume's series.
pub(crate) fn last_of(state: &ClusterState, job: &Job) -> Option<Last> {
    series_of(state, job)?.last
}

pub(crate) fn series_of<'a>(state: &'a ClusterState, job: &Job) -> Option<&'a Series> {
    let all = state.volume(job.volume?)?.series();
    all.iter().find(|series| job.is_for(series))
}

fn snapshot_of(control: &Control, job: &Job) -> Result<(Volume, Snapshot), BackupCallError> {
    let state = control.state();
    let found = job
        .snapshot()
        .and_then(|id| state.snapshot(id))
        .ok_or(BackupCallError::WorkerCallInvalid)?;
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

pub(crate) async fn changes(control: &Control, ask: Changes) -> Result<Answer> {
    let Some(job) = held(control, ask.job, ask.epoch).await? else { return Ok(over()) };
    let (_, snapshot) = snapshot_of(control, &job)?;
    let since = last_of(&control.state(), &job).filter(|_| ask.since_last);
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
pub(crate) async fn read(control: &Control, ask: Read) -> Result<Answer> {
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

pub(crate) async fn rate(control: &Control, ask: AskRate) -> Result<Answer> {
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

pub(crate) async fn write(control: &Control, ask: Write) -> Result<Answer> {
    let Some(job) = held(control, ask.job, ask.epoch).await? else { return Ok(over()) };
    let (volume, epoch) = volume_of(control, &job, ask.epoch)?;
    let holes_max = job.follow().map_or(0, |_| JOB_CALL_TRIM_BLOCKS_MAX);
    runs_of(&ask.blocks.runs, volume.size_bytes, holes_max)?;
    let runs = ask.blocks.unpack().ok_or(BackupCallError::WorkerCallInvalid)?;
    let written = async {
        JobClient::of_volume(&control.hosts, &volume, epoch, false).await?.write(runs).await
    };
    written
        .await
        .map_err(|error: IoError| BackupCallError::JobIoFailed(volume.name, "written", error))?;
    Ok(Answer::default())
}
