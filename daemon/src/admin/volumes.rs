//! Volume operations, with refusals mapped to gRPC statuses.

use std::time::Duration;

use ballast_api::names::is_replay_copy;
use ballast_api::v1 as api;
use ballast_api::v1::volume_source::Source;
use ballast_block::attributes::{Attribute, Attributes};
use ballast_block::{DiskClass, NodeId, VolumeId};
use ballast_node::admin::{
    AdminError, CloneAsk, CloneSource, Placing, READY_MAX, RollbackAsk, trash,
};
use ballast_node::cluster::backups::Id;
use ballast_node::cluster::health::{check_growth, check_new};
use ballast_node::cluster::leases::LeaseCommand;
use ballast_node::cluster::pools::PoolCommand;
use ballast_node::cluster::replicas::ReplicaCommand;
use ballast_node::cluster::snapshots::SnapshotCommand;
use ballast_node::cluster::volumes::VolumeCommand;
use ballast_node::cluster::{ClusterCommand, ClusterState, Volume};
use ballast_node::node::Node;
use tonic::Status;

use super::ancestry::{Clones, api_origin, api_rollback, listed};
use super::errors::{node_unknown, overcommitted, snapshot_unknown, status, volume_unknown};
use super::profile;
use super::status::with_conditions;
use super::status_report::{StatusReport, count};

/// Replicas of a volume when the request names no number.
pub const REPLICAS_DEFAULT: u32 = 3;
/// The most volumes, and the most leases, in one page of a list. Keeps a reply well under 4 MiB,
/// the message limit of most clients.
const PAGE_MAX: usize = 1000;
const PAGE_LEASES_MAX: usize = 4000;
/// How long a node that has just started may take to establish its peer link.
const LINK_MAX: Duration = Duration::from_secs(2);

/// How long to wait until something new is ready: at most half the caller's timeout, so that the
/// caller still gets a reply if it is not.
pub fn ready_max(timeout: Option<Duration>) -> Duration {
    timeout.map_or(READY_MAX, |timeout| READY_MAX.min(timeout / 2))
}

/// Creates a volume or a clone, and waits until it is ready.
pub async fn create(
    node: Node,
    request: api::CreateVolumeRequest,
    id: Option<Id>,
    (timeout, overcommit_percent): (Option<Duration>, Option<u64>),
) -> Result<Volume, Status> {
    let (admin, name, source) = (node.admin(), &request.name, source(&request)?);
    let size_bytes = Some(request.size_bytes).filter(|&bytes| bytes != 0);
    let replicas = Some(request.replicas).filter(|&count| count != 0);
    let mut placing = placing(&node, &request).await?;
    if let Some(limits) = limits_of_copy(&admin.cluster_state(), name, source.as_ref()) {
        placing.profile.attributes = limits;
    }
    let may = |state: &ClusterState| {
        let default = match &source {
            None => (0, REPLICAS_DEFAULT),
            // A repeated request needs no source.
            Some(_) if state.volume_by_name(name).is_some() => return Ok(()),
            Some(source) => measure(state, source)?,
        };
        let provisioned = (size_bytes.unwrap_or(default.0), replicas.unwrap_or(default.1));
        check_new(state, overcommit_percent, name, provisioned).map_err(overcommitted)
    };
    surely(&node, may).await?;
    let created = match source {
        Some(source) => {
            let ask = CloneAsk { name: name.clone(), source, size_bytes, replicas, placing };
            admin.clone_volume_for(id, ask, ready_max(timeout)).await
        }
        None => {
            let (bytes, replicas) = (request.size_bytes, replicas.unwrap_or(REPLICAS_DEFAULT));
            admin.create_volume_near(name, bytes, replicas, placing, ready_max(timeout)).await
        }
    };
    match created {
        Ok(volume) => Ok(volume),
        // The volume is placed; its phase shows that it is not ready yet.
        Err(AdminError::NotReady(name)) => admin.find_volume(&name).map_err(status),
        Err(error) => Err(status(error)),
    }
}

/// Where and how a new volume is to be stored.
pub async fn placing(node: &Node, request: &api::CreateVolumeRequest) -> Result<Placing, Status> {
    let disks = (!request.disks.is_empty()).then(|| request.disks.parse::<DiskClass>()).transpose();
    let disks = disks.map_err(|error| Status::invalid_argument(error.to_string()))?;
    let preferred = surely(node, |state| preferred(state, &request.preferred_nodes)).await?;
    let key = Some(request.encryption_key.clone()).filter(|key| !key.is_empty());
    Ok(Placing { preferred, disks, key, profile: profile::asked(request)? })
}

/// A new replay copy is read in its source's place, so it gets that one's limits.
fn limits_of_copy(
    state: &ClusterState,
    name: &str,
    source: Option<&CloneSource>,
) -> Option<Attributes> {
    let CloneSource::Volume(id) = source? else { return None };
    let is_new_copy = is_replay_copy(name, id) && state.volume_by_name(name).is_none();
    let attributes = state.find_volume(id).filter(|_| is_new_copy)?.profile.attributes.clone();
    Some(attributes.with(&[(Attribute::KeepDeleted, None)].into()))
}

/// The source that a request names. One of an unknown kind must not give an empty volume.
fn source(request: &api::CreateVolumeRequest) -> Result<Option<CloneSource>, Status> {
    match request.source.clone().map(|source| source.source) {
        None => Ok(None),
        Some(Some(Source::Snapshot(snapshot))) => Ok(Some(CloneSource::Snapshot(snapshot))),
        Some(Some(Source::Volume(volume))) => Ok(Some(CloneSource::Volume(volume))),
        Some(None) => Err(source_missing(&request.name)),
    }
}

/// The refusal of a clone without a source.
pub fn source_missing(name: &str) -> Status {
    Status::invalid_argument(format!(
        "clone {name:?} has no source that this node knows the kind of: give a snapshot or a volume"
    ))
}

/// A source's size in bytes, and its number of replicas.
fn measure(state: &ClusterState, source: &CloneSource) -> Result<(u64, u32), Status> {
    match source {
        CloneSource::Snapshot(name) => {
            let (volume, snapshot) =
                state.find_snapshot(name).ok_or_else(|| snapshot_unknown(name))?;
            Ok((snapshot.size_bytes, volume.replica_count))
        }
        CloneSource::Volume(name) => {
            let volume = state.find_volume(name).ok_or_else(|| volume_unknown(name))?;
            Ok((volume.size_bytes, volume.replica_count))
        }
    }
}

/// Runs `find` on the cluster state. If it fails, catches up with the cluster group and tries
/// again, since the local state may be stale.
///
/// # Errors
/// Those of `find`, or `UNAVAILABLE`.
pub async fn surely<T>(
    node: &Node,
    find: impl Fn(&ClusterState) -> Result<T, Status>,
) -> Result<T, Status> {
    let known = find(&node.admin().cluster_state());
    if known.is_ok() {
        return known;
    }
    node.admin().hear_all().await.map_err(status)?;
    find(&node.admin().cluster_state())
}

/// Resolves node names or numbers, dropping duplicates. An unknown node is the caller's error; a
/// node without space is skipped later, during placement.
fn preferred(state: &ClusterState, names: &[String]) -> Result<Vec<NodeId>, Status> {
    let mut nodes = Vec::new();
    for name in names {
        let node = state.find_node(name).ok_or_else(|| node_unknown(name))?.id;
        if !nodes.contains(&node) {
            nodes.push(node);
        }
    }
    Ok(nodes)
}

/// Deletes a volume, on shard 0.
pub async fn delete(
    node: Node,
    request: api::DeleteVolumeRequest,
) -> Result<api::DeleteVolumeResponse, Status> {
    let admin = node.admin();
    let volume = match admin.find_volume_surely(&request.volume).await {
        Ok(volume) => volume,
        Err(AdminError::VolumeUnknown(_)) => return Ok(Default::default()),
        Err(error) => return Err(status(error)),
    };
    let (id, origin) = (volume.id.to_string(), api_origin(&admin.cluster_state(), &volume));
    let deleted = admin.delete_volume(&id).await.map_err(status)?;
    let is_kept =
        admin.cluster_state().volume(volume.id).is_some_and(|volume| volume.trashed.is_some());
    // Nobody misses a replay copy, and it would hold its source's old blocks.
    if is_kept && origin.is_some_and(|origin| is_replay_copy(&volume.name, &origin.volume_id)) {
        trash::purge(admin, &id).await.map_err(status)?;
    }
    Ok(api::DeleteVolumeResponse { deleted, ..remains(&admin.cluster_state(), volume.id) })
}

/// What stays of a volume that was just deleted.
pub fn remains(state: &ClusterState, id: VolumeId) -> api::DeleteVolumeResponse {
    let stays = state.volume(id);
    api::DeleteVolumeResponse {
        deleted: true,
        snapshots: count(stays.map_or(0, listed)),
        clones: Clones::of(state, stays.iter().flat_map(|volume| volume.snapshots.iter())).all(),
        kept_seconds: stays
            .and_then(|volume| volume.trashed)
            .map_or(0, |trashed| trashed.left_seconds),
    }
}

/// Grows a volume, on the volume's shard.
pub async fn resize(
    node: Node,
    request: api::ResizeVolumeRequest,
    overcommit_percent: Option<u64>,
) -> Result<Volume, Status> {
    let (volume, bytes) = (&request.volume, request.size_bytes);
    let may = |state: &ClusterState| {
        check_growth(state, overcommit_percent, volume, bytes).map_err(overcommitted)
    };
    surely(&node, may).await?;
    node.admin().resize_volume(&request.volume, request.size_bytes).await.map_err(status)
}

/// Begins a rollback, on the volume's shard.
pub async fn roll_back(
    node: Node,
    volume: VolumeId,
    request: api::RollbackVolumeRequest,
) -> Result<api::RollbackVolumeResponse, Status> {
    let api::RollbackVolumeRequest {
        snapshot, force, discard, skip_damaged, seen_rollbacks, ..
    } = request;
    let ask = RollbackAsk { snapshot, force, discard, skip_damaged, seen_rollbacks };
    let volume = node.admin().roll_back(volume, ask).await.map_err(status)?;
    Ok(api::RollbackVolumeResponse { rollback: api_rollback(&volume) })
}

/// Begins a flatten, on the volume's shard.
pub async fn flatten(
    node: Node,
    volume: VolumeId,
    skip_damaged: bool,
) -> Result<api::FlattenVolumeResponse, Status> {
    let volume = node.admin().flatten(volume, skip_damaged).await.map_err(status)?;
    Ok(api::FlattenVolumeResponse { flattening: volume.rewrites.flatten.is_some() })
}

/// Moves a volume's leader, on the volume's shard.
pub async fn move_leader(
    node: Node,
    request: api::MoveLeaderRequest,
) -> Result<api::MoveLeaderResponse, Status> {
    let target = {
        let state = node.admin().cluster_state();
        let found = state.find_node(&request.node).map(|node| node.id);
        found.ok_or_else(|| node_unknown(&request.node))?
    };
    if !node.admin().is_linked(target) {
        tokio::time::sleep(LINK_MAX).await;
    }
    if !node.admin().is_linked(target) {
        let reason = "it does not answer; start it, or choose another node".to_owned();
        return Err(status(AdminError::CantMove { volume: request.volume, node: target, reason }));
    }
    node.admin().move_leader(&request.volume, target).await.map_err(status)?;
    let chosen = request.stay.then_some(target);
    node.admin().choose_leader(&request.volume, chosen).await.map_err(status)?;
    Ok(api::MoveLeaderResponse { leader_node: target.0 })
}

/// One page of the list of volumes.
///
/// # Errors
/// `INVALID_ARGUMENT` for a malformed page token.
pub fn list(
    status_report: &StatusReport,
    request: &api::ListVolumesRequest,
) -> Result<api::ListVolumesResponse, Status> {
    page(status_report, request, |volume| !volume.is_deleted())
}

/// The same for the volumes that `is_listed` chooses.
///
/// # Errors
/// As [`list`].
pub fn page(
    status_report: &StatusReport,
    request: &api::ListVolumesRequest,
    is_listed: fn(&&Volume) -> bool,
) -> Result<api::ListVolumesResponse, Status> {
    let key = |volume: &Volume| (volume.name.clone(), volume.id.to_string());
    let mut volumes: Vec<&Volume> = status_report.state.volumes().filter(is_listed).collect();
    volumes.sort_by_cached_key(|volume| key(volume));
    if !request.page_token.is_empty() {
        let (name, id) = request.page_token.split_once('/').ok_or_else(|| {
            let token = &request.page_token;
            Status::invalid_argument(format!("page token {token:?} is none of this server"))
        })?;
        let after = (name.to_owned(), id.to_owned());
        volumes.retain(|volume| key(volume) > after);
    }
    let wanted = match request.page_size as usize {
        0 => PAGE_MAX,
        size => size.min(PAGE_MAX),
    };
    let mut leases = 0;
    let fits = volumes.iter().take_while(|volume| {
        leases += volume.leases.len();
        leases <= PAGE_LEASES_MAX
    });
    let wanted = wanted.min(fits.count());
    let more = volumes.len() > wanted;
    volumes.truncate(wanted);
    let last = volumes.last().filter(|_| more).map(|volume| key(volume));
    Ok(api::ListVolumesResponse {
        volumes: volumes.into_iter().map(|volume| with_conditions(status_report, volume)).collect(),
        next_page_token: last.map_or_default(|(name, id)| format!("{name}/{id}")),
    })
}

#[cfg(test)]
pub(super) mod tests {
    use std::assert_matches;
    use std::collections::BTreeMap;

    use ballast_block::{ClusterId, Level, PoolId, ShardId, SnapshotId};
    use ballast_node::cluster::health::{Observation, Provisioning};
    use ballast_node::cluster::{
        AcquireLease, Command, CreateSnapshot, CreateVolume, LeaseMode, NodeBooted, PoolSpace,
        PoolStart, RegisterNode, Reply,
    };
    use ballast_node::cluster_group::Members;

    use super::*;

    /// A cluster state with `volumes` volumes, each with `leases` leases.
    pub fn leased(volumes: u32, leases: u32) -> ClusterState {
        let mut state = ClusterState::new(ClusterId::from_bytes([1; 16]));
        let node = NodeId(1);
        state.apply(Command::RegisterNode(RegisterNode {
            node,
            name: "n1".to_owned(),
            peer_address: "10.0.0.1:7300".to_owned(),
            labels: BTreeMap::new(),
        }));
        state.apply(Command::Pool(PoolCommand::Booted(NodeBooted {
            node,
            pool: PoolId::from_bytes([1; 16]),
            shard: ShardId(0),
            boot_counter: 1,
            incarnation: 1,
            space: PoolSpace { capacity_bytes: 1 << 40, used_bytes: 0 },
            settled: 0,
            settled_boot: 0,
            offered: 0,
            member: None,
            told: None,
            level: Level::FIRST,
        })));
        for number in 0..volumes {
            let volume = VolumeId::from_bytes(u128::from(number + 1).to_le_bytes());
            let Reply::Volume(made) =
                state.apply(Command::Volume(VolumeCommand::Create(CreateVolume {
                    volume,
                    name: format!("v-{number:03}"),
                    size_bytes: 1 << 20,
                    replicas: 1,
                    created_at_ms: 0,
                    preferred: Vec::new(),
                    absent: Vec::new(),
                    disks: None,
                    key: None,
                    profile: Default::default(),
                })))
            else {
                panic!("not a volume")
            };
            state.apply(Command::Replica(ReplicaCommand::GroupFormed { group_id: made.group_id }));
            for host in 0..leases {
                let (host, mode) = (format!("host-{host}"), LeaseMode::Readers);
                let (read_only, force, reason, at_ms) = (true, false, String::new(), 0);
                let lease = AcquireLease {
                    owner: ballast_node::cluster::LeaseOwner::Unknown,
                    volume,
                    host,
                    mode,
                    read_only,
                    force,
                    reason,
                    at_ms,
                    unique_epoch: true,
                    seen_revision: None,
                };
                assert_matches!(
                    state.apply(Command::Lease(LeaseCommand::Acquire(lease))),
                    Reply::Volume(_)
                );
            }
        }
        state
    }

    /// A state at the newest level. Each volume `v-NNN` has uncut snapshots, `v-NNN-0` and on.
    pub fn with_snapshots(volumes: u32, each: u64) -> ClusterState {
        let mut state = leased(volumes, 0);
        let start = PoolStart { boot_counter: 1, incarnation: 1 };
        let starts = [(PoolId::from_bytes([1; 16]), start)].into();
        state.apply(Command::Cluster(ClusterCommand::RaiseLevel { to: Level::NEWEST, starts }));
        let volumes: Vec<_> =
            state.volumes().map(|volume| (volume.id, volume.name.clone())).collect();
        for night in 0..each {
            for (volume, name) in &volumes {
                let random = SnapshotId::from_bytes([(night * 37 % 251) as u8; 16]);
                let (volume, name) = (*volume, format!("{name}-{night}"));
                let create = CreateSnapshot {
                    request: None,
                    volume,
                    name,
                    random,
                    created_at_ms: night,
                    absent: Vec::new(),
                };
                assert_matches!(
                    state.apply(Command::Snapshot(SnapshotCommand::Create(create))),
                    Reply::Snapshot(_)
                );
            }
        }
        state
    }

    pub fn status_report(state: ClusterState) -> StatusReport {
        StatusReport {
            seen: Observation::new(NodeId(1), 0, state),
            stuck: Vec::new(),
            members: Members::new(NodeId(1), &[]),
            patience: Default::default(),
            overcommit_percent: None,
            refused: BTreeMap::new(),
            migration: None,
        }
    }

    #[test]
    fn no_more_is_provisioned_than_the_limit_allows() {
        // Ten volumes of 1 MiB on a pool of 1 TiB.
        let state = leased(10, 0);
        assert_eq!(
            Provisioning::of(&state),
            Provisioning { provisioned: 10 << 20, capacity: 1 << 40 }
        );
        let new = |percent, bytes| check_new(&state, percent, "new", (bytes, 2)).is_ok();
        let half = (1 << 39) - (5 << 20);
        assert!(new(Some(100), half) && !new(Some(100), half + 1));
        assert!(new(Some(200), half + 1) && new(None, u64::MAX));
        assert!(check_new(&state, Some(100), "v-001", (1 << 50, 1)).is_ok(), "it is there");
        let grown = |bytes| check_growth(&state, Some(100), "v-001", bytes).is_ok();
        assert!(grown(0) && grown(1 << 30) && !grown(1 << 40));
        let refused = check_new(&state, Some(100), "new", (1 << 41, 1)).unwrap_err();
        assert!(refused.to_string().contains("overcommit_percent is 100"), "{refused}");
    }

    #[test]
    fn pages_are_bounded_by_volumes_and_by_leases() {
        let status_report = status_report(leased(130, 64));
        let mut request = api::ListVolumesRequest::default();
        let mut pages = Vec::new();
        let mut seen = Vec::new();
        loop {
            let page = list(&status_report, &request).unwrap();
            pages.push(page.volumes.len());
            seen.extend(page.volumes.into_iter().map(|volume| (volume.name, volume.leases.len())));
            request.page_token = page.next_page_token;
            if request.page_token.is_empty() {
                break;
            }
        }
        assert_eq!(pages, [62, 62, 6]);
        assert!(seen.is_sorted() && seen.iter().all(|(_, leases)| *leases == 64));
        request = api::ListVolumesRequest { page_size: 5, ..Default::default() };
        assert_eq!(list(&status_report, &request).unwrap().volumes.len(), 5);
    }

    #[test]
    fn preferred_nodes_are_taken_by_name_or_number_and_must_be_there() {
        let state = leased(0, 0);
        let preferred = |names: &[&str]| {
            let names: Vec<String> = names.iter().map(|&name| name.to_owned()).collect();
            preferred(&state, &names).map_err(|status| (status.code(), status.message().to_owned()))
        };
        assert_eq!(preferred(&[]), Ok(Vec::new()));
        assert_eq!(preferred(&["n1", "1"]), Ok(vec![NodeId(1)]));
        for wrong in ["node-7", "7", "0", "", "N1"] {
            let (code, message) = preferred(&["n1", wrong]).unwrap_err();
            assert_eq!(code, tonic::Code::NotFound);
            let named = message.contains(&format!("{wrong:?}")) && message.contains("node list");
            assert!(named, "{message}");
        }
    }
}
