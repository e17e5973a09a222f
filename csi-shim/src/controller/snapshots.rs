//! CreateSnapshot, DeleteSnapshot, ListSnapshots and GetSnapshot.
//!
//! Lookups use the cluster's latest state: external-snapshotter asks by id whether a snapshot is
//! ready, and treats "not there" as an error. Only ids match, never names.

use ballast_api::{rpc, v1 as api};
use ballast_attach::cluster::{Asking, ClusterError};
use ballast_attach::names::is_volume_id;
use ballast_attach::steps::{self, Step};
use tonic::Code;

use super::list::{join_pages, page_length};
use super::{ControllerService, backups};
use crate::error::{CallError, required};
use crate::locks::Held;
use crate::size::to_wire;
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
        if !is_volume_id(volume) {
            return Err(ClusterError::VolumeUnknown(volume.to_owned()).into());
        }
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

    /// Snapshots and volumes may have the same name, and no volume's name has a slash.
    pub(super) fn hold_snapshot(&self, snapshot: &str) -> Result<Held, CallError> {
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
pub(super) fn undecided_unless_refused(name: String, error: CallError) -> CallError {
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

pub(super) fn to_csi(snapshot: &api::Snapshot) -> Snapshot {
    Snapshot {
        size_bytes: to_wire(snapshot.size_bytes),
        snapshot_id: snapshot.id.clone(),
        source_volume_id: snapshot.volume_id.clone(),
        creation_time: Some(time_of(snapshot.created_at_ms)),
        ready_to_use: snapshot.phase() == api::SnapshotPhase::Ready,
        group_snapshot_id: String::new(),
    }
}
