//! Scripted scenarios: a whole Ballast cluster, and hosts driven by a script.
//!
//! Owns the cluster's life cycle and the oracle that checks what the hosts see. The script injects
//! its own faults through the world. Never part of a seed's random run.

mod history;
mod host;

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::panic::AssertUnwindSafe;
use std::rc::Rc;

use ballast_block::geometry::BLOCK_SIZE_U64;
use ballast_block::{NodeId, PoolId, ReplicaId, ShardId};
use ballast_control::Node;
use ballast_env::planted::PlantedBug;
use ballast_node::groups::{Cover, NodeReportV1};
use ballast_node::offline::recover::{Plan, RecoverError};
use ballast_volume::volume_group::VolumeGroup;
use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;
use openraft::async_runtime::WatchReceiver;

use crate::admin::is_pool_kept;
use crate::admin::member_of_successor;
use crate::ballast::{Ballast, Sizes, VolumeInfo, pool_of, volume_name};
use crate::env::disk::DiskFaults;
use crate::env::network::Link;
use crate::history::History;
use crate::machine::{Crash, Machine, MachineOptions};
use crate::nemesis::start_if_down;
use crate::oracle::{Oracle, Violation};
use crate::world::{World, run};

pub use crate::scene::host::ScriptHost;

/// First machine number of hosts.
const HOSTS: u32 = 1_000;

/// Default timeout in virtual milliseconds: covers failovers, detours and reconnections together.
const PATIENCE_MS: u64 = 60_000;

/// How long a replacement waits for the groups that its pool has led, in milliseconds.
const ELECTIONS_MS: u64 = 10_000;

/// Longer than any script, in milliseconds.
const FOR_EVER_MS: u64 = 1_000_000_000;

/// Blocks of one read when everything is read back.
const READ_BLOCKS: u32 = 64;

/// Runs `script` in a world of its own, with a planted bug or without. Panics when the script's
/// demands are not met, or a guarantee was broken.
pub fn play<F: Future<Output = ()>>(
    seed: u64,
    sizes: Sizes,
    planted: Option<PlantedBug>,
    script: impl FnOnce(Scene) -> F,
) {
    play_boxed(seed, sizes, planted, Box::new(|scene| script(scene).boxed_local()));
}

type Script<'a> = Box<dyn FnOnce(Scene) -> LocalBoxFuture<'a, ()> + 'a>;

/// Not generic, or the runtime would be compiled again for each of hundreds of scripts.
fn play_boxed(seed: u64, sizes: Sizes, planted: Option<PlantedBug>, script: Script<'_>) {
    if let Ok(filter) = std::env::var("BALLAST_SIM_LOG") {
        // An earlier script of the process may have done this.
        _ = tracing_subscriber::fmt().with_env_filter(filter).without_time().try_init();
    }
    run(seed, |world| async move {
        world.plant(planted);
        let scene = Scene::start(world, sizes).await;
        // A panic is raised again after the world has shut down cleanly.
        let _panic = AssertUnwindSafe(script(scene)).catch_unwind().await;
    });
}

/// Asserts that `script` fails with these sizes and an optional planted bug, and that its message
/// contains `expected`. Tests use this to prove that a script can fail, and for its reason.
#[track_caller]
pub fn fails<F: Future<Output = ()>>(
    sizes: Sizes,
    planted: impl Into<Option<PlantedBug>>,
    expected: &str,
    script: impl FnOnce(Scene) -> F + Send + 'static,
) {
    // Use a separate thread, because panics are recorded per thread.
    let planted = planted.into();
    let playing: Box<dyn FnOnce() + Send> = Box::new(move || play(0, sizes, planted, script));
    let Err(panic) = std::thread::spawn(playing).join() else {
        panic!("the script passes with {planted:?}")
    };
    let said = panic.downcast_ref::<String>().map_or("(no text)", String::as_str);
    assert!(said.contains(expected), "with {planted:?} it must fail by `{expected}`, not: {said}");
}

/// A running cluster with one script.
pub struct Scene {
    /// The world: time, faults.
    pub world: World,
    /// The product.
    pub ballast: Ballast,
    judge: Rc<Judge>,
    hosts: Cell<u32>,
    /// The current volume: the first one, unless the script selects another.
    volume: Cell<u64>,
    /// The hosts' block size in bytes.
    unit: Cell<u64>,
    history: OnceCell<Rc<History>>,
}

#[derive(Default)]
struct Judge {
    oracle: Rc<Oracle>,
    violation: RefCell<Option<Violation>>,
}

impl Judge {
    fn note(&self, outcome: Result<(), Violation>) {
        if let Err(violation) = outcome {
            self.violation.borrow_mut().get_or_insert(violation);
        }
    }
}

impl Scene {
    /// Starts a healthy cluster.
    pub async fn start(world: World, sizes: Sizes) -> Self {
        let ballast = Ballast::new(world.seed(), sizes);
        for node in (1..=sizes.nodes).map(NodeId) {
            world.add_machine(node, MachineOptions::default());
            start_if_down(&ballast, &world, node);
        }
        ballast.prepare(&world).await;
        let (hosts, volume) = (Cell::new(HOSTS), Cell::new(0));
        Self {
            world,
            ballast,
            judge: Rc::default(),
            hosts,
            volume,
            unit: Cell::new(BLOCK_SIZE_U64),
            history: OnceCell::new(),
        }
    }

    /// Makes hosts created from now on use sectors as blocks, including in the ranges passed to
    /// them.
    pub fn use_sectors(&self) {
        self.unit.set(512);
    }

    /// Selects a volume on that shard for new hosts and for queries about members and leaders.
    pub fn use_shard(&self, shard: ShardId) {
        let on_shard = |volume: &usize| self.ballast.shard_of(NodeId(1), *volume) == Some(shard);
        let found = (0..self.ballast.volumes().len()).find(on_shard);
        self.volume.set(found.expect("each shard has a volume") as u64);
    }

    /// Selects a volume by its index, as [`Scene::use_shard`] does by its shard.
    pub fn select(&self, volume: usize) {
        self.volume.set(volume as u64);
    }

    /// The index of the current volume.
    pub fn volume(&self) -> usize {
        self.volume.get() as usize
    }

    /// What shard 0 of each node reports, as far as it answers `through`.
    pub async fn reports(&self, through: NodeId) -> BTreeMap<NodeId, NodeReportV1> {
        let all = self.ask(through, async |node| node.admin().reports_on(Cover::All).await).await;
        let first = all.into_iter().filter(|(place, _)| place.shard == ShardId(0));
        first.map(|(place, report)| (place.node, report)).collect()
    }

    /// All nodes.
    pub fn nodes(&self) -> Vec<NodeId> {
        self.ballast.nodes().collect()
    }

    /// The node on machine `id`, which must be up.
    pub fn node(&self, id: NodeId) -> Node {
        self.ballast.running(id).expect("the node is up")
    }

    /// A shard on machine `id`, which must be up.
    pub fn shard(&self, id: NodeId, shard: ShardId) -> Node {
        self.ballast.shard(id, shard).expect("the shard is up")
    }

    /// Whether all shards of the node report ready.
    pub fn is_ready(&self, id: NodeId) -> bool {
        self.ballast.shards().all(|shard| self.serves(id, shard))
    }

    /// Whether a shard of the node reports ready.
    pub fn serves(&self, id: NodeId, shard: ShardId) -> bool {
        let ready = |node: Node| node.admin().is_ready();
        self.machine(id).is_running() && self.ballast.shard(id, shard).is_some_and(ready)
    }

    /// Whether a shard of the node reports that the cluster refuses its pool.
    pub fn is_refused(&self, id: NodeId, shard: ShardId) -> bool {
        let refused = |node: Node| node.admin().refused().is_some();
        self.machine(id).is_running() && self.ballast.shard(id, shard).is_some_and(refused)
    }

    pub fn machine(&self, id: NodeId) -> Machine {
        self.world.machine(id).expect("a machine of the scene")
    }

    /// The volume's member on that node, which must run.
    pub fn member(&self, id: NodeId) -> VolumeGroup {
        self.ballast.member(id, self.volume()).expect("the volume's member runs there")
    }

    /// The last entry in that member's log.
    pub fn last_index(&self, id: NodeId) -> u64 {
        let member = self.member(id);
        let metrics = member.group().raft().metrics();
        let last = metrics.borrow_watched().last_log_index;
        last.unwrap_or(0)
    }

    /// The node that leads the volume in the newest term, as far as the nodes that run know.
    pub fn leader(&self) -> Option<NodeId> {
        let leading = self.nodes().into_iter().filter_map(|id| {
            let running = self.machine(id).is_running();
            let member = self.ballast.member(id, self.volume()).filter(|_| running)?;
            Some((member.group().leading_term()?, id))
        });
        leading.max().map(|(_, id)| id)
    }

    /// The volume's replica on that node.
    pub fn replica(&self, id: NodeId) -> ReplicaId {
        self.member(id).group().replica().id()
    }

    /// The voters of the volume's group according to its leader; empty during a membership change.
    pub fn voters(&self) -> Vec<ReplicaId> {
        let Some(leader) = self.leader() else { return Vec::new() };
        let metrics = self.member(leader).group().raft().metrics();
        let metrics = metrics.borrow_watched();
        match metrics.membership_config.membership().get_joint_config().as_slice() {
            [voters] => voters.iter().copied().map(ReplicaId).collect(),
            _ => Vec::new(),
        }
    }

    /// Starts a new host that is not attached yet.
    pub fn host(&self) -> ScriptHost {
        let id = NodeId(self.hosts.replace(self.hosts.get() + 1) + 1);
        let machine = self.world.add_machine(id, MachineOptions::default());
        let env = Rc::new(RefCell::new(None));
        let given = env.clone();
        machine.start(move |env| {
            given.replace(Some(env));
            std::future::pending()
        });
        let env = env.take().expect("a process starts at once");
        ScriptHost::new(self, machine, env)
    }

    /// Waits until `done`, which must be within `limit_ms`.
    pub async fn until_within(&self, limit_ms: u64, what: &str, mut done: impl FnMut() -> bool) {
        let end = self.world.now_ms() + limit_ms;
        while !done() {
            assert!(self.world.now_ms() < end, "not within {limit_ms} ms: {what}");
            self.world.sleep_ms(1).await;
        }
    }

    /// Waits until `done`, with the default timeout.
    pub async fn until(&self, what: &str, done: impl FnMut() -> bool) {
        self.until_within(PATIENCE_MS, what, done).await;
    }

    /// Runs an administrator's call on a node and waits for its end.
    pub async fn ask<T: 'static, F: Future<Output = T> + 'static>(
        &self,
        id: NodeId,
        call: impl FnOnce(Node) -> F,
    ) -> T {
        self.run_there(id, call(self.node(id)).boxed_local()).await
    }

    async fn run_there<T: 'static>(&self, id: NodeId, call: LocalBoxFuture<'static, T>) -> T {
        let answer = Asked::new(&self.world);
        let state = answer.state.clone();
        self.machine(id).inject(async move {
            let told = call.await;
            state.replace(Some(told));
        });
        answer.within(PATIENCE_MS).await.expect("a call ends")
    }

    /// Replaces the pool of a shard, which must be down, with an empty disk. The node's next start
    /// formats it.
    pub async fn replace_pool(&self, id: NodeId, shard: ShardId, pool: PoolId) {
        self.abandon_pool(id, shard, pool, false).await;
    }

    /// As [`Scene::replace_pool`]. With `force`, even if a majority depends on the pool.
    pub async fn abandon_pool(&self, id: NodeId, shard: ShardId, pool: PoolId, force: bool) {
        let other = self.nodes().into_iter().find(|other| self.is_ready(*other));
        let other = other.expect("a node that serves");
        let end = self.world.now_ms() + ELECTIONS_MS;
        let replaced = loop {
            let seen = self.ballast.observation(&self.world, other).expect("it serves");
            let asked =
                async move |node: Node| node.control().replace_pool(&seen, pool, force).await;
            match self.ask(other, asked).await {
                Err(error) if is_pool_kept(&error) && self.world.now_ms() < end => {
                    self.world.sleep_ms(50).await;
                }
                replaced => break replaced,
            }
        };
        let member = member_of_successor(&replaced.expect("a lost pool is replaced"));
        self.world.disk(id).restore_file(&pool_of(shard), None);
        self.ballast.reformat(id, shard, member);
    }

    /// Runs offline recovery without the `lost` nodes on a node that is down, and leaves it down.
    pub async fn recover(&self, id: NodeId, lost: &[NodeId]) -> Result<Plan, RecoverError> {
        let answer = Asked::new(&self.world);
        let (state, ballast, lost) = (answer.state.clone(), self.ballast.clone(), lost.to_vec());
        self.machine(id).start(move |env| async move {
            let done = ballast.recover(&env, &lost).await;
            state.replace(Some(done));
            std::future::pending().await
        });
        let done = answer.within(PATIENCE_MS).await.expect("a recovery ends");
        self.machine(id).crash(Crash::Kill);
        done
    }

    /// Gives empty disks to a node that is down and was declared lost. Its next start formats them,
    /// the first with the member id from the recovery plan.
    pub fn give_new_disks(&self, id: NodeId, plan: &Plan) {
        let name = format!("n{}", id.0);
        let member = plan.replacements.iter().find(|(node, _)| *node == name).map(|it| it.1);
        for shard in self.ballast.shards() {
            self.world.disk(id).restore_file(&pool_of(shard), None);
            self.ballast.reformat(id, shard, member.filter(|_| shard == ShardId(0)));
        }
    }

    /// Moves the volume's leader to a node. The cluster must be healthy.
    pub async fn move_leader(&self, to: NodeId) {
        let shard = self.ballast.shard_of(to, self.volume()).expect("the node is up");
        let (node, name) = (self.shard(to, shard), volume_name(self.volume()));
        let moved = async move { node.control().move_leader(&name, to).await };
        self.run_there(to, moved.boxed_local()).await.expect("all is well");
        self.until("the leader moved", || self.leader() == Some(to)).await;
    }

    /// Cuts or heals these one-way links.
    pub fn set_cut(&self, links: &[(u32, u32)], cut: bool) {
        let net = self.world.net();
        for (from, to) in links.iter().map(|&(from, to)| (NodeId(from), NodeId(to))) {
            net.set_link(&self.world, from, to, Link { cut, ..net.link(from, to) });
        }
    }

    /// Cuts or heals both directions between a node and all other nodes. Hosts still reach it.
    pub fn set_isolated(&self, node: NodeId, cut: bool) {
        for other in self.nodes().into_iter().filter(|other| *other != node) {
            self.world.net().set_cut(&self.world, node, other, cut);
        }
    }

    /// Starts the node's process, unless it runs, with a disk that works.
    pub fn start_node(&self, id: NodeId) {
        self.heal_disk(id);
        start_if_down(&self.ballast, &self.world, id);
    }

    /// The disk works again.
    pub fn heal_disk(&self, id: NodeId) {
        self.world.disk(id).set_faults(DiskFaults::default());
        self.world.disk(id).stall_until(0);
    }

    /// Hangs the disk: new operations never complete, and a crash loses them.
    pub fn hang_disk(&self, id: NodeId) {
        let faults = DiskFaults { lose_in_flight: true, ..DiskFaults::default() };
        self.world.disk(id).set_faults(faults);
        self.world.disk(id).stall_until(self.world.now_ms() + FOR_EVER_MS);
    }

    /// Panics if a guarantee has been violated so far.
    pub fn check(&self) {
        if let Some(violation) = self.judge.violation.borrow().clone() {
            panic!("{violation}");
        }
        if let Err(violation) = self.judge.oracle.check_all() {
            panic!("{violation}");
        }
    }

    /// Heals links and disks, and starts the nodes that are down.
    pub fn heal(&self) {
        let machines = self.world.machines();
        for from in &machines {
            for to in &machines {
                let net = self.world.net();
                net.set_link(&self.world, from.id(), to.id(), Link::default());
            }
        }
        for id in self.nodes() {
            self.machine(id).resume();
            self.start_node(id);
        }
    }

    /// Ends a script: heals everything, checks that all replicas have the same content and
    /// snapshots, and reads back every written block.
    pub async fn end(self) {
        self.heal();
        self.level().await;
        self.audit().await;
        self.read_back(self.nodes()[0]).await;
        for id in self.nodes() {
            assert_eq!(self.ballast.over_limit(id, true), None, "{id}");
        }
    }

    /// Waits until all replicas reach the same log position, and checks that their contents match.
    pub async fn level(&self) {
        let end = self.world.now_ms() + PATIENCE_MS;
        loop {
            let mut replicas = Vec::new();
            for id in self.nodes() {
                let all = self.ballast.replicas(&self.world, id).await;
                replicas.extend(all.into_iter().filter(|it| it.digest.is_some()));
            }
            let is_caught_up = |(volume, wanted): (usize, &VolumeInfo)| {
                let replicas: Vec<_> = replicas.iter().filter(|it| it.volume == volume).collect();
                let applied: BTreeSet<u64> = replicas.iter().map(|it| it.applied).collect();
                let digests: BTreeSet<Option<u64>> = replicas.iter().map(|it| it.digest).collect();
                let level = replicas.len() == wanted.replicas as usize && applied.len() == 1;
                assert!(!level || digests.len() == 1, "at one log position differ: {replicas:?}");
                level
            };
            let (volumes, living) = (self.ballast.volumes(), self.living());
            if volumes.iter().enumerate().filter(|(it, _)| living.contains(it)).all(is_caught_up) {
                return;
            }
            assert!(
                self.world.now_ms() < end,
                "replicas do not come to one position: {replicas:?}"
            );
            self.world.sleep_ms(50).await;
        }
    }

    /// Waits until a node has installed a resync, which shows that the log alone did not catch it
    /// up. The counter rises shortly after the replica appears caught up.
    pub async fn until_installed(&self, id: NodeId) {
        self.until("it gets a difference", || self.node(id).admin().resyncs().installed > 0).await;
    }

    /// Reads all that was ever written, through a node.
    pub async fn read_back(&self, through: NodeId) {
        let chosen = self.volume.get();
        for volume in self.living().into_iter().map(|index| index as u64) {
            self.volume.set(volume);
            let reader = self.host();
            reader.attach_reader(through).await;
            for range in self.judge.oracle.written(volume, READ_BLOCKS) {
                let end = self.world.now_ms() + PATIENCE_MS;
                while reader.read(range).within(PATIENCE_MS).await.flatten().is_none() {
                    assert!(self.world.now_ms() < end, "can't be read: {range}");
                    reader.attach_reader(through).await;
                }
            }
        }
        self.volume.set(chosen);
        self.check();
    }
}

/// An operation that a script started, and its result once there is one.
pub struct Asked<T> {
    world: World,
    state: Rc<RefCell<Option<T>>>,
}

impl<T: 'static> Asked<T> {
    fn new(world: &World) -> Self {
        Self { world: world.clone(), state: Rc::default() }
    }

    /// Whether there is an answer.
    pub fn is_answered(&self) -> bool {
        self.state.borrow().is_some()
    }

    /// The answer, if it comes in time.
    pub async fn within(&self, limit_ms: u64) -> Option<T> {
        let end = self.world.now_ms() + limit_ms;
        loop {
            if let Some(answer) = self.state.take() {
                return Some(answer);
            }
            if self.world.now_ms() >= end {
                return None;
            }
            self.world.sleep_ms(1).await;
        }
    }
}
