//! The Identity service: who the driver is, what it can do, whether it is ready.

use std::time::Duration;

use ballast_api::rpc;
use ballast_attach::cluster::Cluster;
use tonic::{Request, Response, Status};

use crate::names::DRIVER_NAME;
use crate::v1::identity_server::Identity;
use crate::v1::plugin_capability::{Service, Type, VolumeExpansion, service, volume_expansion};
use crate::v1::{
    GetPluginCapabilitiesRequest, GetPluginCapabilitiesResponse, GetPluginInfoRequest,
    GetPluginInfoResponse, PluginCapability, ProbeRequest, ProbeResponse,
};

/// How long Probe waits for a daemon: well within the second that liveness probes wait by default.
const PROBE_TIME: Duration = Duration::from_millis(800);

pub struct IdentityService {
    pub cluster: Cluster,
    /// Whether the Controller service is served too.
    pub with_controller: bool,
}

impl IdentityService {
    fn capabilities(&self) -> Vec<PluginCapability> {
        let service = |kind: service::Type| Type::Service(Service { r#type: kind as i32 });
        let expansion = |kind: volume_expansion::Type| {
            Type::VolumeExpansion(VolumeExpansion { r#type: kind as i32 })
        };
        let mut types = Vec::new();
        if self.with_controller {
            types.push(service(service::Type::ControllerService));
            types.push(service(service::Type::GroupControllerService));
            types.push(service(service::Type::SnapshotMetadataService));
        }
        types.push(service(service::Type::VolumeAccessibilityConstraints));
        types.push(expansion(volume_expansion::Type::Online));
        types.into_iter().map(|kind| PluginCapability { r#type: Some(kind) }).collect()
    }
}

#[tonic::async_trait]
impl Identity for IdentityService {
    async fn get_plugin_info(
        &self,
        _: Request<GetPluginInfoRequest>,
    ) -> Result<Response<GetPluginInfoResponse>, Status> {
        Ok(Response::new(GetPluginInfoResponse {
            name: DRIVER_NAME.to_owned(),
            vendor_version: env!("CARGO_PKG_VERSION").to_owned(),
            manifest: Default::default(),
        }))
    }

    async fn get_plugin_capabilities(
        &self,
        _: Request<GetPluginCapabilitiesRequest>,
    ) -> Result<Response<GetPluginCapabilitiesResponse>, Status> {
        let capabilities = self.capabilities();
        Ok(Response::new(GetPluginCapabilitiesResponse { capabilities }))
    }

    /// Always reports ready: an unreachable cluster is no reason to restart the driver, and calls
    /// that need the cluster report that themselves. The first probe only opens the connections.
    async fn probe(&self, _: Request<ProbeRequest>) -> Result<Response<ProbeResponse>, Status> {
        let asking = self.cluster.within(PROBE_TIME);
        if let Err(error) = asking.call::<rpc::Health>(Default::default()).await {
            tracing::warn!(refusal = %error, "no storage node answers: check that ballastd runs");
        }
        Ok(Response::new(ProbeResponse { ready: Some(true) }))
    }
}
