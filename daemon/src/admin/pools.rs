//! Lists and replaces pools.
//!
//! Finds the pool that a request means. `crates/cluster/src/health/guards.rs` decides whether the
//! cluster can do without it.

use std::collections::BTreeSet;

use ballast_api::v1 as api;
use ballast_block::{NodeId, PoolId, ShardId};
use ballast_node::admin::Replacement;
use ballast_node::cluster::health::{AbandonError, Observation};
use ballast_node::cluster::{ClusterState, Pool, PoolState};
use ballast_node::node::Node;
use ballast_node::offline::format::disk_for;
use tonic::Status;

use super::errors;
use super::status::NEARLY_FULL_PERCENT;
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
    pub pool: PoolId,
    shard: ShardId,
    force: bool,
    /// The least size of the new disk or file.
    pub least_bytes: u64,
}

/// Finds the pool that the request names and checks that the cluster can do without it.
pub fn to_replace(
    status_report: &StatusReport,
    request: &api::ReplacePoolRequest,
) -> Result<Asked, Status> {
    let api::ReplacePoolRequest { node, pool_id, force, reason } = request;
    let node = find_node(status_report, node)?;
    let id = find(&status_report.state, node, pool_id)?;
    let pool = *status_report.state.pool(id).expect("it was found there");
    if *force && reason.is_empty() {
        return Err(Status::invalid_argument("force needs a reason: say why the loss is taken"));
    }
    // The node applies the same guard. Asking first keeps a refused pool out of the log's warning.
    status_report.check_abandon(id, *force).map_err(|error| errors::status(error.into()))?;
    if *force {
        tracing::warn!(pool = %id, %node, reason, "abandoning the pool by force");
    }
    let needs = status_report.needed_bytes(&pool);
    let least_bytes = disk_for(needs.saturating_mul(100) / (100 - NEARLY_FULL_PERCENT));
    Ok(Asked { node, pool: id, shard: pool.shard, force: *force, least_bytes })
}

/// Whether the request would be refused now only because a group has yet to find its leader, as in
/// the second after a node has died.
pub fn waits_for_election(status_report: &StatusReport, request: &api::ReplacePoolRequest) -> bool {
    let node = find_node(status_report, &request.node);
    let id = node.and_then(|node| find(&status_report.state, node, &request.pool_id));
    let objection = id.ok().and_then(|id| status_report.check_abandon(id, request.force).err());
    matches!(objection, Some(AbandonError::SyncNotKnown { .. }))
}

/// Replaces the pool, unless the cluster's records forbid it.
pub async fn replace(
    node: Node,
    seen: Observation,
    asked: Asked,
) -> Result<api::ReplacePoolResponse, Status> {
    let Asked { node: of, pool, shard, force, least_bytes } = asked;
    let (replacement, without_number) = match node.admin().replace_pool(&seen, pool, force).await {
        Ok(Replacement::Member(member)) => (member.0, false),
        Ok(Replacement::NoMember) => (0, true),
        Ok(Replacement::Serves) => (0, false),
        Err(error) => return Err(errors::status(error)),
    };
    let (pool_id, node, shard) = (pool.to_string(), of.0, shard.0);
    Ok(api::ReplacePoolResponse { pool_id, node, replacement, without_number, shard, least_bytes })
}

/// The named pool of a node, or its only pool if none is named.
pub fn find(state: &ClusterState, of: NodeId, named: &str) -> Result<PoolId, Status> {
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
