//! Tracks when each member last acknowledged the leader, and how much of the log it had. The read
//! lease (hazard **stale-lease-read**) and the in-sync check depend on this.
//!
//! openraft's own timestamps won't do: it dates an answer by its latest request for the same log
//! position, which may have been created or sent long after the request that was answered.
//!
//! The network also reads from here how far the log should be purged (hazard **unbounded-log**).

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;
use std::time::Duration;

use ballast_block::ReplicaId;
use ballast_env::clock::Instant;
use ballast_raft_store::types::{LogId, term_of};
use tokio::sync::Notify;

/// A caught-up member has acknowledged everything that was committed this long ago. Longer than a
/// few heartbeats and than entries stay in flight under load, yet short for the decisions based on
/// it.
pub const LEVEL_WITHIN: Duration = Duration::from_secs(1);

/// Minimum interval between samples of the leader's commit index: bounds them to a dozen.
const COMMIT_STEP: Duration = Duration::from_millis(100);

/// Minimum interval between notices to a member that it has lost entries: its version may not know
/// the call.
const TELL_AGAIN: Duration = Duration::from_secs(1);

/// How long a member counts as crowded after it has said so. One that falls silent holds up no
/// write for longer.
const CROWDED_FOR: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Answer {
    pub term: u64,
    /// When the acknowledged request was sent, or earlier.
    pub sent: Instant,
    /// The member's log matches the leader's, and is durable, up to this entry.
    pub matched: Option<LogId>,
    /// Whether the member reports that it holds, and can read, everything it ever acknowledged.
    pub whole: bool,
}

/// The term in which a resync was offered, and the entry that it reaches.
type Offer = (u64, Option<LogId>);

/// Each member's newest answer, and its highest match in that term. Clones share the state: the
/// network writes it and the read gate reads it.
#[derive(Clone, Default)]
pub struct Acks {
    members: Rc<RefCell<BTreeMap<u64, Answer>>>,
    /// Samples of the leader's commit index, oldest first.
    commits: Rc<RefCell<VecDeque<(Instant, u64)>>>,
    /// When each member was last notified that it has lost entries.
    told: Rc<RefCell<BTreeMap<u64, Instant>>>,
    /// The last resync that was offered to each member.
    offered: Rc<RefCell<BTreeMap<u64, Offer>>>,
    /// When each member last said that its entries wait for their turn.
    crowded: Rc<RefCell<BTreeMap<u64, Instant>>>,
    wanted_gone: Rc<Cell<u64>>,
    unsendable: Rc<Cell<Option<u64>>>,
    heard: Rc<Notify>,
}

pub trait NotesAcks {
    fn acks(&self) -> Acks;
}

impl Acks {
    /// Records that `member` accepted a request from this replica as its leader.
    pub fn note(&self, member: ReplicaId, answer: Answer) {
        let mut members = self.members.borrow_mut();
        let known = members.entry(member.0).or_insert(answer);
        if (answer.term, answer.sent) < (known.term, known.sent) {
            // A newer answer has overtaken this one.
            if answer.term == known.term {
                known.matched = known.matched.max(answer.matched);
            }
            return;
        }
        let before = known.matched.filter(|_| known.term == answer.term);
        *known = Answer { matched: answer.matched.max(before), ..answer };
        self.heard.notify_waiters();
    }

    /// Records that `member` has installed a resync up to `entry` from the leader of `term`. That
    /// tells neither whether it is whole nor, for a lease, when it last followed.
    pub fn note_installed(&self, member: ReplicaId, term: u64, entry: Option<LogId>) {
        self.note(member, Answer { term, sent: Instant::default(), matched: entry, whole: false });
    }

    /// Records that the leader of `term` offers `member` a resync up to `entry`.
    pub fn note_offered(&self, member: ReplicaId, term: u64, entry: Option<LogId>) {
        self.offered.borrow_mut().insert(member.0, (term, entry));
    }

    /// Whether the leader of `term` has offered `member` a resync that it still needs. It gets no
    /// entries meanwhile.
    pub fn awaits_resync(&self, member: ReplicaId, term: u64) -> bool {
        let offered = self.offered.borrow().get(&member.0).copied();
        offered.is_some_and(|(of, entry)| of == term && self.acknowledged(member, term) < entry)
    }

    /// Records that entries have waited for their turn on the pool of `member`.
    pub fn note_crowded(&self, member: ReplicaId, now: Instant) {
        self.crowded.borrow_mut().insert(member.0, now);
    }

    /// The index of the last entry that all members on crowded pools have; `None` without any.
    pub fn last_of_crowded(&self, now: Instant) -> Option<u64> {
        let (mut crowded, members) = (self.crowded.borrow_mut(), self.members.borrow());
        crowded.retain(|_, at| now.since(*at) < CROWDED_FOR);
        crowded.keys().filter_map(|member| Some(members.get(member)?.matched?.index)).min()
    }

    /// Returns at the next answer after this call.
    pub fn next(&self) -> impl Future<Output = ()> {
        self.heard.notified()
    }

    /// The last entry that `member` acknowledged to this replica as the leader of `term`.
    pub fn acknowledged(&self, member: ReplicaId, term: u64) -> Option<LogId> {
        let members = self.members.borrow();
        members.get(&member.0).filter(|answer| answer.term == term)?.matched
    }

    /// Records that `member` lacks entries it acknowledged to this replica in `term`, so it no
    /// longer counts as caught up. Returns whether to notify the member; notices are rate-limited.
    pub fn note_forgotten(&self, member: ReplicaId, term: u64, now: Instant) -> bool {
        let mut members = self.members.borrow_mut();
        if let Some(answer) = members.get_mut(&member.0).filter(|answer| answer.term == term) {
            answer.whole = false;
        }
        let mut told = self.told.borrow_mut();
        let is_due = told.get(&member.0).is_none_or(|&last| now.since(last) >= TELL_AGAIN);
        if is_due {
            told.insert(member.0, now);
        }
        is_due
    }

    /// Records that this replica, as leader, has committed up to `index`.
    pub fn note_commit(&self, now: Instant, index: u64) {
        let mut commits = self.commits.borrow_mut();
        if commits.back().is_some_and(|&(last, _)| now.since(last) < COMMIT_STEP) {
            return;
        }
        commits.push_back((now, index));
        while commits.get(1).is_some_and(|&(second, _)| now.since(second) >= LEVEL_WITHIN) {
            commits.pop_front();
        }
    }

    /// The index that a caught-up member must have: what was committed [`LEVEL_WITHIN`] ago.
    pub fn due(&self, now: Instant) -> u64 {
        let commits = self.commits.borrow();
        let then = commits.iter().rev().find(|(at, _)| now.since(*at) >= LEVEL_WITHIN);
        then.or(commits.front()).map_or(0, |&(_, index)| index)
    }

    /// Whether `member` is caught up: it answered a request that the leader of `term` sent at
    /// `since` or later, reports no lost data, and has acknowledged in that term everything that
    /// was committed [`LEVEL_WITHIN`] ago.
    pub fn is_caught_up(&self, member: ReplicaId, term: u64, since: Instant, now: Instant) -> bool {
        let wanted = self.due(now);
        let members = self.members.borrow();
        let answer = members.get(&member.0).filter(|answer| answer.term == term);
        answer.is_some_and(|answer| {
            // A member with an entry of this term has everything committed in earlier terms.
            let has = |id: LogId| term_of(&id) == term && id.index >= wanted;
            answer.whole && answer.sent >= since && answer.matched.is_some_and(has)
        })
    }

    /// Marks the log up to `index` as beyond retention. Requests to an unresponsive member should
    /// not delay its purge (hazard **unbounded-log**).
    pub fn want_gone(&self, index: u64) {
        self.wanted_gone.set(self.wanted_gone.get().max(index));
    }

    /// The index up to which the log should be purged.
    pub fn wanted_gone(&self) -> u64 {
        self.wanted_gone.get()
    }

    /// Marks the entry at `index` as permanently unreadable here: no stream should wait for it or
    /// for an earlier one. `None` means that all entries are readable.
    pub fn set_unsendable(&self, index: Option<u64>) {
        self.unsendable.set(index);
    }

    pub fn unsendable(&self) -> Option<u64> {
        self.unsendable.get()
    }

    /// The latest time at which a majority of each of `configs` certainly followed `own`, the
    /// leader of `term`. The leader counts itself as of `now`. `None` if one of the majorities has
    /// not answered in that term.
    pub fn quorum(
        &self,
        own: ReplicaId,
        term: u64,
        configs: &[BTreeSet<u64>],
        now: Instant,
    ) -> Option<Instant> {
        let members = self.members.borrow();
        let when = |member: &u64| match members.get(member) {
            _ if *member == own.0 => Some(now),
            Some(answer) if answer.term == term => Some(answer.sent),
            _ => None,
        };
        let majority = |config: &BTreeSet<u64>| {
            let earlier = |at: Instant| {
                config.iter().filter(|member| when(member).is_some_and(|when| when >= at)).count()
            };
            let moments = config.iter().filter_map(when);
            moments.filter(|&at| earlier(at) > config.len() / 2).max()
        };
        let mut oldest = now;
        for config in configs {
            oldest = oldest.min(majority(config)?);
        }
        Some(oldest)
    }
}

#[cfg(test)]
mod tests {
    use ballast_raft_store::types::log_id;

    use super::*;

    const OWN: ReplicaId = ReplicaId(1);

    fn at(term: u64, sent: u64) -> Answer {
        Answer { term, sent: Instant(sent), matched: None, whole: true }
    }

    fn set<const N: usize>(members: [u64; N]) -> BTreeSet<u64> {
        members.into()
    }

    #[test]
    fn the_median_of_three_and_five_counts() {
        let acks = Acks::default();
        let of = |configs: &[BTreeSet<u64>]| acks.quorum(OWN, 7, configs, Instant(100));
        assert_eq!(of(&[set([1])]), Some(Instant(100)), "a lone voter is its own majority");
        assert_eq!(of(&[set([1, 2, 3])]), None);
        acks.note(ReplicaId(2), at(7, 40));
        assert_eq!(of(&[set([1, 2, 3])]), Some(Instant(40)));
        assert_eq!(of(&[set([1, 2, 3, 4, 5])]), None);
        acks.note(ReplicaId(3), at(7, 60));
        assert_eq!(of(&[set([1, 2, 3])]), Some(Instant(60)));
        assert_eq!(of(&[set([1, 2, 3, 4, 5])]), Some(Instant(40)));
        acks.note(ReplicaId(3), at(7, 50));
        assert_eq!(of(&[set([1, 2, 3])]), Some(Instant(60)), "an answer that was overtaken");
    }

    #[test]
    fn both_halves_of_a_change_of_members_count() {
        let acks = Acks::default();
        acks.note(ReplicaId(2), at(7, 60));
        let joint = [set([1, 2, 3]), set([1, 4, 5])];
        assert_eq!(acks.quorum(OWN, 7, &joint, Instant(100)), None);
        acks.note(ReplicaId(4), at(7, 30));
        assert_eq!(acks.quorum(OWN, 7, &joint, Instant(100)), Some(Instant(30)));
        let without = [set([2, 3, 4])];
        assert_eq!(acks.quorum(OWN, 7, &without, Instant(100)), Some(Instant(30)));
    }

    #[test]
    fn answers_to_another_term_count_for_nothing() {
        let acks = Acks::default();
        acks.note(ReplicaId(2), at(6, 60));
        assert_eq!(acks.quorum(OWN, 7, &[set([1, 2, 3])], Instant(100)), None);
        acks.note(ReplicaId(2), at(7, 10));
        assert_eq!(acks.quorum(OWN, 7, &[set([1, 2, 3])], Instant(100)), Some(Instant(10)));
        acks.note(ReplicaId(2), at(6, 90));
        assert_eq!(acks.quorum(OWN, 7, &[set([1, 2, 3])], Instant(100)), Some(Instant(10)));
    }

    #[test]
    fn a_member_with_everything_committed_a_second_ago_is_caught_up() {
        const SECOND: u64 = 1_000_000_000;
        let acks = Acks::default();
        let is_caught_up = |now: u64| {
            let since = Instant(now.saturating_sub(SECOND));
            acks.is_caught_up(ReplicaId(2), 7, since, Instant(now))
        };
        let answers = |term: u64, sent: u64, matched: (u64, u64), whole: bool| {
            let matched = Some(log_id(matched.0, matched.1));
            acks.note(ReplicaId(2), Answer { term, sent: Instant(sent), matched, whole });
        };
        acks.note_commit(Instant(SECOND), 10);
        assert!(!is_caught_up(SECOND), "nothing is known of it");
        answers(7, SECOND, (6, 10), true);
        assert!(!is_caught_up(SECOND), "it may lack what was committed before this term");
        answers(7, SECOND + 1, (7, 11), true);
        assert!(is_caught_up(SECOND + 1));
        acks.note_commit(Instant(2 * SECOND), 500);
        assert!(is_caught_up(2 * SECOND), "on its way");
        assert!(!is_caught_up(2 * SECOND + 2), "it is silent");
        answers(7, 3 * SECOND, (7, 12), true);
        assert!(!is_caught_up(3 * SECOND), "behind");
        answers(7, 3 * SECOND, (7, 500), false);
        assert!(!is_caught_up(3 * SECOND), "it may have lost something");
        answers(7, 3 * SECOND, (7, 500), true);
        assert!(is_caught_up(3 * SECOND));
        assert!(
            !acks.is_caught_up(ReplicaId(2), 8, Instant(0), Instant(3 * SECOND)),
            "another term"
        );
    }

    #[test]
    fn what_was_acknowledged_only_grows_within_a_term() {
        let acks = Acks::default();
        let answers = |term, sent, index| {
            let matched = Some(log_id(term, index));
            acks.note(ReplicaId(2), Answer { matched, ..at(term, sent) });
        };
        answers(7, 50, 9);
        answers(7, 40, 12);
        answers(7, 60, 10);
        assert_eq!(acks.acknowledged(ReplicaId(2), 7), Some(log_id(7, 12)));
        answers(8, 70, 3);
        assert_eq!(acks.acknowledged(ReplicaId(2), 8), Some(log_id(8, 3)));
        assert_eq!(acks.acknowledged(ReplicaId(2), 7), None);
    }
}
