//! The wire format of a node's report on itself and its replicas. [`super::report`] fills it in.

use ballast_block::GroupId;
use ballast_block::geometry::BLOCK_SIZE_U64;
use ballast_volume::rewrite::Progress;
use prost::Message;

/// Which replicas a report is to cover.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cover {
    /// All of them. The time grows with their number.
    All,
    /// That of one group. Older versions report the others as well.
    Group(GroupId),
}

impl Cover {
    /// No volume, but the number of those that the shard leads.
    pub const NODE: Self = Self::Group(GroupId::CLUSTER);
}

/// Asks for a node's report.
#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct ReportAskV1 {
    /// The one group whose replica is wanted; none = all.
    #[prost(uint64, optional, tag = "1")]
    only_group: Option<u64>,
}

impl From<Cover> for ReportAskV1 {
    fn from(cover: Cover) -> Self {
        match cover {
            Cover::All => Self { only_group: None },
            Cover::Group(id) => Self { only_group: Some(id.0) },
        }
    }
}

impl ReportAskV1 {
    pub(crate) fn cover(self) -> Cover {
        self.only_group.map_or(Cover::All, |id| Cover::Group(GroupId(id)))
    }
}

/// What a node knows of one of its replicas.
#[derive(Clone, PartialEq, Message)]
pub struct ReplicaReportV1 {
    /// The Raft group.
    #[prost(uint64, tag = "1")]
    pub group_id: u64,
    /// The replica.
    #[prost(uint64, tag = "2")]
    pub replica: u64,
    /// "leader", "follower", "candidate", "learner", "stopped".
    #[prost(string, tag = "3")]
    pub role: String,
    /// Its term.
    #[prost(uint64, tag = "4")]
    pub term: u64,
    /// Last log index.
    #[prost(uint64, tag = "5")]
    pub last_index: u64,
    /// Last applied index.
    #[prost(uint64, tag = "6")]
    pub applied_index: u64,
    /// Retained log in bytes.
    #[prost(uint64, tag = "7")]
    pub retained_bytes: u64,
    /// Whether it may have lost something that it acknowledged, or can't read all of it now.
    #[prost(bool, tag = "8")]
    pub suspect: bool,
    /// On the leader: (replica, matched index) of every member.
    #[prost(btree_map = "uint64, uint64", tag = "9")]
    pub matched: std::collections::BTreeMap<u64, u64>,
    /// The writer's node, 0 = none.
    #[prost(uint32, tag = "10")]
    pub writer_node: u32,
    /// The volume's size, in bytes, as applied here.
    #[prost(uint64, tag = "11")]
    pub size: u64,
    /// Last purged index.
    #[prost(uint64, tag = "12")]
    pub purged_index: u64,
    /// On the leader: the replicas that count as voters under any next leader. During a membership
    /// change, those in both configurations; empty while the change's final entry is not yet
    /// applied.
    #[prost(uint64, repeated, tag = "13")]
    pub voters: Vec<u64>,
    /// The attachments that may write, as applied here.
    #[prost(message, repeated, tag = "14")]
    pub writers: Vec<WriterV1>,
    /// On the leader: the members that are caught up (`ballast_volume::in_sync`).
    #[prost(uint64, repeated, tag = "15")]
    pub caught_up: Vec<u64>,
    /// Whether `caught_up` is filled in; older versions leave it empty.
    #[prost(bool, tag = "16")]
    pub reports_caught_up: bool,
    /// Blocks that a scrub found to differ on another replica.
    #[prost(uint64, tag = "17")]
    pub differing: u64,
    /// Damaged blocks that a scrub could not repair from any other replica.
    #[prost(uint64, tag = "18")]
    pub unrepaired: u64,
    /// How long the oldest write has been waiting here for space in a pool, in milliseconds.
    #[prost(uint64, tag = "19")]
    pub waits_ms: u64,
    /// The replica leads, but no majority follows it, so its hosts are stalled.
    #[prost(bool, tag = "20")]
    pub alone: bool,
    /// The group sleeps, so the data on other members dates from when it fell asleep.
    #[prost(bool, tag = "21")]
    pub asleep: bool,
    /// Bytes of the volume that are written and not trimmed. Older versions omit it.
    #[prost(uint64, optional, tag = "22")]
    pub used_bytes: Option<u64>,
    /// On the leader: the members that are resyncing from it.
    #[prost(message, repeated, tag = "23")]
    pub rebuilds: Vec<RebuildV1>,
    /// On the leader: the members whose resync gets nowhere.
    #[prost(message, repeated, tag = "40")]
    pub stalls: Vec<StallV1>,
    /// Its last resync ran out of space in its pool.
    #[prost(bool, tag = "41")]
    pub cramped: bool,
    /// Its extent map has lost blocks. `suspect` is set as well.
    #[prost(bool, tag = "42")]
    pub map_lost: bool,
    /// Bytes that only the volume's snapshots need.
    #[prost(uint64, tag = "24")]
    pub history_bytes: u64,
    /// It is a clone's replica, and its pool does not have the base now. `suspect` is set as well.
    #[prost(bool, tag = "25")]
    pub base_missing: bool,
    /// On the leader: how far it has come with a rollback or a flatten.
    #[prost(message, optional, tag = "26")]
    pub rewrite: Option<RewriteReportV1>,
}

/// The progress of a rollback or a flatten.
#[derive(Clone, Copy, PartialEq, Message)]
pub struct RewriteReportV1 {
    /// The snapshot revision that asked for it.
    #[prost(uint64, tag = "1")]
    pub number: u64,
    /// The share of the ranges that may need work, and are done.
    #[prost(uint32, tag = "2")]
    pub percent: u32,
    /// Bytes that this leader has written.
    #[prost(uint64, tag = "3")]
    pub written_bytes: u64,
    /// Where the first block is that no replica could read, in bytes.
    #[prost(uint64, optional, tag = "4")]
    pub damaged_offset: Option<u64>,
    /// A pool has no space for its writes.
    #[prost(bool, tag = "5")]
    pub waits_for_space: bool,
}

impl From<Progress> for RewriteReportV1 {
    fn from(it: Progress) -> Self {
        Self {
            number: it.number,
            percent: (it.windows_done * 100).checked_div(it.windows).unwrap_or(0).min(100) as u32,
            written_bytes: it.written_bytes,
            damaged_offset: it.damaged.map(|block| block * BLOCK_SIZE_U64),
            waits_for_space: it.waits_for_space,
        }
    }
}

/// The progress of one replica's resync.
#[derive(Clone, Copy, PartialEq, Message)]
pub struct RebuildV1 {
    /// The replica.
    #[prost(uint64, tag = "1")]
    pub replica: u64,
    /// Payload that it has pulled.
    #[prost(uint64, tag = "2")]
    pub done_bytes: u64,
    /// Payload that it has yet to pull: an estimate.
    #[prost(uint64, tag = "3")]
    pub left_bytes: u64,
    /// The mean rate so far.
    #[prost(uint64, tag = "4")]
    pub bytes_per_second: u64,
}

/// A resync that gets nowhere.
#[derive(Clone, PartialEq, Message)]
pub struct StallV1 {
    /// The replica.
    #[prost(uint64, tag = "1")]
    pub replica: u64,
    /// Seconds since an attempt got further than all before it.
    #[prost(uint64, tag = "2")]
    pub seconds: u64,
    /// The attempts that have failed in that time.
    #[prost(uint32, tag = "3")]
    pub failures: u32,
    /// Why the last one failed; empty if none has.
    #[prost(string, tag = "4")]
    pub last_error: String,
}

/// What a node knows of itself.
#[derive(Clone, PartialEq, Message)]
pub struct NodeReportV1 {
    /// Its replicas.
    #[prost(message, repeated, tag = "1")]
    pub replicas: Vec<ReplicaReportV1>,
    /// Pool size in bytes.
    #[prost(uint64, tag = "2")]
    pub pool_total: u64,
    /// Pool bytes used.
    #[prost(uint64, tag = "3")]
    pub pool_used: u64,
    /// Pool bytes free.
    #[prost(uint64, tag = "4")]
    pub pool_free: u64,
    /// Why the pool stopped; empty = it runs.
    #[prost(string, tag = "5")]
    pub pool_failure: String,
    /// The nodes that this one has a link to.
    #[prost(uint32, repeated, tag = "6")]
    pub links: Vec<u32>,
    /// The pool's disk or file. Older versions leave this and the following fields empty.
    #[prost(string, tag = "7")]
    pub pool_path: String,
    /// The pool is a file in memory, and is gone after the machine's next start.
    #[prost(bool, tag = "40")]
    pub pool_in_memory: bool,
    /// Bytes by which the disk has outgrown the pool.
    #[prost(uint64, tag = "41")]
    pub pool_unused: u64,
    /// Its software version.
    #[prost(string, tag = "8")]
    pub version: String,
    /// Its wall clock, in milliseconds since 1970.
    #[prost(uint64, tag = "9")]
    pub wall_ms: u64,
    /// For each reachable peer whose handshake fails, the reason.
    #[prost(btree_map = "uint32, string", tag = "10")]
    pub refusals: std::collections::BTreeMap<u32, String>,
    /// Why the cluster group does not accept this start.
    #[prost(string, tag = "11")]
    pub not_accepted: String,
    /// Of shard 0: where the node listens for NBD clients.
    #[prost(string, repeated, tag = "12")]
    pub nbd_addresses: Vec<String>,
    /// For [`Cover::NODE`]: the volumes that are led here, and followed by a majority.
    #[prost(uint64, optional, tag = "13")]
    pub leaders: Option<u64>,
    /// Of shard 0: where the node listens for NVMe/TCP hosts; empty if it does not.
    #[prost(string, tag = "14")]
    pub nvme_address: String,
}

/// An attachment that may write.
#[derive(Clone, Copy, PartialEq, Message)]
pub struct WriterV1 {
    /// The node that serves it.
    #[prost(uint32, tag = "1")]
    pub node: u32,
    /// The lease that it was made under; 0 = none.
    #[prost(uint64, tag = "2")]
    pub epoch: u64,
}
