//! What can be wrong with a replica, and the check that its parts agree.
//!
//! The log ([`super::health`]) and the map ([`super::lost`]) are damaged and repaired
//! independently, so every pair of their states exists. [`Condition`] names the worst of them:
//!
//! | condition | votes and acknowledges | is handed the lead | map answers reads | ends by |
//! |---|---|---|---|---|
//! | `Whole` | yes | yes | yes | |
//! | `PartlyResynced` | yes | yes | no | the install, or applying the log that far |
//! | `BaseMissing` | yes | no | outside the base | the repair of the base's replica |
//! | `MapLost` | yes | no | outside the lost blocks | rewriting those, or a refill |
//! | `Suspect` | within limits ([`super::suspicion`]) | no | as above | catching up in a newer term |
//! | `Dropped` | no | no | no | never |

use super::Replica;
use super::core::ReplicaInner;
use crate::types::LogId;

/// A replica's most serious problem.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    Whole,
    /// A resync in place has made some blocks newer than what is applied.
    PartlyResynced,
    /// A majority of the replicas agree against this one on some blocks.
    Outvoted,
    /// The snapshot that a clone reads through to is not on this pool, or not whole.
    BaseMissing,
    /// The mapping of some blocks was lost with a damaged map page.
    MapLost,
    /// The log may lack entries that the replica acknowledged.
    Suspect,
    Dropped,
}

impl Condition {
    /// Whether the replica may accept a leadership transfer. A partly resynced replica may: it can
    /// only be elected if its log reaches past the resync.
    pub fn may_take_lead(self) -> bool {
        matches!(self, Self::Whole | Self::PartlyResynced)
    }
}

impl Replica {
    pub fn condition(&self) -> Condition {
        let inner = &self.inner;
        if inner.is_dropped() {
            Condition::Dropped
        } else if inner.health.is_suspect() {
            Condition::Suspect
        } else if !inner.losses.is_empty() {
            Condition::MapLost
        } else if !inner.has_base() {
            Condition::BaseMissing
        } else if inner.health.is_outvoted_in(..) {
            Condition::Outvoted
        } else if inner.is_partly_resynced() {
            Condition::PartlyResynced
        } else {
            Condition::Whole
        }
    }
}

impl ReplicaInner {
    /// Whether some blocks of the map are newer than the last applied entry.
    pub fn is_partly_resynced(&self) -> bool {
        self.resync.in_place_upto() > Some(self.applied.sequence())
    }

    /// Asserts, in constant time, the invariants that hold after every append, truncation, purge,
    /// apply, install and checkpoint.
    ///
    /// `applied <= last` and `purged <= applied` are not invariants: recovery may cut a damaged log
    /// short of the checkpoint, and openraft may purge for an install that is still under way.
    pub fn check(&self) {
        // A salvaged pool may be damaged in any way, and a dropped replica has no log.
        if self.shared.salvages || self.is_dropped() {
            return;
        }
        let id = self.descriptor.replica;
        let index = |id: Option<LogId>| id.map(|id| id.index);
        let (log, applied) = (self.log(), index(self.applied.id()));
        let (checkpointed, durable) =
            (index(self.checkpointed().applied), index(self.records.durable()));
        let (purged, last) = (index(log.purged()), index(log.last()));
        assert!(
            checkpointed <= applied,
            "{id}: checkpointed {checkpointed:?} > applied {applied:?}"
        );
        assert!(purged <= last, "{id}: purged {purged:?} > last {last:?}");
        assert!(durable <= last.max(applied), "{id}: durable {durable:?} > last {last:?}");
    }
}
