use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use ballast_block::{ClusterId, Level, NodeId};
use ballast_cluster::health::ExposureV1;
use ballast_cluster::planner::Patience;
use ballast_cluster::planner::voters::voters_among;
use ballast_env::network::Address;
use ballast_secure::at_rest::Keyring;
use ballast_volume::raft::RaftSettings;

use crate::limits::{
    GROUP_RETENTION_BYTES_MAX, MOVE_RATE, MOVE_RATE_MIN, NBD_CONNECTIONS_MAX, NO_SPACE_SECONDS_MAX,
    NVME_CONNECTIONS_MAX, READ_CACHE_BYTES, REQUEST_MEMORY_BYTES,
};
use crate::security::Security;

/// Idle time after which a volume's group sleeps. Much longer than an election, yet short enough
/// that a hundred idle volumes cost little.
pub const SLEEP_AFTER: Duration = Duration::from_secs(10);

/// How long a voter of the cluster group may be behind before a learner takes its place. Longer
/// than the restart of a machine.
pub const VOTER_PATIENCE: Duration = Duration::from_mins(5);

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Contact {
    pub node: NodeId,
    pub name: String,
    pub peer_address: Address,
}

/// A file that is empty at each start of the process.
#[derive(Clone, Debug)]
pub struct Scratch {
    pub path: PathBuf,
    /// The size to create it with, unless it exists.
    pub create: Option<u64>,
}

#[derive(Clone, Debug)]
pub struct NodeConfig {
    pub cluster: ClusterId,
    pub node: NodeId,
    /// The pool: a file, partition or disk, formatted before.
    pub pool: PathBuf,
    /// Of shard 0 of a node with further pools: where it may keep the cluster's state if `pool`
    /// does not open.
    pub stand_in: Option<Scratch>,
    /// The nodes that the file lists, this one among them. With `join`, only this one.
    pub listed: Vec<Contact>,
    /// Addresses of any nodes of the cluster, if the file does not list them.
    pub join: Vec<Address>,
    pub labels: BTreeMap<String, String>,
    pub voter_patience: Duration,
    /// How long the planner waits before it moves replicas unasked.
    pub patience: Patience,
    /// Most bytes a second that moves copy into this pool and out of it.
    pub move_rate: u64,
    /// What moves copy however much hosts are slowed, unless `move_rate` is lower.
    pub move_rate_min: u64,
    /// Where to listen for peers, if not at this node's own address.
    pub peer_listen: Option<Address>,
    pub nbd_listen: Vec<Address>,
    pub nvme_listen: Option<Address>,
    /// Who may connect. All shards of a process must have the same one.
    pub security: Arc<Security>,
    /// Which listeners other machines can reach, for the node's report.
    pub exposure: ExposureV1,
    /// Where the process listens for gRPC, for the node's report.
    pub grpc_listen: Option<Address>,
    /// The wrapping keys, which all shards of a process share too.
    pub keys: Arc<Keyring>,
    pub nbd_connections: usize,
    pub nvme_connections: usize,
    pub raft: RaftSettings,
    /// Whether a volume's leader moves to the node that serves its writer.
    pub leader_follows_writer: bool,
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
    /// The period in which a scrub reads the whole pool once; `None`: scrub only on request.
    pub scrub_period: Option<Duration>,
    /// The program's version, for administrators.
    pub version: &'static str,
}

impl NodeConfig {
    pub fn new(cluster: ClusterId, node: NodeId, pool: PathBuf, listed: Vec<Contact>) -> Self {
        Self {
            cluster,
            node,
            pool,
            stand_in: None,
            listed,
            join: Vec::new(),
            labels: BTreeMap::new(),
            voter_patience: VOTER_PATIENCE,
            patience: Patience::default(),
            move_rate: MOVE_RATE,
            move_rate_min: MOVE_RATE_MIN,
            peer_listen: None,
            exposure: ExposureV1::default(),
            grpc_listen: None,
            nbd_listen: Vec::new(),
            nvme_listen: None,
            security: Arc::default(),
            keys: Arc::default(),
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
            scrub_period: None,
            version: env!("CARGO_PKG_VERSION"),
        }
    }

    /// This node among the listed ones.
    pub fn own(&self) -> Option<&Contact> {
        self.listed.iter().find(|contact| contact.node == self.node)
    }

    /// Whether the file lists the nodes. Otherwise the cluster gives this one its id.
    pub fn lists_nodes(&self) -> bool {
        self.join.is_empty()
    }

    /// The addresses at which the file says that other nodes are.
    pub(crate) fn others(&self) -> Vec<Address> {
        let listed = self.listed.iter().filter(|contact| contact.node != self.node);
        listed.map(|contact| &contact.peer_address).chain(&self.join).cloned().collect()
    }

    /// Whether volumes are served in a cluster at `level`. Only the simulator sets a `level_max`
    /// below [`Level::OLDEST`], to make a cluster that it can migrate.
    pub(crate) fn serves_at(&self, level: Level) -> bool {
        level >= Level::OLDEST.min(self.level_max)
    }

    /// The listed nodes that form a new cluster: the lowest 1, 3 or 5. The others join it.
    pub fn founders(&self) -> Vec<NodeId> {
        let mut all: Vec<NodeId> = self.listed.iter().map(|contact| contact.node).collect();
        all.sort_unstable();
        all.truncate(voters_among(all.len()));
        all
    }

    /// The same configuration with `join`, once this node's id is known.
    pub fn with_id(&self, node: NodeId) -> Self {
        let listed = self.own().map(|own| Contact { node, ..own.clone() }).into_iter().collect();
        Self { node, listed, ..self.clone() }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeasePolicy {
    Required,
    /// Any client may write a volume that has no lease, and read any volume. For development.
    Optional,
}

/// How long all nodes must have run before the level rises automatically. An upgrade can be rolled
/// back during this time.
pub const RISE_AFTER: Duration = Duration::from_hours(24);
