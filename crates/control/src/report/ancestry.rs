//! Snapshots and the ancestries of clones, converted to the administration interface's types.
//!
//! Reads only the cluster's state, and never asks a node.

use std::collections::BTreeMap;

use ballast_api::v1 as api;
use ballast_block::SnapshotId;
use ballast_cluster::volumes::handle;
use ballast_cluster::{
    ClusterState, RollbackPhase, Snapshot, SnapshotLease, SnapshotPhase, Source, Volume,
    VolumePhase,
};
use ballast_node::groups::{ReplicaReportV1, RewriteReportV1};

/// The most snapshots that are named as keeping a clone's base: a page has a thousand clones.
const KEPT_BY_MAX: usize = 16;

/// The clones of each of `snapshots`, sorted. Looks at the volumes only if there are any.
fn clones_by_snapshot<'a>(
    state: &ClusterState,
    snapshots: impl IntoIterator<Item = &'a Snapshot>,
) -> BTreeMap<SnapshotId, Vec<String>> {
    let cloned = snapshots.into_iter().filter(|snapshot| snapshot.clones > 0);
    let mut all: BTreeMap<_, _> = cloned.map(|snapshot| (snapshot.id, Vec::new())).collect();
    if all.is_empty() {
        return all;
    }
    for clone in state.volumes().filter(|volume| volume.phase != VolumePhase::Deleting) {
        if let Some(clones) = clone.held().and_then(|snapshot| all.get_mut(&snapshot)) {
            clones.push(handle(clone));
        }
    }
    all.values_mut().for_each(|clones| clones.sort());
    all
}

/// The clones of all `snapshots`, sorted.
pub fn clone_names<'a>(
    state: &ClusterState,
    snapshots: impl IntoIterator<Item = &'a Snapshot>,
) -> Vec<String> {
    let mut all = Vec::from_iter(clones_by_snapshot(state, snapshots).into_values().flatten());
    all.sort();
    all
}

/// Snapshots without their space.
pub fn api_snapshots(state: &ClusterState, all: &[(&Volume, &Snapshot)]) -> Vec<api::Snapshot> {
    let clones = clones_by_snapshot(state, all.iter().map(|(_, snapshot)| *snapshot));
    let shown = |&(volume, snapshot): &(&Volume, &Snapshot)| {
        let phase = match snapshot.phase {
            _ if !snapshot.is_listed() => api::SnapshotPhase::Deleting,
            SnapshotPhase::Cutting => api::SnapshotPhase::Cutting,
            SnapshotPhase::Ready => api::SnapshotPhase::Ready,
            SnapshotPhase::Deleting => api::SnapshotPhase::Deleting,
            SnapshotPhase::Lost => api::SnapshotPhase::Lost,
        };
        api::Snapshot {
            id: snapshot.id.to_string(),
            name: snapshot.name.clone(),
            volume_id: volume.id.to_string(),
            volume: volume.name.clone(),
            volume_deleted: !volume.is_live(),
            phase: phase.into(),
            size_bytes: snapshot.size_bytes,
            created_at_ms: snapshot.created_at_ms,
            held_bytes: None,
            clones: clones.get(&snapshot.id).cloned().unwrap_or_default(),
            leases: snapshot.leases.iter().map(api_reader).collect(),
            replicas: volume.replica_count,
        }
    };
    all.iter().map(shown).collect()
}

/// A volume's name in a message. A deleted one's may be another's by now.
pub fn label(volume: &Volume) -> String {
    match volume.is_deleted() {
        true => format!("{} (deleted, {})", volume.name, volume.id),
        false => volume.name.clone(),
    }
}

/// How many snapshots of a volume its users see.
pub fn listed(volume: &Volume) -> usize {
    volume.snapshots.iter().filter(|snapshot| snapshot.is_listed()).count()
}

pub fn api_reader(lease: &SnapshotLease) -> api::SnapshotLease {
    let (host, epoch) = (lease.host.clone(), lease.epoch.get());
    api::SnapshotLease { host, epoch, acquired_at_ms: lease.acquired_at_ms }
}

/// What a clone was made from.
pub fn api_origin(state: &ClusterState, clone: &Volume) -> Option<api::VolumeOrigin> {
    let ancestry = clone.ancestry.as_ref()?;
    let name = |snapshot: &Snapshot| {
        if snapshot.is_listed() { snapshot.name.clone() } else { snapshot.id.to_string() }
    };
    let keeping =
        clone.snapshots_on_base().filter(|snapshot| snapshot.phase == SnapshotPhase::Ready);
    let is_deleted = |id| state.volume(id).is_none_or(|volume| !volume.is_live());
    let mut shown = api::VolumeOrigin {
        size_bytes: clone.founding_base().map_or(0, |base| base.size_bytes),
        depth: clone.depth(),
        flattened: clone.rewrites.flattened.is_some(),
        kept_by: keeping.take(KEPT_BY_MAX).map(name).collect(),
        ..Default::default()
    };
    match ancestry.source {
        Source::Volume(id) => {
            (shown.volume_id, shown.volume) = (id.to_string(), ancestry.source_name.clone());
            shown.volume_deleted = is_deleted(id);
        }
        Source::Snapshot(id) => {
            (shown.snapshot_id, shown.snapshot) = (id.to_string(), ancestry.source_name.clone());
            if let Some((volume, _)) = state.snapshot(id) {
                (shown.volume_id, shown.volume) = (volume.id.to_string(), volume.name.clone());
                shown.volume_deleted = is_deleted(volume.id);
            }
        }
    }
    Some(shown)
}

/// The data of the base that a clone reads, in bytes.
pub fn shared_bytes(state: &ClusterState, clone: &Volume) -> Option<u64> {
    Some(state.base_of_head(clone)?.1.data_bytes)
}

/// A volume's last rollback.
pub fn api_rollback(volume: &Volume) -> Option<api::Rollback> {
    let last = volume.rewrites.rollback.as_ref()?;
    let phase = match last.phase {
        RollbackPhase::Running => api::RollbackPhase::Running,
        RollbackPhase::Done => api::RollbackPhase::Done,
        RollbackPhase::Abandoned => api::RollbackPhase::Abandoned,
    };
    Some(api::Rollback {
        number: last.count,
        snapshot_id: last.to.to_string(),
        snapshot: last.to_name.clone(),
        kept_as: last.kept_as.clone().unwrap_or_default(),
        phase: phase.into(),
    })
}

/// The progress of a volume's open rollback or flatten, from the report of its leader.
pub fn api_progress(volume: &Volume, leader: &ReplicaReportV1) -> Option<api::RewriteProgress> {
    let is_rekeying = leader.key.as_ref().is_some_and(|key| key.has_old_blocks);
    let is_current = |number| volume.rewrites.open().map_or(is_rekeying, |open| open == number);
    leader.rewrite.filter(|rewrite| is_current(rewrite.number)).map(api_rewrite)
}

pub fn api_rewrite(report: RewriteReportV1) -> api::RewriteProgress {
    let RewriteReportV1 { percent, written_bytes, damaged_offset, waits_for_space, .. } = report;
    api::RewriteProgress { percent, written_bytes, damaged_offset, waits_for_space }
}
