//! The changes that give volumes the number of replicas and the class of disks of their goals.

use super::board::{Board, Tree};
use crate::model::{ClusterState, Motive, Replica, Volume};

/// The number comes first: new replicas go to the right disks, and dropped ones need no move.
pub(super) fn all(board: &mut Board<'_>) {
    for volume in board.volumes().filter(|volume| volume.part.change().is_none()) {
        if let Some(count) = volume.goal.replicas {
            board.add_count(volume, count);
        }
    }
    let state = &board.seen.state;
    let is_due = |tree: &&Tree<'_>| {
        tree.volume.goal.replicas.is_none() && must_move(state, tree.volume, tree.replica)
    };
    board.trees().iter().filter(is_due).for_each(|tree| board.add(tree, Motive::Goal, None));
}

/// Whether the volume's goal rules out the disk of that replica.
pub(super) fn must_move(state: &ClusterState, volume: &Volume, replica: &Replica) -> bool {
    volume.goal.moves_to_class && !state.pools[&replica.pool].disk.is_of(volume.disks)
}
