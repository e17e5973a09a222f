//! The moves that nothing forces: over more zones and racks, and off pools that are fuller.
//!
//! Both come to an end. A move that spreads lowers the number of replicas that share a domain. One
//! that balances never raises it, and leaves the new pool no fuller than the old one. Neither
//! takes a replica to a slow disk, or to one of another class.

use std::cmp::Reverse;
use std::time::Duration;

use super::board::{Board, FULL, Tree};
use super::{Hold, Turn};
use crate::changes::Motive;
use crate::domains::crowding;
use crate::health::{VolumeHealth, WatchV1};

/// Balancing begins when two pools differ by this much, and goes on until they differ by half.
const GAP_MAX: u128 = FULL / 10;

pub(super) fn spread(board: &mut Board<'_>) {
    let Some(patience) = board.patience.spread else { return };
    let (state, hold) = (&board.seen.state, hold(board, patience));
    for tree in free_trees(board, Motive::Spread) {
        let others = board.others(&tree);
        let now = crowding(state, tree.replica.node, &others);
        let is_better = |to| crowding(state, to, &others) < now;
        if now > [0, 0]
            && !board.has_move(tree.volume)
            && board.best_place(&tree, Motive::Spread).is_some_and(is_better)
        {
            board.add(&tree, Motive::Spread, hold.clone());
        }
    }
}

pub(super) fn balance(board: &mut Board<'_>) {
    let Some(patience) = board.patience.balance() else { return };
    let (state, hold) = (&board.seen.state, hold(board, patience));
    let fills = || state.nodes().filter_map(|node| board.fill(node.id, 0));
    let gap = fills().max().unwrap_or(0) - fills().min().unwrap_or(0);
    if gap <= GAP_MAX && !watches(board).any(|it| it.is_balancing) {
        return;
    }
    for tree in free_trees(board, Motive::Balance) {
        let (from, others, bytes) = (tree.replica.node, board.others(&tree), tree.bytes as i64);
        let is_better = |to| {
            crowding(state, to, &others) <= crowding(state, from, &others)
                && board.fill(from, 0) > board.fill(to, 0).map(|it| it + GAP_MAX / 2)
                && board.fill(from, -bytes) >= board.fill(to, bytes)
        };
        if bytes > 0
            && !board.has_move(tree.volume)
            && board.best_place(&tree, Motive::Balance).is_some_and(is_better)
        {
            board.add(&tree, Motive::Balance, hold.clone());
        }
    }
}

/// The trees that may move, the large ones of full pools first. None while a node is away or more
/// urgent moves run: the result would not last. Never an only replica, whose move could lose a
/// block that the disk fails to read just then.
fn free_trees<'a>(board: &Board<'a>, motive: Motive) -> Vec<Tree<'a>> {
    let mut active = board.moves().iter().filter(|it| !matches!(it.turn, Turn::Held(_)));
    let mut replicas = board.volumes().flat_map(|it| board.seen.counted(it));
    if active.any(|it| it.motive < motive && it.motive != Motive::Asked)
        || replicas.any(|it| !board.reports.contains_key(&it.node))
        || board.seen.state.nodes().any(|it| it.maintenance.is_some())
    {
        return Vec::new();
    }
    let mut trees = board.trees();
    trees.retain(|it| {
        !it.is_wanted_there
            && !it.has_diverged
            && !it.has_last_copy
            && board.fill(it.replica.node, 0).is_some()
            && board.seen.health(it.volume) == VolumeHealth::Ok
    });
    trees.sort_by_cached_key(|it| Reverse((board.fill(it.replica.node, 0), it.bytes)));
    trees
}

fn watches<'a>(board: &Board<'a>) -> impl Iterator<Item = &'a WatchV1> {
    board.reports.values().filter_map(|it| it.watch.as_ref())
}

/// Goes by the shortest time, because a node that has just joined or restarted knows that first.
fn hold(board: &Board<'_>, patience: Duration) -> Option<Hold> {
    let all = board.reports.values().map(|it| it.watch.as_ref().map_or(0, |it| it.settled_seconds));
    let wait = patience.saturating_sub(Duration::from_secs(all.min().unwrap_or(0)));
    (!wait.is_zero()).then_some(Hold::Early(wait))
}
