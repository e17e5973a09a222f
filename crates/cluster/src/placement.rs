//! Where the replicas of a new volume go: on different nodes, on pools of one shard number, the
//! same choice on every replica of the cluster group.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use ballast_block::limits::POOL_REPLICAS_MAX;
use ballast_block::{Feature, NodeId, PoolId, ShardId};

use crate::changes::{Obstacle, offers_base};
use crate::command::CreateVolume;
use crate::disks::{Condition, DiskRefusal};
use crate::domains;
use crate::error::Refusal;
use crate::records::{Pool, PoolState, ReplicaState, Volume};
use crate::roster::{Duty, RosterRefusal};
use crate::state::ClusterState;
use crate::stops::in_maintenance;

/// A pool's sort key; the lowest is best.
pub type Rank = (Reverse<u64>, usize, NodeId, PoolId);

/// What speaks against a pool, the least first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Doubt {
    Disk(Condition),
    Absent,
}

/// A shard number's sort key; the lowest is best. In order: the doubts about the chosen pools (the
/// worst first), preferred nodes left out (most preferred first), free space of the worst chosen
/// pool, replicas already on the chosen pools, and the number itself.
type ShardRank = (Vec<Doubt>, Vec<bool>, Reverse<u64>, usize, ShardId);

/// For one shard number: the nodes with a working pool, each with its best pool that has space.
type Candidates = BTreeMap<NodeId, Option<Rank>>;

/// Chooses a shard number, and for each replica a pool of that shard on a different node. Among
/// nodes with space, preferred ones come first, and absent ones or those with a slow or failing
/// disk last. Pools rank by the spread over zones and racks, then most free space, then fewest
/// replicas, then id. The shard number with the best pools wins.
///
/// Volumes are thin, so a pool needs some free space, not the volume's size.
pub fn choose(
    state: &ClusterState,
    command: &CreateVolume,
) -> Result<(ShardId, Vec<(NodeId, PoolId)>), Refusal> {
    let CreateVolume { name, replicas: wanted, preferred, absent, .. } = command;
    let registered = count(state.nodes().count());
    if registered < *wanted {
        return Err(Refusal::TooFewNodes { name: name.clone(), wanted: *wanted, registered });
    }
    let serving = count(state.nodes().filter(|it| it.duty == Duty::Serving).count());
    if serving < *wanted {
        return Err(RosterRefusal::TooFewServing {
            volume: name.clone(),
            wanted: *wanted,
            serving,
        }
        .into());
    }
    let shards = suitable(state, command)?;
    let mut best: Option<(ShardRank, Vec<Rank>)> = None;
    for (&shard, nodes) in &shards {
        let ranks: Vec<Rank> = nodes.values().copied().flatten().collect();
        let doubt = |&(.., node, pool): &Rank| match state.pools[&pool].disk.condition {
            _ if absent.contains(&node) || in_maintenance(state, node) => Doubt::Absent,
            condition => Doubt::Disk(condition),
        };
        let wish = |rank: &Rank| (doubt(rank), place_among(preferred, rank.2));
        let ranks = pick(state, ranks, *wanted as usize, Vec::new(), wish);
        if count(ranks.len()) < *wanted {
            continue;
        }
        let Some(worst) = ranks.iter().map(|(free, ..)| *free).max() else { continue };
        let left_out = |node: &NodeId| ranks.iter().all(|rank| rank.2 != *node);
        let left_out: Vec<bool> = preferred.iter().map(left_out).collect();
        let replicas = ranks.iter().map(|(_, replicas, ..)| replicas).sum();
        let mut doubts = Vec::from_iter(ranks.iter().map(doubt));
        doubts.sort_unstable_by(|a, b| b.cmp(a));
        let rank = (doubts, left_out, worst, replicas, shard);
        if best.as_ref().is_none_or(|(best, _)| rank < *best) {
            best = Some((rank, ranks));
        }
    }
    let Some(((.., shard), ranks)) = best else { return Err(shortage(&shards, name, *wanted)) };
    Ok((shard, ranks.into_iter().map(|(_, _, node, pool)| (node, pool)).collect()))
}

/// The pools that a new volume may use. Refuses it if only their disks make them too few.
fn suitable(
    state: &ClusterState,
    command: &CreateVolume,
) -> Result<BTreeMap<ShardId, Candidates>, DiskRefusal> {
    let &CreateVolume { disks, replicas: wanted, .. } = command;
    let serves = |pool: &Pool| state.nodes[&pool.node].duty == Duty::Serving;
    let shards = candidates(state, |it| serves(it) && it.disk.is_of(disks) && !it.disk.is_retired);
    let most = |shards: &BTreeMap<_, Candidates>| shards.values().map(|it| count(it.len())).max();
    let found = most(&shards).unwrap_or(0);
    if found < wanted && (disks.is_some() || most(&candidates(state, serves)) >= Some(wanted)) {
        return Err(DiskRefusal::TooFew { volume: command.name.clone(), disks, wanted, found });
    }
    Ok(shards)
}

/// Takes up to `wanted` pools for a volume that has replicas on `nodes`: by `wish`, then far from
/// each other, then by rank.
pub fn pick<K: Ord>(
    state: &ClusterState,
    mut left: Vec<Rank>,
    wanted: usize,
    mut nodes: Vec<NodeId>,
    wish: impl Fn(&Rank) -> K,
) -> Vec<Rank> {
    // Older programs apply the same log, and ignore labels.
    let spreads = state.level().has(Feature::Upkeep);
    let next = || {
        let key =
            |it: &Rank| (wish(it), spreads.then(|| domains::crowding(state, it.2, &nodes)), *it);
        let best = left.iter().copied().min_by_key(key)?;
        left.retain(|it| *it != best);
        nodes.push(best.2);
        Some(best)
    };
    std::iter::from_fn(next).take(wanted).collect()
}

/// Chooses a pool for one more replica of a volume, by the same ranking. `None` if the volume has
/// all its replicas, or no other node has a suitable pool. For a clone, only the pools of its base
/// are suitable.
pub fn choose_further(state: &ClusterState, volume: &Volume) -> Option<(NodeId, PoolId)> {
    // An open change may bring what the volume lacks.
    let is_complete = volume.changes.widening
        || volume
            .change()
            .is_some_and(|it| count(volume.replicas_after().len()) >= it.replica_count);
    if is_complete || count(volume.replicas.len()) >= volume.replica_count {
        return None;
    }
    let has_one = |node: &NodeId| state.all_replicas_of(volume.group_id).any(|it| it.node == *node);
    let suits =
        |it: &Pool| check_is_open(state, it, volume).is_ok() && offers_base(state, volume, it.id);
    let nodes = candidates(state, suits).remove(&volume.shard)?;
    let free = nodes.into_iter().filter(|(node, _)| !has_one(node));
    let (.., node, pool) = free.filter_map(|(_, best)| best).min()?;
    Some((node, pool))
}

/// Whether a pool's disk and its node's duty allow a new replica of `volume`.
pub fn check_is_open(state: &ClusterState, pool: &Pool, volume: &Volume) -> Result<(), Obstacle> {
    match state.nodes[&pool.node].duty {
        Duty::Leaving => Err(Obstacle::Cordoned),
        // A clone can only go where its base is.
        _ if volume.held().is_some() => Ok(()),
        Duty::Cordoned | Duty::Draining => Err(Obstacle::Cordoned),
        Duty::Serving => check_disk(pool, volume),
    }
}

/// Whether a pool's disk allows a new replica of `volume`.
pub fn check_disk(pool: &Pool, volume: &Volume) -> Result<(), Obstacle> {
    match volume.disks {
        Some(class) if !pool.disk.is_of(volume.disks) => Err(Obstacle::OtherClass(class)),
        _ if pool.disk.is_leaving() => Err(Obstacle::Retired),
        _ => Ok(()),
    }
}

/// The position of `node` in `preferred`. Unlisted nodes come last.
pub fn place_among(preferred: &[NodeId], node: NodeId) -> usize {
    preferred.iter().position(|it| *it == node).unwrap_or(preferred.len())
}

fn candidates(
    state: &ClusterState,
    suits: impl Fn(&Pool) -> bool,
) -> BTreeMap<ShardId, Candidates> {
    let replicas = replicas_per_pool(state);
    let mut shards: BTreeMap<ShardId, Candidates> = BTreeMap::new();
    for pool in state.pools().filter(|pool| pool.state == PoolState::Ok && suits(pool)) {
        let best = shards.entry(pool.shard).or_default().entry(pool.node).or_default();
        let Some(rank) = rank(pool, replicas.get(&pool.id).copied().unwrap_or(0)) else { continue };
        if best.is_none_or(|best| rank < best) {
            *best = Some(rank);
        }
    }
    shards
}

/// Explains why placement failed: too few pools overall, or too few with the same shard number.
fn shortage(shards: &BTreeMap<ShardId, Candidates>, name: &str, wanted: u32) -> Refusal {
    let name = name.to_owned();
    let nodes = |counts: &dyn Fn(&Option<Rank>) -> bool| -> (u32, BTreeMap<ShardId, u32>) {
        let mut all = BTreeSet::new();
        let mut each = BTreeMap::new();
        for (&shard, candidates) in shards {
            let counted = candidates.iter().filter(|(_, best)| counts(best));
            let counted: Vec<NodeId> = counted.map(|(&node, _)| node).collect();
            each.insert(shard, count(counted.len()));
            all.extend(counted);
        }
        (count(all.len()), each)
    };
    let (working, working_each) = nodes(&|_| true);
    if working < wanted {
        return Refusal::TooFewUsableNodes { name, wanted, usable: working };
    }
    if working_each.values().all(|&nodes| nodes < wanted) {
        return Refusal::TooFewUsableNodesOnOneShard { name, wanted, usable: working_each };
    }
    let (spacious, spacious_each) = nodes(&|best| best.is_some());
    if spacious < wanted {
        return Refusal::NoSpace { name, wanted, usable: spacious };
    }
    Refusal::NoSpaceOnOneShard { name, wanted, usable: spacious_each }
}

pub fn rank(pool: &Pool, replicas: usize) -> Option<Rank> {
    let free = pool.space.free_bytes();
    let usable = free > 0 && replicas < POOL_REPLICAS_MAX;
    usable.then(|| (Reverse(free_step(free)), replicas, pool.node, pool.id))
}

/// Rounds free space down to steps of an eighth to a sixteenth of itself. The numbers are fixed
/// between reports, so otherwise a pool that is ahead by one byte would get every new volume.
pub fn free_step(free: u64) -> u64 {
    let drop_bits = (u64::BITS - free.leading_zeros()).saturating_sub(4);
    free >> drop_bits << drop_bits
}

pub fn replicas_per_pool(state: &ClusterState) -> BTreeMap<PoolId, usize> {
    // Pools are few, and this runs for every replica whenever a volume is placed.
    let mut counts: Vec<(PoolId, usize)> = Vec::new();
    for replica in state.replicas().filter(|replica| replica.state != ReplicaState::Removed) {
        match counts.iter_mut().find(|(pool, _)| *pool == replica.pool) {
            Some((_, count)) => *count += 1,
            None => counts.push((replica.pool, 1)),
        }
    }
    counts.into_iter().collect()
}

fn count(items: usize) -> u32 {
    u32::try_from(items).expect("nodes are bounded by a small limit")
}

#[cfg(test)]
mod tests {
    use super::free_step;

    #[test]
    fn steps_keep_four_bits() {
        assert_eq!(free_step(0), 0);
        assert_eq!(free_step(15), 15);
        assert_eq!(free_step(17), 16);
        assert_eq!(free_step(u64::MAX), 0xf << 60);
        assert_eq!(free_step((1 << 40) - 1), 0xf << 36);
    }
}
