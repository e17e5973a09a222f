//! Lists the blocks of a snapshot that have changed since an older one, or all its data.

use ballast_block::SnapshotId;
use ballast_block::changed::ChangedPage;
use ballast_block::geometry::BLOCK_SIZE_U64;
use ballast_cluster::snapshots::SnapshotError;
use ballast_cluster::{ClusterState, Snapshot};
use ballast_volume::changed::NotListed;

use super::{Admin, AdminError};
use crate::groups::ChangedAskV1;

/// What the names of a request stand for.
#[derive(Clone, Debug)]
pub struct Listed {
    /// The snapshot whose blocks are listed.
    pub snapshot: Snapshot,
    /// The older one.
    pub since: Option<SnapshotId>,
}

/// The first changes of the snapshot of that name or id, from the block `from` on. `since` may
/// also be the id of a deleted snapshot. For any shard.
pub async fn list(
    admin: &Admin,
    name_or_id: &str,
    since: Option<&str>,
    from: u64,
) -> Result<(Listed, ChangedPage), AdminError> {
    let find = |state: &ClusterState| {
        let snapshot = ready(state, name_or_id)?;
        let since = since.map(|since| older(state, &snapshot, since)).transpose()?;
        Ok((snapshot, since))
    };
    let (snapshot, since) = admin.surely(find).await?;
    let page = page_of(admin, &snapshot, since, from).await?;
    Ok((Listed { snapshot, since }, page))
}

/// The same for a snapshot that is cut, also a hidden one.
pub(super) async fn page_of(
    admin: &Admin,
    snapshot: &Snapshot,
    since: Option<SnapshotId>,
    from: u64,
) -> Result<ChangedPage, AdminError> {
    let volume = admin
        .cluster_state()
        .volume(snapshot.volume)
        .map(|volume| (volume.part.group_id, volume.name.clone()));
    let (group_id, volume) = volume.ok_or(AdminError::SnapshotUnknown(snapshot.name.clone()))?;
    let ask = ChangedAskV1::new(snapshot.id, since, from.min(snapshot.size_bytes / BLOCK_SIZE_U64));
    let since = since.unwrap_or_default();
    admin.groups.changed_blocks(group_id, &ask).await.map_err(|refusal| match refusal {
        NotListed::NotHere => {
            AdminError::NotRead(volume, "none that answers has the snapshot".to_owned())
        }
        NotListed::SinceUnknown => AdminError::BookmarkUnknown { volume, since },
        NotListed::SinceIsNewer => AdminError::SinceIsNewer(since),
    })
}

fn ready(state: &ClusterState, name_or_id: &str) -> Result<Snapshot, AdminError> {
    let found = state.find_snapshot(name_or_id);
    let (_, snapshot) = found.ok_or_else(|| AdminError::SnapshotUnknown(name_or_id.to_owned()))?;
    snapshot.check_ready().map_err(|refusal| AdminError::Refused(refusal.into()))?;
    Ok(snapshot.clone())
}

fn older(state: &ClusterState, newer: &Snapshot, since: &str) -> Result<SnapshotId, AdminError> {
    let older = match ready(state, since) {
        // Only the volume's replicas know its bookmarks.
        Err(unknown @ AdminError::SnapshotUnknown(_)) => return since.parse().map_err(|_| unknown),
        found => found?,
    };
    if older.volume != newer.volume {
        let (one, other) = (older.name, newer.name.clone());
        return Err(AdminError::Refused(SnapshotError::SnapshotsUnrelated { one, other }.into()));
    }
    // A replica that has not applied its cut yet would not know it.
    if older.sequence > newer.sequence {
        Err(AdminError::SinceIsNewer(older.id))
    } else {
        Ok(older.id)
    }
}
