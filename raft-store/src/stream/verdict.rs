//! What recovery found wrong, and which replicas it makes suspect (hazard **lost-log-tail**).

use std::collections::{BTreeMap, BTreeSet};

use ballast_block::ReplicaId;
use ballast_extent_map::Place;

use super::record::Replayed;
use crate::format::SegmentNumber;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Finding {
    /// Rows R4 and R6 of the decision table: the last write was dropped, or the end of it.
    TornTail {
        /// Where the first dropped batch should be.
        place: Place,
        sequence: u64,
    },
    /// Row R2: the record is known, its payload must come from a peer.
    PayloadDamaged {
        /// First block of the payload.
        place: Place,
        replica: ReplicaId,
        op: u64,
    },
    /// Row R5: the record is known; only the group's other replicas know whether its payload was
    /// ever fully written.
    PayloadDoubtful {
        /// First block of the payload.
        place: Place,
        replica: ReplicaId,
        op: u64,
    },
    /// Row R3: batches that were durable are gone.
    BatchesLost {
        first: u64,
        /// How many in a row.
        count: u64,
        /// Last operation of every replica in the lost batch: known when it was a single one.
        last_ops: Option<Vec<(ReplicaId, u64)>>,
    },
    /// A segment's header is damaged; its contents were derived from the segment's batches.
    SegmentHeaderDamaged { segment: SegmentNumber },
    /// One of the two superblocks is damaged; it was written anew.
    SuperblockDamaged {
        /// Its number, 0 or 1.
        copy: usize,
    },
}

impl Finding {
    /// Whether a power loss during a write can explain this finding.
    pub fn is_torn(&self) -> bool {
        matches!(self, Finding::TornTail { .. } | Finding::PayloadDoubtful { .. })
    }
}

/// Row R6: the records that were dropped from a last write which may have been complete once.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DroppedRecords {
    /// A header is damaged, so they may be of any replica.
    pub are_unknown: bool,
    /// The replicas that intact headers name.
    pub replicas: BTreeSet<ReplicaId>,
}

impl DroppedRecords {
    /// Whether one of the records may be that replica's.
    pub fn may_be_of(&self, replica: ReplicaId) -> bool {
        self.are_unknown || self.replicas.contains(&replica)
    }
}

/// Why a replica is suspect: it may have lost what it acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Suspicion {
    /// Records up to this operation were in a lost batch.
    Lost {
        /// The last operation known to be lost.
        up_to: u64,
    },
    /// Lost batches may have held records of the replica; nothing proves otherwise.
    Unproven,
}

/// The replicas that may have lost something they acknowledged.
///
/// `known`: the last operation of each replica as the checkpoint has it; replicas that the replay
/// creates need not be there.
pub fn suspects(
    findings: &[Finding],
    replay: &[Replayed],
    known: &BTreeMap<ReplicaId, u64>,
) -> BTreeMap<ReplicaId, Suspicion> {
    let mut suspects = BTreeMap::new();
    for finding in findings {
        let Finding::BatchesLost { first, last_ops, .. } = finding else { continue };
        match last_ops {
            Some(last_ops) => {
                let lost = last_ops.iter();
                suspects
                    .extend(lost.map(|&(replica, op)| (replica, Suspicion::Lost { up_to: op })));
            }
            None => {
                for replica in unproven(*first, replay, known) {
                    suspects.entry(replica).or_insert(Suspicion::Unproven);
                }
            }
        }
    }
    suspects
}

/// Replicas whose operation numbers are not continuous across the batches lost from `first` on.
fn unproven(first: u64, replay: &[Replayed], known: &BTreeMap<ReplicaId, u64>) -> Vec<ReplicaId> {
    let mut before = known.clone();
    let mut after: BTreeMap<ReplicaId, u64> = BTreeMap::new();
    for record in replay {
        if record.at.0 < first {
            before.insert(record.replica, record.op);
        } else {
            after.entry(record.replica).or_insert(record.op);
            before.entry(record.replica).or_insert(0);
        }
    }
    let whole = |replica: &ReplicaId, last: u64| after.get(replica) == Some(&(last + 1));
    before.iter().filter(|(replica, last)| !whole(replica, **last)).map(|(id, _)| *id).collect()
}
