//! Creates, shows and modifies one volume.

use ballast_api::v1::volume_source::Source;
use ballast_api::{timeout_of, v1 as api};
use ballast_block::attributes::Attribute;
use ballast_node::admin::attributes;
use ballast_node::cluster::health::check_replicas;
use ballast_node::cluster::{ClusterState, Volume};
use ballast_node::node::Node;
use tonic::{Code, Request, Response, Status};

use super::asking::unavailable;
use super::{Service, hosts, keys};
use crate::admin::change::Change;
use crate::admin::errors::{self, volume_unknown};
use crate::admin::status::with_conditions;
use crate::admin::visitor::Visitor;
use crate::admin::{jobs, profile, replicas, volumes};

fn source_volume<'a>(state: &'a ClusterState, source: &Source) -> Option<&'a Volume> {
    match source {
        Source::Snapshot(name) => state.find_snapshot(name).map(|(volume, _)| volume),
        Source::Volume(name) => state.find_volume(name),
    }
}

pub(super) async fn create(
    service: &Service,
    request: Request<api::CreateVolumeRequest>,
) -> Result<Response<api::CreateVolumeResponse>, Status> {
    let timeout = timeout_of(&request);
    let api::CreateVolumeRequest { name, source, .. } = request.get_ref();
    let source = source.clone().and_then(|source| source.source);
    let change = match &source {
        None => Change::asked(&request, "create volume", name),
        Some(Source::Snapshot(it) | Source::Volume(it)) => {
            Change::asked(&request, "create clone", &format!("{name} of {it}"))
        }
    };
    let request = request.into_inner();
    if let Err(refusal) = keys::before_creation(service, &request).await {
        return change.came_to(Err(refusal));
    }
    let limits = (timeout, service.access.overcommit_percent);
    let create = async move |node: Node| {
        let before = node.admin().find_volume(&request.name).map(|volume| volume.id);
        let id = jobs::optional_id(&request.request_id)?;
        let volume = volumes::create(node, request, id, limits).await?;
        Ok((before == Ok(volume.id), volume))
    };
    let created = service.ask_near(move |state| source_volume(state, &source?), create).await;
    let (existed, volume) = change.came_to_if(created, |(existed, _)| !existed)?;
    let volume = Some(service.shown(&volume).await?);
    Ok(Response::new(api::CreateVolumeResponse { volume, existed }))
}

pub(super) async fn get(
    service: &Service,
    request: Request<api::GetVolumeRequest>,
) -> Result<Response<api::GetVolumeResponse>, Status> {
    service.check_is_not_refused().await?;
    let api::GetVolumeRequest { volume: name, fresh } = request.get_ref().clone();
    let asked = name.clone();
    let find = async move |node: Node| {
        if fresh {
            node.admin().hear_all().await?;
        }
        node.admin().find_any_volume(&asked).await
    };
    let found = service.ask(find).await?;
    let found = found.map_err(errors::status)?;
    if !hosts::sees(service, &request, &found).await? {
        return hosts::existence(&found, &name).map(Response::new);
    }
    let status_report = service.status_report_of(replicas::cover_of(&found)).await?;
    let volume = status_report.state.find_any_volume(&name).filter(|volume| volume.id == found.id);
    let volume = volume.ok_or_else(|| volume_unknown(&name))?;
    Ok(Response::new(api::GetVolumeResponse {
        volume: Some(with_conditions(&status_report, volume)),
        replicas: status_report.replicas_of(volume),
        writers: status_report.writers_of(volume),
        ..Default::default()
    }))
}

pub(super) async fn delete(
    service: &Service,
    request: Request<api::DeleteVolumeRequest>,
) -> Result<api::DeleteVolumeResponse, Status> {
    let asked = request.get_ref().volume.clone();
    hosts::check_copy(service, Visitor::of(&request), &asked, None).await?;
    let change = Change::asked(&request, "delete volume", &asked);
    let deleted = async {
        let (volume, shard) = match service.any_volume_at(&asked).await {
            Err(status) if status.code() == Code::NotFound => return Ok(Default::default()),
            found => found?,
        };
        // By its id, because the name may pass to a volume that was not checked.
        let request = api::DeleteVolumeRequest { volume: volume.id.to_string() };
        let check = async move |node: Node| node.admin().check_deletable(&volume).await;
        shard.ask(check).await.map_err(unavailable)?.map_err(errors::status)?;
        service.ask(|node| volumes::delete(node, request)).await?
    };
    change.came_to_if(deleted.await, |response| response.deleted)
}

pub(super) async fn modify(
    service: &Service,
    request: Request<api::ModifyVolumeRequest>,
) -> Result<api::ModifyVolumeResponse, Status> {
    let (asked, percent) = (request.get_ref(), service.access.overcommit_percent);
    let to = profile::modification(asked).map_err(profile::invalid)?;
    // Whoever may delete a volume could otherwise take it past the trash.
    let sets_time = to.attributes.contains_key(&Attribute::KeepDeleted);
    Visitor::of(&request).check_is_admin_if(sets_time, "change keepDeleted")?;
    let mut change = service.event(&request, "modify volume", &in_words(asked));
    let modified = async {
        let (volume, _) = service.volume_at(&asked.volume).await?;
        change.name(&volume);
        let modify = async move |node: Node| {
            // After RESOURCE_EXHAUSTED, Kubernetes' resizer would ignore a change to another class.
            let count = to.replicas.filter(|count| matches!(count, 3 | 5)).unwrap_or(0);
            check_replicas(&node.admin().cluster_state(), percent, &volume, count)
                .map_err(|error| Status::failed_precondition(error.to_string()))?;
            let after =
                attributes::modify(node.admin(), volume.id, to).await.map_err(errors::status)?;
            Ok((after.modified_at != volume.modified_at, after))
        };
        service.ask(modify).await?
    };
    let modified = modified.await;
    let (_, volume) = change.came_to_if(modified, |(has_changed, _)| *has_changed)?;
    Ok(api::ModifyVolumeResponse { volume: Some(service.shown(&volume).await?) })
}

fn in_words(request: &api::ModifyVolumeRequest) -> String {
    let mut text = request.volume.clone();
    text.extend(request.attributes.iter().map(|(name, value)| format!(" {name}={}", value.trim())));
    text.extend(request.replicas.map(|count| format!(" replicas={count}")));
    text.extend(request.disks.iter().map(|class| format!(" disks={class}")));
    text
}
