//! The calls that demote and promote a volume, or have it follow backups.

use ballast_api::v1 as api;
use ballast_node::admin::backups::standby::{self, FollowAsk, How, Promotion};
use tonic::{Request, Status};

use super::Service;
use super::backups::ask;
use crate::admin::jobs;

pub(super) async fn demote(
    service: &Service,
    request: Request<api::DemoteVolumeRequest>,
) -> Result<api::JobResponse, Status> {
    let api::DemoteVolumeRequest { request_id, volume, repository } = request.get_ref().clone();
    let (id, change) =
        (jobs::id("request_id", &request_id)?, service.event(&request, "demote volume", &volume));
    let job = ask(service, async move |admin| {
        Ok(jobs::shown(admin, [standby::demote(admin, id, &volume, &repository).await?]).pop())
    });
    Ok(api::JobResponse { job: change.came_to(job.await)? })
}

pub(super) async fn promote(
    service: &Service,
    request: Request<api::PromoteVolumeRequest>,
) -> Result<api::PromoteVolumeResponse, Status> {
    let api::PromoteVolumeRequest { volume, force, new_series } = request.get_ref().clone();
    let (how, force) = match (new_series, force) {
        (true, _) => (How::Apart, true),
        (false, true) => (How::Forced, true),
        (false, false) => (How::Planned, false),
    };
    let what = if force { "promote volume by force" } else { "promote volume" };
    let change = service.event(&request, what, &volume);
    let step = ask(service, async move |admin| {
        let (job, time_ms) = match standby::promote(admin, &volume, how).await? {
            Promotion::Waits(job) => (jobs::shown(admin, [*job]).pop(), None),
            Promotion::Done(time_ms) => (None, time_ms),
        };
        Ok((admin.find_volume(&volume)?, job, time_ms))
    });
    let (volume, job, time_ms) = change.came_to_if(step.await, |(_, job, _)| {
        force || job.as_ref().is_some_and(|job| job.kind == "promote")
    })?;
    Ok(api::PromoteVolumeResponse { volume: Some(service.shown(&volume).await?), job, time_ms })
}

pub(super) async fn follow(
    service: &Service,
    request: Request<api::FollowBackupsRequest>,
) -> Result<api::FollowBackupsResponse, Status> {
    let api::FollowBackupsRequest { volume, backups, plain, max_age_seconds, replace } =
        request.get_ref().clone();
    let change = service.event(&request, "follow backups", &format!("{backups} with {volume}"));
    let max_age_seconds = jobs::max_age(max_age_seconds)?;
    let asked = FollowAsk { volume, backups, is_plain: plain, replaces: replace, max_age_seconds };
    let volume = ask(service, async move |admin| standby::follow(admin, asked).await);
    let volume = change.came_to(volume.await)?;
    let is_kept =
        volume.standby().and_then(|standby| standby.whole).is_some_and(|whole| whole.is_kept);
    let kept_as = volume.whole_snapshot().filter(|_| is_kept).map(|snapshot| snapshot.name.clone());
    let volume = Some(service.shown(&volume).await?);
    Ok(api::FollowBackupsResponse { volume, kept_as: kept_as.unwrap_or_default() })
}
