//! Turns a wish into the first step of a change, and says which changes may begin. Changes nothing.

use std::collections::{BTreeMap, BTreeSet};

use ballast_block::{GroupId, NodeId, NodeShard, PoolId, ReplicaId, ShardId};

use super::clones::{
    clones_in_the_way, clones_of, has_majority, moving_with, offered, offers_base, source_of,
};
use super::{ChangeRefusal, Motive, Obstacle, Stage, Step};
use crate::command::{Command, CreateVolume};
use crate::error::Refusal;
use crate::health::Observation;
use crate::health::handle;
use crate::limits::MOVE_POOL_PERCENT_MAX;
use crate::placement;
use crate::records::{Pool, PoolState, Replica, ReplicaState, Volume, VolumePhase};
use crate::roster::Duty;
use crate::state::ClusterState;
use crate::stops::in_maintenance;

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
        /// The node that has it.
        from: NodeId,
        /// The node that gets it; `None` = the best.
        to: Option<NodeId>,
    },
    /// One of them in another pool, which may be of the same node.
    Place {
        /// The shard that has it.
        from: NodeShard,
        /// The pool that gets it.
        to: PoolId,
    },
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
    /// Why the change is made.
    pub motive: Motive,
}

impl Observed {
    /// What the reports say of a volume and its clones.
    pub fn of(seen: &Observation, volume: &Volume, motive: Motive) -> Self {
        // Keeping the writer's replica saves its host a hop, and the leader's a change of leader.
        let leader = seen.leader(volume.group_id);
        let rank =
            |node: &NodeId| leader.map(|(at, report)| (node.0 != report.writer_node, *node != at));
        let good = seen.counted(volume).filter(|replica| seen.is_good(replica));
        let mut in_sync: Vec<NodeId> = good.map(|replica| replica.node).collect();
        in_sync.sort_by_key(rank);
        let held = |volume: &Volume| {
            let report = seen.measured_by(volume)?;
            Some((volume.group_id, report.used_bytes? + report.history_bytes))
        };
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

/// The command that begins the change. `None` if the wish is fulfilled, or on its way.
pub fn plan(
    state: &ClusterState,
    volume: &Volume,
    wish: Wish,
    observed: &Observed,
) -> Result<Option<Command>, Refusal> {
    if is_granted(state, volume, wish) {
        return Ok(None);
    }
    check_is_changeable(state, volume)?;
    let find = |node: NodeId, shard: Option<ShardId>| {
        let mut there = state.replicas_of(volume.group_id).filter(|replica| replica.node == node);
        let found =
            there.find(|replica| shard.is_none_or(|shard| state.place_of(replica).shard == shard));
        let (volume, node) = (volume.name.clone(), name_of(state, node));
        found.ok_or(ChangeRefusal::NoReplicaThere { volume, node })
    };
    let bytes = observed.bytes_of(match wish {
        Wish::Move { from: node, .. } | Wish::Place { from: NodeShard { node, .. }, .. } => {
            moving_with(state, volume, node)
        }
        Wish::Count(_) => vec![volume.group_id],
    });
    let choose = |count, old, among| choose(state, volume, (count, bytes), (old, among), observed);
    let (add, drop) = match wish {
        Wish::Move { from, to } => {
            let old = find(from, None)?;
            (choose(1, Some(old), to.map_or(Among::Others, Among::Node))?, vec![old.id])
        }
        Wish::Place { from, to } => {
            let pool = state.pool(to).ok_or(Refusal::UnknownPool { pool: to })?;
            let old = find(from.node, Some(from.shard))?;
            (choose(1, Some(old), Among::Pool(pool))?, vec![old.id])
        }
        Wish::Count(count) => {
            check_count(volume, count)?;
            match (count as usize).checked_sub(volume.replicas.len()) {
                Some(more) => (choose(more, None, Among::Others)?, Vec::new()),
                None => (Vec::new(), surplus(state, volume, count, observed)?),
            }
        }
    };
    check_begin(state, volume, &add, &drop)?;
    check_clones_can_follow(state, volume, (&add, &drop), observed)?;
    Ok(Some(volume.change_command(Step::Begin { add, drop, bytes, motive: observed.motive })))
}

/// Checks the clones on the replicas that leave, because a change can't be cancelled once one of
/// them follows. Without a new replica, they may all go to any one of those that stay.
fn check_clones_can_follow(
    state: &ClusterState,
    volume: &Volume,
    (add, drop): (&[PoolId], &[ReplicaId]),
    observed: &Observed,
) -> Result<(), ChangeRefusal> {
    let moving = drop.iter().flat_map(|id| moving_with(state, volume, state.replicas[id].node));
    let moving: BTreeSet<GroupId> = moving.filter(|&id| id != volume.group_id).collect();
    let answers = |replica: &&Replica| {
        replica.state.may_serve() && observed.answers(&state.pools[&replica.pool])
    };
    for clone in moving.iter().filter_map(|&id| state.volume_of_group(id)) {
        let answering = state.replicas_of(clone.group_id).filter(answers).count();
        if has_majority(state, clone) && answering * 2 <= clone.replicas.len() {
            let (volume, clone) = (volume.name.clone(), handle(clone));
            return Err(ChangeRefusal::CloneIsDown { volume, clone });
        }
    }
    let staying = state.replicas_of(volume.group_id).filter(|replica| !drop.contains(&replica.id));
    for stays in staying.filter(|_| add.is_empty()) {
        let may_come =
            |id: &GroupId| state.members_of(*id).all(|replica| replica.node != stays.node);
        let coming: Vec<GroupId> = moving.iter().copied().filter(may_come).collect();
        if !coming.is_empty()
            && let Err(obstacle) =
                check_room(state, &state.pools[&stays.pool], observed.bytes_of(coming))
        {
            let (volume, node) = (volume.name.clone(), name_of(state, stays.node));
            return Err(ChangeRefusal::NoRoomForClones { volume, node, obstacle });
        }
    }
    Ok(())
}

/// The command that moves the next clone off the replicas that leave `source`, if one may begin.
/// The source's plan has counted its space.
pub fn plan_for_clone(state: &ClusterState, source: &Volume) -> Option<Command> {
    let clones = clones_in_the_way(state, source);
    if clones.iter().filter(|(clone, _)| clone.change().is_some()).count() >= CLONES_MOVING_MAX {
        return None;
    }
    let to = source.joining().first().map(|id| state.replicas[id].pool);
    let observed = Observed { motive: source.change()?.motive, ..Observed::default() };
    clones.into_iter().find_map(|(clone, replica)| {
        let beside = to.map(|to| Wish::Place { from: state.place_of(replica), to });
        // A clone with fewer replicas than its source may have one on the new pool already.
        let mut wishes = beside.into_iter().chain([Wish::Move { from: replica.node, to: None }]);
        wishes.find_map(|wish| plan(state, clone, wish, &observed).ok())?
    })
}

fn is_granted(state: &ClusterState, volume: &Volume, wish: Wish) -> bool {
    let has = |ids: &[ReplicaId], node| ids.iter().any(|id| state.replicas[id].node == node);
    let is_in = |ids: &[ReplicaId], pool| ids.iter().any(|id| state.replicas[id].pool == pool);
    match (volume.change(), wish) {
        (Some(change), _) if change.stage == Stage::Cancelled => false,
        (Some(change), Wish::Count(count)) => {
            change.replica_count == count && volume.replicas_after().len() == count as usize
        }
        (Some(change), Wish::Move { from, to }) => {
            has(&change.drop, from) && to.map_or(!change.add.is_empty(), |to| has(&change.add, to))
        }
        (Some(change), Wish::Place { from, to }) => {
            has(&change.drop, from.node) && is_in(&change.add, to)
        }
        (None, Wish::Place { from, to }) => {
            let is_left = |replica: &Replica| state.place_of(replica) == from && replica.pool != to;
            is_in(&volume.replicas, to) && !state.replicas_of(volume.group_id).any(is_left)
        }
        (None, Wish::Count(count)) => {
            volume.replica_count == count && volume.replicas.len() == count as usize
        }
        (None, Wish::Move { from, to }) => {
            !has(&volume.replicas, from) && to.is_some_and(|to| has(&volume.replicas, to))
        }
    }
}

fn name_of(state: &ClusterState, node: NodeId) -> String {
    state.node(node).map_or_else(|| node.to_string(), |node| node.name.clone())
}

/// The replicas to drop, so that the best `count` stay.
fn surplus(
    state: &ClusterState,
    volume: &Volume,
    count: u32,
    observed: &Observed,
) -> Result<Vec<ReplicaId>, ChangeRefusal> {
    let mut all: Vec<&Replica> = state.replicas_of(volume.group_id).collect();
    let mut fit = observed.in_sync.clone();
    fit.retain(|&node| !in_maintenance(state, node));
    let in_sync = all.iter().filter(|replica| fit.contains(&replica.node)).count();
    if in_sync < count as usize {
        return Err(ChangeRefusal::TooFewInSync { volume: volume.name.clone(), count, in_sync });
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
) -> Result<Vec<PoolId>, ChangeRefusal> {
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
        let (volume, found) = (volume.name.clone(), ranks.len());
        return Err(ChangeRefusal::NoPlace { volume, wanted, found, obstacles });
    }
    let staying = state.replicas_of(volume.group_id).filter(|&replica| Some(replica) != old);
    let staying = staying.map(|replica| replica.pool).collect();
    let is_slow = |(.., pool): &placement::Rank| !state.pools[pool].disk.is_sound();
    let best = placement::pick(state, ranks.concat(), wanted, staying, is_slow);
    Ok(best.into_iter().map(|(.., pool)| pool).collect())
}

/// What `examine` says of each working one of a node's pools that passes. If none does, the
/// obstacle that is easiest to remove.
fn fitting<'a, T>(
    pools: impl Iterator<Item = &'a Pool>,
    examine: impl Fn(&Pool) -> Result<T, Obstacle>,
) -> Result<Vec<T>, Obstacle> {
    let (mut fit, mut obstacles) = (Vec::new(), Vec::new());
    for pool in pools.filter(|pool| pool.state == PoolState::Ok) {
        match examine(pool) {
            Ok(found) => fit.push(found),
            Err(obstacle) => obstacles.push(obstacle),
        }
    }
    let weight = |obstacle: &Obstacle| match obstacle {
        Obstacle::NoRoom { .. } | Obstacle::Absent | Obstacle::StillRemoving => 0,
        Obstacle::NoBase(_) => 2,
        _ => 1,
    };
    match fit.is_empty() {
        true => Err(obstacles.into_iter().min_by_key(weight).unwrap_or(Obstacle::NoPool)),
        false => Ok(fit),
    }
}

/// Whether a clone that begins beside `source` will find pools for `wanted` more replicas of
/// `bytes` each.
pub(crate) fn check_places(
    state: &ClusterState,
    (clone, source): (&CreateVolume, &Volume),
    wanted: usize,
    bytes: u64,
) -> Result<(), ChangeRefusal> {
    let beside = offered(state, source);
    let (mut found, mut obstacles) = (0, Vec::new());
    let suits =
        |pool: &Pool| placement::check_disk(pool, source).and(check_room(state, pool, bytes));
    for node in state.nodes().filter(|node| beside.iter().all(|replica| replica.node != node.id)) {
        match fitting(state.pools_on(node.id), suits) {
            _ if clone.absent.contains(&node.id) => {
                obstacles.push((node.name.clone(), Obstacle::Absent));
            }
            _ if node.duty != Duty::Serving => {
                obstacles.push((node.name.clone(), Obstacle::Cordoned))
            }
            Ok(_) => found += 1,
            Err(obstacle) => obstacles.push((node.name.clone(), obstacle)),
        }
    }
    if found < wanted {
        let (volume, has) = (clone.name.clone(), source.replica_count);
        return Err(ChangeRefusal::NoPlaceForClone { volume, has, obstacles });
    }
    Ok(())
}

fn check_room(state: &ClusterState, pool: &Pool, needs_bytes: u64) -> Result<(), Obstacle> {
    let room_bytes = room(state, pool);
    if needs_bytes > room_bytes || pool.space.free_bytes() == 0 {
        return Err(Obstacle::NoRoom { needs_bytes, room_bytes });
    }
    Ok(())
}

/// The bytes that a pool can take beyond the changes that are open. What those have copied so far
/// counts twice.
fn room(state: &ClusterState, pool: &Pool) -> u64 {
    let changes = state.volumes().filter_map(Volume::change);
    let coming =
        changes.filter(|change| change.add.iter().any(|id| state.replicas[id].pool == pool.id));
    let taken = coming.map(|change| change.bytes).fold(pool.space.used_bytes, u64::saturating_add);
    (pool.space.capacity_bytes / 100 * MOVE_POOL_PERCENT_MAX).saturating_sub(taken)
}

/// Whether `pool` may get a new replica, while those in `leaving` go.
fn check_pool(
    state: &ClusterState,
    volume: &Volume,
    pool: &Pool,
    leaving: &[ReplicaId],
) -> Result<(), Obstacle> {
    for old in state.all_replicas_of(volume.group_id).filter(|replica| replica.node == pool.node) {
        let is_beside = state.place_of(old) != pool.place();
        match old.state {
            ReplicaState::Removing if is_beside => {}
            ReplicaState::Removing => return Err(Obstacle::StillRemoving),
            _ if is_beside && leaving.contains(&old.id) => {}
            _ => return Err(Obstacle::HasReplica),
        }
    }
    if pool.state != PoolState::Ok {
        return Err(Obstacle::NoPool);
    }
    placement::check_is_open(state, pool, volume)?;
    if in_maintenance(state, pool.node) {
        return Err(Obstacle::InMaintenance);
    }
    if crate::disks::replica_room(state, pool.id) == 0 {
        return Err(Obstacle::Crowded);
    }
    match source_of(state, volume).filter(|_| !offers_base(state, volume, pool.id)) {
        Some(source) => Err(Obstacle::NoBase(source.name.clone())),
        None => Ok(()),
    }
}

pub(crate) fn check_count(volume: &Volume, replicas: u32) -> Result<(), Refusal> {
    match replicas {
        1 | 3 | 5 => Ok(()),
        _ => Err(Refusal::ReplicaCountInvalid { name: volume.name.clone(), replicas }),
    }
}

fn check_is_changeable(state: &ClusterState, volume: &Volume) -> Result<(), Refusal> {
    let name = volume.name.clone();
    match volume.phase {
        VolumePhase::Creating => Err(Refusal::VolumeNotReady { name }),
        VolumePhase::Deleting => Err(Refusal::VolumeBeingDeleted { name }),
        _ if volume.change().is_some() => Err(ChangeRefusal::Busy { volume: name }.into()),
        _ if !has_majority(state, volume) => Err(ChangeRefusal::NoMajority { volume: name }.into()),
        VolumePhase::Ready => Ok(()),
    }
}

/// Whether that change may begin. Returns how many replicas the volume is to have afterwards.
pub(super) fn check_begin(
    state: &ClusterState,
    volume: &Volume,
    add: &[PoolId],
    drop: &[ReplicaId],
) -> Result<u32, Refusal> {
    check_is_changeable(state, volume)?;
    let name = || volume.name.clone();
    let mut nodes = BTreeSet::new();
    for &pool in add {
        let pool = state.pool(pool).ok_or(Refusal::UnknownPool { pool })?;
        nodes.insert(pool.node);
        check_pool(state, volume, pool, drop).map_err(|obstacle| {
            let obstacles = vec![(name_of(state, pool.node), obstacle)];
            ChangeRefusal::NoPlace { volume: name(), wanted: 1, found: 0, obstacles }
        })?;
    }
    let stay: Vec<&Replica> =
        state.replicas_of(volume.group_id).filter(|replica| !drop.contains(&replica.id)).collect();
    let is_move = (add.len(), drop.len()) == (1, 1);
    let are_distinct = nodes.len() == add.len() && stay.len() + drop.len() == volume.replicas.len();
    let keeps_lost = stay.iter().any(|replica| replica.state == ReplicaState::Lost);
    if !are_distinct || !(is_move || drop.is_empty() || add.is_empty() && !keeps_lost) {
        // A repair or a lost pool has come between the plan and this.
        return Err(ChangeRefusal::MovedOn { volume: name() }.into());
    }
    if is_move {
        return Ok(volume.replica_count);
    }
    let count = (stay.len() + add.len()) as u32;
    check_count(volume, count)?;
    let is_wider = |clone: &&Volume| add.is_empty() && clone.replica_count_max() > count;
    match clones_of(state, volume).into_iter().find(is_wider) {
        Some(it) => {
            let (clone, has) = (handle(it), it.replica_count_max());
            Err(ChangeRefusal::CloneIsWider { volume: name(), count, clone, has }.into())
        }
        None => Ok(count),
    }
}
