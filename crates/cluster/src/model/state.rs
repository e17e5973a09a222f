use std::collections::{BTreeMap, BTreeSet};

use ballast_block::{
    ClusterId, Feature, GroupId, Level, NodeId, NodeShard, PoolId, ReplicaId, ShardId, SnapshotId,
    VolumeId,
};

use super::{
    AddedByEncode, Backups, Erasures, Job, Key, Keys, Lease, Node, Notices, Part, Pool, PoolState,
    Replica, ReplicaTable, Rules, SKIPPED, Snapshot, SnapshotError, SnapshotGroups, SnapshotPhase,
    Tokens, Volume, VolumeBackups, VolumeError, check_phase,
};
use crate::error::Error;
use crate::shared::{Shared, SharedMap};
use crate::stored::{Record, StateProblem, Stored, distinct, form, load_distinct};

/// Volume groups are numbered from 1: 0 is the cluster group.
pub(crate) const FIRST_GROUP: u64 = 1;

/// Replicas are numbered from 1000, so that none is mistaken for a node's number, which is the
/// member id in the cluster group.
pub(crate) const FIRST_REPLICA: u64 = 1000;

/// The replicated state of the cluster group.
#[derive(Clone, Debug, PartialEq, Eq, Stored)]
#[stored(after_load = ClusterState::with_indexes)]
pub struct ClusterState {
    #[stored(2, bytes)]
    pub(crate) cluster: ClusterId,
    #[stored(3, uint64)]
    pub(crate) generation: u64,
    #[stored(4, uint64)]
    pub(crate) revision: u64,
    #[stored(11, uint32)]
    pub(crate) level: Level,
    #[stored(5, uint64)]
    pub(crate) next_group: u64,
    #[stored(6, uint64)]
    pub(crate) next_replica: u64,
    #[stored(7, message, repeated, with = ByKey)]
    pub(crate) nodes: Shared<BTreeMap<NodeId, Node>>,
    /// The ids of the nodes that were removed. None is ever used again.
    #[stored(12, uint32, repeated)]
    pub(crate) removed: Shared<BTreeSet<NodeId>>,
    /// The revision at which maintenance was last granted, or a pool lost.
    #[stored(13, uint64)]
    pub(crate) weakened_at: u64,
    #[stored(14, message, omit_default)]
    pub(crate) notices: Shared<Notices>,
    #[stored(15, bool)]
    pub(crate) is_planner_paused: bool,
    #[stored(18, uint64)]
    pub(crate) keep_deleted_seconds: u64,
    #[stored(16, message, omit_default)]
    pub(crate) security: Shared<Rules>,
    #[stored(22, message, omit_default)]
    pub(crate) tokens: Shared<Tokens>,
    #[stored(17, message, repeated, with = ByKey)]
    pub(crate) keys: Shared<Keys>,
    #[stored(21, message, omit_default)]
    pub(crate) erasures: Shared<Erasures>,
    #[stored(19, message, omit_default)]
    pub(crate) backups: Backups,
    #[stored(20, message, repeated)]
    pub(crate) snapshot_groups: SnapshotGroups,
    #[stored(8, message, repeated, with = ByKey)]
    pub(crate) pools: Shared<BTreeMap<PoolId, Pool>>,
    #[stored(9, message, repeated, with = AddedByEncode)]
    pub(crate) volumes: SharedMap<VolumeId, Volume>,
    #[stored(10, message, repeated)]
    pub(crate) replicas: ReplicaTable,
    /// Derived from `volumes`: the names in use.
    #[stored(skip)]
    pub(crate) names: SharedMap<String, VolumeId>,
    /// Derived from `volumes`.
    #[stored(skip)]
    pub(crate) volume_groups: SharedMap<GroupId, VolumeId>,
    /// Derived from `volumes`: the volume of every snapshot.
    #[stored(skip)]
    pub(crate) snapshot_volumes: SharedMap<SnapshotId, VolumeId>,
    /// Derived from `volumes`: the names of the listed snapshots.
    #[stored(skip)]
    pub(crate) snapshot_names: SharedMap<String, SnapshotId>,
}

/// Stores a map as the list of its values, each of which contains its key.
struct ByKey;

macro_rules! by_key {
    ($key:ty, $type:ty, |$value:ident| $key_of:expr) => {
        form!(ByKey: Shared<BTreeMap<$key, $type>> => Vec<Record<$type>>, |map| {
            map.values().map(Stored::store).collect()
        }, |records| {
            let mut map = BTreeMap::new();
            load_distinct(records, |$value: $type| map.insert($key_of, $value))?;
            Ok(Shared::new(map))
        });
    };
}

by_key!(NodeId, Node, |node| node.id);
by_key!(PoolId, Pool, |pool| pool.id);
by_key!(String, Key, |key| key.id.name.clone());

impl ClusterState {
    /// The state before the first command. All nodes must start with the same id.
    pub fn new(cluster: ClusterId) -> Self {
        Self {
            cluster,
            generation: 1,
            revision: 0,
            level: Level::FIRST,
            next_group: FIRST_GROUP,
            next_replica: FIRST_REPLICA,
            nodes: Shared::default(),
            removed: Shared::default(),
            weakened_at: 0,
            notices: Shared::default(),
            is_planner_paused: false,
            keep_deleted_seconds: 0,
            security: Shared::default(),
            tokens: Shared::default(),
            keys: Shared::default(),
            erasures: Shared::default(),
            backups: Backups::default(),
            snapshot_groups: SnapshotGroups::default(),
            pools: Shared::default(),
            volumes: SharedMap::default(),
            replicas: ReplicaTable::default(),
            names: SharedMap::default(),
            volume_groups: SharedMap::default(),
            snapshot_volumes: SharedMap::default(),
            snapshot_names: SharedMap::default(),
        }
    }

    pub fn cluster(&self) -> ClusterId {
        self.cluster
    }

    /// Raised whenever the control plane was rebuilt from the disks; 1 at first.
    pub fn generation(&self) -> u64 {
        self.generation
    }

    /// The number of commands that changed something.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// The groups whose volume or replicas are new or have changed since `older`. If that is an
    /// earlier copy of this state, the time grows with the changes, hardly with the volumes.
    pub fn groups_changed_since(&self, older: &Self) -> BTreeSet<GroupId> {
        let volumes = self.volumes.changed_since(&older.volumes).map(|volume| volume.part.group_id);
        volumes
            .chain(self.replicas.changed_since(&older.replicas).map(|replica| replica.group_id))
            .collect()
    }

    /// Whether `other` has the same level, nodes and pools. Quick if it is a copy with those.
    pub fn has_machines_of(&self, other: &Self) -> bool {
        (self.level, &self.nodes, &self.removed, &self.pools)
            == (other.level, &other.nodes, &other.removed, &other.pools)
    }

    pub fn notices(&self) -> &Notices {
        &self.notices
    }

    pub fn security(&self) -> &Rules {
        &self.security
    }

    pub fn keys(&self) -> &Keys {
        &self.keys
    }

    /// The plain data that pools have yet to erase.
    pub fn erasures(&self) -> &Erasures {
        &self.erasures
    }

    pub fn backups(&self) -> &Backups {
        &self.backups
    }

    pub fn snapshot_groups(&self) -> &SnapshotGroups {
        &self.snapshot_groups
    }

    pub fn is_planner_paused(&self) -> bool {
        self.is_planner_paused
    }

    /// For how many seconds the trash keeps every volume at least.
    pub fn keep_deleted_seconds(&self) -> u64 {
        self.keep_deleted_seconds
    }

    pub fn nodes(&self) -> impl Iterator<Item = &Node> {
        self.nodes.values()
    }

    pub fn node(&self, node: NodeId) -> Option<&Node> {
        self.nodes.get(&node)
    }

    /// The node's name, or its id if it is not registered.
    pub fn node_name(&self, node: NodeId) -> String {
        self.node(node).map_or_else(|| node.to_string(), |node| node.name.clone())
    }

    /// The node of that name, or of that number (`2` or `node-2`) if no node has that name.
    pub fn find_node(&self, name_or_id: &str) -> Option<&Node> {
        let by_name = self.nodes.values().find(|node| node.name == name_or_id);
        by_name.or_else(|| {
            let number = name_or_id.strip_prefix("node-").unwrap_or(name_or_id);
            self.node(NodeId(number.parse().ok()?))
        })
    }

    pub fn pools(&self) -> impl Iterator<Item = &Pool> {
        self.pools.values()
    }

    pub fn pool(&self, pool: PoolId) -> Option<&Pool> {
        self.pools.get(&pool)
    }

    /// All volumes, also deleted ones and those being deleted, by id.
    pub fn volumes(&self) -> impl Iterator<Item = &Volume> {
        self.volumes.values()
    }

    /// The ids of those of [`Self::volumes`] that are `such`.
    pub fn volume_ids(&self, such: impl Fn(&Volume) -> bool) -> Vec<VolumeId> {
        self.volumes().filter(|volume| such(volume)).map(|volume| volume.id).collect()
    }

    pub(crate) fn volume_mut(&mut self, volume: VolumeId) -> Result<&mut Volume, Error> {
        Ok(self.volumes.get_mut(&volume).ok_or(VolumeError::UnknownVolume { volume })?)
    }

    pub(crate) fn backups_mut(&mut self, volume: VolumeId) -> Option<&mut VolumeBackups> {
        self.volumes.get_mut(&volume)?.backups.as_deref_mut()
    }

    /// One volume, also a deleted one or one being deleted.
    pub fn volume(&self, volume: VolumeId) -> Option<&Volume> {
        self.volumes.get(&volume)
    }

    /// The volume of that name, not one that is deleted or being deleted.
    pub fn volume_by_name(&self, name: &str) -> Option<&Volume> {
        self.volume(*self.names.get(name)?)
    }

    /// The volume of that name, or of that id (a UUID; also one being deleted). Never a deleted
    /// one.
    pub fn find_volume(&self, name_or_id: &str) -> Option<&Volume> {
        self.find_any_volume(name_or_id).filter(|volume| !volume.is_deleted())
    }

    /// Like [`Self::find_volume`]; by its id, also a [deleted](Volume::is_deleted) one.
    pub fn find_any_volume(&self, name_or_id: &str) -> Option<&Volume> {
        let by_id = || self.volume(VolumeId(uuid::Uuid::try_parse(name_or_id).ok()?));
        self.volume_by_name(name_or_id).or_else(by_id)
    }

    /// The volume of a group, also one being deleted.
    pub fn volume_of_group(&self, group_id: GroupId) -> Option<&Volume> {
        self.volume(*self.volume_groups.get(&group_id)?)
    }

    /// All replicas, by id, also those being removed (tombstones).
    pub fn replicas(&self) -> impl Iterator<Item = &Replica> {
        self.replicas.values()
    }

    pub fn replica_count(&self) -> usize {
        self.replicas.len()
    }

    pub fn replica(&self, replica: ReplicaId) -> Option<&Replica> {
        self.replicas.get(&replica)
    }

    /// The replicas of a volume group that count, by id; empty if there is no such group.
    pub fn replicas_of(&self, group_id: GroupId) -> impl Iterator<Item = &Replica> {
        let volume = self.volume_of_group(group_id);
        let ids = volume.map_or_default(|volume| volume.part.replicas.as_slice());
        ids.iter().map(|id| &self.replicas[id])
    }

    /// The replicas that count, and then those that join. Any of them may have data, or lead.
    pub fn members_of(&self, group_id: GroupId) -> impl Iterator<Item = &Replica> {
        let joining = self.volume_of_group(group_id).map_or_default(|volume| volume.part.joining());
        self.replicas_of(group_id).chain(joining.iter().map(|id| &self.replicas[id]))
    }

    /// Like [`Self::members_of`], and then the dropped replicas that their pools still hold.
    pub fn all_replicas_of(&self, group_id: GroupId) -> impl Iterator<Item = &Replica> {
        let ids = self
            .volume_of_group(group_id)
            .into_iter()
            .flat_map(|volume| volume.part.all_replicas());
        ids.map(|id| &self.replicas[&id])
    }

    /// Whether one of the replicas that count is on `node`.
    pub fn has_replica_on(&self, part: &Part, node: NodeId) -> bool {
        self.replicas_of(part.group_id).any(|replica| replica.node == node)
    }

    /// Whether one of [`Self::members_of`] the group is in `pool`.
    pub fn has_member_in(&self, part: &Part, pool: PoolId) -> bool {
        self.members_of(part.group_id).any(|replica| replica.pool == pool)
    }

    /// The pools of the replicas that count.
    pub fn pools_under(&self, part: &Part) -> impl Iterator<Item = &Pool> {
        self.replicas_of(part.group_id).map(|replica| &self.pools[&replica.pool])
    }

    /// The shard that runs a replica.
    pub fn place_of(&self, replica: &Replica) -> NodeShard {
        self.pools[&replica.pool].place()
    }

    /// How many replicas a pool has that are not removed.
    pub fn replica_count_of(&self, pool: PoolId) -> usize {
        self.replicas.count_on(pool)
    }

    /// The pools that share a volume with `pool`.
    pub fn partners_of(&self, pool: PoolId) -> impl Iterator<Item = &Pool> {
        self.replicas.partners_of(pool).map(|id| &self.pools[&id])
    }

    /// The shard of `node` that is best placed to serve a volume: that of its replica there. Below
    /// [`Feature::AnyPool`] no other number reaches the volume.
    pub fn shard_for(&self, node: NodeId, part: &Part) -> ShardId {
        if !self.level.has(Feature::AnyPool) {
            return part.shard;
        }
        let here = self.members_of(part.group_id).filter(|replica| replica.node == node);
        let mut pools = here.map(|replica| &self.pools[&replica.pool]);
        pools.find(|pool| pool.state == PoolState::Ok).map_or(ShardId(0), |pool| pool.shard)
    }

    /// The replicas on a node, by id. The node reconciles its pools with this list.
    pub fn replicas_on(&self, node: NodeId) -> impl Iterator<Item = &Replica> {
        self.replicas.values().filter(move |replica| replica.node == node)
    }

    /// The replicas on a node's shard, by id. The shard reconciles its pool with this list.
    pub fn replicas_on_shard(
        &self,
        node: NodeId,
        shard: ShardId,
    ) -> impl Iterator<Item = &Replica> {
        // Usually a single pool, so comparing ids is cheaper than looking up each replica's pool.
        let pools: Vec<PoolId> = self.pools_of(node, shard).map(|pool| pool.id).collect();
        self.replicas_on(node).filter(move |replica| pools.contains(&replica.pool))
    }

    /// Builds the fields that are derived from the volumes.
    fn with_indexes(mut self) -> Result<Self, StateProblem> {
        for volume in self.volumes.values() {
            if volume.is_live() {
                distinct(self.names.insert(volume.name.clone(), volume.id))?;
            }
            distinct(self.volume_groups.insert(volume.part.group_id, volume.id))?;
        }
        self.index_snapshots()?;
        Ok(self)
    }

    /// The level that all nodes understand. Newer formats are neither written nor sent.
    pub fn level(&self) -> Level {
        self.level
    }

    /// A volume's leases that predate a recovery, if its group (at `lease_revision`) has not seen
    /// that recovery yet. The lost tail of the log may have ended them.
    pub fn leases_in_doubt(&self, volume: &Volume, lease_revision: u64) -> Vec<Lease> {
        let is_recovered = volume.lease_revision > lease_revision + SKIPPED / 2;
        let is_older =
            |lease: &&Lease| is_recovered && lease.epoch.get() + SKIPPED <= self.revision;
        volume.leases.iter().filter(is_older).cloned().collect()
    }

    /// Issues an id for a replica or a member of the cluster group.
    pub(crate) fn new_replica_id(&mut self) -> ReplicaId {
        self.next_replica += 1;
        ReplicaId(self.next_replica - 1)
    }

    /// Whether `id` was ever issued to a replica or a cluster group member, as far as this copy
    /// knows.
    pub fn has_given_out(&self, id: ReplicaId) -> bool {
        id.0 < self.next_replica
    }

    pub fn pools_on(&self, node: NodeId) -> impl Iterator<Item = &Pool> {
        self.pools.values().filter(move |pool| pool.node == node)
    }

    /// The pools of a node's shard, by id: one that may serve, and lost ones that are still on
    /// record. Shard 0 may have several that serve, if older versions reported them without a
    /// member.
    pub fn pools_of(&self, node: NodeId, shard: ShardId) -> impl Iterator<Item = &Pool> {
        self.pools_on(node).filter(move |pool| pool.shard == shard)
    }

    /// Whether the shard has a pool that is not lost.
    pub fn has_serving_pool(&self, NodeShard { node, shard }: NodeShard) -> bool {
        self.pools_of(node, shard).any(|pool| !pool.is_lost())
    }

    /// Whether a pool is retired, and has nothing left that the cluster needs.
    pub fn is_emptied(&self, pool: &Pool) -> bool {
        pool.disk.is_retired && pool.shard != ShardId(0) && self.replica_count_of(pool.id) == 0
    }

    /// All snapshots, also hidden and deleted ones, by volume and then by id.
    pub fn snapshots(&self) -> impl Iterator<Item = (&Volume, &Snapshot)> {
        self.volumes()
            .flat_map(|volume| volume.snapshots.iter().map(move |snapshot| (volume, snapshot)))
    }

    /// One snapshot, also a hidden or deleted one.
    pub fn snapshot(&self, id: SnapshotId) -> Option<(&Volume, &Snapshot)> {
        let volume = self.volume(*self.snapshot_volumes.get(&id)?)?;
        Some((volume, volume.snapshots.get(id)?))
    }

    /// The record of [`Job::snapshot`].
    pub fn snapshot_of(&self, job: &Job) -> Option<(&Volume, &Snapshot)> {
        self.snapshot(job.snapshot()?)
    }

    /// Whether the snapshot is asked for, and its volume's group has yet to report it.
    pub fn is_cutting(&self, id: SnapshotId) -> bool {
        self.snapshot(id).is_some_and(|(_, snapshot)| snapshot.phase == SnapshotPhase::Cutting)
    }

    pub fn snapshot_by_name(&self, name: &str) -> Option<(&Volume, &Snapshot)> {
        self.snapshot(*self.snapshot_names.get(name)?)
    }

    /// The first of the endless `names` that no listed snapshot has.
    pub(crate) fn free_snapshot_name(&self, mut names: impl Iterator<Item = String>) -> String {
        names.find(|name| self.snapshot_by_name(name).is_none()).expect("the names never end")
    }

    /// Adds or replaces a record, and keeps the indexes in step.
    pub(crate) fn put_snapshot(&mut self, snapshot: Snapshot) {
        let volume = &mut self.volumes[&snapshot.volume];
        let before = volume.snapshots.put(snapshot.clone());
        if before.is_none() {
            self.snapshot_volumes.insert(snapshot.id, snapshot.volume);
        }
        match (before.is_some_and(|snapshot| snapshot.is_listed()), snapshot.is_listed()) {
            (false, true) => _ = self.snapshot_names.insert(snapshot.name, snapshot.id),
            (true, false) => _ = self.snapshot_names.remove(&snapshot.name),
            (false, false) | (true, true) => {}
        }
    }

    /// Drops a record in phase deleting.
    pub(crate) fn drop_snapshot(&mut self, id: SnapshotId) {
        let volume = self.snapshot_volumes.remove(&id).expect("the caller found it");
        self.volumes[&volume].snapshots.remove(id);
    }

    /// A volume that users may change.
    pub(crate) fn usable(&self, id: VolumeId) -> Result<&Volume, Error> {
        let volume = self.volume(id).filter(|volume| !volume.is_deleted());
        let volume = volume.ok_or(VolumeError::UnknownVolume { volume: id })?;
        volume.check_not_restoring()?;
        check_phase(&volume.name, volume.phase)?;
        Ok(volume)
    }

    /// The listed snapshot of that name or id.
    pub fn find_snapshot(&self, name_or_id: &str) -> Option<(&Volume, &Snapshot)> {
        let by_id = || self.listed(SnapshotId(uuid::Uuid::try_parse(name_or_id).ok()?)).ok();
        self.snapshot_by_name(name_or_id).or_else(by_id)
    }

    pub(crate) fn listed(&self, id: SnapshotId) -> Result<(&Volume, &Snapshot), Error> {
        let found = self.snapshot(id).filter(|(_, snapshot)| snapshot.is_listed());
        found.ok_or(SnapshotError::UnknownSnapshot { snapshot: id }.into())
    }
}
