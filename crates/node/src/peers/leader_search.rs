//! Which shard to ask next when a group's leader is wanted, and how long to pause before.
//!
//! A shard that was named as the leader, or has answered as one, comes first. Without one, the
//! search alternates between the leader that the local member believes in, which may be out of
//! date, and all members in turn. Pure: callers send, sleep and decide when to give up.

use std::cell::Cell;
use std::time::Duration;

use ballast_block::{NodeShard, ShardId};

use super::redirect::Redirect;

/// The first pause: a planned move of the leader is over within a few of them.
const PAUSE_MIN: Duration = Duration::from_millis(5);
/// The longest pause, and so the most that the search adds to an election.
pub(crate) const PAUSE_MAX: Duration = Duration::from_millis(100);

/// The search for one group's leader. Requests that run side by side may share it.
#[derive(Default)]
pub(crate) struct LeaderSearch {
    /// The group's home.
    home: ShardId,
    leader: Cell<Option<NodeShard>>,
    /// The shard that was unavailable last. An attempt there may take seconds, so others go first.
    unavailable: Cell<Option<NodeShard>>,
    tried_believed: Cell<bool>,
    turn: Cell<usize>,
}

/// Where a leader may be.
pub(crate) struct Candidates {
    /// The leader according to this node's own member, if it has one.
    pub(crate) believed: Option<NodeShard>,
    pub(crate) members: Vec<NodeShard>,
}

impl LeaderSearch {
    pub(crate) fn new(home: ShardId) -> Self {
        Self { home, ..Self::default() }
    }

    /// The shard to ask; `None` if the group has no members. Looks at the candidates only while no
    /// leader is known.
    pub(crate) fn next(&self, candidates: impl FnOnce() -> Candidates) -> Option<NodeShard> {
        if let Some(leader) = self.leader.get() {
            return Some(leader);
        }
        let Candidates { believed, members } = candidates();
        let is_worth_asking = |place: &NodeShard| Some(*place) != self.unavailable.get();
        let believed =
            believed.filter(|place| is_worth_asking(place) && !self.tried_believed.get());
        self.tried_believed.set(believed.is_some());
        let in_turn = |_| members[self.turn.replace(self.turn.get() + 1) % members.len()];
        believed
            .or_else(|| (0..members.len()).map(in_turn).find(is_worth_asking))
            .or(members.first().copied())
    }

    /// Has the others asked first if the remembered leader `may_be_gone`.
    pub(crate) fn doubt(&self, may_be_gone: impl FnOnce(&NodeShard) -> bool) {
        if let Some(leader) = self.leader.get().filter(may_be_gone) {
            self.failed(leader, Redirect::Unavailable);
        }
    }

    /// `place` has answered as the leader.
    pub(crate) fn found(&self, place: NodeShard) {
        self.leader.set(Some(place));
        self.unavailable.set(None);
        self.tried_believed.set(false);
    }

    /// `asked` did not answer as the leader. Returns the other shard that it named, if any.
    pub(crate) fn failed(&self, asked: NodeShard, redirect: Redirect) -> Option<NodeShard> {
        self.unavailable.set((redirect == Redirect::Unavailable).then_some(asked));
        // A leader that is cut off names itself for ever.
        let hint =
            redirect.hint().map(|member| member.place(self.home)).filter(|&hint| hint != asked);
        // A late failure of an old attempt must not discard a leader found since.
        self.leader.set(hint.or(self.leader.get().filter(|&leader| leader != asked)));
        hint
    }
}

/// The pauses between the attempts of one request.
pub(crate) struct Backoff(Duration);

impl Backoff {
    pub(crate) fn new() -> Self {
        Self(PAUSE_MIN)
    }

    pub(crate) fn pause(&mut self) -> Duration {
        let pause = self.0;
        self.0 = (pause * 2).min(PAUSE_MAX);
        pause
    }
}

#[cfg(test)]
mod tests {
    use ballast_block::NodeId;
    use ballast_raft_store::types::Member;

    use super::*;

    fn at(node: u32) -> NodeShard {
        NodeId(node).first_shard()
    }

    /// The first six nodes that a search asks when each gives `answer`.
    fn asked(believed: Option<u32>, members: &[u32], answer: impl Fn(u32) -> Redirect) -> [u32; 6] {
        let search = LeaderSearch::default();
        let candidates = || Candidates {
            believed: believed.map(at),
            members: members.iter().copied().map(at).collect(),
        };
        std::array::from_fn(|_| {
            let node = search.next(candidates).unwrap();
            search.failed(node, answer(node.node.0));
            node.node.0
        })
    }

    #[test]
    fn a_wrong_belief_does_not_keep_any_member_from_being_asked() {
        assert_eq!(asked(Some(9), &[1, 2, 3], |_| Redirect::NotLeader(None)), [9, 1, 9, 2, 9, 3]);
    }

    #[test]
    fn an_unavailable_node_is_asked_twice_in_a_row_only_if_it_is_the_only_one() {
        assert_eq!(asked(Some(1), &[1, 2, 3], |_| Redirect::Unavailable), [1, 2, 1, 3, 1, 2]);
        assert_eq!(asked(Some(1), &[1], |_| Redirect::Unavailable), [1; 6]);
    }

    #[test]
    fn a_hint_is_followed_unless_a_node_names_itself() {
        let third = |_| Redirect::NotLeader(Some(Member::on(NodeId(3))));
        assert_eq!(asked(None, &[1, 2, 3], third), [1, 3, 2, 3, 3, 1]);
    }

    #[test]
    fn a_leader_that_was_found_survives_late_failures_elsewhere() {
        let search = LeaderSearch::default();
        search.found(at(2));
        search.failed(at(1), Redirect::Unavailable);
        assert_eq!(search.next(|| unreachable!()), Some(at(2)));
        search.failed(at(2), Redirect::Unavailable);
        assert_eq!(search.next(|| Candidates { believed: None, members: Vec::new() }), None);
    }

    #[test]
    fn a_hint_may_lead_to_another_shard_of_the_node_that_gave_it() {
        let (search, home) = (LeaderSearch::new(ShardId(1)), NodeId(2).at(ShardId(1)));
        let names = |place| Redirect::NotLeader(Some(Member::new(place, ShardId(1))));
        assert_eq!(search.failed(home, names(at(2))), Some(at(2)));
        assert_eq!(search.failed(at(2), names(home)), Some(home));
    }

    #[test]
    fn pauses_double_up_to_the_limit() {
        let mut backoff = Backoff::new();
        let pauses = std::array::from_fn(|_| backoff.pause().as_millis());
        assert_eq!(pauses, [5, 10, 20, 40, 80, 100, 100]);
    }
}
