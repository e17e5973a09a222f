//! Snapshots and the ancestries of clones, converted to the administration interface's types.
//!
//! Reads only the cluster's state, and never asks a node.

use std::collections::BTreeMap;

use ballast_api::v1 as api;
use ballast_block::SnapshotId;
use ballast_node::cluster::{
    ClusterState, Snapshot, SnapshotLease, SnapshotPhase, Source, Volume, VolumePhase,
};

/// The clones of each snapshot, sorted.
pub struct Clones(BTreeMap<SnapshotId, Vec<String>>);

impl Clones {
    /// Finds the clones of `snapshots`. Looks at the volumes only if there are any.
    pub fn of<'a>(state: &ClusterState, snapshots: impl Iterator<Item = &'a Snapshot>) -> Self {
        let cloned = snapshots.filter(|snapshot| snapshot.clones > 0);
        let mut all: BTreeMap<_, _> = cloned.map(|snapshot| (snapshot.id, Vec::new())).collect();
        if all.is_empty() {
            return Self(all);
        }
        for clone in state.volumes().filter(|it| it.phase != VolumePhase::Deleting) {
            if let Some(clones) = clone.held().and_then(|snapshot| all.get_mut(&snapshot)) {
                clones.push(handle(clone));
            }
        }
        all.values_mut().for_each(|clones| clones.sort());
        Self(all)
    }

    /// The clones of all those snapshots, sorted.
    pub fn all(self) -> Vec<String> {
        let mut all: Vec<String> = self.0.into_values().flatten().collect();
        all.sort();
        all
    }

    /// One of those snapshots, without its space.
    pub fn snapshot(&self, volume: &Volume, snapshot: &Snapshot) -> api::Snapshot {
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
            clones: self.0.get(&snapshot.id).cloned().unwrap_or_default(),
            leases: snapshot.leases.iter().map(api_reader).collect(),
            replicas: volume.replica_count,
        }
    }
}

/// What users call a volume: its name, or its id once it is deleted and the name is free.
pub fn handle(volume: &Volume) -> String {
    if volume.headless { volume.id.to_string() } else { volume.name.clone() }
}

/// How many snapshots of a volume its users see.
pub fn listed(volume: &Volume) -> usize {
    volume.snapshots.iter().filter(|snapshot| snapshot.is_listed()).count()
}

/// A reader's lease.
pub fn api_reader(lease: &SnapshotLease) -> api::SnapshotLease {
    let (host, epoch) = (lease.host.clone(), lease.epoch.get());
    api::SnapshotLease { host, epoch, acquired_at_ms: lease.acquired_at_ms }
}

/// What a clone was made from.
pub fn api_origin(state: &ClusterState, clone: &Volume) -> Option<api::VolumeOrigin> {
    let ancestry = clone.ancestry.as_ref()?;
    let mut shown = api::VolumeOrigin {
        size_bytes: clone.base().map_or(0, |base| base.size_bytes),
        depth: clone.depth(),
        ..Default::default()
    };
    match ancestry.source {
        Source::Volume(id) => {
            (shown.volume_id, shown.volume) = (id.to_string(), ancestry.source_name.clone());
        }
        Source::Snapshot(id) => {
            (shown.snapshot_id, shown.snapshot) = (id.to_string(), ancestry.source_name.clone());
            if let Some((volume, _)) = state.snapshot(id) {
                (shown.volume_id, shown.volume) = (volume.id.to_string(), volume.name.clone());
            }
        }
    }
    Some(shown)
}

/// The data of a clone's base, in bytes.
pub fn shared_bytes(state: &ClusterState, clone: &Volume) -> Option<u64> {
    Some(state.snapshot(clone.base()?.snapshot)?.1.data_bytes)
}
