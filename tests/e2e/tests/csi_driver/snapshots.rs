//! The driver's calls about snapshots, restores and clones.

use ballast_csi_shim::v1::volume_content_source::{SnapshotSource, Type, VolumeSource};
use ballast_csi_shim::v1::*;
use tonic::Status;

use super::{Csi, Driver, MIB, Used};

impl Csi {}

/// A snapshot as the source of a new volume.
pub fn from_snapshot(snapshot: &Snapshot) -> VolumeContentSource {
    let snapshot_id = snapshot.snapshot_id.clone();
    VolumeContentSource { r#type: Some(Type::Snapshot(SnapshotSource { snapshot_id })) }
}

/// A volume as the source of a new one.
pub fn from_volume(used: &Used) -> VolumeContentSource {
    let volume_id = used.volume.volume_id.clone();
    VolumeContentSource { r#type: Some(Type::Volume(VolumeSource { volume_id })) }
}

impl Driver {
    /// Calls CreateSnapshot.
    pub fn snapshot(&self, used: &Used, name: &str) -> Result<Snapshot, Status> {
        let (source_volume_id, name) = (used.volume.volume_id.clone(), name.to_owned());
        let request = CreateSnapshotRequest { source_volume_id, name, ..Default::default() };
        let created = self.controller(async |mut it| it.create_snapshot(request).await)?;
        Ok(created.snapshot.expect("a snapshot"))
    }

    /// Calls DeleteSnapshot.
    pub fn delete_snapshot(&self, snapshot: &Snapshot) -> Result<(), Status> {
        let snapshot_id = snapshot.snapshot_id.clone();
        let request = DeleteSnapshotRequest { snapshot_id, ..Default::default() };
        self.controller(async |mut it| it.delete_snapshot(request).await).map(drop)
    }

    /// The snapshots of a volume, by its id; all for an empty one.
    #[track_caller]
    pub fn snapshots(&self, volume: &str) -> Vec<Snapshot> {
        let source_volume_id = volume.to_owned();
        let request = ListSnapshotsRequest { source_volume_id, ..Default::default() };
        let list = self.controller(async |mut it| it.list_snapshots(request).await);
        list.expect("a list").entries.into_iter().filter_map(|entry| entry.snapshot).collect()
    }

    /// Calls CreateVolume with a source. The volume is published nowhere yet.
    pub fn ask_for_copy(
        &self,
        name: &str,
        mib: i64,
        capability: &VolumeCapability,
        source: &VolumeContentSource,
    ) -> Result<Used, Status> {
        let request = CreateVolumeRequest {
            name: name.to_owned(),
            capacity_range: Some(CapacityRange { required_bytes: mib * MIB, limit_bytes: 0 }),
            volume_capabilities: vec![capability.clone()],
            volume_content_source: Some(source.clone()),
            ..Default::default()
        };
        let created = self.controller(async |mut it| it.create_volume(request).await)?;
        let volume = created.volume.expect("a volume");
        assert_eq!(volume.content_source.as_ref(), Some(source));
        let staging = self.file(&format!("{name}.staging"));
        Ok(Used { volume, capability: capability.clone(), context: Default::default(), staging })
    }

    /// Creates a volume from a source, and publishes it to this host.
    #[track_caller]
    pub fn copy(
        &self,
        name: &str,
        mib: i64,
        capability: &VolumeCapability,
        source: &VolumeContentSource,
    ) -> Used {
        let mut used = self.ask_for_copy(name, mib, capability, source).expect("it is created");
        used.context = self.attach(&used).expect("it is published");
        used
    }
}
