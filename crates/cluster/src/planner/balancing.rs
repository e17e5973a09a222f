//! The moves that nothing forces: over more zones and racks, and off pools that are fuller.
//!
//! Both come to an end. A move that spreads lowers the number of replicas that share a domain. One
//! that balances never raises it, and leaves the new pool no fuller than the old one. Neither
//! takes a replica to a slow disk, or to one of another class.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use ballast_block::NodeId;

use super::Hold;
use super::board::{Board, FULL, Tree};
use crate::health::Redundancy;
use crate::model::domains::{self, crowding};
use crate::model::{Motive, Pool};

/// Balancing begins when two pools differ by this much, and goes on until they differ by half.
const GAP_MAX: u128 = FULL / 10;

pub(super) fn spread(board: &mut Board<'_>) {
    let Some(patience) = board.patience.spread else { return };
    let (state, hold) = (&board.seen.state, hold(board, patience));
    // One node of each rack is enough to tell whether the search for a pool can succeed.
    let racks = board.open().map(|place| (domains::of(&state.nodes[&place.node]), place.node));
    let racks = BTreeMap::from_iter(racks);
    // Most clusters have no labels, and need no look at each replica.
    if racks.len() < 2 {
        return;
    }
    let can_spread = |tree: &Tree<'_>| {
        let others = board.others(tree);
        let now = crowding(state, tree.place.node, &others);
        now > [0, 0] && racks.values().any(|&to| crowding(state, to, &others) < now)
    };
    for tree in free_trees(board, Motive::Spread, can_spread) {
        let (from, others) = (tree.place.node, board.others(&tree));
        let is_better = |to: NodeId| crowding(state, to, &others) < crowding(state, from, &others);
        if !board.has_move(&tree.volume.part)
            && board.best_place(&tree, Motive::Spread).is_some_and(|to| is_better(to.node))
        {
            board.add(&tree, Motive::Spread, hold.clone());
        }
    }
}

pub(super) fn balance(board: &mut Board<'_>, overshoots: bool) {
    let Some(patience) = board.patience.balance() else { return };
    let (state, hold) = (&board.seen.state, hold(board, patience));
    let emptiest = |board: &Board<'_>| board.open().filter_map(|place| board.fill(place, 0)).min();
    let Some(mut least) = emptiest(board) else { return };
    let is_wide = board.open().any(|place| board.fill(place, 0) > Some(least + GAP_MAX));
    let reports = board.seen.reports().values().flat_map(BTreeMap::values);
    if !is_wide
        && !reports.filter_map(|report| report.watch.as_ref()).any(|watch| watch.is_balancing)
    {
        return;
    }
    for tree in free_trees(board, Motive::Balance, |tree| tree.bytes > 0) {
        let (from, others, bytes) = (tree.place, board.others(&tree), tree.bytes as i64);
        let is_better = |to: &Pool| {
            crowding(state, to.node, &others) <= crowding(state, from.node, &others)
                && board.fill(from, 0) > board.fill(to.place(), 0).map(|fill| fill + GAP_MAX / 2)
                && (overshoots || board.fill(from, -bytes) >= board.fill(to.place(), bytes))
        };
        if board.fill(from, 0) > Some(least + GAP_MAX / 2)
            && !board.has_move(&tree.volume.part)
            && board.best_place(&tree, Motive::Balance).is_some_and(is_better)
        {
            board.add(&tree, Motive::Balance, hold.clone());
            least = emptiest(board).expect("the same pools are open");
        }
    }
}

/// The trees that may move, the large ones of full pools first. None while a pool is away or more
/// urgent moves run: the result would not last. Never an only replica, whose move could lose a
/// block that the disk fails to read just then. Health is dear to judge, so `may_gain` comes first.
fn free_trees<'a>(
    board: &Board<'a>,
    motive: Motive,
    may_gain: impl Fn(&Tree<'a>) -> bool,
) -> Vec<Tree<'a>> {
    let mut active = board.moves().iter().filter(|planned| planned.turn.is_near());
    let mut replicas = board.volumes().flat_map(|volume| board.seen.counted(volume));
    if active.any(|planned| planned.motive < motive && planned.motive != Motive::Asked)
        || replicas.any(|replica| !board.answers(board.seen.state.place_of(replica)))
        || board.seen.state.nodes().any(|node| node.maintenance.is_some())
    {
        return Vec::new();
    }
    let mut trees = board.trees();
    trees.retain(|tree| {
        !tree.is_wanted_there
            && !tree.has_diverged
            && !tree.volume.has_goal()
            && !tree.has_last_copy
            && board.fill(tree.place, 0).is_some()
            && may_gain(tree)
            && board.seen.redundancy(tree.volume) == Redundancy::Ok
    });
    trees.sort_by_cached_key(|tree| Reverse((board.fill(tree.place, 0), tree.bytes)));
    trees
}

fn hold(board: &Board<'_>, patience: Duration) -> Option<Hold> {
    let wait = patience.saturating_sub(board.seen.settled());
    (!wait.is_zero()).then_some(Hold::Early(wait))
}
