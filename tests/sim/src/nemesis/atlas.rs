//! The damage atlas decides which node may lose what, and when, so that one intact copy of
//! everything remains.
//!
//! One node, chosen by the seed, is never damaged. The others are damaged only while it holds every
//! write that may have been acknowledged. They lose power at that moment, so they detect the damage
//! before they are relied on again. Undetectable loss hits only one node, and only while all others
//! hold the data.

use std::cell::Cell;
use std::path::PathBuf;
use std::rc::Rc;

use ballast_block::NodeId;
use ballast_block::geometry::BLOCK_SIZE;
use ballast_raft_store::format::geometry::SEGMENTS_OFFSET;
use ballast_raft_store::format::vote_slot::SlotNumber;

use super::{restart_later, start_if_down};
use crate::ballast::{Ballast, parts_of};
use crate::env::disk::{DiskFaults, Forgets};
use crate::machine::Crash;
use crate::rng::Rng;
use crate::world::World;

/// How long a fault waits for a safe moment, in milliseconds.
const PATIENCE_MS: u64 = 3_000;

/// How long an administrator waits for a rolled-back disk to catch up, in milliseconds.
const PUT_BACK_MS: u64 = 8_000;

/// Most confirmed writes that a disk loses at once.
pub const FORGOTTEN_MAX: usize = 4;

/// How many of the newest blocks of a kind are hit more often. Older ones are mostly dead.
const LATELY: usize = 24;

/// Chooses which nodes to damage, and damages them.
pub struct Atlas {
    ballast: Ballast,
    world: World,
    /// The node that is never damaged.
    whole: NodeId,
    /// All others.
    others: Vec<NodeId>,
    /// Nodes whose vote slots may rot. The rest may lose parts of the log, which holds the other
    /// copy of each vote. A replica that loses both copies must never vote again.
    lose_slots: Vec<NodeId>,
    /// The node whose disk was replaced. It does not count until it has caught up, so no other node
    /// is damaged until then.
    replaced: Cell<Option<NodeId>>,
    /// A disk image is saved or in use; nothing else is damaged meanwhile.
    has_copy: Cell<bool>,
    rng: Rng,
    has_harmed: Cell<bool>,
    calm: Rc<Cell<bool>>,
}

impl Atlas {
    /// Creates the atlas for these nodes. It does no more damage once `calm` is set.
    pub fn new(ballast: Ballast, world: World, nodes: &[NodeId], calm: Rc<Cell<bool>>) -> Rc<Self> {
        let rng = world.rng("atlas", 0);
        let whole = *rng.pick(nodes);
        let others: Vec<NodeId> = nodes.iter().copied().filter(|node| *node != whole).collect();
        let lose_slots = others.iter().copied().filter(|_| rng.chance(300_000)).collect();
        let (replaced, has_copy, has_harmed) = Default::default();
        Rc::new(Self {
            ballast,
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

    /// The node with an intact copy of everything, if others were damaged.
    pub fn whole(&self) -> Option<NodeId> {
        self.has_harmed.get().then_some(self.whole)
    }

    /// Cuts power to nodes and corrupts blocks of any kind on one or more of them.
    pub async fn rot_on_several(self: Rc<Self>) {
        let mut victims = self.others.clone();
        while victims.len() > 1 && self.rng.chance(300_000) {
            victims.swap_remove(self.rng.below(victims.len() as u64) as usize);
        }
        // Entries that the intact node lacks were never acknowledged. But the group cannot tell
        // that if their holders are damaged, or if only two nodes are left.
        let may = |several: bool| {
            let is_open = several || !self.others.iter().all(|other| self.has_all(*other));
            self.ballast.has_all(&self.world, self.whole, is_open)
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

    /// Cuts a node's power. Its disk loses the last confirmed writes, or turns out to have
    /// misdirected the last one over other data.
    pub async fn forget_on_one(self: Rc<Self>) {
        let Some(node) = self.dispensable().await else { return };
        let (disk, pool) = (self.world.disk(node), self.pool());
        let misplaced = self.rng.chance(300_000);
        let last = disk.last_write(&pool).filter(|last| misplaced && *last >= SEGMENTS_OFFSET);
        let strayed = last.and_then(|last| disk.peek(&pool, last, BLOCK_SIZE));
        let writes = if misplaced { 1 } else { self.rng.between(1, FORGOTTEN_MAX as u64) as usize };
        // A surviving superblock implies that all earlier writes survive too.
        let forgets = Some(Forgets { writes, from: SEGMENTS_OFFSET });
        let before = disk.faults();
        disk.set_faults(DiskFaults { forgets, only: Some(pool.clone()), ..DiskFaults::default() });
        self.lose_power(node);
        disk.set_faults(before);
        if let Some(bytes) = strayed {
            let parts = parts_of(&disk, &pool);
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
        let nth = self.rng.below(self.ballast.pools().len() as u64) as usize;
        if self.moment(|| self.can_be_missed(node)).await {
            self.replaced.set(Some(node));
            self.ballast.replace_disk(&self.world, node, nth).await;
        }
    }

    /// Rolls a disk back by `age_ms`. An administrator replaces it unless it catches up.
    pub async fn put_back(self: Rc<Self>, age_ms: u64) {
        let Some(node) = self.dispensable().await else { return };
        let pools = self.ballast.pools();
        let nth = self.rng.below(pools.len() as u64) as usize;
        let image = self.world.disk(node).image();
        self.has_copy.set(true);
        self.world.sleep_ms(age_ms).await;
        if self.wait_for(|| self.can_be_missed(node)).await {
            self.world.note(format!("{node} has pool {nth} put back"));
            self.lose_power(node);
            self.world.disk(node).restore_file(&pools[nth], Some(&image));
            start_if_down(&self.ballast, &self.world, node);
            self.world.sleep_ms(PUT_BACK_MS).await;
            while !self.ballast.serves(node, nth) || !self.has_all(node) {
                if self.can_be_missed(node) {
                    if self.ballast.replace_disk(&self.world, node, nth).await {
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

    /// A node loses a header of its log and its volumes' vote slots: those replicas need
    /// successors.
    pub async fn lose_votes(self: Rc<Self>) {
        let Some(node) = self.dispensable().await else { return };
        self.lose_power(node);
        let (disk, pool) = (self.world.disk(node), self.pool());
        let parts = parts_of(&disk, &pool);
        // The first slot is the cluster group's, whose member gets no successor.
        let slots = parts.votes.iter().copied().filter(|at| *at != SlotNumber(0).offset());
        for offset in slots.chain(self.one_of(&parts.heads)) {
            disk.rot(&pool, offset);
        }
        self.world.note(format!("{node} loses its votes"));
        self.replaced.set(Some(node));
        self.restart();
    }

    /// Picks a running node that may lose parts of its log, once all others hold everything.
    async fn dispensable(&self) -> Option<NodeId> {
        let may_forget = |node: &NodeId| !self.lose_slots.contains(node);
        let candidates: Vec<NodeId> = self.others.iter().copied().filter(may_forget).collect();
        let node = (!candidates.is_empty()).then(|| *self.rng.pick(&candidates))?;
        let may = self.moment(|| self.can_be_missed(node)).await;
        (may && self.world.machine(node)?.is_running()).then_some(node)
    }

    /// Whether the last replaced disk has caught up and no rollback is under way.
    fn is_settled(&self) -> bool {
        if self.replaced.get().is_some_and(|node| self.has_all(node)) {
            self.replaced.set(None);
        }
        self.replaced.get().is_none() && !self.has_copy.get()
    }

    fn has_all(&self, node: NodeId) -> bool {
        self.ballast.has_all(&self.world, node, false)
    }

    /// Whether every other node holds all writes that may have been acknowledged.
    fn can_be_missed(&self, node: NodeId) -> bool {
        let mut others = self.others.iter().chain([&self.whole]).filter(|other| **other != node);
        others.all(|other| self.has_all(*other))
    }

    /// Waits until `may` holds and earlier damage has settled.
    async fn moment(&self, may: impl Fn() -> bool) -> bool {
        self.wait_for(|| self.is_settled() && may()).await
    }

    /// Waits until `may` holds. Returns false on a timeout or once faults are healed.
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
        restart_later(&self.ballast, &self.world, &nodes, &self.rng);
    }

    fn pool(&self) -> PathBuf {
        self.rng.pick(&self.ballast.pools()).clone()
    }

    /// Flips a bit on the disk of a powered-off node.
    fn rot(&self, node: NodeId) {
        let (disk, pool) = (self.world.disk(node), self.pool());
        let parts = parts_of(&disk, &pool);
        let log = if self.lose_slots.contains(&node) { &parts.votes } else { &parts.heads };
        let offset =
            self.one_of(self.rng.pick::<&Vec<u64>>(&[log, log, &parts.pages, &parts.payload]));
        if let Some(offset) = offset {
            self.world.note(format!("{node} rots at {offset}"));
            disk.rot(&pool, offset);
        }
    }

    /// Picks one of these blocks, usually a recent one.
    fn one_of(&self, blocks: &[u64]) -> Option<u64> {
        let late = &blocks[blocks.len().saturating_sub(LATELY)..];
        let from = if self.rng.chance(700_000) { late } else { blocks };
        (!from.is_empty()).then(|| *self.rng.pick(from))
    }
}
