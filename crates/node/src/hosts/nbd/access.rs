//! Which NBD exports a caller may see and open. A host has those of its own leases.
//!
//! A lease's epoch never passes to another host, so an old copy of the cluster's state admits no
//! wrong one. Whether the lease is still in force is for the volume's log to say.

use ballast_block::Epoch;
use ballast_cluster::ClusterState;
use ballast_cluster::security::Traffic;
use ballast_env::planted::PlantedBug;
use ballast_nbd::{Denied, ExportName, OpenExportError};

use crate::groups::COPY_LAG_MAX;
use crate::hosts::Hosts;
use crate::security::{Caller, Denial};

/// Whether the caller may list exports. Logs and counts a refusal.
pub(super) fn check_caller(hosts: &Hosts, caller: &Caller, from: &str) -> Result<(), Denied> {
    let checked = hosts.config.security.check(Traffic::Hosts, caller, hosts.env.wall_ms());
    checked.map_err(|denial| deny(hosts, caller, from, denial))
}

fn deny(hosts: &Hosts, caller: &Caller, from: &str, denial: Denial) -> Denied {
    hosts.config.security.note_refusal(Traffic::Hosts, from, caller, &denial);
    Denied { why: denial.to_string(), needs_tls: matches!(denial, Denial::TlsNeeded(_)) }
}

/// Whether the caller may use this export. Waits briefly for a lease that was just granted.
pub(super) async fn check_export(
    hosts: &Hosts,
    caller: &Caller,
    from: &str,
    name: &ExportName,
) -> Result<(), OpenExportError> {
    let check = |state: &ClusterState| {
        let volume = name.volume.as_ref().filter(|_| name.snapshot.is_none());
        let lease =
            volume.and_then(|volume| state.volume_by_name(volume)?.lease_of_epoch(name.lease?));
        hosts.config.security.check_export(caller, lease, hosts.env.wall_ms())
    };
    let mut checked = check(&hosts.cluster.state());
    if let Some(epoch) = name.lease
        && matches!(checked, Err(Denial::Expired(..) | Denial::Early(..)))
    {
        // A mapped device must try again while this node has not heard of its lease.
        hosts
            .cluster
            .until(&hosts.env, COPY_LAG_MAX, |state| state.revision() >= epoch.get())
            .await;
        if hosts.cluster.state().revision() < epoch.get() {
            return Err(not_heard(epoch));
        }
        checked = check(&hosts.cluster.state());
    }
    checked.map_err(|denial| deny(hosts, caller, from, denial))?;
    let Some(host) = caller.host() else { return Ok(()) };
    if let Some(epoch) = name.lease {
        let is_known = |state: &ClusterState| {
            matches!(holder(state, name, epoch), Ok(_) | Err(OpenExportError::LeaseNotInForce(_)))
        };
        hosts.cluster.until(&hosts.env, COPY_LAG_MAX, is_known).await;
        if holder(&hosts.cluster.state(), name, epoch)? == host
            || hosts.env.is_planted(PlantedBug::AnyHostsLease)
        {
            return Ok(());
        }
    }
    Err(deny(hosts, caller, from, Denial::NotLeased(host.to_owned())).into())
}

/// The host of an export's lease.
fn holder<'a>(
    state: &'a ClusterState,
    name: &ExportName,
    epoch: Epoch,
) -> Result<&'a str, OpenExportError> {
    if let Some(wanted) = &name.snapshot {
        let lease =
            state.find_snapshot(wanted).and_then(|(_, snapshot)| snapshot.lease_of_epoch(epoch));
        return Ok(&lease.ok_or_else(|| OpenExportError::SnapshotNotLeased(wanted.clone()))?.host);
    }
    let volume = name.volume.as_ref().and_then(|name| state.volume_by_name(name));
    let volume = volume.ok_or(OpenExportError::Unknown)?;
    match volume.leases.iter().find(|lease| lease.epoch == epoch) {
        Some(lease) => Ok(&lease.host),
        None if Some(epoch) <= volume.last_epoch => Err(OpenExportError::LeaseNotInForce(epoch)),
        None => Err(not_heard(epoch)),
    }
}

fn not_heard(epoch: Epoch) -> OpenExportError {
    OpenExportError::NotServedHere { why: format!("this node has not heard of lease {epoch}") }
}
