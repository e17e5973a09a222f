//! Lists and replaces pools.
//!
//! Owns the live checks before a replacement: the pool must not be serving, and without it a
//! majority of each volume's replicas, and of the cluster group, must be in sync. The cluster's
//! records show only which replicas exist. They are checked when the command is applied
//! (`crates/cluster/src/abandon.rs`), so only one of two concurrent commands passes.

use std::collections::BTreeSet;

use ballast_api::v1 as api;
use ballast_block::{GroupId, NodeId, PoolId, ShardId};
use ballast_node::admin::Replacement;
use ballast_node::cluster::{ClusterState, Pool, PoolState, VolumePhase};
use ballast_node::node::Node;
use ballast_node::offline::format::disk_for;
use tonic::Status;

use super::ancestry::handle;
use super::errors;
use super::status::{NEARLY_FULL_PERCENT, answering_and_needed};
use super::status_report::{StatusReport, find_node};

/// The pools of all nodes, or of one.
pub fn list(
    status_report: &StatusReport,
    request: &api::ListPoolsRequest,
) -> Result<api::ListPoolsResponse, Status> {
    let node = match request.node.as_str() {
        "" => None,
        name => Some(find_node(status_report, name)?),
    };
    let wanted =
        status_report.state.pools().filter(|pool| node.is_none_or(|node| node == pool.node));
    let mut pools: Vec<api::Pool> = wanted.map(|pool| status_report.pool(pool)).collect();
    pools.sort_by(|a, b| (a.node, a.shard, &a.id).cmp(&(b.node, b.shard, &b.id)));
    Ok(api::ListPoolsResponse { pools })
}

/// A pool that may be replaced, judging by the nodes that answered.
pub struct Asked {
    node: NodeId,
    /// The pool's id.
    pub pool: PoolId,
    shard: ShardId,
    force: bool,
    least_bytes: u64,
}

/// Finds the pool that the request names and checks that the cluster can do without it.
pub fn to_replace(
    status_report: &StatusReport,
    request: &api::ReplacePoolRequest,
) -> Result<Asked, Status> {
    let api::ReplacePoolRequest { node, pool_id, force, reason } = request;
    let node = find_node(status_report, node)?;
    let id = pool_to_replace(&status_report.state, node, pool_id)?;
    let pool = *status_report.state.pool(id).expect("it was found there");
    if *force && reason.is_empty() {
        return Err(Status::invalid_argument("force needs a reason: say why the loss is taken"));
    }
    let (answering, needed) = answering_and_needed(status_report);
    if answering < needed && pool.state != PoolState::Lost {
        return Err(Status::failed_precondition(format!(
            "no pool can be abandoned, not even by force, while the cluster has no majority: {answering} of the {needed} \
             nodes that it needs answer. Start the others; if their disks are gone for good, format nothing and use \
             `ballastd recover` (docs/guide/recover.md)"
        )));
    }
    if *force {
        check_is_no_last_copy(status_report, &pool)?;
        tracing::warn!(pool = %id, %node, reason, "abandoning the pool by force");
    } else if pool.state != PoolState::Lost {
        check_does_not_serve(status_report, &pool)?;
        check_can_be_missed(status_report, &pool).map_err(|missed| missed.status(id))?;
    }
    let needs = status_report.needed_bytes(&pool);
    let least_bytes = disk_for(needs.saturating_mul(100) / (100 - NEARLY_FULL_PERCENT));
    Ok(Asked { node, pool: id, shard: pool.shard, force: *force, least_bytes })
}

/// Whether the request would be refused now only because a group has yet to find its leader, as in
/// the second after a node has died.
pub fn waits_for_election(status_report: &StatusReport, request: &api::ReplacePoolRequest) -> bool {
    let node = find_node(status_report, &request.node);
    let id = node.and_then(|node| pool_to_replace(&status_report.state, node, &request.pool_id));
    let Some(pool) = id.ok().and_then(|id| status_report.state.pool(id)) else { return false };
    !request.force
        && pool.state != PoolState::Lost
        && check_does_not_serve(status_report, pool).is_ok()
        && matches!(check_can_be_missed(status_report, pool), Err(Missed::NotKnown(_)))
}

/// Replaces the pool, unless the cluster's records forbid it.
pub async fn replace(node: Node, asked: Asked) -> Result<api::ReplacePoolResponse, Status> {
    let Asked { node: of, pool, shard, force, least_bytes } = asked;
    let (replacement, without_number) = match node.admin().replace_pool(of, pool, force).await {
        Ok(Replacement::Member(member)) => (member.0, false),
        Ok(Replacement::NoMember) => (0, true),
        Ok(Replacement::Serves) => (0, false),
        Err(error) => return Err(errors::status(error)),
    };
    let (pool_id, node, shard) = (pool.to_string(), of.0, shard.0);
    Ok(api::ReplacePoolResponse { pool_id, node, replacement, without_number, shard, least_bytes })
}

/// Only nodes with a pool on a shard can see which of that shard's pools are serving.
fn unseen_here(pool: &Pool) -> Status {
    Status::unavailable(format!("this node has no pool on {}: ask a node that has", pool.shard))
}

/// Refuses a serving pool: a node number is easy to mistype, and replacement is irreversible.
fn check_does_not_serve(status_report: &StatusReport, pool: &Pool) -> Result<(), Status> {
    let reports = match status_report.reports.get(&pool.shard) {
        Some(reports) => reports,
        None if pool.state == PoolState::Ok => return Err(unseen_here(pool)),
        None => return Ok(()),
    };
    let serves = reports.get(&pool.node).is_some_and(|report| report.pool_failure.is_empty());
    if !serves {
        return Ok(());
    }
    let (id, node) = (pool.id, pool.node);
    Err(Status::failed_precondition(format!(
        "pool {id} of {node} serves: stop the node first, if it is to be abandoned (see `ballastctl \
         pool list` for the pool that you mean)"
    )))
}

/// Refuses, even with force, a pool that serves a volume's only good replica. That must be a
/// mistake, and would lose the volume for good.
fn check_is_no_last_copy(status_report: &StatusReport, pool: &Pool) -> Result<(), Status> {
    let reports = status_report.reports.get(&pool.shard);
    if reports.is_none()
        && pool.state == PoolState::Ok
        && status_report.node_report(pool.node).is_some()
    {
        return Err(unseen_here(pool));
    }
    let report = reports.and_then(|reports| reports.get(&pool.node));
    if pool.state == PoolState::Lost || !report.is_some_and(|it| it.pool_failure.is_empty()) {
        return Ok(());
    }
    for volume in status_report.state.volumes().filter(|it| it.phase == VolumePhase::Ready) {
        let is_here = status_report.state.replicas_of(volume.group_id).any(|it| it.pool == pool.id);
        if is_here && status_report.in_sync_without(volume, pool.id) == 0 {
            return Err(Status::failed_precondition(format!(
                "pool {} of {} serves, and no other replica of volume {:?} is known to have its data: it is not given \
                 up before its node is stopped",
                pool.id,
                status_report.name_of(pool.node),
                handle(volume)
            )));
        }
    }
    Ok(())
}

/// Why the cluster can't do without a pool.
#[derive(Debug)]
enum Missed {
    /// Enough replicas of this group look well, but only a leader can tell that they are.
    NotKnown(String),
    /// What is left without it, and the way out that loses nothing.
    NoMajority(String),
}

impl Missed {
    fn status(self, pool: PoolId) -> Status {
        Status::failed_precondition(match self {
            Self::NotKnown(group) => format!(
                "pool {pool} can't be abandoned yet: which replicas of {group} are in sync is not known \
                 until they follow a leader; try again in a moment, and see `ballastctl status`"
            ),
            Self::NoMajority(left) => format!(
                "pool {pool} can't be abandoned: without it {left}, or take its loss with --force and --reason"
            ),
        })
    }
}

fn check_can_be_missed(status_report: &StatusReport, pool: &Pool) -> Result<(), Missed> {
    let mut not_known = None;
    for volume in status_report.state.volumes().filter(|it| it.phase == VolumePhase::Ready) {
        let mut replicas = status_report.state.replicas_of(volume.group_id);
        if !replicas.any(|replica| replica.pool == pool.id) {
            continue;
        }
        let (left, all) = (status_report.in_sync_without(volume, pool.id), volume.replicas.len());
        let name = handle(volume);
        if left * 2 > all {
            continue;
        }
        if status_report.undecided_without(volume.group_id, pool.node) * 2 <= all {
            return Err(Missed::NoMajority(format!(
                "{left} of the {all} replicas of volume {name:?} are in sync, which is no majority; wait \
                 until the others are (`ballastctl volume show {name}`)"
            )));
        }
        not_known = Some(format!("volume {name:?}"));
    }
    let (left, all) =
        (status_report.members_in_sync_without(pool.node), status_report.configured.len());
    if pool.shard == ShardId(0) && left * 2 <= all {
        if status_report.undecided_without(GroupId::CLUSTER, pool.node) * 2 <= all {
            return Err(Missed::NoMajority(format!(
                "{left} of the {all} nodes are in sync in the cluster group, which is no majority; bring \
                 the others back first"
            )));
        }
        not_known = Some("the cluster group".to_owned());
    }
    not_known.map_or(Ok(()), |group| Err(Missed::NotKnown(group)))
}

/// The named pool of a node, or its only pool if none is named.
fn pool_to_replace(state: &ClusterState, of: NodeId, named: &str) -> Result<PoolId, Status> {
    if !named.is_empty() {
        let pool = state.pools_on(of).find(|pool| pool.id.to_string() == named);
        let unknown = || format!("{of} has no pool {named}: see `ballastctl pool list`");
        return pool.map(|pool| pool.id).ok_or_else(|| Status::not_found(unknown()));
    }
    let mut candidates: Vec<PoolId> = Vec::new();
    let shards: BTreeSet<ShardId> = state.pools_on(of).map(|pool| pool.shard).collect();
    for shard in shards {
        let serves = |pool: &&Pool| pool.state != PoolState::Lost;
        let before = candidates.len();
        candidates.extend(state.pools_of(of, shard).filter(serves).map(|pool| pool.id));
        if candidates.len() == before {
            // All the shard's pools are lost: any of them can represent it.
            candidates.extend(state.pools_of(of, shard).take(1).map(|pool| pool.id));
        }
    }
    match candidates.as_slice() {
        [only] => Ok(*only),
        _ => {
            let text = format!(
                "{of} has {} pools: name one with --pool, see `ballastctl pool list`",
                candidates.len()
            );
            Err(Status::failed_precondition(text))
        }
    }
}
