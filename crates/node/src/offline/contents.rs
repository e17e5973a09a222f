//! What a pool that is not in use holds, for commands that must know before they act. Writes
//! nothing, and fails while the pool is in use.

use std::collections::BTreeMap;
use std::path::Path;

use ballast_block::{GroupId, PoolId, ShardId};
use ballast_cluster::PoolState;
use ballast_env::Env;
pub use ballast_raft_store::pool::OpenPoolError;
use ballast_raft_store::salvage::SalvagedPool;
pub use ballast_raft_store::stream::OpenStoreError;
use ballast_volume::offline::replay_log;

use super::recover::cluster_state;
use crate::config::NodeConfig;
use crate::context::cluster_member;

/// The shard of each pool that is not abandoned, as the cluster's state on this pool has it. `None`
/// if the pool has no replica of the cluster group, and so is not a node's first. Empty if that
/// replica is damaged.
pub async fn known_shards(
    env: &Env,
    config: &NodeConfig,
) -> Result<Option<BTreeMap<PoolId, ShardId>>, OpenPoolError> {
    let pool = SalvagedPool::open(env, &config.pool).await?;
    let Some(member) = cluster_member(pool.replicas()) else {
        return Ok(None);
    };
    let state = cluster_state(config, &member).await;
    let pools =
        state.iter().flat_map(|state| state.pools()).filter(|pool| pool.state != PoolState::Lost);
    Ok(Some(pools.map(|pool| (pool.id, pool.shard)).collect()))
}

/// The volumes that have a replica on the pool, sorted: by name, or by id where that is damaged.
pub async fn volumes(env: &Env, path: &Path) -> Result<Vec<String>, OpenPoolError> {
    let pool = SalvagedPool::open(env, path).await?;
    let mut names = Vec::new();
    for replica in pool.replicas().iter().filter(|replica| replica.group_id() != GroupId::CLUSTER) {
        let name = replay_log(replica).await.map(|volume| volume.name);
        names.push(name.unwrap_or_else(|_| replica.descriptor().volume.to_string()));
    }
    names.sort();
    Ok(names)
}
