//! Creates, finds, leases and deletes snapshots, and clones them and volumes.
//!
//! The `cluster` crate decides each request, and the volume's leader carries it out
//! (`crates/node/src/groups/snapshots/mod.rs`). These functions only wait for the result in the
//! cluster's state, so they work on any shard unless they say otherwise. On the volume's shard they
//! also call its leader, which hands over sooner if it is cut off from the cluster group.

use std::collections::BTreeMap;
use std::time::Duration;

use ballast_block::{Epoch, SnapshotId, VolumeId};
use ballast_cluster::backups::Id;
use ballast_cluster::leases::LeaseCommand;
use ballast_cluster::snapshots::{SnapshotCommand, SnapshotError};
use ballast_cluster::{
    CloneVolume, ClusterState, Code, Command, CreateSnapshot, Reply, Snapshot, SnapshotLease,
    SnapshotPhase, Source, Volume, keys, requests,
};

use super::Admin;
use super::error::AdminError;
use super::volumes::Placing;

/// Longest wait for a volume's group to delete a snapshot. Timing out is safe: the request
/// stays in the cluster's state.
pub(super) const DELETE_MAX: Duration = Duration::from_secs(3);

/// How long after its arrival a request for a lease may be made again with a newer view of the
/// state. Later its caller may have given up, and released the lease.
const ASK_AGAIN_MAX: Duration = Duration::from_secs(1);

/// What a clone is to be a copy of, by name or id.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CloneSource {
    Snapshot(String),
    /// A volume, at a moment between the request and its answer.
    Volume(String),
}

/// A request for a clone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CloneAsk {
    /// The new volume's name.
    pub name: String,
    /// What it is a copy of.
    pub source: CloneSource,
    /// Its size in bytes, at least the source's; `None` = the source's.
    pub size_bytes: Option<u64>,
    /// How many replicas it has, at most as many as the source; `None` = as many.
    pub replicas: Option<u32>,
    /// Where its replicas should go, as far as the source is there.
    pub placing: Placing,
}

impl Admin {
    /// Takes a snapshot of a volume, given by name or id, and waits until it is ready. It has every
    /// write that was acknowledged before this call. The same name and volume give the same
    /// snapshot, also once the volume is deleted. For any shard.
    ///
    /// # Errors
    /// [`AdminError`]; [`AdminError::SnapshotNotReady`] if it is not cut within `ready_max`. It is
    /// then cut as soon as the volume has a leader.
    pub async fn create_snapshot(
        &self,
        volume: &str,
        name: &str,
        ready_max: Duration,
    ) -> Result<Snapshot, AdminError> {
        self.create_snapshot_for(None, volume, name, ready_max).await
    }

    /// Like [`Admin::create_snapshot`], but refuses a snapshot that another `request` has made.
    ///
    /// # Errors
    /// The same as that function.
    pub async fn create_snapshot_for(
        &self,
        request: Option<Id>,
        volume: &str,
        name: &str,
        ready_max: Duration,
    ) -> Result<Snapshot, AdminError> {
        let end = self.env.now().after(ready_max);
        let volume = self.surely(|state| volume_to_cut(state, volume, name)).await?;
        let mut absent = Vec::new();
        if self.cluster_state().snapshot_by_name(name).is_none() {
            self.state_room.check(&self.cluster_state())?;
            absent = self.before_snapshot(volume, ready_max / 2).await;
        }
        let command = Command::Snapshot(SnapshotCommand::Create(CreateSnapshot {
            volume,
            name: name.to_owned(),
            random: SnapshotId::from_random(self.env.random_16()),
            created_at_ms: self.env.wall_ms(),
            absent,
            request: requests::storable(&self.cluster_state(), request),
        }));
        let asked = self.propose_about_snapshot(&command).await?;
        // The reply may be ahead of this node's state.
        let is_over = |state: &ClusterState| {
            let Some(volume) = state.volume(volume) else { return true };
            let is_cutting = |snapshot: &Snapshot| {
                snapshot.is_listed() && snapshot.phase == SnapshotPhase::Cutting
            };
            let is_heard = volume.snapshot_revision >= asked.revision;
            is_heard && !volume.snapshots.get(asked.id).is_some_and(is_cutting)
        };
        if !self.until_snapshots(volume, end.since(self.env.now()), is_over).await {
            return Err(AdminError::SnapshotNotReady(name.to_owned()));
        }
        match self.cluster_state().snapshot(asked.id).filter(|(_, snapshot)| snapshot.is_listed()) {
            Some((_, snapshot)) if snapshot.is_readable() => Ok(snapshot.clone()),
            Some(_) => {
                Err(AdminError::Refused(SnapshotError::SnapshotLost { name: asked.name }.into()))
            }
            None => Err(AdminError::SnapshotUnknown(asked.name)),
        }
    }

    /// The listed snapshot of that name or id, in any phase. For any shard.
    ///
    /// # Errors
    /// [`AdminError::SnapshotUnknown`].
    pub fn find_snapshot(&self, name_or_id: &str) -> Result<Snapshot, AdminError> {
        find_snapshot(&self.cluster_state(), name_or_id).cloned()
    }

    /// Like [`Admin::find_snapshot`], but catches up with the cluster group before it reports the
    /// snapshot as unknown. For any shard.
    pub async fn find_snapshot_surely(&self, name_or_id: &str) -> Result<Snapshot, AdminError> {
        self.surely(|state| find_snapshot(state, name_or_id).cloned()).await
    }

    /// Deletes a snapshot, and returns whether it existed. `force` ends its readers' leases. Its
    /// data stays while clones rest on it. For any shard.
    ///
    /// # Errors
    /// [`AdminError`]. It is no error if the volume's group does not delete it in time.
    pub async fn delete_snapshot(&self, name_or_id: &str, force: bool) -> Result<bool, AdminError> {
        let Snapshot { id, volume, .. } = match self.find_snapshot_surely(name_or_id).await {
            Err(AdminError::SnapshotUnknown(_)) => return Ok(false),
            found => found?,
        };
        self.propose_done(&Command::Snapshot(SnapshotCommand::Delete { snapshot: id, force }))
            .await?;
        // Until then it counts against the volume's limit.
        let is_over = |state: &ClusterState| {
            state.snapshot(id).is_none_or(|(_, snapshot)| snapshot.phase != SnapshotPhase::Deleting)
        };
        self.until_snapshots(volume, DELETE_MAX, is_over).await;
        Ok(true)
    }

    /// Lets a host read a ready snapshot, or returns the lease that it has. For any shard.
    pub async fn acquire_snapshot_lease(
        &self,
        name_or_id: &str,
        host: &str,
    ) -> Result<(Snapshot, SnapshotLease), AdminError> {
        let (end, mut seen) =
            (self.env.now().after(ASK_AGAIN_MAX), self.cluster_state().revision());
        let known = self.find_snapshot_surely(name_or_id).await?;
        if known.lease(host).is_none() {
            self.state_room.check(&self.cluster_state())?;
        }
        let (snapshot, at_ms) = (known.id, self.env.wall_ms());
        let leased = loop {
            let (host, seen_revision) = (host.to_owned(), Some(seen));
            let command = Command::Lease(LeaseCommand::AcquireSnapshot {
                snapshot,
                host,
                at_ms,
                seen_revision,
            });
            match self.propose_about_snapshot(&command).await {
                Err(AdminError::Refused(refusal))
                    if refusal.code == Code::Aborted && self.env.now() < end =>
                {
                    seen = self.cluster_state().revision();
                }
                leased => break leased?,
            }
        };
        let lease = leased.lease(host).expect("the reply has the lease that it grants").clone();
        Ok((leased, lease))
    }

    /// Ends a host's lease of a snapshot; with `epoch`, only if the lease has that epoch. Returns
    /// whether it ended a lease that this node knew of. For any shard.
    pub async fn release_snapshot_lease(
        &self,
        name_or_id: &str,
        host: &str,
        epoch: Option<Epoch>,
    ) -> Result<bool, AdminError> {
        // The lease may just have been granted through another node.
        self.hear_all().await?;
        let known = self.find_snapshot(name_or_id)?;
        let held =
            known.lease(host).is_some_and(|lease| epoch.is_none_or(|epoch| epoch == lease.epoch));
        let (snapshot, host) = (known.id, host.to_owned());
        let seen_revision = Some(self.cluster_state().revision());
        self.propose_done(&Command::Lease(LeaseCommand::ReleaseSnapshot {
            snapshot,
            host,
            epoch,
            seen_revision,
        }))
        .await?;
        Ok(held)
    }

    /// Creates a volume that begins as a copy of a snapshot or of another volume, and waits until
    /// it can be used. A repeated request returns the same volume, also once the source is deleted.
    /// For any shard.
    ///
    /// # Errors
    /// [`AdminError`]. If the clone is not usable within `ready_max`: [`AdminError::CloneNotCut`]
    /// while its contents are not fixed, and [`AdminError::NotReady`] after that.
    pub async fn clone_volume(
        &self,
        ask: CloneAsk,
        ready_max: Duration,
    ) -> Result<Volume, AdminError> {
        self.clone_volume_for(None, ask, ready_max).await
    }

    /// Like [`Admin::clone_volume`], but refuses a clone that another `request` has made.
    ///
    /// # Errors
    /// The same as that function.
    pub async fn clone_volume_for(
        &self,
        request: Option<Id>,
        ask: CloneAsk,
        ready_max: Duration,
    ) -> Result<Volume, AdminError> {
        let end = self.env.now().after(ready_max);
        let CloneAsk { name, source, size_bytes, replicas, placing } = ask;
        let Placing { preferred, disks, key, profile } = placing;
        let profile = super::attributes::storable(profile);
        let source = self.surely(|state| source_to_clone(state, &source, &name)).await?;
        let mut absent = self.absent();
        if self.cluster_state().volume_by_name(&name).is_none() {
            self.state_room.check(&self.cluster_state())?;
            self.until_key_is_known(source, ready_max / 2).await?;
            if let Source::Volume(volume) = source {
                absent.extend(self.before_snapshot(volume, ready_max / 2).await);
            }
        }
        let command = Command::Snapshot(SnapshotCommand::CloneVolume(CloneVolume {
            volume: VolumeId::from_random(self.env.random_16()),
            name,
            source,
            random: SnapshotId::from_random(self.env.random_16()),
            size_bytes,
            replicas,
            created_at_ms: self.env.wall_ms(),
            preferred,
            absent,
            disks,
            key,
            profile,
            request: requests::storable(&self.cluster_state(), request),
        }));
        let clone = self.propose_about_volume(&command).await?;
        let awaited = clone.held().filter(|_| clone.awaits_cut());
        let parent = awaited.and_then(|id| Some(self.cluster_state().snapshot(id)?.0.id));
        if let Some(parent) = parent {
            let is_cut =
                |state: &ClusterState| !state.volume(clone.id).is_some_and(Volume::awaits_cut);
            if !self.until_snapshots(parent, end.since(self.env.now()), is_cut).await {
                return Err(AdminError::CloneNotCut(clone.name));
            }
        }
        self.until_ready(&clone, end).await
    }

    /// After a recovery, waits until the source's leader has said whether it is encrypted.
    async fn until_key_is_known(&self, source: Source, limit: Duration) -> Result<(), AdminError> {
        let in_doubt = |state: &ClusterState| {
            let volume = match source {
                Source::Snapshot(id) => state.snapshot(id)?.0,
                Source::Volume(id) => state.volume(id)?,
            };
            keys::is_in_doubt(state, volume).then(|| (volume.id, volume.name.clone()))
        };
        let Some((id, name)) = in_doubt(&self.cluster_state()) else { return Ok(()) };
        match self.until_snapshots(id, limit, |state| in_doubt(state).is_none()).await {
            true => Ok(()),
            false => Err(AdminError::NotRead(name, "it has had no leader since a recovery".into())),
        }
    }

    /// The bytes that each snapshot of a volume needs, and no newer snapshot nor the volume itself.
    /// Deleting the oldest frees that much, and any other at most that much. The volume may be
    /// headless, and this node need not have a replica. Call it on the volume's shard.
    ///
    /// # Errors
    /// [`AdminError::VolumeUnknown`]; [`AdminError::NotRead`] if no whole replica answers.
    pub async fn snapshot_bytes(
        &self,
        volume: VolumeId,
    ) -> Result<BTreeMap<SnapshotId, u64>, AdminError> {
        let known = self.cluster_state().volume(volume).cloned();
        let known = known.ok_or_else(|| AdminError::VolumeUnknown(volume.to_string()))?;
        if known.snapshots.is_empty() {
            return Ok(BTreeMap::new());
        }
        let bytes = self.groups.snapshot_bytes(known.group_id).await;
        bytes.map_err(|reasons| AdminError::NotRead(known.name, reasons))
    }

    /// Waits until the cluster's state is `such`, which takes a report of the volume's leader, for
    /// at most `limit`. Returns whether it is.
    pub(super) async fn until_snapshots(
        &self,
        volume: VolumeId,
        limit: Duration,
        such: impl Fn(&ClusterState) -> bool,
    ) -> bool {
        let ask = async {
            // The leader also acts on its own copy of the state, so only time is lost without this.
            let known = self.cluster_state().volume(volume).cloned();
            if let Some(volume) = known
                && let Err(error) = self.groups.ask_for_snapshots(&volume).await
            {
                tracing::debug!(%error, "no leader was asked for the volume's snapshots");
            }
            std::future::pending().await
        };
        tokio::select! {
            biased;
            is_such = self.cluster.until(&self.env, limit, such) => is_such,
            never = ask => never,
        }
    }

    /// Runs `find` on the cluster's state. If that fails, catches up with the cluster group and
    /// tries again.
    pub(super) async fn surely<T>(
        &self,
        find: impl Fn(&ClusterState) -> Result<T, AdminError>,
    ) -> Result<T, AdminError> {
        if let Ok(found) = find(&self.cluster_state()) {
            return Ok(found);
        }
        self.hear_all().await?;
        find(&self.cluster_state())
    }

    async fn propose_about_snapshot(&self, command: &Command) -> Result<Snapshot, AdminError> {
        match self.cluster.propose(command).await? {
            Reply::Snapshot(snapshot) => Ok(snapshot),
            Reply::Refused(refusal) => Err(refusal.into()),
            reply => unreachable!("{command} was answered {reply:?}"),
        }
    }

    async fn propose_done(&self, command: &Command) -> Result<(), AdminError> {
        match self.cluster.propose(command).await? {
            Reply::Refused(refusal) => Err(refusal.into()),
            _ => Ok(()),
        }
    }
}

fn find_snapshot<'a>(
    state: &'a ClusterState,
    name_or_id: &str,
) -> Result<&'a Snapshot, AdminError> {
    let found = state.find_snapshot(name_or_id).map(|(_, snapshot)| snapshot);
    found.ok_or_else(|| AdminError::SnapshotUnknown(name_or_id.to_owned()))
}

/// Whether `asked` is that name or that id.
pub(super) fn names(asked: &str, name: &str, id: impl ToString) -> bool {
    asked == name || asked.eq_ignore_ascii_case(&id.to_string())
}

/// The volume that a request for the snapshot `name` means. A deleted one counts only if it has
/// that snapshot already.
fn volume_to_cut(state: &ClusterState, volume: &str, name: &str) -> Result<VolumeId, AdminError> {
    let owner = state.snapshot_by_name(name).map(|(owner, _)| owner);
    let found =
        state.find_volume(volume).or(owner.filter(|owner| names(volume, &owner.name, owner.id)));
    found.map(|volume| volume.id).ok_or_else(|| AdminError::VolumeUnknown(volume.to_owned()))
}

/// The source that a request for the clone `name` means. A deleted one counts only if that clone
/// was made from it.
fn source_to_clone(
    state: &ClusterState,
    asked: &CloneSource,
    name: &str,
) -> Result<Source, AdminError> {
    let found = match asked {
        CloneSource::Snapshot(it) => {
            find_snapshot(state, it).map(|snapshot| Source::Snapshot(snapshot.id))
        }
        CloneSource::Volume(it) => {
            let found = state.find_volume(it).map(|volume| Source::Volume(volume.id));
            found.ok_or_else(|| AdminError::VolumeUnknown(it.clone()))
        }
    };
    found.or_else(|unknown| {
        let ancestry = state.volume_by_name(name).and_then(|clone| clone.ancestry.as_ref());
        let ancestry = ancestry.filter(|ancestry| match (asked, ancestry.source) {
            (CloneSource::Snapshot(it), Source::Snapshot(id)) => {
                names(it, &ancestry.source_name, id)
            }
            (CloneSource::Volume(it), Source::Volume(id)) => names(it, &ancestry.source_name, id),
            _ => false,
        });
        ancestry.map(|ancestry| ancestry.source).ok_or(unknown)
    })
}
