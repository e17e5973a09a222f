//! Renews the marks of this node's pool while it runs (hazard **amnesia**).
//!
//! Marks reveal a pool that was rolled back (`ballast_cluster::lineage`). If they changed only at a
//! start, a copy taken since then would pass for the pool itself. So the pool periodically offers a
//! new mark under a new boot counter, as if it had restarted, and the cluster refuses any older
//! copy. Leaders detect a shorter rollback, as long as one that saw the lost entries acknowledged
//! still runs (`crates/node/src/groups/forgotten.rs`).

use std::rc::Rc;
use std::time::Duration;

use ballast_cluster::Reply;
use ballast_env::knobs::Knob;

use super::Groups;
use super::standing::{booted, knows_this_start};
use crate::context::marks_of;

/// Minimum interval between two marks of a pool. A mark costs an entry in the cluster group's log
/// and eight block reads and writes.
const INTERVAL_MIN: Duration = Duration::from_mins(1);

/// The interval grows by this much per pool, so that the whole cluster renews at most one mark a
/// second.
const INTERVAL_PER_POOL: Duration = Duration::from_secs(1);

impl Groups {
    pub(crate) async fn run_renewal(self: Rc<Self>) {
        loop {
            let env = &self.env;
            let pools = u32::try_from(self.cluster.state().pools().count()).unwrap_or(u32::MAX);
            let pause = INTERVAL_MIN.max(INTERVAL_PER_POOL.saturating_mul(pools));
            let pause = Duration::from_millis(env.knob(Knob::RenewalMs, pause.as_millis() as u64));
            // Jitter, so that nodes that started together do not renew together.
            env.sleep(pause.mul_f64(0.75 + (env.random_u64() % 1000) as f64 / 2000.0)).await;
            if self.refusal().is_some() {
                return;
            }
            if self.is_accepted() {
                renew(&self).await;
            }
        }
    }
}

/// Offers a new mark and settles it. An unconfirmed mark stays on offer, even across a restart,
/// because the cluster may have recorded it.
async fn renew(groups: &Rc<Groups>) {
    let boot = match groups.pool.offer_mark().await {
        Ok(boot) => boot,
        // The pool has failed, so the node is about to exit.
        Err(error) => return tracing::debug!(%error, "no new mark"),
    };
    // Update the handshake first, so that it never looks older than the cluster's record.
    groups.links.renew_identity(boot, marks_of(&groups.pool));
    let answer = groups.cluster.propose(&booted(groups)).await;
    if !matches!(answer, Ok(Reply::Done)) {
        return tracing::debug!(?answer, "new mark not settled yet");
    }
    // If the pool's marks were ahead of this node's cluster state, a recovery from that state would
    // refuse the pool.
    if !knows_this_start(groups) {
        return tracing::debug!("new mark not settled: it is not heard of here yet");
    }
    if let Err(error) = groups.pool.settle_lineage().await {
        tracing::debug!(%error, "new mark not settled");
    }
}
