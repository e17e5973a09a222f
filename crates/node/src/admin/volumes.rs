//! Creates, finds, grows and deletes volumes, and moves their leaders.

use std::collections::BTreeSet;
use std::time::Duration;

use ballast_block::{DiskClass, NodeId, NodeShard, VolumeId};
use ballast_cluster::health::Role;
use ballast_cluster::stops::StopCommand;
use ballast_cluster::volumes::{Profile, VolumeCommand};
use ballast_cluster::{
    ClusterState, Command, CreateVolume, Reply, Volume, VolumePhase, nodes, pools,
};
use ballast_env::clock::{Instant, timeout};

use super::Admin;
use super::error::AdminError;
use crate::groups::{Cover, MoveLeaderV1, Moved};
use crate::peers::redirect::Redirect;

/// Longest wait for a new volume to become usable.
pub const READY_MAX: Duration = Duration::from_secs(20);

/// Longest wait for a volume's leadership to reach the requested node.
const MOVED_MAX: Duration = Duration::from_secs(5);

/// Longest wait for a leader to say who writes to a volume that is to be deleted. It outlasts an
/// election, and is half the time-out of the CSI sidecars.
const WRITER_ASKED_MAX: Duration = Duration::from_secs(5);

const CALL_MAX: Duration = Duration::from_secs(3);

const POLL: Duration = Duration::from_millis(20);

/// Where the replicas of a new volume are to go, and how they are stored.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Placing {
    /// Nodes that get one if they can, the most preferred first.
    pub preferred: Vec<NodeId>,
    /// The class of their disks; `None` = any, or for a clone its source's.
    pub disks: Option<DiskClass>,
    /// The wrapping key, which [`super::keys::adopt`] has taken into use; `None` = plain, or for a
    /// clone its source's.
    pub key: Option<String>,
    /// The volume's attributes and its claim.
    pub profile: Profile,
}

impl Admin {
    /// Creates a volume and waits until it can be used.
    pub async fn create_volume(
        &self,
        name: &str,
        size_bytes: u64,
        replicas: u32,
    ) -> Result<Volume, AdminError> {
        self.create_volume_near(name, size_bytes, replicas, Placing::default(), READY_MAX).await
    }

    /// Like [`Admin::create_volume`], but with a say in where the replicas go. Returns
    /// [`AdminError::NotReady`] if the volume is not usable within `ready_max`.
    pub async fn create_volume_near(
        &self,
        name: &str,
        size_bytes: u64,
        replicas: u32,
        Placing { preferred, disks, key, profile }: Placing,
        ready_max: Duration,
    ) -> Result<Volume, AdminError> {
        let profile = super::attributes::storable(profile);
        if self.cluster_state().volume_by_name(name).is_none() {
            self.state_room.check(&self.cluster_state())?;
        }
        let env = &self.env;
        let end = env.now().after(ready_max);
        let command = Command::Volume(VolumeCommand::Create(CreateVolume {
            volume: VolumeId::from_random(env.random_16()),
            name: name.to_owned(),
            size_bytes,
            replicas,
            created_at_ms: env.wall_ms(),
            preferred,
            absent: self.absent(),
            disks,
            key,
            profile,
        }));
        let volume = self.propose_about_volume(&command).await?;
        self.until_ready(&volume, end).await
    }

    /// Waits until a new volume can be used, or until `end`.
    pub(super) async fn until_ready(
        &self,
        new: &Volume,
        end: Instant,
    ) -> Result<Volume, AdminError> {
        let is_over = |state: &ClusterState| {
            state.volume(new.id).is_none_or(|volume| volume.phase_for_users() == VolumePhase::Ready)
        };
        self.cluster.until(&self.env, end.since(self.env.now()), is_over).await;
        match self.cluster_state().volume(new.id).filter(|volume| !volume.is_deleted()) {
            Some(volume) if volume.phase_for_users() == VolumePhase::Ready => Ok(volume.clone()),
            Some(_) => Err(AdminError::NotReady(new.name.clone())),
            None => Err(AdminError::VolumeUnknown(new.name.clone())),
        }
    }

    /// The nodes that this one has no link to, including those no longer in its configuration.
    pub(super) fn absent(&self) -> Vec<NodeId> {
        let mut all: BTreeSet<NodeId> = self.cluster_state().nodes().map(|node| node.id).collect();
        all.extend(self.cluster.members().ids());
        all.into_iter().filter(|&node| !self.links.reaches(node)).collect()
    }

    /// The volume of that name or id.
    ///
    /// # Errors
    /// [`AdminError::VolumeUnknown`].
    pub fn find_volume(&self, name_or_id: &str) -> Result<Volume, AdminError> {
        let state = self.cluster_state();
        let found = state.find_volume(name_or_id).cloned();
        found.ok_or_else(|| AdminError::VolumeUnknown(name_or_id.to_owned()))
    }

    /// Finds a volume by name or id. Catches up with the cluster group before it reports the volume
    /// as unknown, because the local state may predate the volume.
    pub async fn find_volume_surely(&self, name_or_id: &str) -> Result<Volume, AdminError> {
        if let Ok(known) = self.find_volume(name_or_id) {
            return Ok(known);
        }
        self.hear_all().await?;
        self.find_volume(name_or_id)
    }

    /// Like [`Self::find_volume_surely`]; by its id, also a deleted volume that stays for its
    /// snapshots. That one is still repaired, so administrators must be able to look after it.
    pub async fn find_any_volume(&self, name_or_id: &str) -> Result<Volume, AdminError> {
        let unknown = || AdminError::VolumeUnknown(name_or_id.to_owned());
        self.surely(|state| state.find_any_volume(name_or_id).cloned().ok_or_else(unknown)).await
    }

    /// Waits until this node has applied everything that the cluster group decided before this
    /// call.
    ///
    /// # Errors
    /// [`AdminError::NoQuorum`].
    pub async fn hear_all(&self) -> Result<(), AdminError> {
        // A no-op, as no volume has this id. Once it is applied here, so are all earlier entries.
        let nothing =
            Command::Volume(VolumeCommand::Delete { volume: VolumeId::from_bytes([0; 16]) });
        self.cluster.propose(&nothing).await?;
        Ok(())
    }

    /// Refuses the deletion of a volume that a host without a lease has open for writing. The
    /// cluster group refuses for those with one. Call it on the volume's shard.
    ///
    /// A volume that finds no leader passes: no host can write to it, and it may never have one
    /// again. So does one whose writer's node does not answer.
    ///
    /// # Errors
    /// [`AdminError::DeletedInUse`].
    pub async fn check_deletable(&self, volume: &Volume) -> Result<(), AdminError> {
        if volume.phase_for_users() != VolumePhase::Ready || volume.is_deleted() {
            return Ok(());
        }
        match timeout(&self.env, WRITER_ASKED_MAX, self.check_unused(volume, false)).await {
            Some(Err(AdminError::InUse { volume, connection })) => {
                Err(AdminError::DeletedInUse { volume, connection })
            }
            _ => Ok(()),
        }
    }

    /// Deletes a volume, and returns whether it existed. Deleting a missing volume succeeds. Its
    /// snapshots and clones stay usable.
    pub async fn delete_volume(&self, name_or_id: &str) -> Result<bool, AdminError> {
        let volume = match self.find_volume_surely(name_or_id).await {
            Ok(volume) => volume,
            Err(AdminError::VolumeUnknown(_)) => return Ok(false),
            Err(error) => return Err(error),
        };
        match self
            .cluster
            .propose(&Command::Volume(VolumeCommand::Delete { volume: volume.id }))
            .await?
        {
            Reply::Refused(refusal) => Err(refusal.into()),
            _ => Ok(volume.phase != VolumePhase::Deleting),
        }
    }

    /// Grows a volume and waits until its group has committed the size, after which hosts can write
    /// beyond the old end. Call it on a shard that can serve the volume.
    ///
    /// # Errors
    /// [`AdminError`]; [`AdminError::NotTaken`] if the size is decided but not yet in force.
    pub async fn resize_volume(
        &self,
        name_or_id: &str,
        size_bytes: u64,
    ) -> Result<Volume, AdminError> {
        let volume = self.find_volume_surely(name_or_id).await?.id;
        let command = Command::Volume(VolumeCommand::Resize { volume, size_bytes });
        let grown = self.propose_about_volume(&command).await?;
        self.take_over(&grown).await?;
        Ok(grown)
    }

    /// Proposes a command whose reply is the affected volume. Its snapshots are as this node knows
    /// them, because replies leave them out.
    pub(crate) async fn propose_about_volume(
        &self,
        command: &Command,
    ) -> Result<Volume, AdminError> {
        match self.cluster.propose(command).await? {
            Reply::Volume(volume) => {
                let known =
                    self.cluster_state().volume(volume.id).map(|volume| volume.snapshots.clone());
                Ok(Volume { snapshots: known.unwrap_or_default(), ..volume })
            }
            Reply::Refused(refusal) => Err(refusal.into()),
            reply => unreachable!("{command} was answered {reply:?}"),
        }
    }

    /// Hands a volume's lead to a node and waits until it leads.
    pub async fn move_leader(&self, name_or_id: &str, node: NodeId) -> Result<(), AdminError> {
        let volume = self.find_any_volume(name_or_id).await?;
        let has_one = || {
            self.cluster_state()
                .replicas_of(volume.part.group_id)
                .any(|replica| replica.node == node)
        };
        if !has_one() {
            // A move may just have ended.
            self.hear_all().await?;
        }
        if self.cluster_state().node(node).is_none() {
            return Err(AdminError::NodeUnknown(node));
        }
        if !has_one() {
            let reason = "it has no replica there; `ballastctl volume show` lists them".to_owned();
            return Err(AdminError::CantMove { volume: volume.name, node, reason });
        }
        if nodes::in_maintenance(&self.cluster_state(), node) {
            let reason = "it is in maintenance".to_owned();
            return Err(AdminError::CantMove { volume: volume.name, node, reason });
        }
        let place = node.at(self.cluster_state().shard_for(node, &volume.part));
        if pools::is_troubled(&self.cluster_state(), place) {
            let reason = "its disk is slow or failing; see `ballastctl status`".to_owned();
            return Err(AdminError::CantMove { volume: volume.name, node, reason });
        }
        let ask = MoveLeaderV1::new(node, None);
        let env = &self.env;
        let end = env.now().after(MOVED_MAX);
        let mut reason = "no leader answers; check the volume's nodes".to_owned();
        while env.now() < end {
            for (leader, report) in self.reports_on(Cover::Group(volume.part.group_id)).await {
                let leads = report.replicas.iter().any(|replica| {
                    replica.group_id == volume.part.group_id.0 && replica.role() == Role::Leader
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
            env.sleep(POLL * 5).await;
        }
        Err(AdminError::CantMove { volume: volume.name, node, reason })
    }

    /// Moves the open NVMe paths to a new leader, which opens none before its first commit.
    async fn bring_paths(&self, volume: &Volume, node: NodeId) {
        let end = self.env.now().after(MOVED_MAX);
        while !self.hosts.move_paths(volume.part.group_id, node).await {
            if self.env.now() >= end {
                return tracing::warn!(volume = volume.name, %node,
                    "the leader has moved, but an NVMe path has not: repeat `volume move-leader`");
            }
        }
    }

    /// Sets or clears the node that a volume's lead returns to, wherever its writer is.
    pub async fn choose_leader(
        &self,
        name_or_id: &str,
        node: Option<NodeId>,
    ) -> Result<(), AdminError> {
        let volume = self.find_any_volume(name_or_id).await?;
        if node.or(volume.chosen_leader).is_none() {
            return Ok(());
        }
        self.decide(Command::Stop(StopCommand::ChooseLeader { volume: volume.id, node })).await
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
