//! The administrator of a random run: makes, reads and deletes snapshots and clones while faults
//! happen, two things at a time, gives each clone a host, and flattens some. In some runs
//! it also rotates keys, and takes them away from a node for a while.
//!
//! Never deletes the run's own volumes. Clones are the sources that go before their snapshots.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use ballast_block::NodeId;

use super::{History, READER, Source, Taken};
use crate::ballast::keys::KEY_VERSIONS_MAX;
use crate::ballast::volume_name;
use crate::host::workload::{Host, Mix};
use crate::machine::MachineOptions;
use crate::oracle::Violation;
use crate::plan::{HistoryPlan, Plan};
use crate::rng::Rng;

/// Requests that are under way together.
const WORKERS: u32 = 2;

/// Ranges in a sample of a snapshot.
const SAMPLE: usize = 16;

/// A request that is aimed at a fault begins at most this many milliseconds before it.
const RUN_UP_MS: u64 = 60;

/// Longest time without keys, in milliseconds: enough for a restart and a change of leader.
const KEYS_AWAY_MS_MAX: u64 = 4_000;

/// Drives a [`History`] at random.
pub struct Administrator {
    history: Rc<History>,
    plan: HistoryPlan,
    /// Mean pause between two requests of a worker, in milliseconds.
    pause_ms: u64,
    /// What the hosts of clones do.
    mix: Mix,
    rng: Rng,
    /// Present if this run rotates keys.
    keys: Option<Rng>,
    /// The newest version of the wrapping key.
    key_version: Cell<u32>,
    hosts: RefCell<Vec<(NodeId, Rc<Host>)>>,
    requests: Cell<u64>,
    working: Cell<u32>,
    stopping: Cell<bool>,
}

impl Administrator {
    /// Starts to work. `next_fault` tells when the next fault happens, in the world's milliseconds.
    pub fn start(history: Rc<History>, plan: &Plan, next_fault: Rc<dyn Fn() -> u64>) -> Rc<Self> {
        let mut mix = plan.mix.clone();
        (mix.leased, mix.leave_after, mix.conns, mix.depth) = (false, 0, 0, mix.depth.min(2));
        mix.zero_rate = mix.zero_rate.max(100_000);
        let administrator = Rc::new(Self {
            plan: plan.history,
            pause_ms: plan.faults.every_ms.clamp(100, 1_500),
            mix,
            rng: history.world.rng("administrator", 0),
            keys: Some(history.world.rng("keys", 0)).filter(|rng| rng.chance(500_000)),
            key_version: Cell::new(1),
            history,
            hosts: RefCell::default(),
            requests: Cell::new(0),
            working: Cell::new(WORKERS),
            stopping: Cell::new(false),
        });
        for _ in 0..WORKERS {
            tokio::task::spawn_local(administrator.clone().work(next_fault.clone()));
        }
        administrator
    }

    /// What it has made.
    pub fn history(&self) -> &Rc<History> {
        &self.history
    }

    /// No new requests from now on, also of the clones' hosts.
    pub fn stop(&self) {
        self.stopping.set(true);
        self.hosts.borrow().iter().for_each(|(_, host)| host.stop());
    }

    /// Whether all requests are answered, after [`Administrator::stop`].
    pub fn has_finished(&self) -> bool {
        let runs = |id| self.history.world.machine(id).is_some_and(|host| host.is_running());
        self.working.get() == 0 && !self.hosts.borrow().iter().any(|(id, _)| runs(*id))
    }

    /// The hosts of the clones that exist, with their machines.
    pub fn hosts(&self) -> Vec<(NodeId, Rc<Host>)> {
        let volumes = self.history.volumes();
        let exists = |host: &Host| volumes.iter().any(|it| it.index as u64 == host.volume());
        self.hosts.borrow().iter().filter(|(_, host)| exists(host)).cloned().collect()
    }

    /// The first guarantee that a snapshot or a clone was seen to break.
    pub fn violation(&self) -> Option<Violation> {
        let of_hosts = || self.hosts.borrow().iter().find_map(|(_, host)| host.violation());
        self.history.violation().or_else(of_hosts)
    }

    /// Reads every snapshot: all of it the first time, a sample later.
    pub async fn read_back(&self) {
        for taken in self.history.snapshots() {
            match taken.is_known.get() {
                true => self.history.read_some(&taken, SAMPLE, None).await,
                false => self.history.read_whole(&taken, None).await,
            }
        }
    }

    async fn work(self: Rc<Self>, next_fault: Rc<dyn Fn() -> u64>) {
        let world = &self.history.world;
        while self.requests.replace(self.requests.get() + 1) < self.plan.requests {
            let mut at = world.now_ms() + self.rng.below(2 * self.pause_ms);
            if self.rng.chance(300_000) && next_fault() > world.now_ms() + RUN_UP_MS {
                at = next_fault() - self.rng.below(RUN_UP_MS);
            }
            while world.now_ms() < at && !self.stopping.get() {
                world.sleep_ms((at - world.now_ms()).min(500)).await;
            }
            if self.stopping.get() {
                break;
            }
            match self.rng.below(10) {
                0..4 => self.take_snapshot().await,
                4..6 => self.read_snapshot().await,
                6 => self.delete_snapshot().await,
                7..9 if self.plan.clones > 0 => self.make_clone().await,
                7..9 => self.take_snapshot().await,
                _ => self.delete_clone().await,
            }
            if let Some(rng) = self.keys.as_ref().filter(|rng| rng.chance(400_000)) {
                self.change_keys(rng).await;
            }
        }
        self.working.set(self.working.get() - 1);
    }

    /// A refusal is no failure: a pool may be too full, or a key away.
    async fn change_keys(&self, rng: &Rng) {
        let History { ballast, world, .. } = &*self.history;
        let give_all = |id| ballast.keys().give(id, 1..=self.key_version.get());
        match rng.below(4) {
            0 => {
                self.key_version.set(KEY_VERSIONS_MAX.min(self.key_version.get() + 1));
                ballast.nodes().for_each(give_all);
                let _ = self.history.rewrap().await;
            }
            1 => {
                let id = ballast.any_node(rng);
                world.note(format!("{id} loses its keys"));
                ballast.keys().give(id, []);
                world.sleep_ms(rng.below(KEYS_AWAY_MS_MAX)).await;
                give_all(id);
            }
            _ => {
                let volumes = self.history.volumes();
                let volume: &Rc<Source> = rng.pick(&volumes);
                let _ = self.history.rekey(volume).await;
            }
        }
    }

    fn any<T: Clone>(&self, all: &[T]) -> Option<T> {
        (!all.is_empty()).then(|| self.rng.pick(all).clone())
    }

    fn clones(&self) -> Vec<Rc<Source>> {
        self.history.volumes().into_iter().filter(|it| it.is_clone()).collect()
    }

    /// A refusal is no failure: a pool may be too full or the source deleted.
    async fn take_snapshot(&self) {
        if self.history.snapshots().len() >= self.plan.snapshots {
            self.delete_snapshot().await;
        }
        let source = self.any(&self.history.volumes()).expect("the run's own volumes stay");
        let _ = self.history.snapshot(&source).await;
    }

    async fn read_snapshot(&self) {
        let Some(taken) = self.any(&self.history.snapshots()) else { return };
        let lease = match self.rng.chance(300_000) {
            true => self.history.lease(&taken).await.ok(),
            false => None,
        };
        self.history.read_some(&taken, SAMPLE, lease).await;
    }

    async fn delete_snapshot(&self) {
        let Some(taken) = self.any(&self.history.snapshots()) else { return };
        // Otherwise most snapshots would go unseen.
        if self.rng.chance(700_000) {
            self.history.read_some(&taken, SAMPLE, None).await;
        }
        self.history.delete_snapshot(&taken).await;
    }

    async fn make_clone(&self) {
        let more = *self.rng.pick(&[0, 0, 1 << 20]);
        let taken: Option<Rc<Taken>> = self.any(&self.history.snapshots());
        let made = match taken.filter(|_| self.rng.chance(700_000)) {
            Some(taken) => self.history.clone_snapshot(&taken, more).await,
            None => {
                let source = self.any(&self.history.volumes()).expect("the run's own volumes stay");
                self.history.clone_volume(&source, more).await
            }
        };
        let Ok(clone) = made else { return };
        self.add_host(&clone);
        if self.rng.chance(400_000) {
            // A refusal is no failure: a pool may be too full, or a clone deleted.
            let _ = self.history.flatten(&self.any(&self.clones()).unwrap_or(clone)).await;
        }
        if self.clones().len() > self.plan.clones {
            self.delete_clone().await;
        }
    }

    fn add_host(&self, clone: &Source) {
        let History { ballast, world, oracle, .. } = &*self.history;
        let id = NodeId(READER.0 + clone.index as u32);
        let targets = ballast.nodes().map(|id| ballast.nbd_address(id));
        let (rng, name) = (world.rng("host", u64::from(id.0)), volume_name(clone.index));
        let export = (clone.index as u64, name.as_str());
        let host =
            Host::new(oracle.clone(), rng, export, targets.collect(), self.mix.clone(), None);
        host.idle_until(u64::MAX);
        if self.stopping.get() {
            host.stop();
        }
        self.hosts.borrow_mut().push((id, host.clone()));
        world.add_machine(id, MachineOptions::default()).start(move |env| host.run(env));
    }

    /// Its host goes on until the answer: it may get errors, but nothing wrong.
    async fn delete_clone(&self) {
        let Some(clone) = self.any(&self.clones()) else { return };
        self.history.delete_volume(&clone).await;
        let hosts = self.hosts.borrow();
        let its = hosts.iter().filter(|(_, host)| host.volume() == clone.index as u64);
        its.for_each(|(_, host)| host.stop());
    }
}
