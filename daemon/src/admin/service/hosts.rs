//! What a host's certificate may see and change: the volumes that are leased to its name, and its
//! replay copies of them. Other callers pass unchecked.
//!
//! A host must give ids for changes: a name could pass to another volume after the check.

use std::collections::BTreeSet;

use ballast_api::names::replay_copy;
use ballast_api::v1 as api;
use ballast_api::v1::volume_source::Source;
use ballast_node::cluster::{ClusterState, Volume};
use ballast_node::node::Node;
use tonic::{Code, Request, Status};

use super::Service;
use crate::admin::ancestry::api_origin;
use crate::admin::errors;
use crate::admin::visitor::Visitor;

fn by_id<'a>(state: &'a ClusterState, id: &str) -> Option<&'a Volume> {
    state.find_any_volume(id).filter(|volume| volume.id.to_string() == id)
}

fn is_leased(volume: &Volume, host: &str) -> bool {
    volume.leases.iter().any(|lease| lease.host == host)
}

fn is_copy(state: &ClusterState, volume: &Volume, host: &str) -> bool {
    api_origin(state, volume)
        .is_some_and(|origin| volume.name == replay_copy(&origin.volume_id, host))
}

/// Whether the sender is no host, or `allows` it. Only a refusal needs the cluster's newest state,
/// which the last argument of `allows` announces.
async fn is_allowed(
    service: &Service,
    visitor: &Visitor,
    allows: impl Fn(&ClusterState, &str, bool) -> bool + Send + 'static,
) -> Result<bool, Status> {
    let Some(host) = visitor.caller.host().map(str::to_owned) else { return Ok(true) };
    let judge = async move |node: Node| {
        if allows(&node.admin().cluster_state(), &host, false) {
            return Ok(true);
        }
        node.admin().hear_all().await.map_err(errors::status)?;
        Ok(allows(&node.admin().cluster_state(), &host, true))
    };
    service.ask(judge).await?
}

fn refuse(visitor: &Visitor, only: &str) -> Status {
    let why = format!("{} may {only}: the role controller may do more", visitor.caller);
    visitor.refuse(Code::PermissionDenied, why)
}

/// Whether the sender may know more of a volume than that its id exists.
pub(super) async fn sees(
    service: &Service,
    request: &Request<api::GetVolumeRequest>,
    volume: &Volume,
) -> Result<bool, Status> {
    let id = volume.id;
    is_allowed(service, Visitor::of(request), move |state, host, _| {
        state
            .volume(id)
            .is_some_and(|volume| is_leased(volume, host) || is_copy(state, volume, host))
    })
    .await
}

/// The answer for a host that asks for another's volume.
pub(super) fn existence(volume: &Volume, asked: &str) -> Result<api::GetVolumeResponse, Status> {
    let id = Some(volume.id.to_string()).filter(|id| id == asked && volume.is_live());
    let id = id.ok_or_else(|| errors::volume_unknown(asked))?;
    let volume = api::Volume { id, phase: api::VolumePhase::Ready.into(), ..Default::default() };
    Ok(api::GetVolumeResponse { volume: Some(volume), ..Default::default() })
}

pub(super) async fn check_clone(
    service: &Service,
    request: &Request<api::CreateVolumeRequest>,
) -> Result<(), Status> {
    let (visitor, asked) = (Visitor::of(request), request.get_ref().clone());
    let allows = move |state: &ClusterState, host: &str, _| {
        let source = asked.source.clone();
        let Some(api::VolumeSource { source: Some(Source::Volume(id)) }) = &source else {
            return false;
        };
        let (name, is_own) =
            (replay_copy(id, host), by_id(state, id).is_some_and(|volume| is_leased(volume, host)));
        is_own && asked == api::CreateVolumeRequest { name, source, ..Default::default() }
    };
    let is_allowed = is_allowed(service, visitor, allows).await?;
    is_allowed.ok_or_else(|| refuse(visitor, "clone only to replay a journal"))
}

/// For a deletion, or a change of the lease of `holder`.
pub(super) async fn check_copy(
    service: &Service,
    visitor: &Visitor,
    id: &str,
    holder: Option<&str>,
) -> Result<(), Status> {
    let (id, holder) = (id.to_owned(), holder.map(str::to_owned));
    let allows = move |state: &ClusterState, host: &str, is_newest: bool| {
        // A repeat finds nothing, and no volume ever gets that id again.
        let is_gone = || {
            is_newest && uuid::Uuid::try_parse(&id).is_ok() && state.find_any_volume(&id).is_none()
        };
        holder.as_ref().is_none_or(|holder| holder == host)
            && by_id(state, &id).map_or_else(is_gone, |volume| is_copy(state, volume, host))
    };
    let is_allowed = is_allowed(service, visitor, allows).await?;
    is_allowed.ok_or_else(|| refuse(visitor, "lease and delete only its replay copies"))
}

pub(super) async fn check_content(
    service: &Service,
    request: &Request<api::SetVolumeContentRequest>,
) -> Result<(), Status> {
    let api::SetVolumeContentRequest { volume, epoch, content, .. } = request.get_ref();
    let is_question = *epoch == 0 && *content == 0;
    check_lease(service, Visitor::of(request), volume, (!is_question).then_some(*epoch)).await
}

/// A host must hold the lease of that epoch, or any lease of the volume if none is named.
pub(super) async fn check_lease(
    service: &Service,
    visitor: &Visitor,
    id: &str,
    epoch: Option<u64>,
) -> Result<(), Status> {
    let id = id.to_owned();
    let allows = move |state: &ClusterState, host: &str, _| {
        let mut leases = by_id(state, &id).into_iter().flat_map(|volume| &volume.leases);
        leases
            .any(|lease| lease.host == host && epoch.is_none_or(|epoch| lease.epoch.get() == epoch))
    };
    if is_allowed(service, visitor, allows).await? {
        return Ok(());
    }
    let why = format!("{} has no such lease of that volume, or it is not in force", visitor.caller);
    Err(visitor.refuse(Code::PermissionDenied, why))
}

/// Leaves a host the reasons that concern its volumes and their pools.
pub(super) async fn status(
    service: &Service,
    visitor: &Visitor,
) -> Result<api::GetStatusResponse, Status> {
    let mut status = service.status().await?;
    let Some(host) = visitor.caller.host().map(str::to_owned) else { return Ok(status) };
    let own = service.ask(async move |node: Node| {
        let (state, mut objects) = (node.admin().cluster_state(), BTreeSet::new());
        for volume in state.volumes().filter(|volume| is_leased(volume, &host)) {
            objects.insert(volume.name.clone());
            objects.extend(
                state.replicas_of(volume.part.group_id).map(|replica| replica.pool.to_string()),
            );
        }
        objects
    });
    let own = own.await?;
    status.reasons.retain(|reason| own.contains(&reason.object));
    Ok(api::GetStatusResponse { notes: Vec::new(), ..status })
}
