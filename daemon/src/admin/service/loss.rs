//! Accepts the loss of a node's damaged last writes, and of the map pages that it can't load.

use ballast_api::v1 as api;
use ballast_block::GroupId;
use ballast_node::cluster::volumes::handle;
use ballast_node::groups::Cover;
use ballast_node::node::Node;
use tonic::{Request, Status};

use super::Service;
use crate::admin::change::Change;
use crate::admin::errors::{node_unknown, shortened, status};

pub(super) async fn accept(
    service: &Service,
    request: Request<api::AcceptLossRequest>,
) -> Result<api::AcceptLossResponse, Status> {
    let api::AcceptLossRequest { node: name, reason } = request.get_ref().clone();
    if reason.trim().is_empty() {
        return Err(Status::invalid_argument("nothing was dropped: give a reason"));
    }
    let reason = shortened(&reason);
    // The node itself records the event, as soon as the cluster group has a quorum.
    let change = Change::asked(&request, "accept loss", &name).because(&reason);
    let accept = async move |node: Node| {
        let seen = node.admin().observe(Cover::All).await;
        let of = seen.state.find_node(&name).ok_or_else(|| node_unknown(&name))?.id;
        let groups = node.admin().accept_loss(&seen, of, &reason).await.map_err(status)?;
        let is_of_map =
            |id: &GroupId| seen.unloaded().any(|(at, group)| (at.node, group) == (of, *id));
        let names = |of_maps: bool| {
            let ids = groups.iter().filter(|id| is_of_map(id) == of_maps);
            ids.filter_map(|&id| seen.state.volume_of_group(id)).map(handle).collect()
        };
        let cluster_group = groups.contains(&GroupId::CLUSTER);
        Ok(api::AcceptLossResponse { volumes: names(false), cluster_group, maps: names(true) })
    };
    let has_changed =
        |response: &api::AcceptLossResponse| *response != api::AcceptLossResponse::default();
    change.came_to_if(service.ask(accept).await.flatten(), has_changed)
}
