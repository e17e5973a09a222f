//! A claim is a volume name that is reused: an administrator repeatedly deletes and recreates the
//! volume while hosts make file systems on it as the CSI driver does.
//!
//! Owns the life cycle of those volumes and the behaviour of their hosts. Checks nothing itself:
//! each volume (an *instance*) has its own oracle and stamps, so data from one cannot pass for
//! another's. The hosts behave correctly, except that they keep writing after losing their lease
//! and do not wait for every reply.

mod ask;
mod session;
mod stager;

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use ballast_block::geometry::BLOCK_SIZE_U64;
use ballast_block::{NodeId, VolumeId};
use ballast_env::clock::Clock;

use crate::ballast::{Ballast, volume_name};
use crate::claim::stager::Stager;
use crate::env::SimEnv;
use crate::machine::MachineOptions;
use crate::oracle::{Oracle, Violation};
use crate::rng::Rng;
use crate::world::World;

/// Blocks that hosts use: few enough that a stray write is soon read.
pub const USED_BLOCKS: u64 = 24;
/// Size of the first instance in blocks. Each is one block larger than the last, so a host that
/// connects by name alone can tell which one it got.
const BLOCKS: u64 = 1 << 10;
/// Hosts of a claim.
const HOSTS: u32 = 3;
/// Shortest and longest lifetime of an instance, in milliseconds.
const LIFETIME_MS: (u64, u64) = (700, 4_000);
/// How long the administrator waits for a reply before trying another node.
const PATIENCE_MS: u64 = 12_000;
/// How long the administrator keeps trying to create a volume once the run is ending. A permanently
/// damaged node may prevent it.
const LAST_INSTANCE_MS: u64 = 20_000;

/// A volume name, and the successive volumes that have it.
pub struct Claim {
    ballast: Ballast,
    world: World,
    rng: Rng,
    /// Its volume index; claims are numbered after the system's volumes.
    index: usize,
    instances: RefCell<Vec<Rc<Instance>>>,
    /// Whether hosts may begin to use the latest instance.
    open: Cell<bool>,
    stopped_at: Cell<Option<u64>>,
    violation: RefCell<Option<Violation>>,
}

/// A volume from its creation to its deletion.
pub struct Instance {
    /// Its volume number in the oracle, unique among instances.
    pub number: u64,
    /// Its history.
    pub oracle: Rc<Oracle>,
    id: VolumeId,
    bytes: u64,
}

impl Claim {
    /// Creates the claim with that volume index.
    pub fn new(ballast: Ballast, world: &World, index: usize) -> Rc<Self> {
        Rc::new(Self {
            ballast,
            world: world.clone(),
            rng: world.rng("claim", index as u64),
            index,
            instances: RefCell::default(),
            open: Cell::new(false),
            stopped_at: Cell::new(None),
            violation: RefCell::default(),
        })
    }

    /// Starts the hosts and the administrator on machines numbered from `first`. Returns the
    /// machines, the administrator's last.
    pub fn start(self: &Rc<Self>, first: u32) -> Vec<NodeId> {
        let ids: Vec<NodeId> = (first..=first + HOSTS).map(NodeId).collect();
        for id in &ids[..HOSTS as usize] {
            let stager = Stager::new(self.clone(), *id);
            let machine = self.world.add_machine(*id, MachineOptions::default());
            machine.start(|env| stager.run(env));
        }
        let claim = self.clone();
        let machine = self.world.add_machine(ids[HOSTS as usize], MachineOptions::default());
        machine.start(|env| claim.administer(env));
        ids
    }

    /// Stops new activity. The latest volume is kept.
    pub fn stop(&self) {
        self.stopped_at.set(Some(self.world.now_ms()));
    }

    /// Its volume index; claims are numbered after the system's volumes.
    pub fn index(&self) -> usize {
        self.index
    }

    pub fn name(&self) -> String {
        volume_name(self.index)
    }

    /// The latest instance, unless its deletion has begun.
    pub fn last(&self) -> Option<Rc<Instance>> {
        self.instances.borrow().last().filter(|_| self.open.get()).cloned()
    }

    /// The first guarantee that its hosts saw broken.
    pub fn violation(&self) -> Option<Violation> {
        self.violation.borrow().clone()
    }

    /// Judges all instances once more.
    ///
    /// # Errors
    /// The first guarantee found broken.
    pub fn check_all(&self) -> Result<(), Violation> {
        self.instances.borrow().iter().try_for_each(|instance| instance.oracle.check_all())
    }

    fn is_stopping(&self) -> bool {
        self.stopped_at.get().is_some()
    }

    /// Whether hosts may begin to use that instance.
    fn is_open(&self, instance: &Rc<Instance>) -> bool {
        self.last().is_some_and(|last| Rc::ptr_eq(&last, instance))
    }

    fn judge(&self, outcome: Result<(), Violation>) {
        if let Err(violation) = outcome {
            self.world.note(format!("VIOLATION {violation}"));
            self.violation.borrow_mut().get_or_insert(violation);
        }
    }

    async fn administer(self: Rc<Self>, env: SimEnv) {
        while self.begin_instance(&env).await {
            let end = self.world.now_ms() + self.rng.between(LIFETIME_MS.0, LIFETIME_MS.1);
            while self.world.now_ms() < end && !self.is_stopping() {
                env.sleep(Duration::from_millis(100)).await;
            }
            if self.is_stopping() {
                return;
            }
            self.end_instance(&env).await;
        }
    }

    /// Creates the next volume. Returns false if that takes too long at the end of a run.
    async fn begin_instance(&self, env: &SimEnv) -> bool {
        let nth = self.instances.borrow().len() as u64;
        let bytes = (BLOCKS + nth) * BLOCK_SIZE_U64;
        loop {
            if let Some(id) = self.create(env, bytes).await {
                let number = 1_000 * (self.index as u64 + 1) + nth;
                self.world.note(format!("{} lives as {number}, {id}", self.name()));
                let instance = Instance { number, oracle: Rc::default(), id, bytes };
                self.instances.borrow_mut().push(Rc::new(instance));
                self.open.set(true);
                return true;
            }
            let now = self.world.now_ms();
            if self.stopped_at.get().is_some_and(|at| now > at + LAST_INSTANCE_MS) {
                return false;
            }
            env.sleep(Duration::from_millis(self.rng.between(50, 500))).await;
        }
    }

    async fn end_instance(&self, env: &SimEnv) {
        self.open.set(false);
        let instance = self.instances.borrow().last().cloned().expect("it has begun");
        while !self.delete(env, instance.id).await {
            env.sleep(Duration::from_millis(self.rng.between(50, 500))).await;
        }
        self.world.note(format!("{} is gone", instance.number));
    }
}
