//! Shard 0's service to the other shards: it publishes the cluster's state and proposes for them.

use std::rc::Rc;
use std::sync::Arc;

use ballast_cluster::ClusterState;
use ballast_env::Env;
use tokio::sync::{mpsc, watch};

use super::ClusterGroup;
use crate::shards::Proposal;

impl ClusterGroup {
    /// Publishes each new state to the other shards, and proposes their commands. Returns when
    /// shard 0 stops serving, which takes the other shards out of the cluster too.
    pub(crate) async fn serve_other_shards(
        self: Rc<Self>,
        env: Env,
        mut stopping: watch::Receiver<bool>,
        publish: watch::Sender<Arc<ClusterState>>,
        mut proposals: mpsc::Receiver<Proposal>,
    ) {
        if publish.receiver_count() == 0 {
            return;
        }
        let publish = Rc::new(publish);
        publish.send_replace(Arc::new(self.state().clone()));
        let mut changes = self.changes();

        loop {
            let proposal = tokio::select! {
                biased;
                _ = stopping.wait_for(|&stop| stop) => return,
                going_on = changes.next() => match going_on {
                    true => None,
                    false => return,
                },
                Some(proposal) = proposals.recv() => Some(proposal),
            };
            publish_state(&self, &publish);
            if let Some(Proposal { command, reply }) = proposal {
                let (cluster, publish) = (self.clone(), Rc::downgrade(&publish));
                env.spawn(async move {
                    let proposed = cluster.propose(&command).await;
                    if let Some(publish) = publish.upgrade() {
                        publish_state(&cluster, &publish);
                    }
                    // The requesting shard may have timed out.
                    let _ = reply.send(proposed.ok());
                });
            }
        }
    }
}

fn publish_state(cluster: &ClusterGroup, publish: &watch::Sender<Arc<ClusterState>>) {
    let state = cluster.state();
    publish.send_if_modified(|published| {
        // Every change raises the revision.
        let changed = published.revision() != state.revision();
        if changed {
            *published = Arc::new(state.clone());
        }
        changed
    });
}
