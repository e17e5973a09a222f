//! Lists, confirms and rotates keys, on shard 0.

use std::time::{Duration, Instant};

use ballast_api::v1 as api;
use ballast_block::KeyId;
use ballast_node::admin::keys;
use ballast_node::groups::Cover;
use ballast_node::node::Node;
use ballast_secure::NVME_KEY;
use tonic::{Request, Status};

use super::Service;
use crate::admin::ancestry::handle;
use crate::admin::status::keys::wrapped_before;
use crate::admin::{errors, status};

/// After this long, a call for a rewrap asks no further volumes and tells where to go on.
const REWRAP_CALL: Duration = Duration::from_secs(5);

/// Volumes that are asked to rewrap their keys at a time. Each wakes its group.
const REWRAPS_MAX: usize = 32;

/// Its old versions are removed when no host needs them, whatever a volume would.
fn check_is_for_volumes(name: &str) -> Result<(), Status> {
    let why = "the key nvme is for the secrets of NVMe hosts: give volumes another";
    if name == NVME_KEY { Err(Status::invalid_argument(why)) } else { Ok(()) }
}

async fn adopt(service: &Service, name: &str) -> Result<KeyId, Status> {
    check_is_for_volumes(name)?;
    let name = name.to_owned();
    let adopt = async move |node: Node| keys::adopt(node.admin(), &name).await;
    service.ask(adopt).await?.map_err(errors::status)
}

/// Checks that all nodes have a new volume's key. A repeated request needs none.
pub(super) async fn before_creation(
    service: &Service,
    request: &api::CreateVolumeRequest,
) -> Result<(), Status> {
    let name = request.name.clone();
    let exists = async move |node: Node| node.admin().find_volume(&name).is_ok();
    if !request.encryption_key.is_empty() && !service.ask(exists).await? {
        adopt(service, &request.encryption_key).await?;
    }
    Ok(())
}

pub(super) async fn list(service: &Service, brief: bool) -> Result<api::ListKeysResponse, Status> {
    service.check_has_joined().await?;
    let seen = service.status_report_of(if brief { Cover::NODE } else { Cover::All }).await?;
    Ok(seen.study(|seen| status::keys::list(&seen)).await)
}

pub(super) async fn confirm(
    service: &Service,
    request: Request<api::ConfirmKeyRequest>,
) -> Result<api::ConfirmKeyResponse, Status> {
    let fingerprint = request.get_ref().file_fingerprint;
    let change =
        service.event(&request, "confirm the copy of a key", &format!("{fingerprint:016x}"));
    let done = async {
        let copied = async move |node: Node| keys::copied(node.admin(), fingerprint).await;
        let key = service.ask(copied).await?.map_err(errors::status)?;
        // The copy would pass for all that the volumes need.
        if let Some(volume) = wrapped_before(&service.status_report().await?, &key).first() {
            return Err(Status::failed_precondition(format!(
                "volume {} needs an older version than {key}: run `ballastctl key rewrap {}` first",
                handle(volume),
                key.name
            )));
        }
        let answer = api::ConfirmKeyResponse { key: key.to_string() };
        let confirm = async move |node: Node| keys::confirm(node.admin(), key).await;
        service.ask(confirm).await?.map(|()| answer).map_err(errors::status)
    };
    change.came_to(done.await)
}

pub(super) async fn rewrap(
    service: &Service,
    request: Request<api::RewrapKeyRequest>,
) -> Result<api::RewrapKeyResponse, Status> {
    let api::RewrapKeyRequest { name, from } = request.get_ref().clone();
    let change = service.event(&request, "rewrap with key", &name);
    let done = async {
        let (key, end) = (adopt(service, &name).await?, Instant::now() + REWRAP_CALL);
        let seen = service.status_report().await?;
        let old =
            wrapped_before(&seen, &key).into_iter().filter(|volume| volume.group_id.0 >= from);
        let old = Vec::from_iter(old.map(|volume| (volume.group_id.0, volume.id)));
        for (nth, some) in old.chunks(REWRAPS_MAX).enumerate() {
            if nth > 0 && Instant::now() > end {
                return Ok(api::RewrapKeyResponse { version: key.version, next: Some(some[0].0) });
            }
            let volumes = Vec::from_iter(some.iter().map(|(_, id)| *id));
            let rewrap = async move |node: Node| keys::rewrap(node.admin(), volumes).await;
            service.ask(rewrap).await?.map_err(errors::status)?;
        }
        Ok(api::RewrapKeyResponse { version: key.version, next: None })
    };
    change.came_to_if(done.await, |_| from == 0)
}

pub(super) async fn rekey(
    service: &Service,
    request: Request<api::RekeyVolumeRequest>,
) -> Result<api::RekeyVolumeResponse, Status> {
    let api::RekeyVolumeRequest { volume, key } = request.get_ref().clone();
    check_is_for_volumes(&key)?;
    let change = service.event(&request, "rekey volume", &volume);
    let rekey = async move |node: Node| {
        let key = Some(&*key).filter(|key| !key.is_empty());
        keys::rekey(node.admin(), &volume, key).await.map_err(errors::status)
    };
    let volume = change.came_to(service.ask(rekey).await.flatten())?;
    Ok(api::RekeyVolumeResponse { volume_id: volume.id.to_string() })
}
