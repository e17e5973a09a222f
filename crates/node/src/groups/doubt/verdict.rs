//! Asks the other members about a replica's damaged last write, and judges their answers. Changes
//! nothing.
//!
//! | what is learned | an entry with a damaged payload | a log with a damaged last header |
//! |---|---|---|
//! | the payload is intact somewhere | is repaired | |
//! | a member knows that the entry is committed | is kept | |
//! | a member's log is [complete](LogReportV1::is_complete_for) | is dropped if that log lacks it | ended no later than that log |
//! | every voter has answered from its own pool, or that pool was abandoned | is dropped | ended no later than the longest log |

use std::collections::{BTreeMap, BTreeSet};

use ballast_block::{Feature, GroupId, NodeId, ReplicaId};
use ballast_cluster::{ClusterState, nodes};
use ballast_env::planted::PlantedBug;
use ballast_raft_store::replica::{Health, Remains, Replica};
use ballast_raft_store::types::LogId;
use bytes::Bytes;

use super::log_report::{
    ANSWER_MAX, LogReportAskV1, LogReportV1, MemberV1, ask_for_report, known_members,
};
use crate::groups::Groups;
use crate::groups::damage::fetch::Told;
use crate::peers::calls::Call;

pub(super) enum OnEntry {
    Repair(Bytes),
    /// The entry is committed.
    Keep,
    /// It was never committed, or no disk has it any more.
    Drop,
    Wait(Absent),
}

#[derive(Debug, PartialEq)]
pub(super) enum OnTail {
    /// Nothing beyond this entry can be both committed and on another disk.
    Bound(Option<LogId>),
    /// It has lost records, and still has the longest log. The members in doubt vote for no other.
    Longest,
    /// With the end of the longest log among those that answer.
    Wait(Absent, Option<LogId>),
    Unchanged,
}

/// The members whose answer is missing. There is at least one.
#[derive(Debug, PartialEq)]
pub(super) struct Absent(Vec<(ReplicaId, NodeId)>);

impl Absent {
    pub(super) fn first(&self) -> ReplicaId {
        self.0[0].0
    }

    pub(super) fn nodes(&self) -> Vec<NodeId> {
        self.0.iter().map(|(_, node)| *node).collect()
    }
}

/// The other members of a group, asked one by one. Each answer can name further voters, because the
/// local log and the local copy of the cluster's state may both be older than a change of members.
struct Others<'a> {
    groups: &'a Groups,
    replica: &'a Replica,
    members: BTreeMap<ReplicaId, MemberV1>,
    asked: BTreeSet<ReplicaId>,
}

impl<'a> Others<'a> {
    fn of(groups: &'a Groups, replica: &'a Replica) -> Self {
        let mut members = known_members(groups, replica.group_id(), Some(replica));
        members.remove(&replica.id());
        Self { groups, replica, members, asked: BTreeSet::new() }
    }

    /// Asks the next member for its report. Returns `None` when all have been asked.
    async fn ask_next(&mut self) -> Option<(MemberV1, Option<LogReportV1>)> {
        let other = *self.members.values().find(|other| !self.asked.contains(&other.id()))?;
        self.asked.insert(other.id());
        if is_linked(self.groups, &other)
            && let Some((report, named)) =
                ask_for_report(self.groups, self.replica.group_id(), other.id(), other.place())
                    .await
        {
            let voters = named.into_iter().filter(|named| named.votes);
            for voter in voters.filter(|voter| voter.id() != self.replica.id()) {
                self.members.entry(voter.id()).or_insert(voter).votes = true;
            }
            return Some((other, Some(report)));
        }
        Some((other, None))
    }

    /// Of the `silent` members, the voters whose pools are not abandoned.
    fn awaited(&self, silent: &[ReplicaId]) -> Vec<(ReplicaId, NodeId)> {
        let (state, group_id) = (self.groups.cluster.state(), self.replica.group_id());
        let voters = silent.iter().map(|id| self.members[id]).filter(|other| other.votes);
        let voters = voters.map(|other| (other.id(), other.place().node));
        voters.filter(|&(id, node)| !is_abandoned(&state, group_id, id, node)).collect()
    }
}

/// Whether the cluster has given a member up for good. An old copy of the state can't be wrong
/// about that.
fn is_abandoned(state: &ClusterState, group_id: GroupId, id: ReplicaId, node: NodeId) -> bool {
    if group_id == GroupId::CLUSTER {
        let is_replaced = state.node(node).is_some_and(|record| record.cluster_member() > id);
        return is_replaced || nodes::is_removed(state, node);
    }
    state.replica(id).map_or(state.has_given_out(id), |replica| !replica.state.may_serve())
}

/// Unlike a call, this does not wait for a link to come up.
fn is_linked(groups: &Groups, other: &MemberV1) -> bool {
    groups.links.connection(other.place(), LogReportAskV1::LANE).is_ok()
}

pub(super) async fn on_entry(groups: &Groups, replica: &Replica, id: LogId) -> OnEntry {
    let (mut remains, mut silent) = (Remains::new(replica, id), Vec::new());
    let (mut heard, mut is_committed, mut is_void) = (0, false, false);
    let mut others = Others::of(groups, replica);
    // The report comes first: an entry that a complete log lacks later, it lacks for good.
    while let Some((other, report)) = others.ask_next().await {
        let is_complete = report.is_some_and(|report| report.is_complete_for(replica.voted_term()));
        let member = (other.place(), other.id());
        let told = match is_linked(groups, &other) {
            true => groups.fetch_entry(replica, member, id, &mut remains, ANSWER_MAX).await.ok(),
            false => None,
        };
        heard += usize::from(told.is_some());
        // Only a report names the voters that the member knows. Release 0.2.0 sends none.
        let lacks_report =
            report.is_none() && groups.cluster.state().level().has(Feature::TailDoubt);
        match told {
            Some(Told::Payload(payload)) => return OnEntry::Repair(payload),
            Some(Told::Committed) => is_committed = true,
            Some(_) if lacks_report => silent.push(other.id()),
            Some(Told::Nothing) => is_void |= is_complete,
            Some(Told::Damaged) => {}
            None => silent.push(other.id()),
        }
    }
    let absent = others.awaited(&silent);
    // A learner's acknowledgement has never counted.
    let is_spared = heard > 0 && !replica.is_voter()
        || heard >= absent.len() && groups.env.is_planted(PlantedBug::MajorityEndsDoubt);
    let verdict = match is_committed {
        true => OnEntry::Keep,
        false if is_void || is_spared || absent.is_empty() => OnEntry::Drop,
        false => OnEntry::Wait(Absent(absent)),
    };
    // The own copy comes last, since a bad sector is slow. It may also have become readable.
    if (!matches!(verdict, OnEntry::Wait(_)) || !remains.is_empty())
        && let Some(payload) = remains.add(&Remains::copy_in(replica, id).await)
    {
        return OnEntry::Repair(payload);
    }
    verdict
}

pub(super) async fn on_tail(groups: &Groups, replica: &Replica) -> OnTail {
    let mut others = Others::of(groups, replica);
    if others.members.is_empty() && !replica.is_voter() {
        // An empty log names nobody to ask. A leader will tell where its own log ends.
        return OnTail::Unchanged;
    }
    let (mut reports, mut silent) = (Vec::new(), Vec::new());
    while let Some((other, report)) = others.ask_next().await {
        match report {
            Some(report) => reports.push(report),
            None => silent.push(other.id()),
        }
    }
    let absent = others.awaited(&silent);
    let may_clear = replica.has_lost_records() && replica.may_be_cleared();
    judge_tail(&replica.tail_doubt(), may_clear.then(|| replica.durable()), &reports, absent)
}

/// `with_loss` is the end of the replica's log, if the replica has lost records.
fn judge_tail(
    doubt: &Health,
    with_loss: Option<Option<LogId>>,
    reports: &[LogReportV1],
    absent: Vec<(ReplicaId, NodeId)>,
) -> OnTail {
    let longest = reports.iter().map(LogReportV1::last).max().flatten();
    let are_all = absent.is_empty() && !reports.iter().any(|report| report.has_doubtful_entries);
    // A minority has lost records, and whatever else may have had them is a damaged header.
    if are_all
        && with_loss.is_some_and(|own| own >= longest)
        && reports.iter().any(|report| report.awaits_longer_log)
        && !reports.iter().any(|report| report.has_lost_records)
    {
        return OnTail::Longest;
    }
    let &Health::Suspect { term, end, .. } = doubt else { return OnTail::Unchanged };
    let is_complete =
        |report: &&LogReportV1| report.is_complete_for(term) && !report.has_doubtful_entries;
    match reports.iter().filter(is_complete).map(LogReportV1::last).min() {
        Some(last) => OnTail::Bound(last),
        None if are_all => OnTail::Bound(longest),
        None if absent.is_empty() || end.is_some() && longest >= end => OnTail::Unchanged,
        None => OnTail::Wait(Absent(absent), longest),
    }
}

#[cfg(test)]
mod tests {
    use ballast_raft_store::types::log_id;

    use super::*;

    const AWAY: (ReplicaId, NodeId) = (ReplicaId(1003), NodeId(3));
    const DOUBT: Health = Health::Suspect { vote_lost: false, term: 5, end: None };

    fn ends(last_term: u64, index: u64) -> LogReportV1 {
        LogReportV1 { last_term, last_index: Some(index), ..LogReportV1::default() }
    }

    #[test]
    fn a_tail_waits_only_for_an_absent_voter_that_no_leader_speaks_for() {
        let judge =
            |reports: &[_], absent: &[_]| judge_tail(&DOUBT, None, reports, absent.to_vec());
        let bound = |term, index| OnTail::Bound(Some(log_id(term, index)));
        assert_eq!(judge(&[ends(5, 9), ends(4, 30)], &[]), bound(5, 9));
        assert_eq!(judge(&[], &[]), OnTail::Bound(None), "all other pools are abandoned");
        assert_eq!(judge(&[ends(6, 7)], &[AWAY]), bound(6, 7));
        assert_eq!(judge(&[LogReportV1 { leads_in: Some(5), ..ends(5, 9) }], &[AWAY]), bound(5, 9));
        let waits = |term| OnTail::Wait(Absent(vec![AWAY]), Some(log_id(term, 9)));
        assert_eq!(judge(&[ends(5, 9)], &[AWAY]), waits(5));
        assert_eq!(judge(&[LogReportV1 { leads_in: Some(4), ..ends(4, 9) }], &[AWAY]), waits(4));
    }

    #[test]
    fn an_entry_that_may_yet_be_dropped_bounds_no_tail() {
        let unsettled = LogReportV1 { has_doubtful_entries: true, ..ends(6, 9) };
        assert_eq!(judge_tail(&DOUBT, None, &[unsettled, ends(5, 8)], vec![]), OnTail::Unchanged);
    }

    #[test]
    fn a_bounded_tail_waits_again_when_the_longest_log_goes_away() {
        let bounded = Health::Suspect { vote_lost: false, term: 5, end: Some(log_id(5, 9)) };
        assert_eq!(judge_tail(&bounded, None, &[ends(5, 9)], vec![AWAY]), OnTail::Unchanged);
        let waits = OnTail::Wait(Absent(vec![AWAY]), Some(log_id(5, 8)));
        assert_eq!(judge_tail(&bounded, None, &[ends(5, 8)], vec![AWAY]), waits);
    }

    #[test]
    fn a_replica_that_lost_records_is_cleared_only_for_members_that_wait_for_its_log() {
        let behind = LogReportV1 { awaits_longer_log: true, ..ends(5, 8) };
        let clears = |reports: &[_], absent: &[_]| {
            judge_tail(&Health::Good, Some(Some(log_id(5, 9))), reports, absent.to_vec())
                == OnTail::Longest
        };
        assert!(clears(&[behind, ends(5, 7)], &[]));
        assert!(!clears(&[behind], &[AWAY]));
        assert!(!clears(&[behind, ends(5, 10)], &[]));
        assert!(!clears(&[ends(5, 8), ends(5, 7)], &[]));
        assert!(!clears(&[behind, LogReportV1 { has_lost_records: true, ..ends(5, 7) }], &[]));
    }
}
