//! The calls about backups by name and handle, which the CSI driver makes.

use ballast_api::v1 as api;
use ballast_node::admin::backups::{BackupError, named};
use ballast_node::admin::{Admin, AdminError};
use ballast_node::cluster::Error;
use ballast_node::cluster::backups::{Handle, NamedBackup, Outcome};
use tonic::{Request, Status};

use super::Service;
use super::backups::ask;
use crate::admin::change::Change;
use crate::admin::jobs;

fn handle(request: &Request<api::HandleRequest>) -> Result<Handle, Status> {
    Handle::parse(&request.get_ref().handle).ok_or_else(|| {
        Status::invalid_argument(
            "a backup's handle is backup:REPOSITORY-ID:SERIES-ID:SNAPSHOT-ID, as `ballastctl backup \
             list -o json` shows it",
        )
    })
}

fn shown(admin: &Admin, it: NamedBackup) -> api::NamedBackup {
    let outcome = it.outcome.map(|_| it.outcome());
    let problem = match outcome {
        None => {
            let job = admin.cluster_state().backups().job(it.job).cloned();
            jobs::shown(admin, job).pop().map_or_default(|job| job.problem)
        }
        Some(Outcome::Cancelled) => format!("job {} was cancelled", it.job),
        Some(_) => it.problem,
    };
    api::NamedBackup {
        handle: it.handle.to_string(),
        volume_id: it.volume.uuid().to_string(),
        time_ms: it.time_ms,
        size_bytes: it.size_bytes,
        ready: outcome == Some(Outcome::Done),
        failed: outcome.is_some_and(|outcome| outcome != Outcome::Done),
        problem,
    }
}

/// Answers UNAVAILABLE for what passes by itself, since a driver only asks again or gives up.
async fn patiently<T: Send + 'static>(
    service: &Service,
    question: impl AsyncFnOnce(&Admin) -> Result<T, AdminError> + Send + 'static,
) -> Result<T, Status> {
    let answered = ask(service, async move |admin| match question(admin).await {
        Err(
            passing @ (AdminError::Backup(BackupError::NoAnswer(_) | BackupError::Store(..))
            | AdminError::Refused(Error::Backup(
                ballast_node::cluster::backups::BackupError::BeingRestored { .. },
            ))),
        ) => Ok(Err(Status::unavailable(passing.to_string()))),
        other => other.map(Ok),
    });
    answered.await.flatten()
}

pub(super) async fn create(
    service: &Service,
    request: Request<api::CreateNamedBackupRequest>,
) -> Result<api::NamedBackup, Status> {
    let api::CreateNamedBackupRequest { name, volume, repository } = request.get_ref().clone();
    let change = Change::asked(&request, "create backup", &format!("{name} of {volume}"));
    let made = ask(service, async move |admin| {
        let is_new = admin.cluster_state().backups().named(&name).is_none();
        Ok((shown(admin, named::create(admin, &name, &volume, &repository).await?), is_new))
    });
    Ok(change.came_to_if(made.await, |(_, is_new)| *is_new)?.0)
}

pub(super) async fn get(
    service: &Service,
    request: Request<api::HandleRequest>,
) -> Result<api::NamedBackup, Status> {
    let handle = handle(&request)?;
    patiently(service, async move |admin| Ok(shown(admin, named::find(admin, handle).await?))).await
}

pub(super) async fn delete(
    service: &Service,
    request: Request<api::HandleRequest>,
) -> Result<api::ExistedResponse, Status> {
    let handle = handle(&request)?;
    let change = service.event(&request, "delete backups", &handle.to_string());
    let existed = patiently(service, async move |admin| named::delete(admin, handle).await).await;
    Ok(api::ExistedResponse { existed: change.came_to_if(existed, |existed| *existed)? })
}
