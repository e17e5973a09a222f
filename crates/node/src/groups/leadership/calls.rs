//! Gets a request to the leader of a volume, wherever that is.

use std::time::Duration;

use ballast_block::{Epoch, GroupId, NodeShard, VolumeId};
use ballast_cluster::Volume;
use ballast_volume::volume_group::VolumeGroup;
use thiserror::Error;

use crate::groups::Groups;
use crate::peers::calls::{Call, Callee};
use crate::peers::leader_search::{Backoff, Candidates, LeaderSearch};
use crate::peers::redirect::Redirect;

/// Longest that an administrator waits for a volume's group to commit leases or content: an
/// election plus a margin.
const SEARCH_MAX: Duration = Duration::from_secs(10);

/// Longest wait for one answer of one node.
pub(in crate::groups) const ATTEMPT_MAX: Duration = Duration::from_secs(2);

/// Why a volume's group did not commit a change of leases, size or content.
#[derive(Clone, Debug, Error, PartialEq, Eq, ballast_cluster::Coded)]
#[code(FailedPrecondition)]
pub enum LeaseError {
    #[code(NotFound)]
    #[error("there is no volume \"{0}\": see `ballastctl volume list`")]
    VolumeNotFound(VolumeId),
    /// No leader replied in time. The cluster group's decision stands, and a retry completes it.
    #[error("volume {0:?} has no quorum of replicas. Check the volume's nodes, then retry")]
    #[code(Unavailable)]
    VolumeHasNoQuorum(String),
    #[error(
        "lease {} of volume {volume:?} is not in force, so the host's report of the volume's \
         content is ignored. `ballastctl lease list` shows the current leases",
        .epoch.get()
    )]
    NotLeased { volume: String, epoch: Epoch },
    #[error(
        "lease {} of volume {volume:?} is read-only, so the host's report of the volume's content \
         is ignored. Attach the volume for writing",
        .epoch.get()
    )]
    LeaseReadOnly { volume: String, epoch: Epoch },
}

/// A call that only a volume's leader answers. Its reply's fields begin at 3
/// ([`encode_reply`](crate::peers::redirect::encode_reply)).
pub(crate) trait LeaderCall: Call + Clone {
    async fn answer(self, groups: &Groups, member: &VolumeGroup) -> Result<Self::Reply, Redirect>;
}

impl Groups {
    /// Finds the volume's leader, and returns its reply.
    pub(in crate::groups) async fn ask_leader<C: LeaderCall>(
        &self,
        volume: &Volume,
        call: C,
    ) -> Result<C::Reply, LeaseError> {
        self.at_leader(volume, async |target| {
            self.ask_at(target, volume.part.group_id, &call, ATTEMPT_MAX).await
        })
        .await
    }

    /// Tries `attempt` on one shard after another until the volume's leader has answered.
    pub(in crate::groups) async fn at_leader<T>(
        &self,
        volume: &Volume,
        attempt: impl AsyncFn(NodeShard) -> Result<T, Redirect>,
    ) -> Result<T, LeaseError> {
        let end = self.env.now().after(SEARCH_MAX);
        let (search, mut backoff) = (LeaderSearch::new(volume.part.shard), Backoff::new());
        loop {
            if let Some(target) = search.next(|| self.leader_candidates(volume.part.group_id)) {
                match attempt(target).await {
                    Ok(reply) => return Ok(reply),
                    Err(redirect) => _ = search.failed(target, redirect),
                }
            }
            if self.env.now() >= end || *self.stopping.borrow() {
                return Err(LeaseError::VolumeHasNoQuorum(volume.name.clone()));
            }
            self.env.sleep(backoff.pause()).await;
        }
    }

    /// One attempt, on this shard or another. Only another shard has the time `limit`.
    pub(crate) async fn ask_at<C: LeaderCall>(
        &self,
        target: NodeShard,
        group_id: GroupId,
        call: &C,
        limit: Duration,
    ) -> Result<C::Reply, Redirect> {
        if target == self.place() {
            return self.answer_as_leader(group_id, call.clone()).await;
        }
        self.links.ask_as_leader(Callee::group(target, group_id), call, limit).await
    }

    pub(crate) async fn answer_as_leader<C: LeaderCall>(
        &self,
        group_id: GroupId,
        call: C,
    ) -> Result<C::Reply, Redirect> {
        call.answer(self, &self.volume_group(group_id).ok_or(Redirect::Unavailable)?).await
    }

    pub(in crate::groups) fn known_volume(&self, volume: VolumeId) -> Result<Volume, LeaseError> {
        self.cluster.state().volume(volume).cloned().ok_or(LeaseError::VolumeNotFound(volume))
    }

    pub(crate) fn leader_candidates(&self, group_id: GroupId) -> Candidates {
        let believed = self.group(group_id).and_then(|group| group.leader_place());
        Candidates { believed, members: self.recorded_places(group_id) }
    }
}
