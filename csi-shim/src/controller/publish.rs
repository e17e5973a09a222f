//! ControllerPublishVolume and ControllerUnpublishVolume: leases.
//!
//! A lease is granted once the volume's replicas enforce it: from then on the previous holder can't
//! write. The publish context carries what the node needs to attach.

use ballast_api::v1 as api;
use ballast_attach::cluster::{Asking, ClusterError};
use ballast_attach::servers;
use ballast_attach::steps::{self, Step};
use ballast_block::limits::HOST_NAME_BYTES_MAX;

use super::{ControllerService, Hosts};
use crate::context::PublishContext;
use crate::error::{CallError, required, required_host};
use crate::v1::{
    ControllerPublishVolumeRequest, ControllerPublishVolumeResponse,
    ControllerUnpublishVolumeRequest, ControllerUnpublishVolumeResponse,
};
use crate::{modes, replay};

impl ControllerService {
    pub(super) async fn publish(
        &self,
        asking: &Asking,
        request: &ControllerPublishVolumeRequest,
    ) -> Result<ControllerPublishVolumeResponse, CallError> {
        let id = required("volume_id", &request.volume_id)?;
        let host = required_host("node_id", &request.node_id)?;
        let wanted = modes::parse(request.volume_capability.as_ref())?;
        let _held = self.locks.hold(id)?;
        let nodes = asking.nodes().await?;
        self.check_host(host, &nodes)?;
        let acquire = api::AcquireLeaseRequest {
            volume: id.to_owned(),
            host: host.to_owned(),
            mode: wanted.lease as i32,
            read_only: wanted.read_only || request.readonly,
            for_own_device: self.own_host.as_deref() == Some(host),
            ..Default::default()
        };
        let (answer, replicas) = asking.take_lease(acquire).await?;
        steps::reached(Step::LeaseTaken);
        let lease = answer.lease.ok_or(ClusterError::AnswerIncomplete("lease"))?;
        let volume = answer.volume.ok_or(ClusterError::AnswerIncomplete("volume"))?;
        let address = |node: &api::Node| servers::beside_peers(node, self.nbd_port);
        let first = servers::first_node(&volume, lease.epoch);
        let context = PublishContext {
            volume: volume.name.clone(),
            epoch: lease.epoch,
            mode: lease.mode(),
            read_only: lease.read_only,
            addresses: servers::ranked(host, first, &replicas, &nodes, address),
        };
        Ok(ControllerPublishVolumeResponse { publish_context: context.to_map() })
    }

    fn check_host(&self, host: &str, nodes: &[api::Node]) -> Result<(), CallError> {
        if host.len() > HOST_NAME_BYTES_MAX {
            return Err(CallError::HostImpossible {
                host: host.to_owned(),
                max: HOST_NAME_BYTES_MAX,
            });
        }
        let known = match &self.hosts {
            Hosts::Any => true,
            Hosts::Known(more) => more.contains(host) || nodes.iter().any(|n| n.name == host),
        };
        if known { Ok(()) } else { Err(CallError::HostUnknown(host.to_owned())) }
    }

    /// Gives the host's lease back, or all of the volume's when no host is named. Then deletes
    /// the replay copies that were made under those leases.
    pub(super) async fn unpublish(
        &self,
        asking: &Asking,
        request: &ControllerUnpublishVolumeRequest,
    ) -> Result<ControllerUnpublishVolumeResponse, CallError> {
        let id = required("volume_id", &request.volume_id)?;
        let _held = self.locks.hold(id)?;
        let mut hosts = asking.end_leases(id, &request.node_id).await?;
        steps::reached(Step::LeaseReleased);
        if hosts.is_empty() && !request.node_id.is_empty() {
            // The volume is deleted, which its copies outlive.
            hosts.push(request.node_id.clone());
        }
        for host in hosts {
            replay::remove_of(asking, id, &host).await?;
        }
        Ok(ControllerUnpublishVolumeResponse {})
    }
}
