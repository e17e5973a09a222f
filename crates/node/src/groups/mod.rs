//! The Raft groups that have a member on this shard, kept as the cluster group says they should be.
//!
//! Owns the running members, the attachments that this node vouches for, and whether the cluster
//! has accepted the pool. Knows no host protocol, and repairs nothing.

mod ask_leader;
mod attach;
mod attach_messages;
mod bases;
mod birth;
mod catch_up;
pub(crate) mod changed_blocks;
mod changes;
mod content;
pub(crate) mod doubt;
mod events;
mod fetch;
mod flattening;
mod forgotten;
mod forming;
pub(crate) mod holds;
mod keys;
mod leadership;
mod leading;
mod leases;
pub(crate) mod linking;
pub(crate) mod lost_everywhere;
mod members;
pub(crate) mod not_created;
mod quiesce;
mod raft_server;
mod reconcile;
mod renewal;
mod report;
mod report_messages;
mod reservations;
pub(crate) mod restored;
pub(crate) mod rewrite_cost;
mod rota;
mod snapshot_bytes;
mod snapshots;
mod standing;
mod successor;
pub(crate) mod survey;
mod unserved;
mod volume_groups;
mod voters;
mod waking;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use self::standing::Standing;
use ballast_block::buffer::BufferPool;
use ballast_block::{AttachmentId, GroupId, NodeId, NodeShard, ReplicaId, ShardId};
use ballast_cluster::{ClusterState, PoolStart, Replica};
use ballast_env::Env;
use ballast_env::clock::Instant;
use ballast_raft_store::pool::Pool;
use ballast_raft_store::types::Member;
use ballast_volume::group::Group;
use ballast_volume::volume_group::VolumeGroup;
use openraft::async_runtime::WatchReceiver;
use tokio::sync::{Notify, watch};

use crate::cluster_group::ClusterGroup;
use crate::config::NodeConfig;
use crate::context::ShardContext;
use crate::controller::{Due, Triggers, WorkQueue};
use crate::peers::links::Links;
use crate::peers::transfers::Transfers;
use crate::space::Space;

pub use self::ask_leader::LeaseError;
pub(crate) use self::attach_messages::{AttachOutcome, AttachReplyV1, AttachV1, AttachmentV1};
pub(crate) use self::bases::give_up_held_bases;
pub(crate) use self::catch_up::catch_up;
pub use self::content::ContentReply;
pub(crate) use self::content::ContentReplyV1;
pub(crate) use self::events::record_crash;
pub(crate) use self::fetch::{NoCopy, Told};
pub(crate) use self::flattening::{DeepClones, DeletedBases};
pub(crate) use self::forgotten::{answer_forgotten, answer_log_end};
pub(crate) use self::leadership::{MoveLeaderV1, Moved, MovedV1, TakeLeadV1, hand_over};
pub(crate) use self::leases::{COPY_LAG_MAX, CommitLeasesReplyV1};
pub(crate) use self::quiesce::answer_sleep;
pub(crate) use self::raft_server::serve_append_stream;
pub use self::report_messages::Cover;
pub(crate) use self::report_messages::ReportAskV1;
pub(crate) use self::rota::Rota;
pub(crate) use self::snapshot_bytes::SnapshotBytesAskV1;
pub(crate) use self::snapshots::{Rewrites, Snapshots};
pub use ballast_cluster::health::{
    NodeReportV1, RebuildV1, ReplicaReportV1, RewriteReportV1, StallV1, WriterV1,
};
pub(crate) use raft_server::DIVERGED;

/// The groups of one shard.
pub(crate) struct Groups {
    env: Env,
    config: Rc<NodeConfig>,
    shard: ShardId,
    pool: Pool,
    buffers: BufferPool,
    stopping: watch::Sender<bool>,
    links: Rc<Links>,
    transfers: Rc<Transfers>,
    cluster: Rc<ClusterGroup>,
    space: Rc<Space>,
    volume_groups: RefCell<BTreeMap<GroupId, VolumeGroup>>,
    /// The volume groups that are awake, and some that have since fallen asleep or stopped.
    woken: Rc<RefCell<BTreeSet<GroupId>>>,
    /// Inactive replicas that have already been reported in a log message.
    logged_as_inactive: RefCell<BTreeSet<ReplicaId>>,
    /// Volume groups that are being started right now.
    changing: RefCell<BTreeSet<GroupId>>,
    /// Notified when a volume group has started.
    started: Notify,
    /// The loops that follow what the volume groups apply.
    subscribers: RefCell<Vec<Rc<Triggers<GroupId>>>>,
    /// When the volumes that are led here were last counted, and how many they were.
    led: Cell<Option<(Instant, u64)>>,
    held_leads: leadership::HeldLeads,
    doubts: doubt::Doubts,
    reservations: reservations::Reservations,
    /// The replicas that the pool fails to create: since when, and why.
    not_created: RefCell<BTreeMap<ReplicaId, (Instant, String)>>,
    /// Blocks that a read found damaged, and no other replica supplied.
    unserved: unserved::Unserved,
    /// Attachments that a client of this node holds now.
    attachments: RefCell<BTreeMap<AttachmentId, GroupId>>,
    /// Whether the cluster has accepted this start of the pool.
    standing: RefCell<Standing>,
    /// A later start of this pool, as reported to this process by the cluster group.
    told: Cell<Option<PoolStart>>,
    /// Why the cluster group last refused this start. The node keeps retrying.
    not_accepted: RefCell<Option<String>>,
}

impl Groups {
    pub(crate) fn new(
        context: &ShardContext,
        links: &Rc<Links>,
        transfers: &Rc<Transfers>,
        cluster: &Rc<ClusterGroup>,
        space: &Rc<Space>,
    ) -> Rc<Self> {
        Rc::new(Self {
            env: context.env.clone(),
            config: context.config.clone(),
            shard: context.shard,
            pool: context.pool.clone(),
            buffers: context.buffers.clone(),
            stopping: context.stopping.clone(),
            links: links.clone(),
            transfers: transfers.clone(),
            cluster: cluster.clone(),
            space: space.clone(),
            volume_groups: RefCell::default(),
            woken: Rc::default(),
            logged_as_inactive: RefCell::default(),
            changing: RefCell::default(),
            started: Notify::new(),
            subscribers: RefCell::default(),
            led: Cell::new(None),
            held_leads: leadership::HeldLeads::default(),
            doubts: doubt::Doubts::default(),
            unserved: unserved::Unserved::default(),
            not_created: RefCell::default(),
            reservations: reservations::Reservations::default(),
            attachments: RefCell::default(),
            standing: RefCell::new(Standing::Unannounced),
            told: Cell::new(None),
            not_accepted: RefCell::default(),
        })
    }

    /// The local member of a volume's group or of the cluster group.
    pub(crate) fn group(&self, group_id: GroupId) -> Option<Group> {
        match group_id {
            GroupId::CLUSTER => self.cluster.group().cloned(),
            _ => self.volume_groups.borrow().get(&group_id).map(|member| member.group().clone()),
        }
    }

    /// All groups that have a member here.
    pub(crate) fn all(&self) -> Vec<Group> {
        let volume_groups = self.volume_groups.borrow();
        let volume_groups = volume_groups.values().map(|member| member.group().clone());
        self.cluster.group().cloned().into_iter().chain(volume_groups).collect()
    }

    /// The volume group's member on this shard, if it runs.
    pub(crate) fn volume_group(&self, group_id: GroupId) -> Option<VolumeGroup> {
        self.volume_groups.borrow().get(&group_id).cloned()
    }

    /// All volume groups that run on this shard.
    pub(crate) fn volume_groups(&self) -> Vec<VolumeGroup> {
        self.volume_groups.borrow().values().cloned().collect()
    }

    /// Triggers a group when its member starts, and whenever that applies more than writes and
    /// trims: a change of members or snapshots, a resync, or the first entry of a new leader.
    pub(crate) fn subscribe(&self) -> Rc<Triggers<GroupId>> {
        self.subscribers.borrow_mut().push_mut(Rc::default()).clone()
    }

    fn trigger(&self, group_id: GroupId) {
        self.subscribers.borrow().iter().for_each(|triggers| triggers.add(group_id));
    }

    /// Empties `queue` for a round, after adding the groups whose records have changed.
    fn take_due(&self, queue: &mut WorkQueue<GroupId>) -> Due<GroupId> {
        queue.note_state(&self.cluster.state(), |old, new| new.groups_changed_since(old));
        queue.take(self.env.now())
    }

    /// The ids of all volume groups that run on this shard.
    fn running_ids(&self) -> Vec<GroupId> {
        self.volume_groups.borrow().keys().copied().collect()
    }

    /// How many buffers have been allocated for hosts' and peers' data.
    pub(crate) fn buffers_made(&self) -> u64 {
        self.buffers.made()
    }

    /// Whether the cluster has accepted this start of the pool.
    pub(crate) fn is_accepted(&self) -> bool {
        *self.standing.borrow() == Standing::Accepted
    }

    /// Why the cluster has refused this pool for good, if it has.
    pub(crate) fn refusal(&self) -> Option<String> {
        match &*self.standing.borrow() {
            Standing::Refused(reason) => Some(reason.clone()),
            Standing::Unannounced | Standing::Accepted => None,
        }
    }

    /// Why the cluster group last refused this start.
    pub(crate) fn not_accepted(&self) -> Option<String> {
        self.not_accepted.borrow().clone()
    }

    /// Stops all members. Their replicas stay on the pool.
    pub(crate) async fn stop(&self) {
        let volume_groups = self.volume_groups.take();
        for member in volume_groups.values() {
            member.stop().await;
        }
        if let Some(group) = self.cluster.group() {
            group.stop().await;
        }
    }

    /// This shard.
    pub(crate) fn place(&self) -> NodeShard {
        self.config.node.at(self.shard)
    }

    /// The members of a group on other shards, by replica id.
    pub(crate) fn other_members(&self, group: &Group) -> Vec<(NodeShard, ReplicaId)> {
        let metrics = group.raft().server_metrics();
        let metrics = metrics.borrow_watched();
        let nodes = metrics.membership_config.membership().nodes();
        let all = nodes.map(|(&id, &member)| (group.place_of(member), ReplicaId(id)));
        all.filter(|&(place, _)| place != self.place()).collect()
    }

    /// The other shards that may have a member of the group. A log that has lost entries names too
    /// few, or none, so the cluster's records or the configuration add to it.
    pub(crate) fn other_places(&self, group: &Group) -> Vec<NodeShard> {
        let recorded = match group.replica().group_id() {
            GroupId::CLUSTER => self.cluster.members().ids().map(NodeId::first_shard).collect(),
            group_id => self.recorded_places(group_id),
        };
        let named = self.other_members(group).into_iter().map(|(place, _)| place);
        let mut seen = BTreeSet::from([self.place()]);
        named.chain(recorded).filter(|place| seen.insert(*place)).collect()
    }

    /// Where a volume's members are, by the cluster's state.
    pub(crate) fn recorded_places(&self, group_id: GroupId) -> Vec<NodeShard> {
        let state = self.cluster.state();
        state.members_of(group_id).map(|it| state.place_of(it)).collect()
    }

    /// A volume's home. A replica runs only once the cluster's state has its volume.
    fn home_of(&self, group_id: GroupId) -> ShardId {
        self.cluster.state().volume_of_group(group_id).map_or(self.shard, |it| it.shard)
    }

    /// The shard to ask about hosts of a volume on `node`, which passes the question on to its
    /// others. `None` if the node is out of reach.
    pub(crate) fn way_to(&self, node: NodeId, group_id: GroupId) -> Option<NodeShard> {
        let state = self.cluster.state();
        let likely = state.volume_of_group(group_id).map(|it| node.at(state.shard_for(node, it)));
        let linked = likely.filter(|&it| self.links.peer(it).is_some());
        let first = || self.links.reaches(node).then_some(node.first_shard());
        linked.or_else(|| self.links.linked_shard_of(node)).or_else(first)
    }
}

/// A replica's entry in its group's membership.
fn member_of(state: &ClusterState, replica: &Replica) -> Member {
    let volume = state.volume_of_group(replica.group_id).expect("volumes and replicas agree");
    Member::new(state.place_of(replica), volume.shard)
}
