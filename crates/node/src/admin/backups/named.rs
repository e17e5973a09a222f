//! Backups by name and handle, for CSI. `crates/cluster/src/commands/backups/named.rs` says why.

use ballast_cluster::backups::protocol::{ListedBackup, ListedSeries, Purpose};
use ballast_cluster::backups::{
    Ask, BackupCommand, BackupWork, Edit, Handle, Id, Job, NamedBackup, Outcome, Release, Work,
};

use super::{BackupError, CUT_MAX, absent, new_id, one_series, repository, until_cut};
use crate::admin::{Admin, AdminError};

/// Asks for a backup of the volume, unless one has that name, and waits for its cut.
pub async fn create(
    admin: &Admin,
    name: &str,
    volume: &str,
    to: &str,
) -> Result<NamedBackup, AdminError> {
    let repository = repository(admin, to).await?;
    admin.hear_all().await?;
    let known = || {
        let state = admin.cluster_state();
        state.backups().named(name).map(|backup| backup.now(&state))
    };
    match known() {
        // Its volume may be deleted by now.
        Some(named) if named.volume.uuid().to_string() == volume => {
            named.check_same(named.volume, repository.id)?;
        }
        Some(named) => named.check_same(admin.find_volume(volume)?.id.0.into(), repository.id)?,
        None => ask(admin, name, volume, repository.name).await?,
    }
    let number = known().ok_or(BackupError::NotHeard)?.job;
    let job = admin.cluster_state().backups().job(number).cloned();
    if let Some(job) = job
        && !until_cut(admin, &job).await
    {
        return Err(BackupError::NotCut { job: number }.into());
    }
    Ok(known().ok_or(BackupError::NotHeard)?)
}

async fn ask(
    admin: &Admin,
    name: &str,
    volume: &str,
    repository: String,
) -> Result<(), AdminError> {
    let volume = admin.find_volume(volume)?.id;
    admin.state_room.check(&admin.cluster_state())?;
    admin.before_snapshot(volume, CUT_MAX).await;
    let job = Job {
        id: new_id(admin),
        repository,
        volume: Some(volume.0.into()),
        work: Some(Work::Backup(BackupWork { name: Some(name.to_owned()), ..Default::default() })),
        asked_ms: admin.env.wall_ms(),
        ..Job::default()
    };
    let ask = Ask { job, absent: absent(admin), begins_anew: false };
    admin.decide(BackupCommand::Ask(ask).into()).await
}

async fn own(admin: &Admin, handle: Handle) -> Result<Option<NamedBackup>, AdminError> {
    admin.hear_all().await?;
    let state = admin.cluster_state();
    Ok(state.backups().named_by(handle).map(|backup| backup.now(&state)))
}

/// What is known of a backup. Once it is stored, only its repository can say that it still is.
///
/// # Errors
/// [`BackupError::Unknown`] if the repository lacks it, or another [`AdminError`].
pub async fn find(admin: &Admin, handle: Handle) -> Result<NamedBackup, AdminError> {
    let own = own(admin, handle).await?;
    if let Some(named) = own.clone().filter(|backup| backup.outcome != Some(Outcome::Done.into())) {
        return Ok(named);
    }
    let (_, ListedSeries { mut backups, volume, .. }) =
        one_series(admin, &handle.to_string(), Purpose::Restore).await?;
    let ListedBackup { cut, state, .. } = backups.pop().ok_or(BackupError::Garbled)?;
    // A suspect one may well be whole, which its restore will tell.
    let (outcome, problem) = match state.as_str() {
        "stored" | "suspect" => (Outcome::Done, String::new()),
        _ => (Outcome::Damaged, format!("it is {state}: see docs/guide/backups.md")),
    };
    let volume: Id = own.as_ref().map(|backup| backup.volume).or(volume).unwrap_or_default();
    let (time_ms, size_bytes, outcome) = (cut.time_ms, cut.size_bytes, Some(outcome.into()));
    let own = own.unwrap_or_default();
    Ok(NamedBackup { handle, volume, outcome, problem, time_ms, size_bytes, ..own })
}

/// Has a backup deleted, and returns whether there was one.
///
/// # Errors
/// [`BackupError::Foreign`], or another [`AdminError`].
pub async fn delete(admin: &Admin, handle: Handle) -> Result<bool, AdminError> {
    if own(admin, handle).await?.is_some() {
        let release = Release { handle, job: new_id(admin), at_ms: admin.env.wall_ms() };
        return admin.decide(BackupCommand::Release(release).into()).await.map(|()| true);
    }
    match super::edit(admin, new_id(admin), &handle.to_string(), Edit::Delete, false).await {
        Err(AdminError::Backup(BackupError::Unknown(_))) => Ok(false),
        asked => asked.map(|_| true),
    }
}

/// The repository's name and what names the backup there, for a text that is a handle.
pub(super) async fn spelled_out(admin: &Admin, text: &str) -> Result<Option<String>, AdminError> {
    let Some(Handle { repository, series, snapshot }) = Handle::parse(text) else {
        return Ok(None);
    };
    let name = admin.surely(|state| {
        let name = state.backups().repository_by(repository).map(str::to_owned);
        name.ok_or_else(|| BackupError::NoWorker(repository.uuid().to_string()).into())
    });
    Ok(Some(format!("{}/{}@{}", name.await?, series.uuid(), snapshot.uuid())))
}
