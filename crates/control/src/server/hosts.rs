//! What a host's certificate may see and change: the volumes that are leased to its name, and its
//! replay copies of them. Other callers pass unchecked.
//!
//! A host must give ids for changes: a name could pass to another volume after the check.

use ballast_api::names::replay_copy;
use ballast_api::v1 as api;
use ballast_api::v1::volume_source::Source as NamedSource;
use ballast_block::VolumeId;
use ballast_cluster::{ClusterState, Coded, Error, Volume};
use ballast_node::security::Caller;

use super::Context;
use crate::error::Result;
use crate::report::ancestry::api_origin;

#[derive(Debug, thiserror::Error, Coded)]
#[code(PermissionDenied)]
pub enum HostError {
    #[error("{0} may {1}: anything more needs the role controller")]
    HostNotAllowed(Caller, &'static str),
    #[error("{0} does not hold this lease of the volume")]
    HostHasNoLease(Caller),
}

fn by_id<'a>(state: &'a ClusterState, id: &str) -> Option<&'a Volume> {
    state.find_any_volume(id).filter(|volume| volume.id.to_string() == id)
}

fn is_copy(state: &ClusterState, volume: &Volume, host: &str) -> bool {
    api_origin(state, volume)
        .is_some_and(|origin| volume.name == replay_copy(&origin.volume_id, host))
}

impl Context {
    /// Whether the caller is no host, or `allows` it. Only a refusal needs the cluster's newest
    /// state, which the last argument of `allows` announces.
    async fn is_allowed(&self, allows: impl Fn(&ClusterState, &str, bool) -> bool) -> Result<bool> {
        let Some(host) = self.origin.caller.host() else { return Ok(true) };
        if allows(&self.state(), host, false) {
            return Ok(true);
        }
        self.read_barrier().await?;
        Ok(allows(&self.state(), host, true))
    }

    fn refuse_host(&self, only: &'static str) -> Error {
        self.server
            .refuse(&self.origin, HostError::HostNotAllowed(self.origin.caller.clone(), only))
    }

    /// Whether the caller may know more of a volume than that its id exists.
    pub(crate) async fn may_see(&self, id: VolumeId) -> Result<bool> {
        let allows = |state: &ClusterState, host: &str, _| {
            state
                .volume(id)
                .is_some_and(|volume| volume.lease(host).is_some() || is_copy(state, volume, host))
        };
        self.is_allowed(allows).await
    }

    pub(crate) async fn check_may_clone(&self, request: &api::CreateVolumeRequest) -> Result<()> {
        let allows = |state: &ClusterState, host: &str, _| {
            let source = request.source.clone();
            let Some(api::VolumeSource { source: Some(NamedSource::Volume(id)) }) = &source else {
                return false;
            };
            let is_own = by_id(state, id).is_some_and(|volume| volume.lease(host).is_some());
            let name = replay_copy(id, host);
            is_own && *request == api::CreateVolumeRequest { name, source, ..Default::default() }
        };
        self.is_allowed(allows)
            .await?
            .ok_or_else(|| self.refuse_host("clone only to replay a journal"))
    }

    /// For a deletion, or a change of the lease of `holder`.
    pub(crate) async fn check_is_own_copy(&self, id: &str, holder: Option<&str>) -> Result<()> {
        let allows = |state: &ClusterState, host: &str, is_newest: bool| {
            // A repeat finds nothing, and no volume ever gets that id again.
            let is_gone = || {
                is_newest
                    && uuid::Uuid::try_parse(id).is_ok()
                    && state.find_any_volume(id).is_none()
            };
            holder.is_none_or(|holder| holder == host)
                && by_id(state, id).map_or_else(is_gone, |volume| is_copy(state, volume, host))
        };
        let is_allowed = self.is_allowed(allows).await?;
        is_allowed.ok_or_else(|| self.refuse_host("lease and delete only its replay copies"))
    }

    /// A host must hold the lease of that epoch, or any lease of the volume if none is named.
    pub(crate) async fn check_holds_lease(&self, id: &str, epoch: Option<u64>) -> Result<()> {
        let allows = |state: &ClusterState, host: &str, _| {
            let mut leases = by_id(state, id).into_iter().flat_map(|volume| &volume.leases);
            leases.any(|lease| {
                lease.host == host && epoch.is_none_or(|epoch| lease.epoch.get() == epoch)
            })
        };
        let refuse = || {
            self.server.refuse(&self.origin, HostError::HostHasNoLease(self.origin.caller.clone()))
        };
        self.is_allowed(allows).await?.ok_or_else(refuse)
    }
}
