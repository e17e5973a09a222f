//! Lists the blocks of a snapshot that have changed since an older one, or all its data.

use ballast_api::{rpc, v1 as api};
use ballast_block::SnapshotId;
use ballast_block::changed::{ChangedPage, ChangedRun};
use ballast_block::geometry::BLOCK_SIZE_U64;
use ballast_cluster::snapshots::SnapshotError;
use ballast_cluster::{ClusterState, Coded, Snapshot};
use ballast_node::groups::ChangedAskV1;
use ballast_secure::Role;
use ballast_volume::changed::NotListed;

use crate::control::{Control, find_snapshot, given};
use crate::error::{LookupError, Result, unreadable};
use crate::server::{CONTROLLERS, Context, Handler, Needs};

#[derive(Debug, thiserror::Error, Coded)]
pub enum ChangedBlocksError {
    /// The volume has neither that snapshot nor its bookmark.
    #[code(NotFound)]
    #[error(
        "volume {volume:?} has no record of the changes since snapshot {since}: make a full copy"
    )]
    BookmarkUnknown { volume: String, since: SnapshotId },
    #[code(InvalidArgument)]
    #[error(
        "snapshot {0} is the newer of the two: changes can be listed only since the older snapshot"
    )]
    SinceIsNewer(SnapshotId),
    #[code(OutOfRange)]
    #[error(
        "offset {offset_bytes} is beyond the end of snapshot {name:?}, which has {size_bytes} \
         bytes"
    )]
    OffsetBeyondSnapshot { offset_bytes: u64, name: String, size_bytes: u64 },
}

impl Handler for rpc::ListChangedBlocks {
    const ROLES: &[Role] = CONTROLLERS;
    const NEEDS: Needs = Needs::Accepted;

    async fn run(cx: &Context, request: Self::Request) -> Result<Self::Response> {
        let api::ListChangedBlocksRequest { snapshot, since, offset_bytes } = request;
        let (volume, from) = (cx.volume_of_snapshot(&snapshot), offset_bytes / BLOCK_SIZE_U64);
        let listed = cx.near(volume, async move |control: &Control| {
            list(control, &snapshot, given(&since), from).await
        });
        let (Snapshot { id, name, size_bytes, .. }, since, page) = listed.await?;
        if offset_bytes > size_bytes {
            return Err(ChangedBlocksError::OffsetBeyondSnapshot {
                offset_bytes,
                name,
                size_bytes,
            }
            .into());
        }
        let extent = |ChangedRun { blocks, is_data }| api::ChangedExtent {
            offset_bytes: blocks.start * BLOCK_SIZE_U64,
            length_bytes: (blocks.end - blocks.start) * BLOCK_SIZE_U64,
            hole: !is_data,
        };
        Ok(api::ListChangedBlocksResponse {
            extents: page.runs.into_iter().map(extent).collect(),
            next_offset_bytes: page.end * BLOCK_SIZE_U64,
            size_bytes,
            snapshot_id: id.to_string(),
            since_id: since.map_or_default(|id| id.to_string()),
        })
    }
}

/// The first changes of the snapshot of that name or id, from the block `from` on. `since` may
/// also be the id of a deleted snapshot. Also returns what the names stand for.
pub async fn list(
    control: &Control,
    name_or_id: &str,
    since: Option<&str>,
    from: u64,
) -> Result<(Snapshot, Option<SnapshotId>, ChangedPage)> {
    let find = |state: &ClusterState| {
        let snapshot = ready(state, name_or_id)?;
        let since = since.map(|since| older(state, &snapshot, since)).transpose()?;
        Ok((snapshot, since))
    };
    let (snapshot, since) = control.look_up(find).await?;
    let page = page_of(control, &snapshot, since, from).await?;
    Ok((snapshot, since, page))
}

/// The same for a snapshot that is cut, also a hidden one.
pub(crate) async fn page_of(
    control: &Control,
    snapshot: &Snapshot,
    since: Option<SnapshotId>,
    from: u64,
) -> Result<ChangedPage> {
    let volume = control
        .state()
        .volume(snapshot.volume)
        .map(|volume| (volume.part.group_id, volume.name.clone()));
    let (group_id, volume) = volume.ok_or(LookupError::SnapshotNotFound(snapshot.name.clone()))?;
    let ask = ChangedAskV1::new(snapshot.id, since, from.min(snapshot.size_bytes / BLOCK_SIZE_U64));
    let since = since.unwrap_or_default();
    control.groups.changed_blocks(group_id, &ask).await.map_err(|refusal| match refusal {
        NotListed::NotHere => unreadable(&volume, "no reachable replica has the snapshot"),
        NotListed::SinceUnknown => ChangedBlocksError::BookmarkUnknown { volume, since }.into(),
        NotListed::SinceIsNewer => ChangedBlocksError::SinceIsNewer(since).into(),
    })
}

fn ready(state: &ClusterState, name_or_id: &str) -> Result<Snapshot> {
    let (_, snapshot) = find_snapshot(state, name_or_id)?;
    snapshot.check_ready()?;
    Ok(snapshot.clone())
}

fn older(state: &ClusterState, newer: &Snapshot, since: &str) -> Result<SnapshotId> {
    let older = match ready(state, since) {
        // Only the volume's replicas know its bookmarks.
        Err(unknown) if unknown.is(LookupError::SNAPSHOT_NOT_FOUND) => {
            return since.parse().map_err(|_| unknown);
        }
        found => found?,
    };
    if older.volume != newer.volume {
        let (one, other) = (older.name, newer.name.clone());
        return Err(SnapshotError::SnapshotsUnrelated { one, other }.into());
    }
    // A replica that has not applied its cut yet would not know it.
    if older.sequence > newer.sequence {
        Err(ChangedBlocksError::SinceIsNewer(older.id).into())
    } else {
        Ok(older.id)
    }
}
