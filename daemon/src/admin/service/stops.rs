//! Checks stops of nodes, and grants maintenance. Both need the reports of all shards.

use std::collections::BTreeSet;
use std::time::Duration;

use ballast_api::v1 as api;
use ballast_block::NodeId;
use ballast_node::node::Node;
use tonic::{Request, Status};

use super::Service;
use crate::admin::errors;
use crate::admin::status_report::{StatusReport, count, find_node};

/// Longest maintenance, in seconds. Nothing of the node is repaired meanwhile, and no alert fires.
const MAINTENANCE_SECONDS_MAX: u32 = 24 * 3600;

pub(super) async fn check(
    service: &Service,
    request: api::CheckStopRequest,
) -> Result<api::CheckStopResponse, Status> {
    let (status_report, nodes) = observe(service, &request.nodes).await?;
    let check = move |seen: StatusReport| api::CheckStopResponse {
        in_the_way: seen.shortfalls(&nodes).iter().map(ToString::to_string).collect(),
        leaders: count(seen.leads_to_hand_over(&nodes)),
    };
    Ok(status_report.study(check).await)
}

pub(super) async fn set_maintenance(
    service: &Service,
    request: Request<api::SetMaintenanceRequest>,
) -> Result<api::SetMaintenanceResponse, Status> {
    let what = match request.get_ref() {
        api::SetMaintenanceRequest { seconds: 0, .. } => "end maintenance",
        api::SetMaintenanceRequest { force: true, .. } => "begin maintenance by force",
        _ => "begin maintenance",
    };
    let change = service.event(&request, what, &request.get_ref().nodes.join(", "));
    change.came_to(set(service, request.into_inner()).await)
}

async fn set(
    service: &Service,
    request: api::SetMaintenanceRequest,
) -> Result<api::SetMaintenanceResponse, Status> {
    if request.seconds > MAINTENANCE_SECONDS_MAX {
        let problem =
            "maintenance lasts a day at most: ask again before it ends, or drain the node";
        return Err(Status::invalid_argument(problem));
    }
    let (status_report, nodes) = observe(service, &request.nodes).await?;
    let lasts = Duration::from_secs(request.seconds.into());
    let set = async move |node: Node| {
        if !lasts.is_zero() {
            return node
                .admin()
                .begin_maintenance(&status_report, nodes, lasts, request.force)
                .await;
        }
        for id in nodes {
            node.admin().end_maintenance(id).await?;
        }
        Ok(())
    };
    service.ask(set).await?.map_err(errors::status)?;
    Ok(api::SetMaintenanceResponse {})
}

/// A report with the cluster's newest state, and the nodes of these names.
async fn observe(
    service: &Service,
    names: &[String],
) -> Result<(StatusReport, BTreeSet<NodeId>), Status> {
    if names.is_empty() {
        return Err(Status::invalid_argument("no node is named: see `ballastctl node list`"));
    }
    let status_report = service.fresh_status_report().await?;
    let nodes =
        names.iter().map(|name| find_node(&status_report, name)).collect::<Result<_, _>>()?;
    Ok((status_report, nodes))
}
