//! The cluster group for the shards other than 0: shard 0 publishes the state, and proposes their
//! commands.
//!
//! The copy may lag behind the leader, like any member's state, and is never ahead of shard 0's.
//! Once shard 0 stops, the copy no longer changes and all commands fail.

use std::cell::{Ref, RefCell};
use std::rc::Rc;
use std::sync::Arc;

use ballast_cluster::{ClusterState, Command, Reply};
use ballast_env::Env;
use ballast_env::clock::timeout;
use tokio::sync::{mpsc, oneshot, watch};

use super::ClusterGroup;
use super::member::{PROPOSE_MAX, ProposeClusterError};
use crate::config::NodeConfig;
use crate::context::ShardContext;
use crate::shards::Proposal;

pub struct ClusterCopy {
    env: Env,
    pub(super) config: Rc<NodeConfig>,
    held: RefCell<Held>,
    proposals: mpsc::Sender<Proposal>,
}

struct Held {
    published: watch::Receiver<Arc<ClusterState>>,
    state: Arc<ClusterState>,
}

impl ClusterCopy {
    /// Waits until shard 0 has published the state from its pool; `None` if shard 0 stops first.
    pub(crate) async fn open(
        context: &ShardContext,
        mut published: watch::Receiver<Arc<ClusterState>>,
        proposals: mpsc::Sender<Proposal>,
    ) -> Option<Self> {
        published.changed().await.ok()?;
        let state = published.borrow_and_update().clone();
        let (env, config) = (context.env.clone(), context.config.clone());
        Some(Self { env, config, held: RefCell::new(Held { published, state }), proposals })
    }

    /// The newest state that was published.
    pub(crate) fn state(&self) -> Ref<'_, ClusterState> {
        // While another caller still borrows the state, keep that version.
        if let Ok(mut held) = self.held.try_borrow_mut()
            && held.published.has_changed().unwrap_or(false)
        {
            let newest = held.published.borrow_and_update().clone();
            held.state = newest;
        }
        Ref::map(self.held.borrow(), |held| &*held.state)
    }

    /// A channel that signals each new state, and closes when shard 0 stops.
    pub(crate) fn published(&self) -> watch::Receiver<Arc<ClusterState>> {
        self.held.borrow().published.clone()
    }

    /// Gets `command` applied, and waits until its effect is in [`ClusterCopy::state`].
    pub(crate) async fn propose(&self, command: &Command) -> Result<Reply, ProposeClusterError> {
        let (reply, answer) = oneshot::channel();
        let proposal = Proposal { command: command.clone(), reply };
        let asked = async {
            self.proposals.send(proposal).await.ok()?;
            answer.await.ok()?
        };
        // Allows for queueing on shard 0. The caller retries.
        timeout(&self.env, PROPOSE_MAX * 2, asked)
            .await
            .flatten()
            .ok_or(ProposeClusterError::NoQuorum)
    }
}

impl ClusterGroup {
    /// Publishes each new state to the other shards, and proposes their commands. Returns when
    /// shard 0 stops serving, which takes the other shards out of the cluster too.
    pub(crate) async fn serve_other_shards(
        self: Rc<Self>,
        context: &ShardContext,
        publish: watch::Sender<Arc<ClusterState>>,
        mut proposals: mpsc::Receiver<Proposal>,
    ) {
        if publish.receiver_count() == 0 {
            return;
        }
        let publish = Rc::new(publish);
        publish.send_replace(Arc::new(self.state().clone()));
        let (mut stopping, mut changes) = (context.stopping.subscribe(), self.changes());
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
                context.env.spawn(async move {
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
