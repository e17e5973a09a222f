//! Lease commands: which hosts may use a volume, in which mode, under which epoch.
//!
//! This module grants leases but never fences. The volume's group does that, after adopting the
//! grants through a committed entry of its own log (guarantees **fenced**, **one-writer**).

use ballast_block::limits::HOST_NAME_BYTES_MAX;
use ballast_block::{Epoch, Feature, Level, SnapshotId, VolumeId};

use super::{Apply, Effect, Reply, replay};
use crate::error::Error;
use crate::limits::{LEASE_REASON_BYTES_MAX, LEASES_PER_VOLUME_MAX};
pub use crate::model::leases::*;
use crate::model::{
    ClusterState, SnapshotLease, Volume, VolumeError, check_phase, is_host_name, readers,
};
use crate::stored::Stored;

#[derive(Clone, Debug, PartialEq, Eq, Stored)]
pub enum LeaseCommand {
    /// Let a host use a volume. Returns the existing lease if host, mode and access match.
    #[stored(27, message)]
    Acquire(AcquireLease),
    /// End a host's lease. Ends nothing if the host has none, or one with another epoch: a delayed
    /// release must not end a later lease.
    #[stored(28)]
    Release {
        #[stored(1, bytes)]
        volume: VolumeId,
        #[stored(2, string)]
        host: String,
        /// The lease to end; `None` = whichever the host has.
        #[stored(3, uint64, zero_is_none)]
        epoch: Option<Epoch>,
        /// The [`crate::Volume::lease_revision`] that the caller saw. If it has changed, the
        /// command is refused. Otherwise it is raised, even with no lease to end, so that no
        /// earlier request is granted afterwards. `None` = release unconditionally.
        #[stored(4, uint64)]
        seen_revision: Option<u64>,
    },
    /// Let a host read a snapshot. Returns the existing lease if the host has one.
    #[stored(35)]
    AcquireSnapshot {
        #[stored(1, bytes)]
        snapshot: SnapshotId,
        #[stored(2, string)]
        host: String,
        /// The proposer's wall clock, milliseconds since 1970. For display only.
        #[stored(3, uint64)]
        at_ms: u64,
        /// The state's revision when the request arrived. Nothing is granted if a release has come
        /// since, so a delayed request brings no lease back. `None` = grant unconditionally.
        #[stored(4, uint64)]
        seen_revision: Option<u64>,
    },
    /// End a host's lease of a snapshot. Ends nothing if it has none, or one with another epoch.
    #[stored(36)]
    ReleaseSnapshot {
        #[stored(1, bytes)]
        snapshot: SnapshotId,
        #[stored(2, string)]
        host: String,
        /// The lease to end; `None` = whichever the host has.
        #[stored(3, uint64, zero_is_none)]
        epoch: Option<Epoch>,
        /// The state's revision that the caller saw. A later lease stays, and no earlier request is
        /// granted afterwards. `None` = release unconditionally.
        #[stored(4, uint64)]
        seen_revision: Option<u64>,
    },
}

impl Apply for LeaseCommand {
    fn name(&self) -> &'static str {
        match self {
            Self::Acquire(..) => "acquire-lease",
            Self::Release { .. } => "release-lease",
            Self::AcquireSnapshot { .. } => "acquire-snapshot-lease",
            Self::ReleaseSnapshot { .. } => "release-snapshot-lease",
        }
    }

    fn level(&self) -> Level {
        match self {
            Self::Acquire(command) if command.owner != LeaseOwner::Unknown => {
                Feature::LeaseOwners.since()
            }
            Self::Acquire(_) | Self::Release { .. } => Level::FIRST,
            Self::AcquireSnapshot { seen_revision: Some(_), .. }
            | Self::ReleaseSnapshot { seen_revision: Some(_), .. } => Feature::OwnWrites.since(),
            Self::AcquireSnapshot { .. } | Self::ReleaseSnapshot { .. } => {
                Feature::Snapshots.since()
            }
        }
    }

    fn apply(self, state: &mut ClusterState) -> Result<Effect, Error> {
        match self {
            Self::Acquire(command) => state.acquire_lease(command),
            Self::Release { volume, host, epoch, seen_revision } => {
                state.release_lease(volume, &host, epoch, seen_revision)
            }
            Self::AcquireSnapshot { snapshot, host, at_ms, seen_revision } => {
                state.acquire_snapshot_lease(snapshot, host, at_ms, seen_revision)
            }
            Self::ReleaseSnapshot { snapshot, host, epoch, seen_revision } => {
                Ok(state.release_snapshot_lease(snapshot, &host, epoch, seen_revision))
            }
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Stored)]
pub struct AcquireLease {
    #[stored(1, bytes)]
    pub volume: VolumeId,
    #[stored(2, string)]
    pub host: String,
    /// How the host uses the volume, and whether others may too.
    #[stored(3, enumeration)]
    pub mode: LeaseMode,
    /// Whether its writes are to be refused. Readers never write, whatever this says.
    #[stored(4, bool)]
    pub read_only: bool,
    /// End other hosts' conflicting leases.
    #[stored(5, bool)]
    pub force: bool,
    /// The reason for `force`; ignored without it.
    #[stored(6, string)]
    pub reason: String,
    /// The proposer's wall clock, milliseconds since 1970. For display only.
    #[stored(7, uint64)]
    pub at_ms: u64,
    /// Whether the epoch must be unique in the whole cluster. Always set, and always sent: a
    /// released version that finds it unset grants the volume's next epoch instead, and so does
    /// this one. Only the simulator clears it, to prove that it finds a reused epoch.
    #[stored(8, bool)]
    pub unique_epoch: bool,
    /// The [`crate::Volume::lease_revision`] that the caller saw. If it has changed, nothing is
    /// granted, so a delayed request has no effect once others have followed it. `None` = grant
    /// unconditionally.
    #[stored(9, uint64)]
    pub seen_revision: Option<u64>,
    #[stored(10, string, optional)]
    pub owner: LeaseOwner,
}

impl ClusterState {
    pub(crate) fn acquire_lease(&mut self, command: AcquireLease) -> Result<Effect, Error> {
        let AcquireLease { volume: id, host, mode, force, reason, at_ms, owner, .. } = command;
        let revision = self.revision + 1;
        let read_only = command.read_only || mode == LeaseMode::Readers;
        check_host(&host)?;
        replay::check(self, id, &host)?;
        let limit = if mode == LeaseMode::Readers {
            readers::leases_max(self)
        } else {
            LEASES_PER_VOLUME_MAX
        };
        let volume = self.volumes.get_mut(&id).filter(|volume| !volume.is_deleted());
        let volume = volume.ok_or(VolumeError::UnknownVolume { volume: id })?;
        let name = || volume.name.clone();
        if force {
            check_reason(&volume.name, &reason)?;
        }
        volume.check_not_restoring()?;
        volume.check_no_standby()?;
        check_phase(&volume.name, volume.phase_for_users())?;
        volume.check_not_rolling_back()?;
        if let Some(own) = volume.lease(&host) {
            if (own.mode, own.read_only) == (mode, read_only) {
                return Ok(Effect::volume(volume, false));
            }
            let (mode, read_only) = (own.mode, own.read_only);
            return Err(LeaseError::LeaseDiffers { name: name(), host, mode, read_only }.into());
        }
        let in_the_way = volume.leases.iter().find(|lease| !lease.mode.goes_with(mode));
        if let Some(other) = in_the_way
            && !force
        {
            let (host, mode, asked) = (other.host.clone(), other.mode, Leased::Acquire);
            return Err(LeaseError::VolumeLeased { name: name(), host, mode, asked }.into());
        }
        if in_the_way.is_none() && volume.leases.len() >= limit {
            return Err(LeaseError::TooManyLeases { name: name(), limit }.into());
        }
        check_seen(volume, command.seen_revision)?;
        let ended =
            Vec::from_iter(volume.leases.extract_if(.., |lease| !lease.mode.goes_with(mode)));
        // Every grant raises the state's revision, so the revision is an epoch that is unique in
        // the cluster for ever.
        let number =
            if command.unique_epoch { revision } else { Epoch::encode(volume.last_epoch) + 1 };
        let epoch = Epoch::new(number).expect("one was added");
        let reason = if force { reason } else { String::new() };
        let lease = Lease { host, mode, read_only, epoch, acquired_at_ms: at_ms, reason, owner };
        let place = volume.leases.partition_point(|other| other.host < lease.host);
        volume.leases.insert(place, lease);
        volume.last_epoch = Some(epoch);
        volume.lease_revision += 1;
        let reply = Reply::Volume(volume.clone());
        replay::note_ended(self, id, &ended);
        Ok(Effect { reply, changed: true })
    }

    pub(crate) fn release_lease(
        &mut self,
        id: VolumeId,
        host: &str,
        epoch: Option<Epoch>,
        seen_revision: Option<u64>,
    ) -> Result<Effect, Error> {
        let volume = self.volume_mut(id)?;
        check_seen(volume, seen_revision)?;
        volume.check_not_restoring()?;
        if volume.lease(host).is_some() {
            volume.check_no_standby()?;
        }
        let meant = |lease: &Lease| epoch.is_none_or(|epoch| epoch == lease.epoch);
        let place = volume.leases.iter().position(|lease| lease.host == host && meant(lease));
        if place.is_none() && seen_revision.is_none() {
            return Ok(Effect::volume(volume, false));
        }
        let ended = place.map(|place| volume.leases.remove(place));
        // Raise the revision even if no lease ended. A request that its caller has abandoned must
        // not be granted after this, because nobody would release that lease.
        volume.lease_revision += 1;
        let reply = Reply::Volume(volume.clone());
        replay::note_ended(self, id, ended.as_slice());
        Ok(Effect { reply, changed: true })
    }

    pub(crate) fn acquire_snapshot_lease(
        &mut self,
        id: SnapshotId,
        host: String,
        at_ms: u64,
        seen_revision: Option<u64>,
    ) -> Result<Effect, Error> {
        check_host(&host)?;
        let mut snapshot = self.listed(id)?.1.clone();
        let name = snapshot.name.clone();
        snapshot.check_ready()?;
        let Err(place) = snapshot.leases.binary_search_by(|lease| lease.host.cmp(&host)) else {
            return Ok(Effect { reply: Reply::Snapshot(snapshot), changed: false });
        };
        let limit = readers::leases_max(self);
        if snapshot.leases.len() >= limit {
            return Err(LeaseError::TooManySnapshotLeases { name, limit }.into());
        }
        if seen_revision.is_some_and(|seen| seen < snapshot.released_at) {
            return Err(LeaseError::SnapshotLeasesMovedOn { name }.into());
        }
        // As for a volume's lease: the revision that this command raises the state to.
        let epoch = Epoch::new(self.revision + 1).expect("one was added");
        snapshot.leases.insert(place, SnapshotLease { host, epoch, acquired_at_ms: at_ms });
        self.put_snapshot(snapshot.clone());
        Ok(Effect { reply: Reply::Snapshot(snapshot), changed: true })
    }

    pub(crate) fn release_snapshot_lease(
        &mut self,
        id: SnapshotId,
        host: &str,
        epoch: Option<Epoch>,
        seen_revision: Option<u64>,
    ) -> Effect {
        let Ok((_, snapshot)) = self.listed(id) else { return Effect::done(false) };
        let is_meant = |lease: &SnapshotLease| {
            lease.host == host
                && epoch.is_none_or(|epoch| epoch == lease.epoch)
                && seen_revision.is_none_or(|seen| lease.epoch.get() <= seen)
        };
        // Even with no lease to end: an abandoned request for one may still be on its way.
        let is_news = seen_revision.is_some_and(|seen| seen >= snapshot.released_at);
        if !is_news && !snapshot.leases.iter().any(is_meant) {
            return Effect::done(false);
        }
        let mut snapshot = snapshot.clone();
        snapshot.leases.retain(|lease| !is_meant(lease));
        if let Some(seen) = seen_revision {
            snapshot.released_at = self.revision.max(seen) + 1;
        }
        self.put_snapshot(snapshot);
        Effect::done(true)
    }
}

pub fn check_host(host: &str) -> Result<(), Error> {
    if is_host_name(host) {
        return Ok(());
    }
    let host = host.chars().take(HOST_NAME_BYTES_MAX + 1).collect();
    Err(LeaseError::HostInvalid { host }.into())
}

/// Checks the reason of a lease that is taken by force.
pub fn check_reason(volume: &str, reason: &str) -> Result<(), Error> {
    let fits = (1..=LEASE_REASON_BYTES_MAX).contains(&reason.len());
    if fits && !reason.trim().is_empty() && !reason.chars().any(char::is_control) {
        return Ok(());
    }
    Err(LeaseError::LeaseReasonInvalid { name: volume.to_owned() }.into())
}

/// Refuses if the volume's leases have changed since the caller saw them.
fn check_seen(volume: &Volume, seen: Option<u64>) -> Result<(), Error> {
    let now = volume.lease_revision;
    match seen {
        Some(seen) if seen != now => {
            Err(LeaseError::LeasesMovedOn { name: volume.name.clone(), seen, now }.into())
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_names() {
        for good in ["a", "node-1.storage.svc", "ip-10-0-0-1", "Rack_7", "9", &"h".repeat(253)] {
            assert_eq!(check_host(good), Ok(()), "{good}");
        }
        let long = "h".repeat(254);
        for bad in ["", "a b", "a/b", "a,b", "a=b", "a@b", "ä", "a\n", &long] {
            assert!(check_host(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn reasons() {
        for good in ["node-2 burnt down", "ü", &"r".repeat(256)] {
            assert_eq!(check_reason("v", good), Ok(()), "{good}");
        }
        let long = "r".repeat(257);
        for bad in ["", "  ", "two\nlines", &long] {
            assert!(check_reason("v", bad).is_err(), "{bad}");
        }
    }
}
