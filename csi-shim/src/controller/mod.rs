//! The Controller service: volumes, snapshots and leases of the cluster.
//!
//! Stateless: every answer comes from the cluster. Calls for one volume run one at a time, and
//! mutating calls run to completion even if their caller has gone.

mod backups;
mod capacity;
mod create;
mod expand;
mod groups;
mod list;
mod modify;
mod publish;
mod snapshots;
mod source;
mod topology;

use std::collections::BTreeSet;

use ballast_attach::cluster::{Asking, Cluster, ClusterError};
use ballast_attach::steps::{self, Step};
use tonic::{Request, Response, Status};

use crate::answer::answer;
use crate::error::{Refusal, required};
use crate::kubernetes::Kubernetes;
use crate::locks::Locks;
use crate::modes;
use crate::parameters::{Mutable, Parameters};
use crate::v1::controller_server::Controller;
use crate::v1::controller_service_capability::{Rpc, Type, rpc};
use crate::v1::*;

/// The advertised capabilities. Each has a working call and a test for it.
pub const CAPABILITIES: [rpc::Type; 17] = [
    rpc::Type::CreateDeleteVolume,
    rpc::Type::PublishUnpublishVolume,
    rpc::Type::ListVolumes,
    rpc::Type::GetCapacity,
    rpc::Type::PublishReadonly,
    rpc::Type::ExpandVolume,
    rpc::Type::ListVolumesPublishedNodes,
    rpc::Type::GetVolume,
    rpc::Type::SingleNodeMultiWriter,
    rpc::Type::CreateDeleteSnapshot,
    rpc::Type::ListSnapshots,
    rpc::Type::GetSnapshot,
    rpc::Type::CloneVolume,
    rpc::Type::ModifyVolume,
    rpc::Type::VolumeCondition,
    rpc::Type::GetVolumeHealth,
    rpc::Type::ListVolumeHealth,
];

/// Which hosts volumes may be published to.
#[derive(Clone, Debug)]
pub enum Hosts {
    /// Those with the name of a storage node, and these.
    Known(BTreeSet<String>),
    /// Any host, without checking that it exists.
    Any,
}

#[derive(Clone)]
pub struct ControllerService {
    cluster: Cluster,
    hosts: Hosts,
    nbd_port: u16,
    locks: Locks,
    surveys: capacity::Surveys,
    kubernetes: Option<Kubernetes>,
    own_host: Option<String>,
}

impl ControllerService {
    /// For this cluster, whose nodes serve NBD on this port.
    pub fn new(cluster: Cluster, hosts: Hosts, nbd_port: u16) -> ControllerService {
        let (locks, surveys) = Default::default();
        ControllerService {
            cluster,
            hosts,
            nbd_port,
            locks,
            surveys,
            kubernetes: None,
            own_host: None,
        }
    }

    /// With this API to ask, the service honours the `allowedTopologies` of classes.
    pub fn with_kubernetes(self, kubernetes: Option<Kubernetes>) -> ControllerService {
        ControllerService { kubernetes, ..self }
    }

    /// The host whose devices this process attaches, with the same certificate.
    pub fn with_own_host(self, own_host: Option<String>) -> ControllerService {
        ControllerService { own_host, ..self }
    }

    /// Runs a call to completion even if its caller has gone. Otherwise a lease request still in
    /// flight could land after the next caller's release, and the lease would remain.
    async fn work<Q, A, F>(
        &self,
        call: &'static str,
        request: Request<Q>,
        about: String,
        work: impl FnOnce(ControllerService, Asking, Q) -> F,
    ) -> Result<Response<A>, Status>
    where
        A: Send + 'static,
        F: Future<Output = Result<A, Refusal>> + Send + 'static,
    {
        let asking = self.cluster.asked_by(&request);
        let work = work(self.clone(), asking, request.into_inner());
        let done = tokio::spawn(async move { answer(call, &about, work.await) });
        done.await.unwrap_or_else(|_| Err(Refusal::CallBroken(call).into()))
    }

    async fn delete(&self, asking: &Asking, id: &str) -> Result<DeleteVolumeResponse, Refusal> {
        let id = required("volume_id", id)?;
        let _held = self.locks.hold(id)?;
        match asking.volume(id).await {
            Err(ClusterError::VolumeUnknown(_)) => {}
            found => {
                found?;
                let request = ballast_api::v1::DeleteVolumeRequest { volume: id.to_owned() };
                let delete = |client: ballast_api::Client| {
                    let request = request.clone();
                    async move { client.delete_volume(request).await }
                };
                asking.ask(delete).await?;
                steps::reached(Step::VolumeDeleted);
            }
        }
        Ok(DeleteVolumeResponse {})
    }

    async fn validate(
        &self,
        asking: &Asking,
        request: ValidateVolumeCapabilitiesRequest,
    ) -> Result<ValidateVolumeCapabilitiesResponse, Refusal> {
        let id = required("volume_id", &request.volume_id)?;
        if request.volume_capabilities.is_empty() {
            return Err(Refusal::FieldMissing("volume_capabilities"));
        }
        let (volume, _) = asking.volume(id).await?;
        let problem = modes::parse_all(&request.volume_capabilities)
            .and_then(|_| Parameters::parse(&request.parameters))
            .and_then(
                |parameters| Ok(parameters.with(Mutable::parse(&request.mutable_parameters)?)),
            )
            .map(|parameters| {
                let asked = [&request.parameters, &request.mutable_parameters]
                    .iter()
                    .any(|given| given.contains_key("replicas"));
                (asked && parameters.replicas != volume.replicas)
                    .then(|| format!("the volume has {} replicas", volume.replicas))
                    .or(create::attribute_differs(&volume, &parameters.attributes))
            });
        let message = match problem {
            Ok(None) => {
                let confirmed = validate_volume_capabilities_response::Confirmed {
                    volume_context: request.volume_context,
                    volume_capabilities: request.volume_capabilities,
                    parameters: request.parameters,
                    mutable_parameters: request.mutable_parameters,
                };
                return Ok(ValidateVolumeCapabilitiesResponse {
                    confirmed: Some(confirmed),
                    message: String::new(),
                });
            }
            Ok(Some(problem)) => problem,
            Err(refusal) => refusal.to_string(),
        };
        Ok(ValidateVolumeCapabilitiesResponse { confirmed: None, message })
    }
}

#[tonic::async_trait]
impl Controller for ControllerService {
    async fn create_volume(
        &self,
        request: Request<CreateVolumeRequest>,
    ) -> Result<Response<CreateVolumeResponse>, Status> {
        let about = request.get_ref().name.clone();
        self.work("CreateVolume", request, about, |controller, asking, request| async move {
            controller.create(&asking, &request).await
        })
        .await
    }

    async fn delete_volume(
        &self,
        request: Request<DeleteVolumeRequest>,
    ) -> Result<Response<DeleteVolumeResponse>, Status> {
        let about = request.get_ref().volume_id.clone();
        self.work("DeleteVolume", request, about, |controller, asking, request| async move {
            controller.delete(&asking, &request.volume_id).await
        })
        .await
    }

    async fn controller_publish_volume(
        &self,
        request: Request<ControllerPublishVolumeRequest>,
    ) -> Result<Response<ControllerPublishVolumeResponse>, Status> {
        let about = request.get_ref().volume_id.clone();
        self.work("ControllerPublishVolume", request, about, |controller, asking, request| async move {
            controller.publish(&asking, &request).await
        })
        .await
    }

    async fn controller_unpublish_volume(
        &self,
        request: Request<ControllerUnpublishVolumeRequest>,
    ) -> Result<Response<ControllerUnpublishVolumeResponse>, Status> {
        let about = request.get_ref().volume_id.clone();
        self.work("ControllerUnpublishVolume", request, about, |controller, asking, request| async move {
            controller.unpublish(&asking, &request).await
        })
        .await
    }

    async fn validate_volume_capabilities(
        &self,
        request: Request<ValidateVolumeCapabilitiesRequest>,
    ) -> Result<Response<ValidateVolumeCapabilitiesResponse>, Status> {
        let asking = self.cluster.asked_by(&request);
        let request = request.into_inner();
        let id = request.volume_id.clone();
        answer("ValidateVolumeCapabilities", &id, self.validate(&asking, request).await)
    }

    async fn list_volumes(
        &self,
        request: Request<ListVolumesRequest>,
    ) -> Result<Response<ListVolumesResponse>, Status> {
        let asking = self.cluster.asked_by(&request);
        answer("ListVolumes", "", list::volumes(&asking, &request.into_inner()).await)
    }

    async fn get_capacity(
        &self,
        request: Request<GetCapacityRequest>,
    ) -> Result<Response<GetCapacityResponse>, Status> {
        let asking = self.cluster.asked_by(&request);
        answer("GetCapacity", "", self.capacity(&asking, &request.into_inner()).await)
    }

    async fn controller_get_capabilities(
        &self,
        _: Request<ControllerGetCapabilitiesRequest>,
    ) -> Result<Response<ControllerGetCapabilitiesResponse>, Status> {
        let capability = |kind| ControllerServiceCapability {
            r#type: Some(Type::Rpc(Rpc { r#type: kind as i32 })),
        };
        let capabilities = CAPABILITIES.into_iter().map(capability).collect();
        Ok(Response::new(ControllerGetCapabilitiesResponse { capabilities }))
    }

    async fn controller_expand_volume(
        &self,
        request: Request<ControllerExpandVolumeRequest>,
    ) -> Result<Response<ControllerExpandVolumeResponse>, Status> {
        let about = request.get_ref().volume_id.clone();
        self.work(
            "ControllerExpandVolume",
            request,
            about,
            |controller, asking, request| async move { controller.expand(&asking, &request).await },
        )
        .await
    }

    async fn controller_get_volume(
        &self,
        request: Request<ControllerGetVolumeRequest>,
    ) -> Result<Response<ControllerGetVolumeResponse>, Status> {
        let asking = self.cluster.asked_by(&request);
        let id = request.into_inner().volume_id;
        answer("ControllerGetVolume", &id, list::volume(&asking, &id).await)
    }

    async fn create_snapshot(
        &self,
        request: Request<CreateSnapshotRequest>,
    ) -> Result<Response<CreateSnapshotResponse>, Status> {
        let about = request.get_ref().name.clone();
        self.work("CreateSnapshot", request, about, |controller, asking, request| async move {
            controller.snapshot(&asking, &request).await
        })
        .await
    }

    async fn delete_snapshot(
        &self,
        request: Request<DeleteSnapshotRequest>,
    ) -> Result<Response<DeleteSnapshotResponse>, Status> {
        let about = request.get_ref().snapshot_id.clone();
        self.work("DeleteSnapshot", request, about, |controller, asking, request| async move {
            controller.remove_snapshot(&asking, &request.snapshot_id).await
        })
        .await
    }

    async fn list_snapshots(
        &self,
        request: Request<ListSnapshotsRequest>,
    ) -> Result<Response<ListSnapshotsResponse>, Status> {
        let asking = self.cluster.asked_by(&request);
        let request = request.into_inner();
        answer("ListSnapshots", &request.snapshot_id, snapshots::list(&asking, &request).await)
    }

    async fn get_snapshot(
        &self,
        request: Request<GetSnapshotRequest>,
    ) -> Result<Response<GetSnapshotResponse>, Status> {
        let asking = self.cluster.asked_by(&request);
        let id = request.into_inner().snapshot_id;
        answer("GetSnapshot", &id, snapshots::get(&asking, &id).await)
    }

    async fn controller_modify_volume(
        &self,
        request: Request<ControllerModifyVolumeRequest>,
    ) -> Result<Response<ControllerModifyVolumeResponse>, Status> {
        let about = request.get_ref().volume_id.clone();
        self.work(
            "ControllerModifyVolume",
            request,
            about,
            |controller, asking, request| async move {
                modify::modify(&controller, &asking, &request).await
            },
        )
        .await
    }

    async fn controller_get_volume_health(
        &self,
        request: Request<ControllerGetVolumeHealthRequest>,
    ) -> Result<Response<ControllerGetVolumeHealthResponse>, Status> {
        let asking = self.cluster.asked_by(&request);
        let id = request.into_inner().volume_id;
        answer("ControllerGetVolumeHealth", &id, list::health(&asking, &id).await)
    }

    async fn controller_list_volume_health(
        &self,
        request: Request<ControllerListVolumeHealthRequest>,
    ) -> Result<Response<ControllerListVolumeHealthResponse>, Status> {
        let asking = self.cluster.asked_by(&request);
        answer("ControllerListVolumeHealth", "", list::unhealthy(&asking, request.get_ref()).await)
    }
}
