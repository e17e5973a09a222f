//! The ending [`Ending::SmallPool`](super::Ending::SmallPool).

use std::rc::Rc;

use ballast_block::geometry::BLOCK_SIZE_U64;
use ballast_block::{NodeId, ShardId};
use ballast_cluster::Volume;
use ballast_control::Node;

use super::{Cluster, Failure};
use crate::coverage::Mark;
use crate::host::workload::{Host, Mix};
use crate::machine::MachineOptions;
use crate::oracle::Oracle;
use crate::rng::Rng;

/// The size of the new pool. Its capacity is under [`FILLER_BYTES`].
const SMALL_POOL_BYTES: u64 = 96 << 20;

/// The least size of pools that hold the filler beside all that a run has left.
pub(super) const LARGE_POOL_BYTES: u64 = 256 << 20;

/// The volume that does not fit, its host's machine, and how much is written to it.
const FILLER: &str = "filler";
const FILLER_HOST: NodeId = NodeId(4_000);
const FILLER_BYTES: u64 = 30 << 20;

/// Writes that must succeed while the pool is too small.
const WRITES_MIN: u64 = 100;

impl Cluster {
    /// Every volume must have a replica on every node.
    pub(super) async fn replace_by_small_pool(&self, rng: &Rng) -> Result<(), Failure> {
        let (id, oracle) = (*rng.pick(&self.nodes), Rc::<Oracle>::default());
        let filler = self.create_filler(id).await?;
        let shard = self.ballast.shard_with(id, filler.id);
        let is_cramped = || {
            let replicas = self.ballast.shard(id, shard).map(|it| it.pool().replicas());
            replicas.iter().flatten().any(|it| it.lacks_space_for_resync())
        };
        let is_filled = || {
            let member = self.ballast.shard(id, shard);
            let member = member.and_then(|it| it.volume_group(filler.part.group_id));
            member.is_some_and(|it| it.group().replica().used_bytes_max() > FILLER_BYTES)
        };
        self.write_until(&oracle, (256, 0), "the filler is written", is_filled).await?;
        for &node in &self.nodes {
            self.save(node, true).await;
        }
        self.replace_with(id, shard, SMALL_POOL_BYTES).await?;
        let count = |mark| self.world.coverage().count(mark);
        let (held, done) = (count(Mark::WriteHeld), count(Mark::WriteDone));
        let is_tried = || is_cramped() && count(Mark::WriteDone) >= done + WRITES_MIN;
        self.write_until(&oracle, (1, 100), "hosts write beside a small pool", is_tried).await?;
        if count(Mark::WriteHeld) > held {
            return Err(Failure::History(format!("the small pool of {id} has held a write")));
        }
        self.read_back("read beside a small pool").await?;
        self.replace_with(id, shard, self.ballast.pool_bytes()).await?;
        let delete = |node: Node| async move { node.control().delete_volume(FILLER).await.is_ok() };
        let other = *self.nodes.iter().find(|it| **it != id).expect("there are three");
        let deleting = async {
            while self.ballast.known_to(other, filler.id).is_some() {
                self.ballast.call(&self.world, other, ShardId(0), delete).await;
                self.world.sleep_ms(200).await;
            }
        };
        self.within(self.plan.liveness_ms, "the filler is deleted", deleting).await?;
        self.compare(None).await?;
        self.audit(None).await
    }

    async fn create_filler(&self, through: NodeId) -> Result<Volume, Failure> {
        let (replicas, sizes) = (self.plan.nodes, self.ballast.sizes());
        let create = move |node: Node| async move {
            sizes.create_volume(&node, FILLER, 8 * FILLER_BYTES, replicas).await.ok()
        };
        let creating = async {
            loop {
                match self.ballast.call(&self.world, through, ShardId(0), create).await.flatten() {
                    Some(volume) => return volume,
                    None => self.world.sleep_ms(200).await,
                }
            }
        };
        self.within(self.plan.liveness_ms, "the filler is created", creating).await
    }

    /// Has a host write to the filler: `blocks` at a time, with pauses up to `pause_ms_max`.
    async fn write_until(
        &self,
        oracle: &Rc<Oracle>,
        (blocks, pause_ms_max): (u64, u64),
        what: &str,
        is_done: impl Fn() -> bool,
    ) -> Result<(), Failure> {
        let mix = Mix {
            depth: 1,
            unit: BLOCK_SIZE_U64,
            blocks: 8 * FILLER_BYTES / BLOCK_SIZE_U64,
            scattered: false,
            request_blocks_min: blocks,
            request_blocks_max: blocks,
            read_rate: 0,
            zero_rate: 0,
            pause_ms_max,
            patience_ms: 15_000,
            rests: false,
            reader: false,
            leave_after: 0,
            conns: 0,
            moves_hidden: false,
            leased: false,
            nvme: false,
        };
        let targets = self.nodes.iter().map(|id| self.ballast.nbd_address(*id)).collect();
        let rng = self.world.rng(FILLER, blocks);
        let host = Host::new(oracle.clone(), rng, (0, FILLER), targets, mix, None);
        let machine = (self.world.machine(FILLER_HOST))
            .unwrap_or_else(|| self.world.add_machine(FILLER_HOST, MachineOptions::default()));
        let running = host.clone();
        machine.start(move |env| running.run(env));
        self.until(what, is_done).await?;
        host.stop();
        self.until("the filler's host finishes", || !machine.is_running()).await
    }

    async fn replace_with(&self, id: NodeId, shard: ShardId, bytes: u64) -> Result<(), Failure> {
        self.ballast.format_with(id, bytes);
        let replacing = self.ballast.replace_disk(&self.world, id, shard.0 as usize);
        match self.within(self.plan.liveness_ms, "the pool is replaced", replacing).await? {
            true => Ok(()),
            false => Err(Failure::History(format!("the pool of {id} can't be replaced"))),
        }
    }
}
