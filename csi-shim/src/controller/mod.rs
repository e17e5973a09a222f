//! The Controller service: volumes, snapshots and leases of the cluster.
//!
//! Stateless: every answer comes from the cluster. Calls for one volume run one at a time, and
//! mutating calls run to completion even if their caller has gone.

mod backups;
mod capacity;
mod create;
mod groups;
mod list;
mod publish;
mod snapshots;
mod topology;
mod volumes;

use std::collections::BTreeSet;

use ballast_attach::cluster::{Asking, Cluster};
use ballast_kubernetes::Kubernetes;
use tonic::{Request, Response, Status};

use crate::answer::answer;
use crate::error::CallError;
use crate::locks::Locks;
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
        F: Future<Output = Result<A, CallError>> + Send + 'static,
    {
        let asking = self.cluster.asked_by(&request);
        let work = work(self.clone(), asking, request.into_inner());
        let done = tokio::spawn(async move { answer(call, &about, work.await) });
        done.await.unwrap_or_else(|_| Err(CallError::CallBroken(call).into()))
    }
}

#[tonic::async_trait]
impl Controller for ControllerService {
    async fn create_volume(
        &self,
        request: Request<CreateVolumeRequest>,
    ) -> Result<Response<CreateVolumeResponse>, Status> {
        let about = request.get_ref().name.clone();
        self.work("CreateVolume", request, about, async |controller, asking, request| {
            controller.create(&asking, &request).await
        })
        .await
    }

    async fn delete_volume(
        &self,
        request: Request<DeleteVolumeRequest>,
    ) -> Result<Response<DeleteVolumeResponse>, Status> {
        let about = request.get_ref().volume_id.clone();
        self.work("DeleteVolume", request, about, async |controller, asking, request| {
            controller.delete(&asking, &request.volume_id).await
        })
        .await
    }

    async fn controller_publish_volume(
        &self,
        request: Request<ControllerPublishVolumeRequest>,
    ) -> Result<Response<ControllerPublishVolumeResponse>, Status> {
        let about = request.get_ref().volume_id.clone();
        self.work("ControllerPublishVolume", request, about, async |controller, asking, request| {
            controller.publish(&asking, &request).await
        })
        .await
    }

    async fn controller_unpublish_volume(
        &self,
        request: Request<ControllerUnpublishVolumeRequest>,
    ) -> Result<Response<ControllerUnpublishVolumeResponse>, Status> {
        let about = request.get_ref().volume_id.clone();
        self.work(
            "ControllerUnpublishVolume",
            request,
            about,
            async |controller, asking, request| controller.unpublish(&asking, &request).await,
        )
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
        self.work("ControllerExpandVolume", request, about, async |controller, asking, request| {
            controller.expand(&asking, &request).await
        })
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
        self.work("CreateSnapshot", request, about, async |controller, asking, request| {
            controller.snapshot(&asking, &request).await
        })
        .await
    }

    async fn delete_snapshot(
        &self,
        request: Request<DeleteSnapshotRequest>,
    ) -> Result<Response<DeleteSnapshotResponse>, Status> {
        let about = request.get_ref().snapshot_id.clone();
        self.work("DeleteSnapshot", request, about, async |controller, asking, request| {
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
        self.work("ControllerModifyVolume", request, about, async |controller, asking, request| {
            controller.modify(&asking, &request).await
        })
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
