//! ControllerExpandVolume.

use ballast_api::{Client, v1 as api};
use ballast_attach::cluster::Asking;
use ballast_attach::steps::{self, Step};

use super::ControllerService;
use crate::error::{Refusal, required};
use crate::modes;
use crate::size::{Wanted, to_wire};
use crate::v1::{ControllerExpandVolumeRequest, ControllerExpandVolumeResponse};

impl ControllerService {
    /// Grows a volume, unless it is large enough, and returns once its replicas accept writes up to
    /// the new size. Node expansion is always required: an attachment keeps its initial size until
    /// its node refreshes it.
    pub(super) async fn expand(
        &self,
        asking: &Asking,
        request: &ControllerExpandVolumeRequest,
    ) -> Result<ControllerExpandVolumeResponse, Refusal> {
        let id = required("volume_id", &request.volume_id)?;
        let range = request.capacity_range.as_ref();
        let range = range.ok_or(Refusal::FieldMissing("capacity_range"))?;
        let wanted = Wanted::parse(Some(range))?;
        if let Some(capability) = &request.volume_capability {
            modes::parse(Some(capability))?;
        }
        let _held = self.locks.hold(id)?;
        let (volume, _) = asking.volume(id).await?;
        if let Some(limit) = wanted.limit.filter(|limit| volume.size_bytes > *limit) {
            return Err(Refusal::CapacityOutOfRange(format!(
                "volume {:?} has {} bytes already, and the limit is {limit}: volumes do not shrink",
                volume.name, volume.size_bytes
            )));
        }
        let enough = wanted.required.is_none_or(|required| required <= volume.size_bytes);
        let size_bytes = if enough { volume.size_bytes } else { wanted.size()? };
        // Resize even to the current size: an earlier call may have ended with that size committed
        // but not yet in force, and the replicas would refuse a host's writes to the new range.
        let request = api::ResizeVolumeRequest { volume: id.to_owned(), size_bytes };
        let resize = |client: Client| {
            let request = request.clone();
            async move { client.resize_volume(request).await }
        };
        asking.ask(resize).await?;
        steps::reached(Step::VolumeGrown);
        Ok(ControllerExpandVolumeResponse {
            capacity_bytes: to_wire(size_bytes),
            node_expansion_required: true,
        })
    }
}
