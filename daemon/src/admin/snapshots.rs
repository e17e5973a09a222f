//! Snapshot operations. None collects a status report, so their time does not grow with it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ballast_api::v1 as api;
use ballast_block::changed::ChangedRun;
use ballast_block::geometry::BLOCK_SIZE_U64;
use ballast_block::{Epoch, VolumeId};
use ballast_node::admin::AdminError;
use ballast_node::admin::changed_blocks::{self, Listed};
use ballast_node::cluster::snapshots::SnapshotCommand;
use ballast_node::cluster::volumes::VolumeCommand;
use ballast_node::cluster::{ClusterState, Snapshot, Volume};
use ballast_node::node::Node;
use futures_util::future::join_all;
use tonic::Status;
use uuid::Uuid;

use super::access::Access;
use super::ancestry::{Clones, api_reader};
use super::errors::{snapshot_unknown, status, volume_unknown};
use super::volumes::{ready_max, surely};

/// The most snapshots in one page, and the most clones and leases before its last snapshot. Keeps a
/// reply well under 4 MiB, the message limit of most clients.
const PAGE_MAX: usize = 1000;
const PAGE_NAMES_MAX: usize = 4000;
/// Longest wait for the space of a volume's snapshots. The answer is useful without it.
const SPACE_MAX: Duration = Duration::from_secs(3);

/// The longest page token, in bytes. CSI passes it on, and allows no longer string.
const TOKEN_BYTES_MAX: usize = 128;

/// A snapshot's place in the list: its volume's name and id, its time and its id.
type Place<'a> = (&'a str, Uuid, u64, Uuid);

/// The volumes whose snapshots are in an answer, with their shards.
pub type Owners = BTreeSet<VolumeId>;

fn shown(state: &ClusterState, snapshot: &Snapshot) -> Result<api::Snapshot, Status> {
    let volume = state.volume(snapshot.volume).ok_or_else(|| snapshot_unknown(&snapshot.name))?;
    Ok(Clones::of(state, [snapshot].into_iter()).snapshot(volume, snapshot))
}

/// Takes a snapshot and waits until it is ready. Quickest on the volume's shard.
pub async fn create(
    node: Node,
    request: api::CreateSnapshotRequest,
    timeout: Option<Duration>,
) -> Result<api::CreateSnapshotResponse, Status> {
    let (admin, api::CreateSnapshotRequest { volume, name, request_id }) = (node.admin(), request);
    let id = super::jobs::optional_id(&request_id)?;
    let before = admin.find_snapshot(&name).map(|snapshot| snapshot.id);
    let snapshot =
        admin.create_snapshot_for(id, &volume, &name, ready_max(timeout)).await.map_err(status)?;
    let existed = before == Ok(snapshot.id);
    let snapshot = Some(shown(&admin.cluster_state(), &snapshot)?);
    Ok(api::CreateSnapshotResponse { snapshot, existed })
}

/// One snapshot, without its space.
pub async fn get(
    node: Node,
    request: api::GetSnapshotRequest,
) -> Result<(api::Snapshot, Owners), Status> {
    if request.fresh {
        node.admin().hear_all().await.map_err(status)?;
    }
    let find = |state: &ClusterState| {
        let found = state.find_snapshot(&request.snapshot);
        let (volume, snapshot) = found.ok_or_else(|| snapshot_unknown(&request.snapshot))?;
        Ok((shown(state, snapshot)?, [volume.id].into()))
    };
    surely(&node, find).await
}

/// One page of the list of snapshots, without their space.
pub async fn list(
    node: Node,
    request: api::ListSnapshotsRequest,
) -> Result<(api::ListSnapshotsResponse, Owners), Status> {
    if request.fresh {
        node.admin().hear_all().await.map_err(status)?;
    }
    surely(&node, |state| page(state, &request)).await
}

fn place<'a>(volume: &'a Volume, snapshot: &Snapshot) -> Place<'a> {
    (&volume.name, volume.id.0, snapshot.created_at_ms, snapshot.id.0)
}

/// With a long name the ids are in base 36. Other tokens have the form that older nodes read.
fn token_of((name, volume, at_ms, id): Place<'_>) -> String {
    let plain = format!("{name}/{volume}/{at_ms}/{id}");
    if plain.len() <= TOKEN_BYTES_MAX {
        return plain;
    }
    let [volume, at_ms, id] = [volume.as_u128(), at_ms.into(), id.as_u128()].map(|number| {
        let rests =
            std::iter::successors(Some(number), |rest| Some(rest / 36).filter(|rest| *rest > 0));
        let digits: Vec<char> =
            rests.filter_map(|rest| char::from_digit((rest % 36) as u32, 36)).collect();
        digits.iter().rev().collect::<String>()
    });
    format!("{name}.{volume}.{at_ms}.{id}")
}

fn parse_token(token: &str) -> Option<Place<'_>> {
    if let [name, volume, at_ms, id] = token.split('/').collect::<Vec<_>>()[..] {
        return Some((name, volume.parse().ok()?, at_ms.parse().ok()?, id.parse().ok()?));
    }
    let [name, volume, at_ms, id] = token.split('.').collect::<Vec<_>>()[..] else { return None };
    let uuid = |digits| u128::from_str_radix(digits, 36).ok().map(Uuid::from_u128);
    Some((name, uuid(volume)?, u64::from_str_radix(at_ms, 36).ok()?, uuid(id)?))
}

/// The volume of that name or id, and the deleted ones that had that name.
fn volumes_called<'a>(state: &'a ClusterState, name: &str) -> Result<Vec<&'a Volume>, Status> {
    let deleted = state.volumes().filter(|volume| volume.is_deleted() && volume.name == name);
    let all: Vec<&Volume> = deleted.chain(state.find_any_volume(name)).collect();
    if all.is_empty() { Err(volume_unknown(name)) } else { Ok(all) }
}

fn page(
    state: &ClusterState,
    request: &api::ListSnapshotsRequest,
) -> Result<(api::ListSnapshotsResponse, Owners), Status> {
    let after = match request.page_token.as_str() {
        "" => Place::default(),
        token => parse_token(token).ok_or_else(|| {
            Status::invalid_argument(format!("page token {token:?} is none of this server"))
        })?,
    };
    let mut volumes: Vec<&Volume> = match request.volume.as_str() {
        "" => state.volumes().collect(),
        name => volumes_called(state, name)?,
    };
    volumes.retain(|volume| {
        !volume.snapshots.is_empty() && (&*volume.name, volume.id.0) >= (after.0, after.1)
    });
    volumes.sort_by_key(|volume| (&volume.name, volume.id));
    let mut rest = volumes.into_iter().flat_map(|volume| {
        let is_wanted = |snapshot: &&Snapshot| request.with_deleted || snapshot.is_listed();
        let wanted = volume.snapshots.iter().filter(is_wanted);
        let mut snapshots: Vec<_> =
            wanted.filter(|snapshot| place(volume, snapshot) > after).collect();
        snapshots.sort_by_key(|snapshot| place(volume, snapshot));
        snapshots.into_iter().map(move |snapshot| (volume, snapshot))
    });
    let wanted = match request.page_size as usize {
        0 => PAGE_MAX,
        size => size.min(PAGE_MAX),
    };
    let (mut page, mut names) = (Vec::new(), 0);
    while page.len() < wanted
        && names < PAGE_NAMES_MAX
        && let Some((volume, snapshot)) = rest.next()
    {
        names += snapshot.clones as usize + snapshot.leases.len();
        page.push((volume, snapshot));
    }
    let last = rest.next().and(page.last()).map(|(volume, snapshot)| place(volume, snapshot));
    let token = last.map(token_of);
    let clones = Clones::of(state, page.iter().map(|(_, snapshot)| *snapshot));
    let answer = api::ListSnapshotsResponse {
        snapshots: page
            .iter()
            .map(|(volume, snapshot)| clones.snapshot(volume, snapshot))
            .collect(),
        next_page_token: token.unwrap_or_default(),
    };
    Ok((answer, page.iter().map(|(volume, _)| volume.id).collect()))
}

/// Fills in `held_bytes`, as far as a replica answers.
pub async fn add_space(access: &Access, owners: Owners, snapshots: &mut [api::Snapshot]) {
    let find = async move |node: Node| {
        let state = node.admin().cluster_state();
        let known = owners.into_iter().filter_map(|id| state.volume(id));
        Vec::from_iter(
            known.map(|volume| (volume.id, state.shard_for(node.identity().node, &volume.part))),
        )
    };
    let owners = access.first().ask(find).await.unwrap_or_default();
    let of_volume = async |(volume, near): (VolumeId, _)| {
        let ask = async move |node: Node| node.admin().snapshot_bytes(volume).await.ok();
        let asked = access.near(near).ask(ask);
        tokio::time::timeout(SPACE_MAX, asked).await.ok()?.ok()?
    };
    let answers = join_all(owners.into_iter().map(of_volume)).await;
    let held = answers.into_iter().flatten().flatten();
    let held: BTreeMap<String, u64> = held.map(|(id, bytes)| (id.to_string(), bytes)).collect();
    for snapshot in snapshots {
        snapshot.held_bytes = held.get(&snapshot.id).copied();
    }
}

/// Deletes a snapshot. Quickest on its volume's shard.
pub async fn delete(
    node: Node,
    request: api::DeleteSnapshotRequest,
) -> Result<api::DeleteSnapshotResponse, Status> {
    let admin = node.admin();
    let id = match admin.find_snapshot_surely(&request.snapshot).await {
        Ok(snapshot) => snapshot.id,
        Err(AdminError::SnapshotUnknown(_)) => return Ok(Default::default()),
        Err(error) => return Err(status(error)),
    };
    let deleted = admin.delete_snapshot(&id.to_string(), request.force).await.map_err(status)?;
    let state = admin.cluster_state();
    let stays = state.snapshot(id).map(|(_, snapshot)| snapshot);
    Ok(api::DeleteSnapshotResponse { deleted, clones: Clones::of(&state, stays.into_iter()).all() })
}

/// One page of a snapshot's changes. Quickest on its volume's shard.
pub async fn changed(
    node: Node,
    request: api::ListChangedBlocksRequest,
) -> Result<api::ListChangedBlocksResponse, Status> {
    let api::ListChangedBlocksRequest { snapshot, since, offset_bytes } = request;
    let (older, from) =
        (Some(&*since).filter(|name| !name.is_empty()), offset_bytes / BLOCK_SIZE_U64);
    let listed = changed_blocks::list(node.admin(), &snapshot, older, from).await;
    let (Listed { snapshot, since }, page) = listed.map_err(status)?;
    let Snapshot { id, name, size_bytes, .. } = snapshot;
    if offset_bytes > size_bytes {
        return Err(Status::out_of_range(format!(
            "offset {offset_bytes} is beyond snapshot {name:?}, which has {size_bytes} bytes"
        )));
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

/// Lets a host read a snapshot.
pub async fn acquire(
    node: Node,
    request: api::AcquireSnapshotLeaseRequest,
) -> Result<api::AcquireSnapshotLeaseResponse, Status> {
    let granted = node.admin().acquire_snapshot_lease(&request.snapshot, &request.host).await;
    let (snapshot, lease) = granted.map_err(status)?;
    let snapshot = Some(shown(&node.admin().cluster_state(), &snapshot)?);
    Ok(api::AcquireSnapshotLeaseResponse { lease: Some(api_reader(&lease)), snapshot })
}

/// Ends a host's lease of a snapshot.
pub async fn release(
    node: Node,
    request: api::ReleaseSnapshotLeaseRequest,
) -> Result<api::ReleaseSnapshotLeaseResponse, Status> {
    let api::ReleaseSnapshotLeaseRequest { snapshot, host, epoch } = request;
    let released = node.admin().release_snapshot_lease(&snapshot, &host, Epoch::new(epoch)).await;
    Ok(api::ReleaseSnapshotLeaseResponse { released: released.map_err(status)? })
}

#[cfg(test)]
mod tests {
    use ballast_node::cluster::Command;

    use super::*;
    use crate::admin::volumes::tests::with_snapshots;

    fn names(state: &ClusterState, request: &mut api::ListSnapshotsRequest) -> Vec<String> {
        let (page, _) = page(state, request).unwrap();
        request.page_token = page.next_page_token;
        page.snapshots.into_iter().map(|snapshot| snapshot.name).collect()
    }

    #[test]
    fn pages_go_by_volume_and_age_and_survive_deletions() {
        let mut state = with_snapshots(2, 3);
        let mut request = api::ListSnapshotsRequest { page_size: 2, ..Default::default() };
        assert_eq!(names(&state, &mut request), ["v-000-0", "v-000-1"]);
        for name in ["v-000-1", "v-001-0"] {
            let snapshot = state.snapshot_by_name(name).unwrap().1.id;
            state.apply(Command::Snapshot(SnapshotCommand::Delete { snapshot, force: false }));
        }
        assert_eq!(names(&state, &mut request), ["v-000-2", "v-001-1"]);
        assert_eq!(names(&state, &mut request), ["v-001-2"]);
        assert_eq!(request.page_token, "");
        (request.volume, request.with_deleted, request.page_size) = ("v-001".into(), true, 3);
        assert_eq!(names(&state, &mut request), ["v-001-0", "v-001-1", "v-001-2"]);
        assert_eq!(request.page_token, "", "a full last page has no successor");
    }

    #[test]
    fn a_page_is_bounded_and_bad_requests_are_refused() {
        let state = with_snapshots(3, 400);
        let mut request = api::ListSnapshotsRequest { page_size: u32::MAX, ..Default::default() };
        assert_eq!([(); 2].map(|()| names(&state, &mut request).len()), [1000, 200]);
        for token in ["7", "a/b/c/d", "v-000/"] {
            request.page_token = token.to_owned();
            assert_eq!(page(&state, &request).unwrap_err().code(), tonic::Code::InvalidArgument);
        }
        request = api::ListSnapshotsRequest { volume: "nothing".into(), ..Default::default() };
        assert_eq!(page(&state, &request).unwrap_err().code(), tonic::Code::NotFound);
    }

    #[test]
    fn a_token_fits_a_csi_string() {
        for length in [1, 40, 41, 63] {
            let name = "n".repeat(length);
            let place = (name.as_str(), Uuid::max(), 4_000_000_000_000, Uuid::from_u128(35));
            for place in
                [place, (place.0, place.3, place.2, place.1), (place.0, place.1, place.2, place.1)]
            {
                let token = token_of(place);
                assert!(token.len() <= TOKEN_BYTES_MAX, "{token}");
                assert_eq!(parse_token(&token), Some(place));
            }
        }
    }

    #[test]
    fn a_deleted_volume_is_found_by_its_id_and_its_last_name() {
        let mut state = with_snapshots(1, 1);
        let volume = state.volumes().next().unwrap().id;
        state.apply(Command::Volume(VolumeCommand::Delete { volume }));
        let of = |volume: String| {
            page(&state, &api::ListSnapshotsRequest { volume, ..Default::default() })
        };
        for asked in ["v-000".to_owned(), volume.to_string()] {
            assert!(of(asked).unwrap().0.snapshots[0].volume_deleted);
        }
    }
}
