//! Host names, on which the CSI specification, the driver and the cluster set different limits.

use ballast_csi_shim::cluster::Cluster as Daemons;
use ballast_csi_shim::controller::{ControllerService, Hosts};
use ballast_csi_shim::v1::controller_server::Controller;
use ballast_csi_shim::v1::volume_capability::access_mode::Mode;
use ballast_csi_shim::v1::{ControllerPublishVolumeRequest, ControllerUnpublishVolumeRequest};
use tonic::{Code, Request};

use crate::csi_driver::{Csi, block, code};

#[test]
fn a_volume_is_published_to_every_name_that_a_host_can_have() {
    let csi = Csi::start("csi-hosts");
    let used = csi.create_volume("data", 16, block(Mode::SingleNodeWriter));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.expect("a runtime can be made").block_on(async {
        let daemons = Daemons::new(&[csi.cluster.node(1).grpc], None).expect("a good address");
        let controller = ControllerService::new(daemons, Hosts::Any, 10809);
        for (bytes, expected) in
            [(129, Code::Ok), (253, Code::Ok), (254, Code::NotFound), (256, Code::NotFound)]
        {
            let (volume_id, node_id) = (used.volume.volume_id.clone(), "n".repeat(bytes));
            let publish = ControllerPublishVolumeRequest {
                volume_id: volume_id.clone(),
                node_id: node_id.clone(),
                volume_capability: Some(used.capability.clone()),
                ..Default::default()
            };
            let published = controller.controller_publish_volume(Request::new(publish)).await;
            assert_eq!(code(published), expected, "{bytes} bytes");
            let unpublish =
                ControllerUnpublishVolumeRequest { volume_id, node_id, ..Default::default() };
            let unpublished = controller.controller_unpublish_volume(Request::new(unpublish)).await;
            assert_eq!(code(unpublished), Code::Ok, "{bytes} bytes");
        }
    });
    csi.delete(&used).expect("no lease is left");
}
