//! Implements the generated `Admin` service trait.

mod asking;
mod backups;
mod hosts;
mod keys;
mod lasting;
mod leasing;
mod loss;
mod moves;
mod named_backups;
mod notices;
mod one_volume;
mod restore;
mod security;
mod snapshot_groups;
mod standby;
mod stops;
mod survey;
mod trash;

use ballast_api::v1::admin_server::Admin;
use ballast_api::{timeout_of, v1 as api};
use ballast_block::show::show_size;
use ballast_node::groups::Cover;
use tonic::{Request, Response, Status};

pub use self::asking::Service;
use self::asking::unavailable;
use super::change::Change;
use super::errors::{self, node_unknown};
use super::visitor::Visitor;
use super::{leases, load, nodes, pools, replicas, snapshots, verify, volumes};

#[tonic::async_trait]
impl Admin for Service {
    async fn create_volume(
        &self,
        request: Request<api::CreateVolumeRequest>,
    ) -> Result<Response<api::CreateVolumeResponse>, Status> {
        one_volume::create(self, request).await
    }

    async fn clone_volume(
        &self,
        request: Request<api::CreateVolumeRequest>,
    ) -> Result<Response<api::CreateVolumeResponse>, Status> {
        hosts::check_clone(self, &request).await?;
        match request.get_ref().source {
            Some(_) => self.create_volume(request).await,
            None => Err(volumes::source_missing(&request.get_ref().name)),
        }
    }

    async fn create_encrypted_volume(
        &self,
        request: Request<api::CreateVolumeRequest>,
    ) -> Result<Response<api::CreateVolumeResponse>, Status> {
        ballast_node::cluster::keys::check_name(&request.get_ref().encryption_key)
            .map_err(|refusal| Status::invalid_argument(refusal.to_string()))?;
        self.create_volume(request).await
    }

    async fn get_volume(
        &self,
        request: Request<api::GetVolumeRequest>,
    ) -> Result<Response<api::GetVolumeResponse>, Status> {
        one_volume::get(self, request).await
    }

    async fn list_volumes(
        &self,
        request: Request<api::ListVolumesRequest>,
    ) -> Result<Response<api::ListVolumesResponse>, Status> {
        self.check_has_joined().await?;
        let list = move |all| volumes::list(&all, request.get_ref());
        self.status_report().await?.study(list).await.map(Response::new)
    }

    async fn delete_volume(
        &self,
        request: Request<api::DeleteVolumeRequest>,
    ) -> Result<Response<api::DeleteVolumeResponse>, Status> {
        one_volume::delete(self, request).await.map(Response::new)
    }

    async fn modify_volume(
        &self,
        request: Request<api::ModifyVolumeRequest>,
    ) -> Result<Response<api::ModifyVolumeResponse>, Status> {
        one_volume::modify(self, request).await.map(Response::new)
    }

    async fn list_trash(
        &self,
        request: Request<api::ListVolumesRequest>,
    ) -> Result<Response<api::ListTrashResponse>, Status> {
        trash::list(self, request).await.map(Response::new)
    }

    async fn restore_volume(
        &self,
        request: Request<api::RestoreVolumeRequest>,
    ) -> Result<Response<api::RestoreVolumeResponse>, Status> {
        trash::restore(self, request).await.map(Response::new)
    }

    async fn purge_volume(
        &self,
        request: Request<api::DeleteVolumeRequest>,
    ) -> Result<Response<api::DeleteVolumeResponse>, Status> {
        trash::purge(self, request).await.map(Response::new)
    }

    async fn set_keep_deleted(
        &self,
        request: Request<api::SetKeepDeletedRequest>,
    ) -> Result<Response<api::SetKeepDeletedResponse>, Status> {
        trash::keep_all(self, request).await.map(Response::new)
    }

    async fn resize_volume(
        &self,
        request: Request<api::ResizeVolumeRequest>,
    ) -> Result<Response<api::ResizeVolumeResponse>, Status> {
        let api::ResizeVolumeRequest { volume, size_bytes } = request.get_ref();
        let of = format!("{volume} to {}", show_size(*size_bytes));
        let mut change = Change::asked(&request, "resize volume", &of);
        let request = request.into_inner();
        let grown = async {
            let (volume, shard) = self.volume_at(&request.volume).await?;
            change.name(&volume);
            let percent = self.access.overcommit_percent;
            shard
                .ask(move |node| volumes::resize(node, request, percent))
                .await
                .map_err(unavailable)?
        };
        let grown = grown.await;
        let volume = change.came_to(grown)?;
        let volume = Some(self.shown(&volume).await?);
        Ok(Response::new(api::ResizeVolumeResponse { volume }))
    }

    async fn rollback_volume(
        &self,
        request: Request<api::RollbackVolumeRequest>,
    ) -> Result<Response<api::RollbackVolumeResponse>, Status> {
        Visitor::of(&request).check_is_admin_if(request.get_ref().force, "roll back by force")?;
        let api::RollbackVolumeRequest { volume, snapshot, force, discard, .. } = request.get_ref();
        let what = if *force { "roll volume back by force" } else { "roll volume back" };
        let of = format!("{volume} to {snapshot}{}", if *discard { ", discarding" } else { "" });
        let (mut change, request) = (self.event(&request, what, &of), request.into_inner());
        let begun = async {
            let (volume, shard) = self.volume_at(&request.volume).await?;
            change.name(&volume);
            let begin = move |node| volumes::roll_back(node, volume.id, request);
            shard.ask(begin).await.map_err(unavailable)?
        };
        let begun = begun.await;
        change.came_to(begun).map(Response::new)
    }

    async fn flatten_volume(
        &self,
        request: Request<api::FlattenVolumeRequest>,
    ) -> Result<Response<api::FlattenVolumeResponse>, Status> {
        let api::FlattenVolumeRequest { volume, skip_damaged } = request.get_ref().clone();
        let mut change = Change::asked(&request, "flatten volume", &volume);
        let begun = async {
            let (volume, shard) = self.volume_at(&volume).await?;
            change.name(&volume);
            let begin = move |node| volumes::flatten(node, volume.id, skip_damaged);
            shard.ask(begin).await.map_err(unavailable)?
        };
        let begun = begun.await;
        change.came_to_if(begun, |response| response.flattening).map(Response::new)
    }

    async fn change_replicas(
        &self,
        request: Request<api::ChangeReplicasRequest>,
    ) -> Result<Response<api::ChangeReplicasResponse>, Status> {
        let (what, of) = replicas::in_words(request.get_ref());
        let (mut change, request) = (self.event(&request, what, &of), request.into_inner());
        let begun = async {
            let (volume, _) = self.any_volume_at(&request.volume).await?;
            change.name(&volume);
            let percent = self.access.overcommit_percent;
            let had_goal = volume.goal.replicas.is_some();
            let begin = move |node| replicas::change(node, volume, request, percent);
            Ok((self.ask(begin).await??, had_goal))
        };
        let begun = begun.await;
        let (answer, _) =
            change.came_to_if(begun, |(response, had_goal)| response.changing || *had_goal)?;
        Ok(Response::new(answer))
    }

    async fn create_snapshot(
        &self,
        request: Request<api::CreateSnapshotRequest>,
    ) -> Result<Response<api::CreateSnapshotResponse>, Status> {
        let api::CreateSnapshotRequest { volume, name, .. } = request.get_ref().clone();
        let change = Change::asked(&request, "create snapshot", &format!("{name} of {volume}"));
        let (timeout, request) = (timeout_of(&request), request.into_inner());
        let create = move |node| snapshots::create(node, request, timeout);
        let created = self.ask_near(move |state| state.find_volume(&volume), create).await;
        change.came_to_if(created, |response| !response.existed).map(Response::new)
    }

    async fn get_snapshot(
        &self,
        request: Request<api::GetSnapshotRequest>,
    ) -> Result<Response<api::GetSnapshotResponse>, Status> {
        let (with_space, request) = (request.get_ref().with_space, request.into_inner());
        self.check_is_not_refused().await?;
        let (mut snapshot, owners) = self.ask(|node| snapshots::get(node, request)).await??;
        if with_space {
            snapshots::add_space(&self.access, owners, std::slice::from_mut(&mut snapshot)).await;
        }
        Ok(Response::new(api::GetSnapshotResponse { snapshot: Some(snapshot) }))
    }

    async fn list_snapshots(
        &self,
        request: Request<api::ListSnapshotsRequest>,
    ) -> Result<Response<api::ListSnapshotsResponse>, Status> {
        let (with_space, request) = (request.get_ref().with_space, request.into_inner());
        self.check_has_joined().await?;
        let (mut page, owners) = self.ask(|node| snapshots::list(node, request)).await??;
        if with_space {
            snapshots::add_space(&self.access, owners, &mut page.snapshots).await;
        }
        Ok(Response::new(page))
    }

    async fn delete_snapshot(
        &self,
        request: Request<api::DeleteSnapshotRequest>,
    ) -> Result<Response<api::DeleteSnapshotResponse>, Status> {
        Visitor::of(&request).check_is_admin_if(request.get_ref().force, "delete by force")?;
        let api::DeleteSnapshotRequest { snapshot, force } = request.get_ref().clone();
        let what = if force { "delete snapshot by force" } else { "delete snapshot" };
        let change = Change::asked(&request, what, &snapshot);
        let delete = |node| snapshots::delete(node, request.into_inner());
        let deleted = self.ask_near(move |state| Some(state.find_snapshot(&snapshot)?.0), delete);
        change.came_to_if(deleted.await, |response| response.deleted).map(Response::new)
    }

    async fn list_changed_blocks(
        &self,
        request: Request<api::ListChangedBlocksRequest>,
    ) -> Result<Response<api::ListChangedBlocksResponse>, Status> {
        let snapshot = request.get_ref().snapshot.clone();
        let list = |node| snapshots::changed(node, request.into_inner());
        let page = self.ask_near(move |state| Some(state.find_snapshot(&snapshot)?.0), list);
        page.await.map(Response::new)
    }

    async fn acquire_snapshot_lease(
        &self,
        request: Request<api::AcquireSnapshotLeaseRequest>,
    ) -> Result<Response<api::AcquireSnapshotLeaseResponse>, Status> {
        let api::AcquireSnapshotLeaseRequest { snapshot, host } = request.get_ref();
        let of = format!("{snapshot} for {host}");
        let change = Change::asked(&request, "grant lease of snapshot", &of);
        let granted = self.ask(|node| snapshots::acquire(node, request.into_inner())).await;
        change.came_to(granted.flatten()).map(Response::new)
    }

    async fn release_snapshot_lease(
        &self,
        request: Request<api::ReleaseSnapshotLeaseRequest>,
    ) -> Result<Response<api::ReleaseSnapshotLeaseResponse>, Status> {
        let api::ReleaseSnapshotLeaseRequest { snapshot, host, .. } = request.get_ref();
        let of = format!("{snapshot} for {host}");
        let change = Change::asked(&request, "end lease of snapshot", &of);
        let released = self.ask(|node| snapshots::release(node, request.into_inner())).await;
        change.came_to_if(released.flatten(), |response| response.released).map(Response::new)
    }

    async fn acquire_lease(
        &self,
        request: Request<api::AcquireLeaseRequest>,
    ) -> Result<Response<api::AcquireLeaseResponse>, Status> {
        leasing::acquire(self, request).await
    }

    async fn release_lease(
        &self,
        request: Request<api::ReleaseLeaseRequest>,
    ) -> Result<Response<api::ReleaseLeaseResponse>, Status> {
        leasing::release(self, request).await
    }

    async fn list_leases(
        &self,
        request: Request<api::ListLeasesRequest>,
    ) -> Result<Response<api::ListLeasesResponse>, Status> {
        let request = request.into_inner();
        self.check_has_joined().await?;
        self.ask(|node| leases::list(node, request)).await?.map(Response::new)
    }

    async fn set_volume_content(
        &self,
        request: Request<api::SetVolumeContentRequest>,
    ) -> Result<Response<api::SetVolumeContentResponse>, Status> {
        leasing::set_content(self, request).await
    }

    async fn move_leader(
        &self,
        request: Request<api::MoveLeaderRequest>,
    ) -> Result<Response<api::MoveLeaderResponse>, Status> {
        let api::MoveLeaderRequest { volume, node, .. } = request.get_ref();
        let change = self.event(&request, "move leader", &format!("{volume} to {node}"));
        let request = request.into_inner();
        let moved = async {
            let (_, shard) = self.any_volume_at(&request.volume).await?;
            shard.ask(|node| volumes::move_leader(node, request)).await.map_err(unavailable)?
        };
        change.came_to(moved.await).map(Response::new)
    }

    async fn verify_volume(
        &self,
        request: Request<api::VerifyVolumeRequest>,
    ) -> Result<Response<api::VerifyVolumeResponse>, Status> {
        let request = request.into_inner();
        let (volume, shard) = self.any_volume_at(&request.volume).await?;
        let asked = volume.clone();
        let verified = shard.ask(move |node| verify::of_volume(node, asked, request)).await;
        self.explained(&volume, verified.map_err(unavailable)?).await.map(Response::new)
    }

    async fn verify_snapshot(
        &self,
        request: Request<api::VerifySnapshotRequest>,
    ) -> Result<Response<api::VerifyVolumeResponse>, Status> {
        let name = request.get_ref().snapshot.clone();
        let found = self.ask(async move |node| node.admin().snapshot_and_volume(&name).await);
        let (volume, snapshot) = found.await?.map_err(errors::status)?;
        let (_, shard) = self.any_volume_at(&volume.id.to_string()).await?;
        let from_bytes = request.get_ref().from_bytes;
        let verified = shard.ask(move |node| verify::of_snapshot(node, snapshot, from_bytes)).await;
        self.explained(&volume, verified.map_err(unavailable)?).await.map(Response::new)
    }

    async fn list_replicas(
        &self,
        request: Request<api::ListReplicasRequest>,
    ) -> Result<Response<api::ListReplicasResponse>, Status> {
        self.check_has_joined().await?;
        let list = move |all| replicas::list(&all, request.get_ref());
        self.status_report().await?.study(list).await.map(Response::new)
    }

    async fn list_nodes(
        &self,
        _request: Request<api::ListNodesRequest>,
    ) -> Result<Response<api::ListNodesResponse>, Status> {
        self.check_is_not_refused().await?;
        let status_report = self.status_report_of(Cover::NODE).await?;
        let nodes = status_report.state.nodes().map(|node| status_report.node(node)).collect();
        Ok(Response::new(api::ListNodesResponse { nodes }))
    }

    async fn get_node(
        &self,
        request: Request<api::GetNodeRequest>,
    ) -> Result<Response<api::GetNodeResponse>, Status> {
        self.check_is_not_refused().await?;
        let name = request.into_inner().node;
        let status_report = self.status_report().await?;
        let node = status_report.state.find_node(&name).ok_or_else(|| node_unknown(&name))?;
        let pools = status_report.state.pools_on(node.id).map(|pool| status_report.pool(pool));
        let mut pools: Vec<api::Pool> = pools.collect();
        pools.sort_by(|a, b| (a.shard, &a.id).cmp(&(b.shard, &b.id)));
        Ok(Response::new(api::GetNodeResponse { node: Some(status_report.node(node)), pools }))
    }

    async fn create_cluster(
        &self,
        request: Request<api::CreateClusterRequest>,
    ) -> Result<Response<api::CreateClusterResponse>, Status> {
        let change = Change::asked(&request, "create cluster", "");
        let created = nodes::create_cluster(&self.access).await;
        change.came_to_if(created, |response| !response.existed).map(Response::new)
    }

    async fn cordon_node(
        &self,
        request: Request<api::CordonNodeRequest>,
    ) -> Result<Response<api::CordonNodeResponse>, Status> {
        let api::CordonNodeRequest { node, cordoned } = request.get_ref();
        let what = if *cordoned { "cordon node" } else { "uncordon node" };
        let change = self.event(&request, what, node);
        let done = self.ask(|node| nodes::cordon(node, request.into_inner())).await;
        change.came_to(done.flatten()).map(Response::new)
    }

    async fn check_stop(
        &self,
        request: Request<api::CheckStopRequest>,
    ) -> Result<Response<api::CheckStopResponse>, Status> {
        stops::check(self, request.into_inner()).await.map(Response::new)
    }

    async fn set_maintenance(
        &self,
        request: Request<api::SetMaintenanceRequest>,
    ) -> Result<Response<api::SetMaintenanceResponse>, Status> {
        stops::set_maintenance(self, request).await.map(Response::new)
    }

    async fn drain_node(
        &self,
        request: Request<api::DrainNodeRequest>,
    ) -> Result<Response<api::DrainNodeResponse>, Status> {
        moves::drain(self, request).await.map(Response::new)
    }

    async fn accept_loss(
        &self,
        request: Request<api::AcceptLossRequest>,
    ) -> Result<Response<api::AcceptLossResponse>, Status> {
        loss::accept(self, request).await.map(Response::new)
    }

    async fn retire_pool(
        &self,
        request: Request<api::RetirePoolRequest>,
    ) -> Result<Response<api::RetirePoolResponse>, Status> {
        moves::retire(self, request).await.map(Response::new)
    }

    async fn get_plan(
        &self,
        request: Request<api::GetPlanRequest>,
    ) -> Result<Response<api::GetPlanResponse>, Status> {
        moves::plan(self, request.into_inner()).await.map(Response::new)
    }

    async fn pause_planner(
        &self,
        request: Request<api::PausePlannerRequest>,
    ) -> Result<Response<api::PausePlannerResponse>, Status> {
        moves::pause(self, request).await.map(Response::new)
    }

    async fn list_events(
        &self,
        request: Request<api::ListEventsRequest>,
    ) -> Result<Response<api::ListEventsResponse>, Status> {
        notices::events(self, request.into_inner()).await.map(Response::new)
    }

    async fn mute_status(
        &self,
        request: Request<api::MuteStatusRequest>,
    ) -> Result<Response<api::MuteStatusResponse>, Status> {
        notices::mute(self, request).await.map(Response::new)
    }

    async fn get_diagnostics(
        &self,
        _request: Request<api::GetDiagnosticsRequest>,
    ) -> Result<Response<api::GetDiagnosticsResponse>, Status> {
        Ok(Response::new(self.diagnostics.collect(&self.access).await))
    }

    async fn get_load(
        &self,
        _request: Request<api::GetLoadRequest>,
    ) -> Result<Response<api::GetLoadResponse>, Status> {
        self.ask(load::get).await.map(Response::new)
    }

    async fn remove_node(
        &self,
        request: Request<api::RemoveNodeRequest>,
    ) -> Result<Response<api::RemoveNodeResponse>, Status> {
        lasting::remove_node(self, request).await
    }

    async fn list_pools(
        &self,
        request: Request<api::ListPoolsRequest>,
    ) -> Result<Response<api::ListPoolsResponse>, Status> {
        self.check_has_joined().await?;
        pools::list(&self.status_report().await?, request.get_ref()).map(Response::new)
    }

    async fn replace_pool(
        &self,
        request: Request<api::ReplacePoolRequest>,
    ) -> Result<Response<api::ReplacePoolResponse>, Status> {
        lasting::replace_pool(self, request).await
    }

    async fn cluster_level(
        &self,
        request: Request<api::ClusterLevelRequest>,
    ) -> Result<Response<api::ClusterLevelResponse>, Status> {
        lasting::level(self, request).await
    }

    async fn get_security(
        &self,
        request: Request<api::GetSecurityRequest>,
    ) -> Result<Response<api::GetSecurityResponse>, Status> {
        security::get(self, Visitor::of(&request)).await.map(Response::new)
    }

    async fn reveal_lease_secrets(
        &self,
        request: Request<api::RevealLeaseSecretsRequest>,
    ) -> Result<Response<api::RevealLeaseSecretsResponse>, Status> {
        security::reveal(self, request).await.map(Response::new)
    }

    async fn require_tls(
        &self,
        request: Request<api::RequireTlsRequest>,
    ) -> Result<Response<api::RequireTlsResponse>, Status> {
        security::require(self, request).await.map(Response::new)
    }

    async fn revoke(
        &self,
        request: Request<api::RevokeRequest>,
    ) -> Result<Response<api::RevokeResponse>, Status> {
        security::revoke(self, request).await.map(Response::new)
    }

    async fn readmit(
        &self,
        request: Request<api::ReadmitRequest>,
    ) -> Result<Response<api::ReadmitResponse>, Status> {
        security::readmit(self, request).await.map(Response::new)
    }

    async fn list_keys(
        &self,
        request: Request<api::ListKeysRequest>,
    ) -> Result<Response<api::ListKeysResponse>, Status> {
        keys::list(self, request.get_ref().brief).await.map(Response::new)
    }

    async fn confirm_key(
        &self,
        request: Request<api::ConfirmKeyRequest>,
    ) -> Result<Response<api::ConfirmKeyResponse>, Status> {
        keys::confirm(self, request).await.map(Response::new)
    }

    async fn rewrap_key(
        &self,
        request: Request<api::RewrapKeyRequest>,
    ) -> Result<Response<api::RewrapKeyResponse>, Status> {
        keys::rewrap(self, request).await.map(Response::new)
    }

    async fn rekey_volume(
        &self,
        request: Request<api::RekeyVolumeRequest>,
    ) -> Result<Response<api::RekeyVolumeResponse>, Status> {
        keys::rekey(self, request).await.map(Response::new)
    }

    async fn get_status(
        &self,
        request: Request<api::GetStatusRequest>,
    ) -> Result<Response<api::GetStatusResponse>, Status> {
        hosts::status(self, Visitor::of(&request)).await.map(Response::new)
    }

    async fn health(
        &self,
        _request: Request<api::HealthRequest>,
    ) -> Result<Response<api::HealthResponse>, Status> {
        let ready = self.access.ready(true).await;
        Ok(Response::new(api::HealthResponse {
            ready: ready.is_ok(),
            reason: ready.err().unwrap_or_default(),
            node: self.access.node().0,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            waits_to_join: self.access.joining.waits(),
        }))
    }
}
