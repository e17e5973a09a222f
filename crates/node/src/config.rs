//! A node's configuration.

use std::path::PathBuf;
use std::time::Duration;

use ballast_block::{ClusterId, Level, NodeId};
use ballast_env::network::Address;
use ballast_volume::group::RaftSettings;

use crate::limits::{
    GROUP_RETENTION_BYTES_MAX, NBD_CONNECTIONS_MAX, NO_SPACE_SECONDS_MAX, NVME_CONNECTIONS_MAX,
    READ_CACHE_BYTES, REQUEST_MEMORY_BYTES,
};

/// Idle time after which a volume's group sleeps. Much longer than an election, yet short enough
/// that a hundred idle volumes cost little.
pub const SLEEP_AFTER: Duration = Duration::from_secs(10);

/// A node of the cluster's founding set.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Founder {
    /// Its id.
    pub node: NodeId,
    /// Its human-readable name.
    pub name: String,
    /// Where it listens for peers.
    pub peer_address: Address,
}

/// Settings of a node.
#[derive(Clone, Debug)]
pub struct NodeConfig {
    /// The cluster.
    pub cluster: ClusterId,
    /// This node.
    pub node: NodeId,
    /// The pool: a file, partition or disk, formatted before.
    pub pool: PathBuf,
    /// All nodes of the cluster, this one among them: 1, 3 or 5.
    pub founders: Vec<Founder>,
    /// Where to listen for peers, if not at this node's address among the founders.
    pub peer_listen: Option<Address>,
    /// Where to listen for NBD clients.
    pub nbd_listen: Vec<Address>,
    /// Where to listen for NVMe/TCP hosts.
    pub nvme_listen: Option<Address>,
    /// Most NBD clients of this shard.
    pub nbd_connections: usize,
    /// Most NVMe connections to this shard.
    pub nvme_connections: usize,
    /// Raft's timing.
    pub raft: RaftSettings,
    /// Whether a volume's leader moves to the node that serves its writer.
    pub leader_follows_writer: bool,
    /// Whether an export needs a lease.
    pub leases: LeasePolicy,
    /// Log kept per volume for followers that lag, in bytes.
    pub retention_bytes: u64,
    /// How long a write that adds blocks waits for a full pool before it is refused.
    pub no_space_patience: Duration,
    /// Request memory shared by all clients of this shard, in bytes, on top of each client's own
    /// small allowance.
    pub request_memory: usize,
    /// Memory for blocks that hosts have read from this shard's pool, in bytes.
    pub read_cache: usize,
    /// Time without any request after which a volume's group sleeps.
    pub sleep_after: Duration,
    /// The highest feature level that the cluster may rise to. Capping it keeps a downgrade
    /// possible.
    pub level_max: Level,
    /// How long all nodes must have run before the level rises by itself.
    pub level_after: Duration,
    /// Whether a newly founded cluster rises without waiting for `level_after`.
    pub level_at_founding: bool,
    /// The period in which a scrub reads the whole pool once; `None`: scrub only on request.
    pub scrub_period: Option<Duration>,
    /// The program's version, for administrators.
    pub version: &'static str,
}

impl NodeConfig {
    /// With defaults for everything that has one.
    pub fn new(cluster: ClusterId, node: NodeId, pool: PathBuf, founders: Vec<Founder>) -> Self {
        Self {
            cluster,
            node,
            pool,
            founders,
            peer_listen: None,
            nbd_listen: Vec::new(),
            nvme_listen: None,
            nbd_connections: NBD_CONNECTIONS_MAX,
            nvme_connections: NVME_CONNECTIONS_MAX,
            raft: RaftSettings::default(),
            leader_follows_writer: true,
            leases: LeasePolicy::Required,
            retention_bytes: GROUP_RETENTION_BYTES_MAX,
            no_space_patience: Duration::from_secs(NO_SPACE_SECONDS_MAX),
            request_memory: REQUEST_MEMORY_BYTES,
            read_cache: READ_CACHE_BYTES,
            sleep_after: SLEEP_AFTER,
            level_max: Level::NEWEST,
            level_after: RISE_AFTER,
            level_at_founding: true,
            scrub_period: None,
            version: env!("CARGO_PKG_VERSION"),
        }
    }

    /// This node among the founders.
    pub fn own(&self) -> Option<&Founder> {
        self.founders.iter().find(|founder| founder.node == self.node)
    }
}

/// Whether an export needs a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeasePolicy {
    /// Always.
    Required,
    /// Any client may write a volume that has no lease, and read any volume. For development.
    Optional,
}

/// How long all nodes must have run before the level rises automatically. An upgrade can be rolled
/// back during this time.
pub const RISE_AFTER: Duration = Duration::from_secs(24 * 3600);
