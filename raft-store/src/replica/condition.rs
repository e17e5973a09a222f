//! What can be wrong with a replica, and the check that its parts agree.
//!
//! The log ([`Health`]) and the map ([`MapState`]) are damaged and repaired independently, so every
//! pair of their states exists. [`Condition`] names the worst of them:
//!
//! | condition | votes and acknowledges | is handed the lead | map answers reads | ends by |
//! |---|---|---|---|---|
//! | `Whole` | yes | yes | yes | |
//! | `PartlyResynced` | yes | yes | no | the install, or applying the log that far |
//! | `BaseMissing` | yes | no | outside the base | the repair of the base's replica |
//! | `MapLost` | yes | no | outside the lost blocks | pulling those from a peer |
//! | `Suspect` | within limits ([`super::suspicion`]) | no | as above | catching up in a newer term |
//! | `Dropped` | no | no | no | never |

use ballast_block::Sequence;

use super::core::ReplicaInner;
use super::{Health, LostBlocks};
use crate::types::LogId;

/// A replica's most serious problem.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    /// Nothing is wrong.
    Whole,
    /// A resync in place has made some blocks newer than what is applied.
    PartlyResynced,
    /// The snapshot that a clone reads through to is not on this pool, or not whole.
    BaseMissing,
    /// The mapping of some blocks was lost with a damaged map page.
    MapLost,
    /// The log may lack entries that the replica acknowledged.
    Suspect,
    /// The replica was removed from its pool.
    Dropped,
}

impl Condition {
    /// Whether the replica may accept a leadership transfer. A partly resynced replica may: it can
    /// only be elected if its log reaches past the resync.
    pub fn may_take_lead(self) -> bool {
        matches!(self, Self::Whole | Self::PartlyResynced)
    }
}

/// How far a replica's extent map can be trusted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MapState {
    /// The map reflects the applied entries.
    Whole,
    /// A resync in place wrote blocks as new as `upto`. Once that is applied, this equals `Whole`.
    ResyncedInPlace { upto: Sequence },
    /// The mapping of `blocks` is lost. A resync in place may be restoring it.
    Lost { blocks: LostBlocks, resynced_upto: Option<Sequence> },
}

impl MapState {
    pub fn new(lost: Option<LostBlocks>, resynced_upto: Option<Sequence>) -> Self {
        match (lost, resynced_upto) {
            (Some(blocks), _) => Self::Lost { blocks, resynced_upto },
            (None, Some(upto)) => Self::ResyncedInPlace { upto },
            (None, None) => Self::Whole,
        }
    }
}

impl ReplicaInner {
    pub fn condition(&self) -> Condition {
        if self.dropped.get() {
            Condition::Dropped
        } else if *self.health.borrow() != Health::Good {
            Condition::Suspect
        } else if self.lost().is_some() {
            Condition::MapLost
        } else if !self.has_base() {
            Condition::BaseMissing
        } else if self.is_partly_resynced() {
            Condition::PartlyResynced
        } else {
            Condition::Whole
        }
    }

    /// The blocks that the map has lost.
    pub fn lost(&self) -> Option<LostBlocks> {
        match self.map_state.get() {
            MapState::Lost { blocks, .. } => Some(blocks),
            MapState::Whole | MapState::ResyncedInPlace { .. } => None,
        }
    }

    /// The newest write that a resync in place may have put into the map.
    pub fn resynced_upto(&self) -> Option<Sequence> {
        match self.map_state.get() {
            MapState::Whole => None,
            MapState::ResyncedInPlace { upto } => Some(upto),
            MapState::Lost { resynced_upto, .. } => resynced_upto,
        }
    }

    /// Whether some blocks of the map are newer than the last applied entry.
    pub fn is_partly_resynced(&self) -> bool {
        self.resynced_upto() > Some(self.applied.borrow().sequence)
    }

    pub fn set_lost(&self, lost: Option<LostBlocks>) {
        self.set_map_state(MapState::new(lost, self.resynced_upto()));
    }

    /// A resync is about to put writes up to `upto` straight into the map.
    pub fn note_resynced_in_place(&self, upto: Sequence) {
        self.set_map_state(MapState::new(self.lost(), self.resynced_upto().max(Some(upto))));
    }

    pub fn set_map_state(&self, state: MapState) {
        self.map_state.set(state);
        self.check();
    }

    /// Asserts, in constant time, the invariants that hold after every append, truncation, purge,
    /// apply, install, checkpoint and change of the map's state.
    ///
    /// `applied <= last` and `purged <= applied` are not invariants: recovery may cut a damaged log
    /// short of the checkpoint, and openraft may purge for an install that is still under way.
    pub fn check(&self) {
        // A salvaged pool may be damaged in any way, and a dropped replica has no log.
        if self.shared.salvages || self.dropped.get() {
            return;
        }
        let id = self.descriptor.replica;
        let index = |id: Option<LogId>| id.map(|id| id.index);
        let (log, applied) = (self.log.borrow(), index(self.applied.borrow().id));
        let (checkpointed, durable) = (index(self.checkpointed.get()), index(self.durable.get()));
        let (purged, last) = (index(log.purged), index(log.last()));
        assert!(
            checkpointed <= applied,
            "{id}: checkpointed {checkpointed:?} > applied {applied:?}"
        );
        assert!(purged <= last, "{id}: purged {purged:?} > last {last:?}");
        assert!(durable <= last.max(applied), "{id}: durable {durable:?} > last {last:?}");
        let lost = self.lost();
        assert!(lost.is_none_or(|lost| lost.start < lost.end), "{id}: lost blocks are {lost:?}");
    }
}
