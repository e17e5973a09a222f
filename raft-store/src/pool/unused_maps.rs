//! Frees the space of maps that nothing uses any more. Not on the path of a write.
//!
//! It runs before a checkpoint's freeze, so that a checkpoint without the map also records its
//! space as free.

use std::rc::Rc;

use ballast_block::ReplicaId;
use ballast_extent_map::MapError;

use crate::pool::PoolFailure;
use crate::pool::shared::Shared;
use crate::replica::LostBlocks;
use crate::replica::core::Map;

/// A map whose blocks are all to be freed, once it has no pins.
pub(crate) struct Abandoned {
    owner: ReplicaId,
    pub map: Rc<Map>,
}

impl Shared {
    pub(crate) fn abandon(&self, owner: ReplicaId, map: Rc<Map>) {
        self.abandoned.borrow_mut().push(Abandoned { owner, map });
    }

    /// Whether maps wait for a checkpoint to dispose of them.
    pub(crate) fn has_unused_maps(&self) -> bool {
        !self.abandoned.borrow().is_empty() || !self.drained.borrow().is_empty()
    }

    /// Whether a checkpoint would free the blocks of an abandoned map.
    pub(crate) fn can_wipe(&self) -> bool {
        self.abandoned.borrow().iter().any(|it| !it.map.is_pinned())
    }

    /// Returns only when none is left. For a replica dropped meanwhile, the checkpoint would
    /// otherwise hold live blocks without a map.
    pub(crate) async fn free_unused_maps(&self) -> Result<(), PoolFailure> {
        loop {
            while self.can_wipe() {
                self.wipe_abandoned().await?;
            }
            // Free drained maps only now: a checkpoint in progress may have referred to them.
            let Some(drained) = self.drained.borrow_mut().pop() else { return Ok(()) };
            let owner = drained.owner;
            if let Err(error) = drained.dispose().await {
                self.note_unfreed(owner, &error);
            }
        }
    }

    async fn wipe_abandoned(&self) -> Result<(), PoolFailure> {
        for Abandoned { owner, map } in self.abandoned.take() {
            if map.is_pinned() {
                self.abandon(owner, map);
            } else if let Err(error) = map.wipe().await {
                self.check()?;
                self.note_unfreed(owner, &error);
            }
        }
        Ok(())
    }

    /// Leaves the blocks of a damaged map to the search that can tell them from those in use.
    fn note_unfreed(&self, owner: ReplicaId, error: &MapError) {
        tracing::error!(replica = %owner, %error,
            "an unused map is damaged: its blocks stay allocated for now");
        match self.replicas.borrow().get(&owner) {
            Some(replica) => replica.note_leak(LostBlocks::ALL),
            None => self.note_orphans(),
        }
    }
}
