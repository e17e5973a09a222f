//! What is known of a replica only while its pool is opened, and the verdict on it at the end.
//!
//! Replay ([`super::replay`]) collects the evidence: gaps among the replica's records, and suspicions
//! that earlier openings wrote down. From it this file derives whether the replica is suspect, and
//! where the log ended that it had acknowledged.

use std::collections::BTreeMap;
use std::rc::Rc;

use ballast_block::ReplicaId;
use ballast_env::Env;
use prost::Message;

use crate::pool::OpenPoolError;
use crate::replica::core::ReplicaInner;
use crate::replica::record::LogPointV1;
use crate::replica::saved::SuspectV1;
use crate::replica::{Health, Restored};
use crate::stream::{Finding, RecordKind, SpaceClass, StreamPosition};
use crate::types::{Entry, EntryPayload, LogId, StoredMembership, term_of};

/// The replicas of a pool that is being opened.
pub(super) type Recoveries<E> = BTreeMap<ReplicaId, Recovering<E>>;

/// A replica whose records are being replayed.
pub(super) struct Recovering<E: Env> {
    pub replica: Rc<ReplicaInner<E>>,
    /// Records were lost, and no later record has yet proved that it continues the log as it is
    /// here. The lost ones may have truncated the log and appended other entries.
    pub log_gap: bool,
    /// A suspicion that an earlier process recorded and never cleared.
    pub marked: Option<SuspectV1>,
    /// The last entry read and its batch, unless a record was lost since.
    pub reached: Option<(StreamPosition, LogId)>,
    /// The highest entry read, whether it was kept or not.
    highest: Option<LogId>,
    /// Whether a membership with other voters was read, whether it was kept or not.
    has_others: bool,
}

impl<E: Env> Recovering<E> {
    pub fn new(replica: Rc<ReplicaInner<E>>) -> Self {
        Self {
            replica,
            log_gap: false,
            marked: None,
            reached: None,
            highest: None,
            has_others: false,
        }
    }

    pub fn is_suspect(&self) -> bool {
        *self.replica.health.borrow() != Health::Good
    }

    /// May have lost something that it acknowledged. Where its log ended opening finds out
    /// ([`Self::know_end`]).
    pub fn suspect(&self) {
        let mut health = self.replica.health.borrow_mut();
        if *health == Health::Good {
            let log = self.replica.log.borrow();
            let term = log.vote.map_or(0, |vote| vote.leader_id.term);
            *health = Health::Suspect { vote_lost: false, term, end: log.last() };
        }
    }

    /// Whether it is its family's only voter, and was so since the checkpoint: also by what was read of the log
    /// and is not kept.
    pub fn is_alone(&self) -> bool {
        let applied = self.replica.applied.borrow();
        !self.has_others
            && applied.membership.membership().voter_ids().eq([self.replica.descriptor.replica.0])
    }

    /// While records are replayed: an entry was read, whether it is kept or not.
    pub fn note_read(&mut self, entry: &Entry) {
        self.highest = self.highest.max(Some(entry.log_id));
        if let EntryPayload::Membership(members) = &entry.payload {
            let others = members.voter_ids().any(|id| id != self.replica.descriptor.replica.0);
            self.has_others = self.has_others || others;
        }
    }

    /// What an earlier opening could not read may be readable to this one (a path that was flapping):
    /// but that one has cut the log, and what the log says is not what was acknowledged.
    pub fn replay_suspicion(&mut self, at: StreamPosition, point: &LogPointV1) {
        if let Some(suspect) = point.suspect {
            self.marked = Some(suspect);
            // Where it knew its end, that stands for all that it had before.
            if let Some(end) = suspect.end.map(LogId::from) {
                let read = self.reached.map(|(_, id)| id);
                self.reached = Some((at, read.map_or(end, |read| read.max(end))));
            }
        }
        if point.cleared {
            self.marked = None;
        }
    }

    /// A suspicion of an earlier opening that was never cleared, beside what this one has found.
    pub fn take_marked(&self) {
        if let Health::Suspect { term, .. } = &mut *self.replica.health.borrow_mut() {
            // It was found while its vote was not read to the end yet.
            let vote = self.replica.log.borrow().vote.map_or(0, |vote| vote.leader_id.term);
            let read = self.highest.map_or(0, |id| term_of(&id));
            *term = vote.max(read).max(*term);
        }
        let Some(SuspectV1 { vote_lost, term, .. }) = self.marked else { return };
        let mut health = self.replica.health.borrow_mut();
        match &mut *health {
            // What it acknowledged since, to leaders of newer terms, is all here.
            Health::Good => *health = Health::Suspect { vote_lost, term, end: None },
            Health::Suspect { vote_lost: lost, term: known, .. } => {
                *lost |= vote_lost;
                *known = term.max(*known);
            }
        }
    }

    /// After the replay: where the log ended that a suspect had. That is the last entry that could be
    /// read, if what was lost is all before it; and no earlier than what an earlier opening knew.
    pub fn know_end(&self, findings: &[Finding]) {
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
        // A part of what was read may have been sent again since, behind what was lost.
        let read = self.reached.filter(|(at, _)| !is_lost_behind(*at));
        let read = read.map(|(_, id)| self.highest.map_or(id, |highest| highest.max(id)));
        let known = match self.marked {
            None => read,
            // A later leader has put an entry of its own there: before it stands all that counts.
            Some(before) if read.is_some_and(|read| term_of(&read) > before.term) => read,
            Some(before) => before.end.map(LogId::from).zip(read).map(|(a, b)| a.max(b)),
        };
        if let Health::Suspect { end, .. } = &mut *self.replica.health.borrow_mut() {
            *end = known;
        }
    }

    /// Says where the log ends now, if records were lost, and that the replica is suspect for it: to
    /// the next opening, what this one left out must not look as if it were between what is here and
    /// what comes, nor this log as if it were all that was acknowledged. Where only its last records were
    /// lost, the next ones bear their numbers, and nothing else would tell. What was known before is not said again.
    pub fn mark_end(&self) -> Result<(), OpenPoolError> {
        let suspect = SuspectV1::of(&self.replica.health.borrow()).filter(|_| !self.is_alone());
        if !self.log_gap && (suspect.is_none() || suspect == self.marked) {
            return Ok(());
        }
        let end = LogPointV1::of(self.replica.log.borrow().last());
        let body = LogPointV1 { suspect, ..end }.encode_to_vec();
        let marked =
            self.replica.append(SpaceClass::Control, RecordKind::Truncate, &body, None, &[]);
        marked
            .map(|_| ())
            .map_err(|error| refused(&self.replica, &format!("end of the log: {error}")))
    }

    /// The last step: what is in the log is durable, and what was restored is known.
    pub fn settle(&self) {
        let applied = self.replica.applied.borrow();
        let mut log = self.replica.log.borrow_mut();
        self.replica.durable.set(log.last());
        // A hint may be ahead of what a suspect still has, or speak of what took its place.
        let committed = log.committed.filter(|id| Some(*id) <= applied.id || log.holds(*id));
        log.committed = committed.or(applied.id);
        self.replica.committed_unsaved.set(false);
        let state = self.replica.restored.borrow().state.clone();
        let membership: StoredMembership = applied.membership.clone();
        *self.replica.restored.borrow_mut() =
            Restored { applied: applied.id, membership, state, sequence: applied.sequence };
    }
}

pub(super) fn refused<E: Env>(replica: &ReplicaInner<E>, problem: &str) -> OpenPoolError {
    OpenPoolError::Refused(format!("{}: {problem}", replica.descriptor.replica))
}
