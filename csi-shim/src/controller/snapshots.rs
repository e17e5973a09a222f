//! CreateSnapshot, DeleteSnapshot, ListSnapshots and GetSnapshot, and the GroupController service:
//! snapshots of several volumes at one moment.
//!
//! Lookups use the cluster's latest state: external-snapshotter asks by id whether a snapshot is
//! ready, and treats "not there" as an error. Only ids match, never names.
//!
//! A group's member is an ordinary snapshot, which DeleteSnapshot deletes alone. Only the answers
//! of GroupController name its group: the sidecar never deletes a snapshot that ListSnapshots shows
//! in a group, and Velero deletes nothing but members.

use ballast_api::{rpc, v1 as api};
use ballast_attach::cluster::{Asking, ClusterError};
use ballast_attach::names::is_volume_id;
use ballast_attach::steps::{self, Step};
use tonic::{Code, Request, Response, Status};

use super::volumes::{join_pages, page_length};
use super::{ControllerService, backups};
use crate::answer::service;
use crate::error::{CallError, known_id, required};
use crate::locks::Held;
use crate::size::to_wire;
use crate::v1::group_controller_server::GroupController;
use crate::v1::group_controller_service_capability::{self as capability, Rpc, Type};
use crate::v1::*;
use crate::{names, parameters};

/// The codes with which the cluster says that it has recorded no snapshot.
const NOTHING_RECORDED: [Code; 5] = [
    Code::InvalidArgument,
    Code::NotFound,
    Code::AlreadyExists,
    Code::FailedPrecondition,
    Code::ResourceExhausted,
];

impl ControllerService {
    /// Takes the snapshot, or finds it, and returns once it is ready. A backup is only cut by then.
    pub(super) async fn snapshot(
        &self,
        asking: &Asking,
        request: &CreateSnapshotRequest,
    ) -> Result<CreateSnapshotResponse, CallError> {
        let name = names::volume_name(required("name", &request.name)?);
        let volume = required("source_volume_id", &request.source_volume_id)?;
        let repository = parameters::repository_of(&request.parameters)?;
        known_id(volume)?;
        let _held = self.hold_snapshot(&name)?;
        if let Some(repository) = repository {
            let volume = volume.to_owned();
            let request = api::CreateNamedBackupRequest { name: name.clone(), volume, repository };
            let created = backups::create(asking, request).await;
            let snapshot = created.map_err(|error| undecided_unless_refused(name, error))?;
            return Ok(CreateSnapshotResponse { snapshot: Some(snapshot) });
        }
        let request = api::CreateSnapshotRequest {
            volume: volume.to_owned(),
            name: name.clone(),
            ..Default::default()
        };
        let snapshot = asking
            .call::<rpc::CreateSnapshot>(request)
            .await
            .and_then(|answer| answer.snapshot.ok_or(ClusterError::AnswerIncomplete("snapshot")))
            .map_err(|error| undecided_unless_refused(name, error.into()))?;
        steps::reached(Step::SnapshotCreated);
        Ok(CreateSnapshotResponse { snapshot: Some(to_csi(&snapshot)) })
    }

    /// Deletes a snapshot, if there is one. The cluster keeps what its clones still read.
    pub(super) async fn remove_snapshot(
        &self,
        asking: &Asking,
        request: &DeleteSnapshotRequest,
    ) -> Result<DeleteSnapshotResponse, CallError> {
        let id = required("snapshot_id", &request.snapshot_id)?;
        if backups::is_handle(id) {
            backups::delete(asking, id).await?;
        } else if is_volume_id(id) {
            let _held = self.hold_snapshot(id)?;
            let request = api::DeleteSnapshotRequest { snapshot: id.to_owned(), force: false };
            asking.call::<rpc::DeleteSnapshot>(request).await?;
            steps::reached(Step::SnapshotDeleted);
        }
        Ok(DeleteSnapshotResponse {})
    }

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
            known_id(required("source_volume_ids", volume)?)?;
        }
        let _held = self.hold_snapshot(&format!("group/{name}"))?;
        let request =
            api::CreateSnapshotGroupRequest { name: name.clone(), volumes, ..Default::default() };
        let group = asking
            .call::<rpc::CreateSnapshotGroup>(request)
            .await
            .and_then(|answer| answer.group.ok_or(ClusterError::AnswerIncomplete("group")))
            .map_err(|error| undecided_unless_refused(name, error.into()))?;
        Ok(CreateVolumeGroupSnapshotResponse { group_snapshot: Some(group_to_csi(&group)) })
    }

    /// Snapshots and volumes may have the same name, and no volume's name has a slash.
    fn hold_snapshot(&self, snapshot: &str) -> Result<Held, CallError> {
        let held = self.locks.hold(&format!("snapshot/{snapshot}"));
        held.map_err(|_| CallError::SnapshotCallRunning(snapshot.to_owned()))
    }
}

/// A snapshot by its id, ready or not. Sees every earlier commit.
///
/// # Errors
/// NOT_FOUND, also for a deleted snapshot and for a name.
pub(super) async fn find(asking: &Asking, id: &str) -> Result<api::Snapshot, CallError> {
    let unknown = || CallError::SnapshotUnknown(id.to_owned());
    if !is_volume_id(id) {
        return Err(unknown());
    }
    let request =
        api::GetSnapshotRequest { snapshot: id.to_owned(), fresh: true, with_space: false };
    match asking.call::<rpc::GetSnapshot>(request).await {
        Ok(answer) => Ok(answer.snapshot.ok_or(ClusterError::AnswerIncomplete("snapshot"))?),
        Err(error) if error.is(Code::NotFound) => Err(unknown()),
        Err(error) => Err(error.into()),
    }
}

/// After a final code the orchestrator drops the snapshot, and one that is still taken would stay
/// for ever. So every failure that leaves the outcome open asks for a retry.
fn undecided_unless_refused(name: String, error: CallError) -> CallError {
    match NOTHING_RECORDED.contains(&error.code()) {
        true => error,
        false => CallError::SnapshotUndecided { name, seen: Box::new(error) },
    }
}

/// One snapshot, ready or not.
pub(super) async fn get(asking: &Asking, id: &str) -> Result<GetSnapshotResponse, CallError> {
    let snapshot = match backups::is_handle(required("snapshot_id", id)?) {
        true => backups::find(asking, id).await?,
        false => to_csi(&find(asking, id).await?),
    };
    Ok(GetSnapshotResponse { snapshot: Some(snapshot) })
}

/// One page of the snapshots that are cut; all when no length is given. An unknown id matches
/// nothing. A backup is found only by its id.
pub(super) async fn list(
    asking: &Asking,
    request: &ListSnapshotsRequest,
) -> Result<ListSnapshotsResponse, CallError> {
    let wanted = page_length(request.max_entries)?;
    let volume = request.source_volume_id.as_str();
    if !volume.is_empty() && !is_volume_id(volume) {
        return Ok(ListSnapshotsResponse::default());
    }
    let ask = |page_size, page_token| async move {
        let request = api::ListSnapshotsRequest {
            volume: volume.to_owned(),
            page_size,
            page_token,
            fresh: true,
            ..Default::default()
        };
        let page = asking.call::<rpc::ListSnapshots>(request).await?;
        Ok((cut(page.snapshots).collect(), page.next_page_token))
    };
    let found = match request.snapshot_id.as_str() {
        "" => join_pages(wanted, &request.starting_token, ask).await,
        id if backups::is_handle(id) => {
            backups::find(asking, id).await.map(|snapshot| (vec![snapshot], String::new()))
        }
        id => find(asking, id).await.map(|snapshot| (cut([snapshot]).collect(), String::new())),
    };
    let (snapshots, next_token) = match found {
        Err(error) if error.code() == Code::NotFound => Default::default(),
        found => found?,
    };
    let of_volume = snapshots
        .into_iter()
        .filter(|snapshot| volume.is_empty() || snapshot.source_volume_id == volume);
    let entry = |snapshot| list_snapshots_response::Entry { snapshot: Some(snapshot) };
    Ok(ListSnapshotsResponse { entries: of_volume.map(entry).collect(), next_token })
}

/// The specification forbids listing a snapshot whose contents are not fixed yet.
fn cut(all: impl IntoIterator<Item = api::Snapshot>) -> impl Iterator<Item = Snapshot> {
    all.into_iter()
        .filter(|snapshot| snapshot.phase() != api::SnapshotPhase::Cutting)
        .map(|snapshot| to_csi(&snapshot))
}

pub(super) fn time_of(unix_ms: u64) -> prost_types::Timestamp {
    (std::time::UNIX_EPOCH + std::time::Duration::from_millis(unix_ms)).into()
}

fn to_csi(snapshot: &api::Snapshot) -> Snapshot {
    Snapshot {
        size_bytes: to_wire(snapshot.size_bytes),
        snapshot_id: snapshot.id.clone(),
        source_volume_id: snapshot.volume_id.clone(),
        creation_time: Some(time_of(snapshot.created_at_ms)),
        ready_to_use: snapshot.phase() == api::SnapshotPhase::Ready,
        group_snapshot_id: String::new(),
    }
}

/// Deletes the members that are left, if there are any.
async fn delete_group(
    asking: &Asking,
    request: &DeleteVolumeGroupSnapshotRequest,
) -> Result<DeleteVolumeGroupSnapshotResponse, CallError> {
    if let Some(group) =
        find_group(asking, &request.group_snapshot_id, &request.snapshot_ids).await?
    {
        let request = api::DeleteSnapshotGroupRequest { group: group.id.clone(), force: false };
        asking.call::<rpc::DeleteSnapshotGroup>(request).await?;
    }
    Ok(DeleteVolumeGroupSnapshotResponse {})
}

async fn get_group(
    asking: &Asking,
    request: &GetVolumeGroupSnapshotRequest,
) -> Result<GetVolumeGroupSnapshotResponse, CallError> {
    let id = &request.group_snapshot_id;
    let group = find_group(asking, id, &request.snapshot_ids).await?;
    let group = group.ok_or_else(|| CallError::GroupUnknown(id.clone()))?;
    Ok(GetVolumeGroupSnapshotResponse { group_snapshot: Some(group_to_csi(&group)) })
}

/// A group by its id, never by its name. All of `members` must be its own, or have been.
async fn find_group(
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

fn group_to_csi(group: &api::SnapshotGroup) -> VolumeGroupSnapshot {
    let member = |snapshot| Snapshot { group_snapshot_id: group.id.clone(), ..to_csi(snapshot) };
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
            = change(async |_, asking, request| delete_group(&asking, &request).await);
        get_volume_group_snapshot(GetVolumeGroupSnapshotRequest.group_snapshot_id)
            -> GetVolumeGroupSnapshotResponse
            = read(async |_, asking, request| get_group(&asking, &request).await);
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
