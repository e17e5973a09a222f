//! The atlas of damage: who may lose what, and when, so that one whole copy of everything is left.
//!
//! One node of the run, chosen by the seed, is never harmed. The others are while it has all that may
//! have been answered, and lose power at that moment: so they find what they lost before they are
//! relied on again. What a disk loses without a trace only one node may lose, while all others have it.

use std::cell::Cell;
use std::path::PathBuf;
use std::rc::Rc;

use ballast_block::NodeId;
use ballast_block::geometry::BLOCK_SIZE;
use ballast_raft_store::format::geometry::SEGMENTS_OFFSET;
use ballast_raft_store::format::vote_slot::SlotNumber;

use super::{restart_later, start_if_down};
use crate::env::disk::{DiskFaults, Forgets};
use crate::machine::Crash;
use crate::rng::Rng;
use crate::system::System;
use crate::world::World;

/// How long a fault waits for a moment at which it may happen, in milliseconds.
const PATIENCE_MS: u64 = 3_000;

/// How long an administrator waits for a disk that was put back to be brought up, in milliseconds.
const PUT_BACK_MS: u64 = 8_000;

/// Most confirmed writes that a disk loses at once.
pub const FORGOTTEN_MAX: usize = 4;

/// Of a kind of block the ones written last, which are hit more often: older ones are mostly dead.
const LATELY: usize = 24;

/// Who may be harmed, and harms them.
pub struct Atlas<S> {
    system: S,
    world: World,
    /// Never harmed.
    whole: NodeId,
    /// All others.
    others: Vec<NodeId>,
    /// Of these, the ones whose votes rot in their second place; the rest may lose parts of the log, where the first
    /// one is. A replica that has lost both may never vote again.
    lose_slots: Vec<NodeId>,
    /// Whose disk was replaced. Until it has all again it has no say, and nobody else may lose his.
    replaced: Cell<Option<NodeId>>,
    /// A copy of a disk is kept or in use: nothing else is harmed meanwhile.
    has_copy: Cell<bool>,
    rng: Rng,
    has_harmed: Cell<bool>,
    calm: Rc<Cell<bool>>,
}

impl<S: System> Atlas<S> {
    /// For a run with these nodes; harms nobody once it is `calm`.
    pub fn new(system: S, world: World, nodes: &[NodeId], calm: Rc<Cell<bool>>) -> Rc<Self> {
        let rng = world.rng("atlas", 0);
        let whole = *rng.pick(nodes);
        let others: Vec<NodeId> = nodes.iter().copied().filter(|node| *node != whole).collect();
        let lose_slots = others.iter().copied().filter(|_| rng.chance(300_000)).collect();
        let (replaced, has_copy, has_harmed) = Default::default();
        Rc::new(Self {
            system,
            world,
            whole,
            others,
            lose_slots,
            replaced,
            has_copy,
            rng,
            has_harmed,
            calm,
        })
    }

    /// The node that has a whole copy of everything, if others were harmed.
    pub fn whole(&self) -> Option<NodeId> {
        self.has_harmed.get().then_some(self.whole)
    }

    /// Nodes lose power, and several of them blocks of all kinds.
    pub async fn rot_on_several(self: Rc<Self>) {
        let mut victims = self.others.clone();
        while victims.len() > 1 && self.rng.chance(300_000) {
            victims.swap_remove(self.rng.below(victims.len() as u64) as usize);
        }
        // What the others have and the whole one lacks was never answered; but of those that are damaged,
        // or of only two that are left, nobody knows that.
        let may = |several: bool| {
            let is_open = several || !self.others.iter().all(|other| self.has_all(*other));
            self.system.has_all(&self.world, self.whole, is_open)
        };
        if victims.len() < 2 || !self.moment(|| may(true)).await {
            victims.truncate(1);
            if !self.moment(|| may(false)).await {
                return;
            }
        }
        let alone = self.rng.chance(300_000);
        let spared = self.others.iter().filter(|node| !victims.contains(node));
        let others = spared.chain([&self.whole]).filter(|_| !alone);
        for node in victims.iter().chain(others) {
            self.lose_power(*node);
        }
        for node in victims {
            for _ in 0..self.rng.between(1, 3) {
                self.rot(node);
            }
        }
        self.restart();
    }

    /// A node loses power, and its disk the last writes that it had confirmed; or it had put the last one
    /// elsewhere, over something else.
    pub async fn forget_on_one(self: Rc<Self>) {
        let Some(node) = self.dispensable().await else { return };
        let (disk, pool) = (self.world.disk(node), self.pool());
        let misplaced = self.rng.chance(300_000);
        let last = disk.last_write(&pool).filter(|last| misplaced && *last >= SEGMENTS_OFFSET);
        let strayed = last.and_then(|last| disk.peek(&pool, last, BLOCK_SIZE));
        let writes = if misplaced { 1 } else { self.rng.between(1, FORGOTTEN_MAX as u64) as usize };
        // What was written before a superblock that is there is there as well.
        let forgets = Some(Forgets { writes, from: SEGMENTS_OFFSET });
        let before = disk.faults();
        disk.set_faults(DiskFaults { forgets, only: Some(pool.clone()), ..DiskFaults::default() });
        self.lose_power(node);
        disk.set_faults(before);
        if let Some(bytes) = strayed {
            let parts = self.system.parts(&disk, &pool);
            let all = [&parts.heads, &parts.pages, &parts.payload];
            let over = self.rng.pick(&all);
            if let Some(offset) = self.one_of(over) {
                self.world.note(format!("{node} had put its last write at {offset}"));
                disk.misplace(&pool, offset, &bytes);
            }
        }
        self.world.note(format!("{node} forgets {writes} writes"));
        self.restart();
    }

    /// A disk dies, and is replaced as the guide says.
    pub async fn replace_disk(self: Rc<Self>) {
        if self.others.is_empty() {
            return;
        }
        let node = *self.rng.pick(&self.others);
        let nth = self.rng.below(self.system.pools().len() as u64) as usize;
        if self.moment(|| self.can_be_missed(node)).await {
            self.replaced.set(Some(node));
            self.system.replace_disk(&self.world, node, nth).await;
        }
    }

    /// A disk is put back to what it was `age_ms` before. An administrator replaces it unless it is brought up.
    pub async fn put_back(self: Rc<Self>, age_ms: u64) {
        let Some(node) = self.dispensable().await else { return };
        let pools = self.system.pools();
        let nth = self.rng.below(pools.len() as u64) as usize;
        let image = self.world.disk(node).image();
        self.has_copy.set(true);
        self.world.sleep_ms(age_ms).await;
        if self.wait_for(|| self.can_be_missed(node)).await {
            self.world.note(format!("{node} has pool {nth} put back"));
            self.lose_power(node);
            self.world.disk(node).restore_file(&pools[nth], Some(&image));
            start_if_down(&self.system, &self.world, node);
            self.world.sleep_ms(PUT_BACK_MS).await;
            while !self.system.serves(node, nth) || !self.has_all(node) {
                if self.can_be_missed(node) {
                    if self.system.replace_disk(&self.world, node, nth).await {
                        break;
                    }
                    self.world.sleep_ms(PUT_BACK_MS).await;
                }
                self.world.sleep_ms(20).await;
            }
            self.replaced.set(Some(node));
        }
        self.has_copy.set(false);
    }

    /// A node loses a header of its log and its volumes' vote slots: those replicas need successors.
    pub async fn lose_votes(self: Rc<Self>) {
        let Some(node) = self.dispensable().await else { return };
        self.lose_power(node);
        let (disk, pool) = (self.world.disk(node), self.pool());
        let parts = self.system.parts(&disk, &pool);
        // The first slot is the cluster group's, whose member gets no successor.
        let slots = parts.votes.iter().copied().filter(|at| *at != SlotNumber(0).offset());
        for offset in slots.chain(self.one_of(&parts.heads)) {
            disk.rot(&pool, offset);
        }
        self.world.note(format!("{node} loses its votes"));
        self.replaced.set(Some(node));
        self.restart();
    }

    /// A node that runs and may lose parts of its log, at a moment when all others have everything.
    async fn dispensable(&self) -> Option<NodeId> {
        let may_forget = |node: &NodeId| !self.lose_slots.contains(node);
        let candidates: Vec<NodeId> = self.others.iter().copied().filter(may_forget).collect();
        let node = (!candidates.is_empty()).then(|| *self.rng.pick(&candidates))?;
        let may = self.moment(|| self.can_be_missed(node)).await;
        (may && self.world.machine(node)?.is_running()).then_some(node)
    }

    /// Whether the node whose disk was replaced last has all again.
    fn is_settled(&self) -> bool {
        if self.replaced.get().is_some_and(|node| self.has_all(node)) {
            self.replaced.set(None);
        }
        self.replaced.get().is_none() && !self.has_copy.get()
    }

    fn has_all(&self, node: NodeId) -> bool {
        self.system.has_all(&self.world, node, false)
    }

    /// Whether every other node has all that may have been answered.
    fn can_be_missed(&self, node: NodeId) -> bool {
        let mut others = self.others.iter().chain([&self.whole]).filter(|other| **other != node);
        others.all(|other| self.has_all(*other))
    }

    /// Waits until it `may` happen, and earlier harm is over.
    async fn moment(&self, may: impl Fn() -> bool) -> bool {
        self.wait_for(|| self.is_settled() && may()).await
    }

    /// Waits until it `may` happen; not for long, and not when all is to be calm.
    async fn wait_for(&self, may: impl Fn() -> bool) -> bool {
        let end = self.world.now_ms() + PATIENCE_MS;
        while !self.calm.get() && self.world.now_ms() < end {
            if may() {
                self.has_harmed.set(true);
                return true;
            }
            self.world.sleep_ms(2).await;
        }
        false
    }

    fn lose_power(&self, node: NodeId) {
        self.world.machine(node).expect("a node of the run").crash(Crash::PowerLoss);
    }

    fn restart(&self) {
        let nodes: Vec<NodeId> = self.others.iter().copied().chain([self.whole]).collect();
        restart_later(&self.system, &self.world, &nodes, &self.rng);
    }

    fn pool(&self) -> PathBuf {
        self.rng.pick(&self.system.pools()).clone()
    }

    /// Flips a bit of something that a node without power has.
    fn rot(&self, node: NodeId) {
        let (disk, pool) = (self.world.disk(node), self.pool());
        let parts = self.system.parts(&disk, &pool);
        let log = if self.lose_slots.contains(&node) { &parts.votes } else { &parts.heads };
        let offset =
            self.one_of(self.rng.pick::<&Vec<u64>>(&[log, log, &parts.pages, &parts.payload]));
        if let Some(offset) = offset {
            self.world.note(format!("{node} rots at {offset}"));
            disk.rot(&pool, offset);
        }
    }

    /// One of these blocks, mostly a late one.
    fn one_of(&self, blocks: &[u64]) -> Option<u64> {
        let late = &blocks[blocks.len().saturating_sub(LATELY)..];
        let from = if self.rng.chance(700_000) { late } else { blocks };
        (!from.is_empty()).then(|| *self.rng.pick(from))
    }
}
