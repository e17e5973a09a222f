//! Which changes of replicas may begin. The state machine and the planner share these checks.

use std::collections::BTreeSet;

use ballast_block::{PoolId, ReplicaId};

use crate::commands::backups::space;
use crate::commands::creation::CreateVolume;
use crate::commands::placement;
use crate::error::Error;
use crate::limits::MOVE_POOL_PERCENT_MAX;
use crate::model::{
    ClusterState, Duty, Obstacle, Pool, PoolError, PoolState, Replica, ReplicaError, ReplicaState,
    Volume, check_phase, check_replica_count, clones_of, handle, has_majority, in_maintenance,
    lacks_base, offered, offers_base, replica_room, source_of,
};

/// What `examine` says of each working one of a node's pools that passes. If none does, the
/// obstacle that is easiest to remove.
pub(crate) fn fitting<'a, T>(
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
) -> Result<(), Error> {
    let beside = offered(state, &source.part);
    let (mut found, mut obstacles) = (0, Vec::new());
    let suits =
        |pool: &Pool| placement::check_disk(pool, source.disks).and(check_room(state, pool, bytes));
    for node in state.nodes().filter(|node| beside.iter().all(|replica| replica.node != node.id)) {
        let fit = match node.duty {
            _ if clone.absent.contains(&node.id) => Err(Obstacle::Absent),
            Duty::Serving => fitting(state.pools_on(node.id), suits),
            Duty::Cordoned => Err(Obstacle::Cordoned),
            Duty::Draining => Err(Obstacle::Draining),
            Duty::Leaving => Err(Obstacle::Leaving),
        };
        match fit {
            Ok(_) => found += 1,
            Err(obstacle) => obstacles.push((node.name.clone(), obstacle)),
        }
    }
    if found < wanted {
        let (volume, has) = (clone.name.clone(), source.replica_count);
        return Err(ReplicaError::NoPlaceForClone { volume, has, obstacles }.into());
    }
    Ok(())
}

pub(crate) fn check_room(
    state: &ClusterState,
    pool: &Pool,
    needs_bytes: u64,
) -> Result<(), Obstacle> {
    let room_bytes = space::room(state, pool, MOVE_POOL_PERCENT_MAX);
    if needs_bytes > room_bytes || pool.space.free_bytes() == 0 {
        return Err(Obstacle::NoRoom { needs_bytes, room_bytes });
    }
    Ok(())
}

/// Whether `pool` may get a new replica, while those in `leaving` go.
pub(crate) fn check_pool(
    state: &ClusterState,
    volume: &Volume,
    pool: &Pool,
    leaving: &[ReplicaId],
) -> Result<(), Obstacle> {
    for old in
        state.all_replicas_of(volume.part.group_id).filter(|replica| replica.node == pool.node)
    {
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
    if replica_room(state, pool.id) == 0 {
        return Err(Obstacle::Crowded);
    }
    match source_of(state, volume).filter(|_| !offers_base(state, volume, pool.id)) {
        Some(source) => Err(Obstacle::NoBase(source.name.clone())),
        None => Ok(()),
    }
}

pub(crate) fn check_is_changeable(state: &ClusterState, volume: &Volume) -> Result<(), Error> {
    check_phase(&volume.name, volume.phase)?;
    if volume.part.change().is_some() {
        return Err(ReplicaError::ChangeInProgress { volume: volume.name.clone() }.into());
    }
    if !has_majority(state, &volume.part) {
        return Err(ReplicaError::VolumeLostMajority { volume: volume.name.clone() }.into());
    }
    Ok(())
}

/// Whether that change may begin. Returns how many replicas the volume is to have afterwards.
pub(crate) fn check_begin(
    state: &ClusterState,
    volume: &Volume,
    add: &[PoolId],
    drop: &[ReplicaId],
) -> Result<u32, Error> {
    check_is_changeable(state, volume)?;
    let name = || volume.name.clone();
    let mut nodes = BTreeSet::new();
    for &pool in add {
        let pool = state.pool(pool).ok_or(PoolError::UnknownPool { pool })?;
        nodes.insert(pool.node);
        check_pool(state, volume, pool, drop).map_err(|obstacle| {
            no_place(volume, 1, 0, vec![(state.node_name(pool.node), obstacle)])
        })?;
    }
    let stay: Vec<&Replica> = state
        .replicas_of(volume.part.group_id)
        .filter(|replica| !drop.contains(&replica.id))
        .collect();
    let is_move = (add.len(), drop.len()) == (1, 1);
    let are_distinct =
        nodes.len() == add.len() && stay.len() + drop.len() == volume.part.replicas.len();
    let keeps_lost = stay.iter().any(|replica| replica.is_lost());
    if !are_distinct || !(is_move || drop.is_empty() || add.is_empty() && !keeps_lost) {
        // A repair or a lost pool has come between the plan and this.
        return Err(ReplicaError::ReplicasMovedOn { volume: name() }.into());
    }
    if is_move {
        return Ok(volume.replica_count);
    }
    let count = (stay.len() + add.len()) as u32;
    check_replica_count(&volume.name, count)?;
    let is_wider = |clone: &&Volume| add.is_empty() && clone.replica_count_max() > count;
    match clones_of(state, volume).into_iter().find(is_wider) {
        Some(wider) => {
            let (clone, has) = (handle(wider), wider.replica_count_max());
            Err(ReplicaError::CloneHasMoreReplicas { volume: name(), count, clone, has }.into())
        }
        None => Ok(count),
    }
}

/// The error for a volume that has `found` places for `wanted` new replicas.
pub(crate) fn no_place(
    volume: &Volume,
    wanted: usize,
    found: usize,
    obstacles: Vec<(String, Obstacle)>,
) -> Error {
    let volume = volume.name.clone();
    match lacks_base(&obstacles) {
        true => ReplicaError::NoPlaceBesideSource { volume, wanted, found, obstacles }.into(),
        false => ReplicaError::NoPlaceForReplica { volume, wanted, found, obstacles }.into(),
    }
}
