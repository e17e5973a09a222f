//! Which replicas a polling loop visits in a round: all that are awake, and some others in turn.
//!
//! Little happens to a replica that sleeps, so a round need not visit them all.

use std::collections::BTreeMap;

use ballast_block::ReplicaId;
use ballast_raft_store::replica::Replica;
use ballast_volume::group::Group;

use super::Groups;

/// A round visits as many in turn as may be awake, and at least so many.
const IN_TURN_MIN: usize = 4;

/// One loop's position among the replicas of its pool.
#[derive(Default)]
pub(crate) struct Rota {
    last: ReplicaId,
}

impl Rota {
    /// The replicas of the next round, by id.
    pub(crate) fn replicas(&mut self, groups: &Groups) -> Vec<Replica> {
        let in_turn = groups.pool.replicas_after(self.last, groups.awake_max().max(IN_TURN_MIN));
        self.last = in_turn.last().map_or(self.last, Replica::id);
        let awake = groups.awake();
        let awake = awake.iter().map(|it| it.group()).chain(groups.cluster.group());
        let all = awake.map(|it| it.replica().clone()).chain(in_turn);
        BTreeMap::from_iter(all.map(|it| (it.id(), it))).into_values().collect()
    }

    /// The members of the next round.
    pub(crate) fn groups(&mut self, groups: &Groups) -> Vec<Group> {
        let member =
            |it: Replica| groups.group(it.group_id()).filter(|run| run.replica().id() == it.id());
        self.replicas(groups).into_iter().filter_map(member).collect()
    }
}
