//! Formats pools. Only an administrator does this, never a starting node.

use ballast_block::{GroupId, PoolId, ReplicaId, VolumeId};
use ballast_env::Env;
use ballast_raft_store::pool::{FormatOptions, Pool, ReplicaDescriptor};
use prost::Message;

use crate::cluster_group::{ClusterFoundingV1, cluster_replica};
use crate::config::NodeConfig;
use crate::context::{check, open};
use crate::error::StartNodeError;

/// Formats a founding node's first pool. An administrator does this once; a starting node never
/// does. `replacement` is the cluster group member that the cluster assigned when the node's
/// previous pool was abandoned. The old member's promises are lost, so its id must not be reused
/// (hazard **amnesia**).
///
/// # Errors
/// [`StartNodeError`]; nothing is written unless the whole configuration is valid.
pub async fn format(
    env: &Env,
    config: &NodeConfig,
    create_bytes: Option<u64>,
    overwrite_foreign: bool,
    replacement: Option<ReplicaId>,
) -> Result<PoolId, StartNodeError> {
    check(config)?;
    let options = format_options(config, create_bytes, overwrite_foreign);
    let id = Pool::format(env, &config.pool, options).await?;
    let (pool, _) = open(env, config, Some(id)).await?;
    let nodes = config.founders.iter().map(|founder| founder.node.0).collect();
    let descriptor = ReplicaDescriptor {
        replica: replacement.unwrap_or(cluster_replica(config.node)),
        group_id: GroupId::CLUSTER,
        volume: VolumeId::default(),
        bytes: ClusterFoundingV1 { nodes }.encode_to_vec().into(),
        base: None,
    };
    pool.create_replica(descriptor).await?;
    if let Err(error) = pool.close().await {
        tracing::warn!(%error, "checkpoint of the fresh pool failed; its log has everything");
    }
    Ok(id)
}

/// Formats an empty pool for a shard other than 0. As with [`format()`], only an administrator does
/// this.
///
/// # Errors
/// [`StartNodeError`]; nothing is written unless the whole configuration is valid.
pub async fn format_further(
    env: &Env,
    config: &NodeConfig,
    create_bytes: Option<u64>,
    overwrite_foreign: bool,
) -> Result<PoolId, StartNodeError> {
    check(config)?;
    let options = format_options(config, create_bytes, overwrite_foreign);
    Ok(Pool::format(env, &config.pool, options).await?)
}

/// Runs the checks of [`format()`] and [`format_further`] without writing, so that a caller can
/// format several pools or none. Does not check whether a file to be created already exists.
///
/// # Errors
/// [`StartNodeError`].
pub async fn check_format(
    env: &Env,
    config: &NodeConfig,
    create_bytes: Option<u64>,
    overwrite_foreign: bool,
) -> Result<(), StartNodeError> {
    check(config)?;
    let options = format_options(config, create_bytes, overwrite_foreign);
    Ok(Pool::check_format(env, &config.pool, &options).await?)
}

fn format_options(
    config: &NodeConfig,
    create: Option<u64>,
    overwrite_foreign: bool,
) -> FormatOptions {
    FormatOptions { cluster: config.cluster, node: config.node, create, overwrite_foreign }
}
