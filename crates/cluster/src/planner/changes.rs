//! Turns a wish into the command that begins a change of replicas.

use std::collections::{BTreeMap, BTreeSet};

use ballast_block::{GroupId, NodeId, NodeShard, PoolId, ReplicaId, ShardId};

use crate::commands::placement::{self, Rank};
use crate::commands::replicas::checks::{
    check_begin, check_is_changeable, check_pool, check_room, fitting, no_place,
};
use crate::commands::replicas::{Step, verifies_reductions};
use crate::error::Error;
use crate::health::Observation;
use crate::machine::Command;
use crate::model::{
    ClusterState, Motive, Obstacle, Pool, PoolError, Replica, ReplicaError, Stage, Volume,
    check_replica_count, clones_in_the_way, handle, has_majority, in_maintenance, moving_with,
};

/// Clones of one source that follow it at a time: enough to hide the pauses between the steps of
/// small ones, and few enough to leave the new pool to its hosts.
const CLONES_MOVING_MAX: usize = 4;

/// What an administrator wants of a volume's replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wish {
    /// That many: 1, 3 or 5.
    Count(u32),
    /// One of them on another node.
    Move {
        from: NodeId,
        /// The node that gets it; `None` = the best.
        to: Option<NodeId>,
    },
    /// One of them in another pool, which may be of the same node.
    Place { from: NodeShard, to: PoolId },
}

/// What a plan needs to know beyond the cluster's state.
#[derive(Clone, Debug, Default)]
pub struct Observed {
    /// The nodes that don't answer. They get no replica.
    pub absent: Vec<NodeId>,
    /// The same for single pools.
    pub silent: Vec<PoolId>,
    /// The nodes whose replicas are in sync, those that are best kept first.
    pub in_sync: Vec<NodeId>,
    /// What the volume and its clones each hold, with their snapshots.
    pub bytes: BTreeMap<GroupId, u64>,
    pub motive: Motive,
    /// The user accepts that replicas are dropped without a verification.
    pub skip_verify: bool,
}

/// How a wish is to be fulfilled.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Plan {
    /// Begins the change.
    pub command: Command,
    /// The change only drops replicas. Unless [`verifies_reductions`], the caller must verify the
    /// volume before it proposes the command.
    pub is_reduction: bool,
    /// The pools of the new replicas, and about how much each gets.
    pub(crate) targets: Vec<PoolId>,
    pub(crate) bytes: u64,
}

impl Observed {
    /// What the reports say of a volume and its clones.
    pub fn of(seen: &Observation, volume: &Volume, motive: Motive) -> Self {
        // Keeping the writer's replica saves its host a hop, and the leader's a change of leader.
        let leader = seen.leader(volume.part.group_id);
        let rank =
            |node: &NodeId| leader.map(|(at, report)| (node.0 != report.writer_node, *node != at));
        let good = seen.counted(volume).filter(|replica| seen.is_good(replica));
        let mut in_sync: Vec<NodeId> = good.map(|replica| replica.node).collect();
        in_sync.sort_by_key(rank);
        let held = |volume: &Volume| Some((volume.part.group_id, seen.held_bytes(volume)?));
        let has_clones = volume.snapshots.iter().any(|snapshot| snapshot.clones > 0);
        let others = seen.state.volumes().take_while(|_| has_clones);
        let bytes = others.chain([volume]).filter_map(held).collect();
        Self { in_sync, bytes, motive, ..seen.absences() }
    }

    fn answers(&self, pool: &Pool) -> bool {
        !self.absent.contains(&pool.node) && !self.silent.contains(&pool.id)
    }

    fn bytes_of(&self, groups: impl IntoIterator<Item = GroupId>) -> u64 {
        groups.into_iter().filter_map(|id| self.bytes.get(&id)).sum()
    }
}

/// `None` if the wish is fulfilled, or on its way.
pub fn plan(
    state: &ClusterState,
    volume: &Volume,
    wish: Wish,
    observed: &Observed,
) -> Result<Option<Plan>, Error> {
    if is_granted(state, volume, wish) {
        return Ok(None);
    }
    check_is_changeable(state, volume)?;
    let find = |node: NodeId, shard: Option<ShardId>| {
        let mut there =
            state.replicas_of(volume.part.group_id).filter(|replica| replica.node == node);
        let found =
            there.find(|replica| shard.is_none_or(|shard| state.place_of(replica).shard == shard));
        let (volume, node) = (volume.name.clone(), state.node_name(node));
        found.ok_or(ReplicaError::NoReplicaOnNode { volume, node })
    };
    let bytes = observed.bytes_of(match wish {
        Wish::Move { from: node, .. } | Wish::Place { from: NodeShard { node, .. }, .. } => {
            moving_with(state, volume, node)
        }
        Wish::Count(_) => vec![volume.part.group_id],
    });
    let choose = |count, old, among| choose(state, volume, (count, bytes), (old, among), observed);
    let (add, drop) = match wish {
        Wish::Move { from, to } => {
            let old = find(from, None)?;
            (choose(1, Some(old), to.map_or(Among::Others, Among::Node))?, vec![old.id])
        }
        Wish::Place { from, to } => {
            let pool = state.pool(to).ok_or(PoolError::UnknownPool { pool: to })?;
            let old = find(from.node, Some(from.shard))?;
            (choose(1, Some(old), Among::Pool(pool))?, vec![old.id])
        }
        Wish::Count(count) => {
            check_replica_count(&volume.name, count)?;
            match (count as usize).checked_sub(volume.part.replicas.len()) {
                Some(more) => (choose(more, None, Among::Others)?, Vec::new()),
                None => (Vec::new(), surplus(state, volume, count, observed)?),
            }
        }
    };
    check_begin(state, volume, &add, &drop)?;
    check_clones_can_follow(state, volume, (&add, &drop), observed)?;
    let (is_reduction, targets) = (add.is_empty() && !drop.is_empty(), add.clone());
    let skip_verify = observed.skip_verify && is_reduction && verifies_reductions(state);
    let begin = Step::Begin { add, drop, bytes, motive: observed.motive, skip_verify };
    Ok(Some(Plan { command: volume.change_command(begin), is_reduction, targets, bytes }))
}

/// Checks the clones on the replicas that leave, because a change can't be cancelled once one of
/// them follows. Without a new replica, they may all go to any one of those that stay.
fn check_clones_can_follow(
    state: &ClusterState,
    volume: &Volume,
    (add, drop): (&[PoolId], &[ReplicaId]),
    observed: &Observed,
) -> Result<(), Error> {
    let moving = drop.iter().flat_map(|id| moving_with(state, volume, state.replicas[id].node));
    let moving: BTreeSet<GroupId> = moving.filter(|&id| id != volume.part.group_id).collect();
    let answers = |replica: &&Replica| {
        replica.state.may_serve() && observed.answers(&state.pools[&replica.pool])
    };
    for clone in moving.iter().filter_map(|&id| state.volume_of_group(id)) {
        let answering = state.replicas_of(clone.part.group_id).filter(answers).count();
        if has_majority(state, &clone.part) && answering * 2 <= clone.part.replicas.len() {
            let (volume, clone) = (volume.name.clone(), handle(clone));
            return Err(ReplicaError::CloneIsDown { volume, clone }.into());
        }
    }
    let staying =
        state.replicas_of(volume.part.group_id).filter(|replica| !drop.contains(&replica.id));
    for stays in staying.filter(|_| add.is_empty()) {
        let may_come =
            |id: &GroupId| state.members_of(*id).all(|replica| replica.node != stays.node);
        let coming: Vec<GroupId> = moving.iter().copied().filter(may_come).collect();
        if !coming.is_empty()
            && let Err(obstacle) =
                check_room(state, &state.pools[&stays.pool], observed.bytes_of(coming))
        {
            let (volume, node) = (volume.name.clone(), state.node_name(stays.node));
            return Err(ReplicaError::NoRoomForClones { volume, node, obstacle }.into());
        }
    }
    Ok(())
}

/// The command that moves the next clone off the replicas that leave `source`, if one may begin.
/// The source's plan has counted its space.
pub fn plan_for_clone(state: &ClusterState, source: &Volume) -> Option<Command> {
    let clones = clones_in_the_way(state, source);
    let moving = clones.iter().filter(|(clone, _)| clone.part.change().is_some()).count();
    if source.part.is_verifying() || moving >= CLONES_MOVING_MAX {
        return None;
    }
    let to = source.part.joining().first().map(|id| state.replicas[id].pool);
    let observed = Observed { motive: source.part.change()?.motive, ..Observed::default() };
    clones.into_iter().find_map(|(clone, replica)| {
        let beside = to.map(|to| Wish::Place { from: state.place_of(replica), to });
        // A clone with fewer replicas than its source may have one on the new pool already.
        let mut wishes = beside.into_iter().chain([Wish::Move { from: replica.node, to: None }]);
        wishes.find_map(|wish| plan(state, clone, wish, &observed).ok())?.map(|plan| plan.command)
    })
}

fn is_granted(state: &ClusterState, volume: &Volume, wish: Wish) -> bool {
    let has = |ids: &[ReplicaId], node| ids.iter().any(|id| state.replicas[id].node == node);
    let is_in = |ids: &[ReplicaId], pool| ids.iter().any(|id| state.replicas[id].pool == pool);
    match (volume.part.change(), wish) {
        (Some(change), _) if change.stage == Stage::Cancelled => false,
        (Some(change), Wish::Count(count)) => {
            change.replica_count == count && volume.part.replicas_after().len() == count as usize
        }
        (Some(change), Wish::Move { from, to }) => {
            has(&change.drop, from) && to.map_or(!change.add.is_empty(), |to| has(&change.add, to))
        }
        (Some(change), Wish::Place { from, to }) => {
            has(&change.drop, from.node) && is_in(&change.add, to)
        }
        (None, Wish::Place { from, to }) => {
            let is_left = |replica: &Replica| state.place_of(replica) == from && replica.pool != to;
            is_in(&volume.part.replicas, to)
                && !state.replicas_of(volume.part.group_id).any(is_left)
        }
        (None, Wish::Count(count)) => {
            volume.replica_count == count && volume.part.replicas.len() == count as usize
        }
        (None, Wish::Move { from, to }) => {
            !has(&volume.part.replicas, from) && to.is_some_and(|to| has(&volume.part.replicas, to))
        }
    }
}

/// The replicas to drop, so that the best `count` stay.
fn surplus(
    state: &ClusterState,
    volume: &Volume,
    count: u32,
    observed: &Observed,
) -> Result<Vec<ReplicaId>, Error> {
    let mut all: Vec<&Replica> = state.replicas_of(volume.part.group_id).collect();
    let mut fit = observed.in_sync.clone();
    fit.retain(|&node| !in_maintenance(state, node));
    let in_sync = all.iter().filter(|replica| fit.contains(&replica.node)).count();
    if in_sync < count as usize {
        return Err(ReplicaError::TooFewReplicasInSync {
            volume: volume.name.clone(),
            count,
            in_sync,
        }
        .into());
    }
    all.sort_by_key(|replica| {
        let disk = state.pools[&replica.pool].disk;
        let place = placement::place_among(&fit, replica.node);
        (place == fit.len(), disk.is_leaving(), disk.condition, !disk.is_of(volume.disks), place)
    });
    Ok(all[count as usize..].iter().map(|replica| replica.id).collect())
}

/// Where a new replica may go.
#[derive(Clone, Copy)]
enum Among<'a> {
    /// The nodes that have none.
    Others,
    Node(NodeId),
    Pool(&'a Pool),
}

/// The best pools for `wanted` new replicas of `bytes` each, while `old` leaves.
fn choose(
    state: &ClusterState,
    volume: &Volume,
    (wanted, bytes): (usize, u64),
    (old, among): (Option<&Replica>, Among<'_>),
    observed: &Observed,
) -> Result<Vec<PoolId>, Error> {
    let (only_node, only_pool) = match among {
        Among::Others => (None, None),
        Among::Node(node) => (Some(node), None),
        Among::Pool(pool) => (Some(pool.node), Some(pool.id)),
    };
    // Only a named pool keeps the replica on its node, so a repeated request does not move it on.
    let makes_way = Vec::from_iter(old.filter(|_| only_pool.is_some()).map(|replica| replica.id));
    let examine = |pool: &Pool| {
        check_pool(state, volume, pool, &makes_way)?;
        if !observed.answers(pool) {
            return Err(Obstacle::Absent);
        }
        check_room(state, pool, bytes)?;
        placement::rank(state, pool).ok_or(Obstacle::Crowded)
    };
    let (mut ranks, mut obstacles) = (Vec::new(), Vec::new());
    for node in state.nodes().filter(|node| only_node.is_none_or(|only| only == node.id)) {
        let pools = state.pools_on(node.id).filter(|pool| only_pool.is_none_or(|id| id == pool.id));
        match fitting(pools, examine) {
            Ok(fit) => ranks.push(fit),
            Err(Obstacle::HasReplica) if only_node.is_none() => {}
            Err(obstacle) => obstacles.push((node.name.clone(), obstacle)),
        }
    }
    if ranks.len() < wanted {
        return Err(no_place(volume, wanted, ranks.len(), obstacles));
    }
    let staying = state.replicas_of(volume.part.group_id).filter(|&replica| Some(replica) != old);
    let staying = staying.map(|replica| replica.pool).collect();
    let is_slow = |(.., pool): &Rank| !state.pools[pool].disk.is_sound();
    let best = placement::pick(state, ranks.concat(), wanted, staying, is_slow);
    Ok(best.into_iter().map(|(.., pool)| pool).collect())
}

impl Observation {
    /// The nodes and pools that don't answer, for planning a change of replicas.
    pub fn absences(&self) -> Observed {
        let nodes = self.state.nodes().map(|node| node.id);
        let silent = self.state.pools().filter(|pool| self.shard_report(pool.place()).is_none());
        Observed {
            absent: nodes.filter(|&node| self.reports_of(node).next().is_none()).collect(),
            silent: silent.map(|pool| pool.id).collect(),
            ..Observed::default()
        }
    }
}
