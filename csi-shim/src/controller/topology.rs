//! Which hosts may use a new volume, and which storage nodes should get its replicas.
//!
//! `requisite` alone never restricts a volume. For a class without `allowedTopologies` it lists
//! today's nodes, and a volume that was tied to those would be unusable once they are replaced.

use std::collections::BTreeSet;

use ballast_attach::cluster::Asking;
use ballast_kubernetes::KubernetesError;

use super::ControllerService;
use crate::error::CallError;
use crate::kubernetes::{allowed_nodes, class_of};
use crate::names::{self, NODE_TOPOLOGY_KEY};
use crate::parameters::{CLAIM_NAME, CLAIM_NAMESPACE, Placement};
use crate::v1::{CreateVolumeRequest, Topology};

/// Calls that ask Kubernetes at a time. Each may read a list of several MiB in a container of
/// 128 MiB, and the provisioner makes up to 100 calls at once.
const KUBERNETES_CALLS_MAX: usize = 4;

static SLOTS: tokio::sync::Semaphore = tokio::sync::Semaphore::const_new(KUBERNETES_CALLS_MAX);

/// A class's `allowedTopologies`. It is empty if the class has none, or if that is unknown.
#[derive(Default)]
pub(super) struct Restriction {
    pub class: String,
    /// What becomes the PersistentVolume's node affinity.
    pub terms: Vec<Topology>,
    /// The hosts that match today.
    hosts: BTreeSet<String>,
}

impl ControllerService {
    /// Asks Kubernetes about the class of the request's claim.
    pub(super) async fn restriction(
        &self,
        request: &CreateVolumeRequest,
    ) -> Result<Restriction, CallError> {
        let claim = request.parameters.get(CLAIM_NAMESPACE).zip(request.parameters.get(CLAIM_NAME));
        let (Some(kubernetes), Some((namespace, claim)), Some(requirement)) =
            (&self.kubernetes, claim, &request.accessibility_requirements)
        else {
            return Ok(Restriction::default());
        };
        let _slot = SLOTS.acquire().await.expect("nobody closes it");
        let read = async {
            let client = kubernetes.client()?;
            let Some(class) = class_of(&client, namespace, claim).await? else {
                return Ok(Restriction::default());
            };
            Ok(match allowed_nodes(&client, &class).await? {
                Some(hosts) => Restriction { class, terms: requirement.requisite.clone(), hosts },
                None => Restriction { class, ..Restriction::default() },
            })
        };
        match read.await {
            Ok(restriction) => Ok(restriction),
            // The provisioner calls again, and needs that API for the PersistentVolume anyway.
            Err(error @ KubernetesError::Unavailable(_)) => Err(CallError::ClassUnread(error)),
            Err(error) => {
                tracing::warn!(namespace, claim, %error, "allowedTopologies is ignored");
                Ok(Restriction::default())
            }
        }
    }
}

impl Restriction {
    /// The storage nodes that should get replicas, best first: the pod's own with `local`, then the
    /// allowed ones. Only a hint, which never fails a volume.
    pub async fn preferred_nodes(
        &self,
        asking: &Asking,
        request: &CreateVolumeRequest,
        placement: Placement,
    ) -> Result<Vec<String>, CallError> {
        // The provisioner lists all other hosts after the pod's alphabetically. Following that list
        // would put every volume on the same nodes.
        let first = request
            .accessibility_requirements
            .as_ref()
            .and_then(|requirements| requirements.preferred.first());
        let local = first.and_then(|topology| topology.segments.get(NODE_TOPOLOGY_KEY));
        let local = local.filter(|_| placement == Placement::Local);
        if local.is_none() && self.hosts.is_empty() {
            return Ok(Vec::new());
        }
        let mut nodes: Vec<String> =
            asking.nodes().await?.into_iter().map(|node| node.name).collect();
        let is_local = |node: &str| Some(&names::topology_value(node)) == local;
        // If all are allowed the cluster chooses better, by free space.
        let excludes_some = nodes.iter().any(|node| !self.hosts.contains(node));
        nodes.retain(|node| is_local(node) || (excludes_some && self.hosts.contains(node)));
        nodes.sort_by_cached_key(|node| (!is_local(node), names::lot(node, &request.name)));
        Ok(nodes)
    }
}
