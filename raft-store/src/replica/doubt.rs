//! Entries in doubt: their payload is damaged, and this disk can't prove it was ever fully written.
//!
//! Either a power loss tore the write before it was acknowledged, or it was acknowledged and has
//! rotted since. The layer above asks the peers which is the case. The entries stay in the log, so
//! that elections count them. A record marks them as doubtful, because the next recovery would
//! otherwise take later appends as proof that they were durable.
//!
//! If the header of the last write is damaged, the entries themselves are unknown, and the *tail*
//! of the log is in doubt. The replica is then suspect until its peers have shown that it lacks
//! nothing which one of them has.

use std::collections::BTreeMap;

use ballast_block::ReplicaId;

use crate::pool::PoolFailure;
use crate::replica::core::ReplicaInner;
use crate::replica::record::LogPointV1;
use crate::replica::saved::SuspectV1;
use crate::replica::{Health, Replica};
use crate::stream::AppendError;
use crate::types::{EntryPayload, LogId, Member, Membership, Vote};

impl ReplicaInner {
    /// Notes during recovery that damaged payload from entry `id` on is in doubt.
    pub fn note_doubt(&self, id: LogId) {
        let since = self.damage.doubtful_since();
        self.damage.set_doubtful_since(Some(since.map_or(id, |since| since.min(id))));
    }

    /// The first entry in doubt. An entry known to be committed is not in doubt.
    pub fn doubtful(&self) -> Option<LogId> {
        let since = self.damage.doubtful_since()?;
        let log = self.log();
        let known = log.committed.max(self.applied.id()).max(self.damage.confirmed());
        let damaged = log.slots().filter(|slot| slot.damaged).map(|slot| slot.entry.log_id);
        let mut damaged = damaged.filter(|id| *id >= since).peekable();
        self.damage.set_doubtful_since(damaged.peek().copied());
        damaged.find(|id| Some(*id) > known)
    }

    /// Counts retained entries whose payload was certainly durable and is now damaged. Writes that
    /// may have been torn, even committed ones, are no sign of a bad disk.
    pub fn damaged_for_certain(&self) -> u64 {
        self.doubtful();
        let since = self.damage.doubtful_since();
        let log = self.log();
        let damaged = log.slots().filter(|slot| slot.damaged);
        damaged.filter(|slot| since.is_none_or(|since| slot.entry.log_id < since)).count() as u64
    }

    /// The last step of recovery: records the doubt for the next recovery.
    pub fn record_doubt(&self) -> Result<(), AppendError> {
        self.doubtful();
        let Some(id) = self.damage.doubtful_since() else { return Ok(()) };
        self.append_hint(LogPointV1 { doubtful: Some(id.into()), ..LogPointV1::default() })
            .map(drop)
    }

    /// Changes the doubt about the log's tail, and records it for the next recovery.
    pub fn record_tail_doubt(&self, doubt: Health) -> Result<(), AppendError> {
        let tail_doubt = SuspectV1::of(&doubt);
        let tail_is_certain = tail_doubt.is_none();
        self.health.set_tail_doubt(doubt);
        self.append_hint(LogPointV1 { tail_doubt, tail_is_certain, ..LogPointV1::default() })
            .map(drop)
    }
}

impl Replica {
    /// The first entry whose payload is damaged here and may never have been fully written. While
    /// there is one, the replica must stay out of its group: it would either lack an entry that it
    /// acknowledged, or vouch for a payload that no replica has.
    pub fn doubtful_entry(&self) -> Option<LogId> {
        self.inner.doubtful()
    }

    /// Notes that a peer knows the log to be committed at this entry's index. The entry stays, and
    /// its payload must be fetched from a peer.
    pub fn end_doubt(&self, id: LogId) {
        self.inner.damage.confirm(id);
    }

    /// The end of the log, without the entries in doubt.
    pub fn certain_end(&self) -> Option<LogId> {
        match self.doubtful_entry() {
            Some(id) => self.inner.log().before(id),
            None => self.last().max(self.applied()),
        }
    }

    /// The part of [`Replica::health`] that is due to a damaged last header.
    pub fn tail_doubt(&self) -> Health {
        self.inner.health.tail_doubt()
    }

    /// Whether the replica is suspect for another reason than [`Replica::tail_doubt`].
    pub fn has_lost_records(&self) -> bool {
        self.inner.health.loss() != Health::Good
    }

    /// Notes that whatever the damaged header hides matters only up to `end`. If the log reaches
    /// that far, the doubt ends. Otherwise the replica votes for logs that do.
    pub fn bound_tail(&self, end: Option<LogId>) {
        let Health::Suspect { term, end: known, .. } = self.tail_doubt() else { return };
        let end = known.map_or(end, |known| end.min(Some(known)));
        // A follower may apply an entry of its log before the entry is durable. An applied entry
        // beyond the log's end comes from a stored state.
        let stored_state = self.applied().filter(|&applied| Some(applied) > self.last());
        let doubt = match self.durable().max(stored_state) >= end {
            true => Health::Good,
            false if end == known => return,
            false => Health::Suspect { vote_lost: false, term, end },
        };
        // If the record is lost, the next start asks the peers again.
        let _ = self.inner.record_tail_doubt(doubt);
    }

    /// Ends every suspicion, because all members have answered and none has a longer log.
    pub fn clear_as_longest(&self) {
        self.inner.clear_suspicion();
    }

    /// The replica's last vote.
    pub fn vote(&self) -> Option<Vote> {
        self.inner.log().vote
    }

    /// The term of that vote; 0 without one.
    pub fn voted_term(&self) -> u64 {
        self.inner.log().term()
    }

    /// Durably votes for `candidate` in `term`. Call it only while the replica takes no part in
    /// its group.
    pub async fn vote_for(&self, term: u64, candidate: ReplicaId) -> Result<(), PoolFailure> {
        self.inner.save_vote(&Vote::new(term, candidate.0)).await
    }

    /// Truncates the log before entry `id`: no replica has its payload, so it was never
    /// acknowledged. Call it only while the replica takes no part in its group.
    pub async fn void_from(&self, id: LogId) -> Result<(), PoolFailure> {
        let last = self.inner.log().before(id);
        self.inner.truncate_after(last).await
    }

    /// The group's latest membership, committed or not. Elections use this one.
    pub fn last_membership(&self) -> Membership {
        let log = self.inner.log();
        let in_log = log.slots().filter_map(|slot| match &slot.entry.payload {
            EntryPayload::Membership(membership) => Some(membership.clone()),
            _ => None,
        });
        in_log.last().unwrap_or_else(|| self.membership().membership().clone())
    }

    pub fn is_voter(&self) -> bool {
        self.last_membership().voter_ids().any(|id| id == self.id().0)
    }

    /// The members in [`Replica::last_membership`], each with whether it votes.
    pub fn members(&self) -> BTreeMap<ReplicaId, (Member, bool)> {
        let last = self.last_membership();
        let voters: Vec<u64> = last.voter_ids().collect();
        last.nodes().map(|(&id, &member)| (ReplicaId(id), (member, voters.contains(&id)))).collect()
    }
}
