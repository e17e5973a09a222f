//! The gRPC status of each refusal.

use ballast_node::admin::AdminError;
use ballast_node::cluster::RefusalCode;
use ballast_node::groups::LeaseError;
use tonic::{Code, Status};

/// No node of that name or number.
pub fn node_unknown(node: &str) -> Status {
    Status::not_found(format!("there is no node {node:?}: see `ballastctl node list`"))
}

/// No volume of that name or id.
pub fn volume_unknown(volume: &str) -> Status {
    Status::not_found(format!("there is no volume {volume:?}: see `ballastctl volume list`"))
}

/// No snapshot of that name or id.
pub fn snapshot_unknown(snapshot: &str) -> Status {
    status(AdminError::SnapshotUnknown(snapshot.to_owned()))
}

/// The status of a refusal.
pub fn status(error: AdminError) -> Status {
    let code = match &error {
        AdminError::Refused(refusal) => match refusal.code() {
            RefusalCode::InvalidArgument => Code::InvalidArgument,
            RefusalCode::NotFound => Code::NotFound,
            RefusalCode::AlreadyExists => Code::AlreadyExists,
            RefusalCode::FailedPrecondition => Code::FailedPrecondition,
            RefusalCode::ResourceExhausted => Code::ResourceExhausted,
            RefusalCode::Aborted => Code::Aborted,
            RefusalCode::OutOfRange => Code::OutOfRange,
        },
        AdminError::VolumeUnknown(volume) => return volume_unknown(volume),
        AdminError::NodeUnknown(node) => return node_unknown(&node.to_string()),
        AdminError::NotTaken(LeaseError::VolumeUnknown(volume)) => {
            return volume_unknown(&volume.to_string());
        }
        AdminError::SnapshotUnknown(_) => Code::NotFound,
        AdminError::StateFull { .. } => Code::ResourceExhausted,
        AdminError::NoQuorum(_)
        | AdminError::NotReady(_)
        | AdminError::SnapshotNotReady(_)
        | AdminError::NotHeard(_)
        | AdminError::NotRead(..)
        | AdminError::NotTaken(LeaseError::NoQuorum(_)) => Code::Unavailable,
        AdminError::LevelHeld { .. }
        | AdminError::LevelTooLow { .. }
        | AdminError::CantMove { .. }
        | AdminError::LeaseGone { .. }
        | AdminError::NotTaken(LeaseError::NotLeased { .. }) => Code::FailedPrecondition,
    };
    Status::new(code, error.to_string())
}
