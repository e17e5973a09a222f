//! ListVolumes and ControllerGetVolume, and the calls that ask only for health.
//!
//! Every volume of the cluster is listed, whoever made it. A token is the cluster's own: it stays
//! good when volumes come and go between pages.

use ballast_api::v1 as api;
use ballast_attach::cluster::Asking;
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

/// One page and the next one's token; all entries when no length is given.
async fn page<T>(
    asking: &Asking,
    length: i32,
    token: &str,
    entry: fn(&api::Volume) -> Option<T>,
) -> Result<(Vec<T>, String), CallError> {
    let wanted = usize::try_from(length).map_err(|_| CallError::EntriesInvalid(length))?;
    let (mut entries, mut token) = (Vec::new(), token.to_owned());
    loop {
        let left = wanted.saturating_sub(entries.len());
        let page = api::ListVolumesRequest {
            page_size: u32::try_from(left).unwrap_or(0),
            page_token: token.clone(),
        };
        let page = match asking.ask(async |client| client.list_volumes(page.clone()).await).await {
            Err(error) if error.is(Code::InvalidArgument) => {
                return Err(CallError::TokenInvalid(token));
            }
            page => page?,
        };
        let there =
            page.volumes.iter().filter(|volume| volume.phase() != api::VolumePhase::Deleting);
        entries.extend(there.filter_map(entry));
        let full = wanted != 0 && entries.len() >= wanted;
        if full || page.next_page_token.is_empty() || page.next_page_token == token {
            return Ok((entries, page.next_page_token));
        }
        token = page.next_page_token;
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
