//! What is known of a replica only while its pool is opened, and the verdict on it at the end.
//!
//! Replay ([`super::replay`]) collects the evidence: gaps among the replica's records, and
//! suspicions that earlier openings wrote down. From it this file derives whether the replica is
//! suspect, and where the log ended that it had acknowledged.

use std::collections::BTreeMap;
use std::rc::Rc;

use ballast_block::ReplicaId;
use prost::Message;

use crate::pool::OpenPoolError;
use crate::replica::Health;
use crate::replica::core::ReplicaInner;
use crate::replica::record::LogPointV1;
use crate::replica::saved::SuspectV1;
use crate::stream::{Finding, RecordKind, SpaceClass, StreamPosition};
use crate::types::{Entry, EntryPayload, LogId, term_of};

/// The replicas of a pool that is being opened.
pub(super) type Recoveries = BTreeMap<ReplicaId, Recovering>;

pub(super) struct Recovering {
    pub replica: Rc<ReplicaInner>,
    /// Records were lost, and no later record has yet proved that it continues the log as it is
    /// here. The lost ones may have truncated the log and appended other entries.
    pub log_gap: bool,
    /// A suspicion that an earlier process recorded and never cleared.
    pub recorded_suspicion: Option<SuspectV1>,
    /// The same for a doubt about the log's tail.
    pub recorded_tail_doubt: Option<SuspectV1>,
    /// The last entry read and its batch, unless a record was lost since.
    pub reached: Option<(StreamPosition, LogId)>,
    /// The highest entry read, whether it was kept or not.
    highest: Option<LogId>,
    /// Whether a membership with other voters was read, whether it was kept or not.
    has_others: bool,
}

impl Recovering {
    pub fn new(replica: Rc<ReplicaInner>) -> Self {
        Self {
            replica,
            log_gap: false,
            recorded_suspicion: None,
            recorded_tail_doubt: None,
            reached: None,
            highest: None,
            has_others: false,
        }
    }

    /// Whether the replica has lost records that were durable.
    pub fn is_suspect(&self) -> bool {
        self.replica.health.loss() != Health::Good
    }

    /// Marks the replica as suspect: it may have lost something that it acknowledged.
    /// [`Self::derive_acknowledged_end`] later determines where its log ended.
    pub fn suspect(&self) {
        if !self.is_suspect() {
            let log = self.replica.log();
            self.replica.health.add(false, log.term(), log.last());
        }
    }

    /// Whether the replica has been its group's only voter since the checkpoint, also judging by
    /// entries that were read but not kept.
    pub fn is_alone(&self) -> bool {
        let replica = &self.replica;
        !self.has_others && replica.applied.only_voter() == Some(replica.descriptor.replica)
    }

    /// Notes that replay read an entry, whether it is kept or not.
    pub fn note_read(&mut self, entry: &Entry) {
        self.highest = self.highest.max(Some(entry.log_id));
        if let EntryPayload::Membership(members) = &entry.payload {
            let others = members.voter_ids().any(|id| id != self.replica.descriptor.replica.0);
            self.has_others = self.has_others || others;
        }
    }

    /// Replays a recorded suspicion or its clearing. Records that an earlier recovery could not
    /// read may be readable now (a flapping path). But that recovery truncated the log, so the log
    /// still does not show what was acknowledged.
    pub fn replay_suspicion(&mut self, at: StreamPosition, point: &LogPointV1) {
        if let Some(suspect) = point.suspect {
            self.recorded_suspicion = Some(suspect);
            // A recorded end covers all earlier records.
            if let Some(end) = suspect.end.map(LogId::from) {
                let read = self.reached.map(|(_, id)| id);
                self.reached = Some((at, read.map_or(end, |read| read.max(end))));
            }
        }
        if point.cleared {
            self.recorded_suspicion = None;
        }
        let is_over = point.cleared || point.tail_is_certain;
        self.recorded_tail_doubt =
            point.tail_doubt.or(self.recorded_tail_doubt).filter(|_| !is_over);
    }

    /// Merges an earlier, never cleared suspicion with the findings of this recovery.
    pub fn merge_recorded_suspicion(&self) {
        // The suspicion may have been raised before the last vote was replayed.
        let read = self.highest.map_or(0, |id| term_of(&id));
        self.replica.health.raise_term(self.replica.log().term().max(read));
        if let Some(SuspectV1 { vote_lost, term, .. }) = self.recorded_suspicion {
            self.replica.health.add_recorded(vote_lost, term);
        }
    }

    /// After replay, determines where a suspect's log ended: at the last readable entry, provided
    /// that all losses precede it, and no earlier than the end known to an earlier recovery.
    pub fn derive_acknowledged_end(&self, findings: &[Finding]) {
        let replica = self.replica.descriptor.replica;
        let is_lost_behind = |at: StreamPosition| {
            findings.iter().any(|finding| match finding {
                Finding::BatchesLost { first, count, last_ops } => {
                    let may_be_its = last_ops
                        .as_ref()
                        .is_none_or(|ops| ops.iter().any(|(other, _)| *other == replica));
                    may_be_its && first + count > at.0
                }
                _ => false,
            })
        };
        // Use the highest entry read: earlier entries may have been resent after the loss.
        let read = self.reached.filter(|(at, _)| !is_lost_behind(*at));
        let read = read.map(|(_, id)| self.highest.map_or(id, |highest| highest.max(id)));
        let known = match self.recorded_suspicion {
            None => read,
            // A later leader appended its own entry, and all entries that matter precede it.
            Some(before) if read.is_some_and(|read| term_of(&read) > before.term) => read,
            Some(before) => before.end.map(LogId::from).zip(read).map(|(a, b)| a.max(b)),
        };
        self.replica.health.set_end(known);
    }

    /// If records were lost, records the log's new end and the suspicion. Otherwise the next
    /// recovery could take the entries left out now for part of the log, or the log for complete.
    /// If only the last records were lost, new ones reuse their numbers, so nothing else would
    /// reveal the loss. An unchanged suspicion is not recorded again.
    pub fn record_log_end(&self) -> Result<(), OpenPoolError> {
        let suspect = SuspectV1::of(&self.replica.health.loss()).filter(|_| !self.is_alone());
        if !self.log_gap && (suspect.is_none() || suspect == self.recorded_suspicion) {
            return Ok(());
        }
        let end = LogPointV1::of(self.replica.log().last());
        let body = LogPointV1 { suspect, ..end }.encode_to_vec();
        let appended =
            self.replica.append(SpaceClass::Control, RecordKind::Truncate, &body, None, &[]);
        appended
            .map(|_| ())
            .map_err(|error| refused(&self.replica, &format!("end of the log: {error}")))
    }

    /// Puts the log's tail in doubt if this recovery has `dropped` records that may be the
    /// replica's, or an earlier doubt has not ended. A replica without a vote has acknowledged
    /// nothing, and an only voter has nobody to ask.
    pub fn doubt_tail(&self, dropped: bool) -> Result<(), OpenPoolError> {
        let replica = &self.replica;
        let vote = replica.log().vote;
        let Some(vote) = vote.filter(|_| dropped && !self.is_alone()) else {
            let recorded = self.recorded_tail_doubt.map_or(Health::Good, SuspectV1::health);
            replica.health.set_tail_doubt(recorded);
            return Ok(());
        };
        let doubt = Health::Suspect { vote_lost: false, term: vote.leader_id.term, end: None };
        replica.record_tail_doubt(doubt).map_err(|error| refused(replica, &error.to_string()))
    }

    /// Finishes recovery: marks the log as durable and notes where apply resumes.
    pub fn set_log_positions(&self) {
        let (applied, mut log) = (self.replica.applied.id(), self.replica.log_mut());
        self.replica.records.note_durable(log.last());
        // The hint may be ahead of a suspect's log, or name an entry that replaced one in it.
        let committed = log.committed.filter(|id| Some(*id) <= applied || log.holds(*id));
        log.committed = committed.or(applied);
        self.replica.records.note_hint_saved();
    }
}

pub(super) fn refused(replica: &ReplicaInner, problem: &str) -> OpenPoolError {
    OpenPoolError::Refused(format!("{}: {problem}", replica.descriptor.replica))
}
