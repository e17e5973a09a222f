//! A replica's [`Health`], and every way in which it changes. Memory only: [`super::suspicion`] and
//! the opening of a pool decide when, and make it durable.

use std::cell::RefCell;

use super::Health;
use crate::types::{LogId, log_id};

/// The term of a suspect that has diverged: no leader has a newer one.
const DIVERGED_TERM: u64 = u64::MAX;

/// Whether a replica is suspect, and what is known of the log that it had.
///
/// A replica is suspect for two reasons, which end in different ways: it has lost records that were
/// durable, or its last write has a damaged header and may only have been torn ([`super::doubt`]).
#[derive(Default)]
pub(crate) struct HealthState {
    now: RefCell<Health>,
    tail_doubt: RefCell<Health>,
    /// The blocks on which a majority of the replicas agree against this one.
    outvoted: RefCell<Vec<u64>>,
}

/// Of two suspicions, the log's end is known only if both know it.
fn worse(one: &Health, other: &Health) -> Health {
    match (one, other) {
        (Health::Good, only) | (only, Health::Good) => only.clone(),
        (
            &Health::Suspect { vote_lost, term, end },
            &Health::Suspect { vote_lost: lost, term: known, end: known_end },
        ) => Health::Suspect {
            vote_lost: lost || vote_lost,
            term: known.max(term),
            end: end.zip(known_end).map(|(one, other)| one.max(other)),
        },
    }
}

impl HealthState {
    /// Both reasons together.
    pub fn get(&self) -> Health {
        worse(&self.now.borrow(), &self.tail_doubt.borrow())
    }

    /// Only the loss of durable records.
    pub fn loss(&self) -> Health {
        self.now.borrow().clone()
    }

    /// Only the doubt about the last write.
    pub fn tail_doubt(&self) -> Health {
        self.tail_doubt.borrow().clone()
    }

    pub fn set_tail_doubt(&self, doubt: Health) {
        self.tail_doubt.replace(doubt);
    }

    pub fn set_outvoted(&self, blocks: Vec<u64>) {
        self.outvoted.replace(blocks);
    }

    pub fn is_outvoted_in(&self, blocks: impl std::ops::RangeBounds<u64>) -> bool {
        self.outvoted.borrow().iter().any(|block| blocks.contains(block))
    }

    pub fn is_suspect(&self) -> bool {
        self.get() != Health::Good
    }

    pub fn has_diverged(&self) -> bool {
        matches!(*self.now.borrow(), Health::Suspect { term: DIVERGED_TERM, .. })
    }

    pub fn add(&self, vote_lost: bool, term: u64, end: Option<LogId>) {
        self.now.replace_with(|health| worse(health, &Health::Suspect { vote_lost, term, end }));
    }

    /// Adds a suspicion that an earlier process recorded. The log's end is derived separately.
    pub fn add_recorded(&self, vote_lost: bool, term: u64) {
        match &mut *self.now.borrow_mut() {
            // Everything acknowledged since, to leaders of newer terms, is present.
            health @ Health::Good => *health = Health::Suspect { vote_lost, term, end: None },
            Health::Suspect { vote_lost: lost, term: known, .. } => {
                *lost |= vote_lost;
                *known = term.max(*known);
            }
        }
    }

    /// Makes the replica a suspect of `term` whose log's end is unknown. A lost vote stays lost,
    /// and a replica that has diverged stays so.
    pub fn start_again(&self, vote_lost: bool, term: u64) {
        if !self.has_diverged() {
            let before = matches!(*self.now.borrow(), Health::Suspect { vote_lost: true, .. });
            self.now.replace(Health::Suspect { vote_lost: before || vote_lost, term, end: None });
        }
    }

    pub fn diverge(&self) {
        self.now.replace(Health::Suspect { vote_lost: true, term: DIVERGED_TERM, end: None });
    }

    pub fn clear(&self) {
        self.now.replace(Health::Good);
        self.tail_doubt.replace(Health::Good);
    }

    /// Notes that a suspect knew of `term`.
    pub fn raise_term(&self, term: u64) {
        if let Health::Suspect { term: known, .. } = &mut *self.now.borrow_mut() {
            *known = term.max(*known);
        }
    }

    pub fn set_end(&self, known: Option<LogId>) {
        if let Health::Suspect { end, .. } = &mut *self.now.borrow_mut() {
            *end = known;
        }
    }

    /// Raises the end of a suspect's log to `last`. An unknown end stays unknown.
    pub fn raise_end(&self, last: Option<LogId>) {
        if let Health::Suspect { end: Some(end), .. } = &mut *self.now.borrow_mut() {
            *end = last.map_or(*end, |last| last.max(*end));
        }
    }

    /// Gives a suspect without an end that of the leader of `term`, whose log ends at `last`.
    /// Refuses if the vote is lost, or if the replica knows of a later term; `voted` is that of its
    /// vote. Returns whether the end was adopted.
    pub fn adopt_end(&self, voted: u64, term: u64, last: LogId) -> bool {
        let adopt = |health: &RefCell<Health>| match &mut *health.borrow_mut() {
            Health::Suspect { vote_lost: false, term: known, end: end @ None }
                if term >= voted.max(*known) =>
            {
                *end = Some(last.max(log_id(term, 0)));
                true
            }
            _ => false,
        };
        adopt(&self.now) | adopt(&self.tail_doubt)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn suspect(vote_lost: bool, term: u64, end: Option<LogId>) -> HealthState {
        let now = RefCell::new(Health::Suspect { vote_lost, term, end });
        HealthState { now, ..HealthState::default() }
    }

    #[test]
    fn two_suspicions_give_the_worse_of_each_part() {
        let both = suspect(true, 3, Some(log_id(3, 9)));
        both.add(false, 5, Some(log_id(2, 20)));
        assert_eq!(both.get(), suspect(true, 5, Some(log_id(3, 9))).get());
        both.add(false, 4, None);
        both.raise_end(Some(log_id(9, 99)));
        assert_eq!(both.get(), suspect(true, 5, None).get());
    }

    #[test]
    fn an_end_is_adopted_only_from_the_latest_leader_and_with_the_vote() {
        let adopts = |one: HealthState, voted| one.adopt_end(voted, 5, log_id(4, 30));
        assert!(!adopts(suspect(false, 6, None), 5));
        assert!(!adopts(suspect(false, 5, None), 6));
        assert!(!adopts(suspect(true, 5, None), 5));
        assert!(!adopts(suspect(false, 5, Some(log_id(4, 1))), 5));
        let one = suspect(false, 5, None);
        assert!(one.adopt_end(5, 5, log_id(4, 30)));
        assert_eq!(one.get(), suspect(false, 5, Some(log_id(5, 0))).get());
    }

    #[test]
    fn a_restart_ends_neither_a_lost_vote_nor_a_divergence() {
        let one = suspect(true, 3, Some(log_id(3, 9)));
        one.start_again(false, 4);
        assert_eq!(one.get(), suspect(true, 4, None).get());
        one.diverge();
        one.start_again(false, 4);
        one.add_recorded(false, 4);
        assert!(one.has_diverged());
    }
}
