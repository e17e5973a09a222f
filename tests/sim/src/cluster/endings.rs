//! The last phase of a run whose disks are intact: what the nemesis must not do while hosts work,
//! because the oracle could not tell what may be lost. The run's faults have left the maps, logs
//! and snapshots in a state that no script would build.

use ballast_block::{NodeId, ShardId};
use ballast_cluster::{ClusterState, ReplicaState, Volume};
use ballast_control::Node;

use super::small_pool::LARGE_POOL_BYTES;
use super::{Cluster, Failure};
use crate::ballast::{Act, Exports, PageKind, agree, pages_of, parts_of, pool_of, shows_no_less};
use crate::machine::Crash;
use crate::nemesis::start_if_down;
use crate::oracle::stamp;
use crate::rng::Rng;

/// The most blocks of payload, or pages of a last copy, that are damaged in one pool.
const DAMAGED_MAX: u64 = 4;

/// How many of a pool's newest pages or blocks are damaged. Older ones are mostly dead.
const LATELY: usize = 32;

/// How long the node of a last copy runs, in milliseconds: long enough for its keeper's chores.
const ALONE_MS: u64 = 12_000;

/// The smallest block size that a host uses, in bytes.
const SECTOR: usize = 512;

/// How a run ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Ending {
    /// Every node loses other pages and blocks at once. Nothing may be lost.
    DamageEverywhere,
    /// One node is left, with damaged pages. Running it may make no less recoverable.
    LastCopy,
    /// A node dies, and all snapshots and clones are deleted. The others must free them.
    DeadNode,
    /// A volume is rolled back while a node crashes.
    Rollback,
    /// A pool is replaced by one that is too small, and then by one that fits. No write may wait.
    SmallPool,
}

impl Cluster {
    /// Falls back to the ending that every cluster allows.
    pub(super) async fn end_with(&self, ending: Ending) -> Result<(), Failure> {
        let rng = self.world.rng("ending", 0);
        let is_replicated = self.ballast.volumes().iter().all(|volume| volume.replicas >= 3);
        let (has_history, has_space) = (self.administrator.get().is_some(), self.plan.has_space());
        let is_everywhere =
            is_replicated && self.ballast.volumes().iter().all(|it| it.replicas == self.plan.nodes);
        let is_roomy = self.ballast.pool_bytes() >= LARGE_POOL_BYTES;
        self.world.note(format!("ending {ending:?}"));
        match ending {
            Ending::Rollback if has_history && has_space => self.roll_back(&rng).await,
            Ending::DeadNode if has_history && is_replicated => self.delete_without(&rng).await,
            Ending::SmallPool if has_space && is_everywhere && is_roomy => {
                self.replace_by_small_pool(&rng).await
            }
            Ending::LastCopy => self.run_last_copy(&rng).await,
            _ if is_replicated && has_space => self.damage_everywhere(&rng).await,
            _ => self.run_last_copy(&rng).await,
        }
    }

    /// Writes the maps of a node and purges its logs, so that no replay mends what is damaged.
    pub(super) async fn save(&self, id: NodeId, is_merged: bool) {
        for shard in self.ballast.shards().filter(|_| is_merged) {
            let merge = |node: Node| async move {
                node.pool().quiesce_maps().await.expect("its pages are intact");
            };
            self.ballast.call(&self.world, id, shard, merge).await;
        }
        self.ballast.act(&self.world, id, Act::PurgeLogs).await;
    }

    fn kill(&self, id: NodeId) {
        self.world.machine(id).expect("a node").crash(Crash::Kill);
    }

    /// Each range of the maps and each write belongs to one node, which may lose it. So a block
    /// loses at most two of its three copies.
    async fn damage_everywhere(&self, rng: &Rng) -> Result<(), Failure> {
        for &id in &self.nodes {
            self.save(id, rng.chance(700_000)).await;
        }
        self.unharmed.set(false);
        let (count, shift) = (self.nodes.len() as u64, rng.below(1 << 16));
        for (&id, nth) in self.nodes.iter().zip(0..) {
            self.kill(id);
            let (disk, is_own) = (self.world.disk(id), |number| (number + shift) % count == nth);
            for pool in self.ballast.pools() {
                let mut payload = parts_of(&disk, &pool).payload;
                payload.retain(|&offset| {
                    let sector = disk.peek(&pool, offset, SECTOR).unwrap_or_default();
                    stamp::written_by(&sector).is_some_and(|(_, write)| is_own(write.0))
                });
                for offset in some_late(rng, &payload) {
                    disk.rot(&pool, offset);
                }
                for page in pages_of(&disk, &pool) {
                    let is_of_range = matches!(page.kind, PageKind::Head | PageKind::History);
                    if is_of_range && is_own(page.number.into()) && rng.chance(700_000) {
                        page.damage(&disk, &pool);
                    }
                }
            }
        }
        self.start_all();
        self.read_back("read with damage on every node").await?;
        self.compare(None).await?;
        self.audit(None).await
    }

    async fn run_last_copy(&self, rng: &Rng) -> Result<(), Failure> {
        let shards: Vec<ShardId> = self.ballast.shards().collect();
        let (id, shard) = (*rng.pick(&self.nodes), *rng.pick(&shards));
        let pool = pool_of(shard);
        self.save(id, rng.chance(500_000)).await;
        self.unharmed.set(false);
        self.nodes.iter().for_each(|id| self.kill(*id));
        let disk = self.world.disk(id);
        let export = async || -> Exports {
            self.ballast.export(&self.world, &disk.image(), pool.clone(), &[]).await
        };
        let whole = export().await;
        for page in some_late(rng, &pages_of(&disk, &pool)) {
            self.world.note(format!("{id} loses {page:?}"));
            page.damage(&disk, &pool);
        }
        let before = export().await;
        start_if_down(&self.ballast, &self.world, id);
        for _ in 0..2 {
            self.world.sleep_ms(ALONE_MS / 2).await;
            self.ballast.replicas(&self.world, id).await;
        }
        self.ballast.act(&self.world, id, Act::PurgeLogs).await;
        self.check_nodes(false)?;
        self.kill(id);
        let after = export().await;
        agree(&whole, &before).and(agree(&whole, &after)).map_err(Failure::LastCopy)?;
        shows_no_less(&before, &after).map_err(Failure::LastCopy)
    }

    async fn delete_without(&self, rng: &Rng) -> Result<(), Failure> {
        let dead = *rng.pick(&self.nodes);
        let living = *self.nodes.iter().find(|id| **id != dead).expect("there are three");
        self.set_gone(Some(dead), true);
        let deleting = async {
            while !self.state_on(living).is_some_and(|state| is_freed_except_on(&state, dead)) {
                let state = self.state_on(living);
                for volume in state.iter().flat_map(ClusterState::volumes).cloned() {
                    let shard = volume.part.shard;
                    self.ballast.call(&self.world, living, shard, |it| delete(it, volume)).await;
                }
                self.world.sleep_ms(200).await;
            }
        };
        let what = "the living nodes free all snapshots and clones";
        self.within(self.plan.liveness_ms, what, deleting).await?;
        let audited = self.ballast.audit(&self.world, Some(dead), self.plan.liveness_ms).await;
        audited.map_err(Failure::History)
    }

    async fn roll_back(&self, rng: &Rng) -> Result<(), Failure> {
        let history = self.administrator.get().expect("the caller has asked").history();
        let (snapshots, limit_ms) = (history.snapshots(), 2 * self.plan.liveness_ms);
        if snapshots.is_empty() {
            return Ok(());
        }
        let taken = rng.pick(&snapshots);
        // A refusal is no failure: the volume may be deleted, or was never written.
        if self.within(limit_ms, "a rollback begins", history.roll_back(taken)).await?.is_err() {
            return Ok(());
        }
        self.world.sleep_ms(rng.below(60)).await;
        self.world.machine(*rng.pick(&self.nodes)).expect("a node").crash(Crash::PowerLoss);
        self.start_all();
        let is_over = |it: &Volume| it.rewrites.rolling_back().is_none();
        let has_ended = |it: Volume| it.rewrites.rollbacks() > 0 && is_over(&it);
        let knows =
            |id: &NodeId| self.ballast.known_to(*id, taken.source.id).is_some_and(has_ended);
        self.until("the rollback ends", || self.nodes.iter().all(knows)).await?;
        self.read_back("read after a rollback").await?;
        self.compare(None).await?;
        self.audit(None).await
    }

    fn state_on(&self, id: NodeId) -> Option<ClusterState> {
        Some(self.ballast.shard(id, ShardId(0))?.admin().cluster_state().clone())
    }
}

/// Up to [`DAMAGED_MAX`] of the last items. One that is drawn twice may be intact again.
fn some_late<T: Copy>(rng: &Rng, all: &[T]) -> Vec<T> {
    let late = &all[all.len().saturating_sub(LATELY)..];
    let count = if late.is_empty() { 0 } else { rng.between(1, DAMAGED_MAX) };
    (0..count).map(|_| *rng.pick(late)).collect()
}

/// Tries once to delete a volume's snapshots, and the volume if it is a clone.
async fn delete(node: Node, volume: Volume) {
    for snapshot in volume.snapshots.iter().filter(|it| it.is_listed()) {
        let _ = node.control().delete_snapshot(&snapshot.id.to_string(), true).await;
    }
    if volume.ancestry.is_some() && volume.is_live() {
        let _ = node.control().delete_volume(&volume.id.to_string()).await;
    }
}

fn is_freed_except_on(state: &ClusterState, dead: NodeId) -> bool {
    state.volumes().all(|volume| match volume.ancestry {
        None => volume.snapshots.iter().next().is_none(),
        Some(_) => state
            .replicas_of(volume.part.group_id)
            .all(|it| it.node == dead || it.state == ReplicaState::Removed),
    })
}
