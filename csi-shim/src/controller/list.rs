//! ListVolumes and ControllerGetVolume, and the calls that ask only for health.
//!
//! Every volume of the cluster is listed, whoever made it. A token is the cluster's own: it stays
//! good when volumes come and go between pages.

use ballast_api::{rpc, v1 as api};
use ballast_attach::cluster::{Asking, ClusterError};
use tonic::Code;

use super::create::to_csi;
use crate::error::{CallError, required};
use crate::health;
use crate::v1::{
    ControllerGetVolumeHealthResponse, ControllerGetVolumeResponse,
    ControllerListVolumeHealthRequest, ControllerListVolumeHealthResponse, ListVolumesRequest,
    ListVolumesResponse, controller_get_volume_response, list_volumes_response,
};

pub(super) async fn volumes(
    asking: &Asking,
    request: &ListVolumesRequest,
) -> Result<ListVolumesResponse, CallError> {
    let (entries, next_token) =
        page(asking, request.max_entries, &request.starting_token, |volume| Some(entry(volume)))
            .await?;
    Ok(ListVolumesResponse { entries, next_token })
}

pub(super) async fn unhealthy(
    asking: &Asking,
    request: &ControllerListVolumeHealthRequest,
) -> Result<ControllerListVolumeHealthResponse, CallError> {
    let entry = |volume: &api::Volume| {
        Some(health::of(volume)).filter(|health| !health.health_statuses.is_empty())
    };
    let (entries, next_token) =
        page(asking, request.max_entries, &request.starting_token, entry).await?;
    Ok(ControllerListVolumeHealthResponse { entries, next_token })
}

/// Some entries, and the token of those that follow.
type Page<T> = (Vec<T>, String);

/// A page of the volumes for which there is an `entry`.
async fn page<T>(
    asking: &Asking,
    max_entries: i32,
    token: &str,
    entry: fn(&api::Volume) -> Option<T>,
) -> Result<Page<T>, CallError> {
    let ask = |page_size, page_token| async move {
        let request = api::ListVolumesRequest { page_size, page_token };
        let mut page = asking.call::<rpc::ListVolumes>(request).await?;
        page.volumes.retain(|volume| volume.phase() != api::VolumePhase::Deleting);
        Ok((page.volumes.iter().filter_map(entry).collect(), page.next_page_token))
    };
    join_pages(page_length(max_entries)?, token, ask).await
}

pub(super) fn page_length(max_entries: i32) -> Result<usize, CallError> {
    usize::try_from(max_entries).map_err(|_| CallError::EntriesInvalid(max_entries))
}

/// Joins the cluster's pages until they hold `wanted` entries (0: all). `ask` takes the size and
/// the token of a page, and may leave entries out.
pub(super) async fn join_pages<T, F: Future<Output = Result<Page<T>, ClusterError>>>(
    wanted: usize,
    token: &str,
    ask: impl Fn(u32, String) -> F,
) -> Result<Page<T>, CallError> {
    let (mut entries, mut token) = (Vec::new(), token.to_owned());
    loop {
        let left = u32::try_from(wanted.saturating_sub(entries.len())).unwrap_or(0);
        let (page, next) = match ask(left, token.clone()).await {
            Err(error) if error.is(Code::InvalidArgument) => {
                return Err(CallError::TokenInvalid(token));
            }
            page => page?,
        };
        entries.extend(page);
        let is_full = wanted != 0 && entries.len() >= wanted;
        if is_full || next.is_empty() || next == token {
            return Ok((entries, next));
        }
        token = next;
    }
}

pub(super) async fn volume(
    asking: &Asking,
    id: &str,
) -> Result<ControllerGetVolumeResponse, CallError> {
    let (volume, _) = asking.volume(required("volume_id", id)?).await?;
    let status = controller_get_volume_response::VolumeStatus {
        published_node_ids: holders(&volume),
        volume_condition: Some(health::condition(&health::of(&volume))),
    };
    Ok(ControllerGetVolumeResponse { volume: Some(to_csi(&volume)), status: Some(status) })
}

pub(super) async fn health(
    asking: &Asking,
    id: &str,
) -> Result<ControllerGetVolumeHealthResponse, CallError> {
    let (volume, _) = asking.volume(required("volume_id", id)?).await?;
    Ok(ControllerGetVolumeHealthResponse { volume_health: Some(health::of(&volume)) })
}

fn entry(volume: &api::Volume) -> list_volumes_response::Entry {
    let status = list_volumes_response::VolumeStatus {
        published_node_ids: holders(volume),
        volume_condition: Some(health::condition(&health::of(volume))),
    };
    list_volumes_response::Entry { volume: Some(to_csi(volume)), status: Some(status) }
}

fn holders(volume: &api::Volume) -> Vec<String> {
    volume.leases.iter().map(|lease| lease.host.clone()).collect()
}
