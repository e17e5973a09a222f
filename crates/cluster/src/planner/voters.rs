//! Chooses the voters of the cluster group. Pure: the group's leader supplies what it sees.

use std::collections::BTreeSet;

use ballast_block::{NodeId, ReplicaId};

/// A member of the cluster group, as its leader sees it.
#[derive(Clone, Copy, Debug)]
pub struct Candidate<'a> {
    pub member: ReplicaId,
    pub node: NodeId,
    /// Its node's zone, or empty.
    pub zone: &'a str,
    pub votes: bool,
    pub leads: bool,
    /// It has the whole log.
    pub is_caught_up: bool,
    /// Its pool is lost, or it has been behind for so long that a learner should replace it.
    pub is_unfit: bool,
    pub is_leaving: bool,
}

/// How many of that many nodes vote. An even number would survive no more failures than one less.
pub fn voters_among(nodes: usize) -> usize {
    match nodes {
        0..3 => 1,
        3..5 => 3,
        5.. => 5,
    }
}

/// The voters that a cluster of `nodes` staying nodes should have; `None` while too few members
/// have caught up. Choosing again after the change gives the same voters.
pub fn choose_voters(nodes: usize, members: &[Candidate<'_>]) -> Option<BTreeSet<ReplicaId>> {
    let may_vote = |candidate: &&Candidate| {
        !candidate.is_leaving && (candidate.votes || candidate.is_caught_up && !candidate.is_unfit)
    };
    let mut left: Vec<&Candidate> = members.iter().filter(may_vote).collect();
    let mut ranked: Vec<&Candidate> = Vec::new();
    while ranked.len() < voters_among(nodes) {
        let rank = |candidate: &&Candidate| {
            let neighbours = ranked.iter().filter(|other| other.zone == candidate.zone).count();
            (
                candidate.is_unfit,
                neighbours,
                !candidate.votes,
                !candidate.is_caught_up,
                !candidate.leads,
                candidate.member,
            )
        };
        let Some(best) = left.iter().copied().min_by_key(rank) else { break };
        left.retain(|candidate| candidate.node != best.node);
        ranked.push(best);
    }
    ranked.truncate(voters_among(ranked.len()));
    // A learner that lags for a moment must not leave the state on a single voter's disk.
    let now = members.iter().filter(|candidate| candidate.votes).count();
    let least = now.min(voters_among(nodes)).min(3);
    (ranked.len() >= least).then(|| ranked.iter().map(|candidate| candidate.member).collect())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// A word for each member: its zone, then `v` votes, `b` behind, `u` unfit, `l` leaving.
    fn members(words: &str) -> Vec<Candidate<'_>> {
        let all = (1_u32..).zip(words.split(' ')).map(|(id, word)| Candidate {
            member: ReplicaId(id.into()),
            node: NodeId(id),
            zone: &word[..1],
            votes: word.contains('v'),
            leads: false,
            is_caught_up: !word.contains(['b', 'u']),
            is_unfit: word.contains('u'),
            is_leaving: word.contains('l'),
        });
        all.collect()
    }

    fn choose(members: &[Candidate]) -> Option<BTreeSet<ReplicaId>> {
        choose_voters(members.iter().filter(|candidate| !candidate.is_leaving).count(), members)
    }

    #[test]
    fn voters_are_odd_in_number_fit_and_spread_over_zones() {
        for (words, expected) in [
            ("Av A", "1"),
            ("Av A Ab", "1"),
            ("Av A A", "123"),
            ("Av Av Avb A", "123"),
            ("Av Av Avu A", "124"),
            ("Av Av Avu", "123"),
            ("Av Av Avl Ab", ""),
            ("Avl A", "2"),
            ("Avl Ab", ""),
            ("Avb Av Av Av Avl", "234"),
            ("Av Av Av Av Av B B C", "12678"),
        ] {
            let chosen = choose(&members(words)).unwrap_or_default();
            assert_eq!(
                String::from_iter(chosen.iter().map(|id| id.0.to_string())),
                expected,
                "{words}"
            );
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, ..Default::default() })]

        #[test]
        fn no_choice_is_undone_by_the_next(words in "Av( [ABC]v?[bul]?){0,9}") {
            let mut members = members(&words);
            if let Some(chosen) = choose(&members) {
                members.iter_mut().for_each(|candidate| candidate.votes = chosen.contains(&candidate.member));
                prop_assert_eq!(choose(&members), Some(chosen));
            }
        }
    }
}
