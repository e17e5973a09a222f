//! Replicas that can't be made good get successors: new ids on the same pool.
//!
//! Owns the order. A successor is asked for only when the group's leader says that a majority is in
//! sync without the old one; that one's data is freed only when a membership without it is committed.
//! Until then it may be the copy that is needed (hazard 27).

use std::collections::BTreeSet;
use std::time::Duration;

use ballast_block::{GroupId, NodeId, ReplicaId};
use ballast_cluster::{Command, Replica, Reply, Volume, VolumePhase};
use ballast_env::Env;
use ballast_env::clock::timeout;
use ballast_env::planted::PlantedBug;
use ballast_raft_store::replica::Replica as Stored;
use ballast_volume::group::Group;
use openraft::ChangeMembers;
use prost::Message;

use super::Groups;
use super::report_messages::ReplicaReportV1;
use crate::peers::calls::{FlagV1, Tag, decode};
use crate::peers::connection::{PeerError, UNKNOWN_CALL};
use crate::peers::links::Lane;
use crate::peers::wire::{Frame, Kind};

/// Longest wait of a leader for its change of members; the next round asks again.
const RETIRE_MAX: Duration = Duration::from_secs(3);

/// Asks a leader whether a majority is in sync without a replica, by answers that it gets from now on.
#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct RetireV1 {
    #[prost(uint64, tag = "1")]
    replica: u64,
    /// If so, the replica is to leave the group; yes then means that this is committed.
    #[prost(bool, tag = "2")]
    remove: bool,
}

impl<E: Env> Groups<E> {
    /// Answers a [`RetireV1`]; no, unless this node leads the family.
    pub(crate) async fn retire_here(&self, group_id: GroupId, ask: RetireV1) -> FlagV1 {
        let Some(group) = self.group(group_id) else { return FlagV1 { flag: false } };
        let mut flag = group.has_majority_without(ReplicaId(ask.replica)).await;
        if flag && ask.remove {
            let change = ChangeMembers::RemoveVoters(BTreeSet::from([ask.replica]));
            timeout(&self.env, RETIRE_MAX, group.raft().change_membership(change, false)).await;
            let applied = group.replica().membership();
            flag = applied.log_id().is_some() && applied.voter_ids().all(|id| id != ask.replica);
        }
        FlagV1 { flag }
    }

    /// Asks for a successor of a replica whose vote may be lost.
    pub(crate) async fn replace_voteless(&self, group: &Group<E>) {
        let (group_id, replica) = (group.replica().group_id(), group.replica().id());
        if group_id == GroupId::CLUSTER {
            tracing::error!(%replica, "the vote of the cluster group's replica may be lost: it takes no \
                part any more; give this pool up with `ballastctl pool replace`");
            return;
        }
        ask(self, group_id, replica, "its vote may be lost").await;
    }
}

async fn retire<E: Env>(
    groups: &Groups<E>,
    group_id: GroupId,
    others: &Others,
    ask: RetireV1,
) -> bool {
    let Some(leader) = others.leader else { return false };
    let frame = Frame { group_id, ..Frame::plain(Kind::Call, 0, Tag::Retire.message(&ask)) };
    match groups.links.call(leader, Lane::Control, frame, 2 * RETIRE_MAX).await {
        // The report of an older program is all that it can say.
        Err(PeerError::Refused(why)) if why.contains(UNKNOWN_CALL) => !ask.remove,
        reply => reply.and_then(|reply| decode::<FlagV1>(reply.body)).is_ok_and(|it| it.flag),
    }
}

/// Asks for a successor of a replica that the cluster knows here and the pool does not: the disk has
/// lost the record that made it. The replicas of a volume do not change before it is ready.
pub(crate) async fn of_missing<E: Env>(groups: &Groups<E>, replica: &Replica, volume: &Volume) {
    if volume.phase != VolumePhase::Creating {
        ask(groups, replica.group_id, replica.id, "the pool does not have it any more").await;
    } else if groups.told_of.borrow_mut().insert(replica.id) {
        tracing::error!(replica = %replica.id, volume = volume.name, "the pool has lost a replica of a \
            new volume: if the volume does not become ready without it, delete it and create it again");
    }
}

/// Asks, in every round, the cluster group for a successor of a replica that takes no part any more, if it can be missed.
async fn ask<E: Env>(groups: &Groups<E>, group_id: GroupId, replica: ReplicaId, why: &str) {
    let others = Others::of(groups, group_id, replica).await;
    if groups.told_of.borrow_mut().insert(replica) {
        tracing::error!(%replica, why, ?others, "a replica takes no part any more: it is replaced as \
            soon as a majority is in sync without it");
    }
    let ask = RetireV1 { replica: replica.0, remove: false };
    if !others.have_majority() || !retire(groups, group_id, &others, ask).await {
        return tracing::debug!(%replica, ?others, "is still needed");
    }
    match groups.cluster.propose(&Command::ReplaceReplica { replica }).await {
        Ok(Reply::Refused(refusal)) => tracing::warn!(%replica, %refusal, "not replaced"),
        Ok(_) => tracing::warn!(%replica, "is replaced"),
        Err(error) => tracing::debug!(%replica, %error, "not replaced yet"),
    }
}

/// The replicas here that `replica` took the place of.
fn predecessors<E: Env>(groups: &Groups<E>, replica: &Replica) -> Vec<Stored<E>> {
    let mut all = groups.pool.replicas();
    all.retain(|old| old.group_id() == replica.group_id && old.id() < replica.id);
    all
}

/// Frees what predecessors of a replica had, once the group does without them.
pub(crate) async fn free_predecessors<E: Env>(groups: &Groups<E>, replica: &Replica) {
    let Some(successor) = groups.pool.replica(replica.id) else { return };
    for old in predecessors(groups, replica) {
        let members = successor.membership();
        let members = members.membership();
        let voters: Vec<u64> = members.voter_ids().collect();
        let is_settled = members.get_joint_config().len() == 1;
        let is_replaced = voters.contains(&replica.id.0) && !voters.contains(&old.id().0);
        let is_needed = !is_settled || !is_replaced;
        if is_needed && !gives_space(groups, &successor, &old).await {
            continue;
        }
        tracing::warn!(replica = %old.id(), successor = %replica.id, "a replaced replica is freed");
        if let Err(error) = groups.pool.drop_replica(old.id()).await {
            tracing::error!(replica = %old.id(), %error, "replica can't be removed");
        }
    }
}

/// Where the pool has no room for both, the old one leaves the group before its successor is filled, if all
/// others are in sync. Answers whether it has left. It took no part, so the group needs no member more than before.
async fn gives_space<E: Env>(groups: &Groups<E>, successor: &Stored<E>, old: &Stored<E>) -> bool {
    if !successor.lacks_space_for_resync() {
        return groups.env.is_planted(PlantedBug::EarlyFree);
    }
    let others = Others::of(groups, old.group_id(), old.id()).await;
    let ask = RetireV1 { replica: old.id().0, remove: true };
    others.are_all() && retire(groups, old.group_id(), &others, ask).await
}

/// The voters of a group but one, as its leader sees them.
#[derive(Debug, Default)]
struct Others {
    leader: Option<NodeId>,
    in_sync: usize,
    /// With the one.
    voters: usize,
}

impl Others {
    async fn of<E: Env>(groups: &Groups<E>, group_id: GroupId, replica: ReplicaId) -> Self {
        let reports = groups.all_reports(groups.report()).await;
        let members = reports.values().flat_map(|node| &node.replicas);
        let members: Vec<_> = members.filter(|it| it.group_id == group_id.0).collect();
        let leaders = members.iter().filter(|it| it.role == "leader");
        let Some(leader) = leaders.max_by_key(|it| it.term) else { return Self::default() };
        let node = reports.iter().find(|(_, report)| report.replicas.contains(leader));
        Self { leader: node.map(|(node, _)| *node), ..Self::told_by(leader, &members, replica) }
    }

    fn told_by(leader: &ReplicaReportV1, members: &[&ReplicaReportV1], replica: ReplicaId) -> Self {
        let others = members.iter().filter(|it| it.replica != replica.0);
        let in_sync = others.filter(|it| leader.says_in_sync(it)).count();
        Self { leader: None, in_sync, voters: leader.voters.len() }
    }

    fn have_majority(&self) -> bool {
        self.in_sync * 2 > self.voters
    }

    fn are_all(&self) -> bool {
        self.voters > 1 && self.in_sync + 1 >= self.voters
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn told(says_level: bool, level: &[u64], matched: &[(u64, u64)]) -> (bool, bool) {
        let member = |replica| ReplicaReportV1 {
            replica,
            applied_index: 1_000,
            ..ReplicaReportV1::default()
        };
        let leader = ReplicaReportV1 {
            last_index: 1_000,
            voters: vec![1, 2, 3],
            level: level.to_vec(),
            says_level,
            matched: matched.iter().copied().collect(),
            ..member(1)
        };
        let members = [&leader, &member(2), &member(3)];
        let others = Others::told_by(&leader, &members, ReplicaId(3));
        (others.have_majority(), others.are_all())
    }

    #[test]
    fn only_who_has_the_data_counts() {
        assert_eq!(told(true, &[1, 2], &[]), (true, true));
        assert_eq!(told(true, &[1, 3], &[(2, 1_000)]), (false, false), "made, and empty");
        assert_eq!(told(false, &[], &[(2, 900)]), (true, true));
        assert_eq!(told(false, &[], &[(2, 0), (3, 1_000)]), (false, false));
        let nobody_leads = Others::default();
        assert!(!nobody_leads.have_majority() && !nobody_leads.are_all());
    }
}
