//! CreateVolume: an empty volume, a clone of a snapshot or of another volume, or a restored backup.

use std::fmt;

use ballast_api::v1 as api;
use ballast_attach::cluster::{Asking, ClusterError};
use ballast_attach::steps::{self, Step};
use ballast_block::attributes::{self, AttributeChanges};

use super::{ControllerService, backups, snapshots};
use crate::error::{CallError, required};
use crate::modes::{self, Access, Use};
use crate::names;
use crate::parameters::{CLAIM_NAME, CLAIM_NAMESPACE, Mutable, Parameters};
use crate::size::{Wanted, to_wire};
use crate::v1::volume_content_source::{SnapshotSource, Type, VolumeSource};
use crate::v1::{CreateVolumeRequest, CreateVolumeResponse, Volume, VolumeContentSource};

impl ControllerService {
    /// Finds the volume, or has the cluster make it and waits until it can be used.
    pub(super) async fn create(
        &self,
        asking: &Asking,
        request: &CreateVolumeRequest,
    ) -> Result<CreateVolumeResponse, CallError> {
        let name = names::volume_name(required("name", &request.name)?);
        let uses = modes::parse_all(&request.volume_capabilities)?;
        let parameters = Parameters::parse(&request.parameters)?;
        let parameters = parameters.with(Mutable::parse(&request.mutable_parameters)?);
        let source = request.volume_content_source.as_ref().map(Source::parse).transpose()?;
        let wanted = Wanted::parse(request.capacity_range.as_ref())?;
        let _held = self.locks.hold(&name)?;
        let restriction = self.restriction(request).await?;
        let volume = match self.existing(asking, &name).await? {
            Some(volume) => same(volume, &wanted, &parameters, source.as_ref())?,
            None => {
                let preferred_nodes =
                    restriction.preferred_nodes(asking, request, parameters.placement).await?;
                let least = parameters.bytes_min(&uses);
                let size_bytes = match &source {
                    None => wanted.at_least(least).size()?,
                    Some(source) => wanted.size_of_copy(source.size(asking).await?, least)?,
                };
                let request = api::CreateVolumeRequest {
                    name,
                    size_bytes,
                    replicas: parameters.replicas,
                    preferred_nodes,
                    disks: parameters.disks.map_or_default(|class| class.to_string()),
                    encryption_key: parameters.key.clone().unwrap_or_default(),
                    source: None,
                    attributes: attributes::to_text(&parameters.attributes),
                    schedules: parameters.schedules.clone(),
                    claim: claim(request, &restriction.class, &parameters, &uses),
                    // CSI identifies a request by its name.
                    request_id: String::new(),
                };
                let volume = make(asking, request, source.as_ref()).await?;
                steps::reached(Step::VolumeCreated);
                volume.ok_or(ClusterError::AnswerIncomplete("volume"))?
            }
        };
        let volume = match source.as_ref().and_then(Source::backup) {
            Some(_) => backups::filled(asking, volume).await?,
            None => asking.ready(volume).await?,
        };
        let volume = Volume {
            volume_context: parameters.volume_context(),
            accessible_topology: restriction.terms,
            ..to_csi(&volume)
        };
        Ok(CreateVolumeResponse { volume: Some(volume) })
    }

    /// The volume that an earlier call made. Deletes one that is stranded.
    async fn existing(
        &self,
        asking: &Asking,
        name: &str,
    ) -> Result<Option<api::Volume>, CallError> {
        let Some((volume, replicas)) = asking.find(name).await? else { return Ok(None) };
        if !is_stranded(&volume, &replicas) {
            return Ok(Some(volume));
        }
        // This daemon's copy of the cluster state may be stale.
        let id = volume.id;
        let (volume, replicas) = match asking.volume_now(&id).await {
            Err(ClusterError::VolumeUnknown(_)) => return Ok(None),
            now => now?,
        };
        if !is_stranded(&volume, &replicas) {
            return Ok(Some(volume));
        }
        tracing::warn!(
            volume = name,
            id,
            "the volume lost a replica's disk before it was ready: creating it again"
        );
        self.delete(asking, &id).await?;
        Ok(None)
    }
}

async fn make(
    asking: &Asking,
    request: api::CreateVolumeRequest,
    source: Option<&Source>,
) -> Result<Option<api::Volume>, CallError> {
    if let Some(handle) = source.and_then(Source::backup) {
        return backups::restore(asking, handle, request).await;
    }
    let request =
        api::CreateVolumeRequest { source: source.cloned().map(Source::into_api), ..request };
    Ok(asking.ask(async |client| client.create_volume(request.clone()).await).await?.volume)
}

/// What `ballastctl volume manifest` needs, if the provisioner names the claim.
fn claim(
    request: &CreateVolumeRequest,
    class: &str,
    parameters: &Parameters,
    uses: &[Use],
) -> Option<api::Claim> {
    let mode = |usage: &Use| match usage.lease {
        api::LeaseMode::Readers => "ReadOnlyMany",
        api::LeaseMode::Writers => "ReadWriteMany",
        api::LeaseMode::SingleNodePublisher => "ReadWriteOncePod",
        _ => "ReadWriteOnce",
    };
    let access = &uses.first()?.access;
    let (fs_type, mount_options) = match access.clone() {
        Access::Block => Default::default(),
        Access::Mount { fs_type, flags } if fs_type.is_empty() => {
            (parameters.fs_type.clone(), flags)
        }
        Access::Mount { fs_type, flags } => (fs_type, flags),
    };
    Some(api::Claim {
        namespace: request.parameters.get(CLAIM_NAMESPACE)?.clone(),
        name: request.parameters.get(CLAIM_NAME)?.clone(),
        storage_class: class.to_owned(),
        access_modes: uses.iter().map(mode).map(str::to_owned).collect(),
        block: access.is_block(),
        fs_type,
        mount_options,
    })
}

/// The first attribute of a volume that is not as `asked`, in words.
pub(super) fn attribute_differs(volume: &api::Volume, asked: &AttributeChanges) -> Option<String> {
    // One that only a later release knows was not asked for.
    let mut has = volume.attributes.clone();
    has.retain(|name, _| attributes::Attribute::named(name).is_some());
    attributes::Attributes::from(&attributes::parse_all(&has).unwrap_or_default()).difference(asked)
}

/// Whether a volume lost a replica's disk before it became ready. Such a volume was never used, and
/// usually would never become ready. A clone never counts: it needs only a majority, and may be all
/// that is left of its source. Nor does a restore, which may have come far.
fn is_stranded(volume: &api::Volume, replicas: &[api::Replica]) -> bool {
    let is_lost = |replica: &api::Replica| replica.state() == api::ReplicaState::Lost;
    let is_empty = Source::of(volume).is_none();
    is_empty && volume.phase() == api::VolumePhase::Creating && replicas.iter().any(is_lost)
}

/// A volume as the orchestrator sees it. The cluster keeps no topology for it.
pub(super) fn to_csi(volume: &api::Volume) -> Volume {
    Volume {
        capacity_bytes: to_wire(volume.size_bytes),
        volume_id: volume.id.clone(),
        content_source: Source::of(volume).map(Source::into_csi),
        ..Volume::default()
    }
}

fn same(
    volume: api::Volume,
    wanted: &Wanted,
    parameters: &Parameters,
    source: Option<&Source>,
) -> Result<api::Volume, CallError> {
    let actual = Source::of(&volume);
    let source = (actual.as_ref() != source).then(|| {
        let name = |source: Option<&Source>| source.map_or("none".to_owned(), Source::to_string);
        format!("its source is {}, and {} is wanted", name(actual.as_ref()), name(source))
    });
    let replicas = (volume.replicas != parameters.replicas).then(|| {
        format!("it has {} replicas, and {} are wanted", volume.replicas, parameters.replicas)
    });
    let disks = parameters.disks.filter(|class| class.name() != volume.disks);
    let disks = disks.map(|class| format!("it does not ask for {class} disks, which are wanted"));
    let has = volume.encryption.as_ref().map(|encryption| &encryption.key);
    let key = parameters.key.as_ref().filter(|&key| Some(key) != has);
    let key = key.map(|key| format!("it is not encrypted with the key {key}, which is wanted"));
    let (size, attribute) = (
        wanted.problem_with(volume.size_bytes),
        attribute_differs(&volume, &parameters.attributes),
    );
    match source.or(size).or(replicas).or(disks).or(key).or(attribute) {
        None => Ok(volume),
        Some(difference) => Err(CallError::VolumeDiffers { name: volume.name, difference }),
    }
}

/// What a volume starts with, by id.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Source {
    Snapshot(String),
    Volume(String),
}

impl Source {
    fn parse(given: &VolumeContentSource) -> Result<Source, CallError> {
        Ok(match &given.r#type {
            None => return Err(CallError::FieldMissing("volume_content_source.type")),
            Some(Type::Snapshot(source)) => Source::Snapshot(
                required("volume_content_source.snapshot.snapshot_id", &source.snapshot_id)?
                    .to_owned(),
            ),
            Some(Type::Volume(source)) => Source::Volume(
                required("volume_content_source.volume.volume_id", &source.volume_id)?.to_owned(),
            ),
        })
    }

    /// What an existing volume was made from. The source itself may be gone.
    fn of(volume: &api::Volume) -> Option<Source> {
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
    fn backup(&self) -> Option<&str> {
        match self {
            Source::Snapshot(id) if backups::is_handle(id) => Some(id),
            _ => None,
        }
    }

    /// The source's size in bytes; NOT_FOUND if there is no such source.
    async fn size(&self, asking: &Asking) -> Result<u64, CallError> {
        Ok(match self {
            Source::Snapshot(id) if backups::is_handle(id) => backups::size(asking, id).await?,
            Source::Snapshot(id) => snapshots::find(asking, id).await?.size_bytes,
            Source::Volume(id) => asking.volume_now(id).await?.0.size_bytes,
        })
    }

    fn into_api(self) -> api::VolumeSource {
        let source = match self {
            Source::Snapshot(id) => api::volume_source::Source::Snapshot(id),
            Source::Volume(id) => api::volume_source::Source::Volume(id),
        };
        api::VolumeSource { source: Some(source) }
    }

    fn into_csi(self) -> VolumeContentSource {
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
