//! Where the replicas of a new volume go: on different nodes, the same choice on every replica of
//! the cluster group. Below feature level 6, their pools are of one shard number.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use ballast_block::{DiskClass, Feature, NodeId, PoolId, ShardId};
use ballast_derive::Coded;

use super::creation::CreateVolume;
use crate::error::Error;
use crate::limits::{MOVE_POOL_PERCENT_MAX, POOL_PARTNERS_MAX};
use crate::model::{
    Change, ClusterState, Condition, Duty, Obstacle, Pool, PoolState, Volume, class_in_words,
    domains, in_maintenance, offers_base, replica_room,
};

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

/// For one shard number: the nodes with a working pool, each with those that have space.
type Candidates = BTreeMap<NodeId, Vec<Rank>>;

/// Chooses a pool on a different node for each replica, and returns the volume's home with them.
/// Among nodes with space, preferred ones come first, and absent ones or those with a slow or
/// failing disk last. [`pick`] ranks the rest. Where the pools must be of one shard number, that
/// with the best pools wins.
///
/// Volumes are thin, so a pool needs some free space, not the volume's size.
pub fn choose(
    state: &ClusterState,
    command: &CreateVolume,
) -> Result<(ShardId, Vec<PoolId>), Error> {
    choose_among(state, command, |_| true)
}

/// The same for a volume that is going to be filled, and so needs pools that have room for that.
pub(crate) fn choose_among(
    state: &ClusterState,
    command: &CreateVolume,
    has_room: impl Fn(&Pool) -> bool,
) -> Result<(ShardId, Vec<PoolId>), Error> {
    let &CreateVolume { ref name, replicas: wanted, ref preferred, ref absent, .. } = command;
    let registered = count(state.nodes().count());
    if registered < wanted {
        return Err(PlacementError::TooFewNodes { name: name.clone(), wanted, registered }.into());
    }
    let serving = count(state.nodes().filter(|node| node.duty == Duty::Serving).count());
    if serving < wanted {
        return Err(
            PlacementError::TooFewServingNodes { volume: name.clone(), wanted, serving }.into()
        );
    }
    let shards = suitable(state, command)?;
    let mut best: Option<(ShardRank, Vec<Rank>)> = None;
    for (&shard, nodes) in &shards {
        let roomy = nodes.values().flatten().filter(|rank| has_room(&state.pools[&rank.3]));
        let ranks: Vec<Rank> = roomy.copied().collect();
        let doubt = |&(.., node, pool): &Rank| match state.pools[&pool].disk.condition {
            _ if absent.contains(&node) || in_maintenance(state, node) => Doubt::Absent,
            condition => Doubt::Disk(condition),
        };
        let wish = |rank: &Rank| (doubt(rank), place_among(preferred, rank.2));
        let ranks = pick(state, ranks, wanted as usize, Vec::new(), wish);
        if count(ranks.len()) < wanted {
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
    let Some((_, ranks)) = best else { return Err(shortage(&shards, name, wanted)) };
    Ok((state.pools[&ranks[0].3].shard, ranks.into_iter().map(|(.., pool)| pool).collect()))
}

/// The pools that a new volume may use. Refuses it if only their disks make them too few.
fn suitable(
    state: &ClusterState,
    command: &CreateVolume,
) -> Result<BTreeMap<ShardId, Candidates>, Error> {
    let &CreateVolume { disks, replicas: wanted, .. } = command;
    let serves = |pool: &Pool| state.nodes[&pool.node].duty == Duty::Serving;
    let shards =
        candidates(state, |pool| serves(pool) && pool.disk.is_of(disks) && !pool.disk.is_retired);
    let most = |shards: &BTreeMap<_, Candidates>| {
        shards.values().map(|candidates| count(candidates.len())).max()
    };
    let found = most(&shards).unwrap_or(0);
    if found < wanted && (disks.is_some() || most(&candidates(state, serves)) >= Some(wanted)) {
        return Err(PlacementError::TooFewSuitableDisks {
            volume: command.name.clone(),
            class: disks,
            wanted,
            found,
        }
        .into());
    }
    Ok(shards)
}

/// Takes up to `wanted` pools of different nodes for a volume that has replicas on `pools`: by
/// `wish`, then far from each other, then with few new partners, then by most free space, fewest
/// replicas, and id.
pub fn pick<K: Ord>(
    state: &ClusterState,
    ranks: Vec<Rank>,
    wanted: usize,
    pools: Vec<PoolId>,
    wish: impl Fn(&Rank) -> K,
) -> Vec<Rank> {
    // Older programs apply the same log, and ignore labels and partners.
    let spreads = state.level().has(Feature::Upkeep);
    // Every node runs this in apply, so each pool is looked up only once.
    let look_up = |rank: Rank| (wish(&rank), Closeness::default(), rank, Site::of(state, rank.3));
    let (mut left, mut taken) = (Vec::from_iter(ranks.into_iter().map(look_up)), pools);
    let next = || {
        for id in taken.drain(..).filter(|_| spreads) {
            let other = Site::of(state, id);
            let partners = Vec::from_iter(state.replicas.partners_of(id));
            left.iter_mut().for_each(|(_, close, _, site)| close.add(site, &other, &partners));
        }
        // Among equal pools, a volume keeps to one shard number.
        let keys = left.iter().map(|(wish, close, rank, site)| {
            (wish, close, (rank.0, rank.1, rank.2, site.pool.shard), rank)
        });
        let best = *keys.min()?.3;
        left.retain(|(_, _, rank, _)| rank.2 != best.2);
        taken.push(best.3);
        Some(best)
    };
    std::iter::from_fn(next).take(wanted).collect()
}

struct Site<'a> {
    pool: &'a Pool,
    /// `None` for the empty name: on some processors, `memcmp` is very slow for empty strings.
    domain: [Option<&'a str>; 2],
    has_enough_partners: bool,
}

impl<'a> Site<'a> {
    fn of(state: &'a ClusterState, id: PoolId) -> Self {
        let pool = &state.pools[&id];
        let has_enough_partners = state.replicas.partners_of(id).len() >= POOL_PARTNERS_MAX;
        let domain =
            domains::of(&state.nodes[&pool.node]).map(|label| (!label.is_empty()).then_some(label));
        Self { pool, domain, has_enough_partners }
    }
}

/// How a pool stands to the others of a volume. Less is better.
#[derive(Default, PartialEq, Eq, PartialOrd, Ord)]
struct Closeness {
    in_zone: usize,
    in_rack: usize,
    excess_partners: usize,
}

impl Closeness {
    /// Counts `other`, which has these `partners`, for the pool of `site`.
    fn add(&mut self, site: &Site<'_>, other: &Site<'_>, partners: &[PoolId]) {
        self.in_zone += usize::from(site.domain[0] == other.domain[0]);
        self.in_rack += usize::from(site.domain == other.domain);
        let space = site.pool.space;
        let has_room = space.used_bytes < space.percent_of_capacity(MOVE_POOL_PERCENT_MAX);
        let is_partner = has_room && partners.contains(&site.pool.id);
        let has_enough = site.has_enough_partners || other.has_enough_partners;
        self.excess_partners += usize::from(has_enough && !is_partner);
    }
}

/// How many of `others` would become partners of `pool` although one of the two has enough. A pool
/// that is nearly full gains nothing by being a partner already.
pub fn excess_partners(state: &ClusterState, pool: PoolId, others: &[PoolId]) -> usize {
    let (site, mut closeness) = (Site::of(state, pool), Closeness::default());
    for &id in others {
        closeness.add(&site, &Site::of(state, id), &Vec::from_iter(state.replicas.partners_of(id)));
    }
    closeness.excess_partners
}

/// Chooses a pool for one more replica of a volume, by the same ranking. `None` if the volume has
/// all its replicas, or no other node has a suitable pool. For a clone, only the pools of its base
/// are suitable.
pub fn choose_further(state: &ClusterState, volume: &Volume) -> Option<PoolId> {
    let part = &volume.part;
    // An open change may bring what the volume lacks.
    let is_enough = |change: &Change| count(part.replicas_after().len()) >= change.replica_count;
    let is_complete = part.changes.widening || part.change().is_some_and(is_enough);
    if is_complete || count(part.replicas.len()) >= volume.replica_count {
        return None;
    }
    let has_one =
        |node: &NodeId| state.all_replicas_of(part.group_id).any(|replica| replica.node == *node);
    let suits = |pool: &Pool| {
        check_is_open(state, pool, volume).is_ok() && offers_base(state, volume, pool.id)
    };
    let nodes = candidates(state, suits).remove(&group_of(state, part.shard))?;
    let free = nodes.into_iter().filter(|(node, _)| !has_one(node));
    free.flat_map(|(_, ranks)| ranks).min().map(|(.., pool)| pool)
}

/// Whether a pool's disk and its node's duty allow a new replica of `volume`.
pub fn check_is_open(state: &ClusterState, pool: &Pool, volume: &Volume) -> Result<(), Obstacle> {
    match state.nodes[&pool.node].duty {
        Duty::Leaving => Err(Obstacle::Leaving),
        // A clone can only go where its base is.
        _ if volume.held().is_some() => Ok(()),
        Duty::Cordoned => Err(Obstacle::Cordoned),
        Duty::Draining => Err(Obstacle::Draining),
        Duty::Serving => check_disk(pool, volume.disks),
    }
}

/// Whether a pool's disk allows a new replica of a volume that asks for the class `wanted`.
pub fn check_disk(pool: &Pool, wanted: Option<DiskClass>) -> Result<(), Obstacle> {
    match wanted {
        Some(class) if !pool.disk.is_of(wanted) => Err(Obstacle::OtherClass(class)),
        _ if pool.disk.is_leaving() => Err(Obstacle::Retired),
        _ => Ok(()),
    }
}

/// The position of `node` in `preferred`. Unlisted nodes come last.
pub fn place_among(preferred: &[NodeId], node: NodeId) -> usize {
    preferred.iter().position(|other| *other == node).unwrap_or(preferred.len())
}

/// Pools can share a volume if this is the same for their shards.
fn group_of(state: &ClusterState, shard: ShardId) -> ShardId {
    if state.level().has(Feature::AnyPool) { ShardId(0) } else { shard }
}

fn candidates(
    state: &ClusterState,
    suits: impl Fn(&Pool) -> bool,
) -> BTreeMap<ShardId, Candidates> {
    let mut shards: BTreeMap<ShardId, Candidates> = BTreeMap::new();
    for pool in state.pools().filter(|pool| pool.state == PoolState::Ok && suits(pool)) {
        let nodes = shards.entry(group_of(state, pool.shard)).or_default();
        nodes.entry(pool.node).or_default().extend(rank(state, pool));
    }
    shards
}

/// Explains why placement failed: too few pools overall, or too few with the same shard number.
fn shortage(shards: &BTreeMap<ShardId, Candidates>, name: &str, wanted: u32) -> Error {
    let name = name.to_owned();
    let nodes = |counts: &dyn Fn(&[Rank]) -> bool| -> (u32, BTreeMap<ShardId, u32>) {
        let mut all = BTreeSet::new();
        let mut each = BTreeMap::new();
        for (&shard, candidates) in shards {
            let counted = candidates.iter().filter(|(_, ranks)| counts(ranks));
            let counted: Vec<NodeId> = counted.map(|(&node, _)| node).collect();
            each.insert(shard, count(counted.len()));
            all.extend(counted);
        }
        (count(all.len()), each)
    };
    let (working, working_each) = nodes(&|_| true);
    if working < wanted {
        return PlacementError::TooFewUsableNodes { name, wanted, usable: working }.into();
    }
    if working_each.values().all(|&nodes| nodes < wanted) {
        return PlacementError::TooFewUsableNodesOnOneShard { name, wanted, usable: working_each }
            .into();
    }
    let (spacious, spacious_each) = nodes(&|ranks| !ranks.is_empty());
    if spacious < wanted {
        return PlacementError::NoSpace { name, wanted, usable: spacious }.into();
    }
    PlacementError::NoSpaceOnOneShard { name, wanted, usable: spacious_each }.into()
}

pub fn rank(state: &ClusterState, pool: &Pool) -> Option<Rank> {
    let (free, replicas) = (pool.space.free_bytes(), state.replica_count_of(pool.id));
    let usable = free > 0 && replica_room(state, pool.id) > 0;
    usable.then(|| (Reverse(free_step(free)), replicas, pool.node, pool.id))
}

/// Rounds free space down to steps of an eighth to a sixteenth of itself. The numbers are fixed
/// between reports, so otherwise a pool that is ahead by one byte would get every new volume.
pub fn free_step(free: u64) -> u64 {
    let drop_bits = (u64::BITS - free.leading_zeros()).saturating_sub(4);
    free >> drop_bits << drop_bits
}

fn count(items: usize) -> u32 {
    u32::try_from(items).expect("nodes are bounded by a small limit")
}

fn counted(count: u32, one: &str, several: &str) -> String {
    format!("{count} {}", if count == 1 { one } else { several })
}

fn nodes_per_shard(usable: &BTreeMap<ShardId, u32>) -> String {
    let parts: Vec<String> =
        usable.iter().map(|(shard, nodes)| format!("{shard}: {nodes}")).collect();
    parts.join(", ")
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Coded)]
#[code(FailedPrecondition)]
pub enum PlacementError {
    #[error(
        "volume {name:?} needs {wanted} replicas, but the cluster has only {}: start more nodes, \
         or request fewer replicas",
        counted(*registered, "node", "nodes")
    )]
    TooFewNodes { name: String, wanted: u32, registered: u32 },
    #[error(
        "volume {name:?} needs {wanted} replicas, but only {} a working pool: bring back the \
         failed pools (see `ballastctl pool list`), or request fewer replicas",
        counted(*usable, "node has", "nodes have")
    )]
    TooFewUsableNodes { name: String, wanted: u32, usable: u32 },
    #[code(ResourceExhausted)]
    #[error(
        "volume {name:?} needs {wanted} replicas, but only {} a pool with free space: delete \
         volumes or add pools",
        counted(*usable, "node has", "nodes have")
    )]
    NoSpace { name: String, wanted: u32, usable: u32 },
    #[error(
        "volume {name:?} needs {wanted} replicas on pools of the same shard number, but no shard \
         number has a working pool on enough nodes ({}): bring back the failed pools (see \
         `ballastctl pool list`), give all nodes the same number of pools, or request fewer \
         replicas",
        nodes_per_shard(usable)
    )]
    TooFewUsableNodesOnOneShard { name: String, wanted: u32, usable: BTreeMap<ShardId, u32> },
    #[code(ResourceExhausted)]
    #[error(
        "volume {name:?} needs {wanted} replicas on pools of the same shard number, but no shard \
         number has free space on enough nodes ({}): delete volumes or add pools",
        nodes_per_shard(usable)
    )]
    NoSpaceOnOneShard { name: String, wanted: u32, usable: BTreeMap<ShardId, u32> },
    #[error(
        "volume {volume:?} needs {wanted} nodes, but only {serving} are neither cordoned nor \
         being removed: see `ballastctl node list`, and uncordon a node with `ballastctl node \
         uncordon`"
    )]
    TooFewServingNodes { volume: String, wanted: u32, serving: u32 },
    #[error(
        "volume {volume:?} needs {wanted} nodes with {} that are not retired, but the cluster has \
         {found} (see `ballastctl pool list`). Add disks, request another class, correct the \
         disks' class (docs/guide/pools.md), or return a retired pool to service with `ballastctl \
         pool retire --node NODE --cancel`",
        class_in_words(*class)
    )]
    TooFewSuitableDisks { volume: String, class: Option<DiskClass>, wanted: u32, found: u32 },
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
