//! Tells the cluster the class of this shard's disk, its limit of replicas, and when it is slow or
//! failing, or can't create a replica.

use std::rc::Rc;
use std::time::Duration;

use ballast_block::Feature;
use ballast_cluster::Pool;
use ballast_cluster::limits::SLOW_WRITE_MICROS;
use ballast_cluster::pools::{Condition, DiskChange, PoolCommand};

use super::Upkeep;
use crate::groups::Cover;

const ROUND: Duration = Duration::from_secs(1);

/// Rounds between two comparisons with the partners. Each asks all nodes for a short report.
const COMPARISON_ROUNDS: u64 = 5;

/// Segments with failed reads within a day that mark a disk as failing. One or two may be a single
/// bad spot.
const FAILING_SEGMENTS_MIN: usize = 3;

/// How long a disk counts as slow after it last was, in seconds. Without its leaders it may look
/// better than it is.
const SLOW_DISK_SECONDS: u64 = 3600;

impl Upkeep {
    pub(crate) async fn run_disk(self: Rc<Self>) {
        // A restart proves nothing about the disk, so it counts as the last time that it was slow.
        let mut slow_at = self.env.now();
        for round in 0..u64::MAX {
            self.env.sleep(ROUND).await;
            self.groups.place_elsewhere().await;
            let Some(pool) = self.own_pool() else { continue };
            let is_slow = self.pool.is_stalled()
                || round.is_multiple_of(COMPARISON_ROUNDS) && self.is_slow(&pool).await;
            if is_slow {
                slow_at = self.env.now();
            }
            let is_failing = self.pool.symptoms().unreadable_segments >= FAILING_SEGMENTS_MIN;
            let has_recovered = self.env.now().since(slow_at).as_secs() >= SLOW_DISK_SECONDS;
            let found = match pool.disk.condition {
                Condition::Failing => {
                    // If an administrator keeps the disk, only new errors count against it.
                    self.pool.forget_read_errors();
                    None
                }
                _ if is_failing => Some(Condition::Failing),
                Condition::Sound => is_slow.then_some(Condition::Slow),
                Condition::Slow => has_recovered.then_some(Condition::Sound),
            };
            let class = self.admin.disk().class.filter(|&class| pool.disk.class != Some(class));
            let change = class.map(DiskChange::Class).or(found.map(DiskChange::Condition));
            if let Some(change) = change.or(self.new_replica_limit(&pool)) {
                self.cluster.try_propose(PoolCommand::Disk(pool.id, change)).await;
            }
        }
    }

    /// A pool's limit rises when the pool grows. It is lower by the replicas that the cluster does
    /// not count: the cluster group's member, predecessors and strays. Predecessors come and go, so
    /// those matter only once half the slots are taken.
    fn new_replica_limit(&self, pool: &Pool) -> Option<DiskChange> {
        let (state, own) = (self.cluster.state(), self.pool.replicas());
        let mut most = self.pool.budget().replicas;
        if own.len() * 2 >= most {
            let uncounted =
                own.iter().filter(|replica| state.replica(replica.id()).is_none()).count();
            most = most.saturating_sub(uncounted);
        }
        (state.level().has(Feature::ReplicaLimits) && most != pool.disk.replicas_max())
            .then_some(DiskChange::ReplicasMax(most as u32))
    }

    /// The cluster's record of this shard's pool, once the cluster has accepted it.
    fn own_pool(&self) -> Option<Pool> {
        self.cluster.state().pool(self.pool.id()).copied().filter(|_| self.admin.is_ready())
    }

    async fn is_slow(&self, pool: &Pool) -> bool {
        let may_be =
            self.pool.symptoms().write_time > Some(Duration::from_micros(SLOW_WRITE_MICROS));
        may_be && self.admin.observe(Cover::NODE).await.is_slow(pool)
    }
}
