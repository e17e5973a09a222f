//! The state, and the one way to change it.

use std::collections::{BTreeMap, BTreeSet};

use ballast_block::{
    ClusterId, Feature, GroupId, Level, NodeId, NodeShard, PoolId, ReplicaId, ShardId, SnapshotId,
    VolumeId,
};

use crate::backups::{self, Backups};
use crate::codec::{AddedByEncode, SnapshotReply};
use crate::command::{Command, PoolStart};
use crate::error::Refusal;
use crate::keys::Keys;
use crate::keys::erasures::Erasures;
use crate::leases::are_sound;
use crate::notices::Notices;
use crate::records::{Node, Pool, PoolState, Replica, Volume};
use crate::replica_table::ReplicaTable;
use crate::security::Rules;
use crate::shared::Shared;
use crate::shared_map::SharedMap;
use crate::snapshot_groups::{self, SnapshotGroups};
use crate::snapshots::{Snapshot, rewrites};
use crate::stored::{ByKey, Stored};
use crate::{attributes, changes, disks, keys, roster, security, stops, trash};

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

/// The result of a command.
#[derive(Clone, Debug, PartialEq, Eq, Stored)]
#[allow(clippy::large_enum_variant, reason = "a reply lives for one call")]
pub enum Reply {
    /// The command took effect, now or earlier.
    #[stored(1)]
    Done,
    /// The volume that was created, resized, leased, or existed already, as it is now. Encoding
    /// the reply leaves out its snapshots.
    #[stored(2, message)]
    Volume(Volume),
    /// The snapshot that was asked for, leased, or existed already, as it is now.
    #[stored(8, message, with = SnapshotReply)]
    Snapshot(Snapshot),
    /// The cluster knows a later start of the pool; nothing was changed. If the reporting process
    /// is still alive, its pool was rolled back. It confirms that by repeating its report with
    /// `known`.
    #[stored(7)]
    PoolOlder {
        #[stored(1, uint64; 2, fixed64)]
        known: PoolStart,
    },
    /// The pool's contents were rolled back: it and its replicas are lost. Its node must not use
    /// it; a new pool may be made on its disk.
    #[stored(3)]
    PoolRolledBack {
        #[stored(1, bytes)]
        pool: PoolId,
        /// The newest start that the cluster knows.
        #[stored(2, uint64)]
        known: u64,
        /// The start that was reported.
        #[stored(3, uint64)]
        reported: u64,
        /// Its lost replicas, including those lost earlier.
        #[stored(4, uint64)]
        lost: Vec<ReplicaId>,
    },
    /// The pool is abandoned. Its replacement must be formatted with this cluster group member.
    #[stored(5)]
    Replacing {
        /// The id of the node's next member of the cluster group.
        #[stored(1, uint64)]
        member: ReplicaId,
    },
    /// The pool is abandoned. It is not on shard 0, so its replacement has no cluster group member.
    #[stored(6)]
    Abandoned,
    /// A machine may format its first pool with these ids.
    #[stored(9)]
    Joined {
        #[stored(1, uint32)]
        node: NodeId,
        /// Its member of the cluster group.
        #[stored(2, uint64)]
        member: ReplicaId,
    },
    /// Nothing was changed.
    #[stored(4, message)]
    Refused(Refusal),
}

/// A reply, and whether the state was changed.
pub(crate) struct Outcome {
    pub(crate) reply: Reply,
    pub(crate) changed: bool,
}

impl Outcome {
    pub(crate) fn done(changed: bool) -> Self {
        Self { reply: Reply::Done, changed }
    }
}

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

    /// Applies a committed command, and raises the revision if anything changed. Applying a command
    /// twice in a row has the effect of applying it once. The second reply may be a refusal, if the
    /// command names a lease revision that the first application raised. A repeated join or
    /// stand-in uses up another member id.
    pub fn apply(&mut self, command: Command) -> Reply {
        let before = self.counters();
        let outcome = match command {
            Command::RegisterNode(it) => self.register_node(it),
            Command::NodeBooted(it) => self.node_booted(&it),
            Command::ReplacePool { node, pool, guarded } => self.replace_pool(node, pool, guarded),
            Command::ReplaceReplica { replica } => self.replace_replica(replica),
            Command::ReportPool { pool, space, state } => self.report_pool(pool, space, state),
            Command::CreateVolume(it) => self.create_volume(it),
            Command::ReplicaReady { replica } => self.replica_ready(replica),
            Command::GroupFormed { group_id } => self.group_formed(group_id),
            Command::ResizeVolume { volume, size_bytes } => self.resize_volume(volume, size_bytes),
            Command::DeleteVolume { volume } => self.delete_volume(volume),
            Command::ReplicaRemoved { replica } => self.replica_removed(replica),
            Command::AcquireLease(it) => self.acquire_lease(it),
            Command::ReleaseLease { volume, host, epoch, seen_revision } => {
                self.release_lease(volume, &host, epoch, seen_revision)
            }
            Command::RaiseLevel { to, starts } => self.raise_level(to, &starts),
            Command::Recover { generation, lost } => Ok(self.recover(generation, &lost)),
            Command::ReplicasLeft { group_id, members } => {
                Ok(self.replicas_left(group_id, &members))
            }
            Command::CreateSnapshot(it) => self.create_snapshot(it),
            Command::DeleteSnapshot { snapshot, force } => self.delete_snapshot(snapshot, force),
            Command::SnapshotsApplied(it) => Ok(self.snapshots_applied(it)),
            Command::DoubtSnapshots { volume } => Ok(self.doubt_snapshots_of(volume)),
            Command::AcquireSnapshotLease { snapshot, host, at_ms, seen_revision } => {
                self.acquire_snapshot_lease(snapshot, host, at_ms, seen_revision)
            }
            Command::ReleaseSnapshotLease { snapshot, host, epoch, seen_revision } => {
                Ok(self.release_snapshot_lease(snapshot, &host, epoch, seen_revision))
            }
            Command::CloneVolume(it) => self.clone_volume(it),
            Command::RollbackVolume(it) => rewrites::roll_back(self, &it),
            Command::FlattenVolume(it) => rewrites::flatten(self, &it),
            Command::ChangeReplicas(it) => changes::apply::apply(self, it),
            Command::Roster(it) => roster::apply::apply(self, it),
            Command::Stop(it) => stops::apply(self, it),
            Command::Disk(pool, change) => disks::apply(self, pool, change),
            Command::Security(it) => security::apply(self, it),
            Command::Key(it) => keys::apply(self, it),
            Command::ModifyVolume(it) => attributes::modify(self, it),
            Command::Trash(it) => trash::apply(self, it),
            Command::Backup(it) => backups::apply(self, *it),
            Command::RestoreVolume(it) => backups::restores::begin(self, *it),
            Command::SnapshotGroup(it) => snapshot_groups::apply(self, it),
            Command::Notice(it) => Ok(Outcome::done(self.notices.apply(it))),
        };
        match outcome {
            Ok(Outcome { reply, changed }) => {
                self.revision += u64::from(changed);
                self.assert_sound(before, &reply);
                reply
            }
            Err(refusal) => {
                assert_eq!(self.counters(), before, "a refusal uses up no number: {refusal}");
                Reply::Refused(refusal)
            }
        }
    }

    /// The counters that must never decrease, because numbers issued from them may still be in use.
    fn counters(&self) -> [u64; 5] {
        [self.generation, self.revision, self.level.0.into(), self.next_group, self.next_replica]
    }

    /// Asserts, after every command, the invariants whose cost does not grow with the cluster.
    /// Decoding checks the rest.
    fn assert_sound(&self, before: [u64; 5], reply: &Reply) {
        let after = self.counters();
        assert!(before.iter().zip(&after).all(|(old, new)| old <= new), "{before:?} to {after:?}");
        assert_eq!(self.volume_groups.len(), self.volumes.len(), "each volume has one group");
        assert!(self.names.len() <= self.volumes.len(), "a name has outlived its volume");
        if let Reply::Volume(volume) = reply {
            assert!(are_sound(volume), "leases contradict each other: {volume:?}");
        }
    }

    /// The cluster's id.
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
        let volumes = self.volumes.changed_since(&older.volumes).map(|volume| volume.group_id);
        volumes
            .chain(self.replicas.changed_since(&older.replicas).map(|replica| replica.group_id))
            .collect()
    }

    /// Whether `other` has the same level, nodes and pools. Quick if it is a copy with those.
    pub fn has_machines_of(&self, other: &Self) -> bool {
        (self.level, &self.nodes, &self.removed, &self.pools)
            == (other.level, &other.nodes, &other.removed, &other.pools)
    }

    /// Its events, and the muted reasons of its status.
    pub fn notices(&self) -> &Notices {
        &self.notices
    }

    /// Whom it keeps out.
    pub fn security(&self) -> &Rules {
        &self.security
    }

    /// The wrapping keys in use.
    pub fn keys(&self) -> &Keys {
        &self.keys
    }

    /// The plain data that pools have yet to erase.
    pub fn erasures(&self) -> &Erasures {
        &self.erasures
    }

    /// Its repositories, jobs and schedules.
    pub fn backups(&self) -> &Backups {
        &self.backups
    }

    pub fn snapshot_groups(&self) -> &SnapshotGroups {
        &self.snapshot_groups
    }

    /// Whether the planner is to begin no move.
    pub fn is_planner_paused(&self) -> bool {
        self.is_planner_paused
    }

    /// For how many seconds the trash keeps every volume at least.
    pub fn keep_deleted_seconds(&self) -> u64 {
        self.keep_deleted_seconds
    }

    /// All nodes, by id.
    pub fn nodes(&self) -> impl Iterator<Item = &Node> {
        self.nodes.values()
    }

    pub fn node(&self, node: NodeId) -> Option<&Node> {
        self.nodes.get(&node)
    }

    /// The node of that name, or of that number (`2` or `node-2`) if no node has that name.
    pub fn find_node(&self, name_or_id: &str) -> Option<&Node> {
        let by_name = self.nodes.values().find(|node| node.name == name_or_id);
        by_name.or_else(|| {
            let number = name_or_id.strip_prefix("node-").unwrap_or(name_or_id);
            self.node(NodeId(number.parse().ok()?))
        })
    }

    /// All pools, by id.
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

    /// How many [`Self::replicas`] there are.
    pub fn replica_count(&self) -> usize {
        self.replicas.len()
    }

    pub fn replica(&self, replica: ReplicaId) -> Option<&Replica> {
        self.replicas.get(&replica)
    }

    /// The replicas of a volume group that count, by id; empty if there is no such group.
    pub fn replicas_of(&self, group_id: GroupId) -> impl Iterator<Item = &Replica> {
        let volume = self.volume_of_group(group_id);
        let ids = volume.map_or_default(|volume| volume.replicas.as_slice());
        ids.iter().map(|id| &self.replicas[id])
    }

    /// The replicas that count, and then those that join. Any of them may have data, or lead.
    pub fn members_of(&self, group_id: GroupId) -> impl Iterator<Item = &Replica> {
        let joining = self.volume_of_group(group_id).map_or_default(Volume::joining);
        self.replicas_of(group_id).chain(joining.iter().map(|id| &self.replicas[id]))
    }

    /// Like [`Self::members_of`], and then the dropped replicas that their pools still hold.
    pub fn all_replicas_of(&self, group_id: GroupId) -> impl Iterator<Item = &Replica> {
        let ids = self.volume_of_group(group_id).into_iter().flat_map(Volume::all_replicas);
        ids.map(|id| &self.replicas[&id])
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
    pub fn shard_for(&self, node: NodeId, volume: &Volume) -> ShardId {
        if !self.level.has(Feature::AnyPool) {
            return volume.shard;
        }
        let here = self.members_of(volume.group_id).filter(|replica| replica.node == node);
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
}
