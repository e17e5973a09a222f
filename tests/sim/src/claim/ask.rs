//! Admin API calls of a claim's hosts and administrator. Each goes to a random node with a timeout;
//! the node keeps executing it after the caller times out.

use std::time::Duration;

use ballast_block::{Epoch, ShardId, VolumeId};
use ballast_cluster::Code;
use ballast_cluster::Error;
use ballast_cluster::LeaseOwner;
use ballast_cluster::{LeaseMode, ReplicaState, Volume, VolumePhase};
use ballast_control::Node;
use ballast_env::clock::Clock;
use ballast_node::content::Content;
use ballast_node::groups::ContentReply;

use super::{Claim, Instance, PATIENCE_MS};
use crate::admin::lease_request;
use crate::env::SimEnv;
use crate::rng::Rng;

/// The caller and its timeout.
pub(super) struct Asking<'a> {
    pub(super) env: &'a SimEnv,
    pub(super) rng: &'a Rng,
    pub(super) patience_ms: u64,
}

impl Asking<'_> {
    async fn wait<T>(&self, answer: impl Future<Output = Option<T>>) -> Option<T> {
        tokio::select! {
            biased;
            answer = answer => answer,
            () = self.env.sleep(Duration::from_millis(self.patience_ms)) => None,
        }
    }
}

impl Claim {
    /// Calls shard 0 of a random node.
    async fn ask<T: 'static, F: Future<Output = T> + 'static>(
        &self,
        asking: &Asking<'_>,
        call: impl FnOnce(Node) -> F,
    ) -> Option<T> {
        let through = self.ballast.any_node(asking.rng);
        asking.wait(self.ballast.call(&self.world, through, ShardId(0), call)).await
    }

    /// Calls the volume's shard on a random node. Returns `None` if that node does not know the
    /// volume.
    async fn ask_about<T: 'static, F: Future<Output = T> + 'static>(
        &self,
        asking: &Asking<'_>,
        volume: VolumeId,
        call: impl FnOnce(Node, Volume) -> F,
    ) -> Option<T> {
        let through = self.ballast.any_node(asking.rng);
        let known = self.ballast.known_to(through, volume)?;
        let shard = known.part.shard;
        let call = |node: Node| call(node, known);
        asking.wait(self.ballast.call(&self.world, through, shard, call)).await
    }

    /// Creates the claim's volume unless it exists. A volume of the wrong size comes from a delayed
    /// request sent before the last deletion; it is unused, so this deletes it. So is one that has
    /// lost its majority before it became ready.
    pub(super) async fn create(&self, env: &SimEnv, bytes: u64) -> Option<VolumeId> {
        let asking = Asking { env, rng: &self.rng, patience_ms: PATIENCE_MS };
        let (name, replicas) = (self.name(), self.ballast.volumes()[0].replicas);
        let sizes = self.ballast.sizes();
        let created = self.ask(&asking, move |node| async move {
            let error = match sizes.create_volume(&node, &name, bytes, replicas).await {
                Ok(volume) => return Some(volume.id),
                Err(error) => error,
            };
            let other = node.control().find_volume(&name).ok()?;
            let differs = error.code == Code::AlreadyExists && other.size_bytes != bytes;
            // The note `creation-waits` tells an administrator to start over.
            let is_stranded = {
                let state = node.admin().cluster_state();
                let lost = state
                    .replicas_of(other.part.group_id)
                    .filter(|it| it.state == ReplicaState::Lost);
                other.phase == VolumePhase::Creating
                    && lost.count() * 2 >= other.part.replicas.len()
            };
            if differs || is_stranded {
                // If this fails, the next attempt to create retries it.
                let _ = node.control().delete_volume(&other.id.to_string()).await;
            }
            None
        });
        created.await.flatten()
    }

    /// Releases the volume's leases by force and deletes it. Returns whether it is certainly gone.
    pub(super) async fn delete(&self, env: &SimEnv, volume: VolumeId) -> bool {
        let asking = Asking { env, rng: &self.rng, patience_ms: PATIENCE_MS };
        let released = self.ask_about(&asking, volume, |node, volume| async move {
            for lease in &volume.leases {
                // A leased volume can't be deleted.
                let _ = node
                    .control()
                    .release_lease(&volume, &lease.host, Some(lease.epoch), None)
                    .await;
            }
        });
        released.await;
        let deleted = self.ask(&asking, move |node| async move {
            node.control().delete_volume(&volume.to_string()).await
        });
        matches!(deleted.await, Some(Ok(_)))
    }

    /// Takes the lease, by force or not, and returns its epoch once it is in force.
    pub(super) async fn take_lease(
        &self,
        asking: &Asking<'_>,
        instance: &Instance,
        host: &str,
        force: bool,
    ) -> Option<Epoch> {
        let ask = lease_request(host, LeaseMode::SingleNodeWriter, force);
        let taken = self.ask_about(asking, instance.id, |node, volume| async move {
            node.control().acquire_lease(volume.id, LeaseOwner::Nobody, &ask).await
        });
        taken.await?.ok().map(|(_, lease)| lease.epoch)
    }

    /// Releases the lease with that epoch, on a best-effort basis.
    pub(super) async fn release(
        &self,
        asking: &Asking<'_>,
        instance: &Instance,
        host: &str,
        epoch: Epoch,
    ) {
        let host = host.to_owned();
        let released = self.ask_about(asking, instance.id, |node, volume| async move {
            let _ = node.control().release_lease(&volume, &host, Some(epoch), None).await;
        });
        released.await;
    }

    /// Sets the volume's content state, under a lease or without one (`None`).
    pub(super) async fn set_content(
        &self,
        asking: &Asking<'_>,
        instance: &Instance,
        content: Content,
        epoch: Option<Epoch>,
    ) -> Option<Result<ContentReply, Error>> {
        let said = self.ask_about(asking, instance.id, |node, volume| async move {
            node.control().set_volume_content(&volume, Some(content), epoch).await
        });
        said.await
    }
}
