//! Which replicas a polling loop visits in a round: all that are awake, and some others in turn.
//!
//! Little happens to a replica that sleeps, so a round need not visit them all.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use ballast_block::ReplicaId;
use ballast_raft_store::replica::Replica;
use ballast_volume::raft::Group;

use super::Groups;

/// A round visits at least so many in turn. Fewer if fewer may be awake, as in the simulator.
const IN_TURN_MIN: RangeInclusive<usize> = 4..=16;

/// Rounds within which all have had their turn, unless a loop needs fewer.
const PASS_ROUNDS: usize = 64;

pub(crate) struct RoundRobin {
    pass_rounds: usize,
    last: ReplicaId,
}

impl Default for RoundRobin {
    fn default() -> Self {
        Self::within(PASS_ROUNDS)
    }
}

impl RoundRobin {
    /// Gives every replica its turn within so many rounds.
    pub(crate) fn within(pass_rounds: usize) -> Self {
        Self { pass_rounds, last: ReplicaId::default() }
    }

    fn in_turn(&self, replicas: usize, awake_max: usize) -> usize {
        let least = awake_max.clamp(*IN_TURN_MIN.start(), *IN_TURN_MIN.end());
        replicas.div_ceil(self.pass_rounds).max(least)
    }

    /// The replicas of the next round, by id.
    pub(crate) fn replicas(&mut self, groups: &Groups) -> Vec<Replica> {
        let count = self.in_turn(groups.pool.replica_count(), groups.awake_max());
        let in_turn = groups.pool.replicas_after(self.last, count);
        self.last = in_turn.last().map_or(self.last, Replica::id);
        let awake = groups.awake();
        let awake = awake.iter().map(|member| member.group()).chain(groups.cluster.group());
        let all = awake.map(|group| group.replica().clone()).chain(in_turn);
        BTreeMap::from_iter(all.map(|replica| (replica.id(), replica))).into_values().collect()
    }

    pub(crate) fn groups(&mut self, groups: &Groups) -> Vec<Group> {
        self.replicas(groups).iter().filter_map(|replica| groups.member_on(replica)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_round_grows_with_the_pool_only_to_end_a_pass_in_time() {
        let in_turn =
            |scan: RoundRobin| [20, 1_000, 3_201].map(|replicas| scan.in_turn(replicas, 64));
        assert_eq!(in_turn(RoundRobin::default()), [16, 16, 51]);
        assert_eq!(in_turn(RoundRobin::within(10)), [16, 100, 321]);
    }
}
