//! The oracle of guarantee **one-cut**: a writer that sends each write or trim only when the one
//! before is acknowledged, to whichever volume. A group must be what some prefix of them has left.

use std::cell::{Cell, RefCell};

use ballast_block::{BLOCK_SIZE, NodeId};
use ballast_cluster::snapshot_groups::SnapshotGroup;
use ballast_sim::ballast::volume_name;
use ballast_sim::host::nbd::Command;
use ballast_sim::scene::{Scene, ScriptHost};

use crate::changes::image;

/// The blocks of each volume that it uses.
pub const BLOCKS: u64 = 64;

/// The number of the step that has written each block of each volume; 0 = a hole.
type Contents = Vec<Vec<u64>>;

#[derive(Clone, Copy)]
pub struct Step {
    pub volume: usize,
    pub block: u64,
    pub is_trim: bool,
}

pub struct Chain {
    pub hosts: Vec<ScriptHost>,
    sent: RefCell<Vec<Step>>,
    acknowledged: Cell<usize>,
    /// The longest that a step has taken.
    pub longest_ms: Cell<u64>,
}

impl Chain {
    /// With a host for each volume, at the node that has that place in `through`.
    pub async fn attach(scene: &Scene, through: &[NodeId]) -> Self {
        let mut hosts = Vec::new();
        for (volume, &id) in through.iter().enumerate() {
            scene.select(volume);
            let host = scene.host();
            host.attach(id).await;
            scene.until("the leader follows its writer", || scene.leader() == Some(id)).await;
            hosts.push(host);
        }
        let (sent, acknowledged, longest_ms) = Default::default();
        let chain = Self { hosts, sent, acknowledged, longest_ms };
        // A leader's first write waits to hear from every follower, so no link must be slow yet.
        for volume in 0..through.len() {
            chain.take(scene, Step { volume, block: BLOCKS - 1, is_trim: false }).await;
        }
        chain
    }

    pub fn acknowledged(&self) -> usize {
        self.acknowledged.get()
    }

    pub async fn take(&self, scene: &Scene, step: Step) {
        self.sent.borrow_mut().push(step);
        let (number, offset) = (self.sent.borrow().len(), step.block * BLOCK_SIZE as u64);
        let data = (number as u64).to_le_bytes().repeat(BLOCK_SIZE / 8);
        let command = match step.is_trim {
            true => Command::Trim { offset, length: BLOCK_SIZE as u32 },
            false => Command::Write { offset, data },
        };
        let began_ms = scene.world.now_ms();
        self.hosts[step.volume].ask(command).await.expect("a host sees no error");
        self.longest_ms.set(self.longest_ms.get().max(scene.world.now_ms() - began_ms));
        self.acknowledged.set(number);
    }

    /// Writes to the volumes in turn. Every third round trims what the round before has written.
    pub fn in_turn(&self, nth: usize) -> Step {
        let (volume, round) = (nth % self.hosts.len(), (nth / self.hosts.len()) as u64);
        let is_trim = round % 3 == 2;
        Step { volume, block: (round - u64::from(is_trim)) % BLOCKS, is_trim }
    }

    /// Takes the steps that `plan` gives for 0, 1, 2 and so on, until `work` has ended.
    pub async fn during<T>(
        &self,
        scene: &Scene,
        plan: impl Fn(usize) -> Step,
        work: impl Future<Output = T>,
    ) -> T {
        let has_ended = Cell::new(false);
        let steps = async {
            for nth in (0..).take_while(|_| !has_ended.get()) {
                self.take(scene, plan(nth)).await;
            }
        };
        let work = async {
            let result = work.await;
            has_ended.set(true);
            result
        };
        tokio::join!(biased; steps, work).1
    }

    /// Checks a group of all volumes, which was asked for when `at_least` steps were acknowledged.
    pub async fn check(&self, scene: &Scene, at: NodeId, group: &SnapshotGroup, at_least: usize) {
        let mut found = Contents::new();
        for name in (0..self.hosts.len()).map(volume_name) {
            let bytes =
                image(scene, at, &format!("{name}@ro,snapshot={}-{name}", group.name)).await;
            let number = |block: &[u8]| u64::from_le_bytes(block[..8].try_into().unwrap());
            found.push(bytes.chunks(BLOCK_SIZE).take(BLOCKS as usize).map(number).collect());
        }
        let mut left = vec![vec![0; BLOCKS as usize]; self.hosts.len()];
        let mut is_prefix = at_least == 0 && left == found;
        for (step, number) in self.sent.borrow().iter().zip(1..) {
            left[step.volume][step.block as usize] = if step.is_trim { 0 } else { number };
            is_prefix |= number as usize >= at_least && left == found;
        }
        assert!(is_prefix, "{} is not one cut: {found:?}", group.name);
    }
}
