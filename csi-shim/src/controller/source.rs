//! The content source of a volume, between the orchestrator's form and the cluster's.

use std::fmt;

use ballast_api::v1 as api;
use ballast_attach::cluster::Asking;

use super::{backups, snapshots};
use crate::error::{Refusal, required};
use crate::v1::VolumeContentSource;
use crate::v1::volume_content_source::{SnapshotSource, Type, VolumeSource};

/// What a volume starts with, by id.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Source {
    Snapshot(String),
    Volume(String),
}

impl Source {
    /// Checks what a request names.
    pub(super) fn parse(given: &VolumeContentSource) -> Result<Source, Refusal> {
        Ok(match &given.r#type {
            None => return Err(Refusal::FieldMissing("volume_content_source.type")),
            Some(Type::Snapshot(it)) => Source::Snapshot(
                required("volume_content_source.snapshot.snapshot_id", &it.snapshot_id)?.to_owned(),
            ),
            Some(Type::Volume(it)) => Source::Volume(
                required("volume_content_source.volume.volume_id", &it.volume_id)?.to_owned(),
            ),
        })
    }

    /// What an existing volume was made from. The source itself may be gone.
    pub(super) fn of(volume: &api::Volume) -> Option<Source> {
        let restored = volume.backups.as_ref().map(|backups| &backups.restored_from);
        if let Some(handle) = restored.filter(|handle| backups::is_handle(handle)) {
            return Some(Source::Snapshot(handle.clone()));
        }
        volume.origin.as_ref().map(|origin| match origin.snapshot_id.as_str() {
            "" => Source::Volume(origin.volume_id.clone()),
            id => Source::Snapshot(id.to_owned()),
        })
    }

    /// The handle, if it is a backup.
    pub(super) fn backup(&self) -> Option<&str> {
        match self {
            Source::Snapshot(id) if backups::is_handle(id) => Some(id),
            _ => None,
        }
    }

    /// The source's size in bytes; NOT_FOUND if there is no such source.
    pub(super) async fn size(&self, asking: &Asking) -> Result<u64, Refusal> {
        Ok(match self {
            Source::Snapshot(id) if backups::is_handle(id) => backups::size(asking, id).await?,
            Source::Snapshot(id) => snapshots::find(asking, id).await?.size_bytes,
            Source::Volume(id) => asking.volume_now(id).await?.0.size_bytes,
        })
    }

    pub(super) fn into_api(self) -> api::VolumeSource {
        let source = match self {
            Source::Snapshot(id) => api::volume_source::Source::Snapshot(id),
            Source::Volume(id) => api::volume_source::Source::Volume(id),
        };
        api::VolumeSource { source: Some(source) }
    }

    pub(super) fn into_csi(self) -> VolumeContentSource {
        let source = match self {
            Source::Snapshot(snapshot_id) => Type::Snapshot(SnapshotSource { snapshot_id }),
            Source::Volume(volume_id) => Type::Volume(VolumeSource { volume_id }),
        };
        VolumeContentSource { r#type: Some(source) }
    }
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Source::Snapshot(id) => write!(f, "snapshot {id}"),
            Source::Volume(id) => write!(f, "volume {id}"),
        }
    }
}
