//! ControllerModifyVolume: a claim has got another VolumeAttributesClass.

use ballast_api::{Client, v1 as api};
use ballast_attach::cluster::Asking;
use ballast_block::attributes::{self, ANY_DISKS};

use super::ControllerService;
use crate::error::{Refusal, required};
use crate::parameters::Mutable;
use crate::v1::{ControllerModifyVolumeRequest, ControllerModifyVolumeResponse};

/// Returns when the cluster has stored all of the change. Replicas are copied afterwards.
pub(super) async fn modify(
    service: &ControllerService,
    asking: &Asking,
    request: &ControllerModifyVolumeRequest,
) -> Result<ControllerModifyVolumeResponse, Refusal> {
    let id = required("volume_id", &request.volume_id)?;
    let Mutable { replicas, disks, attributes } = Mutable::parse(&request.mutable_parameters)?;
    let _held = service.locks.hold(id)?;
    let request = api::ModifyVolumeRequest {
        volume: asking.volume(id).await?.0.id,
        attributes: attributes::to_text(&attributes),
        replicas,
        disks: disks.map(|class| class.map_or(ANY_DISKS, |class| class.name()).to_owned()),
    };
    let modify = |client: Client| {
        let request = request.clone();
        async move { client.modify_volume(request).await }
    };
    asking.ask(modify).await?;
    Ok(ControllerModifyVolumeResponse {})
}
