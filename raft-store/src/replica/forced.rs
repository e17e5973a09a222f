//! Forced entries, which let the survivors of a group continue without its majority.
//!
//! Chooses the term of these entries, which no leader proposed. Several replicas may survive on
//! different nodes, and none knows the others' logs. Each gets the same entries, and a normal
//! election then picks the longest log. For that, the new terms preserve the order of the old ones.

use openraft::storage::IOFlushed;

use super::{Health, Replica};
use crate::pool::PoolFailure;
use crate::types::{Entry, EntryPayload, LogId, Vote, log_id, term_of};

/// Log2 of the term gap between two forced entries. The gap far exceeds the number of elections
/// that a survivor can have missed.
const ENTRY_BITS: u32 = 31;

/// Log2 of the term step between two recoveries. It bounds the entries that one recovery may force.
const STEP_BITS: u32 = ENTRY_BITS + 1;
const ENTRIES_MAX: usize = 1 << (STEP_BITS - ENTRY_BITS);

/// Bits of the decision's checksum that select the number of steps.
const DIGEST_BITS: u32 = 12;

/// Log2 of the term step that marks a possible loss of committed entries. It leaves terms for
/// 60,000 such steps. Recoveries by release 0.2.0 took none, and only more than 16 of them add up
/// to one.
const REWIND_BITS: u32 = STEP_BITS + DIGEST_BITS + 4;

/// A term that tells the leaders from `term` on that committed entries may have been lost.
pub fn rewound(term: u64) -> u64 {
    term + (1 << REWIND_BITS)
}

/// How often the terms up to this one were [`rewound`].
pub fn rewinds(term: u64) -> u64 {
    term >> REWIND_BITS
}

/// The term of the `nth` forced entry, for a log whose last entry has term `last`.
///
/// Among logs given the same decision, the most up-to-date one stays so. No two logs get different
/// entries under one log id, because equal ids mean that the logs ended with the same entry. If the
/// nodes are given different decisions, the log with the higher terms wins.
fn forced_term(last: u64, decision: u32, nth: usize) -> u64 {
    let steps = 1 + u64::from(decision >> (u32::BITS - DIGEST_BITS));
    rewound(last) + (steps << STEP_BITS) + ((nth as u64) << ENTRY_BITS)
}

/// A number that grows with each recovery of a group, which may lose committed entries. It is 0
/// before the first.
pub fn recoveries(term: u64) -> u64 {
    term >> STEP_BITS
}

impl Replica {
    /// The last entry that is not among forced ones at the end of the log. A leader begins its term
    /// with a blank entry, so a membership that begins a term is forced.
    pub fn end_before_recovery(&self) -> Option<LogId> {
        let (log, mut end) = (self.inner.log(), self.applied());
        let mut before = end;
        for entry in log.range(self.inner.progress(), u64::MAX).map(|slot| &slot.entry) {
            let begins_term =
                before.is_some_and(|before| before.leader_id != entry.log_id.leader_id);
            if !(begins_term && matches!(entry.payload, EntryPayload::Membership(_))) {
                end = Some(entry.log_id);
            }
            before = Some(entry.log_id);
        }
        end
    }

    /// Appends the entries that a recovery decided on, under a vote for this replica, and returns
    /// the last one once it is durable. Clears any suspicion, because promises to the lost members
    /// no longer count, and truncates entries in doubt. Call it only while the replica takes no
    /// part in its group. `decision` is a checksum of the decision, the same on every surviving
    /// node.
    pub async fn force(
        &self,
        decision: u32,
        payloads: Vec<EntryPayload>,
    ) -> Result<LogId, PoolFailure> {
        assert!((1..=ENTRIES_MAX).contains(&payloads.len()), "there is something to force");
        if let Some(id) = self.doubtful_entry() {
            self.void_from(id).await?;
        }
        let (last, voted) = {
            let log = self.inner.log();
            (log.last().max(self.applied()), log.term())
        };
        let (before, first) = last.map_or((0, 0), |id| (term_of(&id), id.index + 1));
        let place = |nth| log_id(forced_term(before, decision, nth), first + nth as u64);
        let end = place(payloads.len() - 1);
        self.inner.save_vote(&Vote::new(term_of(&end).max(voted), self.id().0)).await?;
        let entries = payloads.into_iter().enumerate();
        let entries = entries.map(|(nth, payload)| Entry { log_id: place(nth), payload });
        self.inner.clone().append_entries(entries, IOFlushed::noop()).await?;
        if self.health() != Health::Good {
            self.inner.clear_suspicion();
        }
        self.settle_log().await?;
        Ok(end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The ids of the entries forced into a log that ends at `(term, index)`.
    fn forced(decision: u32, (term, index): (u64, u64)) -> [LogId; ENTRIES_MAX] {
        [0, 1].map(|nth| log_id(forced_term(term, decision, nth), index + 1 + nth as u64))
    }

    #[test]
    fn forced_entries_keep_the_order_of_logs_and_never_share_a_log_id() {
        let ends = [(6, 900), (7, 100), (7, 101), (7, 102), (8, 100)];
        let logs = ends.map(|end| forced(7 << 20, end));
        assert!(logs.is_sorted_by(|one, next| one[1] < next[1]), "{logs:?}");
        for (nth, log) in logs.iter().enumerate() {
            assert!(log[0] < log[1]);
            assert!(logs[nth + 1..].iter().flatten().all(|other| !log.contains(other)), "{logs:?}");
        }
        assert_ne!(forced(7 << 20, ends[0]), forced(8 << 20, ends[0]));
    }

    #[test]
    fn a_recovered_group_can_be_recovered_again() {
        let (first, last) = (forced(u32::MAX, (7, 100))[1], (u64::MAX >> 1, 0));
        assert!(forced(0, (term_of(&first), first.index))[0] > first);
        assert!(forced_term(last.0, u32::MAX, 1) > last.0, "no overflow");
        assert_eq!([7, term_of(&first), rewound(term_of(&first))].map(rewinds), [0, 1, 2]);
    }
}
