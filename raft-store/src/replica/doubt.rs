//! Entries in doubt: their payload is damaged, and this disk can't prove it was ever fully written.
//!
//! Either a power loss tore the write before it was acknowledged, or it was acknowledged and has
//! rotted since. The layer above asks the peers which is the case. The entries stay in the log, so
//! that elections count them. A record marks them as doubtful, because the next recovery would
//! otherwise take later appends as proof that they were durable.

use std::collections::BTreeMap;

use ballast_block::ReplicaId;
use prost::Message;

use crate::pool::PoolFailure;
use crate::replica::Replica;
use crate::replica::core::ReplicaInner;
use crate::replica::record::LogPointV1;
use crate::stream::{AppendError, RecordKind, SpaceClass};
use crate::types::{EntryPayload, LogId, Member, Membership};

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
        let known = log.committed().max(self.applied.id()).max(self.damage.confirmed());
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
        let point = LogPointV1::of(self.log().committed());
        let body = LogPointV1 { doubtful: Some(id.into()), ..point }.encode_to_vec();
        self.append(SpaceClass::Control, RecordKind::Committed, &body, None, &[]).map(|_| ())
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

    /// Truncates the log before entry `id`: no replica has its payload, so it was never
    /// acknowledged. Call it only while the replica takes no part in its group.
    ///
    /// # Errors
    /// [`PoolFailure`].
    pub async fn void_from(&self, id: LogId) -> Result<(), PoolFailure> {
        let before = {
            let log = self.inner.log();
            let before = id.index.checked_sub(1).and_then(|index| log.get(index));
            before.map(|slot| slot.entry.log_id).or(log.purged())
        };
        self.inner.truncate_after(before).await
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

    /// Whether the replica votes in [`Replica::last_membership`].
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
