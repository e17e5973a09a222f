//! CreateVolume.

use ballast_api::{Client, v1 as api};

use super::ControllerService;
use crate::cluster::Asking;
use crate::error::{Refusal, required};
use crate::parameters::{self, Parameters, Placement};
use crate::size::{Wanted, to_wire};
use crate::steps::{self, Step};
use crate::v1::volume_content_source::Type as Source;
use crate::v1::{CreateVolumeRequest, CreateVolumeResponse, TopologyRequirement, Volume};
use crate::{NODE_TOPOLOGY_KEY, modes, names};

impl ControllerService {
    /// Finds the volume, or has the cluster make it and waits until it can be used.
    pub(super) async fn create(
        &self,
        asking: &Asking,
        request: &CreateVolumeRequest,
    ) -> Result<CreateVolumeResponse, Refusal> {
        let name = names::volume_name(required("name", &request.name)?);
        let uses = modes::parse_all(&request.volume_capabilities)?;
        let parameters = Parameters::parse(&request.parameters)?;
        parameters::refuse_mutable(&request.mutable_parameters)?;
        if let Some(source) = &request.volume_content_source {
            return Err(Refusal::ContentSourceUnsupported(match source.r#type {
                Some(Source::Volume(_)) => "volume",
                _ => "snapshot",
            }));
        }
        let wanted = Wanted::parse(request.capacity_range.as_ref())?;
        let _held = self.locks.hold(&name)?;
        let mut found = asking.find(&name).await?;
        if let Some((volume, replicas)) = &found
            && is_stranded(volume, replicas)
        {
            // This daemon's view may be stale.
            let id = volume.id.clone();
            let now = match asking.volume_now(&id).await {
                Err(Refusal::VolumeUnknown(_)) => None,
                now => Some(now?),
            };
            found = match now {
                Some((volume, replicas)) if is_stranded(&volume, &replicas) => {
                    tracing::warn!(
                        volume = name,
                        id,
                        "was never ready, and lacks a disk for good: made anew"
                    );
                    self.delete(asking, &id).await?;
                    None
                }
                now => now,
            };
        }
        let volume = match found {
            Some((volume, _)) => same(volume, &wanted, &parameters)?,
            None => {
                let preferred = match parameters.placement {
                    Placement::Spread => None,
                    Placement::Local => {
                        preferred_node(asking, request.accessibility_requirements.as_ref()).await?
                    }
                };
                let request = api::CreateVolumeRequest {
                    name,
                    size_bytes: wanted.at_least(parameters.bytes_min(&uses)).size()?,
                    replicas: parameters.replicas,
                    preferred_nodes: preferred.into_iter().collect(),
                    source: None,
                };
                let create = |client: Client| {
                    let request = request.clone();
                    async move { client.create_volume(request).await }
                };
                let volume = asking.ask(create).await?.volume;
                steps::reached(Step::VolumeCreated);
                volume.ok_or(Refusal::AnswerIncomplete("volume"))?
            }
        };
        let volume = asking.ready(volume).await?;
        let volume = Volume { volume_context: parameters.volume_context(), ..to_csi(&volume) };
        Ok(CreateVolumeResponse { volume: Some(volume) })
    }
}

/// Whether a volume lost a replica's disk before it became ready. Such a volume was never used, and
/// usually would never become ready.
fn is_stranded(volume: &api::Volume, replicas: &[api::Replica]) -> bool {
    let is_lost = |replica: &api::Replica| replica.state() == api::ReplicaState::Lost;
    volume.phase() == api::VolumePhase::Creating && replicas.iter().any(is_lost)
}

/// A volume as the orchestrator sees it. Every host reaches it, so it names no topology.
pub(super) fn to_csi(volume: &api::Volume) -> Volume {
    Volume {
        capacity_bytes: to_wire(volume.size_bytes),
        volume_id: volume.id.clone(),
        ..Volume::default()
    }
}

fn same(
    volume: api::Volume,
    wanted: &Wanted,
    parameters: &Parameters,
) -> Result<api::Volume, Refusal> {
    let replicas = (volume.replicas != parameters.replicas).then(|| {
        format!("it has {} replicas, and {} are wanted", volume.replicas, parameters.replicas)
    });
    match wanted.problem_with(volume.size_bytes).or(replicas) {
        None => Ok(volume),
        Some(difference) => Err(Refusal::VolumeDiffers { name: volume.name, difference }),
    }
}

/// The storage node named like the first preferred host. The provisioner lists all other hosts
/// after it alphabetically; following that list would put every volume on the same nodes. A host
/// without storage yields no preference: `placement` is a locality hint and never fails a volume.
async fn preferred_node(
    asking: &Asking,
    requirement: Option<&TopologyRequirement>,
) -> Result<Option<String>, Refusal> {
    let first = requirement.and_then(|requirement| requirement.preferred.first());
    let Some(segment) = first.and_then(|it| it.segments.get(NODE_TOPOLOGY_KEY)) else {
        return Ok(None);
    };
    let list = |client: Client| async move { client.list_nodes(api::ListNodesRequest {}).await };
    let names = asking.ask(list).await?.nodes.into_iter().map(|node| node.name);
    Ok(names.into_iter().find(|name| names::topology_value(name) == *segment))
}
