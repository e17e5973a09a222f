//! Keeps the planner's clocks. On shard 0 it also runs the planner, and proposes what is due.
//! `crates/cluster/src/planner/mod.rs` decides.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use ballast_block::{NodeShard, PoolId, ShardId, VolumeId};
use ballast_cluster::health::WatchV1;
use ballast_cluster::nodes::Duty;
use ballast_cluster::planner::{self, Move, Turn};
use ballast_cluster::replicas::Motive;
use ballast_cluster::volumes::{Goal, handle};
use ballast_cluster::{ClusterState, Pool, PoolState, Replica, ReplicaState, Volume, VolumePhase};
use ballast_env::planted::PlantedBug;

use super::Upkeep;
use super::events::Recorder;
use super::watch::Watch;
use crate::groups::Cover;

const ROUND: Duration = Duration::from_secs(1);

/// Rounds between two plans while nothing moves.
const QUIET_ROUNDS: usize = 10;

/// A plan has all nodes report on all replicas, so each so many volumes add to the pause after it.
const VOLUMES_PER_ROUND: usize = 1000;

impl Upkeep {
    pub(crate) async fn run_planner(self: Rc<Self>) {
        let (mut watch, mut recorder) = (Watch::default(), Recorder::default());
        let (mut requests, mut rounds_left) = (self.requests(), 0_usize);
        let mut awaited = Vec::new();
        loop {
            self.refill_for_a_round(&mut awaited, &mut recorder).await;
            if !self.admin.is_ready() {
                continue;
            }
            watch.tick(&self.cluster.state(), self.silent().into_iter());
            self.admin.note_watch(watch.seen.clone());
            if self.shard != ShardId(0) {
                continue;
            }
            let (is_asked, rank) =
                (std::mem::replace(&mut requests, self.requests()) != requests, self.rank());
            rounds_left = rounds_left.saturating_sub(1);
            if rounds_left > 0 && !(is_asked && rank == 0) {
                continue;
            }
            // The second node takes over, slowly, from a first that can't reach the cluster group.
            let mut moves = match rank < 2 && self.may_have_work(&watch.seen) {
                true => self.plan_and_propose(&mut recorder).await,
                false => Vec::new(),
            };
            awaited = self.ahead_of_queue(&moves);
            let to_reduce =
                moves.iter().filter(|planned| rank == 0 && planned.turn == Turn::AfterVerifying);
            self.to_reduce.set(to_reduce.map(|planned| planned.volume).collect());
            moves.retain(|planned| planned.motive != Motive::Asked && planned.turn.is_near());
            watch.seen.is_balancing = moves.iter().any(|planned| planned.motive == Motive::Balance);
            let rounds = if rank == 0 && !moves.is_empty() { 1 } else { QUIET_ROUNDS };
            rounds_left = rounds * (1 + self.cluster.state().volumes().count() / VOLUMES_PER_ROUND);
        }
    }

    /// Waits for a round. Whenever half of the `awaited` moves have ended meanwhile, begins the
    /// next ones at once.
    async fn refill_for_a_round(&self, awaited: &mut Vec<VolumeId>, recorder: &mut Recorder) {
        let end = self.env.now().after(ROUND);
        while self.env.now() < end {
            let left = end.since(self.env.now());
            if awaited.is_empty() {
                return self.env.sleep(left).await;
            }
            let is_half_done = |state: &ClusterState| {
                awaited.iter().filter(|&&volume| is_changing(state, volume)).count() * 2
                    <= awaited.len()
            };
            if self.cluster.until(&self.env, left, is_half_done).await {
                *awaited = self.ahead_of_queue(&self.plan_and_propose(recorder).await);
            }
        }
    }

    /// The volumes whose moves keep others in the queue, if this node is the first to plan.
    fn ahead_of_queue(&self, moves: &[Move]) -> Vec<VolumeId> {
        if moves.iter().all(|planned| planned.turn != Turn::Queued) || self.rank() > 0 {
            return Vec::new();
        }
        let state = self.cluster.state();
        moves
            .iter()
            .map(|planned| planned.volume)
            .filter(|&volume| is_changing(&state, volume))
            .collect()
    }

    /// The partners that this shard does not hear, and on shard 0 also the nodes.
    fn silent(&self) -> BTreeSet<NodeShard> {
        let (state, mut all) = (self.cluster.state(), self.groups.partners());
        all.extend(
            state.nodes().filter(|_| self.shard == ShardId(0)).map(|node| node.id.first_shard()),
        );
        all.retain(|&place| !self.links.is_up(place));
        all
    }

    /// What administrators and failing disks have asked of the planner.
    fn requests(&self) -> (bool, Vec<Duty>, Vec<PoolId>, Vec<Goal>) {
        let state = self.cluster.state();
        let leaving = state.pools().filter(|pool| pool.disk.is_leaving());
        let duties = state.nodes().map(|node| node.duty).collect();
        let goals =
            state.volumes().filter(|volume| volume.has_goal()).map(|volume| volume.goal).collect();
        (state.is_planner_paused(), duties, leaving.map(|pool| pool.id).collect(), goals)
    }

    /// How many nodes with a lower id could plan.
    fn rank(&self) -> usize {
        let state = self.cluster.state();
        let pools =
            state.pools().filter(|pool| pool.shard == ShardId(0) && pool.state == PoolState::Ok);
        pools.filter(|pool| pool.node < self.config.node && self.admin.is_linked(pool.node)).count()
    }

    /// Whether it is worth asking for reports.
    fn may_have_work(&self, watch: &WatchV1) -> bool {
        let (state, patience) = (self.cluster.state(), self.config.patience);
        let is_over = |seconds, limit: Option<Duration>| {
            limit.is_some_and(|limit| seconds >= limit.as_secs())
        };
        let is_going = |pool: &&Pool| {
            let silence = watch.silent_seconds.get(&pool.node.first_shard().number());
            let duty = state.node(pool.node).map(|node| node.duty);
            matches!(duty, Some(Duty::Draining | Duty::Leaving))
                || pool.state != PoolState::Ok
                || pool.disk.is_leaving()
                || silence.is_some_and(|&seconds| is_over(seconds, patience.failed_pool()))
        };
        let places = BTreeSet::from_iter(state.pools().map(Pool::place)).len();
        let is_due = is_over(watch.settled_seconds, patience.balance())
            || state.pools().filter(is_going).any(|pool| state.replica_count_of(pool.id) > 0);
        let mut movable = state.volumes().filter(|volume| volume.part.replicas.len() < places);
        let shares_node = |volume: &Volume| {
            let mut nodes = BTreeSet::new();
            !state.replicas_of(volume.part.group_id).all(|replica| nodes.insert(replica.node))
        };
        let is_moved = |volume: &Volume| {
            volume.part.change().is_some_and(|change| change.motive != Motive::Asked)
        };
        let is_awaited = |replica: &Replica| {
            replica.state == ReplicaState::Creating && self.admin.is_linked(replica.node)
        };
        let lacks_replica = |volume: &Volume| {
            volume.phase == VolumePhase::Ready
                && state.replicas_of(volume.part.group_id).any(is_awaited)
        };
        state.volumes().any(Volume::has_goal)
            || movable.any(|volume| {
                is_due || is_moved(volume) || shares_node(volume) || lacks_replica(volume)
            })
    }

    async fn plan_and_propose(&self, recorder: &mut Recorder) -> Vec<Move> {
        let seen = self.admin.observe(Cover::All).await;
        let overshoots = self.env.is_planted(PlantedBug::BalanceOvershoots);
        let moves = planner::plan_planted(&seen, self.config.patience, overshoots);
        for one in &moves {
            let Turn::Due(command) = &one.turn else { continue };
            if let Err(error) = self.admin.decide(command.clone()).await {
                tracing::debug!(%error, "the plan is out of date");
                break;
            }
            recorder.record(self, in_words(&seen.state, one)).await;
        }
        moves
    }
}

fn is_changing(state: &ClusterState, volume: VolumeId) -> bool {
    state.volume(volume).is_some_and(|volume| volume.part.change().is_some())
}

fn in_words(state: &ClusterState, one: &Move) -> String {
    let volume = state.volume(one.volume).expect("the plan is of this state");
    if one.from.is_none() || one.to.is_none() {
        let does =
            if volume.part.change().is_some() { "no longer changes" } else { "begins to change" };
        return format!(
            "{}: volume {} {does} its number of replicas",
            one.motive.name(),
            handle(volume)
        );
    }
    let name = |place: NodeShard| {
        let node = state.node(place.node).map_or("", |node| &node.name);
        match state.pools_on(place.node).all(|pool| pool.shard == place.shard) {
            true => node.to_owned(),
            false => format!("{node} ({})", place.shard),
        }
    };
    let [from, to] = [one.from, one.to].map(|place| place.map_or_default(name));
    let does = if volume.part.change().is_some() { "no longer moves" } else { "begins to move" };
    format!("{}: volume {} {does} from {from} to {to}", one.motive.name(), handle(volume))
}
