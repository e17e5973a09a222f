//! Where the recent terms of a log begin and end, and which leader each had. No I/O.
//!
//! Raft takes two entries with one term and index for the same entry. A disk that was restored from
//! a copy breaks that rule, because its replica votes a second time in one term (hazard
//! **forked-log**). So each leader draws a random id for its term, and replicas compare histories.

use std::collections::BTreeMap;

use prost::Message;

use crate::limits::TERMS_KEPT_MAX;
use crate::types::{Entry, EntryPayload, LogId, log_id, term_of};

/// The recent terms of one log. It is stored in checkpoints, and sent to peers.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct TermHistory {
    /// The terms of the entries on both sides of each change of term, by index.
    #[prost(btree_map = "uint64, uint64", tag = "1")]
    pub edges: BTreeMap<u64, u64>,
    /// The id of each term in which a command was proposed, by term.
    #[prost(btree_map = "uint64, fixed64", tag = "2")]
    pub ids: BTreeMap<u64, u64>,
}

/// Whether one log can have both entries. Its terms never fall.
pub(super) fn fit_one_log(one: LogId, other: LogId) -> bool {
    let by_term = term_of(&one).cmp(&term_of(&other));
    by_term.is_eq() || by_term == one.index.cmp(&other.index)
}

impl TermHistory {
    /// The entries on both sides of each change of term, oldest first.
    pub fn entries(&self) -> impl Iterator<Item = LogId> {
        self.edges.iter().map(|(&index, &term)| log_id(term, index))
    }

    /// Notes that the entry `id` directly follows `before`.
    pub(crate) fn note_step(&mut self, before: LogId, id: LogId) {
        if before.leader_id != id.leader_id {
            self.edges.extend([before, id].map(|it| (it.index, term_of(&it))));
            self.shorten();
        }
    }

    /// Notes the id of the entry's term, if the entry has it.
    pub fn note_id_in(&mut self, entry: &Entry) {
        if let EntryPayload::Normal(command) = &entry.payload
            && let Some(id) = command.term_id()
        {
            self.note_id(term_of(&entry.log_id), id);
        }
    }

    pub(crate) fn note_id(&mut self, term: u64, id: u64) {
        self.ids.insert(term, id);
        self.shorten();
    }

    /// Adds what `other` says about the log up to the committed entry `upto`.
    pub(crate) fn add(&mut self, other: &Self, upto: LogId) {
        self.edges.extend(other.edges.range(..=upto.index));
        self.ids.extend(other.ids.range(..=term_of(&upto)));
        self.shorten();
    }

    /// Whether some term had one leader in this log, and another in `other`.
    pub(crate) fn contradicts(&self, other: &Self) -> bool {
        other.ids.iter().any(|(term, id)| self.ids.get(term).is_some_and(|own| own != id))
    }

    fn shorten(&mut self) {
        for (map, most) in [(&mut self.edges, 2 * TERMS_KEPT_MAX), (&mut self.ids, TERMS_KEPT_MAX)]
        {
            while map.len() > most {
                map.pop_first();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_ids(ids: &[(u64, u64)]) -> TermHistory {
        TermHistory { ids: ids.iter().copied().collect(), ..TermHistory::default() }
    }

    #[test]
    fn a_later_term_fits_only_at_a_later_index() {
        let fitting = |term| [39, 40, 41].map(|at| fit_one_log(log_id(term, at), log_id(5, 40)));
        assert_eq!(fitting(4), [true, false, false]);
        assert_eq!(fitting(5), [true, true, true]);
        assert_eq!(fitting(6), [false, false, true]);
    }

    #[test]
    fn only_the_latest_changes_of_term_are_kept() {
        let (mut history, terms) = (TermHistory::default(), TERMS_KEPT_MAX as u64 + 2);
        for index in 1..2 * terms {
            history.note_step(log_id((index - 1) / 2, index - 1), log_id(index / 2, index));
        }
        let entries = Vec::from_iter(history.entries());
        assert_eq!(entries.len(), 2 * TERMS_KEPT_MAX);
        assert_eq!(entries[..2], [log_id(1, 3), log_id(2, 4)]);
    }

    #[test]
    fn only_two_ids_for_one_term_are_a_contradiction() {
        let own = with_ids(&[(3, 30), (5, 50)]);
        assert!(!own.contradicts(&with_ids(&[(3, 30), (4, 40)])));
        assert!(own.contradicts(&with_ids(&[(3, 30), (5, 51), (6, 60)])));
    }

    #[test]
    fn only_the_committed_part_of_a_leaders_history_is_added() {
        let mut offered = with_ids(&[(3, 30), (5, 50)]);
        offered.note_step(log_id(2, 9), log_id(3, 10));
        offered.note_step(log_id(3, 20), log_id(5, 21));
        let mut own = TermHistory::default();
        own.add(&offered, log_id(3, 15));
        assert_eq!(Vec::from_iter(own.entries()), [log_id(2, 9), log_id(3, 10)]);
        assert_eq!(own.ids, [(3, 30)].into());
    }
}
