//! Lease commands: which hosts may use a volume, in which mode, under which epoch.
//!
//! This module grants leases but never fences. The volume's group does that, after adopting the
//! grants through a committed entry of its own log (guarantees **fenced**, **one-writer**).

use ballast_block::limits::HOST_NAME_BYTES_MAX;
use ballast_block::{Epoch, VolumeId};

use crate::command::AcquireLease;
use crate::error::{Leased, Refusal};
use crate::limits::{LEASE_REASON_BYTES_MAX, LEASES_PER_VOLUME_MAX, READERS_MAX};
use crate::records::{Lease, LeaseMode, Volume, VolumePhase};
use crate::state::{ClusterState, Outcome, Reply};
use crate::{readers, replay};

/// Checks a host's name: like a node name, but upper case and `_` are allowed too.
///
/// # Errors
/// [`Refusal::HostInvalid`].
pub fn check_host(host: &str) -> Result<(), Refusal> {
    let allowed = |c: u8| c.is_ascii_alphanumeric() || matches!(c, b'.' | b'-' | b'_');
    if (1..=HOST_NAME_BYTES_MAX).contains(&host.len()) && host.bytes().all(allowed) {
        return Ok(());
    }
    let host = host.chars().take(HOST_NAME_BYTES_MAX + 1).collect();
    Err(Refusal::HostInvalid { host })
}

/// Checks the reason of a lease that is taken by force.
///
/// # Errors
/// [`Refusal::LeaseReasonInvalid`].
pub fn check_reason(volume: &str, reason: &str) -> Result<(), Refusal> {
    let fits = (1..=LEASE_REASON_BYTES_MAX).contains(&reason.len());
    if fits && !reason.trim().is_empty() && !reason.chars().any(char::is_control) {
        return Ok(());
    }
    Err(Refusal::LeaseReasonInvalid { name: volume.to_owned() })
}

impl ClusterState {
    pub(crate) fn acquire_lease(&mut self, command: AcquireLease) -> Result<Outcome, Refusal> {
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
        let volume = volume.ok_or(Refusal::UnknownVolume { volume: id })?;
        let name = || volume.name.clone();
        if force {
            check_reason(&volume.name, &reason)?;
        }
        volume.check_not_restoring()?;
        volume.check_no_standby()?;
        match volume.phase_for_users() {
            VolumePhase::Creating => return Err(Refusal::VolumeNotReady { name: name() }),
            VolumePhase::Deleting => return Err(Refusal::VolumeBeingDeleted { name: name() }),
            VolumePhase::Ready => {}
        }
        volume.check_not_rolling_back()?;
        if let Some(own) = volume.lease(&host) {
            if (own.mode, own.read_only) == (mode, read_only) {
                return Ok(as_it_is(volume));
            }
            let (mode, read_only) = (own.mode, own.read_only);
            return Err(Refusal::LeaseDiffers { name: name(), host, mode, read_only });
        }
        let in_the_way = volume.leases.iter().find(|lease| !lease.mode.goes_with(mode));
        if let Some(other) = in_the_way
            && !force
        {
            let (host, mode, asked) = (other.host.clone(), other.mode, Leased::Acquire);
            return Err(Refusal::VolumeLeased { name: name(), host, mode, asked });
        }
        if in_the_way.is_none() && volume.leases.len() >= limit {
            return Err(Refusal::TooManyLeases { name: name(), limit });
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
        Ok(Outcome { reply, changed: true })
    }

    pub(crate) fn release_lease(
        &mut self,
        id: VolumeId,
        host: &str,
        epoch: Option<Epoch>,
        seen_revision: Option<u64>,
    ) -> Result<Outcome, Refusal> {
        let volume = self.volumes.get_mut(&id).ok_or(Refusal::UnknownVolume { volume: id })?;
        check_seen(volume, seen_revision)?;
        volume.check_not_restoring()?;
        if volume.lease(host).is_some() {
            volume.check_no_standby()?;
        }
        let meant = |lease: &Lease| epoch.is_none_or(|epoch| epoch == lease.epoch);
        let place = volume.leases.iter().position(|lease| lease.host == host && meant(lease));
        if place.is_none() && seen_revision.is_none() {
            return Ok(as_it_is(volume));
        }
        let ended = place.map(|place| volume.leases.remove(place));
        // Raise the revision even if no lease ended. A request that its caller has abandoned must
        // not be granted after this, because nobody would release that lease.
        volume.lease_revision += 1;
        let reply = Reply::Volume(volume.clone());
        replay::note_ended(self, id, ended.as_slice());
        Ok(Outcome { reply, changed: true })
    }
}

/// Refuses if the volume's leases have changed since the caller saw them.
fn check_seen(volume: &Volume, seen: Option<u64>) -> Result<(), Refusal> {
    let now = volume.lease_revision;
    match seen {
        Some(seen) if seen != now => {
            Err(Refusal::LeasesMovedOn { name: volume.name.clone(), seen, now })
        }
        _ => Ok(()),
    }
}

fn as_it_is(volume: &Volume) -> Outcome {
    Outcome { reply: Reply::Volume(volume.clone()), changed: false }
}

/// Whether a volume's leases satisfy the invariants that the commands maintain.
pub(crate) fn are_sound(volume: &Volume) -> bool {
    let leases = &volume.leases;
    let by_host = leases.is_sorted_by(|a, b| a.host < b.host);
    let beside = leases.array_windows().all(|[a, b]| a.mode.goes_with(b.mode));
    let each = leases.iter().all(|lease| {
        Some(lease.epoch) <= volume.last_epoch
            && check_host(&lease.host).is_ok()
            && (lease.read_only || lease.mode != LeaseMode::Readers)
    });
    let mut epochs: Vec<Epoch> = leases.iter().map(|lease| lease.epoch).collect();
    epochs.sort();
    epochs.dedup();
    by_host
        && beside
        && each
        && epochs.len() == leases.len()
        && leases.len() <= READERS_MAX
        && (leases.is_empty() || volume.phase == VolumePhase::Ready && volume.trashed.is_none())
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
