//! Backups that a caller knows by a name and a handle, as CSI knows snapshots.
//!
//! Such a caller asks again by name, and keeps the first handle. So the outcome stays until the
//! backup is deleted: a second cut would be shown as ready under a handle that names nothing.

use ballast_block::VolumeId;

use super::jobs;
use super::jobs::{Ask, Finish};
use crate::error::Error;
use crate::model::{
    BackupError, ClusterState, Edit, EditWork, Handle, Id, Job, NamedBackup, Outcome, Series, Work,
    check_snapshot_name, shortened,
};
use crate::stored::Stored;

#[derive(Clone, Debug, Default, PartialEq, Eq, Stored)]
pub struct Release {
    #[stored(1, message)]
    pub handle: Handle,
    /// Of the job that deletes it.
    #[stored(2, message)]
    pub job: Id,
    #[stored(3, uint64)]
    pub at_ms: u64,
}

impl NamedBackup {
    /// With what its job and its snapshot say, while those are there.
    pub fn now(&self, state: &ClusterState) -> Self {
        match state.backups.open.get(&self.job) {
            Some(job) => self.with(state, job),
            None => self.clone(),
        }
    }

    fn with(&self, state: &ClusterState, job: &Job) -> Self {
        let snapshot = state.snapshot_of(job).map(|(_, snapshot)| snapshot);
        Self {
            outcome: job.end.map(|end| end.outcome),
            problem: job.problem.clone(),
            time_ms: snapshot.map_or(0, |snapshot| snapshot.created_at_ms),
            size_bytes: snapshot.map_or(0, |snapshot| snapshot.size_bytes),
            was_begun: job.begun_ms.is_some(),
            ..self.clone()
        }
    }

    /// Refuses unless a request for that volume and repository means this backup.
    pub fn check_same(&self, volume: VolumeId, repository: Id) -> Result<(), Error> {
        ((self.volume, self.handle.repository) == (volume, repository))
            .ok_or_else(|| BackupError::BackupNameTaken(shortened(&self.name)).into())
    }
}

fn name_of(job: &Job) -> Option<&String> {
    job.backup()?.name.as_ref()
}

/// Whether the job asks for a named backup that was asked for before.
pub(super) fn is_known(state: &ClusterState, job: &Job) -> Result<bool, Error> {
    let Some(name) = name_of(job) else { return Ok(false) };
    check_snapshot_name(name)?;
    let Some(known) = state.backups.named.get(name) else { return Ok(false) };
    known.check_same(job.volume.unwrap_or_default(), state.backups.repository(&job.repository)?)?;
    Ok(true)
}

/// Notes a new job, which has its snapshot.
pub(super) fn add(state: &mut ClusterState, number: u64) {
    let job = &state.backups.open[&number];
    let Some((name, snapshot)) = name_of(job).cloned().zip(job.snapshot()) else { return };
    let repository = state.backups.repositories[&job.repository];
    let handle = Handle { repository, series: job.series, snapshot };
    let volume = job.volume.unwrap_or_default();
    let named = NamedBackup { name, handle, volume, job: number, ..NamedBackup::default() };
    state.backups.named.insert(named.name.clone(), named);
}

pub(super) fn note_end(state: &mut ClusterState, job: &Job) {
    let Some(known) = name_of(job).and_then(|name| state.backups.named.get(name)) else { return };
    let named = known.with(state, job);
    state.backups.named.insert(named.name.clone(), named);
}

/// The deletion goes by the snapshot: a cancelled job's worker may have committed the backup.
pub(super) fn release(state: &mut ClusterState, release: &Release) -> Result<bool, Error> {
    let Release { handle, job: id, at_ms } = *release;
    let Some(named) = state.backups.named_by(handle).map(|backup| backup.now(state)) else {
        return Ok(false);
    };
    let is_its = |series: &Series| series.id == handle.series;
    let is_given_up = state.volume(named.volume).is_some_and(|volume| {
        volume.series().iter().any(is_its) && !volume.own_series().any(is_its)
    });
    // A repository that was forgotten keeps all that it has, and so does another site's series.
    let repository = state.backups.repository_by(handle.repository);
    let repository = repository.filter(|_| named.was_begun && !is_given_up);
    if let Some(repository) = repository.map(str::to_owned) {
        let (edit, snapshots) = (Edit::Delete, vec![handle.snapshot]);
        let work = Work::Edit(EditWork { backups: Vec::new(), edit, snapshots });
        let volume = state.volume(named.volume);
        let name = volume.map_or(&named.name, |volume| &volume.name).clone();
        let (series, volume) = (handle.series, Some(named.volume));
        let job = Job { series, volume, name, ..Job::new(id, repository, work, at_ms) };
        jobs::ask(state, Ask { job, absent: Vec::new(), begins_anew: false })?;
    }
    let finish = Finish::new(named.job, Outcome::Cancelled, Some(at_ms), "its backup was deleted");
    jobs::finish(state, finish)?;
    state.backups.named.remove(&named.name);
    Ok(true)
}
