//! Volumes: creation, lists, changes of size and attributes, deletion, and where their leaders are.

use std::collections::BTreeSet;
use std::time::Duration;

use ballast_api::names::is_replay_copy;
use ballast_api::v1::volume_source::Source as NamedSource;
use ballast_api::{rpc, v1 as api};
use ballast_block::attributes::{self, Attribute, AttributeError, Attributes, Rate};
use ballast_block::show::show_size;
use ballast_block::{DiskClass, NodeId, NodeShard, VolumeId};
use ballast_cluster::backups::{BackupError, Series};
use ballast_cluster::health::{Role as RaftRole, check_growth, check_new, check_replicas};
use ballast_cluster::replicas::{Cause, Stage};
use ballast_cluster::stops::StopCommand;
use ballast_cluster::volumes::{Claim, Goal, Modification, ModifyVolume, Profile, VolumeCommand};
use ballast_cluster::{
    ClusterState, Code, Coded, Command, CreateVolume, Error, Lease, LeaseMode, Replica,
    ReplicaState, Volume, VolumePhase, pools, readers,
};
use ballast_env::clock::timeout;
use ballast_node::groups::{Cover, MoveLeaderV1, Moved};
use ballast_node::peers::redirect::Redirect;
use ballast_secure::Role;

use crate::control::{
    Control, READY_MAX, find_node, find_source, given, nonzero, optional_request_id, page_length,
};
use crate::error::{
    LookupError, RequestError, Result, invalid, invalid_page_token, node_unknown, unless,
    volume_unknown,
};

use crate::report::ancestry::{
    api_origin, api_progress, api_rollback, clone_names, listed, shared_bytes,
};
use crate::report::{StatusReport, count};
use crate::server::{
    ADMINS, ALL_BUT_WORKERS, Audit, CONTROLLERS, CONTROLLERS_AND_HOSTS, Context, Handler, Needs,
    READERS,
};
use crate::status::domains::{volume_warnings, voter_warnings};
use crate::status::volumes::{conditions, health};

/// Replicas of a volume when the request names no number.
pub(crate) const REPLICAS_DEFAULT: u32 = 3;

/// The most leases in one page of the list of volumes.
const PAGE_LEASES_MAX: usize = 4000;

/// How long a node that has just started may take to establish its peer link.
const LINK_MAX: Duration = Duration::from_secs(2);

/// Longest wait for a volume's leadership to reach the requested node.
const MOVED_MAX: Duration = Duration::from_secs(5);

/// Longest wait for a leader to say who writes to a volume that is to be deleted. It outlasts an
/// election, and is half the time-out of the CSI sidecars.
const WRITER_ASKED_MAX: Duration = Duration::from_secs(5);

const CALL_MAX: Duration = Duration::from_secs(3);

const LEADER_POLL: Duration = Duration::from_millis(100);

#[derive(Debug, thiserror::Error, Coded)]
#[code(FailedPrecondition)]
#[error("cannot move the leader of volume {volume:?} to {node}: {reason}")]
pub struct LeaderCannotMove {
    volume: String,
    node: NodeId,
    reason: String,
}

impl Handler for rpc::CreateVolume {
    const ROLES: &[Role] = CONTROLLERS;
    const NEEDS: Needs = Needs::Accepted;

    fn audit(request: &Self::Request) -> Option<Audit> {
        match source_of(request) {
            Some(NamedSource::Snapshot(source) | NamedSource::Volume(source)) => {
                Audit::change("create clone", format!("{} of {source}", request.name))
            }
            None => Audit::change("create volume", &request.name),
        }
    }

    async fn run(cx: &Context, request: Self::Request) -> Result<Self::Response> {
        cx.adopt_key_of_new_volume(&request).await?;
        let source = source_of(&request)
            .and_then(|source| Some(find_source(&cx.state(), source).ok()?.0.id));
        let ready_max = cx.patience(READY_MAX);
        let create = async move |control: &Control| {
            let before = control.find_volume(&request.name).map(|volume| volume.id);
            let created = control.create_volume(&request, ready_max).await;
            // A volume that is placed is an answer too. Its phase shows that it is not ready yet.
            let created = unless(RequestError::VOLUME_NOT_READY_YET, created)?;
            let volume = created.map_or_else(|| control.find_volume(&request.name), Ok)?;
            Ok((before == Ok(volume.id), volume))
        };
        let (existed, volume) = cx.near(source, create).await?;
        cx.audit.set_changed(!existed);
        let shown = cx.show_volume(&volume).await;
        let warnings = volume_warnings(&cx.state(), &volume);
        Ok(api::CreateVolumeResponse { volume: shown, existed, warnings })
    }
}

impl Handler for rpc::CloneVolume {
    const ROLES: &[Role] = CONTROLLERS_AND_HOSTS;
    const NEEDS: Needs = Needs::Accepted;

    fn audit(request: &Self::Request) -> Option<Audit> {
        rpc::CreateVolume::audit(request)
    }

    async fn run(cx: &Context, mut request: Self::Request) -> Result<Self::Response> {
        cx.check_may_clone(&request).await?;
        // A source without a kind is refused.
        request.source.get_or_insert_default();
        rpc::CreateVolume::run(cx, request).await
    }
}

impl Handler for rpc::CreateEncryptedVolume {
    const ROLES: &[Role] = CONTROLLERS;
    const NEEDS: Needs = Needs::Accepted;

    fn audit(request: &Self::Request) -> Option<Audit> {
        rpc::CreateVolume::audit(request)
    }

    async fn run(cx: &Context, request: Self::Request) -> Result<Self::Response> {
        ballast_cluster::keys::check_name(&request.encryption_key)?;
        rpc::CreateVolume::run(cx, request).await
    }
}

impl Control {
    /// Creates a volume or a clone, and waits for at most `ready_max` until it can be used. The
    /// volume's key must be in use already ([`Self::adopt_key`]).
    pub async fn create_volume(
        &self,
        request: &api::CreateVolumeRequest,
        ready_max: Duration,
    ) -> Result<Volume> {
        let (name, source) = (&request.name, source_of(request));
        let request_id = optional_request_id(&request.request_id)?;
        // A source of an unknown kind must not give an empty volume.
        if request.source.is_some() && source.is_none() {
            return Err(invalid(format!(
                "the source of clone {name:?} is missing, or of a kind unknown to this node: \
                 specify a snapshot or a volume"
            )));
        }
        let mut new = self.new_volume(request).await?;
        let check_provisioning = |state: &ClusterState| {
            let (bytes, replicas) = match source {
                None => (0, REPLICAS_DEFAULT),
                // A repeated request needs no source.
                Some(_) if state.volume_by_name(name).is_some() => return Ok(()),
                Some(source) => {
                    let (volume, snapshot) = find_source(state, source)?;
                    let bytes = snapshot.map_or(volume.size_bytes, |snapshot| snapshot.size_bytes);
                    (bytes, volume.replica_count)
                }
            };
            let asked = (
                nonzero(request.size_bytes).unwrap_or(bytes),
                nonzero(request.replicas).unwrap_or(replicas),
            );
            Ok(check_new(state, self.overcommit_percent, name, asked)?)
        };
        self.look_up(check_provisioning).await?;
        let end = self.env.now().after(ready_max);
        let volume = match source {
            Some(source) => {
                if let Some(limits) = limits_of_copy(&self.state(), name, source) {
                    new.profile.attributes = limits;
                }
                self.clone_volume(new, source, (nonzero(request.replicas), request_id), end).await?
            }
            None => {
                if self.state().volume_by_name(name).is_none() {
                    self.check_state_room()?;
                }
                self.propose_about_volume(VolumeCommand::Create(new)).await?
            }
        };
        self.until_ready(&volume, end).await
    }

    /// The command for an empty volume as the request describes it. Clones and restores start from
    /// it too.
    pub(crate) async fn new_volume(
        &self,
        request: &api::CreateVolumeRequest,
    ) -> Result<CreateVolume> {
        let disks =
            given(&request.disks).map(str::parse::<DiskClass>).transpose().map_err(invalid)?;
        let preferred = self.look_up(|state| preferred(state, &request.preferred_nodes)).await?;
        let attributes = attributes::parse_all(&request.attributes).map_err(invalid)?;
        let claim = request.claim.clone().map(|claim| Box::new(stored_claim(claim)));
        Ok(CreateVolume {
            volume: VolumeId::from_random(self.env.random_16()),
            name: request.name.clone(),
            size_bytes: request.size_bytes,
            replicas: nonzero(request.replicas).unwrap_or(REPLICAS_DEFAULT),
            created_at_ms: self.env.wall_ms(),
            preferred,
            absent: self.absent(),
            disks,
            key: given(&request.encryption_key).map(str::to_owned),
            profile: Profile {
                attributes: Attributes::from(&attributes),
                // A claim that is too long to be stored is no reason to refuse the volume.
                claim: claim.filter(|claim| claim.fits()),
                schedules: request.schedules.iter().cloned().collect(),
            },
        })
    }
}

fn source_of(request: &api::CreateVolumeRequest) -> Option<&NamedSource> {
    request.source.as_ref()?.source.as_ref()
}

/// A new replay copy is read in its source's place, so it gets that one's limits.
fn limits_of_copy(state: &ClusterState, name: &str, source: &NamedSource) -> Option<Attributes> {
    let NamedSource::Volume(id) = source else { return None };
    let is_new_copy = is_replay_copy(name, id) && state.volume_by_name(name).is_none();
    let attributes = state.find_volume(id).filter(|_| is_new_copy)?.profile.attributes.clone();
    Some(attributes.with(&[(Attribute::KeepDeleted, None)].into()))
}

/// Resolves node names or numbers, dropping duplicates. An unknown node is the caller's error; a
/// node without space is skipped later, during placement.
fn preferred(state: &ClusterState, names: &[String]) -> Result<Vec<NodeId>> {
    let mut nodes = Vec::new();
    for name in names {
        let node = find_node(state, name)?;
        if !nodes.contains(&node) {
            nodes.push(node);
        }
    }
    Ok(nodes)
}

impl Handler for rpc::GetVolume {
    const ROLES: &[Role] = ALL_BUT_WORKERS;
    const NEEDS: Needs = Needs::Accepted;

    async fn run(cx: &Context, request: Self::Request) -> Result<Self::Response> {
        let name = &request.volume;
        cx.read_barrier_if(request.fresh).await?;
        let found = cx.look_up_any_volume(name).await?;
        if !cx.may_see(found.id).await? {
            return existence(&found, name);
        }
        // While a volume's clones move, their progress is its own.
        let cover = match found.part.stage() {
            Some(Stage::MovingClones) => Cover::All,
            _ => Cover::Group(found.part.group_id),
        };
        let report = cx.report(cover).await;
        let volume = report.state.find_any_volume(name).filter(|volume| volume.id == found.id);
        let volume = volume.ok_or_else(|| volume_unknown(name))?;
        let replicas = Vec::from_iter(report.with_joining(volume));
        let writers =
            report.leader(volume.part.group_id).into_iter().flat_map(|(_, leader)| &leader.writers);
        let writers = Vec::from_iter(
            writers.map(|writer| api::Writer { node: writer.node, epoch: writer.epoch }),
        );
        let placement = |replica: &&Replica| {
            (replica.id.0, placement_reason(&report, volume, replica).to_owned())
        };
        Ok(api::GetVolumeResponse {
            volume: Some(report.volume(volume)),
            replicas: replicas.iter().map(|replica| report.replica(replica)).collect(),
            leader_reason: leader_reason(&report, volume, &writers).to_owned(),
            placement_reasons: replicas.iter().map(placement).collect(),
            warnings: [volume_warnings(&report.state, volume), voter_warnings(&report.state)]
                .concat(),
            writers,
        })
    }
}

/// The answer for a host that asks for another's volume.
fn existence(volume: &Volume, asked: &str) -> Result<api::GetVolumeResponse> {
    let id = Some(volume.id.to_string()).filter(|id| id == asked && volume.is_live());
    let id = id.ok_or_else(|| volume_unknown(asked))?;
    let volume = api::Volume { id, phase: api::VolumePhase::Ready.into(), ..Default::default() };
    Ok(api::GetVolumeResponse { volume: Some(volume), ..Default::default() })
}

fn leader_reason(report: &StatusReport, volume: &Volume, writers: &[api::Writer]) -> &'static str {
    match report.leader(volume.part.group_id) {
        None => "",
        Some((node, _)) if volume.chosen_leader == Some(node) => "chosen by a user",
        Some((node, _)) if writers.iter().any(|writer| writer.node == node.0) => {
            "the host writes through this node"
        }
        Some(_) => "elected by the replicas",
    }
}

fn placement_reason(report: &StatusReport, volume: &Volume, replica: &Replica) -> &'static str {
    if replica.state == ReplicaState::Ready && volume.part.joining().contains(&replica.id) {
        "the replica is moving there"
    } else if volume.chosen_nodes.contains(&replica.node) {
        "a user chose the node"
    } else if shared_bytes(&report.state, volume).is_some() {
        "the source volume is there"
    } else if volume.lease(report.name_of(replica.node)).is_some() {
        "the volume's host is there"
    } else {
        "the cluster chose the node, and may move the replica"
    }
}

impl Handler for rpc::ListVolumes {
    const ROLES: &[Role] = READERS;
    const NEEDS: Needs = Needs::Joined;

    async fn run(cx: &Context, request: Self::Request) -> Result<Self::Response> {
        cx.study(move |report| page(&report, &request, |volume| !volume.is_deleted())).await?
    }
}

/// One page of the volumes that `is_listed` chooses.
pub(crate) fn page(
    status_report: &StatusReport,
    request: &api::ListVolumesRequest,
    is_listed: fn(&&Volume) -> bool,
) -> Result<api::ListVolumesResponse> {
    let key = |volume: &Volume| (volume.name.clone(), volume.id.to_string());
    let mut volumes: Vec<&Volume> = status_report.state.volumes().filter(is_listed).collect();
    volumes.sort_by_cached_key(|volume| key(volume));
    if !request.page_token.is_empty() {
        let token = &request.page_token;
        let (name, id) = token.split_once('/').ok_or_else(|| invalid_page_token(token))?;
        let after = (name.to_owned(), id.to_owned());
        volumes.retain(|volume| key(volume) > after);
    }
    let mut leases = 0;
    let fits = volumes.iter().take_while(|volume| {
        leases += volume.leases.len();
        leases <= PAGE_LEASES_MAX
    });
    let wanted = page_length(request.page_size).min(fits.count());
    let more = volumes.len() > wanted;
    volumes.truncate(wanted);
    let last = volumes.last().filter(|_| more).map(|volume| key(volume));
    Ok(api::ListVolumesResponse {
        volumes: volumes.into_iter().map(|volume| status_report.volume(volume)).collect(),
        next_page_token: last.map_or_default(|(name, id)| format!("{name}/{id}")),
    })
}

impl Handler for rpc::ResizeVolume {
    const ROLES: &[Role] = CONTROLLERS;

    fn audit(request: &Self::Request) -> Option<Audit> {
        Audit::change(
            "resize volume",
            format!("{} to {}", request.volume, show_size(request.size_bytes)),
        )
    }

    async fn run(cx: &Context, request: Self::Request) -> Result<Self::Response> {
        let volume = cx.volume_to_change(&request.volume).await?;
        let resize = async move |control: &Control| {
            control.resize_volume(&request.volume, request.size_bytes).await
        };
        let grown = cx.near(volume.id, resize).await?;
        Ok(api::ResizeVolumeResponse { volume: cx.show_volume(&grown).await })
    }
}

impl Control {
    /// Grows a volume and waits until its group has committed the size, after which hosts can write
    /// beyond the old end.
    pub async fn resize_volume(&self, name_or_id: &str, size_bytes: u64) -> Result<Volume> {
        self.look_up(|state| {
            Ok(check_growth(state, self.overcommit_percent, name_or_id, size_bytes)?)
        })
        .await?;
        let volume = self.look_up_volume(name_or_id).await?.id;
        let command = VolumeCommand::Resize { volume, size_bytes };
        let grown = self.propose_about_volume(command).await?;
        self.commit_to_group(&grown, None).await?;
        Ok(grown)
    }
}

impl Handler for rpc::ModifyVolume {
    const ROLES: &[Role] = CONTROLLERS;

    /// Whoever may delete a volume could otherwise take it past the trash.
    fn admin_only(request: &Self::Request) -> Option<&'static str> {
        modification(request)
            .ok()?
            .attributes
            .contains_key(&Attribute::KeepDeleted)
            .then_some("change keepDeleted")
    }

    fn audit(request: &Self::Request) -> Option<Audit> {
        let mut text = request.volume.clone();
        text.extend(
            request.attributes.iter().map(|(name, value)| format!(" {name}={}", value.trim())),
        );
        text.extend(request.replicas.map(|count| format!(" replicas={count}")));
        text.extend(request.disks.iter().map(|class| format!(" disks={class}")));
        Audit::event("modify volume", text)
    }

    async fn run(cx: &Context, request: Self::Request) -> Result<Self::Response> {
        let to = modification(&request).map_err(invalid)?;
        let before = cx.volume_to_change(&request.volume).await?;
        let count = to.replicas.filter(|count| matches!(count, 3 | 5)).unwrap_or(0);
        // After RESOURCE_EXHAUSTED, Kubernetes' resizer would ignore a change to another class.
        check_replicas(&cx.state(), cx.overcommit_percent, &before, count)
            .map_err(|error| Error { code: Code::FailedPrecondition, ..error.into() })?;
        cx.read_barrier().await?;
        let command = modify_command(&cx.state(), before.id, to);
        let after = cx.propose_about_volume(command).await?;
        cx.audit.set_changed(after.modified_at != before.modified_at);
        Ok(api::ModifyVolumeResponse { volume: cx.show_volume(&after).await })
    }
}

fn modification(request: &api::ModifyVolumeRequest) -> Result<Modification, AttributeError> {
    Ok(Modification {
        attributes: attributes::parse_all(&request.attributes)?,
        replicas: request.replicas,
        disks: request.disks.as_deref().map(attributes::parse_disks).transpose()?,
    })
}

/// Stores a modification, all or nothing. The planner does the copying.
pub(crate) fn modify_command(state: &ClusterState, volume: VolumeId, to: Modification) -> Command {
    VolumeCommand::Modify(ModifyVolume { volume, seen_revision: state.revision(), to }).into()
}

impl Handler for rpc::DeleteVolume {
    const ROLES: &[Role] = CONTROLLERS_AND_HOSTS;

    fn audit(request: &Self::Request) -> Option<Audit> {
        Audit::change("delete volume", &request.volume)
    }

    async fn run(cx: &Context, request: Self::Request) -> Result<Self::Response> {
        cx.check_is_own_copy(&request.volume, None).await?;
        cx.audit.set_changed(false);
        let found = cx.look_up_any_volume(&request.volume).await;
        let Some(volume) = unless(LookupError::VOLUME_NOT_FOUND, found)? else {
            return Ok(Default::default());
        };
        // From here on by its id, because the name may pass to a volume that was not checked.
        let (id, origin) = (volume.id, api_origin(&cx.state(), &volume));
        let is_copy = origin.is_some_and(|origin| is_replay_copy(&volume.name, &origin.volume_id));
        let check = async move |control: &Control| control.check_deletable(&volume).await;
        cx.unless_caller_leaves(cx.near(id, check)).await??;
        if unless(LookupError::VOLUME_NOT_FOUND, cx.look_up_volume(&id.to_string()).await)?
            .is_none()
        {
            return Ok(Default::default());
        }
        let deleted = cx.delete_volume(&id.to_string()).await?;
        // Nobody misses a replay copy, and it would hold its source's old blocks.
        if is_copy && cx.state().volume(id).is_some_and(|volume| volume.trashed.is_some()) {
            cx.purge_volume(&id.to_string()).await?;
        }
        cx.audit.set_changed(deleted);
        Ok(api::DeleteVolumeResponse { deleted, ..remains(&cx.state(), id) })
    }
}

impl Control {
    /// Refuses the deletion of a volume that a host without a lease has open for writing. The
    /// cluster group refuses for those with one.
    ///
    /// A volume that finds no leader passes: no host can write to it, and it may never have one
    /// again. So does one whose writer's node does not answer.
    async fn check_deletable(&self, volume: &Volume) -> Result<()> {
        if volume.phase_for_users() != VolumePhase::Ready || volume.is_deleted() {
            return Ok(());
        }
        let or_else = ", or fence the client with `ballastctl volume attach` and `volume detach`";
        match timeout(&self.env, WRITER_ASKED_MAX, self.check_no_writer(volume, or_else)).await {
            Some(Err(error)) if error.is(RequestError::OPEN_FOR_WRITING) => Err(error),
            _ => Ok(()),
        }
    }

    /// Deletes a volume, and returns whether this request has begun that. A missing volume is no
    /// error. Its snapshots and clones stay usable.
    pub async fn delete_volume(&self, name_or_id: &str) -> Result<bool> {
        let found = unless(LookupError::VOLUME_NOT_FOUND, self.look_up_volume(name_or_id).await)?;
        let Some(volume) = found else { return Ok(false) };
        self.decide(VolumeCommand::Delete { volume: volume.id }).await?;
        Ok(volume.phase != VolumePhase::Deleting)
    }
}

/// What stays of a volume that was just deleted.
pub(crate) fn remains(state: &ClusterState, id: VolumeId) -> api::DeleteVolumeResponse {
    let stays = state.volume(id);
    api::DeleteVolumeResponse {
        deleted: true,
        snapshots: count(stays.map_or(0, listed)),
        clones: clone_names(state, stays.iter().flat_map(|volume| volume.snapshots.iter())),
        kept_seconds: stays
            .and_then(|volume| volume.trashed)
            .map_or(0, |trashed| trashed.left_seconds),
    }
}

impl Handler for rpc::MoveLeader {
    const ROLES: &[Role] = ADMINS;

    fn audit(request: &Self::Request) -> Option<Audit> {
        Audit::event("move leader", format!("{} to {}", request.volume, request.node))
    }

    async fn run(cx: &Context, request: Self::Request) -> Result<Self::Response> {
        let id = cx.look_up_any_volume(&request.volume).await?.id;
        let node = find_node(&cx.state(), &request.node)?;
        let api::MoveLeaderRequest { volume, stay, .. } = request;
        let move_leader = async move |control: &Control| {
            if !control.admin.is_linked(node) {
                control.env.sleep(LINK_MAX).await;
            }
            if !control.admin.is_linked(node) {
                let reason = "the node is unreachable. Start it, or choose another node".to_owned();
                return Err(LeaderCannotMove { volume, node, reason }.into());
            }
            control.move_leader(&volume, node).await?;
            control.choose_leader(&volume, stay.then_some(node)).await
        };
        cx.near(id, move_leader).await?;
        Ok(api::MoveLeaderResponse { leader_node: node.0 })
    }
}

impl Control {
    /// Hands a volume's lead to a node and waits until it leads.
    pub async fn move_leader(&self, name_or_id: &str, node: NodeId) -> Result<()> {
        let volume = self.look_up_any_volume(name_or_id).await?;
        let group_id = volume.part.group_id;
        let has_replica = || self.state().has_replica_on(&volume.part, node);
        if !has_replica() {
            // A move may just have ended.
            self.read_barrier().await?;
        }
        let cannot = |reason: &str| {
            Err(LeaderCannotMove { volume: volume.name.clone(), node, reason: reason.to_owned() }
                .into())
        };
        let place = node.at(self.state().shard_for(node, &volume.part));
        if self.state().node(node).is_none() {
            return Err(node_unknown(&node.to_string()));
        } else if !has_replica() {
            return cannot(
                "the node has no replica of the volume. `ballastctl volume show` lists the \
                 replicas",
            );
        } else if ballast_cluster::nodes::in_maintenance(&self.state(), node) {
            return cannot("the node is in maintenance");
        } else if pools::is_troubled(&self.state(), place) {
            return cannot("the node's disk is slow or failing. See `ballastctl status`");
        }
        let (ask, end) = (MoveLeaderV1::new(node, None), self.env.now().after(MOVED_MAX));
        let mut reason = "no leader is reachable. Check the volume's nodes".to_owned();
        while self.env.now() < end {
            for (leader, report) in self.admin.reports_on(Cover::Group(group_id)).await {
                let mut replicas = report.replicas.iter();
                let leads = replicas.any(|replica| {
                    replica.group_id == group_id.0 && replica.role() == RaftRole::Leader
                });
                if leads && leader.node == node {
                    // It leads even if this is lost.
                    let _ = self.ask_to_move(leader, &volume, MoveLeaderV1::holding(node)).await;
                    self.bring_paths(&volume, node).await;
                    return Ok(());
                }
                if leads
                    && let Ok(Moved::Refused(why)) = self.ask_to_move(leader, &volume, ask).await
                {
                    reason = why;
                }
            }
            self.env.sleep(LEADER_POLL).await;
        }
        cannot(&reason)
    }

    /// Moves the open NVMe paths to a new leader, which opens none before its first commit.
    async fn bring_paths(&self, volume: &Volume, node: NodeId) {
        let end = self.env.now().after(MOVED_MAX);
        while !self.hosts.move_paths(volume.part.group_id, node).await {
            if self.env.now() >= end {
                return tracing::warn!(volume = volume.name, %node,
                    "the leader has moved, but an NVMe path has not: run `ballastctl volume \
                     move-leader` again");
            }
        }
    }

    /// Sets or clears the node that a volume's lead returns to, wherever its writer is.
    pub async fn choose_leader(&self, name_or_id: &str, node: Option<NodeId>) -> Result<()> {
        let volume = self.look_up_any_volume(name_or_id).await?;
        if node.or(volume.chosen_leader).is_none() {
            return Ok(());
        }
        self.decide(StopCommand::ChooseLeader { volume: volume.id, node }).await
    }

    async fn ask_to_move(
        &self,
        leader: NodeShard,
        volume: &Volume,
        ask: MoveLeaderV1,
    ) -> Result<Moved, Redirect> {
        if leader == self.groups.place() {
            return self.groups.answer_move_leader(volume.part.group_id, ask).await;
        }
        self.groups.ask_to_move(volume.part.group_id, leader, ask, CALL_MAX).await
    }
}

impl Context {
    /// The live volume of that name or id. Unlike [`Control::look_up_volume`], this does not ask
    /// the cluster group about a volume that is known to be deleted.
    pub(crate) async fn live_volume(&self, name_or_id: &str) -> Result<Volume> {
        let found = self.look_up_any_volume(name_or_id).await?;
        if found.is_deleted() { Err(volume_unknown(name_or_id)) } else { Ok(found) }
    }

    /// The same, and the audit line names the volume instead of its id.
    pub(crate) async fn volume_to_change(&self, name_or_id: &str) -> Result<Volume> {
        self.live_volume(name_or_id).await.inspect(|volume| self.audit.name(volume))
    }

    /// A volume with its health, without a report on all the others. A preview shows none.
    pub(crate) async fn show_volume(&self, volume: &Volume) -> Option<api::Volume> {
        if self.is_preview() {
            return None;
        }
        Some(self.report(Cover::Group(volume.part.group_id)).await.volume(volume))
    }
}

impl StatusReport {
    /// A volume, and what is wrong with it.
    pub(crate) fn volume(&self, volume: &Volume) -> api::Volume {
        self.volume_with(volume, conditions(self, volume))
    }

    pub(crate) fn volume_with(
        &self,
        volume: &Volume,
        conditions: Vec<api::VolumeCondition>,
    ) -> api::Volume {
        let phase = match volume.phase_for_users() {
            VolumePhase::Creating => api::VolumePhase::Creating,
            VolumePhase::Ready if !volume.is_deleted() => api::VolumePhase::Ready,
            VolumePhase::Ready | VolumePhase::Deleting => api::VolumePhase::Deleting,
        };
        let (counted, leader) = (self.measured_by(volume), self.leader(volume.part.group_id));
        let lease = |lease: &Lease| {
            let place = readers::replica_under(&self.state, volume, lease.epoch, None);
            api::Lease { reader_node: place.unwrap_or_default().node.0, ..api_lease(volume, lease) }
        };
        let limit = |Rate { per_second, is_raised }| api::Limit { per_second, raised: is_raised };
        let Goal { replicas, moves_to_class } = volume.goal;
        api::Volume {
            id: volume.id.to_string(),
            name: volume.name.clone(),
            size_bytes: volume.size_bytes,
            replicas: volume.replica_count,
            phase: phase.into(),
            family: volume.part.group_id.0,
            created_at_ms: volume.created_at_ms,
            leader_node: leader.map_or(0, |(node, _)| node.0),
            health: health(volume, &conditions).into(),
            conditions,
            shard: volume.part.shard.0,
            leases: volume.leases.iter().map(lease).collect(),
            lease_revision: Some(volume.lease_revision),
            used_bytes: counted.and_then(|report| report.used_bytes),
            origin: api_origin(&self.state, volume),
            snapshots: count(listed(volume)),
            snapshot_bytes: counted.map(|report| report.history_bytes),
            shared_bytes: shared_bytes(&self.state, volume),
            rollback: api_rollback(volume),
            flattening: volume.rewrites.flatten.is_some(),
            progress: leader.and_then(|(_, report)| api_progress(volume, report)),
            change: self.change(volume),
            change_cancelled: why_cancelled(volume),
            disks: volume.disks.map_or_default(|class| class.to_string()),
            encryption: self.encryption(volume),
            backups: backups(&self.state, volume),
            attributes: attributes::to_text(&volume.profile.attributes.changes()),
            iops_limit: volume.limits().and_then(|limits| limits.iops).map(limit),
            throughput_limit: volume.limits().and_then(|limits| limits.throughput).map(limit),
            goal: volume.has_goal().then_some(api::VolumeGoal { replicas, moves_to_class }),
            claim: volume.profile.claim.as_deref().cloned().map(api_claim),
            in_trash: volume.trashed.is_some(),
        }
    }
}

fn stored_claim(claim: api::Claim) -> Claim {
    let api::Claim { namespace, name, storage_class, access_modes, block, fs_type, mount_options } =
        claim;
    Claim { namespace, name, storage_class, access_modes, block, fs_type, mount_options }
}

fn api_claim(claim: Claim) -> api::Claim {
    let Claim { namespace, name, storage_class, access_modes, block, fs_type, mount_options } =
        claim;
    api::Claim { namespace, name, storage_class, access_modes, block, fs_type, mount_options }
}

pub(crate) fn api_lease(volume: &Volume, lease: &Lease) -> api::Lease {
    let mode = match lease.mode {
        LeaseMode::SingleNodeWriter => api::LeaseMode::SingleNodeWriter,
        LeaseMode::SingleNodeMultiWriter => api::LeaseMode::SingleNodeMultiWriter,
        LeaseMode::SingleNodePublisher => api::LeaseMode::SingleNodePublisher,
        LeaseMode::Readers => api::LeaseMode::Readers,
        LeaseMode::Writers => api::LeaseMode::Writers,
    };
    api::Lease {
        volume: volume.name.clone(),
        volume_id: volume.id.to_string(),
        host: lease.host.clone(),
        mode: mode.into(),
        read_only: lease.read_only,
        epoch: lease.epoch.get(),
        acquired_at_ms: lease.acquired_at_ms,
        reason: lease.reason.clone(),
        reader_node: 0,
    }
}

/// What the cluster knows of a volume's backups; `None` if that is nothing.
fn backups(state: &ClusterState, volume: &Volume) -> Option<api::VolumeBackups> {
    let for_all = state
        .backups()
        .schedules()
        .values()
        .filter(|schedule| schedule.is_for_all)
        .map(|schedule| &schedule.name);
    let schedules = BTreeSet::from_iter(volume.profile.schedules.iter().chain(for_all));
    let series = |series: &Series| api::BackupSeries {
        repository: series.repository.clone(),
        id: series.id.uuid().to_string(),
        good_ms: series.found.good_ms,
        damaged: series.found.damaged,
        problem: series.problem.clone(),
        test: series.test.clone().map(|test| api::RestoreTest {
            at_ms: test.at_ms,
            seconds: test.seconds,
            problem: test.problem,
        }),
    };
    let stored = volume.backups.as_ref();
    let backups = api::VolumeBackups {
        series: volume.series().iter().map(series).collect(),
        schedules: schedules.into_iter().cloned().collect(),
        restored_from: stored.map_or_default(|stored| stored.restored_from.clone()),
        restored_number: stored.map_or(0, |stored| stored.restored_number),
        restoring_job: stored.and_then(|stored| stored.restoring),
        standby: standby(volume),
    };
    (backups != Default::default() || !state.backups().repositories().is_empty()).then_some(backups)
}

fn standby(volume: &Volume) -> Option<api::Standby> {
    let (standby, series) = volume.standby().zip(volume.standby_series())?;
    let whole = standby.whole.filter(|_| volume.whole_snapshot().is_some());
    Some(api::Standby {
        repository: standby.repository.clone(),
        series: series.id.uuid().to_string(),
        demoted: standby.is_demoted,
        backup: whole
            .filter(|whole| !whole.is_kept)
            .and(series.last)
            .map(|last| last.backup.number),
        time_ms: whole.map(|whole| whole.time_ms),
        snapshot: volume.whole_snapshot().map_or_default(|snapshot| snapshot.name.clone()),
        max_age_seconds: standby.max_age_seconds,
        problem: match standby.is_in_doubt {
            true => BackupError::StandbyInDoubt(volume.name.clone()).to_string(),
            false => standby.problem.clone(),
        },
    })
}

/// Why the volume's last change was cancelled, with the remedy if its verification has failed.
fn why_cancelled(volume: &Volume) -> String {
    let changes = &volume.part.changes;
    let why = changes.cancellation().unwrap_or_default();
    match changes.cancelled {
        Some(Cause::NotVerified) => {
            format!("{why}. To drop the replicas anyway, skip verification with --no-verify")
        }
        _ => why,
    }
}

#[cfg(test)]
mod tests {
    use ballast_cluster::health::Provisioning;

    use super::*;
    use crate::fixtures::{leased, status_report};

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
        assert!(refused.to_string().contains("overcommit_percent (100)"), "{refused}");
    }

    #[test]
    fn pages_are_bounded_by_volumes_and_by_leases() {
        let status_report = status_report(leased(130, 64));
        let mut request = api::ListVolumesRequest::default();
        let mut pages = Vec::new();
        let mut seen = Vec::new();
        loop {
            let page = page(&status_report, &request, |_| true).unwrap();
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
        assert_eq!(page(&status_report, &request, |_| true).unwrap().volumes.len(), 5);
    }

    #[test]
    fn preferred_nodes_are_taken_by_name_or_number_and_must_be_there() {
        let state = leased(0, 0);
        let preferred = |names: &[&str]| {
            let names: Vec<String> = names.iter().map(|&name| name.to_owned()).collect();
            preferred(&state, &names).map_err(|error| (error.code, error.message))
        };
        assert_eq!(preferred(&[]), Ok(Vec::new()));
        assert_eq!(preferred(&["n1", "1"]), Ok(vec![NodeId(1)]));
        for wrong in ["node-7", "7", "0", "", "N1"] {
            let (code, message) = preferred(&["n1", wrong]).unwrap_err();
            assert_eq!(code, Code::NotFound);
            let named = message.contains(&format!("{wrong:?}")) && message.contains("node list");
            assert!(named, "{message}");
        }
    }
}
