//! Snapshots as NBD exports: which one an export name refers to, and whether it may be opened.
//!
//! Decides from a cluster state alone. `crates/node/src/hosts/nbd_exports.rs` opens the export.

use ballast_cluster::{ClusterState, Snapshot, SnapshotPhase, Volume};
use ballast_nbd::{ExportName, OpenExport, OpenExportError, Purpose};

use crate::config::LeasePolicy;

/// The snapshot `wanted` of the volume in `name`.
///
/// The snapshot is looked up first: a deleted volume keeps its snapshots, while another volume may
/// have its name.
fn find<'a>(
    state: &'a ClusterState,
    name: &ExportName,
    wanted: &str,
) -> Result<(&'a Volume, &'a Snapshot), OpenExportError> {
    let unknown = || OpenExportError::SnapshotUnknown(wanted.to_owned());
    let (volume, snapshot) = state.find_snapshot(wanted).ok_or_else(unknown)?;
    let is_other = |named: &String| *named != volume.name && *named != volume.id.to_string();
    if name.volume.as_ref().is_some_and(is_other) {
        let (snapshot, volume) = (wanted.to_owned(), volume.name.clone());
        return Err(OpenExportError::SnapshotForeign { snapshot, volume });
    }
    match snapshot.phase {
        SnapshotPhase::Ready => Ok((volume, snapshot)),
        SnapshotPhase::Cutting => Err(OpenExportError::SnapshotNotReady(wanted.to_owned())),
        SnapshotPhase::Deleting | SnapshotPhase::Lost => Err(unknown()),
    }
}

/// The snapshot `wanted` with its volume, if the client may open it.
pub(super) fn admit<'a>(
    state: &'a ClusterState,
    open: &OpenExport,
    wanted: &str,
    policy: LeasePolicy,
) -> Result<(&'a Volume, &'a Snapshot), OpenExportError> {
    let (volume, snapshot) = find(state, &open.name, wanted)?;
    let is_allowed = match open.name.lease {
        _ if open.purpose == Purpose::Describe => true,
        Some(epoch) => snapshot.lease_of_epoch(epoch).is_some(),
        None => policy != LeasePolicy::Required,
    };
    if !is_allowed {
        return Err(OpenExportError::SnapshotNotLeased(wanted.to_owned()));
    }
    Ok((volume, snapshot))
}
