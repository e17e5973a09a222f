//! The administrator who changes replicas in a random run: moves them, changes their number,
//! cancels changes, and replaces the disks that the cluster says it can do without.

use std::cell::Cell;
use std::rc::Rc;

use ballast_api::rpc;
use ballast_api::v1 as api;
use ballast_api::v1::change_replicas_request::Wish as Asked;
use ballast_block::{NodeId, NodeShard};
use ballast_cluster::planner::changes::Wish;
use ballast_cluster::{ClusterState, Volume, VolumePhase};

use super::turnover::Turnover;
use crate::ballast::Ballast;
use crate::rng::Rng;
use crate::world::World;

/// Mean pause between two requests, in milliseconds. A small change takes about as long.
const PAUSE_MS: u64 = 500;

/// Changes replicas at random.
pub(super) struct Mover {
    ballast: Ballast,
    world: World,
    rng: Rng,
    /// A disk may rot, so every volume keeps three replicas and no other disk is lost.
    expects_rot: bool,
    /// In two runs of three, nodes come and go too.
    turnover: Option<Turnover>,
    stopping: Cell<bool>,
    has_finished: Cell<bool>,
}

impl Mover {
    pub(super) fn start(ballast: &Ballast, world: &World, expects_rot: bool) -> Rc<Self> {
        let (ballast, world, rng) = (ballast.clone(), world.clone(), world.rng("mover", 0));
        let (stopping, has_finished) = Default::default();
        let turnover = (!world.seed().is_multiple_of(3)).then(|| Turnover::new(&ballast, &world));
        let mover =
            Rc::new(Self { ballast, world, rng, expects_rot, turnover, stopping, has_finished });
        tokio::task::spawn_local(mover.clone().work());
        mover
    }

    /// Makes no new request, and returns whether the last one has ended.
    pub(super) fn stop(&self) -> bool {
        self.stopping.set(true);
        self.has_finished.get()
    }

    /// Takes a step towards `count` replicas of every volume. A change that needs the `rotten` node
    /// is cancelled: that node may never serve again. Names a volume that was not there yet.
    pub(super) async fn restore(&self, count: u32, rotten: Option<NodeId>) -> Option<String> {
        let state = self.ballast.newest_state(&self.world)?;
        let ready = || state.volumes().filter(|volume| volume.phase == VolumePhase::Ready);
        for volume in ready() {
            let is_gone = |NodeShard { node, shard }| {
                Some(node) == rotten && !self.ballast.serves(node, shard.0 as usize)
            };
            let mut after =
                volume.part.replicas_after().into_iter().filter_map(|id| state.replica(id));
            match volume.part.change() {
                Some(_) if after.any(|replica| is_gone(state.place_of(replica))) => {
                    self.ask(volume, None).await
                }
                None if volume.replica_count != count => {
                    self.ask(volume, Some(Wish::Count(count))).await
                }
                _ => {}
            }
        }
        if let Some(turnover) = &self.turnover
            && let Some(left) = turnover.restore(rotten).await
        {
            return Some(left);
        }
        let other = ready().find(|it| it.replica_count != count || it.part.change().is_some())?;
        Some(format!("{} has {} replicas", other.name, other.replica_count))
    }

    async fn work(self: Rc<Self>) {
        while !self.stopping.get() {
            if let Some(state) = self.ballast.newest_state(&self.world) {
                self.act(&state).await;
            }
            self.world.sleep_ms(self.rng.below(2 * PAUSE_MS)).await;
        }
        self.has_finished.set(true);
    }

    async fn act(&self, state: &ClusterState) {
        if let Some(turnover) = self.turnover.as_ref().filter(|_| self.rng.chance(400_000)) {
            return turnover.act(!self.expects_rot).await;
        }
        let volumes: Vec<&Volume> = state.volumes().collect();
        if volumes.is_empty() {
            return;
        }
        let volume = *self.rng.pick(&volumes);
        let places =
            Vec::from_iter(state.members_of(volume.part.group_id).map(|it| state.place_of(it)));
        let from = *self.rng.pick(&places);
        let beside = state.pools_on(from.node).filter(|it| it.shard != from.shard);
        let beside = Vec::from_iter(beside.map(|it| it.id));
        let counts: &[u32] = if self.expects_rot { &[3, 3, 5] } else { &[1, 3, 3, 5] };
        match self.rng.below(20) {
            0 if !self.expects_rot && self.ballast.survives_rot() => {
                self.ballast.replace_disk(&self.world, from.node, from.shard.0 as usize).await;
            }
            0..3 => self.ask(volume, None).await,
            3..9 => self.ask(volume, Some(Wish::Count(*self.rng.pick(counts)))).await,
            9..14 if !beside.is_empty() => {
                self.ask(volume, Some(Wish::Place { from, to: *self.rng.pick(&beside) })).await
            }
            _ => self.ask(volume, Some(Wish::Move { from: from.node, to: None })).await,
        }
    }

    /// Asks once; `None` cancels. A refusal is no failure.
    async fn ask(&self, volume: &Volume, wish: Option<Wish>) {
        let through = self.ballast.any_node(&self.rng);
        let moved = |from: NodeId, to_pool| {
            Asked::Move(api::ReplicaMove {
                from_node: from.0.to_string(),
                to_node: String::new(),
                to_pool,
            })
        };
        let asked = match wish {
            None => Asked::Cancel(true),
            Some(Wish::Count(count)) => Asked::Count(count),
            Some(Wish::Move { from, .. }) => moved(from, String::new()),
            Some(Wish::Place { from, to }) => moved(from.node, to.to_string()),
        };
        let request = api::ChangeReplicasRequest {
            volume: volume.id.to_string(),
            wish: Some(asked),
            with_source: true,
            skip_verify: false,
        };
        let answer = self.ballast.serve::<rpc::ChangeReplicas>(&self.world, through, request).await;
        self.world.note(format!("{} is asked for {wish:?}: {answer:?}", volume.name));
    }
}
