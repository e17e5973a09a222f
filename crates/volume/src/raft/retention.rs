//! Bounds the log that is kept for lagging followers, in bytes (hazard **unbounded-log**).
//!
//! openraft counts entries, so its own snapshots and purges are off. A log over the bound is purged
//! as far as the pool's last durable checkpoint covers it. Entries in flight to a follower delay
//! the purge, so the network is notified and abandons requests to an unresponsive follower, and a
//! request that waits for its retry is sent at once.

use std::time::Duration;

use ballast_env::clock::timeout;
use ballast_raft_store::types::{LogId, TypeConfig};
use openraft::RaftMetrics;
use openraft::async_runtime::WatchReceiver;

use super::Group;

/// How long a purge waits for openraft before it is tried again.
const SNAPSHOT_WAIT_MAX: Duration = Duration::from_secs(5);

impl Group {
    /// Purges the log down to about `keep` bytes, if it holds more. Returns whether it did. `all`
    /// is what the replicas of the pool retain together.
    pub async fn trim_log(&self, keep: u64, all: u64) -> bool {
        // A purge may be due below the bound too: the pool may be short of space, or the entries
        // old (hazard **segment-reuse**).
        match self.replica().purge_target_among(keep, all) {
            Some(target) => self.purge_log(target).await,
            None => false,
        }
    }

    /// Purges the log up to `target`, which must be applied and covered by the pool's last durable
    /// checkpoint. A follower that lacks purged entries is resynced. Returns whether the purge was
    /// triggered.
    pub async fn purge_log(&self, target: LogId) -> bool {
        let raft = self.raft();
        let mut metrics = raft.metrics();
        let is_covered = |metrics: &RaftMetrics<TypeConfig>| {
            metrics.snapshot.is_some_and(|id| id.index >= target.index)
        };
        let known = is_covered(&metrics.borrow_watched());
        if !known && raft.trigger().snapshot().await.is_err() {
            return false;
        }
        let covered = async {
            while !is_covered(&metrics.borrow_watched()) {
                metrics.changed().await.ok()?;
            }
            Some(())
        };
        if timeout(self.env(), SNAPSHOT_WAIT_MAX, covered).await.flatten().is_none() {
            return false;
        }
        self.inner.acks.want_gone(target.index);
        // Entries for an unreachable follower count as in flight until their retry has failed. That
        // may be the second retry from now, and each waits up to a second.
        raft.trigger().purge_log(target.index).await.is_ok()
            && raft.trigger().reset_backoff([]).await.is_ok()
    }
}
