//! Verifies a piece of a volume or snapshot and converts the result for gRPC.

use ballast_api::v1 as api;
use ballast_block::geometry::BLOCK_SIZE_U64;
use ballast_node::cluster::{Snapshot, Volume};
use ballast_node::node::Node;
use ballast_node::repair::{Difference, Side, Verified};
use tonic::Status;

use super::ancestry::label;
use super::errors;
use super::status::all_maps_are_damaged;
use super::status_report::StatusReport;

/// Reads and compares a piece, on the volume's shard.
pub async fn of_volume(
    node: Node,
    volume: Volume,
    request: api::VerifyVolumeRequest,
) -> Result<api::VerifyVolumeResponse, Status> {
    let from = request.from_bytes / BLOCK_SIZE_U64;
    let found = node.admin().verify_volume(&request.volume, from).await.map_err(errors::status)?;
    Ok(piece(found, volume.size_bytes))
}

/// The same for a snapshot.
pub async fn of_snapshot(
    node: Node,
    snapshot: Snapshot,
    from_bytes: u64,
) -> Result<api::VerifyVolumeResponse, Status> {
    if !snapshot.is_readable() {
        let name = &snapshot.name;
        return Err(Status::failed_precondition(format!(
            "snapshot {name:?} is not ready: see `ballastctl snapshot show {name}`"
        )));
    }
    let (id, from) = (snapshot.id.to_string(), from_bytes / BLOCK_SIZE_U64);
    let found = node.admin().verify_snapshot(&id, from).await.map_err(errors::status)?;
    Ok(piece(found, snapshot.size_bytes))
}

/// The error for a piece that no replica could read, if all have damaged maps.
pub fn lost_everywhere(status_report: &StatusReport, volume: &Volume) -> Option<Status> {
    all_maps_are_damaged(status_report, volume).then(|| {
        Status::failed_precondition(format!(
            "every replica of volume {} has lost a part of its extent map, or of its source's, so \
             the check ends there. Each damaged page ends one check, so repeat it before you \
             delete anything: if it passes, the loss is elsewhere. `ballast-inspect export` names \
             the lost blocks (of a snapshot with --snapshot); see docs/guide/scrub.md",
            label(volume)
        ))
    })
}

fn piece(found: Verified, size_bytes: u64) -> api::VerifyVolumeResponse {
    let damaged = found.damaged.into_iter();
    let damaged = damaged.map(|(node, count)| api::DamagedReplica { node: node.0, count });
    let unrepaired = found.unrepaired.into_iter().map(|(node, block)| api::UnmendedBlock {
        node: node.0,
        offset_bytes: block * BLOCK_SIZE_U64,
    });
    let left_out = found.left_out.into_iter();
    let left_out = left_out.map(|(node, reason)| api::ReplicaLeftOut { node: node.0, reason });
    api::VerifyVolumeResponse {
        next_bytes: found.next.map_or(0, |block| block * BLOCK_SIZE_U64),
        percent: Some(found.percent),
        size_bytes,
        read_bytes: found.bytes,
        damaged: damaged.collect(),
        unmended: unrepaired.collect(),
        differing: found.differing.into_iter().map(differing).collect(),
        left_out: left_out.collect(),
    }
}

fn differing(it: Difference) -> api::DifferingBlock {
    let side = |Side { node, replica, holds }: Side| {
        let (node, replica) = (node.0, replica.0);
        let known =
            |write, crc| api::BlockOnReplica { node, replica, write, crc, unknown: String::new() };
        match holds {
            Ok(Some((sequence, crc))) => known(sequence.0, crc),
            Ok(None) => known(0, 0),
            Err(unknown) => api::BlockOnReplica { unknown, ..known(0, 0) },
        }
    };
    let replicas = it.sides.into_iter().map(side).collect();
    api::DifferingBlock { offset_bytes: it.block * BLOCK_SIZE_U64, replicas }
}
