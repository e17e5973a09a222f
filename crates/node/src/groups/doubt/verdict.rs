//! Asks the other members about a replica's damaged last write, and judges their answers. Changes
//! nothing.
//!
//! | what is learned | an entry with a damaged payload | a log with a damaged last header |
//! |---|---|---|
//! | the payload is intact somewhere | is repaired | |
//! | a member knows that the entry is committed | is kept | |
//! | a member's log is [complete](LogReportV1::is_complete_for) | is dropped if that log lacks it | ended no later than that log |
//! | every voter has answered from its own pool, or that pool was abandoned | is dropped | ended no later than the longest log |

use std::collections::BTreeMap;
use std::time::Duration;

use ballast_block::{GroupId, NodeId, NodeShard, ReplicaId};
use ballast_cluster::{ClusterState, ReplicaState, roster};
use ballast_env::planted::PlantedBug;
use ballast_raft_store::replica::{Health, Remains, Replica};
use ballast_raft_store::types::LogId;
use bytes::Bytes;

use super::log_report::{LogReportAskV1, LogReportV1};
use crate::groups::fetch::{Told, is_own_pool_of};
use crate::groups::{Groups, member_of};
use crate::peers::calls::{Call, Callee};
use crate::peers::connection::PeerError;

/// Longest wait for a member's reply; the next round asks again.
const ANSWER_MAX: Duration = Duration::from_secs(1);

/// What becomes of an entry in doubt.
pub(super) enum OnEntry {
    Repair(Bytes),
    /// It is committed.
    Keep,
    /// It was never committed, or no disk has it any more.
    Drop,
    Wait(Absent),
}

/// What a suspect learns of its log's end.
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

/// Another member of the group.
struct Other {
    id: ReplicaId,
    place: NodeShard,
    /// Its acknowledgement may have counted, and its pool is not abandoned.
    is_awaited: bool,
}

/// The members that the log names, and those that the cluster records. The volume may have moved
/// since, or the damaged write may have changed its voters.
fn others(groups: &Groups, replica: &Replica) -> Vec<Other> {
    let (state, group_id) = (groups.cluster.state(), replica.group_id());
    let mut members: BTreeMap<_, _> = replica.members();
    for recorded in state.replicas_of(group_id) {
        let is_made = recorded.state == ReplicaState::Ready;
        members.entry(recorded.id).or_insert((member_of(&state, recorded), is_made));
    }
    members.remove(&replica.id());
    let home = groups.home_of(group_id);
    let other = |(id, (member, votes)): (ReplicaId, (ballast_raft_store::types::Member, bool))| {
        let is_awaited = votes && !is_abandoned(&state, group_id, id, member.node);
        Other { id, place: member.place(home), is_awaited }
    };
    members.into_iter().map(other).collect()
}

/// Whether the cluster has given a member up for good. An old copy of the state can't be wrong
/// about that.
fn is_abandoned(state: &ClusterState, group_id: GroupId, id: ReplicaId, node: NodeId) -> bool {
    if group_id == GroupId::CLUSTER {
        let is_replaced = state.node(node).is_some_and(|it| it.cluster_member() > id);
        return is_replaced || roster::is_removed(state, node);
    }
    state.replica(id).map_or(state.has_given_out(id), |it| !it.state.may_serve())
}

/// Unlike a call, this does not wait for a link to come up.
fn is_linked(groups: &Groups, other: &Other) -> bool {
    groups.links.connection(other.place, LogReportAskV1::LANE).is_ok()
}

async fn report_of(groups: &Groups, replica: &Replica, other: &Other) -> Option<LogReportV1> {
    is_linked(groups, other).then_some(())?;
    let callee = Callee::replica(other.place, replica.group_id(), other.id);
    match groups.links.ask(callee, &LogReportAskV1 {}, ANSWER_MAX).await {
        Err(PeerError::ReplicaNotHere) if is_own_pool_of(groups, other.place, other.id) => {
            Some(LogReportV1::default())
        }
        report => report.ok(),
    }
}

pub(super) async fn on_entry(groups: &Groups, replica: &Replica, id: LogId) -> OnEntry {
    let (mut remains, mut absent) = (Remains::new(replica, id), Vec::new());
    let (mut heard, mut is_committed, mut is_void) = (0, false, false);
    for other in others(groups, replica) {
        // The report comes first: an entry that a complete log lacks later, it lacks for good.
        let report = report_of(groups, replica, &other).await;
        let is_complete = report.is_some_and(|it| it.is_complete_for(replica.voted_term()));
        let member = (other.place, other.id);
        let told = match is_linked(groups, &other) {
            true => groups.fetch_entry(replica, member, id, &mut remains, ANSWER_MAX).await.ok(),
            false => None,
        };
        heard += usize::from(told.is_some());
        match told {
            Some(Told::Payload(payload)) => return OnEntry::Repair(payload),
            Some(Told::Committed) => is_committed = true,
            Some(Told::Nothing) => is_void |= is_complete,
            None if other.is_awaited => absent.push((other.id, other.place.node)),
            Some(Told::Damaged) | None => {}
        }
    }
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
    let others = others(groups, replica);
    if others.is_empty() && !replica.is_voter() {
        // An empty log names nobody to ask. A leader will tell where its own log ends.
        return OnTail::Unchanged;
    }
    let (mut reports, mut absent) = (Vec::new(), Vec::new());
    for other in others {
        match report_of(groups, replica, &other).await {
            Some(report) => reports.push(report),
            None if other.is_awaited => absent.push((other.id, other.place.node)),
            None => {}
        }
    }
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
    let are_all = absent.is_empty() && !reports.iter().any(|it| it.has_doubtful_entries);
    // A minority has lost records, and whatever else may have had them is a damaged header.
    if are_all
        && with_loss.is_some_and(|own| own >= longest)
        && reports.iter().any(|it| it.awaits_longer_log)
        && !reports.iter().any(|it| it.has_lost_records)
    {
        return OnTail::Longest;
    }
    let &Health::Suspect { term, end, .. } = doubt else { return OnTail::Unchanged };
    let is_complete = |it: &&LogReportV1| it.is_complete_for(term) && !it.has_doubtful_entries;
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
