//! Ties a host's lease of its replay copy to its lease of the source.
//!
//! A host's certificate may make and lease that clone by itself, and the clone has the source's
//! data. So the host holds the one lease only while it holds the other. Never deletes a copy.

use ballast_block::names::replay_copy;
use ballast_block::{Feature, VolumeId};

use crate::error::Error;
use crate::model::{ClusterState, Lease, LeaseError, Source, Volume};

/// The name of a host's replay copy of a volume.
pub fn copy_name(source: VolumeId, host: &str) -> String {
    replay_copy(&source.to_string(), host)
}

/// Whether the volume is the replay copy of a host that has no lease of its source.
fn is_forfeit(state: &ClusterState, volume: &Volume, host: &str) -> bool {
    let Some(Source::Volume(source)) = volume.ancestry.as_ref().map(|ancestry| ancestry.source)
    else {
        return false;
    };
    state.level.has(Feature::LeaseOwners)
        && volume.name == copy_name(source, host)
        && state.volume(source).is_none_or(|source| source.lease(host).is_none())
}

/// Refuses a host the lease of its replay copy, unless it has one of the source.
pub(crate) fn check(state: &ClusterState, id: VolumeId, host: &str) -> Result<(), Error> {
    let copy =
        state.volume(id).filter(|volume| volume.is_live() && is_forfeit(state, volume, host));
    let Some(copy) = copy else { return Ok(()) };
    Err(LeaseError::ReplaySourceNotLeased { name: copy.name.clone(), host: host.to_owned() }.into())
}

/// Ends the leases that depend on the `ended` ones of a volume.
pub(crate) fn note_ended(state: &mut ClusterState, id: VolumeId, ended: &[Lease]) {
    for Lease { host, .. } in ended {
        if let Some(copy) = state.volume_by_name(&copy_name(id, host)) {
            end_if_forfeit(state, copy.id, host);
        }
    }
}

/// Ends all leases of a volume, and those that depend on them.
pub(crate) fn end_all_leases(state: &mut ClusterState, id: VolumeId) {
    let volume = &mut state.volumes[&id];
    volume.lease_revision += u64::from(!volume.leases.is_empty());
    let ended = std::mem::take(&mut volume.leases);
    note_ended(state, id, &ended);
}

/// Ends the leases that outlived their source's below the level that ties them.
pub(crate) fn note_rise(state: &mut ClusterState) {
    let clones = state.volumes().filter(|volume| volume.ancestry.is_some());
    let leases =
        clones.flat_map(|clone| clone.leases.iter().map(|lease| (clone.id, lease.host.clone())));
    for (id, host) in Vec::from_iter(leases) {
        end_if_forfeit(state, id, &host);
    }
}

/// Goes on with the copy's own copy, which its lease has allowed the host to make.
fn end_if_forfeit(state: &mut ClusterState, mut id: VolumeId, host: &str) {
    while state.volumes[&id].lease(host).is_some() && is_forfeit(state, &state.volumes[&id], host) {
        let copy = &mut state.volumes[&id];
        copy.leases.retain(|lease| lease.host != host);
        copy.lease_revision += 1;
        let Some(next) = state.volume_by_name(&copy_name(id, host)) else { return };
        id = next.id;
    }
}
