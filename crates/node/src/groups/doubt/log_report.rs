//! The call by which a replica in doubt, or a recovered one, learns where another's log ends.

use std::collections::BTreeMap;
use std::time::Duration;

use ballast_block::{GroupId, NodeId, NodeShard, ReplicaId, ShardId};
use ballast_cluster::ReplicaState;
use ballast_raft_store::replica::{Health, Replica};
use ballast_raft_store::types::{LogId, log_id, term_of};
use prost::Message;

use crate::groups::Groups;
use crate::peers::calls::{Callee, refused};
use crate::peers::connection::PeerError;
use crate::peers::wire::Frame;

/// Longest wait for a member's reply; the next round asks again.
pub(super) const ANSWER_MAX: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct LogReportAskV1 {}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct LogAnswerV1 {
    /// `None` if the pool does not hold the replica.
    #[prost(message, optional, tag = "1")]
    log: Option<LogReportV1>,
    /// The members that the answering node knows. The caller may have missed a change of members.
    #[prost(message, repeated, tag = "2")]
    members: Vec<MemberV1>,
}

#[derive(Clone, Copy, PartialEq, Message)]
pub(super) struct MemberV1 {
    #[prost(uint64, tag = "1")]
    id: u64,
    #[prost(uint32, tag = "2")]
    node: u32,
    #[prost(uint32, tag = "3")]
    shard: u32,
    /// The member's acknowledgements may have counted.
    #[prost(bool, tag = "4")]
    pub(super) votes: bool,
}

impl MemberV1 {
    fn new(id: ReplicaId, place: NodeShard, votes: bool) -> Self {
        Self { id: id.0, node: place.node.0, shard: place.shard.0, votes }
    }

    pub(super) fn id(&self) -> ReplicaId {
        ReplicaId(self.id)
    }

    pub fn place(&self) -> NodeShard {
        NodeId(self.node).at(ShardId(self.shard))
    }
}

/// The members that the log of the local replica names, and those that the cluster records. The
/// volume may have moved since the log ended, or a damaged write may have changed its voters.
pub(super) fn known_members(
    groups: &Groups,
    group_id: GroupId,
    local: Option<&Replica>,
) -> BTreeMap<ReplicaId, MemberV1> {
    let (state, home) = (groups.cluster.state(), groups.home_of(group_id));
    let recorded = state.replicas_of(group_id).map(|replica| {
        MemberV1::new(replica.id, state.place_of(replica), replica.state == ReplicaState::Ready)
    });
    let in_log = local.map_or_default(Replica::members).into_iter();
    let in_log = in_log.map(|(id, (member, votes))| MemberV1::new(id, member.place(home), votes));
    // Where both name a member, the log decides whether the member votes.
    recorded.chain(in_log).map(|member| (member.id(), member)).collect()
}

/// Asks the member `id` at `place` for its report and for the members that its node knows. Returns
/// `None` if the member does not answer from the pool that should hold it.
pub(super) async fn ask_for_report(
    groups: &Groups,
    group_id: GroupId,
    id: ReplicaId,
    place: NodeShard,
) -> Option<(LogReportV1, Vec<MemberV1>)> {
    let callee = Callee::replica(place, group_id, id);
    let answer = groups.links.ask(callee, &LogReportAskV1 {}, ANSWER_MAX).await.ok()?;
    let without_log = || groups.is_own_pool_of(place, id).then(LogReportV1::default);
    Some((answer.log.or_else(without_log)?, answer.members))
}

/// What a member's log holds. The default is that of a member without a log.
#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct LogReportV1 {
    /// The term of the last entry that is durable and not in doubt.
    #[prost(uint64, tag = "1")]
    pub(super) last_term: u64,
    #[prost(uint64, optional, tag = "2")]
    pub(super) last_index: Option<u64>,
    /// The term in which the member leads, if it does.
    #[prost(uint64, optional, tag = "3")]
    pub(super) leads_in: Option<u64>,
    /// Later entries are in doubt, and may stay or go.
    #[prost(bool, tag = "4")]
    pub(super) has_doubtful_entries: bool,
    #[prost(bool, tag = "5")]
    pub(super) has_lost_records: bool,
    /// Its last header is damaged, and it knows that another member's log is longer.
    #[prost(bool, tag = "6")]
    pub(super) awaits_longer_log: bool,
    /// The term of the last entry that no recovery has forced; 0 unless the member is a voter.
    #[prost(uint64, tag = "7")]
    pub(super) unforced_term: u64,
    #[prost(uint64, tag = "8")]
    pub(super) unforced_index: u64,
}

impl LogReportV1 {
    pub(super) fn last(&self) -> Option<LogId> {
        self.last_index.map(|index| log_id(self.last_term, index))
    }

    /// Whether the log has every entry that can be committed with the help of a replica whose last
    /// vote was in `term`: it is that of a leader of that term, or of a later one.
    pub(super) fn is_complete_for(&self, term: u64) -> bool {
        self.last_term > term || self.leads_in >= Some(term)
    }
}

impl Groups {
    /// Works even while the local replica has not joined its group.
    pub(crate) async fn answer_log_report(&self, frame: &Frame) -> Result<LogAnswerV1, PeerError> {
        let replica = self.pool.replica(frame.to).filter(|one| one.group_id() == frame.group_id);
        // If the asked replica was replaced, the log of its successor names the members. The
        // cluster's state lists no members of the cluster group.
        let local = replica.clone().or_else(|| {
            let replicas = self.pool.replicas().into_iter();
            replicas.filter(|other| other.group_id() == frame.group_id).max_by_key(Replica::id)
        });
        let members = known_members(self, frame.group_id, local.as_ref()).into_values().collect();
        let is_kept =
            self.cluster.state().replicas_of(frame.group_id).any(|one| one.state.may_serve());
        let log = match &replica {
            Some(replica) => Some(report_on(self, frame, replica).await?),
            // The caller stops asking when its copy of the cluster's state shows the deletion.
            None if frame.group_id != GroupId::CLUSTER && !is_kept => {
                return Err(refused("the volume is deleted, or not known here yet"));
            }
            None => None,
        };
        Ok(LogAnswerV1 { log, members })
    }
}

async fn report_on(
    groups: &Groups,
    frame: &Frame,
    replica: &Replica,
) -> Result<LogReportV1, PeerError> {
    if replica.has_diverged() {
        return Ok(LogReportV1::default());
    }
    let member = groups.holder_addressed_by(frame).ok();
    let last = replica.certain_end();
    let last_term = last.map_or(0, |id| term_of(&id));
    let unforced = replica.end_before_recovery().filter(|_| replica.is_voter());
    let report = LogReportV1 {
        unforced_term: unforced.map_or(0, |id| term_of(&id)),
        unforced_index: unforced.map_or(0, |id| id.index),
        last_term,
        last_index: last.map(|id| id.index),
        leads_in: member.and_then(|member| member.leading_term()).filter(|&term| term == last_term),
        has_doubtful_entries: replica.doubtful_entry().is_some(),
        has_lost_records: replica.has_lost_records(),
        awaits_longer_log: matches!(replica.tail_doubt(), Health::Suspect { end: Some(_), .. }),
    };
    // The caller will insist on that entry, so a power loss must not destroy it here.
    replica.settle_log().await.map_err(refused)?;
    Ok(report)
}
