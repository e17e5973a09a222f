//! Keeps each replica's count of used space current, using a small share of the shard's time.

use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::time::Duration;

use ballast_raft_store::replica::Replica;

use super::Space;

const ROUND: Duration = Duration::from_secs(1);

/// A real sleep, not a yield: only a sleep lets the runtime poll sockets and disk before the next
/// step.
const PAUSE_MIN: Duration = Duration::from_millis(1);

/// The fraction of its time that a shard spends counting its volumes' used space, disk waits
/// included. That covers thousands of MiB a second if the map is in memory, and a read or two on a
/// spinning disk.
const RECOUNT_TIME_ONE_IN: u32 = 50;

impl Space {
    /// `due` gives the replicas of a round.
    pub(crate) async fn run_usage(self: Rc<Self>, mut due: impl FnMut() -> Vec<Replica>) {
        // They stay due, because a replica may fall asleep long before it is counted.
        let mut unfinished = BTreeMap::new();
        loop {
            let env = &self.env;
            let begun = env.now();
            unfinished.extend(due().into_iter().map(|replica| (replica.id(), replica)));
            let mut waiting = VecDeque::from_iter(unfinished.values().cloned());
            while let Some(replica) = waiting.pop_front() {
                if !replica.needs_recount() {
                    continue;
                }
                let step = env.now();
                replica.recount().await;
                if replica.needs_recount() && step.since(begun) < ROUND {
                    waiting.push_back(replica);
                }
                let pause = env.now().since(step) * RECOUNT_TIME_ONE_IN;
                env.sleep(pause.clamp(PAUSE_MIN, ROUND)).await;
            }
            unfinished.retain(|_, replica| replica.needs_recount());
            env.sleep(ROUND.saturating_sub(env.now().since(begun))).await;
        }
    }
}
