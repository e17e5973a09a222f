//! Lists, restores and purges the volumes in the trash, and sets the cluster's time for it.

use std::collections::BTreeMap;

use ballast_api::v1 as api;
use ballast_block::attributes::Attribute;
use ballast_node::admin::trash;
use ballast_node::node::Node;
use tonic::{Request, Status};

use super::Service;
use crate::admin::errors::status;
use crate::admin::status_report::StatusReport;
use crate::admin::{profile, volumes};

pub(super) async fn list(
    service: &Service,
    request: Request<api::ListVolumesRequest>,
) -> Result<api::ListTrashResponse, Status> {
    service.check_has_joined().await?;
    let seen = service.status_report().await?;
    let left = service.ask(async |node: Node| node.upkeep().trash_seconds_left()).await?;
    let list = move |seen: StatusReport| {
        let left = BTreeMap::from_iter(left.into_iter().map(|(id, left)| (id.to_string(), left)));
        let page = volumes::page(&seen, request.get_ref(), |volume| volume.trashed.is_some())?;
        let one = |trashed: api::Volume| {
            Some(api::TrashedVolume {
                seconds_left: *left.get(&trashed.id)?,
                volume: Some(trashed),
            })
        };
        Ok(api::ListTrashResponse {
            volumes: page.volumes.into_iter().filter_map(one).collect(),
            next_page_token: page.next_page_token,
            keep_deleted_seconds: seen.state.keep_deleted_seconds(),
        })
    };
    seen.study(list).await
}

pub(super) async fn restore(
    service: &Service,
    request: Request<api::RestoreVolumeRequest>,
) -> Result<api::RestoreVolumeResponse, Status> {
    let api::RestoreVolumeRequest { volume, name } = request.get_ref().clone();
    let mut change = service.event(&request, "restore volume", format!("{volume} {name}").trim());
    let (keeps_name, name) = (name.is_empty(), Some(name).filter(|name| !name.is_empty()));
    let restore =
        async move |node: Node| trash::restore(node.admin(), &volume, name).await.map_err(status);
    let restored = service.ask(restore).await.flatten();
    restored.iter().filter(|_| keeps_name).for_each(|volume| change.name(volume));
    let volume = change.came_to(restored)?;
    Ok(api::RestoreVolumeResponse { volume: Some(service.shown(&volume).await?) })
}

pub(super) async fn purge(
    service: &Service,
    request: Request<api::DeleteVolumeRequest>,
) -> Result<api::DeleteVolumeResponse, Status> {
    let change = service.event(&request, "purge volume", &request.get_ref().volume);
    let purge = async move |node: Node| {
        let purged = trash::purge(node.admin(), &request.get_ref().volume).await.map_err(status)?;
        Ok(purged.map_or_default(|id| volumes::remains(&node.admin().cluster_state(), id)))
    };
    change.came_to_if(service.ask(purge).await.flatten(), |response| response.deleted)
}

pub(super) async fn keep_all(
    service: &Service,
    request: Request<api::SetKeepDeletedRequest>,
) -> Result<api::SetKeepDeletedResponse, Status> {
    let time = Attribute::KeepDeleted.parse(&request.get_ref().time).map_err(profile::invalid)?;
    let change =
        service.event(&request, "keep deleted volumes", &Attribute::KeepDeleted.text(time));
    let set = async move |node: Node| {
        trash::keep_all(node.admin(), time.unwrap_or(0)).await.map_err(status)
    };
    change.came_to(service.ask(set).await.flatten()).map(|()| api::SetKeepDeletedResponse {})
}
