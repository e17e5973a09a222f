//! Gets an administrator's request to the leader of a volume, wherever that is.

use std::time::Duration;

use ballast_block::{Epoch, GroupId, NodeShard, VolumeId};
use ballast_cluster::Volume;
use thiserror::Error;

use super::Groups;
use crate::peers::calls::{Call, Callee};
use crate::peers::connection::PeerError;
use crate::peers::leader_search::{Backoff, Candidates, LeaderSearch};
use crate::peers::redirect::Redirect;

/// Longest that an administrator waits for a volume's group to commit leases or content: an
/// election plus a margin.
const SEARCH_MAX: Duration = Duration::from_secs(10);

/// Longest wait for one answer of one node.
pub(super) const ATTEMPT_MAX: Duration = Duration::from_secs(2);

/// Why a volume's group did not commit a change of leases, size or content.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum LeaseError {
    /// There is no such volume.
    #[error("there is no volume {0}: see the list of volumes")]
    VolumeUnknown(VolumeId),
    /// No leader replied in time. The cluster group's decision stands, and a retry completes it.
    #[error("volume {0:?} has no quorum of replicas: check its nodes, then ask again")]
    NoQuorum(String),
    /// The caller tried to set a volume's content under a lease that does not allow writing.
    #[error(
        "lease {} of volume {volume:?} is not in force, or only reads: its statement about the content is ignored", .epoch.get()
    )]
    NotLeased {
        /// The volume's name.
        volume: String,
        /// The lease.
        epoch: Epoch,
    },
}

/// Tries `ask` on one shard after another until the volume's leader has answered.
pub(super) async fn at_leader<T>(
    groups: &Groups,
    volume: &Volume,
    ask: impl AsyncFn(NodeShard) -> Result<T, Redirect>,
) -> Result<T, LeaseError> {
    let end = groups.env.now().after(SEARCH_MAX);
    let (search, mut backoff) = (LeaderSearch::new(volume.shard), Backoff::new());
    loop {
        if let Some(target) = search.next(|| groups.leader_candidates(volume.group_id)) {
            match ask(target).await {
                Ok(reply) => return Ok(reply),
                Err(redirect) => _ = search.failed(target, redirect),
            }
        }
        if groups.env.now() >= end || *groups.stopping.borrow() {
            break;
        }
        groups.env.sleep(backoff.pause()).await;
    }
    Err(LeaseError::NoQuorum(volume.name.clone()))
}

/// One attempt on another shard.
pub(super) async fn call<C: Call>(
    groups: &Groups,
    target: NodeShard,
    group_id: GroupId,
    ask: &C,
) -> Result<C::Reply, PeerError> {
    groups.links.ask(Callee::group(target, group_id), ask, ATTEMPT_MAX).await
}

impl Groups {
    /// Where a volume's leader may be.
    pub(crate) fn leader_candidates(&self, group_id: GroupId) -> Candidates {
        let believed = self.group(group_id).and_then(|group| group.leader_place());
        Candidates { believed, members: self.recorded_places(group_id) }
    }
}
