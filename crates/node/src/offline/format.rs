//! Formats pools. Only an administrator does this, never a starting node.

use ballast_block::geometry::BLOCK_SIZE_U64;
use ballast_block::limits::VOLUME_BYTES_MAX;
use ballast_block::{GroupId, Level, PoolId, ReplicaId, VolumeId};
use ballast_env::Env;
use ballast_raft_store::format::PoolGeometry;
use ballast_raft_store::pool::budget::Budget;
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
    let may_rise = config.level_at_founding && config.level_max > Level::FIRST;
    let known = if may_rise { Level::NEWEST.0 } else { 0 };
    let descriptor = ReplicaDescriptor {
        replica: replacement.unwrap_or(cluster_replica(config.node)),
        group_id: GroupId::CLUSTER,
        volume: VolumeId::default(),
        bytes: ClusterFoundingV1 { nodes, known }.encode_to_vec().into(),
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

/// The bytes that volumes can use of a pool that is made on a disk of `disk_bytes`.
pub fn capacity_of(disk_bytes: u64) -> u64 {
    let geometry = PoolGeometry::for_size(disk_bytes);
    geometry.map_or(0, |geometry| Budget::new(geometry).capacity_blocks * BLOCK_SIZE_U64)
}

/// The size of a disk whose pool has that capacity: a round number, at most a sixteenth above the
/// least.
pub fn disk_for(capacity: u64) -> u64 {
    let mut bytes = PoolGeometry::BYTES_MIN;
    while capacity_of(bytes) < capacity && bytes < 64 * VOLUME_BYTES_MAX {
        bytes += 1 << (bytes.ilog2() - 4);
    }
    bytes
}

fn format_options(
    config: &NodeConfig,
    create: Option<u64>,
    overwrite_foreign: bool,
) -> FormatOptions {
    FormatOptions { cluster: config.cluster, node: config.node, create, overwrite_foreign }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_disk_for_a_capacity_has_it_and_not_much_more() {
        for capacity in [100 << 20, 7 << 30, 3 << 40] {
            let bytes = disk_for(capacity);
            assert!(capacity_of(bytes) >= capacity && capacity_of(bytes / 8 * 7) < capacity);
        }
        assert_eq!(capacity_of(1 << 20), 0);
    }
}
