//! Lists replicas, and changes those of a volume, with refusals mapped to gRPC statuses.

use ballast_api::v1 as api;
use ballast_api::v1::change_replicas_request::Wish as Asked;
use ballast_block::NodeId;
use ballast_node::cluster::health::check_replicas;
use ballast_node::cluster::planner::changes::Wish;
use ballast_node::cluster::replicas::Stage;
use ballast_node::cluster::{ClusterState, Volume};
use ballast_node::groups::Cover;
use ballast_node::node::Node;
use tonic::Status;

use super::errors::{node_unknown, overcommitted, status, volume_unknown};
use super::status_report::{StatusReport, find_node};

/// What a request asks for and of what, for the log.
pub fn in_words(request: &api::ChangeReplicasRequest) -> (&'static str, String) {
    let volume = &request.volume;
    match &request.wish {
        Some(Asked::Count(count)) => ("set replicas", format!("{volume} to {count}")),
        Some(Asked::Move(api::ReplicaMove { from_node, to_node, to_pool })) => {
            let to = [to_pool, to_node].into_iter().find(|name| !name.is_empty());
            let to = to.map_or("any node", String::as_str);
            ("move replica", format!("{volume} from {from_node} to {to}"))
        }
        Some(Asked::SkipDamaged(_)) => {
            ("skip damaged blocks in change of replicas", volume.clone())
        }
        Some(Asked::Cancel(_)) | None => ("cancel change of replicas", volume.clone()),
    }
}

/// The reports that describe a volume. While its clones move, their progress is its own.
pub fn cover_of(volume: &Volume) -> Cover {
    match volume.part.change().map(|change| change.stage) {
        Some(Stage::MovingClones) => Cover::All,
        _ => Cover::Group(volume.part.group_id),
    }
}

/// Begins or cancels a change, on shard 0.
pub async fn change(
    node: Node,
    volume: Volume,
    request: api::ChangeReplicasRequest,
    overcommit_percent: Option<u64>,
) -> Result<api::ChangeReplicasResponse, Status> {
    let (admin, with_source) = (node.admin(), request.with_source);
    let find = |name: &str| {
        admin.cluster_state().find_node(name).map(|node| node.id).ok_or_else(|| node_unknown(name))
    };
    let changed = match request.wish {
        Some(Asked::Count(count)) => {
            check_replicas(&admin.cluster_state(), overcommit_percent, &volume, count)
                .map_err(overcommitted)?;
            admin.change_replicas(volume.id, Wish::Count(count), with_source).await
        }
        Some(Asked::Move(it)) if !it.to_pool.is_empty() => {
            let wish = to_pool(&admin.cluster_state(), &volume, find(&it.from_node)?, &it)?;
            admin.change_replicas(volume.id, wish, with_source).await
        }
        Some(Asked::Move(api::ReplicaMove { from_node, to_node, .. })) => {
            let to = (!to_node.is_empty()).then(|| find(&to_node)).transpose()?;
            let wish = Wish::Move { from: find(&from_node)?, to };
            admin.change_replicas(volume.id, wish, with_source).await
        }
        Some(Asked::Cancel(true)) => admin.cancel_change(volume.id).await,
        Some(Asked::SkipDamaged(true)) => admin.skip_damaged(volume.id).await,
        Some(Asked::Cancel(false) | Asked::SkipDamaged(false)) | None => {
            let problem = "the request asks for nothing: give a count, a move, or cancel";
            return Err(Status::invalid_argument(problem));
        }
    };
    let changed = changed.map_err(status)?;
    let (volume_id, changing) = (changed.id.to_string(), changed.change().is_some());
    Ok(api::ChangeReplicasResponse { volume_id, changing, as_goal: false })
}

fn to_pool(
    state: &ClusterState,
    volume: &Volume,
    from: NodeId,
    asked: &api::ReplicaMove,
) -> Result<Wish, Status> {
    if !asked.to_node.is_empty() {
        return Err(Status::invalid_argument("name a node or a pool to move to, not both"));
    }
    let to = state.pools().find(|pool| pool.id.to_string() == asked.to_pool).ok_or_else(|| {
        let pool = &asked.to_pool;
        Status::not_found(format!("there is no pool {pool:?}: see `ballastctl pool list`"))
    })?;
    let old = state.replicas_of(volume.part.group_id).find(|replica| replica.node == from);
    Ok(Wish::Place {
        from: old.map_or(from.first_shard(), |replica| state.place_of(replica)),
        to: to.id,
    })
}

/// The replicas of a volume, of a node, or all.
///
/// # Errors
/// `NOT_FOUND`.
pub fn list(
    status_report: &StatusReport,
    request: &api::ListReplicasRequest,
) -> Result<api::ListReplicasResponse, Status> {
    let node = match request.node.as_str() {
        "" => None,
        name => Some(find_node(status_report, name)?),
    };
    let group_id = match request.volume.as_str() {
        "" => None,
        name => {
            let volume = status_report.state.find_any_volume(name);
            Some(volume.ok_or_else(|| volume_unknown(name))?.group_id)
        }
    };
    let wanted = status_report.state.replicas().filter(|replica| {
        node.is_none_or(|node| node == replica.node)
            && group_id.is_none_or(|group_id| group_id == replica.group_id)
    });
    let replicas = wanted.map(|replica| status_report.replica(replica)).collect();
    Ok(api::ListReplicasResponse { replicas })
}
