//! The keeper's background work on maps with history: in short steps, so that no host waits for it.
//!
//! It frees what deleted snapshots and dropped pins held. It also merges the changes of a volume
//! with snapshots once that is idle, because only a merge tells what its snapshots take.

use std::rc::Rc;

use crate::limits::KEEPER_PERIOD;
use crate::pool::CheckpointError;
use crate::pool::cleaner::map_failed;
use crate::pool::shared::Shared;
use crate::replica::core::ReplicaInner;
use crate::replica::staged::ResyncState;

/// A step stops once it has dirtied this part of what a checkpoint may have to write.
const STEP_DIRTY_ONE_IN: usize = 4;

/// Ranges (MiB) of a map that one step of pruning works on. Merges and checkpoints wait for a step.
const PRUNE_RANGES: usize = 256;

impl Shared {
    /// Whether so many map pages are dirty that a checkpoint must come before more work.
    pub(crate) fn is_dirty_full(&self) -> bool {
        let dirty: usize = self.replicas.borrow().values().map(|one| one.dirty_bytes()).sum();
        dirty >= self.budget.dirty_bytes
    }

    /// Does a step for the next replica that needs one, in turn. Returns whether it did.
    pub(crate) async fn prune_some(&self) -> bool {
        let (mut replicas, last) = (self.all(), self.pruned_last.get());
        let first = replicas.partition_point(|one| one.descriptor.replica <= last);
        replicas.rotate_left(first);
        let needs_step = |one: &Rc<ReplicaInner>| one.needs_pruning() || one.rests_unmerged();
        let Some(replica) = replicas.into_iter().find(needs_step) else { return false };
        self.pruned_last.set(replica.descriptor.replica);
        let done = match replica.needs_pruning() {
            true => replica.prune().await,
            false => replica.merge_at_rest().await,
        };
        done.inspect_err(|error| tracing::error!(%error, "cannot prune an extent map")).is_ok()
    }
}

impl ReplicaInner {
    fn intact_resync(&self) -> Option<Rc<ResyncState>> {
        self.resync.current().filter(|resync| !resync.is_damaged())
    }

    pub(crate) fn needs_pruning(&self) -> bool {
        self.map().needs_pruning()
            || self.intact_resync().is_some_and(|resync| resync.map.needs_pruning())
    }

    /// Whether the map has snapshots and unmerged changes, and nothing was written for a while.
    fn rests_unmerged(&self) -> bool {
        let map = self.map();
        if map.delta_bytes() == 0 || !map.has_snapshots() {
            return false;
        }
        let now = self.shared.streams.env().now();
        self.unmerged.idle_time(self.applied.sequence(), now) >= Some(KEEPER_PERIOD)
    }

    async fn merge_at_rest(&self) -> Result<(), CheckpointError> {
        let (map, dirty) = (self.map(), self.shared.budget.dirty_bytes / STEP_DIRTY_ONE_IN);
        let before = map.mergeable_bytes();
        let merged = map.merge_step(PRUNE_RANGES, dirty).await;
        let merged = merged.inspect_err(|error| self.note_map_damage(error));
        self.note_merged(before);
        merged.map_err(|error| map_failed(self.descriptor.replica, &error))
    }

    /// One step of pruning, in the replica's map and in that of its resync.
    pub(crate) async fn prune(&self) -> Result<(), CheckpointError> {
        let (map, dirty) = (self.map(), self.shared.budget.dirty_bytes / STEP_DIRTY_ONE_IN);
        let before = map.mergeable_bytes();
        let pruned = map.prune(PRUNE_RANGES, dirty).await;
        let mut pruned = pruned.inspect_err(|error| self.note_map_damage(error));
        if let Some(resync) = self.intact_resync() {
            let aside = resync.map.prune(PRUNE_RANGES, dirty).await;
            pruned = pruned.and(aside.inspect_err(|error| self.note_resync_damage(&resync, error)));
        }
        self.note_merged(before);
        pruned.map_err(|error| map_failed(self.descriptor.replica, &error))
    }
}
