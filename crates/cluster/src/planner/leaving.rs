//! The moves off nodes that are gone or being drained and off disks that are failing or retired,
//! and when an open move is cancelled.

use std::collections::BTreeSet;
use std::time::Duration;

use ballast_block::NodeId;

use super::board::{Board, Tree};
use super::{Hold, Turn, goals};
use crate::commands::replicas::{Step, check_cancel, is_goal_withdrawn};
use crate::model::{
    Cause, ClusterState, Condition, Duty, Motive, Node, Part, PoolState, Replica, Stage, Volume,
    domains, in_maintenance,
};

pub(super) fn open_changes(board: &mut Board<'_>) {
    for volume in board.volumes().filter(|volume| volume.part.change().is_some()) {
        let cause =
            why_cancel(board, volume).filter(|_| check_cancel(&board.seen.state, volume).is_ok());
        let cancel = cause.map(|cause| volume.change_command(Step::Cancel(cause)));
        let open = if volume.part.is_verifying() { Turn::Verifying } else { Turn::Runs };
        board.add_open(volume, cancel.map_or(open, Turn::Due));
    }
}

/// The duty of a replica's node. A pool that is to be emptied counts as a node that is drained,
/// until it is lost: then its successor gets the replica, or a repair does.
fn duty(state: &ClusterState, replica: &Replica) -> Duty {
    let pool = &state.pools[&replica.pool];
    match state.nodes[&replica.node].duty {
        Duty::Leaving => Duty::Leaving,
        _ if pool.disk.is_leaving() && !pool.is_lost() => Duty::Draining,
        duty => duty,
    }
}

fn why_cancel(board: &Board<'_>, volume: &Volume) -> Option<Cause> {
    let state = &board.seen.state;
    let is_silent =
        |replica: &Replica| silence(board, &volume.part, replica) >= Some(board.patience.brief());
    let change = volume.part.change().filter(|change| change.stage != Stage::Cancelled)?;
    if change.stage == Stage::Verifying {
        if is_goal_withdrawn(state, volume) {
            return Some(Cause::NotNeeded);
        }
        // Without the leader's word, a silence may be the planner's own fault.
        let has_leader = board.seen.leader(volume.part.group_id).is_some();
        let needs_repair = |replica: &Replica| {
            replica.is_lost() || board.is_not_created(replica) || has_leader && is_silent(replica)
        };
        return board.seen.counted(volume).any(needs_repair).then_some(Cause::Repair);
    }
    if change.motive == Motive::Goal && change.replica_count != volume.replica_count {
        if volume.goal.replicas != Some(change.replica_count) {
            return Some(Cause::NotNeeded);
        }
        board.seen.leader(volume.part.group_id)?;
        return change.add.iter().any(|id| is_silent(&state.replicas[id])).then_some(Cause::Silent);
    }
    let old = state.replica(*volume.part.leaving().first()?)?;
    let new = state.replica(*volume.part.joining().first()?)?;
    let stays = |replica: &Replica| matches!(duty(state, replica), Duty::Serving | Duty::Cordoned);
    // Without the leader's word, the fault may be the planner's own.
    board.seen.leader(volume.part.group_id)?;
    let is_gone =
        |replica: &Replica| replica.id != old.id && (replica.is_lost() || is_silent(replica));
    let is_sound = |replica| {
        board.seen.is_good(replica)
            && !is_second_on_node(board, volume, replica)
            && !board.is_not_created(replica)
    };
    match change.motive {
        Motive::Asked => None,
        Motive::Repair if stays(old) && is_sound(old) => Some(Cause::NotNeeded),
        Motive::Drain if stays(old) => Some(Cause::NotNeeded),
        // A volume has one change at a time, and its repair comes first.
        Motive::Goal | Motive::Spread | Motive::Balance
            if board.seen.counted(volume).any(is_gone) =>
        {
            Some(Cause::NotNeeded)
        }
        _ if !stays(new) || goals::must_move(state, volume, new) => Some(Cause::NotNeeded),
        _ => is_silent(new).then_some(Cause::Silent),
    }
}

/// A recovery in the middle of a move within a node keeps both replicas there.
fn is_second_on_node(board: &Board<'_>, volume: &Volume, replica: &Replica) -> bool {
    board.seen.counted(volume).any(|other| other.node == replica.node && other.id < replica.id)
}

/// How long the volume's leader has not heard the shard of a replica that does not answer. The
/// planner's own node may be the one with the bad cable.
fn silence(board: &Board<'_>, part: &Part, replica: &Replica) -> Option<Duration> {
    let (seen, place) = (board.seen, board.seen.state.place_of(replica));
    let leader = seen.leader_place(part.group_id).unwrap_or(seen.own.first_shard());
    let silent = &seen.shard_report(leader)?.watch.as_ref()?.silent_seconds;
    let seconds = silent.get(&place.number()).or(silent.get(&place.node.first_shard().number()))?;
    (!board.answers(place)).then(|| Duration::from_secs(*seconds))
}

/// Release 0.2.0 copies a block that a failing disk can't read as damaged, without waiting.
fn last_copy(board: &Board<'_>, tree: &Tree<'_>) -> Option<Hold> {
    let disk = board.seen.state.pools[&tree.replica.pool].disk;
    let may_lose = tree.has_last_copy && disk.condition == Condition::Failing && !disk.is_retired;
    (may_lose && !board.seen.state.level().has(ballast_block::Feature::SkipDamaged))
        .then_some(Hold::LastCopy)
}

pub(super) fn repairs(board: &mut Board<'_>) {
    let (seen, is_network_in_doubt) = (board.seen, are_many_silent(board));
    let waiting =
        board.trees().into_iter().filter_map(|tree| Some((time_to_repair(board, &tree)?, tree)));
    let mut waiting = Vec::from_iter(waiting);
    // Those first that the fewest further failures would stop.
    let good = |volume| seen.counted(volume).filter(|replica| seen.is_good(replica)).count();
    waiting.sort_by_cached_key(|(_, tree)| {
        good(tree.volume).saturating_sub(tree.volume.part.replicas.len() / 2)
    });
    for (wait, tree) in waiting {
        let hold = match duty(&seen.state, tree.replica) {
            Duty::Leaving | Duty::Draining => None,
            _ if is_network_in_doubt => Some(Hold::ManySilent),
            _ => (!wait.is_zero()).then_some(Hold::Early(wait)),
        };
        board.add(&tree, Motive::Repair, last_copy(board, &tree).or(hold));
    }
}

/// `None` if the tree needs no repair.
fn time_to_repair(board: &Board<'_>, tree: &Tree<'_>) -> Option<Duration> {
    let (state, node) = (&board.seen.state, tree.replica.node);
    if is_second_on_node(board, tree.volume, tree.replica) {
        return Some(Duration::ZERO);
    }
    let patience = match (duty(state, tree.replica), state.pools[&tree.replica.pool].state) {
        (Duty::Leaving, _) => return Some(Duration::ZERO),
        _ if in_maintenance(state, node) => None,
        _ if tree.is_not_created => return board.patience.repair.map(|_| Duration::ZERO),
        (Duty::Draining, _) => {
            let is_gone =
                silence(board, &tree.volume.part, tree.replica)? >= board.patience.brief();
            return is_gone.then_some(Duration::ZERO);
        }
        (_, PoolState::Ok) => board.patience.repair,
        (_, PoolState::Failed | PoolState::Lost) => board.patience.failed_pool(),
    };
    Some(patience?.saturating_sub(silence(board, &tree.volume.part, tree.replica)?))
}

/// Whether several nodes are silent for no known reason, and are over a fifth of all or a whole
/// rack or zone. A dead switch looks like that, and copying their data could fill all other pools.
fn are_many_silent(board: &Board<'_>) -> bool {
    let state = &board.seen.state;
    let working = board
        .trees()
        .into_iter()
        .filter(|tree| state.pools[&tree.replica.pool].state == PoolState::Ok);
    let holding: BTreeSet<NodeId> = working.map(|tree| tree.replica.node).collect();
    let answers = |node: &Node| board.seen.node_report(node.id).is_some();
    let is_silent = |node: &&Node| {
        let is_expected = node.maintenance.is_none() && node.duty != Duty::Draining;
        is_expected && holding.contains(&node.id) && !answers(node)
    };
    let silent = Vec::from_iter(state.nodes().filter(is_silent));
    let is_whole_domain = |one: &&Node| {
        (1..=2).any(|depth| {
            let shares = |node: &Node| domains::of(node)[..depth] == domains::of(one)[..depth];
            silent.iter().filter(|node| shares(node)).count() > 1
                && state.nodes().all(|node| !shares(node) || !answers(node))
        })
    };
    silent.len() > 1 && silent.len() * 5 > state.nodes.len() || silent.iter().any(is_whole_domain)
}

pub(super) fn drains(board: &mut Board<'_>) {
    let mut trees = board.trees();
    trees.retain(|tree| duty(&board.seen.state, tree.replica) == Duty::Draining);
    // Small ones still fit where large ones no longer do.
    trees.sort_by_key(|tree| std::cmp::Reverse(tree.bytes));
    trees.iter().for_each(|tree| board.add(tree, Motive::Drain, last_copy(board, tree)));
}
