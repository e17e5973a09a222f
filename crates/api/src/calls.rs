//! The calls that a [`Client`] passes on as they are.

use tonic::Status;
use tonic::transport::Channel;

use crate::client::Client;
use crate::endpoints::ANSWER_BYTES_MAX;
use crate::v1;
use crate::v1::admin_client::AdminClient;
use crate::v1::backups_client::BackupsClient;
use crate::v1::snapshot_groups_client::SnapshotGroupsClient;
use crate::v1::surveys_client::SurveysClient;
use crate::v1::workers_client::WorkersClient;

/// The generated client of a service.
pub(crate) trait Stub {
    fn over(channel: Channel) -> Self;
}

macro_rules! calls {
    ($stub:ident: $($(#[$doc:meta])* $name:ident($request:ident) -> $response:ident;)*) => {
        impl Stub for $stub<Channel> {
            fn over(channel: Channel) -> Self {
                Self::new(channel).max_decoding_message_size(ANSWER_BYTES_MAX)
            }
        }

        /// The service's calls. Each tries the nodes in turn.
        ///
        /// # Errors
        /// The status that a node returned, or `UNAVAILABLE` with each node's failure if none
        /// answered. In that case the outcome is unknown, and a retry is safe.
        impl Client {
            $($(#[$doc])*
            pub async fn $name(&self, request: v1::$request) -> Result<v1::$response, Status> {
                let method = |mut stub: $stub<Channel>, request| async move {
                    stub.$name(request).await
                };
                self.call(request, method).await
            })*
        }
    };
}

calls! {
    AdminClient:
    /// One volume with its replicas.
    get_volume(GetVolumeRequest) -> GetVolumeResponse;
    /// One page of volumes.
    list_volumes(ListVolumesRequest) -> ListVolumesResponse;
    /// Deletes a volume. After a retry, `deleted` may be false although the first try did it.
    delete_volume(DeleteVolumeRequest) -> DeleteVolumeResponse;
    /// Changes a volume's attributes, its number of replicas and its class of disks.
    modify_volume(ModifyVolumeRequest) -> ModifyVolumeResponse;
    /// One page of the trash.
    list_trash(ListVolumesRequest) -> ListTrashResponse;
    /// Brings a volume back from the trash.
    restore_volume(RestoreVolumeRequest) -> RestoreVolumeResponse;
    /// Deletes a volume in the trash for good.
    purge_volume(DeleteVolumeRequest) -> DeleteVolumeResponse;
    /// Sets the least time for which the trash keeps a volume.
    set_keep_deleted(SetKeepDeletedRequest) -> SetKeepDeletedResponse;
    /// Grows a volume.
    resize_volume(ResizeVolumeRequest) -> ResizeVolumeResponse;
    /// Begins to roll a volume back to one of its snapshots.
    rollback_volume(RollbackVolumeRequest) -> RollbackVolumeResponse;
    /// Begins to flatten a clone.
    flatten_volume(FlattenVolumeRequest) -> FlattenVolumeResponse;
    /// Begins or cancels a change of a volume's replicas.
    change_replicas(ChangeReplicasRequest) -> ChangeReplicasResponse;
    /// Takes a snapshot, or returns the one of that name and volume. It is ready.
    create_snapshot(CreateSnapshotRequest) -> CreateSnapshotResponse;
    /// One snapshot.
    get_snapshot(GetSnapshotRequest) -> GetSnapshotResponse;
    /// One page of snapshots.
    list_snapshots(ListSnapshotsRequest) -> ListSnapshotsResponse;
    /// Deletes a snapshot. After a retry, `deleted` may be false although the first try did it.
    delete_snapshot(DeleteSnapshotRequest) -> DeleteSnapshotResponse;
    /// One page of the extents that have changed between two snapshots.
    list_changed_blocks(ListChangedBlocksRequest) -> ListChangedBlocksResponse;
    /// Lets a host read a snapshot.
    acquire_snapshot_lease(AcquireSnapshotLeaseRequest) -> AcquireSnapshotLeaseResponse;
    /// Ends a host's lease of a snapshot.
    release_snapshot_lease(ReleaseSnapshotLeaseRequest) -> ReleaseSnapshotLeaseResponse;
    /// Lets a host use a volume.
    acquire_lease(AcquireLeaseRequest) -> AcquireLeaseResponse;
    /// Ends a host's lease. After a retry, `released` may be false although the first try did it.
    release_lease(ReleaseLeaseRequest) -> ReleaseLeaseResponse;
    /// Leases of a volume, of a host, or all.
    list_leases(ListLeasesRequest) -> ListLeasesResponse;
    /// Reads or sets the record of what a volume holds.
    set_volume_content(SetVolumeContentRequest) -> SetVolumeContentResponse;
    /// Moves a volume's leader.
    move_leader(MoveLeaderRequest) -> MoveLeaderResponse;
    /// Reads and compares a piece of a volume on all its replicas.
    verify_volume(VerifyVolumeRequest) -> VerifyVolumeResponse;
    /// The same for a snapshot.
    verify_snapshot(VerifySnapshotRequest) -> VerifyVolumeResponse;
    /// Replicas of a volume, on a node, or all.
    list_replicas(ListReplicasRequest) -> ListReplicasResponse;
    /// All nodes.
    list_nodes(ListNodesRequest) -> ListNodesResponse;
    /// One node with its pools.
    get_node(GetNodeRequest) -> GetNodeResponse;
    /// Keeps new replicas off a node, or allows them again.
    cordon_node(CordonNodeRequest) -> CordonNodeResponse;
    /// Whether nodes may stop now.
    check_stop(CheckStopRequest) -> CheckStopResponse;
    /// Grants or ends permission to stop nodes.
    set_maintenance(SetMaintenanceRequest) -> SetMaintenanceResponse;
    /// Has the planner move all replicas off a node, until it is cordoned or uncordoned.
    drain_node(DrainNodeRequest) -> DrainNodeResponse;
    /// Has the planner move all replicas off a pool, or ends that.
    retire_pool(RetirePoolRequest) -> RetirePoolResponse;
    /// Drops a node's damaged last writes. After a retry, the lists may be empty although the first
    /// try did it.
    accept_loss(AcceptLossRequest) -> AcceptLossResponse;
    /// The moves of replicas that are under way or planned.
    get_plan(GetPlanRequest) -> GetPlanResponse;
    /// Keeps the planner from beginning moves, or lets it again.
    pause_planner(PausePlannerRequest) -> PausePlannerResponse;
    /// The cluster's recent events.
    list_events(ListEventsRequest) -> ListEventsResponse;
    /// Marks the reasons of one code as muted for a time. The health stays as it is.
    mute_status(MuteStatusRequest) -> MuteStatusResponse;
    /// The answering node's settings, reports, metrics and last log lines.
    get_diagnostics(GetDiagnosticsRequest) -> GetDiagnosticsResponse;
    /// The counters of all volumes that are in use.
    get_load(GetLoadRequest) -> GetLoadResponse;
    /// Begins to remove a node.
    remove_node(RemoveNodeRequest) -> RemoveNodeResponse;
    /// Pools of a node, or all.
    list_pools(ListPoolsRequest) -> ListPoolsResponse;
    /// Abandons a pool, so that a new one can replace it.
    replace_pool(ReplacePoolRequest) -> ReplacePoolResponse;
    /// The cluster's feature level; raises it when asked to.
    cluster_level(ClusterLevelRequest) -> ClusterLevelResponse;
    /// Where TLS is required, and who is revoked.
    get_security(GetSecurityRequest) -> GetSecurityResponse;
    /// Requires TLS for some traffic, or ends that.
    require_tls(RequireTlsRequest) -> RequireTlsResponse;
    /// The secrets of a lease, for NVMe without TLS.
    reveal_lease_secrets(RevealLeaseSecretsRequest) -> RevealLeaseSecretsResponse;
    /// Bars an identity.
    revoke(RevokeRequest) -> RevokeResponse;
    /// Lets the new certificates of a revoked identity count.
    readmit(ReadmitRequest) -> ReadmitResponse;
    /// The wrapping keys.
    list_keys(ListKeysRequest) -> ListKeysResponse;
    /// Notes that a copy of a key is kept.
    confirm_key(ConfirmKeyRequest) -> ConfirmKeyResponse;
    /// Has some of a key's volumes use its newest version.
    rewrap_key(RewrapKeyRequest) -> RewrapKeyResponse;
    /// Begins to write a volume anew under a new data key.
    rekey_volume(RekeyVolumeRequest) -> RekeyVolumeResponse;
    /// The health of the first node that answers.
    health(HealthRequest) -> HealthResponse;
}

calls! {
    BackupsClient:
    /// Cuts a volume, and asks for its backup.
    create_backup(CreateBackupRequest) -> JobResponse;
    /// One page of a repository's backups.
    list_backups(ListBackupsRequest) -> ListBackupsResponse;
    /// Asks for backups to be deleted.
    delete_backups(DeleteBackupsRequest) -> JobResponse;
    /// Asks for deleted backups to be brought back.
    undelete_backups(NamedBackupsRequest) -> JobResponse;
    /// Asks for every byte of a volume's backups to be read.
    verify_backups(NamedBackupsRequest) -> JobResponse;
    /// Makes a volume that a job fills from a backup.
    restore_backup(RestoreBackupRequest) -> RestoreBackupResponse;
    /// Cuts a volume for the backup with that name, or tells how that stands.
    create_named_backup(CreateNamedBackupRequest) -> NamedBackup;
    /// The backup with that handle.
    get_named_backup(HandleRequest) -> NamedBackup;
    /// Has it deleted.
    delete_named_backup(HandleRequest) -> ExistedResponse;
    /// Ends a volume's writes, and asks for its final backup.
    demote_volume(DemoteVolumeRequest) -> JobResponse;
    /// Takes the next step of a promotion.
    promote_volume(PromoteVolumeRequest) -> PromoteVolumeResponse;
    /// Makes a volume a standby.
    follow_backups(FollowBackupsRequest) -> FollowBackupsResponse;
    /// The repositories that the cluster knows.
    list_repositories(ListRepositoriesRequest) -> ListRepositoriesResponse;
    /// Makes it forget one.
    forget_repository(ByNameRequest) -> ExistedResponse;
    /// The open jobs, and the last that have ended.
    list_jobs(ListJobsRequest) -> ListJobsResponse;
    /// One job.
    get_job(GetJobRequest) -> JobResponse;
    /// Ends a job.
    cancel_job(GetJobRequest) -> JobResponse;
    /// Adds or changes a schedule.
    set_schedule(SetScheduleRequest) -> Schedule;
    /// All schedules.
    list_schedules(ListSchedulesRequest) -> ListSchedulesResponse;
    /// Deletes a schedule.
    delete_schedule(ByNameRequest) -> ExistedResponse;
    /// Runs a schedule now.
    run_schedule(RunScheduleRequest) -> Schedule;
}

calls! {
    SnapshotGroupsClient:
    /// Cuts several volumes at one moment, or returns the group of that name and those volumes.
    create_snapshot_group(CreateSnapshotGroupRequest) -> CreateSnapshotGroupResponse;
    /// One group with its members.
    get_snapshot_group(GetSnapshotGroupRequest) -> GetSnapshotGroupResponse;
    /// One page of groups.
    list_snapshot_groups(ListSnapshotGroupsRequest) -> ListSnapshotGroupsResponse;
    /// Deletes a group's members. After a retry, `deleted` may be false although the first try did
    /// it.
    delete_snapshot_group(DeleteSnapshotGroupRequest) -> DeleteSnapshotGroupResponse;
}

calls! {
    SurveysClient:
    /// What a request would be answered.
    preview(PreviewRequest) -> PreviewResponse;
}

calls! {
    WorkersClient:
    /// A backup worker's call.
    work(WorkerMessage) -> WorkerMessage;
}
