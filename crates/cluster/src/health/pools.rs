//! The state and the space of pools, by their nodes' reports or else by the cluster's records.

use super::{NodeReportV1, Observation};
use crate::limits::SLOW_WRITE_MICROS;
use crate::model::{Pool, PoolState, Replica, ReplicaState};

/// How many times as long as its partners' a slow disk's writes take. Models of one class differ by
/// less.
const SLOW_DISK_FACTOR: u64 = 5;

impl Observation {
    /// A pool's state, from its node's live report or else as last recorded.
    pub fn pool_state(&self, pool: &Pool) -> PoolState {
        let failed = self.live_pool(pool).is_some_and(|report| !report.pool_failure.is_empty());
        match pool.state {
            PoolState::Ok if failed || self.is_silent(pool) => PoolState::Failed,
            recorded => recorded,
        }
    }

    /// Bytes used, from the node's live report or else as last recorded.
    pub fn used_bytes(&self, pool: &Pool) -> u64 {
        self.live_pool(pool).map_or(pool.space.used_bytes, |report| report.pool_used)
    }

    /// The replicas that a pool must hold: not those that join or were dropped in a change.
    pub fn needed_on(&self, pool: &Pool) -> impl Iterator<Item = &Replica> {
        let counts = |replica: &&Replica| {
            self.state
                .volume_of_group(replica.group_id)
                .is_some_and(|of| of.part.replicas.contains(&replica.id))
        };
        let on_pool = self.state.replicas_on(pool.node).filter(|replica| replica.pool == pool.id);
        on_pool.filter(|replica| replica.state != ReplicaState::Removed).filter(counts)
    }

    /// Bytes that the volumes of those replicas hold, with their snapshots.
    pub fn needed_bytes(&self, pool: &Pool) -> u64 {
        let volumes =
            self.needed_on(pool).filter_map(|replica| self.state.volume_of_group(replica.group_id));
        volumes.filter_map(|volume| self.held_bytes(volume)).sum()
    }

    /// Bytes that volumes can still take.
    pub fn free_bytes(&self, pool: &Pool) -> u64 {
        self.live_pool(pool).map_or(pool.space.free_bytes(), |report| report.pool_free)
    }

    /// Bytes of a pool that only snapshots need; 0 if its node does not answer.
    pub fn snapshot_bytes(&self, pool: &Pool) -> u64 {
        let replicas = self.live_pool(pool).into_iter().flat_map(|report| &report.replicas);
        replicas.map(|replica| replica.history_bytes).sum()
    }

    /// Whether a pool's node answers, and its shard does not.
    pub fn is_silent(&self, pool: &Pool) -> bool {
        if pool.node == self.own && self.ended.contains_key(&pool.shard) {
            return true;
        }
        self.shard_report(pool.place()).is_none() && self.node_report(pool.node).is_some()
    }

    /// The live report for a pool. A shard's report describes its one serving pool.
    pub fn live_pool(&self, pool: &Pool) -> Option<&NodeReportV1> {
        let serving = self.state.pools_of(pool.node, pool.shard).filter(|other| !other.is_lost());
        let is_only = !pool.is_lost() && serving.count() == 1;
        self.shard_report(pool.place()).filter(|report| is_only && !report.is_stand_in)
    }

    /// Whether a pool's writes take long, and several times as long as the median of the pools that
    /// share a volume and its class.
    pub fn is_slow(&self, pool: &Pool) -> bool {
        let micros = |pool: &Pool| self.live_pool(pool)?.write_micros;
        let Some(own) = micros(pool).filter(|&micros| micros > SLOW_WRITE_MICROS) else {
            return false;
        };
        let partners = self.state.partners_of(pool.id);
        let alike = partners.filter(|partner| partner.disk.class == pool.disk.class);
        let mut theirs = Vec::from_iter(alike.filter_map(micros));
        theirs.sort_unstable();
        // Of two, the faster one counts: the other may be slow as well.
        let median = theirs.get(theirs.len().saturating_sub(1) / 2);
        median.is_some_and(|median| own > median.saturating_mul(SLOW_DISK_FACTOR))
    }
}
