//! The calls that expand, modify, delete or validate an existing volume.

use ballast_api::{rpc, v1 as api};
use ballast_attach::cluster::{Asking, ClusterError};
use ballast_attach::steps::{self, Step};
use ballast_block::attributes::{self, ANY_DISKS};

use super::{ControllerService, create};
use crate::error::{CallError, required};
use crate::modes;
use crate::parameters::{Mutable, Parameters};
use crate::size::{Wanted, to_wire};
use crate::v1::*;

impl ControllerService {
    /// Grows a volume, unless it is large enough, and returns once its replicas accept writes up to
    /// the new size. Node expansion is always required: an attachment keeps its initial size until
    /// its node refreshes it.
    pub(super) async fn expand(
        &self,
        asking: &Asking,
        request: &ControllerExpandVolumeRequest,
    ) -> Result<ControllerExpandVolumeResponse, CallError> {
        let id = required("volume_id", &request.volume_id)?;
        let range = request.capacity_range.as_ref();
        let range = range.ok_or(CallError::FieldMissing("capacity_range"))?;
        let wanted = Wanted::parse(Some(range))?;
        if let Some(capability) = &request.volume_capability {
            modes::parse(Some(capability))?;
        }
        let _held = self.locks.hold(id)?;
        let (volume, _) = asking.volume(id).await?;
        if let Some(limit) = wanted.limit.filter(|limit| volume.size_bytes > *limit) {
            return Err(CallError::CapacityOutOfRange(format!(
                "volume {:?} has {} bytes already, and the limit is {limit}: volumes do not shrink",
                volume.name, volume.size_bytes
            )));
        }
        let enough = wanted.required.is_none_or(|required| required <= volume.size_bytes);
        let size_bytes = if enough { volume.size_bytes } else { wanted.size()? };
        // Resize even to the current size: an earlier call may have ended with that size committed
        // but not yet in force, and the replicas would refuse a host's writes to the new range.
        let request = api::ResizeVolumeRequest { volume: id.to_owned(), size_bytes };
        asking.call::<rpc::ResizeVolume>(request).await?;
        steps::reached(Step::VolumeGrown);
        Ok(ControllerExpandVolumeResponse {
            capacity_bytes: to_wire(size_bytes),
            node_expansion_required: true,
        })
    }

    /// Applies another VolumeAttributesClass. Returns when the cluster has stored the whole change;
    /// replicas are copied afterwards.
    pub(super) async fn modify(
        &self,
        asking: &Asking,
        request: &ControllerModifyVolumeRequest,
    ) -> Result<ControllerModifyVolumeResponse, CallError> {
        let id = required("volume_id", &request.volume_id)?;
        let Mutable { replicas, disks, attributes } = Mutable::parse(&request.mutable_parameters)?;
        let _held = self.locks.hold(id)?;
        let request = api::ModifyVolumeRequest {
            volume: asking.volume(id).await?.0.id,
            attributes: attributes::to_text(&attributes),
            replicas,
            disks: disks.map(|class| class.map_or(ANY_DISKS, |class| class.name()).to_owned()),
        };
        asking.call::<rpc::ModifyVolume>(request).await?;
        Ok(ControllerModifyVolumeResponse {})
    }

    pub(super) async fn delete(
        &self,
        asking: &Asking,
        id: &str,
    ) -> Result<DeleteVolumeResponse, CallError> {
        let id = required("volume_id", id)?;
        let _held = self.locks.hold(id)?;
        match asking.volume(id).await {
            Err(ClusterError::VolumeUnknown(_)) => {}
            found => {
                found?;
                let request = api::DeleteVolumeRequest { volume: id.to_owned() };
                asking.call::<rpc::DeleteVolume>(request).await?;
                steps::reached(Step::VolumeDeleted);
            }
        }
        Ok(DeleteVolumeResponse {})
    }

    pub(super) async fn validate(
        &self,
        asking: &Asking,
        request: ValidateVolumeCapabilitiesRequest,
    ) -> Result<ValidateVolumeCapabilitiesResponse, CallError> {
        let id = required("volume_id", &request.volume_id)?;
        if request.volume_capabilities.is_empty() {
            return Err(CallError::FieldMissing("volume_capabilities"));
        }
        let (volume, _) = asking.volume(id).await?;
        let problem = mismatch(&request, &volume).unwrap_or_else(|error| Some(error.to_string()));
        if let Some(message) = problem {
            return Ok(ValidateVolumeCapabilitiesResponse { confirmed: None, message });
        }
        let confirmed = Some(validate_volume_capabilities_response::Confirmed {
            volume_context: request.volume_context,
            volume_capabilities: request.volume_capabilities,
            parameters: request.parameters,
            mutable_parameters: request.mutable_parameters,
        });
        Ok(ValidateVolumeCapabilitiesResponse { confirmed, message: String::new() })
    }
}

/// How a volume differs from what a request asks about, in words.
fn mismatch(
    request: &ValidateVolumeCapabilitiesRequest,
    volume: &api::Volume,
) -> Result<Option<String>, CallError> {
    modes::parse_all(&request.volume_capabilities)?;
    let (fixed, mutable) = (&request.parameters, &request.mutable_parameters);
    let parameters = Parameters::parse(fixed)?.with(Mutable::parse(mutable)?);
    let is_asked = fixed.contains_key("replicas") || mutable.contains_key("replicas");
    Ok((is_asked && parameters.replicas != volume.replicas)
        .then(|| format!("the volume has {} replicas", volume.replicas))
        .or(create::attribute_differs(volume, &parameters.attributes)))
}
