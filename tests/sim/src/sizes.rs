//! The sizes of a simulated cluster, and how a seed chooses them.

use std::time::Duration;

use ballast_api::v1 as api;
use ballast_block::key::DEFAULT_KEY;
use ballast_block::{Level, NodeId};
use ballast_cluster::Error;
use ballast_cluster::Volume;
use ballast_cluster::planner::Patience;
use ballast_control::Node;
use ballast_control::READY_MAX;
use ballast_node::Reads;
use ballast_node::config::{SLEEP_AFTER, VOTER_PATIENCE};
use ballast_node::limits::{GROUP_RETENTION_BYTES_MAX, MOVE_RATE, NO_SPACE_SECONDS_MAX};

use crate::admin::volume_near;
use crate::host::islands;
use crate::rng::Rng;

/// Sizes of a simulated cluster.
#[derive(Clone, Copy, Debug)]
pub struct Sizes {
    /// Storage nodes at the start.
    pub nodes: u32,
    /// Shards of each node, each with a pool.
    pub shards: u32,
    /// Whether each volume has replicas on shards of different numbers from the start.
    pub mixes_shards: bool,
    /// Bytes of each pool.
    pub pool_bytes: u64,
    /// Replicas of each volume: 1, 3 or 5, at most one per node.
    pub replicas: u32,
    /// Log retained per volume, in bytes.
    pub retention_bytes: u64,
    pub volumes: usize,
    /// Blocks of each volume.
    pub volume_blocks: u64,
    /// Names under which small volumes are made, formatted and deleted, one after another.
    pub claims: usize,
    /// Whether snapshots are made.
    pub snapshots: bool,
    /// How long a write that adds blocks waits for a full pool.
    pub no_space_patience: Duration,
    /// The feature level at which the cluster is founded. Only scenes of older levels lower it.
    pub level_max: Level,
    /// How the leader confirms that a read is current.
    pub reads: Reads,
    /// Time in which a scrub reads a whole pool.
    pub scrub_period: Option<Duration>,
    /// How long a volume is idle before it sleeps.
    pub sleep_after: Duration,
    /// A node whose address differs from the one in the other nodes' configurations.
    pub moved: Option<NodeId>,
    /// Whether the first node creates the cluster and the others join, or all are listed.
    pub joins: bool,
    /// How long a voter of the cluster group may be behind before it is replaced.
    pub voter_patience: Duration,
    /// How long the planner waits before it moves replicas unasked.
    pub patience: Patience,
    /// Most bytes a second that moves copy, for each pool.
    pub move_rate: u64,
    /// Whether every machine has a certificate, and the nodes require TLS.
    pub tls: bool,
    /// Whether the volumes are made encrypted.
    pub encrypted: bool,
}

/// Size in blocks of a volume that does not fit the smallest pools.
const OVERFULL_BLOCKS: u64 = 16 << 10;

impl Default for Sizes {
    fn default() -> Self {
        Self {
            nodes: 3,
            shards: 1,
            mixes_shards: false,
            pool_bytes: 1 << 30,
            replicas: 3,
            retention_bytes: GROUP_RETENTION_BYTES_MAX,
            volumes: 1,
            volume_blocks: 1024,
            claims: 0,
            snapshots: false,
            no_space_patience: Duration::from_secs(NO_SPACE_SECONDS_MAX),
            level_max: Level::NEWEST,
            reads: Reads::default(),
            scrub_period: None,
            sleep_after: SLEEP_AFTER,
            moved: None,
            joins: false,
            voter_patience: VOTER_PATIENCE,
            patience: Patience::default(),
            move_rate: MOVE_RATE,
            tls: false,
            encrypted: false,
        }
    }
}

impl Sizes {
    /// The sizes for `seed`: usually three nodes. Pools range from ones that fill up or need
    /// constant cleaning to ones that never fill.
    pub fn of(seed: u64) -> Self {
        let rng = Rng::named(seed, "sizes", 0);
        let (nodes, replicas) = *rng.pick(&[
            (3, 3),
            (3, 3),
            (3, 3),
            (3, 3),
            (3, 3),
            (3, 3),
            (3, 3),
            (3, 1),
            (1, 1),
            (5, 3),
            (5, 5),
        ]);
        let mib = *rng.pick(&[1024, 1024, 256, 128, 96, 96]);
        let small = mib <= 128;
        let shards = *Rng::named(seed, "shards", 0).pick(&[1, 1, 2]);
        Self {
            nodes,
            shards,
            mixes_shards: shards > 1 && !seed.is_multiple_of(4),
            pool_bytes: mib << 20,
            replicas,
            retention_bytes: *rng.pick(&[GROUP_RETENTION_BYTES_MAX, 8 << 20, 1 << 20]),
            // One on each shard at least.
            volumes: (*rng.pick(&[1, 1, 1, 2, 3])).max(shards as usize),
            // Larger than a small pool. With several replicas, only if every node holds every
            // volume; otherwise one pool might have to hold the data that filled two others.
            volume_blocks: if small && rng.chance(300_000) && (replicas == 1 || replicas == nodes) {
                OVERFULL_BLOCKS
            } else {
                *rng.pick(&[1 << 10, 1 << 10, islands::VOLUME_BLOCKS])
            },
            claims: *Rng::named(seed, "claims", 0).pick(&[0, 0, 1]),
            snapshots: Rng::named(seed, "snapshots", 0).chance(500_000),
            // Short, so that hosts see refusals within a run.
            no_space_patience: Duration::from_secs(3),
            scrub_period: rng.chance(300_000).then_some(Duration::from_secs(4)),
            reads: match Rng::named(seed, "reads", 0).below(5) {
                0 => Reads::ReadIndex,
                1 => Reads::Lease,
                _ => Reads::Auto,
            },
            // Simulated hosts never rest long enough for the production value.
            sleep_after: match Rng::named(seed, "sleep", 0).below(5) {
                0 => Duration::from_millis(300),
                _ => SLEEP_AFTER,
            },
            tls: Rng::named(seed, "tls", 1).chance(500_000),
            encrypted: Rng::named(seed, "encrypted", 0).chance(400_000),
            ..Self::default()
        }
    }

    /// Creates a volume, which is encrypted if all are.
    pub(crate) async fn create_volume(
        self,
        node: &Node,
        name: &str,
        bytes: u64,
        replicas: u32,
    ) -> Result<Volume, Error> {
        let encryption_key = if self.encrypted { DEFAULT_KEY } else { "" }.to_owned();
        let request =
            api::CreateVolumeRequest { encryption_key, ..volume_near(name, bytes, replicas, &[]) };
        node.control().create_volume(&request, READY_MAX).await
    }

    /// With the smallest pools, and volumes that do not fit them and lie on every node.
    pub fn overfull(self) -> Self {
        Self { pool_bytes: 96 << 20, volume_blocks: OVERFULL_BLOCKS, replicas: self.nodes, ..self }
    }

    /// With nodes and space to move replicas to.
    pub fn with_room_to_move(self) -> Self {
        let (nodes, replicas) = if self.replicas == 1 { (3, 1) } else { (5, 3) };
        let volume_blocks = match self.volume_blocks {
            OVERFULL_BLOCKS => Self::default().volume_blocks,
            fitting => fitting,
        };
        let pool_bytes = self.pool_bytes.max(256 << 20);
        Self {
            nodes,
            replicas,
            volume_blocks,
            pool_bytes,
            // Shorter than many faults.
            voter_patience: Duration::from_secs(2),
            patience: Patience {
                repair: Some(Duration::from_secs(3)),
                spread: Some(Duration::from_secs(6)),
            },
            ..self
        }
    }

    /// With snapshots or without.
    pub fn with_snapshots(self, snapshots: bool) -> Self {
        Self { snapshots, ..self }
    }
}
