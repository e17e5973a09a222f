//! The call by which a replica in doubt, or a recovered one, learns where another's log ends.

use ballast_raft_store::replica::Health;
use ballast_raft_store::types::{LogId, log_id, term_of};
use prost::Message;

use crate::groups::Groups;
use crate::peers::calls::{Call, Tag, refused};
use crate::peers::connection::PeerError;
use crate::peers::links::Lane;
use crate::peers::wire::Frame;

/// Asks for a [`LogReportV1`].
#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct LogReportAskV1 {}

impl Call for LogReportAskV1 {
    const TAG: Tag = Tag::LogReport;
    const LANE: Lane = Lane::Control;
    type Reply = LogReportV1;
}

/// What a member's log holds. The default is that of a member without a log.
#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct LogReportV1 {
    /// The term of the last entry that is durable and not in doubt.
    #[prost(uint64, tag = "1")]
    pub(super) last_term: u64,
    /// Its index.
    #[prost(uint64, optional, tag = "2")]
    pub(super) last_index: Option<u64>,
    /// The term in which the member leads, if it does.
    #[prost(uint64, optional, tag = "3")]
    pub(super) leads_in: Option<u64>,
    /// Later entries are in doubt, and may stay or go.
    #[prost(bool, tag = "4")]
    pub(super) has_doubtful_entries: bool,
    /// It has lost records that were durable.
    #[prost(bool, tag = "5")]
    pub(super) has_lost_records: bool,
    /// Its last header is damaged, and it knows that another member's log is longer.
    #[prost(bool, tag = "6")]
    pub(super) awaits_longer_log: bool,
    /// The term of the last entry that no recovery has forced; 0 unless the member is a voter.
    #[prost(uint64, tag = "7")]
    pub(super) unforced_term: u64,
    /// Its index.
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

/// Works even while the local replica has not joined its group.
pub(crate) async fn answer_log_report(
    groups: &Groups,
    frame: &Frame,
    _ask: LogReportAskV1,
) -> Result<LogReportV1, PeerError> {
    let replica = groups.pool.replica(frame.to).filter(|one| one.group_id() == frame.group_id);
    let replica = replica.ok_or(PeerError::ReplicaNotHere)?;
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
        leads_in: member.and_then(|it| it.leading_term()).filter(|&term| term == last_term),
        has_doubtful_entries: replica.doubtful_entry().is_some(),
        has_lost_records: replica.has_lost_records(),
        awaits_longer_log: matches!(replica.tail_doubt(), Health::Suspect { end: Some(_), .. }),
    };
    // The caller will insist on that entry, so a power loss must not destroy it here.
    replica.settle_log().await.map_err(refused)?;
    Ok(report)
}
