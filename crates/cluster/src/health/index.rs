//! Where each group's reports are, which of them leads, and which are in sync.
//!
//! A status asks that a hundred times about each volume, in an order that is not the reports'. So
//! the answers are worked out once, and those of one group lie side by side.

use std::collections::BTreeMap;
use std::ops::Range;

use ballast_block::{GroupId, NodeId, ShardId};

use super::{ReplicaReportV1, Reports};
use crate::model::Replica;
use crate::shared::Hint;

/// Where a replica's report is: its shard, its node, and its position in the node's report.
pub(super) type Position = (ShardId, NodeId, usize);

#[derive(Clone, Default)]
pub(super) struct Index {
    /// The sorted keys of `groups`. They have their own list, so that a search reads little memory.
    ids: Vec<u64>,
    groups: Vec<Group>,
    members: Vec<Member>,
    last_found: Hint,
}

#[derive(Clone)]
struct Group {
    leader: Option<Position>,
    members: Range<usize>,
}

/// A replica that has answered.
#[derive(Clone)]
pub(super) struct Member {
    replica: u64,
    pub(super) position: Position,
    pub(super) is_in_sync: bool,
}

impl Index {
    pub(super) fn of(reports: &BTreeMap<ShardId, Reports>) -> Self {
        let mut all = Vec::new();
        for (&shard, reports) in reports {
            for (&node, report) in reports {
                let replicas = report.replicas.iter().enumerate();
                all.extend(replicas.map(|(at, live)| (live.group_id, (shard, node, at), live)));
            }
        }
        // The sort is stable: shard and node decide between two reports that claim the same.
        all.sort_by_key(|&(group_id, ..)| group_id);
        let mut index = Self::default();
        for group in all.chunk_by(|one, next| one.0 == next.0) {
            let (first, members) =
                (index.members.len(), group.iter().map(|entry| (entry.1, entry.2)));
            let leader = leader_among(members.clone());
            index.members.extend(members.map(|(position, live)| Member {
                replica: live.replica,
                position,
                is_in_sync: leader.is_some_and(|(_, leader)| leader.says_in_sync(live)),
            }));
            let members = first..index.members.len();
            index.ids.push(group[0].0);
            index.groups.push(Group { leader: leader.map(|(position, _)| position), members });
        }
        index
    }

    pub(super) fn leader(&self, group_id: GroupId) -> Option<Position> {
        self.group(group_id)?.leader
    }

    /// Only what the replica's own node says counts.
    pub(super) fn member(&self, replica: &Replica) -> Option<&Member> {
        let mut members = self.members[self.group(replica.group_id)?.members.clone()].iter();
        members.find(|member| member.replica == replica.id.0 && member.position.1 == replica.node)
    }

    fn group(&self, group_id: GroupId) -> Option<&Group> {
        let mut at = self.last_found.get();
        if self.ids.get(at) != Some(&group_id.0) {
            at = self.ids.binary_search(&group_id.0).ok()?;
            self.last_found.set(at);
        }
        Some(&self.groups[at])
    }
}

fn leader_among<'a>(
    mut members: impl Iterator<Item = (Position, &'a ReplicaReportV1)> + Clone,
) -> Option<(Position, &'a ReplicaReportV1)> {
    let followed = members.clone().filter(|(_, report)| report.is_followed());
    let (position, leader) = followed.max_by_key(|(_, report)| report.term)?;
    // A sleeping leader goes by its links, and may have missed an election among their ends.
    let deposes = |report: &ReplicaReportV1| {
        leader.asleep
            && !report.diverged
            && leader.term < report.term
            && leader.voters.contains(&report.replica)
    };
    (!members.any(|(_, report)| deposes(report))).then_some((position, leader))
}

#[cfg(test)]
mod tests {
    use ballast_block::{PoolId, ReplicaId};

    use super::*;
    use crate::ReplicaState;
    use crate::health::{NodeReportV1, Role};

    /// Replica 71 is that of group 7 on node 1.
    fn follower(replica: u64, term: u64) -> ReplicaReportV1 {
        ReplicaReportV1 { group_id: replica / 10, replica, term, ..Default::default() }
    }

    fn leader(replica: u64, term: u64) -> ReplicaReportV1 {
        let voters = Vec::from_iter((1..=3).map(|node| replica / 10 * 10 + node));
        ReplicaReportV1 {
            role_name: Role::Leader.name().to_owned(),
            caught_up: voters.clone(),
            reports_caught_up: true,
            voters,
            ..follower(replica, term)
        }
    }

    fn node_of(replica: u64) -> NodeId {
        NodeId(replica as u32 % 10)
    }

    fn index(all: &[ReplicaReportV1]) -> Index {
        let mut reports: BTreeMap<NodeId, NodeReportV1> = BTreeMap::new();
        for one in all {
            reports.entry(node_of(one.replica)).or_default().replicas.push(one.clone());
        }
        Index::of(&[(ShardId(0), reports)].into())
    }

    fn record(id: u64) -> Replica {
        let (pool, state) = (PoolId::from_bytes([1; 16]), ReplicaState::Ready);
        Replica { id: ReplicaId(id), group_id: GroupId(id / 10), node: node_of(id), pool, state }
    }

    fn leading(all: &[ReplicaReportV1]) -> Option<u32> {
        index(all).leader(GroupId(7)).map(|(_, node, _)| node.0)
    }

    #[test]
    fn the_followed_leader_of_the_newest_term_leads() {
        assert_eq!(leading(&[leader(71, 5), leader(72, 4), leader(83, 9)]), Some(1));
        assert_eq!(leading(&[leader(71, 4), leader(72, 5)]), Some(2));
        assert_eq!(leading(&[leader(71, 4), leader(72, 4)]), Some(2));
        let alone = ReplicaReportV1 { alone: true, ..leader(72, 5) };
        assert_eq!(leading(&[leader(71, 4), alone]), Some(1));
        assert_eq!(leading(&[follower(71, 4), leader(82, 4)]), None);
    }

    #[test]
    fn only_a_sound_voter_of_a_newer_term_deposes_a_sleeping_leader() {
        let beside = |other| leading(&[ReplicaReportV1 { asleep: true, ..leader(71, 4) }, other]);
        assert_eq!(beside(follower(72, 5)), None);
        assert_eq!(beside(follower(72, 4)), Some(1));
        assert_eq!(beside(follower(74, 5)), Some(1));
        assert_eq!(beside(ReplicaReportV1 { diverged: true, ..follower(72, 5) }), Some(1));
        assert_eq!(leading(&[leader(71, 4), follower(72, 5)]), Some(1));
    }

    #[test]
    fn a_group_spans_shards_and_the_first_report_of_a_replica_counts() {
        let on = |shard, one: ReplicaReportV1| {
            let node = node_of(one.replica);
            let report = NodeReportV1 { replicas: vec![one], ..Default::default() };
            (ShardId(shard), [(node, report)].into())
        };
        let all = [on(0, follower(72, 4)), on(1, leader(71, 4)), on(2, follower(72, 3))];
        let index = Index::of(&all.into());
        assert_eq!(index.leader(GroupId(7)), Some((ShardId(1), NodeId(1), 0)));
        let member = index.member(&record(72)).unwrap();
        assert_eq!((member.position.0, member.is_in_sync), (ShardId(0), true));
    }

    #[test]
    fn each_replica_gets_its_own_answer_in_any_order() {
        let all = [leader(71, 4), follower(72, 4), follower(73, 3), follower(81, 4), leader(92, 2)];
        let index = index(&all);
        let in_sync = |replica| index.member(&replica).map(|member| member.is_in_sync);
        let (yes, no) = (Some(true), Some(false));
        let asked = [92, 72, 61, 73, 81, 82, 71, 101, 92].map(record).map(in_sync);
        assert_eq!(asked, [yes, yes, None, no, no, None, yes, None, yes]);
        assert_eq!(in_sync(Replica { node: NodeId(3), ..record(72) }), None);
        assert_eq!(in_sync(Replica { id: ReplicaId(5), ..record(72) }), None);
        assert_eq!(index.member(&record(92)).unwrap().position, (ShardId(0), NodeId(2), 1));
    }
}
