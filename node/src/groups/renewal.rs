//! New marks for this node's pool while it runs (hazard F5).
//!
//! A pool whose contents went back in time is told by its marks (`ballast_cluster::lineage`). With marks
//! that changed at a start only, a copy made since the last start would pass for the pool itself. So
//! the pool offers a new one now and then, under a new counter, as if it had been started anew; what
//! of the past is older than that is refused. What is younger the leaders find, as long as one lives
//! that saw it acknowledged ([`crate::forgotten`]).

use std::rc::Rc;
use std::time::Duration;

use ballast_cluster::Reply;
use ballast_env::Env;
use ballast_env::knobs::Knob;

use super::Groups;
use super::standing::{booted, knows_this_start};
use crate::context::marks_of;

/// Time between two marks of a pool, at least. It costs an entry in the cluster group's log and eight
/// reads and writes of a block.
const INTERVAL_MIN: Duration = Duration::from_secs(60);

/// The same for each pool of the cluster: all together renew one a second at most.
const INTERVAL_PER_POOL: Duration = Duration::from_secs(1);

impl<E: Env> Groups<E> {
    pub(crate) async fn run_renewal(self: Rc<Self>) {
        loop {
            let env = &self.env;
            let pools = u32::try_from(self.cluster.state().pools().count()).unwrap_or(u32::MAX);
            let pause = INTERVAL_MIN.max(INTERVAL_PER_POOL.saturating_mul(pools));
            let pause = Duration::from_millis(env.knob(Knob::RenewalMs, pause.as_millis() as u64));
            // Spread, so that nodes that started together do not all come at once.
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

/// A mark that got no answer stays on offer, here and after a restart: the cluster may have it.
async fn renew<E: Env>(groups: &Rc<Groups<E>>) {
    let boot = match groups.pool.offer_mark().await {
        Ok(boot) => boot,
        // The node ends with its pool.
        Err(error) => return tracing::debug!(%error, "no new mark"),
    };
    // Greetings say so before the cluster knows it: none may look older than what is known.
    groups.links.renew_identity(boot, marks_of(&groups.pool));
    let answer = groups.cluster.propose(&booted(groups)).await;
    if !matches!(answer, Ok(Reply::Done)) {
        return tracing::debug!(?answer, "new mark not settled yet");
    }
    // A pool whose marks are ahead of the state beside it would be refused if only that state were left.
    if !knows_this_start(groups) {
        return tracing::debug!("new mark not settled: it is not heard of here yet");
    }
    if let Err(error) = groups.pool.settle_lineage().await {
        tracing::debug!(%error, "new mark not settled");
    }
}
