//! Acquires and releases leases.
//!
//! A daemon keeps working on a request for seconds after its caller has moved to another daemon. So
//! each request carries preconditions (the volume's lease revision, the epoch to release), and a
//! superseded request has no effect however late it arrives.

use ballast_api::{rpc, v1 as api};
use tonic::Code;

use super::{Asking, ClusterError};

/// Acquires a lease and also returns the volume's replicas. If the leases change meanwhile, another
/// controller may have taken over, so the caller decides whether to retry.
pub async fn take_lease(
    asking: &Asking,
    mut acquire: api::AcquireLeaseRequest,
) -> Result<(api::AcquireLeaseResponse, Vec<api::Replica>), ClusterError> {
    let (volume, replicas) = asking.volume_now(&acquire.volume).await?;
    acquire.seen_lease_revision = volume.lease_revision;
    Ok((asking.call::<rpc::AcquireLease>(acquire).await?, replicas))
}

/// Ends a host's lease of a volume, or all of the volume's when no host is named. Returns the hosts
/// whose leases were to end.
///
/// # Errors
/// When the cluster refuses, or the host was granted a lease meanwhile.
pub async fn end_leases(
    asking: &Asking,
    id: &str,
    host: &str,
) -> Result<Vec<String>, ClusterError> {
    let volume = match asking.volume_now(id).await {
        // A deleted volume has no leases.
        Err(ClusterError::VolumeUnknown(_)) => return Ok(Vec::new()),
        found => found?.0,
    };
    let mut hosts = Vec::new();
    for (host, epoch) in to_end(&volume, host) {
        give_back(asking, id, host, epoch).await?;
        hosts.push(host.to_owned());
    }
    Ok(hosts)
}

/// The leases to release, as of the call's arrival: the host's, or all if no host is named. A host
/// without a lease still gets a release (epoch 0, meaning any), so that an acquire still in flight
/// is refused afterwards.
fn to_end<'a>(volume: &'a api::Volume, host: &'a str) -> Vec<(&'a str, u64)> {
    let leases = volume.leases.iter().filter(|lease| host.is_empty() || lease.host == host);
    let found: Vec<_> = leases.map(|lease| (lease.host.as_str(), lease.epoch)).collect();
    if found.is_empty() && !host.is_empty() { vec![(host, 0)] } else { found }
}

/// Releases this lease, but never one granted to the host after the call arrived.
async fn give_back(asking: &Asking, id: &str, host: &str, epoch: u64) -> Result<(), ClusterError> {
    loop {
        let volume = match asking.volume_now(id).await {
            Err(ClusterError::VolumeUnknown(_)) => return Ok(()),
            found => found?.0,
        };
        if epoch == 0 && volume.leases.iter().any(|lease| lease.host == host) {
            return Err(ClusterError::LeasesChanged(volume.name));
        }
        let seen_lease_revision = volume.lease_revision;
        let (volume, host) = (volume.id, host.to_owned());
        let release = api::ReleaseLeaseRequest { volume, host, epoch, seen_lease_revision };
        match asking.call::<rpc::ReleaseLease>(release).await {
            Err(error) if error.is(Code::Aborted) && asking.pause().await => {}
            answer => return answer.map(drop),
        }
    }
}
