//! The simulated cluster: the production node on every machine, and what the harness asks of it.

mod acts;
mod audit;
mod bounds;
mod certificates;
mod copies;
mod digest;
pub mod keys;
mod members;
mod mixing;
mod never_forgets;
mod nodes;
mod observe;
mod pages;
mod parts;
mod process;
mod replace;
mod replicas;
mod salvage;
mod standing;
mod told_true;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use ballast_api::v1 as api;
use ballast_block::geometry::BLOCK_SIZE_U64;
use ballast_block::key::DEFAULT_KEY;
use ballast_block::{ClusterId, Epoch, Level, NodeId, ReplicaId, ShardId, VolumeId};
use ballast_cluster::{LeaseMode, Volume};
use ballast_control::Node;
use ballast_env::network::Address;
use ballast_node::Reads;
use ballast_node::config::LeasePolicy;
use ballast_node::config::NodeConfig;
use ballast_node::offline::recover::{self, Plan, RecoverError};
use ballast_node::security::Security;
use ballast_nvme_tcp::names;
use ballast_volume::volume_group::VolumeGroup;
use futures_util::FutureExt;
use tokio::sync::oneshot;

use crate::admin::ByName;
use crate::admin::lease_request;
use crate::claim::Claim;
use crate::cluster::Failure;
use crate::env::SimEnv;
use crate::history::History;
use crate::host::islands::Layout;
use crate::host::workload::Lessor;
use crate::machine::ip_of;
use crate::oracle::Oracle;
use crate::rng::Rng;
use crate::world::World;

pub use self::acts::Act;
pub use self::certificates::renew_at_random;
pub use self::pages::{Page, PageKind, pages_of};
pub use self::parts::{Parts, parts_of};
pub use self::replicas::ReplicaContents;
pub use self::salvage::{Export, Exported, Exports, agree, shows_no_less};
pub use crate::sizes::Sizes;

/// Path of a node's first pool: shard 0's.
pub const POOL: &str = "/pool";
const NBD_PORT: u16 = 10809;
/// Where nodes listen for each other.
pub const PEER_PORT: u16 = 7700;

/// The product.
#[derive(Clone)]
pub struct Ballast(Rc<Inner>);

struct Inner {
    sizes: Sizes,
    cluster: ClusterId,
    machines: RefCell<nodes::Machines>,
    running: RefCell<BTreeMap<(NodeId, ShardId), Node>>,
    /// The shards 0 that run without their pool. They are not among `running`.
    stand_ins: RefCell<BTreeMap<NodeId, Node>>,
    /// Shards that have lost their pool while their process keeps running.
    ended: RefCell<BTreeSet<(NodeId, ShardId)>>,
    /// Pools that were refused at a start for a damaged checkpoint or two damaged superblocks.
    unusable: RefCell<BTreeSet<(NodeId, ShardId)>>,
    /// Pools that have applied a write which a crash tore: a read may meet it before it is
    /// repaired.
    torn: RefCell<BTreeSet<(NodeId, ShardId)>>,
    /// Pools that have been formatted.
    formatted: RefCell<BTreeSet<(NodeId, ShardId)>>,
    /// The nodes whose next pools have another size, in bytes.
    pool_bytes: RefCell<BTreeMap<NodeId, u64>>,
    /// The cluster group member id to use when a node's first pool is next formatted.
    replacements: RefCell<BTreeMap<NodeId, ReplicaId>>,
    /// Number of checkpoints requested; used to rotate through the shards.
    checkpoints: Cell<u32>,
    /// The longest election timeout, where it is not the product's.
    election_max: Cell<Option<Duration>>,
    level_max: Cell<Level>,
    security: certificates::Loaded,
    keys: keys::KeyFolders,
}

impl Ballast {
    /// A cluster that does not exist yet.
    pub fn new(seed: u64, sizes: Sizes) -> Self {
        let mut id = [0; 16];
        id[..8].copy_from_slice(&seed.to_le_bytes());
        Self(Rc::new(Inner {
            sizes,
            cluster: ClusterId::from_random(id),
            machines: RefCell::new(nodes::Machines::new(sizes)),
            running: RefCell::default(),
            stand_ins: RefCell::default(),
            ended: RefCell::default(),
            unusable: RefCell::default(),
            torn: RefCell::default(),
            formatted: RefCell::default(),
            pool_bytes: RefCell::default(),
            replacements: RefCell::default(),
            checkpoints: Cell::new(0),
            election_max: Cell::new(None),
            level_max: Cell::new(sizes.level_max),
            security: certificates::Loaded::default(),
            keys: keys::KeyFolders::default(),
        }))
    }

    /// Sets the longest election timeout of the nodes that start from now on.
    pub fn set_election_max(&self, longest: Duration) {
        self.0.election_max.set(Some(longest));
    }

    /// The cluster's id.
    pub fn cluster(&self) -> ClusterId {
        self.0.cluster
    }

    /// The rules for callers of the last process on a machine.
    pub fn security(&self, id: NodeId) -> Arc<Security> {
        self.0.security.of(id)
    }

    /// What the cluster and its volumes are like.
    pub fn sizes(&self) -> Sizes {
        self.0.sizes
    }

    /// The nodes' wrapping keys.
    pub fn keys(&self) -> &keys::KeyFolders {
        &self.0.keys
    }

    /// All storage nodes.
    pub fn nodes(&self) -> impl Iterator<Item = NodeId> + use<> {
        self.0.machines.borrow().present().into_iter()
    }

    /// All shards of a node, 0 first.
    pub fn shards(&self) -> impl Iterator<Item = ShardId> + use<> {
        (0..self.0.sizes.shards).map(ShardId)
    }

    fn config(&self, id: NodeId, shard: ShardId) -> NodeConfig {
        let mut config = self.0.machines.borrow().config(self.0.cluster, id, shard);
        config.security = self.security(id);
        config.keys = self.0.keys.of(id);
        config.voter_patience = self.0.sizes.voter_patience;
        (config.patience, config.move_rate) = (self.0.sizes.patience, self.0.sizes.move_rate);
        config.nbd_listen = vec![self.nbd_address(id)];
        config.nvme_listen = Some(Address::Tcp(SocketAddr::new(ip_of(id), names::PORT)));
        config.retention_bytes = self.0.sizes.retention_bytes;
        config.leases = LeasePolicy::Optional;
        config.no_space_patience = self.0.sizes.no_space_patience;
        config.level_max = self.0.level_max.get();
        config.raft.reads = self.0.sizes.reads;
        config.raft.election_max = self.0.election_max.get().unwrap_or(config.raft.election_max);
        config.scrub_period = self.0.sizes.scrub_period;
        config.sleep_after = self.0.sizes.sleep_after;
        // Only its knob turns it on: it hides from reads what a script has damaged.
        config.read_cache = 0;
        config
    }

    /// Shard 0 of the node on machine `id`, if it has finished starting.
    pub fn running(&self, id: NodeId) -> Option<Node> {
        self.shard(id, ShardId(0))
    }

    /// One shard of the node on machine `id`, if it has finished starting and has not exited.
    pub fn shard(&self, id: NodeId, shard: ShardId) -> Option<Node> {
        self.0.running.borrow().get(&(id, shard)).cloned()
    }

    /// All shards that run on machine `id` now.
    fn running_shards(&self, id: NodeId) -> Vec<Node> {
        self.shards().filter_map(|shard| self.shard(id, shard)).collect()
    }

    fn note_torn(&self, id: NodeId) {
        let torn =
            self.running_shards(id).into_iter().filter(|it| it.pool().stats().torn_applied > 0);
        self.0.torn.borrow_mut().extend(torn.map(|node| (id, node.shard())));
    }

    /// The shard that serves a volume on machine `id`, as that knows it.
    pub fn shard_of(&self, id: NodeId, volume: usize) -> Option<ShardId> {
        let node = self.running_shards(id).into_iter().next()?;
        let state = node.admin().cluster_state();
        Some(state.shard_for(id, &state.volume_by_name(&volume_name(volume))?.part))
    }

    /// The shard on machine `id` that runs the newest member of a volume, or else would serve it.
    pub fn shard_with(&self, id: NodeId, volume: VolumeId) -> ShardId {
        let of = |node: Node| {
            let state = node.admin().cluster_state();
            let volume = state.volume(volume)?;
            let member =
                node.volume_group(volume.part.group_id).map(|it| it.group().replica().id());
            Some((member, member.map_or(state.shard_for(id, &volume.part), |_| node.shard())))
        };
        self.running_shards(id).into_iter().filter_map(of).max().map_or(ShardId(0), |it| it.1)
    }

    /// The volume's group member on machine `id`, if its shard has started it.
    pub fn member(&self, id: NodeId, volume: usize) -> Option<VolumeGroup> {
        let member = |node: Node| {
            let state = node.admin().cluster_state();
            node.volume_group(state.volume_by_name(&volume_name(volume))?.part.group_id)
        };
        // While it moves within the node, the one that counts for more.
        let members = self.running_shards(id).into_iter().filter_map(member);
        members.max_by_key(|it| (it.group().leading_term(), it.group().replica().is_voter()))
    }

    /// Runs the equivalent of `ballastd recover` on a machine whose node is stopped: recovers the
    /// cluster without the `lost` nodes.
    pub async fn recover(&self, env: &SimEnv, lost: &[NodeId]) -> Result<Plan, RecoverError> {
        let id = env.node();
        let shards: Vec<_> = self.shards().map(|shard| (shard, self.config(id, shard))).collect();
        let lost: Vec<String> = lost.iter().map(|node| format!("n{}", node.0)).collect();
        let plan = recover::plan(&env.as_env(), &shards, &lost).await?;
        recover::execute(&env.as_env(), &shards, &plan).await?;
        Ok(plan)
    }
}

/// Path of a shard's pool.
pub fn pool_of(shard: ShardId) -> PathBuf {
    match shard.0 {
        0 => PathBuf::from(POOL),
        number => PathBuf::from(format!("{POOL}-{number}")),
    }
}

/// The name of the volume with this index. Claims are numbered after the other volumes.
pub fn volume_name(index: usize) -> String {
    format!("vol-{index}")
}

/// A volume as a host sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VolumeInfo {
    /// Its export name.
    pub name: String,
    /// Its size in blocks.
    pub blocks: u64,
    /// How many nodes hold it.
    pub replicas: u32,
}

impl Ballast {
    /// Once, after the first start of all nodes: makes the cluster and its volumes.
    pub async fn prepare(&self, world: &World) {
        world.note(format!("{:?}", self.0.sizes));
        world.keyring().forbid_plain_blocks(self.0.sizes.encrypted);
        let first = NodeId(1);
        let ready = |id| {
            let is_up = |node: Node| node.admin().is_ready();
            let is_ready = |shard| self.shard(id, shard).is_some_and(is_up);
            self.shards().all(is_ready)
        };
        while !self.nodes().all(ready) {
            world.sleep_ms(20).await;
        }
        let done = Rc::new(Cell::new(0));
        let (created, this) = (done.clone(), self.clone());
        world.machine(first).expect("a node").inject(async move {
            let sizes = this.0.sizes;
            for index in 0..sizes.volumes {
                let node = this.running(first).expect("it was ready");
                let bytes = sizes.volume_blocks * BLOCK_SIZE_U64;
                if sizes.encrypted {
                    node.control().adopt_key(DEFAULT_KEY).await.expect("all have it");
                }
                let made =
                    sizes.create_volume(&node, &volume_name(index), bytes, sizes.replicas).await;
                made.expect("a volume can be created while all is well");
                created.set(created.get() + 1);
            }
        });
        while done.get() < self.0.sizes.volumes {
            world.sleep_ms(20).await;
        }
        if self.0.sizes.mixes_shards {
            self.mix_shards(world).await;
        }
    }

    /// The volumes that hosts use, after [`Ballast::prepare`].
    pub fn volumes(&self) -> Vec<VolumeInfo> {
        let blocks = self.0.sizes.volume_blocks;
        (0..self.0.sizes.volumes)
            .map(|index| VolumeInfo {
                name: volume_name(index),
                blocks,
                replicas: self.0.sizes.replicas,
            })
            .collect()
    }

    /// Where a host on another machine reaches `node`.
    pub fn nbd_address(&self, node: NodeId) -> Address {
        Address::Tcp(SocketAddr::new(ip_of(node), NBD_PORT))
    }

    /// Largest request that is applied whole or not at all, in blocks.
    pub fn request_blocks_max(&self) -> u64 {
        64
    }

    /// The size with which pools are formatted, unless [`Ballast::format_with`] sets another.
    pub fn pool_bytes(&self) -> u64 {
        self.0.sizes.pool_bytes
    }

    /// The files that a node keeps everything in; each stands for a disk.
    pub fn pools(&self) -> Vec<PathBuf> {
        self.shards().map(pool_of).collect()
    }

    /// Whether the cluster must survive bit rot in its pools.
    pub fn survives_rot(&self) -> bool {
        // A single replica has no copy to repair from.
        self.0.sizes.replicas > 1
    }

    /// Whether [`Ballast::has_all`] can ever return true.
    pub fn tells_who_has_all(&self) -> bool {
        // Otherwise no node holds every volume.
        self.0.sizes.replicas == self.0.sizes.nodes && self.0.sizes.replicas > 1
    }

    /// Whether `node` is running and holds, intact and durable, every write that may have been
    /// acknowledged. With `and_more`, also everything that any running node has or is writing.
    pub fn has_all(&self, world: &World, id: NodeId, and_more: bool) -> bool {
        self.tells_who_has_all() && self.has_all_of(world, id, and_more)
    }

    /// Whether `node` reports that its `nth` pool takes part in the cluster.
    pub fn serves(&self, id: NodeId, nth: usize) -> bool {
        self.shard(id, ShardId(nth as u32)).is_some_and(|node| node.admin().is_ready())
    }

    /// Whether a pool of `node` has no space for a host's largest write.
    pub fn has_full_pool(&self, id: NodeId) -> bool {
        let least = self.request_blocks_max() * BLOCK_SIZE_U64;
        self.running_shards(id).iter().any(|node| node.pool().space().free < least)
    }

    /// Performs `act` on `node`, regardless of other faults.
    pub async fn act(&self, world: &World, id: NodeId, act: Act) {
        // Shard 0 last: the others need it.
        for shard in (0..self.0.sizes.shards).rev().map(ShardId) {
            let there = world.clone();
            self.call(world, id, shard, |node| acts::carry_out(there, node, act)).await;
        }
    }

    /// Watches the nodes for violations of the guarantees **never-forgets** and **told-true** that
    /// hosts cannot see, and returns the first.
    pub async fn watch(&self, world: &World) -> Failure {
        let mut never_forgets = never_forgets::Watcher::default();
        let mut told_true = told_true::ToldTrue::default();
        loop {
            if let Some(broken) = told_true.check(self, world) {
                return Failure::Untrue(broken);
            }
            match never_forgets.poll(self, world) {
                Ok(pause_ms) => world.sleep_ms(pause_ms).await,
                Err(broken) => return Failure::Forgets(broken),
            }
        }
    }

    /// Sets the `level_max` with which nodes start from now on.
    pub fn set_level_max(&self, level: Level) {
        self.0.level_max.set(level);
    }

    /// Whether part of the node's process has failed and needs a process restart.
    pub fn wants_restart(&self, id: NodeId) -> bool {
        self.0.ended.borrow().iter().any(|(node, _)| *node == id)
    }

    /// The source of leases for a volume (an index into [`Ballast::volumes`]).
    pub fn lessor(&self, world: &World, volume: usize) -> Lessor {
        let (this, world, rng) = (self.clone(), world.clone(), world.rng("lessor", volume as u64));
        Rc::new(move |host: &str| {
            let through = this.any_node(&rng);
            let ask = lease_request(host, LeaseMode::SingleNodeWriter, true);
            this.clone().lease(world.clone(), through, volume, ask).boxed_local()
        })
    }

    /// Whether volumes sleep after a short idle time.
    pub fn sleeps_soon(&self) -> bool {
        self.0.sizes.sleep_after < Duration::from_secs(1)
    }

    /// Whether replies stay correct when clocks freeze, given this many writers competing for a
    /// volume.
    pub fn needs_no_clock(&self, writers: u32) -> bool {
        let Sizes { reads, claims, .. } = self.0.sizes;
        reads == Reads::ReadIndex || reads == Reads::Auto && writers == 1 && claims == 0
    }

    /// The claims: additional volumes that are repeatedly created, formatted and deleted.
    pub fn claims(&self, world: &World) -> Vec<Rc<Claim>> {
        let first = self.0.sizes.volumes;
        let indices = first..first + self.0.sizes.claims;
        indices.map(|index| Claim::new(self.clone(), world, index)).collect()
    }

    /// The snapshots and clones of the volumes, if the run has any. Called once, after
    /// [`Ballast::prepare`].
    pub fn history(
        &self,
        world: &World,
        oracle: &Rc<Oracle>,
        layout: Layout,
    ) -> Option<Rc<History>> {
        self.0.sizes.snapshots.then(|| History::new(self, world, oracle.clone(), layout))
    }

    /// Makes `node` write a checkpoint now, and calls `done` when it is durable.
    pub fn checkpoint(&self, world: &World, id: NodeId, done: impl FnOnce() + 'static) {
        let asked = self.0.checkpoints.replace(self.0.checkpoints.get() + 1);
        let Some(node) = self.shard(id, ShardId(asked % self.0.sizes.shards)) else { return };
        let machine = world.machine(id).expect("a node");
        let world = world.clone();
        machine.inject(async move {
            let made = node.pool().checkpoint().await;
            world.note(format!("{id} checkpoint {made:?}"));
            if made.is_ok() {
                world.after_ms(0, |_| done());
            }
        });
    }

    /// Damage that `node` has found since its process started. Must be `None` unless a fault
    /// damaged a disk.
    pub fn damage(&self, id: NodeId) -> Option<String> {
        self.note_torn(id);
        let is_torn = |node: &Node| self.0.torn.borrow().contains(&(id, node.shard()));
        self.running_shards(id).iter().find_map(|node| bounds::damage_on(node, is_torn(node)))
    }

    /// Guarantee **bounded**: describes a limit that `node` exceeds. `calm` means that the cluster
    /// has been quiet long enough for temporary excesses to be gone.
    pub fn over_limit(&self, id: NodeId, calm: bool) -> Option<String> {
        self.running_shards(id)
            .iter()
            .find_map(|node| bounds::over_limit_on(node, self.0.sizes, calm))
    }

    /// Takes a volume's lease through one node, and returns its epoch once it is in force.
    pub async fn lease(
        self,
        world: World,
        through: NodeId,
        volume: usize,
        ask: api::AcquireLeaseRequest,
    ) -> Option<Epoch> {
        let shard = self.shard_of(through, volume)?;
        let name = volume_name(volume);
        let taken = self.call(&world, through, shard, move |node| async move {
            node.control().lease_named(&name, ask).await
        });
        taken.await?.ok().map(|(_, lease)| lease.epoch)
    }

    /// Runs an admin call on a shard of a node. Returns `None` if the shard is down or dies
    /// meanwhile. The call keeps running on the node if the caller stops waiting.
    pub async fn call<T: 'static, F: Future<Output = T> + 'static>(
        &self,
        world: &World,
        through: NodeId,
        shard: ShardId,
        call: impl FnOnce(Node) -> F,
    ) -> Option<T> {
        let machine = world.machine(through).filter(|machine| machine.is_running())?;
        let called = call(self.shard(through, shard)?);
        let (answer, answered) = oneshot::channel();
        machine.inject(async move {
            let _ = answer.send(called.await);
        });
        // A node that dies meanwhile drops the sender.
        answered.await.ok()
    }

    /// A volume as the node that runs on machine `id` knows it.
    pub fn known_to(&self, id: NodeId, volume: VolumeId) -> Option<Volume> {
        let node = self.running_shards(id).into_iter().next()?;
        node.admin().cluster_state().volume(volume).cloned()
    }

    /// A random node.
    pub fn any_node(&self, rng: &Rng) -> NodeId {
        NodeId(rng.between(1, u64::from(self.0.sizes.nodes)) as u32)
    }
}
