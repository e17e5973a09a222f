//! The GroupController service: snapshots of several volumes at one moment.
//!
//! A member is an ordinary snapshot, which DeleteSnapshot deletes alone. Only the answers here name
//! its group: the sidecar never deletes a snapshot that ListSnapshots shows in a group, and Velero
//! deletes nothing but members.

use ballast_api::{rpc, v1 as api};
use ballast_attach::cluster::{Asking, ClusterError};
use ballast_attach::names::is_volume_id;
use tonic::{Code, Request, Response, Status};

use super::ControllerService;
use super::snapshots::{self, time_of, undecided_unless_refused};
use crate::answer::service;
use crate::error::{CallError, required};
use crate::v1::group_controller_server::GroupController;
use crate::v1::group_controller_service_capability::{self as capability, Rpc, Type};
use crate::v1::*;
use crate::{names, parameters};

impl ControllerService {
    async fn create_group(
        &self,
        asking: &Asking,
        request: CreateVolumeGroupSnapshotRequest,
    ) -> Result<CreateVolumeGroupSnapshotResponse, CallError> {
        let name = names::volume_name(required("name", &request.name)?);
        let volumes = request.source_volume_ids;
        if volumes.is_empty() {
            return Err(CallError::FieldMissing("source_volume_ids"));
        }
        parameters::check_for_group(&request.parameters)?;
        for volume in &volumes {
            if !is_volume_id(required("source_volume_ids", volume)?) {
                return Err(ClusterError::VolumeUnknown(volume.clone()).into());
            }
        }
        let _held = self.hold_snapshot(&format!("group/{name}"))?;
        let request =
            api::CreateSnapshotGroupRequest { name: name.clone(), volumes, ..Default::default() };
        let group = asking
            .call::<rpc::CreateSnapshotGroup>(request)
            .await
            .and_then(|answer| answer.group.ok_or(ClusterError::AnswerIncomplete("group")))
            .map_err(|error| undecided_unless_refused(name, error.into()))?;
        Ok(CreateVolumeGroupSnapshotResponse { group_snapshot: Some(to_csi(&group)) })
    }
}

/// Deletes the members that are left, if there are any.
async fn delete(
    asking: &Asking,
    request: &DeleteVolumeGroupSnapshotRequest,
) -> Result<DeleteVolumeGroupSnapshotResponse, CallError> {
    if let Some(group) = find(asking, &request.group_snapshot_id, &request.snapshot_ids).await? {
        let request = api::DeleteSnapshotGroupRequest { group: group.id.clone(), force: false };
        asking.call::<rpc::DeleteSnapshotGroup>(request).await?;
    }
    Ok(DeleteVolumeGroupSnapshotResponse {})
}

async fn get(
    asking: &Asking,
    request: &GetVolumeGroupSnapshotRequest,
) -> Result<GetVolumeGroupSnapshotResponse, CallError> {
    let id = &request.group_snapshot_id;
    let group = find(asking, id, &request.snapshot_ids).await?;
    let group = group.ok_or_else(|| CallError::GroupUnknown(id.clone()))?;
    Ok(GetVolumeGroupSnapshotResponse { group_snapshot: Some(to_csi(&group)) })
}

/// A group by its id, never by its name. All of `members` must be its own, or have been.
async fn find(
    asking: &Asking,
    id: &str,
    members: &[String],
) -> Result<Option<api::SnapshotGroup>, CallError> {
    if !is_volume_id(required("group_snapshot_id", id)?) {
        return Ok(None);
    }
    let request = api::GetSnapshotGroupRequest { group: id.to_owned(), fresh: true };
    let group = match asking.call::<rpc::GetSnapshotGroup>(request).await {
        Err(error) if error.is(Code::NotFound) => return Ok(None),
        found => found?.group,
    };
    let group = group.ok_or(ClusterError::AnswerIncomplete("group"))?;
    let own =
        || group.snapshots.iter().map(|snapshot| &snapshot.id).chain(&group.deleted_snapshot_ids);
    match members.iter().find(|member| !own().any(|id| id == *member)) {
        None => Ok(Some(group)),
        Some(other) => {
            let snapshot = required("snapshot_ids", other)?.to_owned();
            Err(CallError::NotInGroup { snapshot, group: group.id })
        }
    }
}

fn to_csi(group: &api::SnapshotGroup) -> VolumeGroupSnapshot {
    let member =
        |snapshot| Snapshot { group_snapshot_id: group.id.clone(), ..snapshots::to_csi(snapshot) };
    let snapshots: Vec<Snapshot> = group.snapshots.iter().map(member).collect();
    VolumeGroupSnapshot {
        group_snapshot_id: group.id.clone(),
        creation_time: Some(time_of(group.created_at_ms)),
        ready_to_use: snapshots.iter().all(|snapshot| snapshot.ready_to_use),
        snapshots,
    }
}

service! {
    impl GroupController for ControllerService {
        create_volume_group_snapshot(CreateVolumeGroupSnapshotRequest.name)
            -> CreateVolumeGroupSnapshotResponse
            = change(async |this, asking, request| this.create_group(&asking, request).await);
        delete_volume_group_snapshot(DeleteVolumeGroupSnapshotRequest.group_snapshot_id)
            -> DeleteVolumeGroupSnapshotResponse
            = change(async |_, asking, request| delete(&asking, &request).await);
        get_volume_group_snapshot(GetVolumeGroupSnapshotRequest.group_snapshot_id)
            -> GetVolumeGroupSnapshotResponse
            = read(async |_, asking, request| get(&asking, &request).await);
    }

    async fn group_controller_get_capabilities(
        &self,
        _: Request<GroupControllerGetCapabilitiesRequest>,
    ) -> Result<Response<GroupControllerGetCapabilitiesResponse>, Status> {
        let all = Rpc { r#type: capability::rpc::Type::CreateDeleteGetVolumeGroupSnapshot as i32 };
        let capabilities = vec![GroupControllerServiceCapability { r#type: Some(Type::Rpc(all)) }];
        Ok(Response::new(GroupControllerGetCapabilitiesResponse { capabilities }))
    }
}
