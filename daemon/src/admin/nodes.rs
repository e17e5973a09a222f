//! Creates the cluster, and cordons and removes nodes.

use std::time::Duration;

use ballast_api::v1 as api;
use ballast_block::NodeId;
use ballast_node::cluster::health::{AbandonError, Observation};
use ballast_node::cluster::nodes;
use ballast_node::node::Node;
use tonic::Status;

use super::access::Access;
use super::errors::{self, node_unknown};
use super::status::removal_waits_for;

/// How often a new cluster is looked at until it can be used.
const START_POLL: Duration = Duration::from_millis(50);

/// How long a removal is waited for. With all nodes up it takes a few rounds of the leader.
const REMOVAL_MAX: Duration = Duration::from_secs(10);

/// Returns once a new cluster takes volumes and nodes. The request's time-out bounds the wait.
pub async fn create_cluster(access: &Access) -> Result<api::CreateClusterResponse, Status> {
    let is_new = access.joining.create_cluster().await.map_err(Status::failed_precondition)?;
    let is_ready = async |node: Node| node.admin().is_ready();
    if is_new {
        while !access.first().ask(is_ready).await.unwrap_or(false) {
            tokio::time::sleep(START_POLL).await;
        }
    }
    Ok(api::CreateClusterResponse { existed: !is_new })
}

/// The node of that name or number; by its number, also one that was removed.
pub async fn find(node: &Node, name: &str) -> Result<NodeId, Status> {
    // A name passes to a new node when its machine joins again.
    node.admin().hear_all().await.map_err(errors::status)?;
    let state = node.admin().cluster_state();
    let by_number = name.parse().ok().map(NodeId);
    let by_number =
        by_number.filter(|&id| state.node(id).is_some() || nodes::is_removed(&state, id));
    by_number.or(state.find_node(name).map(|node| node.id)).ok_or_else(|| node_unknown(name))
}

pub async fn cordon(
    node: Node,
    request: api::CordonNodeRequest,
) -> Result<api::CordonNodeResponse, Status> {
    let id = find(&node, &request.node).await?;
    node.admin().cordon(id, request.cordoned).await.map_err(errors::status)?;
    Ok(api::CordonNodeResponse {})
}

/// Whether a group has yet to find its leader, as in the second after the node has died.
pub fn waits_for_election(seen: &Observation, dead: NodeId) -> bool {
    matches!(seen.check_is_dead(dead), Err(AbandonError::SyncNotKnown { .. }))
}

pub async fn remove(
    node: Node,
    id: NodeId,
    dead: Option<Observation>,
    timeout: Option<Duration>,
) -> Result<api::RemoveNodeResponse, Status> {
    let patience = timeout.map_or(REMOVAL_MAX, |timeout| REMOVAL_MAX.min(timeout / 2));
    let waits_for = match node
        .admin()
        .remove_node(id, dead.as_ref(), patience)
        .await
        .map_err(errors::status)?
    {
        true => String::new(),
        false => removal_waits_for(&node.admin().cluster_state(), id),
    };
    Ok(api::RemoveNodeResponse { waits_for })
}
