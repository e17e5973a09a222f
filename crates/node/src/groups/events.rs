//! Records what a crash has done to this shard's pool among the cluster's events. The cluster group
//! often has no quorum at that time, so each event is proposed until it is stored.

use std::fmt::Write;
use std::time::Duration;

use ballast_cluster::notices::{Event, Notice};
use ballast_cluster::{Command, Reply};
use ballast_raft_store::pool::RecoveryReport;

use super::Groups;
use crate::context::until_stopped;

const RETRY_PAUSE: Duration = Duration::from_secs(1);

impl Groups {
    /// Records the event in the background, unless the shard stops first.
    pub(super) fn record_event(&self, text: String) {
        let Some(own) = self.config.own() else { return };
        let text = format!("pool {} of {} {text}", self.pool.id(), own.name);
        let event = Event { at_ms: self.env.wall_ms(), by: own.name.clone(), text };
        let command = Command::Notice(Notice::Record(event));
        let (env, cluster) = (self.env.clone(), self.cluster.clone());
        let stopping = self.stopping.clone();
        self.env.spawn(async move {
            let stored = async {
                while cluster.propose(&command).await != Ok(Reply::Done) {
                    env.sleep(RETRY_PAUSE).await;
                }
            };
            until_stopped(&stopping, stored).await;
        });
    }

    /// Records where the pool's log has ended, if the last process did not stop in order.
    pub(crate) fn record_crash(&self, found: &RecoveryReport) {
        let has_served = self.pool.lineage().settled_boot > 0;
        if !has_served || found.replayed_records == 0 && !found.torn_tail {
            return;
        }
        let mut text =
            format!("has started after a crash: its log ends at batch {}", found.last_batch);
        let _ = match found.dropped_at {
            Some(at) => {
                write!(text, ", and the unfinished or damaged write at byte {at} was dropped")
            }
            None => write!(text, ", and nothing was dropped"),
        };
        if found.in_doubt > 0 {
            let _ = write!(text, "; replicas that ask their peers about it: {}", found.in_doubt);
        }
        self.record_event(text);
    }
}
