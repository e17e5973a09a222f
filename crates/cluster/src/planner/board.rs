//! The pools of one shard as they will be after the moves so far, and which of those may begin.
//! Never decides that a replica should move.

use std::collections::BTreeMap;

use ballast_block::limits::POOL_REPLICAS_MAX;
use ballast_block::{GroupId, NodeId, ShardId};

use super::{Hold, Move, Patience, Turn};
use crate::changes::{self, Motive, Observed, Wish, offers_base, source_of};
use crate::disks::Condition;
use crate::health::{Observation, Reports};
use crate::limits::{MOVE_POOL_PERCENT_MAX, POOL_MOVES_MAX, SMALL_MOVE_BYTES};
use crate::roster::Duty;
use crate::{Pool, PoolState, Replica, Volume, VolumePhase, domains, stops};

/// A full pool, in the unit of [`Board::fill`].
pub(super) const FULL: u128 = 1 << 40;

/// A replica with the clones that rest on it. They move together.
#[derive(Clone, Copy)]
pub(super) struct Tree<'a> {
    pub(super) volume: &'a Volume,
    pub(super) replica: &'a Replica,
    pub(super) bytes: u64,
    replicas: usize,
    /// A user has put one of them there, or a host uses it there.
    pub(super) is_wanted_there: bool,
    pub(super) has_diverged: bool,
    /// One of them is the only replica of its volume.
    pub(super) has_last_copy: bool,
}

/// A node's pool.
#[derive(Clone, Copy, Default)]
struct Load {
    /// The sum of its volumes. What the pool reports lags behind a move, and would undo it.
    bytes: u64,
    /// The part of that which is yet to come.
    coming_bytes: u64,
    replicas: usize,
    receiving: Copies,
    sending: Copies,
}

/// The copies that run in one direction, each by its [`weight`].
#[derive(Clone, Copy, Default)]
struct Copies {
    all: u32,
    repairs: u32,
}

impl Copies {
    /// A repair waits only for repairs.
    fn allows(self, motive: Motive, bytes: u64) -> bool {
        match motive {
            Motive::Repair => self.repairs + weight(bytes) <= 2 * POOL_MOVES_MAX,
            _ => self.all + weight(bytes) <= POOL_MOVES_MAX,
        }
    }

    fn add(&mut self, motive: Motive, bytes: u64) {
        self.all += weight(bytes);
        self.repairs += if motive == Motive::Repair { weight(bytes) } else { 0 };
    }
}

pub(super) struct Board<'a> {
    pub(super) seen: &'a Observation,
    pub(super) shard: ShardId,
    pub(super) reports: &'a Reports,
    pub(super) patience: Patience,
    trees: BTreeMap<(GroupId, NodeId), Tree<'a>>,
    /// The pools that take replicas.
    open: BTreeMap<NodeId, &'a Pool>,
    loads: BTreeMap<NodeId, Load>,
    /// Where the volumes that have a move will be.
    moved: BTreeMap<GroupId, Vec<NodeId>>,
    moves: Vec<Move>,
}

impl<'a> Board<'a> {
    pub(super) fn new(
        seen: &'a Observation,
        shard: ShardId,
        reports: &'a Reports,
        patience: Patience,
    ) -> Self {
        let is_open = |pool: &&Pool| {
            let node = &seen.state.nodes[&pool.node];
            (pool.shard, pool.state, node.duty) == (shard, PoolState::Ok, Duty::Serving)
                && node.maintenance.is_none()
                && !pool.disk.is_leaving()
                && reports.get(&pool.node).is_some_and(|it| it.pool_failure.is_empty())
        };
        let open = seen.state.pools().filter(is_open).map(|it| (it.node, it)).collect();
        let loads = seen.state.nodes().map(|it| (it.id, Load::default())).collect();
        let (trees, moved, moves) = Default::default();
        let mut board = Self { seen, shard, reports, patience, trees, open, loads, moved, moves };
        for volume in board.volumes() {
            seen.counted(volume).for_each(|replica| board.count(volume, replica));
        }
        board
    }

    fn count(&mut self, own: &'a Volume, replica: &'a Replica) {
        let (seen, node) = (self.seen, replica.node);
        let has_diverged = seen.report(replica).is_some_and(|it| it.diverged);
        let below = |&(clone, _): &(&'a Volume, &'a Replica)| {
            let source = source_of(&seen.state, clone)?;
            Some((source, seen.counted(source).find(|it| it.node == node)?))
        };
        let root = std::iter::successors(Some((own, replica)), below).last();
        let (volume, replica) = root.expect("it begins with one");
        let (bytes, replicas, is_wanted_there, has_last_copy) = Default::default();
        let new =
            Tree { volume, replica, bytes, replicas, is_wanted_there, has_diverged, has_last_copy };
        let bytes =
            seen.measured_by(own).map_or(0, |it| it.used_bytes.unwrap_or(0) + it.history_bytes);
        let tree = self.trees.entry((volume.group_id, node)).or_insert(new);
        (tree.bytes, tree.replicas) = (tree.bytes + bytes, tree.replicas + 1);
        tree.has_diverged |= has_diverged;
        tree.has_last_copy |= own.replicas.len() == 1;
        tree.is_wanted_there |= own.chosen_nodes.contains(&node)
            || own.chosen_leader == Some(node)
            || stops::is_used_on(&seen.state, own, node);
        let load = self.load(node);
        (load.bytes, load.replicas) = (load.bytes + bytes, load.replicas + 1);
    }

    fn load(&mut self, node: NodeId) -> &mut Load {
        self.loads.entry(node).or_default()
    }

    pub(super) fn volumes(&self) -> impl Iterator<Item = &'a Volume> + use<'a> {
        let shard = self.shard;
        self.seen
            .state
            .volumes()
            .filter(move |it| it.shard == shard && it.phase != VolumePhase::Deleting)
    }

    /// The trees that have no move yet.
    pub(super) fn trees(&self) -> Vec<Tree<'a>> {
        self.trees.values().copied().collect()
    }

    pub(super) fn moves(&self) -> &[Move] {
        &self.moves
    }

    pub(super) fn into_moves(self) -> Vec<Move> {
        self.moves
    }

    pub(super) fn has_move(&self, volume: &Volume) -> bool {
        self.moved.contains_key(&volume.group_id)
    }

    /// How full the node's pool is with `more` bytes, if it takes replicas.
    pub(super) fn fill(&self, node: NodeId, more: i64) -> Option<u128> {
        let bytes = self.loads[&node].bytes.saturating_add_signed(more);
        (u128::from(bytes) * FULL).checked_div(self.open.get(&node)?.space.capacity_bytes.into())
    }

    /// The nodes of the volume's other replicas.
    pub(super) fn others(&self, tree: &Tree<'_>) -> Vec<NodeId> {
        let now = || self.seen.counted(tree.volume).map(|it| it.node).collect();
        let mut nodes = self.moved.get(&tree.volume.group_id).cloned().unwrap_or_else(now);
        nodes.retain(|&node| node != tree.replica.node);
        nodes
    }

    /// Whether the node's disk is sound, and of the class that the tree lies on now.
    fn is_as_good(&self, tree: &Tree<'_>, node: NodeId) -> bool {
        let class = self.seen.state.pools[&tree.replica.pool].disk.class;
        self.open.get(&node).is_some_and(|it| it.disk.is_sound() && it.disk.class == class)
    }

    /// The best other node: not slow, then far from the other replicas, then with a disk of the
    /// same class, then empty, then with few replicas.
    pub(super) fn best_place(&self, tree: &Tree<'_>, motive: Motive) -> Option<NodeId> {
        let (state, others) = (&self.seen.state, self.others(tree));
        let mut taken =
            Vec::from_iter(state.all_replicas_of(tree.volume.group_id).map(|it| it.node));
        taken.extend(&others);
        let fits = |pool: &&&Pool| {
            let load = self.loads[&pool.node];
            let reported = self.reports[&pool.node].pool_used.max(pool.space.used_bytes);
            let used = load.bytes.max(reported + load.coming_bytes);
            !taken.contains(&pool.node)
                && used + tree.bytes <= pool.space.capacity_bytes / 100 * MOVE_POOL_PERCENT_MAX
                && load.replicas + tree.replicas <= POOL_REPLICAS_MAX
                && offers_base(state, tree.volume, pool.id)
                && pool.disk.is_of(tree.volume.disks)
                && (motive <= Motive::Drain || self.is_as_good(tree, pool.node))
        };
        self.open.values().filter(fits).map(|pool| pool.node).min_by_key(|&node| {
            let fill = self.fill(node, tree.bytes as i64);
            let (is_slow, crowding) =
                (!self.open[&node].disk.is_sound(), domains::crowding(state, node, &others));
            (is_slow, crowding, !self.is_as_good(tree, node), fill, self.loads[&node].replicas)
        })
    }

    /// Adds the volume's open change, unless it only follows its source.
    pub(super) fn add_open(&mut self, volume: &Volume, turn: Turn) {
        let (state, change) = (&self.seen.state, volume.change().expect("it has one"));
        let nodes = |ids: &[_]| Vec::from_iter(ids.iter().map(|id| state.replicas[id].node));
        let (from, to) = (nodes(&change.drop), nodes(&change.add));
        self.moved.insert(volume.group_id, nodes(&Vec::from_iter(volume.replicas_after())));
        for new in change.add.iter().map(|id| &state.replicas[id]) {
            // A move that copies nothing must not keep the others waiting.
            if let Some((leader, report)) = self.seen.leader(volume.group_id)
                && self.reports.contains_key(&new.node)
                && !report.caught_up.contains(&new.id.0)
                && !self.seen.is_stalled(new)
            {
                self.occupy((leader, new.node), change.motive, change.bytes);
            }
        }
        let follows = |source: &Volume| nodes(source.leaving()).iter().any(|it| from.contains(it));
        if source_of(state, volume).is_some_and(follows) {
            return;
        }
        from.iter().for_each(|&node| self.take_off(volume, node));
        to.iter().for_each(|&node| self.put_on(node, change.bytes, 1));
        let (from, to) = (from.first().copied(), to.first().copied());
        let (motive, bytes) = (change.motive, change.bytes);
        self.moves.push(Move { volume: volume.id, from, to, motive, bytes, turn });
    }

    /// Plans to move a tree to its best place, and begins that unless something holds it.
    pub(super) fn add(&mut self, tree: &Tree<'_>, motive: Motive, hold: Option<Hold>) {
        let (&Tree { volume, bytes, .. }, from, to) =
            (tree, tree.replica.node, self.best_place(tree, motive));
        let leader =
            self.seen.leader(volume.group_id).filter(|_| volume.phase == VolumePhase::Ready);
        // A block that the disk fails to read travels as damaged, and is then gone for good.
        let disk = self.seen.state.pools[&tree.replica.pool].disk;
        let may_lose =
            tree.has_last_copy && disk.condition == Condition::Failing && !disk.is_retired;
        let hold = may_lose.then_some(Hold::LastCopy).or(hold);
        let hold = hold.or(self.seen.state.is_planner_paused.then_some(Hold::Paused));
        let turn = match (leader, to, hold) {
            (None, ..) => Turn::Held(Hold::NoLeader),
            _ if tree.has_diverged => Turn::Held(Hold::Diverged),
            (_, None, _) => Turn::Held(Hold::NoPlace),
            (.., Some(hold)) => Turn::Held(hold),
            (Some((leader, _)), Some(to), None) => self.begin(tree, (leader, to), motive),
        };
        // What may never move reserves no place that another move could use.
        let is_sure = !matches!(&turn, Turn::Held(hold) if *hold != Hold::Paused);
        if let Some(to) = to.filter(|_| is_sure || motive > Motive::Drain) {
            self.moved.insert(volume.group_id, [self.others(tree), vec![to]].concat());
            self.take_off(volume, from);
            self.put_on(to, bytes, tree.replicas);
        }
        self.trees.remove(&(volume.group_id, from));
        let to = to.filter(|_| is_sure);
        self.moves.push(Move { volume: volume.id, from: Some(from), to, motive, bytes, turn });
    }

    fn begin(&mut self, tree: &Tree<'_>, (leader, to): (NodeId, NodeId), motive: Motive) -> Turn {
        let ends = [self.load(leader).sending, self.load(to).receiving];
        if self.has_move(tree.volume) || !ends.iter().all(|it| it.allows(motive, tree.bytes)) {
            return Turn::Queued;
        }
        let absent =
            self.loads.keys().copied().filter(|it| !self.reports.contains_key(it)).collect();
        let bytes = [(tree.volume.group_id, tree.bytes)].into();
        let observed = Observed { absent, bytes, motive, in_sync: Vec::new() };
        let wish = Wish::Move { from: tree.replica.node, to: Some(to) };
        match changes::plan(&self.seen.state, tree.volume, wish, &observed) {
            Ok(command) => {
                self.occupy((leader, to), motive, tree.bytes);
                command.map_or(Turn::Queued, Turn::Due)
            }
            Err(refusal) => Turn::Held(Hold::Refused(refusal)),
        }
    }

    fn take_off(&mut self, volume: &Volume, node: NodeId) {
        if let Some(tree) = self.trees.remove(&(volume.group_id, node)) {
            let load = self.load(node);
            (load.bytes, load.replicas) = (load.bytes - tree.bytes, load.replicas - tree.replicas);
        }
    }

    fn put_on(&mut self, node: NodeId, bytes: u64, replicas: usize) {
        let load = self.load(node);
        load.bytes += bytes;
        load.coming_bytes += bytes;
        load.replicas += replicas;
    }

    fn occupy(&mut self, (leader, to): (NodeId, NodeId), motive: Motive, bytes: u64) {
        self.load(leader).sending.add(motive, bytes);
        self.load(to).receiving.add(motive, bytes);
    }
}

fn weight(bytes: u64) -> u32 {
    if bytes < SMALL_MOVE_BYTES { 1 } else { POOL_MOVES_MAX }
}
