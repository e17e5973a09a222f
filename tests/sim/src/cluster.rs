//! One run: a cluster, hosts that use it, faults, and the checks. Its phases:
//!
//! - *start*: the cluster forms.
//! - *safety*: hosts work while the nemesis injects faults.
//! - *liveness*: all faults are healed, though in some runs one node stays down. Every host must
//!   get replies again within a bounded time, and finish.
//! - *read back*: every block that was ever written is read.
//! - *power loss*: all nodes lose power, a random majority returns, and every block is read again.
//! - *compare*: replicas at the same log position must have the same content, and the same
//!   snapshots.
//! - *ending*, if no disk was damaged: the cluster must refuse copies of a node, or outlast an
//!   [`Ending`].

mod endings;
mod mover;
mod report;
mod small_pool;
mod turnover;

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use ballast_block::NodeId;
use ballast_block::geometry::BLOCK_SIZE_U64;

pub use self::endings::Ending;
use self::mover::Mover;
pub use self::report::{Failure, Report};
use crate::ballast::{Ballast, ReplicaContents};
use crate::claim::{Claim, USED_BLOCKS};
use crate::coverage::Mark;
use crate::history::{self, Administrator};
use crate::host::workload::Host;
use crate::machine::{Crash, MachineOptions};
use crate::nemesis::{Nemesis, accept_losses, start_if_down};
use crate::oracle::Oracle;
use crate::panics;
use crate::plan::{FULL_POOL_PATIENCE_MS, Plan};
use crate::world::{World, run};

/// First machine number of hosts.
const HOSTS: u32 = 1_000;

/// First machine number of hosts of claims.
const CLAIMANTS: u32 = 2_000;

/// How long the comparison waits for a rotten replica before skipping it, in virtual milliseconds.
const ROTTEN_MS: u64 = 15_000;

/// In the second half of a run, hosts idle until this many milliseconds before each fault.
const RUN_UP_MS: u64 = 40;

/// A run that has not reached its marks after this many times its steps is abandoned.
const REACH_STEPS_FACTOR: u64 = 8;

/// After this many milliseconds of the liveness phase, hosts that have had their answers stop. A
/// writer without a lease may otherwise hold the volume whenever the other one asks for it.
const YIELD_MS: u64 = 30_000;

/// How long the first start may take, in milliseconds of virtual time.
const START_MS: u64 = 60_000;

/// Runs the plan of `seed`. Its faults go on until all of `reach` were reached.
pub fn simulate(ballast: Ballast, seed: u64, plan: Plan, reach: &[Mark], verbose: bool) -> Report {
    run(seed, |world| async move {
        world.trace().set_verbose(verbose);
        world.plant(plan.planted);
        world.set_knobs(plan.knobs.clone());
        world.note(format!("{plan:?}"));
        let cluster = Cluster::new(ballast, world.clone(), plan);
        let failure = tokio::select! {
            biased;
            ended = cluster.phases(reach) => ended.err(),
            broken = cluster.ballast.watch(&world) => Some(broken),
        };
        if let Some(failure) = &failure {
            world.note(format!("FAILURE {failure}"));
        }
        Report {
            seed,
            hash: world.trace().hash(),
            events: world.trace().events(),
            virtual_ms: world.now_ms(),
            answered: cluster.answered(),
            starts: cluster
                .nodes
                .iter()
                .filter_map(|id| world.machine(*id))
                .map(|m| m.starts())
                .sum(),
            made: cluster.administrator.get().map_or((0, 0), |it| it.history().made()),
            tail: world.trace().tail(60),
            failure,
        }
    })
}

struct Cluster {
    ballast: Ballast,
    world: World,
    plan: Plan,
    nodes: Vec<NodeId>,
    oracle: Rc<Oracle>,
    hosts: RefCell<Vec<(NodeId, Rc<Host>)>>,
    claims: Vec<Rc<Claim>>,
    /// Machines of the claims' hosts.
    claimants: RefCell<Vec<NodeId>>,
    /// Makes snapshots and clones, in runs that have them.
    administrator: OnceCell<Rc<Administrator>>,
    /// No fault has damaged a disk so far, so any damage is a bug.
    unharmed: Cell<bool>,
}

impl Cluster {
    fn new(ballast: Ballast, world: World, plan: Plan) -> Self {
        let rng = world.rng("machines", 0);
        let nodes: Vec<NodeId> = (1..=plan.nodes).map(NodeId).collect();
        for id in &nodes {
            let ppm = rng.between(0, 2 * plan.drift_ppm) as i64 - plan.drift_ppm as i64;
            let options = MachineOptions {
                drift_ppm: i32::try_from(ppm).expect("a small drift"),
                clock_start_nanos: rng.below(1 << 50),
                wall_start_ms: rng.below(1 << 42),
            };
            world.add_machine(*id, options);
        }
        let (oracle, hosts, unharmed) = (Rc::default(), Default::default(), true.into());
        let (claims, claimants) = (ballast.claims(&world), RefCell::default());
        let administrator = OnceCell::new();
        Self {
            ballast,
            world,
            plan,
            nodes,
            oracle,
            hosts,
            claims,
            claimants,
            administrator,
            unharmed,
        }
    }

    async fn phases(&self, reach: &[Mark]) -> Result<(), Failure> {
        self.start_all();
        let prepared = self.ballast.prepare(&self.world);
        self.within(START_MS, "the cluster forms", prepared).await?;
        tokio::task::spawn_local(crate::ballast::renew_at_random(
            self.ballast.clone(),
            self.world.clone(),
        ));
        self.add_hosts();
        let history = self.ballast.history(&self.world, &self.oracle, self.plan.mix.layout());
        let nemesis = Rc::new(self.nemesis(history.is_some()));
        if let Some(history) = history {
            let aimed_at = nemesis.clone();
            let next_fault = Rc::new(move || aimed_at.next_ms());
            self.administrator
                .get_or_init(|| Administrator::start(history, &self.plan, next_fault));
        }
        let raging = nemesis.clone();
        tokio::task::spawn_local(async move { raging.rage().await });
        let supervising = nemesis.clone();
        tokio::task::spawn_local(async move { supervising.supervise().await });
        self.world.net().set_flips(&self.world, &self.nodes, self.plan.flip_rate);
        let expects_rot = self.plan.faults.include_rot() && self.ballast.survives_rot();
        let mover = self.plan.moves.then(|| Mover::start(&self.ballast, &self.world, expects_rot));
        self.safety(&nemesis, reach).await?;
        let away = if self.claims.is_empty() { nemesis.away() } else { None };
        nemesis.end_lateness();
        self.set_gone(away, true);
        nemesis.heal();
        self.world.net().set_flips(&self.world, &[], 0);
        let (rotten, whole) = (nemesis.rotten(), nemesis.whole());
        self.unharmed.set(rotten.is_none() && whole.is_none());
        let accepting = accept_losses(self.ballast.clone(), self.world.clone(), rotten);
        let accepting = tokio::task::spawn_local(accepting);
        self.until("the last change is asked for", || mover.as_ref().is_none_or(|it| it.stop()))
            .await?;
        self.liveness().await?;
        self.until("what the nemesis has begun ends", || nemesis.is_idle()).await?;
        if let Some(mover) = mover {
            self.restore_replicas(&mover, rotten).await?;
        }
        self.add_claim_readers();
        self.hosts
            .borrow_mut()
            .extend(self.administrator.get().into_iter().flat_map(|it| it.hosts()));
        self.read_back("read back").await?;
        self.set_gone(away, false);
        if whole.is_some() {
            // Wait for repairs before the power loss: each replica may be missing different data.
            self.start_all();
            self.compare(rotten).await?;
            self.until("every node has all again", || {
                self.nodes.iter().all(|node| self.ballast.has_all(&self.world, *node, false))
            })
            .await?;
        }
        self.power_loss(rotten, whole).await?;
        self.compare(rotten).await?;
        if let Some(id) = rotten {
            self.replace_unusable_pools(id).await?;
        }
        self.audit(rotten).await?;
        self.check_nodes(true)?;
        accepting.abort();
        self.finish().await
    }

    /// The last phase, which needs undamaged disks.
    async fn finish(&self) -> Result<(), Failure> {
        match self.plan.ending {
            _ if !self.unharmed.get() => Ok(()),
            Some(ending) => self.end_with(ending).await,
            None => {
                let admitted = self.ballast.admitted_copy(&self.world).await;
                admitted.map_or(Ok(()), |what| Err(Failure::Forgets(what)))
            }
        }
    }

    /// Gives every volume its first number of replicas again, which the later phases rely on.
    async fn restore_replicas(&self, mover: &Mover, rotten: Option<NodeId>) -> Result<(), Failure> {
        let (ballast, world) = (&self.ballast, &self.world);
        let (count, end) = (ballast.volumes()[0].replicas, world.now_ms() + self.plan.liveness_ms);
        loop {
            let other = mover.restore(count, rotten).await;
            match ballast.unsettled_replicas(world, rotten).or(other) {
                None => return Ok(()),
                Some(left) if world.now_ms() >= end => return Err(Failure::Replicas(left)),
                Some(_) => world.sleep_ms(500).await,
            }
        }
    }

    /// The audit counts every pool, so one that does not open must have a successor by then.
    async fn replace_unusable_pools(&self, rotten: NodeId) -> Result<(), Failure> {
        let (ballast, what) = (&self.ballast, "a pool that does not open is replaced");
        let replaced = ballast.replace_unusable_pools(&self.world, rotten);
        if self.within(self.plan.liveness_ms, what, replaced).await? {
            let serves = || (0..ballast.pools().len()).all(|nth| ballast.serves(rotten, nth));
            self.until("the new pool serves", serves).await?;
            self.compare(Some(rotten)).await?;
        }
        Ok(())
    }

    /// Compares snapshots, counts the live blocks of every pool, and exports a copy of one.
    async fn audit(&self, rotten: Option<NodeId>) -> Result<(), Failure> {
        let (ballast, world, limit_ms) = (&self.ballast, &self.world, self.plan.liveness_ms);
        let audited = match self.administrator.get() {
            Some(administrator) => administrator.history().audit(rotten, limit_ms).await,
            None => ballast.audit(world, rotten, limit_ms).await,
        };
        audited.map_err(Failure::History)?;
        let id = *world.rng("exported", 0).pick(&self.nodes);
        let served = ballast.replicas(world, id).await;
        ballast.check_exports(world, id, &served).await.map_err(Failure::History)
    }

    fn nemesis(&self, has_history: bool) -> Nemesis {
        let hosts = self.hosts.borrow().clone();
        let mut machines: Vec<NodeId> = hosts.iter().map(|(id, _)| *id).collect();
        machines.extend(self.claimants.borrow().iter().copied());
        machines.extend(has_history.then_some(history::READER));
        let answered = move || hosts.iter().map(|(_, host)| host.answered()).sum();
        let (ballast, world) = (self.ballast.clone(), self.world.clone());
        let (nodes, mut faults) = (self.nodes.clone(), self.plan.faults.clone());
        faults.clocks_stop |= self.ballast.needs_no_clock(self.plan.writers);
        let loses_one = self.plan.loses_one;
        Nemesis::new(ballast, world, nodes, machines, faults, Rc::new(answered), loses_one)
    }

    fn add_hosts(&self) {
        let mut number = HOSTS;
        for (index, volume) in self.ballast.volumes().into_iter().enumerate() {
            for nth in 0..self.plan.writers + self.plan.readers {
                number += 1;
                let id = NodeId(number);
                let machine = self.world.add_machine(id, MachineOptions::default());
                let targets = self.nodes.iter().map(|id| self.ballast.nbd_address(*id)).collect();
                let mut mix = self.plan.mix.clone();
                mix.blocks = mix.blocks.min(volume.blocks * BLOCK_SIZE_U64 / mix.unit);
                mix.reader = nth >= self.plan.writers;
                let rng = self.world.rng("host", u64::from(number));
                let export = (index as u64, volume.name.as_str());
                let lessor = Some(self.ballast.lessor(&self.world, index));
                let host = Host::new(self.oracle.clone(), rng, export, targets, mix, lessor);
                self.hosts.borrow_mut().push((id, host.clone()));
                machine.start(move |env| host.run(env));
            }
        }
        for (claim, nth) in self.claims.iter().zip(0..) {
            self.claimants.borrow_mut().extend(claim.start(CLAIMANTS + 10 * nth));
        }
    }

    /// Adds a host per claim to read back its last volume. Each takes the lease, because a lagging
    /// node might resolve the bare name to an earlier volume.
    fn add_claim_readers(&self) {
        let first = self.claimants.borrow().len() as u32;
        for (claim, nth) in self.claims.iter().zip(first..) {
            let Some(instance) = claim.last() else { continue };
            let (id, name) = (NodeId(CLAIMANTS + 10 * nth), claim.name());
            self.world.add_machine(id, MachineOptions::default());
            let targets = self.nodes.iter().map(|id| self.ballast.nbd_address(*id)).collect();
            let mut mix = self.plan.mix.clone();
            (mix.leased, mix.reader, mix.conns) = (true, false, 0);
            (mix.blocks, mix.unit, mix.leave_after) = (USED_BLOCKS, BLOCK_SIZE_U64, 0);
            mix.scattered = false;
            let rng = self.world.rng("host", u64::from(id.0));
            let lessor = Some(self.ballast.lessor(&self.world, claim.index()));
            let export = (instance.number, name.as_str());
            let host = Host::new(instance.oracle.clone(), rng, export, targets, mix, lessor);
            self.hosts.borrow_mut().push((id, host));
        }
    }

    fn answered(&self) -> u64 {
        self.hosts.borrow().iter().map(|(_, host)| host.answered()).sum()
    }

    fn check_hosts(&self) -> Result<(), Failure> {
        for (_, host) in self.hosts.borrow().iter() {
            if let Some(violation) = host.violation() {
                return Err(violation.into());
            }
        }
        let of_history = self.administrator.get().and_then(|it| it.violation());
        match of_history.or_else(|| self.claims.iter().find_map(|claim| claim.violation())) {
            Some(violation) => Err(violation.into()),
            None => Ok(()),
        }
    }

    /// Checks what hosts cannot see: panics, exceeded limits, and damage that no fault caused.
    fn check_nodes(&self, calm: bool) -> Result<(), Failure> {
        if let Some(panic) = panics::first() {
            return Err(Failure::Panicked(panic));
        }
        for node in self.nodes.iter().copied() {
            if !self.world.machine(node).is_some_and(|machine| machine.is_running()) {
                continue;
            }
            if let Some(what) = self.ballast.over_limit(node, calm) {
                return Err(Failure::OverLimit { node, what });
            }
            if self.unharmed.get()
                && let Some(what) = self.ballast.damage(node)
            {
                return Err(Failure::Damaged { node, what });
            }
        }
        Ok(())
    }

    async fn safety(&self, nemesis: &Nemesis, reach: &[Mark]) -> Result<(), Failure> {
        let end = self.world.now_ms() + self.plan.safety_ms;
        let enough = || {
            self.answered() >= self.plan.steps && nemesis.made() >= self.plan.fault_count
                || self.answered() >= 2 * self.plan.steps
        };
        let missing = || self.world.coverage().missing(reach);
        let is_in_vain = || self.answered() >= REACH_STEPS_FACTOR * self.plan.steps;
        while !(enough() && (missing().is_empty() || is_in_vain())) && self.world.now_ms() < end {
            self.world.sleep_ms(100).await;
            if !reach.is_empty() {
                self.ballast.observe(&self.world);
            }
            if self.answered() >= self.plan.steps / 2 {
                let until = nemesis.next_ms().saturating_sub(RUN_UP_MS);
                self.hosts.borrow().iter().for_each(|(_, host)| host.idle_until(until));
            }
            self.check_hosts()?;
            self.unharmed.set(nemesis.rotten().is_none() && nemesis.whole().is_none());
            self.check_nodes(false)?;
        }
        if missing().is_empty() { Ok(()) } else { Err(Failure::Unreached(missing())) }
    }

    async fn liveness(&self) -> Result<(), Failure> {
        let hosts: Vec<Rc<Host>> =
            self.hosts.borrow().iter().map(|(_, host)| host.clone()).collect();
        let before: Vec<u64> = hosts.iter().map(|host| host.answered()).collect();
        hosts.iter().for_each(|host| host.idle_until(u64::MAX));
        let yield_at = self.world.now_ms() + YIELD_MS;
        // Snapshots and clones can fill a pool that the volumes fit.
        let is_full = |id: &NodeId| self.ballast.has_full_pool(*id);
        let allow_for_full_pools = || {
            if self.world.now_ms() >= yield_at && self.nodes.iter().any(is_full) {
                hosts.iter().for_each(|host| host.wait_at_least(FULL_POOL_PATIENCE_MS));
            }
        };
        self.until("every host gets answers again", || {
            allow_for_full_pools();
            let served = hosts.iter().zip(&before).filter(|(host, at)| host.answered() >= *at + 3);
            let served: Vec<_> = served.map(|(host, _)| host).collect();
            if self.world.now_ms() >= yield_at {
                served.iter().for_each(|host| host.stop());
            }
            served.len() == hosts.len()
        })
        .await?;
        hosts.iter().for_each(|host| host.stop());
        self.claims.iter().for_each(|claim| claim.stop());
        if let Some(administrator) = self.administrator.get() {
            administrator.stop();
            let what = "requests about snapshots and clones are answered";
            self.until(what, || administrator.has_finished()).await?;
        }
        let mut machines: Vec<NodeId> = self.hosts.borrow().iter().map(|(id, _)| *id).collect();
        machines.extend(self.claimants.borrow().iter().copied());
        self.until("every host finishes", || {
            allow_for_full_pools();
            machines.iter().all(|id| self.world.machine(*id).is_some_and(|host| !host.is_running()))
        })
        .await
    }

    async fn read_back(&self, phase: &str) -> Result<(), Failure> {
        self.world.note(phase);
        let longest = self.ballast.request_blocks_max();
        let mut hosts = self.hosts.borrow().clone();
        // Keep the first host of each volume, since only one can attach as its writer.
        hosts.dedup_by_key(|(_, host)| host.volume());
        for (id, host) in &hosts {
            let machine = self.world.machine(*id).expect("a host of the run");
            let host = host.clone();
            machine.start(move |env| async move { host.read_back(&env, longest).await });
        }
        let running = |(id, _): &(NodeId, Rc<Host>)| {
            self.world.machine(*id).is_some_and(|host| host.is_running())
        };
        let what = format!("{phase}: every written block can be read");
        // Allow more time for a volume that fills its pools.
        let reads: usize = hosts.iter().map(|(_, host)| host.to_read_back(longest).len()).sum();
        let limit = self.plan.liveness_ms + 200 * reads as u64;
        self.until_within(limit, &what, || !hosts.iter().any(running)).await?;
        if let Some(administrator) = self.administrator.get() {
            let what = format!("{phase}: every snapshot can be read");
            self.within(2 * limit, &what, administrator.read_back()).await?;
            self.check_hosts()?;
        }
        self.oracle.check_all()?;
        self.claims.iter().try_for_each(|claim| claim.check_all())?;
        Ok(())
    }

    /// Guarantees **recoverable** and **durable-on-majority**.
    ///
    /// A majority must be enough. The rotten node, if any, stays off, because only a volume with
    /// five replicas tolerates two that are down or damaged. If several nodes were damaged, the one
    /// known to be intact always comes back.
    async fn power_loss(
        &self,
        rotten: Option<NodeId>,
        whole: Option<NodeId>,
    ) -> Result<(), Failure> {
        for node in &self.nodes {
            self.world.machine(*node).expect("a node").crash(Crash::PowerLoss);
        }
        let left = self.majority(rotten, whole);
        for node in &left {
            start_if_down(&self.ballast, &self.world, *node);
        }
        self.read_back("read from a majority after power loss").await?;
        self.start_all();
        self.read_back("read with all nodes back").await
    }

    fn start_all(&self) {
        for node in &self.nodes {
            start_if_down(&self.ballast, &self.world, *node);
        }
    }

    /// Switches a node off, or lets it be started again.
    fn set_gone(&self, node: Option<NodeId>, gone: bool) {
        if let Some(machine) = node.and_then(|node| self.world.machine(node)) {
            machine.set_gone(gone);
        }
    }

    /// Picks nodes that give every volume a majority, excluding `rotten` and including `whole`.
    fn majority(&self, rotten: Option<NodeId>, whole: Option<NodeId>) -> Vec<NodeId> {
        let rng = self.world.rng("majority", 0);
        let mut left = self.nodes.clone();
        let replicas = self.ballast.volumes().iter().map(|volume| volume.replicas).min();
        let away = replicas.map_or(0, |replicas| (replicas - 1) / 2);
        for nth in 0..away as usize {
            let random = rng.below(left.len() as u64) as usize;
            let first = rotten.filter(|_| nth == 0);
            let first = first.and_then(|rotten| left.iter().position(|node| *node == rotten));
            let away = first.unwrap_or(random);
            let is_whole = Some(left[away]) == whole;
            left.remove(if is_whole { (away + 1) % left.len() } else { away });
        }
        left
    }

    /// Checks that replicas at the same log position have the same content.
    async fn compare(&self, rotten: Option<NodeId>) -> Result<(), Failure> {
        let what = "all replicas apply the same entries";
        let digests = self.within(self.plan.liveness_ms, what, self.level_replicas(rotten)).await?;
        for (node, replica) in &digests {
            let at_one_position = |other: &&(NodeId, ReplicaContents)| {
                let is_readable = replica.digest.is_none() || other.1.digest.is_some();
                (other.1.volume, other.1.applied) == (replica.volume, replica.applied)
                    && is_readable
            };
            let twin = digests.iter().find(at_one_position);
            let (other, twin) = twin.expect("it is among them itself");
            if replica.digest.is_some() && twin.digest != replica.digest {
                let (volume, applied) = (replica.volume, replica.applied);
                return Err(Failure::Diverged { volume, applied, a: *other, b: *node });
            }
        }
        Ok(())
    }

    /// Waits until each volume's replicas have applied the same entries, and returns them all.
    ///
    /// A rotten node may be unable to open or read its pool, so after a while it is not required.
    async fn level_replicas(&self, rotten: Option<NodeId>) -> Vec<(NodeId, ReplicaContents)> {
        let volumes = self.ballast.volumes();
        let claimed = self.claims.iter().filter(|claim| claim.last().is_some());
        let claimed = claimed.map(|claim| (claim.index(), volumes[0].replicas as usize));
        let counts = volumes.iter().map(|one| one.replicas as usize).enumerate();
        let replicas: BTreeMap<usize, usize> = counts.chain(claimed).collect();
        let start = self.world.now_ms();
        let mut said = false;
        loop {
            let mut digests = Vec::new();
            for id in &self.nodes {
                let replicas = self.ballast.replicas(&self.world, *id).await;
                digests.extend(replicas.into_iter().map(|replica| (*id, replica)));
            }
            let late = self.world.now_ms() > start + ROTTEN_MS;
            if late && !said {
                said = true;
                self.world.note(format!("replicas are not level yet: {digests:?}"));
            }
            let is_caught_up = |volume: usize| {
                let of_volume =
                    || digests.iter().map(|(_, one)| one).filter(|r| r.volume == volume);
                let newest = of_volume().map(|replica| replica.applied).max();
                let missing = usize::from(rotten.is_some() && late);
                let all = replicas[&volume];
                (all - missing..=all).contains(&of_volume().count())
                    && !of_volume().any(|replica| Some(replica.applied) != newest)
            };
            if replicas.keys().copied().all(is_caught_up) {
                return digests;
            }
            self.world.sleep_ms(100).await;
        }
    }

    async fn until(&self, what: &str, done: impl Fn() -> bool) -> Result<(), Failure> {
        self.until_within(self.plan.liveness_ms, what, done).await
    }

    async fn until_within(
        &self,
        limit_ms: u64,
        what: &str,
        done: impl Fn() -> bool,
    ) -> Result<(), Failure> {
        let waiting = async {
            while !done() {
                self.world.sleep_ms(50).await;
                self.check_hosts()?;
                self.check_nodes(false)?;
            }
            self.check_hosts()
        };
        self.within(limit_ms, what, waiting).await?
    }

    async fn within<T>(
        &self,
        limit_ms: u64,
        what: &str,
        waiting: impl Future<Output = T>,
    ) -> Result<T, Failure> {
        tokio::select! {
            biased;
            outcome = waiting => Ok(outcome),
            () = self.world.sleep_ms(limit_ms) => {
                Err(Failure::Stuck { what: what.to_owned(), limit_ms })
            }
        }
    }
}
