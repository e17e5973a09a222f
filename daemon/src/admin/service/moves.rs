//! Drains nodes, retires pools, pauses the planner, and shows its plan.

use ballast_api::v1 as api;
use ballast_node::cluster::nodes::RosterCommand;
use ballast_node::cluster::pools::{DiskChange, PoolCommand};
use ballast_node::cluster::replicas::source_of;
use ballast_node::cluster::{Command, Reply};
use ballast_node::node::Node;
use tonic::{Request, Status};

use super::Service;
use crate::admin::errors::{status, volume_unknown};
use crate::admin::status_report::{StatusReport, find_node};
use crate::admin::{nodes, pools};

pub(super) async fn drain(
    service: &Service,
    request: Request<api::DrainNodeRequest>,
) -> Result<api::DrainNodeResponse, Status> {
    let name = request.get_ref().node.clone();
    let change = service.event(&request, "drain node", &name);
    let drain = async move |node: Node| {
        node.admin().drain(nodes::find(&node, &name).await?).await.map_err(status)
    };
    change.came_to(service.ask(drain).await.flatten()).map(|()| api::DrainNodeResponse {})
}

pub(super) async fn retire(
    service: &Service,
    request: Request<api::RetirePoolRequest>,
) -> Result<api::RetirePoolResponse, Status> {
    let api::RetirePoolRequest { node: name, pool_id, retired } = request.get_ref().clone();
    let what = if retired { "retire pool" } else { "keep pool" };
    let change = service.event(&request, what, format!("{pool_id} of {name}").trim());
    let retire = async move |node: Node| {
        let of = nodes::find(&node, &name).await?;
        let pool = pools::find(&node.admin().cluster_state(), of, &pool_id)?;
        node.admin().retire_pool(pool, retired).await.map_err(status)?;
        Ok(api::RetirePoolResponse { pool_id: pool.to_string() })
    };
    change.came_to(service.ask(retire).await.flatten())
}

pub(super) async fn pause(
    service: &Service,
    request: Request<api::PausePlannerRequest>,
) -> Result<api::PausePlannerResponse, Status> {
    let paused = request.get_ref().paused;
    let change =
        service.event(&request, if paused { "pause planner" } else { "resume planner" }, "");
    let pause = async move |node: Node| node.admin().pause_planner(paused).await.map_err(status);
    change.came_to(service.ask(pause).await.flatten()).map(|()| api::PausePlannerResponse {})
}

pub(super) async fn plan(
    service: &Service,
    request: api::GetPlanRequest,
) -> Result<api::GetPlanResponse, Status> {
    service.check_has_joined().await?;
    let status_report = match request.drain_of.is_empty() {
        true => service.status_report().await?,
        false => service.fresh_status_report().await?,
    };
    status_report.study(move |seen| wanted(seen, &request)).await
}

/// The part of the plan that a request asks for.
pub(super) fn wanted(
    mut seen: StatusReport,
    request: &api::GetPlanRequest,
) -> Result<api::GetPlanResponse, Status> {
    let drained =
        (!request.drain_of.is_empty()).then(|| find_node(&seen, &request.drain_of)).transpose()?;
    let retired = drained.zip(request.pool_id.as_ref());
    let retired = retired.map(|(node, id)| pools::find(&seen.state, node, id)).transpose()?;
    let retire =
        retired.map(|pool| Command::Pool(PoolCommand::Disk(pool, DiskChange::Retired(true))));
    if let Some(drain) = retire.or(drained.map(|node| Command::Roster(RosterCommand::Drain(node))))
        && let Reply::Refused(refusal) = seen.state.apply(drain)
    {
        return Err(status(refusal.into()));
    }
    let mut moves = seen.moves();
    moves.retain(|planned| {
        drained.is_none_or(|node| planned.places(&seen.state).any(|place| place.node == node))
    });
    let pool = retired.and_then(|id| seen.state.pool(id));
    moves.retain(|planned| pool.is_none_or(|pool| planned.concerns(&seen.state, pool)));
    if !request.volume.is_empty() {
        let own = seen
            .state
            .find_any_volume(&request.volume)
            .ok_or_else(|| volume_unknown(&request.volume))?;
        let chain = || std::iter::successors(Some(own), |volume| source_of(&seen.state, volume));
        moves.retain(|one| chain().any(|volume| volume.id == one.volume));
    }
    Ok(seen.plan(&moves))
}
