//! Whether a pool may be abandoned: acknowledged writes must remain on a majority without it.
//!
//! Checks only the cluster's own records. They don't show whether the other replicas are in sync,
//! so the proposer checks that first (`crates/cluster/src/health/guards.rs`).

use ballast_block::ShardId;

use crate::changes::ChangeRefusal;
use crate::error::Refusal;
use crate::health::handle;
use crate::records::{Node, Pool, PoolState, ReplicaState, VolumePhase};
use crate::snapshots::SnapshotRefusal;
use crate::state::ClusterState;

impl ClusterState {
    /// Refuses if losing `pool` would leave a ready volume, or the cluster group, without a
    /// majority. There would be no way left to know which writes were acknowledged.
    pub(crate) fn check_can_be_abandoned(&self, pool: &Pool) -> Result<(), Refusal> {
        for volume in self.volumes.values() {
            if volume.is_switching()
                && self.members_of(volume.group_id).any(|replica| replica.pool == pool.id)
            {
                let volume = volume.name.clone();
                return Err(ChangeRefusal::PoolIsSwitching { pool: pool.id, volume }.into());
            }
            let replicas = || volume.replicas.iter().map(|id| &self.replicas[id]);
            if volume.phase != VolumePhase::Ready
                || !replicas().any(|replica| replica.pool == pool.id)
            {
                continue;
            }
            let keeps = |state| state == ReplicaState::Ready;
            let left = replicas()
                .filter(|replica| replica.pool != pool.id && keeps(replica.state))
                .count();
            let replicas = volume.replicas.len();
            if left * 2 <= replicas {
                let name = handle(volume);
                if volume.headless {
                    let (pool, volume) = (pool.id, volume.name.clone());
                    return Err(SnapshotRefusal::PoolHoldsSnapshots { pool, volume }.into());
                }
                return Err(Refusal::PoolHoldsMajority { pool: pool.id, name, left, replicas });
            }
        }
        let (left, nodes) =
            (self.members_without(pool), self.nodes().filter(|node| node.votes).count());
        if pool.shard == ShardId(0) && left * 2 <= nodes {
            return Err(Refusal::PoolHoldsClusterMajority { pool: pool.id, left, nodes });
        }
        Ok(())
    }

    /// Counts the voters that would still have a cluster group member without `pool`.
    fn members_without(&self, pool: &Pool) -> usize {
        let has_one = |node: &&Node| {
            let mut pools = self.pools_of(node.id, ShardId(0));
            node.votes
                && !node.replacing
                && pools.any(|other| other.id != pool.id && other.state != PoolState::Lost)
        };
        self.nodes.values().filter(has_one).count()
    }
}
