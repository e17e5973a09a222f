//! Makes pools: an explicit act of an administrator, never of a node that starts.

use ballast_block::{GroupId, PoolId, ReplicaId, VolumeId};
use ballast_env::Env;
use ballast_raft_store::pool::{FormatOptions, Pool, ReplicaDescriptor};
use prost::Message;

use crate::cluster_group::{ClusterFoundingV1, cluster_replica};
use crate::config::NodeConfig;
use crate::context::{check, open};
use crate::error::StartNodeError;

/// Makes a founding node's first pool: an explicit act of an administrator, once. Never called by
/// starting a node. `replacement` names the member of the cluster group that the cluster gave to
/// the node's next pool when the one before was given up: the old one's promises are forgotten, so
/// its id must not come back (hazard F5).
///
/// # Errors
/// [`StartNodeError`]; nothing is written unless everything in the configuration is right.
pub async fn format<E: Env>(
    env: &E,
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
    };
    pool.create_replica(descriptor).await?;
    if let Err(error) = pool.close().await {
        tracing::warn!(%error, "checkpoint of the fresh pool failed; its log has everything");
    }
    Ok(id)
}

/// Makes a pool for a further shard of a node, which has nothing on it yet. As [`format()`], an act of
/// an administrator.
///
/// # Errors
/// [`StartNodeError`]; nothing is written unless everything in the configuration is right.
pub async fn format_further<E: Env>(
    env: &E,
    config: &NodeConfig,
    create_bytes: Option<u64>,
    overwrite_foreign: bool,
) -> Result<PoolId, StartNodeError> {
    check(config)?;
    let options = format_options(config, create_bytes, overwrite_foreign);
    Ok(Pool::format(env, &config.pool, options).await?)
}

/// Refuses what [`format()`] and [`format_further`] would refuse, but for a file to be created that
/// exists. Writes nothing: for making several pools, or none.
///
/// # Errors
/// [`StartNodeError`].
pub async fn check_format<E: Env>(
    env: &E,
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
