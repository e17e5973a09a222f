//! The nemesis injects faults during the safety phase and heals them afterwards.
//!
//! Faults stay within what the product promises to survive. Any number of nodes may be down or cut
//! off at once, which may stop service but must lose nothing. Damage always leaves one intact copy
//! of everything: it hits one node per run, or several under the rules of `atlas`.

mod atlas;
mod doubts;
mod faults;
mod sequences;

use std::cell::Cell;
use std::path::PathBuf;
use std::rc::Rc;

use ballast_block::NodeId;
use ballast_block::geometry::BLOCK_SIZE_U64;
use ballast_raft_store::format::batch::may_be_header;

use crate::ballast::Ballast;
use crate::coverage::Mark;
use crate::env::disk::DiskFaults;
use crate::env::network::Link;
use crate::machine::Crash;
use crate::nemesis::atlas::Atlas;
pub use crate::nemesis::doubts::accept_losses;
use crate::nemesis::faults::DOWNS;
pub use crate::nemesis::faults::{Fault, Faults};
use crate::nemesis::sequences::Sequences;
use crate::oracle::stamp;
use crate::rng::Rng;
use crate::world::World;

/// The smallest block size that a host uses, in bytes.
const SECTOR: usize = 512;

/// Longest that a node stays down while faults happen, in milliseconds. Exceeds every restart delay
/// that [`Nemesis`] schedules itself.
const DOWN_MS_MAX: u64 = 31_000;

/// The bytes of a batch header that hold its fixed fields and a small record.
const HEADER_BYTES: u64 = 200;

/// How long a process runs with a failed shard before it is restarted, in milliseconds: long enough
/// for the shard's absence to matter.
const MAIMED_MS_MAX: u64 = 20_000;
/// The same delay once faults are healed.
const MAIMED_CALM_MS: u64 = 2_000;

/// Injects faults.
pub struct Nemesis {
    ballast: Ballast,
    world: World,
    nodes: Vec<NodeId>,
    /// Machines other than storage nodes.
    hosts: Vec<NodeId>,
    faults: Faults,
    rng: Rng,
    /// Picks the pool to hit; used only if nodes have several.
    pool_rng: Rng,
    /// The one node of the run whose disk may rot.
    rotten: NodeId,
    /// Whether that disk has been damaged.
    has_rotted: Cell<bool>,
    /// The node that is kept down, to return late.
    late: Rc<Cell<Option<NodeId>>>,
    /// Handles damage that is spread over several nodes.
    atlas: Rc<Atlas>,
    calm: Rc<Cell<bool>>,
    made: Cell<u64>,
    next_ms: Cell<u64>,
    /// Faults that were begun and have not ended.
    running: Rc<Cell<u32>>,
    /// Returns how many replies hosts have received so far.
    answered: Rc<dyn Fn() -> u64>,
    /// Whether one node stays down after everything else is healed.
    loses_one: bool,
}

impl Nemesis {
    /// For a run with these machines.
    pub fn new(
        ballast: Ballast,
        world: World,
        nodes: Vec<NodeId>,
        hosts: Vec<NodeId>,
        faults: Faults,
        answered: Rc<dyn Fn() -> u64>,
        loses_one: bool,
    ) -> Self {
        let rng = world.rng("nemesis", 0);
        let rotten = *rng.pick(&nodes);
        let calm: Rc<Cell<bool>> = Rc::default();
        if faults.are_spread() {
            nodes.iter().for_each(|node| world.disk(*node).keep_undo(atlas::FORGOTTEN_MAX));
        }
        Self {
            atlas: Atlas::new(ballast.clone(), world.clone(), &nodes, calm.clone()),
            ballast,
            pool_rng: world.rng("pools", 0),
            world,
            nodes,
            hosts,
            faults,
            rng,
            rotten,
            has_rotted: Cell::new(false),
            late: Rc::default(),
            calm,
            made: Cell::new(0),
            next_ms: Cell::new(0),
            running: Rc::default(),
            answered,
            loses_one,
        }
    }

    /// Makes faults until [`Nemesis::heal`] is called.
    pub async fn rage(&self) {
        while !self.calm.get() {
            let pause = match self.faults.every_ms {
                0 => 1_000,
                every => self.rng.between(1, 2 * every),
            };
            if self.faults.happen() {
                self.next_ms.set(self.world.now_ms() + pause);
            }
            self.world.sleep_ms(pause).await;
            if self.faults.every_ms > 0
                && !self.calm.get()
                && let Some(fault) = self.faults.pick(&self.rng)
            {
                self.make(fault);
            }
        }
    }

    /// When the next fault happens, in the world's milliseconds; 0 in a run without faults.
    pub fn next_ms(&self) -> u64 {
        self.next_ms.get()
    }

    /// Faults so far.
    pub fn made(&self) -> u64 {
        self.made.get()
    }

    fn make(&self, fault: Fault) {
        self.made.set(self.made.get() + 1);
        let fault = self.faults.within_budget(fault);
        let node = *self.rng.pick(&self.nodes);
        let machine = self.world.machine(node).expect("a node of the run");
        let duration = *self.rng.pick(&[1, 20, 300, 2_000, 10_000]);
        let duration = self.rng.between(1, 2 * duration);
        self.world.note(format!("fault {fault:?} {node} {duration} ms"));
        match fault {
            Fault::Kill => machine.crash(Crash::Kill),
            Fault::PowerLoss => machine.crash(Crash::PowerLoss),
            Fault::KillSoon => {
                let crash = *self.rng.pick(&[Crash::Kill, Crash::PowerLoss]);
                machine.crash_after_effects(self.rng.below(40), crash);
            }
            Fault::PowerLossOfAll => self.lose_power(|_| true),
            Fault::ReturnLate => self.return_late(node),
            Fault::Stop => {
                match self.faults.clocks_stop {
                    true => {
                        machine.pause();
                        // After a migration, hosts may reach the machine before the other nodes do.
                        self.cut_from_nodes(node, duration + self.rng.below(500));
                    }
                    false => machine.stop(),
                }
                self.world.after_ms(duration, move |_| machine.resume());
            }
            Fault::CutOneWay => self.cut(&self.one_way(node), duration),
            Fault::Isolate => {
                let others = self.nodes.iter().chain(&self.hosts).filter(|other| **other != node);
                let all = others.flat_map(|other| [(node, *other), (*other, node)]);
                self.cut(&all.collect::<Vec<_>>(), duration);
            }
            Fault::SlowLink => self.slow_link(node, duration),
            Fault::ResetConnections => {
                self.world.net().reset_between(&self.world, node, self.other(node));
            }
            Fault::StallDisk => {
                let until = self.world.now_ms() + duration;
                match self.one_pool() {
                    Some(pool) => machine.disk().stall_file_until(&pool, until),
                    None => machine.disk().stall_until(until),
                }
            }
            Fault::Rot | Fault::RotLastHeader => self.rot(fault, node),
            Fault::RotOnSeveral => self.begin(self.atlas.clone().rot_on_several()),
            Fault::ForgetWrites => self.begin(self.atlas.clone().forget_on_one()),
            Fault::ReplaceDisk => self.begin(self.atlas.clone().replace_disk()),
            Fault::PutBack => self.begin(self.atlas.clone().put_back(duration)),
            Fault::LoseVotes => self.begin(self.atlas.clone().lose_votes()),
            Fault::MoveLeaders => self.begin(self.sequences().move_leaders(node)),
            Fault::RestartInTurn => self.begin(self.sequences().restart_in_turn(duration)),
            Fault::CrashInInstall => self.begin(self.sequences().crash_in_install(node)),
            Fault::Checkpoint => self.ballast.checkpoint(&self.world, node, || {}),
            Fault::CheckpointAndCrash => self.crash_after_checkpoint(node),
            Fault::SlowDisk | Fault::SlowWrites | Fault::HangReads => {
                self.harm_disk(fault, node, duration)
            }
            Fault::FailWrites | Fault::ReadErrors => self.harm_disk(fault, node, duration),
            Fault::IsolateFromNodes => self.cut_from_nodes(node, duration),
            Fault::PowerLossAfterAnswer => self.lose_power_after_answer(),
        }
        if DOWNS.contains(&fault) {
            self.restart_later();
        }
    }

    fn return_late(&self, node: NodeId) {
        self.lose_power(|_| true);
        self.keep_down(node);
        self.restart_later();
    }

    /// Spawns a long-running fault.
    fn begin(&self, fault: impl Future<Output = ()> + 'static) {
        let running = self.running.clone();
        running.set(running.get() + 1);
        tokio::task::spawn_local(async move {
            fault.await;
            running.set(running.get() - 1);
        });
    }

    /// Whether all long-running faults have ended.
    pub fn is_idle(&self) -> bool {
        self.running.get() == 0
    }

    fn sequences(&self) -> Sequences {
        let (ballast, world) = (self.ballast.clone(), self.world.clone());
        Sequences { ballast, world, nodes: self.nodes.clone(), calm: self.calm.clone() }
    }

    /// Picks which of a node's pools a fault hits; `None`: all of them.
    fn one_pool(&self) -> Option<PathBuf> {
        let pools = self.ballast.pools();
        let one = pools.len() > 1 && self.pool_rng.chance(600_000);
        one.then(|| self.pool_rng.pick(&pools).clone())
    }

    /// Makes a disk slow, for all or for a few operations, or fail.
    fn harm_disk(&self, fault: Fault, node: NodeId, duration: u64) {
        let mut faults = DiskFaults { only: self.one_pool(), ..DiskFaults::default() };
        let mut node = node;
        let mut duration = duration;
        match fault {
            Fault::SlowDisk => {
                faults.latency_max_ms = self.rng.between(5, 200);
                faults.write_bytes_per_ms = *self.rng.pick(&[0, 1_500, 5_000]);
            }
            Fault::SlowWrites => {
                faults.tail_rate = self.rng.between(10_000, 300_000);
                faults.tail_ms = *self.rng.pick(&[30, 300, 3_000]);
            }
            Fault::HangReads => {
                faults.read_delay_ms = *self.rng.pick(&[8_000, 25_000]);
                duration = faults.read_delay_ms;
            }
            Fault::FailWrites => {
                faults.write_error_rate = *self.rng.pick(&[100_000, 1_000_000]);
                duration = duration.min(500);
            }
            // Read errors count as damage, so only the rotten node may have them.
            _ if !self.ballast.survives_rot() => return,
            _ => {
                node = self.rotten;
                self.has_rotted.set(true);
                faults.read_error_rate = *self.rng.pick(&[10_000, 300_000]);
            }
        }
        let disk = self.world.disk(node);
        disk.set_faults(faults);
        self.world.after_ms(duration, move |_| disk.set_faults(DiskFaults::default()));
    }

    /// Cuts a node's power as soon as its checkpoint is durable, usually while a few writes hang.
    /// The checkpoint must not cover those writes.
    fn crash_after_checkpoint(&self, node: NodeId) {
        let disk = self.world.disk(node);
        if self.rng.chance(700_000) {
            let (tail_rate, tail_ms) = (self.rng.between(50_000, 300_000), 3_000);
            let only = self.one_pool();
            disk.set_faults(DiskFaults { tail_rate, tail_ms, only, ..Default::default() });
        }
        let (ballast, calm) = (self.ballast.clone(), self.calm.clone());
        self.world.after_ms(self.rng.between(1, 300), move |world| {
            let machine = world.machine(node).expect("a node of the run");
            ballast.checkpoint(world, node, move || {
                disk.set_faults(DiskFaults::default());
                if !calm.get() {
                    machine.crash(Crash::PowerLoss);
                }
            });
        });
    }

    /// Slows all disks, then cuts power to all nodes just as a host gets a reply. This loses any
    /// write acknowledged before it was durable on a majority.
    fn lose_power_after_answer(&self) {
        let nodes: Vec<_> = self.nodes.iter().filter_map(|id| self.world.machine(*id)).collect();
        let faults = DiskFaults { latency_max_ms: self.rng.between(5, 100), ..Default::default() };
        nodes.iter().for_each(|node| node.disk().set_faults(faults.clone()));
        let (world, answered, calm) =
            (self.world.clone(), self.answered.clone(), self.calm.clone());
        let wanted = answered() + self.rng.between(1, 8);
        tokio::task::spawn_local(async move {
            let end = world.now_ms() + 3_000;
            let mut done = u64::MAX;
            while answered() < wanted && world.now_ms() < end && !calm.get() {
                done = world.coverage().count(Mark::WriteDone);
                world.sleep_ms(1).await;
            }
            let at_write = world.coverage().count(Mark::WriteDone) > done;
            world.coverage().mark_if(at_write && !calm.get(), Mark::PowerLossAtWrite);
            for node in nodes {
                node.disk().set_faults(DiskFaults::default());
                if !calm.get() {
                    node.crash(Crash::PowerLoss);
                }
            }
        });
    }

    /// Restarts exited processes throughout the run, as a supervisor does. Also restarts those that
    /// crashed too late for their scheduled restart.
    pub async fn supervise(&self) {
        let mut down = vec![0_u64; self.nodes.len()];
        let mut maimed = vec![Maimed::default(); self.nodes.len()];
        loop {
            self.world.sleep_ms(500).await;
            for ((node, down), maimed) in self.nodes.iter().zip(&mut down).zip(&mut maimed) {
                let Some(machine) = self.world.machine(*node) else { continue };
                let is_maimed = machine.is_running() && self.ballast.wants_restart(*node);
                if maimed.is_due(is_maimed, self.calm.get()) {
                    machine.crash(Crash::Kill);
                    start_if_down(&self.ballast, &self.world, *node);
                }
                *down = if machine.is_running() { 0 } else { *down + 500 };
                let forgotten = *down > DOWN_MS_MAX && !self.calm.get();
                if machine.has_exited() || forgotten {
                    start_if_down(&self.ballast, &self.world, *node);
                }
            }
        }
    }

    /// Picks links to cut: one from `node` to another machine, all from it to other nodes, or all
    /// from other nodes to it. The last two leave hosts connected.
    fn one_way(&self, node: NodeId) -> Vec<(NodeId, NodeId)> {
        let others = self.nodes.iter().copied().filter(|other| *other != node);
        match self.rng.below(3) {
            0 => others.map(|other| (node, other)).collect(),
            1 => others.map(|other| (other, node)).collect(),
            _ => vec![(node, self.other(node))],
        }
    }

    /// A random node or host other than `node`.
    fn other(&self, node: NodeId) -> NodeId {
        let others: Vec<NodeId> =
            self.nodes.iter().chain(&self.hosts).copied().filter(|other| *other != node).collect();
        *self.rng.pick(&others)
    }

    fn cut_from_nodes(&self, node: NodeId, duration: u64) {
        let others = self.nodes.iter().filter(|other| **other != node);
        let all = others.flat_map(|other| [(node, *other), (*other, node)]);
        self.cut(&all.collect::<Vec<_>>(), duration);
    }

    fn cut(&self, links: &[(NodeId, NodeId)], duration: u64) {
        for (from, to) in links.iter().copied() {
            let net = self.world.net();
            net.set_link(&self.world, from, to, Link { cut: true, ..net.link(from, to) });
            self.world.after_ms(duration, move |world| {
                let link = Link { cut: false, ..world.net().link(from, to) };
                world.net().set_link(world, from, to, link);
            });
        }
    }

    fn slow_link(&self, node: NodeId, duration: u64) {
        let other = self.other(node);
        let delay_max_ms = self.rng.between(2, 500);
        let bytes_per_ms = *self.rng.pick(&[0, 10, 1_000]);
        for (from, to) in [(node, other), (other, node)] {
            let link = Link { delay_max_ms, bytes_per_ms, ..self.world.net().link(from, to) };
            self.world.net().set_link(&self.world, from, to, link);
            self.world.after_ms(duration, move |world| {
                let cut = world.net().link(from, to).cut;
                world.net().set_link(world, from, to, Link { cut, ..Default::default() });
            });
        }
    }

    /// The node whose disk has rotted: with it, the run's budget of damaged nodes is spent.
    pub fn rotten(&self) -> Option<NodeId> {
        self.has_rotted.get().then_some(self.rotten)
    }

    /// The node that stays down after healing, if any. It is the one that may be damaged. If
    /// several were damaged none stays down, because they need each other.
    pub fn away(&self) -> Option<NodeId> {
        let may = self.loses_one && self.whole().is_none();
        may.then_some(self.rotten)
    }

    /// The only node certain to have an intact copy of everything, if damage was spread.
    pub fn whole(&self) -> Option<NodeId> {
        self.atlas.whole()
    }

    fn lose_power(&self, hits: impl Fn(NodeId) -> bool) {
        for node in self.nodes.iter().filter(|node| hits(**node)) {
            self.world.machine(*node).expect("a node").crash(Crash::PowerLoss);
        }
    }

    /// Keeps a node down for longer than any time-out of the others, unless one is kept already.
    fn keep_down(&self, node: NodeId) {
        let machine = self.world.machine(node).expect("a node");
        if self.late.get().is_some() || machine.is_gone() {
            return;
        }
        machine.set_gone(true);
        self.late.set(Some(node));
        let (late, ballast) = (self.late.clone(), self.ballast.clone());
        self.world.after_ms(self.rng.between(50_000, 120_000), move |world| {
            if late.take().is_some() {
                machine.set_gone(false);
                start_if_down(&ballast, world, node);
            }
        });
    }

    /// Lets the node that is late be started. Call it before healing.
    pub fn end_lateness(&self) {
        if let Some(machine) = self.late.take().and_then(|node| self.world.machine(node)) {
            machine.set_gone(false);
        }
    }

    /// `other` may return late.
    fn rot(&self, fault: Fault, other: NodeId) {
        if !self.ballast.survives_rot() {
            return;
        }
        let pools = self.ballast.pools();
        let Some(pool) = self.one_pool().or_else(|| pools.first().cloned()) else { return };
        let disk = self.world.disk(self.rotten);
        let hit = match fault == Fault::Rot && self.rng.chance(500_000) {
            true => disk.rot_any(&pool),
            false => {
                // A power loss, of this node or of all, damages the most recent write.
                let alone = self.rng.chance(500_000);
                self.lose_power(|node| !alone || node == self.rotten);
                if !alone && other != self.rotten && self.rng.chance(300_000) {
                    self.keep_down(other);
                }
                self.restart_later();
                let is_payload = |block: &[u8]| stamp::written_by(&block[..SECTOR]).is_some();
                match fault {
                    Fault::Rot => disk.rot_last(&pool, BLOCK_SIZE_U64, is_payload),
                    _ => disk.rot_last(&pool, HEADER_BYTES, may_be_header),
                }
            }
        };
        self.has_rotted.set(self.has_rotted.get() || hit.is_some());
        self.world.note(format!("{} rots at {hit:?}", self.rotten));
    }

    fn restart_later(&self) {
        restart_later(&self.ballast, &self.world, &self.nodes, &self.rng);
    }

    /// Ends all faults: links, disks, processes.
    pub fn heal(&self) {
        self.calm.set(true);
        self.world.note("repair everything");
        let machines = self.world.machines();
        for from in &machines {
            from.disk().set_faults(DiskFaults::default());
            from.disk().stall_until(0);
            from.cancel_doom();
            from.resume();
            for to in &machines {
                self.world.net().set_link(&self.world, from.id(), to.id(), Link::default());
            }
        }
        for node in &self.nodes {
            start_if_down(&self.ballast, &self.world, *node);
        }
    }
}

/// Tracks a process with a failed shard, which an operator eventually restarts.
#[derive(Clone, Default)]
struct Maimed {
    for_ms: u64,
    restarted_in_calm: bool,
}

impl Maimed {
    /// Whether to restart the process now. Called twice a second.
    fn is_due(&mut self, wants: bool, calm: bool) -> bool {
        self.for_ms = if wants { self.for_ms + 500 } else { 0 };
        let limit = if calm { MAIMED_CALM_MS } else { MAIMED_MS_MAX };
        // After healing, restart only once: a shard that fails again is rotten and always would.
        let due = self.for_ms > limit && !(calm && self.restarted_in_calm);
        if due {
            self.for_ms = 0;
            self.restarted_in_calm |= calm;
        }
        due
    }
}

/// Schedules a restart for each node, after a random delay, in case it is down by then.
fn restart_later(ballast: &Ballast, world: &World, nodes: &[NodeId], rng: &Rng) {
    for node in nodes.iter().copied() {
        let delay = *rng.pick(&[1, 50, 500, 3_000, 15_000]);
        let delay = rng.between(1, 2 * delay);
        let ballast = ballast.clone();
        world.after_ms(delay, move |world| start_if_down(&ballast, world, node));
    }
}

/// Starts the program on `node` unless it runs, or is gone for good.
pub fn start_if_down(ballast: &Ballast, world: &World, node: NodeId) {
    let machine = world.machine(node).expect("a node of the run");
    if !machine.is_running() && !machine.is_gone() {
        ballast.drop_handles(node);
        let ballast = ballast.clone();
        machine.start(move |env| async move { ballast.node(env).await });
    }
}
