//! The health of staged volumes, from what this host knows. Never waits for a device or a server.

use ballast_attach::attacher::Condition;
use ballast_attach::cluster::ClusterError;

use super::record::Record;
use super::{Worker, dead, known_id};
use crate::error::{CallError, required};
use crate::health::entry;
use crate::v1::StorageHealthErrorType::{StorageDegraded, StorageUnreachable};
use crate::v1::VolumeHealthErrorType::{Degraded, Inaccessible};
use crate::v1::node_get_storage_health_response::StorageBackendHealth;
use crate::v1::{NodeGetStorageHealthResponse, NodeGetVolumeHealthResponse, VolumeHealth};

const PATH_MISSING: &str =
    "this host lacks a path to a replica: see `ballastctl status`, and check the network";
const NO_SERVER: &str = "no storage node serves this host, and requests wait: see `ballastctl status`, and check the network";
const ENDED: &str = "this host's lease has ended or its device is gone, and requests fail: delete the volume's pods";
const SHUT_DOWN: &str = "the file system has shut down after an error: delete the volume's pods, and it is mounted again";

pub(super) fn of_volume(
    worker: &Worker,
    id: &str,
) -> Result<NodeGetVolumeHealthResponse, CallError> {
    let record = worker.records.read(known_id(required("volume_id", id)?)?)?;
    let record = record.ok_or_else(|| ClusterError::VolumeUnknown(id.to_owned()))?;
    Ok(NodeGetVolumeHealthResponse { volume_health: Some(of(worker, &record)?) })
}

pub(super) fn of(worker: &Worker, record: &Record) -> Result<VolumeHealth, CallError> {
    let device = match worker.attacher(record).condition(&record.attachment())? {
        Condition::Sound => None,
        Condition::PathMissing => Some(entry(Degraded, "path-missing", PATH_MISSING)),
        Condition::NoServer => Some(entry(Inaccessible, "no-server", NO_SERVER)),
        Condition::Ended => Some(entry(Inaccessible, "lease-ended", ENDED)),
    };
    let mount = dead::has_shut_down(record)?
        .then(|| entry(Inaccessible, "file-system-shut-down", SHUT_DOWN));
    let health_statuses = device.into_iter().chain(mount).collect();
    Ok(VolumeHealth { volume_id: record.volume_id.clone(), health_statuses })
}

/// NodeGetStorageHealth. A device whose lease has ended says nothing about the storage.
pub(super) fn of_storage(worker: &Worker) -> Result<NodeGetStorageHealthResponse, CallError> {
    let condition = |record: &Record| worker.attacher(record).condition(&record.attachment());
    let mut all: Vec<Condition> =
        worker.records.all().iter().map(condition).collect::<Result<_, _>>()?;
    all.retain(|&condition| condition != Condition::Ended);
    let are_all = |condition| all.iter().all(|&other| other == condition);
    let (status, reason, message) = match are_all(Condition::NoServer) {
        _ if are_all(Condition::Sound) => return Ok(NodeGetStorageHealthResponse::default()),
        true => (StorageUnreachable, "NoServer", NO_SERVER),
        false => (StorageDegraded, "PathMissing", PATH_MISSING),
    };
    let (status, reason, message) = (status.into(), reason.to_owned(), message.to_owned());
    let backend_health =
        vec![StorageBackendHealth { status, reason, message, volume_capability: None }];
    Ok(NodeGetStorageHealthResponse { backend_health })
}
