//! Commands about volumes and their replicas.

use ballast_block::{
    DiskClass, Feature, GroupId, NodeId, PoolId, ReplicaId, ShardId, SnapshotId, VolumeId,
};

use crate::attributes::{self, Goal};
use crate::backups::standby;
use crate::changes::{self, Changes};
use crate::command::CreateVolume;
use crate::disks::DiskRefusal;
use crate::error::{Leased, Refusal};
use crate::keys::{self, Encryption};
use crate::records::{PoolState, Replica, ReplicaState, Volume, VolumePhase};
use crate::snapshots::{Ancestry, Rewrites, SnapshotRefusal, Snapshots, Start, check_source};
use crate::state::{ClusterState, Outcome, Reply};
use crate::validate::{check_create_volume, check_volume_size};
use crate::{backups, placement, replay, trash};

impl ClusterState {
    pub(crate) fn create_volume(&mut self, command: CreateVolume) -> Result<Outcome, Refusal> {
        check_create_volume(&command)?;
        if let Some(volume) = self.volume_by_name(&command.name) {
            check_source(volume, None)?;
            backups::check_same(volume, None)?;
            keys::check_same(volume, command.key.as_deref())?;
            attributes::check_same(volume, &command.profile)?;
            return existing_volume(volume, command.size_bytes, command.replicas, command.disks);
        }
        keys::check_known(self, command.key.as_deref())?;
        backups::schedules::check_names(&command.name, &command.profile.schedules)?;
        self.check_id_is_free(command.volume)?;
        let (shard, places) = placement::choose(self, &command)?;
        let volume = self.add_volume(command, shard, places, None);
        Ok(Outcome { reply: Reply::Volume(volume), changed: true })
    }

    pub(crate) fn check_id_is_free(&self, id: VolumeId) -> Result<(), Refusal> {
        match self.volumes.get(&id) {
            Some(volume) => Err(Refusal::VolumeIdTaken { volume: id, name: volume.name.clone() }),
            None => Ok(()),
        }
    }

    pub(crate) fn add_volume(
        &mut self,
        command: CreateVolume,
        shard: ShardId,
        places: Vec<(NodeId, PoolId)>,
        ancestry: Option<Ancestry>,
    ) -> Volume {
        let group_id = GroupId(self.next_group);
        self.next_group += 1;
        let replicas = places.iter().map(|&(_, pool)| self.add_replica(group_id, pool)).collect();
        let is_chosen =
            |node: &NodeId| self.level.has(Feature::Upkeep) && command.preferred.contains(node);
        let chosen_nodes = places.iter().map(|&(node, _)| node).filter(is_chosen).collect();
        let asked = self.revision + 1;
        let volume = Volume {
            id: command.volume,
            name: command.name,
            size_bytes: command.size_bytes,
            founded_bytes: command.size_bytes,
            group_id,
            shard,
            replica_count: command.replicas,
            replicas,
            created_at_ms: command.created_at_ms,
            phase: VolumePhase::Creating,
            leases: Vec::new(),
            last_epoch: None,
            lease_revision: 0,
            snapshots: Snapshots::default(),
            snapshot_revision: 0,
            snapshots_reported: 0,
            headless: false,
            ancestry,
            rewrites: Rewrites::default(),
            changes: Changes::default(),
            chosen_leader: None,
            chosen_nodes,
            disks: command.disks,
            encryption: command
                .key
                .map(|key| Box::new(Encryption { key, asked, from_birth: true })),
            profile: command.profile,
            goal: Goal::default(),
            modified_at: 0,
            trashed: None,
            backups: None,
        };
        self.names.insert(volume.name.clone(), volume.id);
        self.volume_groups.insert(group_id, volume.id);
        self.volumes.insert(volume.id, volume.clone());
        volume
    }

    /// Makes the record of a new replica. The caller lists it in its volume.
    pub(crate) fn add_replica(&mut self, group_id: GroupId, pool: PoolId) -> ReplicaId {
        let (id, node) = (ReplicaId(self.next_replica), self.pools[&pool].node);
        self.next_replica += 1;
        // Only a clone is ever placed on a lost pool.
        let is_lost = self.pools[&pool].state == PoolState::Lost;
        let state = if is_lost { ReplicaState::Lost } else { ReplicaState::Creating };
        self.replicas.insert(Replica { id, group_id, node, pool, state });
        id
    }

    pub(crate) fn replica_ready(&mut self, id: ReplicaId) -> Result<Outcome, Refusal> {
        let replica = *self.replicas.get(&id).ok_or(Refusal::UnknownReplica { replica: id })?;
        match replica.state {
            ReplicaState::Creating => {
                keys::erasures::note_new_replica(self, &replica);
                self.replicas.set_state(id, ReplicaState::Ready);
                Ok(Outcome::done(true))
            }
            ReplicaState::Ready => Ok(Outcome::done(false)),
            ReplicaState::Lost => Err(Refusal::ReplicaLost { replica: id }),
            ReplicaState::Removing | ReplicaState::Removed => {
                Err(Refusal::ReplicaBeingRemoved { replica: id })
            }
        }
    }

    /// Marks the volume as ready. The command reports a fact, so it is accepted whatever has
    /// happened to the replicas since.
    pub(crate) fn group_formed(&mut self, group_id: GroupId) -> Result<Outcome, Refusal> {
        let id = *self.volume_groups.get(&group_id).ok_or(Refusal::UnknownGroup { group_id })?;
        let base = self.volumes[&id].held().and_then(|held| self.snapshot(held));
        let base_bytes = base.map(|(_, base)| base.data_bytes);
        let volume = self.volumes.get_mut(&id).expect("groups and volumes agree");
        let changed = volume.phase == VolumePhase::Creating && !volume.awaits_cut();
        if changed {
            volume.phase = VolumePhase::Ready;
            if let Some(bytes) = base_bytes.filter(|_| volume.changes.widening) {
                volume.ask_to_flatten(false, bytes);
            }
        }
        Ok(Outcome::done(changed))
    }

    pub(crate) fn resize_volume(&mut self, id: VolumeId, size: u64) -> Result<Outcome, Refusal> {
        let volume = self.volumes.get_mut(&id).filter(|volume| !volume.is_deleted());
        let volume = volume.ok_or(Refusal::UnknownVolume { volume: id })?;
        let name = || volume.name.clone();
        match volume.phase {
            VolumePhase::Creating => return Err(Refusal::VolumeNotReady { name: name() }),
            VolumePhase::Deleting => return Err(Refusal::VolumeBeingDeleted { name: name() }),
            VolumePhase::Ready => {}
        }
        check_volume_size(&volume.name, size)?;
        if size < volume.size_bytes {
            let (size_bytes, asked_bytes) = (volume.size_bytes, size);
            return Err(Refusal::ShrinkRefused { name: name(), size_bytes, asked_bytes });
        }
        let changed = size != volume.size_bytes;
        volume.size_bytes = size;
        Ok(Outcome { reply: Reply::Volume(volume.clone()), changed })
    }

    pub(crate) fn delete_volume(&mut self, id: VolumeId) -> Result<Outcome, Refusal> {
        if backups::restores::cancel(self, id)? {
            return Ok(Outcome::done(true));
        }
        standby::before_deletion(self, id);
        let Some(volume) = self.volumes.get(&id).filter(|volume| volume.is_live()) else {
            return Ok(Outcome::done(false));
        };
        if let Some(lease) = volume.leases.first() {
            let (name, host) = (volume.name.clone(), lease.host.clone());
            let asked = Leased::Delete;
            return Err(Refusal::VolumeLeased { name, host, mode: lease.mode, asked });
        }
        if volume.is_needed() && !self.level.has(Feature::Clones) {
            return Err(SnapshotRefusal::VolumeHasSnapshots { volume: volume.name.clone() }.into());
        }
        // Nobody could take it back, and what stays of the volume needs its replicas.
        self.volumes.get_mut(&id).expect("it was found").end_goal_of_fewer();
        if !trash::take(self, id) {
            self.destroy(id);
        }
        Ok(Outcome::done(true))
    }

    /// Deletes a volume for good, except for what its snapshots need.
    pub(crate) fn destroy(&mut self, id: VolumeId) {
        standby::before_destruction(self, id);
        if self.volumes[&id].is_needed() { self.behead(id) } else { self.begin_removal(id) }
    }

    /// Frees the name of a volume that ends, unless it has lost it before: it may be another's.
    fn forget(&mut self, id: VolumeId) {
        let volume = self.volumes.get_mut(&id).expect("the caller found it");
        if volume.is_live() {
            self.names.remove(&volume.name);
        }
        volume.trashed = None;
    }

    /// Takes a volume from its users. Its group stays for the snapshots, and frees the rest.
    pub(crate) fn behead(&mut self, id: VolumeId) {
        standby::before_destruction(self, id);
        self.forget(id);
        let volume = self.volumes.get_mut(&id).expect("the caller found it");
        volume.headless = true;
        volume.rewrites.abandon();
        volume.snapshot_revision += 1;
        // Only a volume that a recovery has brought back can have leases here.
        volume.lease_revision += u64::from(!volume.leases.is_empty());
        let ended = std::mem::take(&mut volume.leases);
        replay::note_ended(self, id, &ended);
        self.remove_if_unneeded(id);
    }

    /// Begins to remove a headless volume once all its snapshots are being deleted. It does not
    /// wait for their group, which may have lost its majority for good.
    pub(crate) fn remove_if_unneeded(&mut self, id: VolumeId) {
        let volume = &self.volumes[&id];
        if volume.headless && !volume.is_needed() {
            self.begin_removal(id);
        }
    }

    /// Has the pools remove a volume that nothing needs.
    pub(crate) fn begin_removal(&mut self, id: VolumeId) {
        let snapshots: Vec<SnapshotId> =
            self.volumes[&id].snapshots.iter().map(|snapshot| snapshot.id).collect();
        for snapshot in snapshots {
            self.drop_snapshot(snapshot);
        }
        self.forget(id);
        let volume = self.volumes.get_mut(&id).expect("the caller found it");
        volume.goal = Goal::default();
        volume.phase = VolumePhase::Deleting;
        volume.rewrites.abandon();
        changes::apply::note_deleted(volume);
        for replica in &volume.replicas {
            let state = match self.replicas[replica].state {
                ReplicaState::Creating | ReplicaState::Ready => ReplicaState::Removing,
                ReplicaState::Lost => ReplicaState::Removed,
                going @ (ReplicaState::Removing | ReplicaState::Removed) => going,
            };
            self.replicas.set_state(*replica, state);
        }
        let group_id = volume.group_id;
        if self.level.has(Feature::OwnWrites) {
            self.release_base_of_deleted(id);
        }
        self.drop_if_removed(group_id);
    }

    /// Lets the base of a clone that is being removed go, without waiting for a node that is down.
    /// Each pool drops its replica of the clone before that of the base's volume.
    pub(crate) fn release_base_of_deleted(&mut self, id: VolumeId) {
        let ancestry = self.volumes.get_mut(&id).and_then(|volume| volume.ancestry.as_mut());
        let Some(ancestry) = ancestry else { return };
        if let Some(snapshot) = std::mem::replace(&mut ancestry.start, Start::Blank).held() {
            self.release_hold(snapshot);
        }
    }

    pub(crate) fn replica_removed(&mut self, id: ReplicaId) -> Result<Outcome, Refusal> {
        let Some(&replica) = self.replicas.get(&id) else { return Ok(Outcome::done(false)) };
        match replica.state {
            ReplicaState::Removed => Ok(Outcome::done(false)),
            ReplicaState::Removing => {
                self.replicas.set_state(id, ReplicaState::Removed);
                self.drop_if_removed(replica.group_id);
                Ok(Outcome::done(true))
            }
            ReplicaState::Creating | ReplicaState::Ready | ReplicaState::Lost => {
                Err(Refusal::ReplicaNotRemoving { replica: id })
            }
        }
    }

    /// Drops the record of a dropped replica once its pool has confirmed, and that of a deleted
    /// volume once all have. Below [`Feature::OwnWrites`], a clone holds its base until then.
    pub(crate) fn drop_if_removed(&mut self, group_id: GroupId) {
        changes::apply::delete_removed(self, group_id);
        let removed = |replica: &Replica| replica.state == ReplicaState::Removed;
        let Some(volume) = self.volume_of_group(group_id) else { return };
        if volume.phase != VolumePhase::Deleting || !self.replicas_of(group_id).all(removed) {
            return;
        }
        let (id, replicas, held) = (volume.id, volume.replicas.clone(), volume.held());
        backups::orphans::keep(self, id, |_| true);
        self.volumes.remove(&id);
        self.volume_groups.remove(&group_id);
        for replica in replicas {
            self.replicas.remove(&replica);
        }
        if let Some(snapshot) = held {
            self.release_hold(snapshot);
        }
    }
}

pub(crate) fn existing_volume(
    volume: &Volume,
    asked_bytes: u64,
    asked_replicas: u32,
    asked_disks: Option<DiskClass>,
) -> Result<Outcome, Refusal> {
    if let Some(asked) = asked_disks.filter(|&class| volume.disks != Some(class)) {
        let (volume, has) = (volume.name.clone(), volume.disks);
        return Err(DiskRefusal::Differs { volume, has, asked }.into());
    }
    if volume.size_bytes == asked_bytes && volume.replica_count == asked_replicas {
        return Ok(Outcome { reply: Reply::Volume(volume.clone()), changed: false });
    }
    Err(Refusal::VolumeDiffers {
        name: volume.name.clone(),
        size_bytes: volume.size_bytes,
        asked_bytes,
        replicas: volume.replica_count,
        asked_replicas,
    })
}
