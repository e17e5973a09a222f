//! Administrative lease requests. The cluster group decides each one; the volume's group then
//! commits the decision to its own log and fences by it.
//!
//! The `cluster` crate decides who gets a lease, and the `volume` crate what a lease permits. Call
//! these functions on the volume's shard.

use std::time::Duration;

use ballast_block::{Epoch, VolumeId};
use ballast_cluster::leases::LeaseCommand;
use ballast_cluster::{AcquireLease, Command, Lease, LeaseMode, LeaseOwner, Volume, VolumePhase};
use ballast_env::planted::PlantedBug;
use ballast_volume::state::content::{Author, Content};

use super::Admin;
use super::error::AdminError;
use crate::groups::ContentReply;

/// Longest wait until this node knows what the cluster group has decided.
const HEARD_MAX: Duration = Duration::from_secs(3);
const POLL: Duration = Duration::from_millis(5);

/// Longest wait for the volume's group to commit the end of a lease. Timing out is safe: the group
/// can install a later lease only together with the end of this one.
const RELEASED_MAX: Duration = Duration::from_secs(3);

/// A request for a lease.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaseAsk {
    /// The host that will use the volume.
    pub host: String,
    /// Whether and how other hosts may share the volume.
    pub mode: LeaseMode,
    /// Whether its writes are to be refused.
    pub read_only: bool,
    /// If set, revokes conflicting leases, with this text as the reason.
    pub by_force: Option<String>,
    /// The lease revision that the caller last saw. The request fails if other hosts have changed
    /// the leases since. `None` skips the check.
    pub seen_revision: Option<u64>,
}

impl Admin {
    /// Like [`Admin::acquire_lease_of`], but finds the volume by name or id.
    ///
    /// # Errors
    /// The same as that function.
    pub async fn acquire_lease(
        &self,
        name_or_id: &str,
        ask: LeaseAsk,
    ) -> Result<(Volume, Lease), AdminError> {
        self.acquire_lease_of(self.find_volume(name_or_id)?.id, ask).await
    }

    /// Grants a host a lease. Once this returns, no replica applies a write under a lease that the
    /// new one displaced.
    ///
    /// # Errors
    /// [`AdminError`]; [`AdminError::NotHeard`] and [`AdminError::NotTaken`] if the lease is
    /// granted but not yet in force, [`AdminError::LeaseGone`] if another host has taken it since.
    pub async fn acquire_lease_of(
        &self,
        volume: VolumeId,
        ask: LeaseAsk,
    ) -> Result<(Volume, Lease), AdminError> {
        self.acquire_lease_for(LeaseOwner::Nobody, volume, ask).await
    }

    /// Like [`Admin::acquire_lease_of`], for a lease that may be an administrator's own.
    ///
    /// # Errors
    /// The same as that function.
    pub async fn acquire_lease_for(
        &self,
        owner: LeaseOwner,
        volume: VolumeId,
        ask: LeaseAsk,
    ) -> Result<(Volume, Lease), AdminError> {
        let owner = owner.at(self.cluster_state().level());
        let is_free =
            || self.cluster_state().volume(volume).is_some_and(|volume| volume.leases.is_empty());
        match self.grant_lease(owner.clone(), volume, ask.clone()).await {
            // The leader of a volume that was just recovered has ended this lease with the others.
            Err(AdminError::LeaseGone { .. }) if ask.seen_revision.is_none() && is_free() => {
                self.grant_lease(owner, volume, ask).await
            }
            granted => granted,
        }
    }

    async fn grant_lease(
        &self,
        owner: LeaseOwner,
        volume: VolumeId,
        ask: LeaseAsk,
    ) -> Result<(Volume, Lease), AdminError> {
        let LeaseAsk { host, mode, read_only, by_force, seen_revision } = ask;
        let command = Command::Lease(LeaseCommand::Acquire(AcquireLease {
            volume,
            host: host.clone(),
            mode,
            read_only,
            force: by_force.is_some(),
            reason: by_force.unwrap_or_default(),
            at_ms: self.env.wall_ms(),
            unique_epoch: !self.env.is_planted(PlantedBug::EpochsAnew),
            seen_revision,
            owner,
        }));
        let volume = self.propose_about_volume(&command).await?;
        let lease = volume.lease(&host).cloned();
        let lease = lease.ok_or_else(|| AdminError::NotHeard(volume.name.clone()))?;
        // Another host may force the lease away while it is being installed. The volume's group
        // reports that even if this node's cluster state does not show it yet.
        let in_force = self.take_over_under(&volume, Some(lease.epoch)).await?;
        let known = self.cluster_state().volume(volume.id).cloned();
        if in_force && known.is_some_and(|volume| volume.lease_of_epoch(lease.epoch).is_some()) {
            Ok((volume, lease))
        } else {
            Err(AdminError::LeaseGone { volume: volume.name, host })
        }
    }

    /// Like [`Admin::release_lease_of`], but finds the volume by name or id.
    ///
    /// # Errors
    /// The same as that function.
    pub async fn release_lease(
        &self,
        name_or_id: &str,
        host: &str,
        epoch: Option<Epoch>,
        seen_revision: Option<u64>,
    ) -> Result<bool, AdminError> {
        self.release_lease_of(&self.find_volume(name_or_id)?, host, epoch, seen_revision).await
    }

    /// Ends a host's lease; with `epoch`, only if the lease has that epoch. With `seen_revision`,
    /// only if that is the current lease revision; delayed requests based on it are then refused.
    /// Returns whether it ended a lease listed in `before`, the caller's copy of the volume.
    ///
    /// # Errors
    /// [`AdminError`]. It is no error if the volume's group does not commit the release in time.
    pub async fn release_lease_of(
        &self,
        before: &Volume,
        host: &str,
        epoch: Option<Epoch>,
        seen_revision: Option<u64>,
    ) -> Result<bool, AdminError> {
        let held = before.lease(host).map(|lease| lease.epoch);
        let (id, name) = (before.id, host.to_owned());
        let command =
            Command::Lease(LeaseCommand::Release { volume: id, host: name, epoch, seen_revision });
        let volume = self.propose_about_volume(&command).await?;
        if volume.phase == VolumePhase::Ready {
            let taken_over = tokio::select! {
                biased;
                taken_over = self.take_over(&volume) => taken_over,
                () = self.env.sleep(RELEASED_MAX) => Ok(()),
            };
            if let Err(error) = taken_over {
                tracing::info!(volume = volume.name, host, %error, "the lease has ended, but the volume's group has not committed that yet");
            }
        }
        Ok(held.is_some_and(|held| volume.lease_of_epoch(held).is_none()))
    }

    /// Sets a volume's [`Content`], or only reads it if `content` is `None`. Acts under the lease
    /// `epoch`, or as an administrator if that is `None`.
    ///
    /// # Errors
    /// [`AdminError`], wrapping [`LeaseError::NotLeased`](crate::groups::LeaseError::NotLeased) if
    /// the lease is not in force when the entry is applied.
    pub async fn set_volume_content(
        &self,
        volume: &Volume,
        content: Option<Content>,
        epoch: Option<Epoch>,
    ) -> Result<ContentReply, AdminError> {
        self.hear_of(volume).await?;
        Ok(self.groups.set_content(volume.id, content, Author::under(epoch)).await?)
    }

    /// Makes the volume's group commit the leases and size that the cluster group decided.
    pub(crate) async fn take_over(&self, volume: &Volume) -> Result<(), AdminError> {
        self.take_over_under(volume, None).await.map(drop)
    }

    /// Like `take_over`, and returns whether the lease `epoch` is in force in the volume's group.
    async fn take_over_under(
        &self,
        volume: &Volume,
        epoch: Option<Epoch>,
    ) -> Result<bool, AdminError> {
        self.hear_of(volume).await?;
        Ok(!self.groups.commit_leases(volume.id, epoch).await?.lease_ended)
    }

    /// Waits until this shard's cluster state has the size and leases of `volume`. The caller may
    /// have learned them from a shard or node that is further ahead.
    async fn hear_of(&self, volume: &Volume) -> Result<(), AdminError> {
        let env = &self.env;
        let end = env.now().after(HEARD_MAX);
        let is_heard = |known: &Volume| {
            known.lease_revision >= volume.lease_revision && known.size_bytes >= volume.size_bytes
        };
        loop {
            if self.cluster_state().volume(volume.id).is_some_and(is_heard) {
                return Ok(());
            }
            if env.now() >= end {
                return Err(AdminError::NotHeard(volume.name.clone()));
            }
            env.sleep(POLL).await;
        }
    }
}
