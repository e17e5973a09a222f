//! The second step of opening a pool: the records since the checkpoint, replayed into the log
//! indexes.
//!
//! A replica numbers its records, so a missing number shows that records were lost: a *log gap*. An
//! entry is judged by [`judge`], where `next` is the index after the log's last entry:
//!
//! | row | log gap | the entry | what happens |
//! |---|---|---|---|
//! | E1 | any | is beyond `next` | left out; the replica is suspect |
//! | E2 | yes | does not follow an entry of its own leader | left out; suspect |
//! | E3 | any | is at `next` | appended; the gap is closed |
//! | E4 | any | is below `next`: a truncation was lost | replaces the tail; gap closed; suspect |
//!
//! A truncation to an entry that the log holds closes the gap, too, and so does an install. While
//! there is a gap, a purge counts only up to what is applied. A commit hint counts only if the log
//! holds exactly the entry that it names.

use std::rc::Rc;

use ballast_block::Sequence;
use ballast_extent_map::Place;
use prost::Message;

use crate::log::index::LogIndex;
use crate::pool::OpenPoolError;
use crate::pool::recovering::{Recoveries, Recovering, refused};
use crate::pool::shared::Shared;
use crate::replica::InstallState;
use crate::replica::core::ReplicaInner;
use crate::replica::lost::OnIoError;
use crate::replica::record::{
    DescriptorV1, InstallV1, LogPointV1, MovedEntryV1, SnapshotV1, VoteV1,
};
use crate::replica::saved::Packed;
use crate::replica::unloaded;
use crate::stream::{PayloadState, RecordKind, Replayed};
use crate::types::{LogId, Vote};

/// What replay does with an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    /// Rows E1 and E2.
    LeaveOut,
    /// Row E3.
    Append,
    /// Row E4: the log is first truncated after this entry.
    ReplaceAfter(Option<LogId>),
}

fn judge(log: &LogIndex, log_gap: bool, id: LogId) -> Verdict {
    let next = log.last().map_or(0, |last| last.index + 1);
    if id.index > next || log_gap && !log.is_followed_by(id) {
        return Verdict::LeaveOut;
    }
    if id.index == next {
        return Verdict::Append;
    }
    Verdict::ReplaceAfter(log.before(id))
}

pub(super) async fn replay_one(
    shared: &Rc<Shared>,
    all: &mut Recoveries,
    record: &Replayed,
) -> Result<(), OpenPoolError> {
    if record.kind == RecordKind::CreateReplica {
        let descriptor = decode::<DescriptorV1>(record).ok();
        let Some((descriptor, slot)) = descriptor.as_ref().and_then(DescriptorV1::split) else {
            return Err(OpenPoolError::Refused(format!("{}: no descriptor", record.replica)));
        };
        let replica = Rc::new(ReplicaInner::empty(shared.clone(), descriptor, slot));
        replica.records.note_op(record.op);
        shared.replicas.borrow_mut().insert(record.replica, replica.clone());
        all.insert(record.replica, Recovering::new(replica));
        return Ok(());
    }
    let Some(one) = all.get_mut(&record.replica) else {
        // The replica's creation record was lost (row R3), so ignore its other records.
        tracing::error!(replica = %record.replica, "ignoring a record of an unknown replica");
        free_payload(shared, record);
        return Ok(());
    };
    let replica = one.replica.clone();
    if record.op != replica.records.last_op() + 1 {
        // The log of a sole voter is never truncated, so lost records can't have changed it.
        one.log_gap |= !one.is_alone();
        one.reached = None;
    }
    replica.records.note_op(record.op);
    let problem = |problem: String| refused(&replica, &problem);
    match record.kind {
        RecordKind::Entry => one.replay_entry(record).await.map_err(problem)?,
        RecordKind::Vote => {
            let vote: Vote = decode::<VoteV1>(record).map_err(problem)?.into();
            replica.log_mut().vote = Some(vote);
        }
        kind @ (RecordKind::Truncate | RecordKind::Purge | RecordKind::Committed) => {
            let point: LogPointV1 = decode(record).map_err(problem)?;
            one.replay_suspicion(record.at, &point);
            one.replay_point(kind, point.id.map(LogId::from));
            if let Some(id) = point.doubtful {
                replica.note_doubt(id.into());
            }
        }
        RecordKind::DropReplica => {
            shared.remove_replica(&replica);
            all.remove(&record.replica);
        }
        RecordKind::MovedEntry => {
            let id = decode::<MovedEntryV1>(record).map_err(problem)?.id;
            match (id, record.payload, record.payload_state) {
                (Some(id), Some(payload), PayloadState::Good) => {
                    if !replica.move_entry(id.into(), payload.place) {
                        free_payload(shared, record);
                    }
                }
                // The entry stays where it was, damaged.
                _ => free_payload(shared, record),
            }
        }
        RecordKind::Install => {
            unloaded::load(&one.replica, OnIoError::Abandon).await;
            one.replay_install(record).await.map_err(problem)?;
        }
        RecordKind::CreateReplica | RecordKind::Moved | RecordKind::Page => {}
    }
    Ok(())
}

/// All replayed payload counts as live, so that of a record which is passed over must be freed.
fn free_payload(shared: &Shared, record: &Replayed) {
    if let Some(payload) = record.payload {
        shared.streams.segments().mark_dead(payload.place, payload.blocks);
    }
}

fn decode<M: Message + Default>(record: &Replayed) -> Result<M, String> {
    M::decode(record.body.clone())
        .map_err(|error| format!("{:?} record {}: {error}", record.kind, record.op))
}

impl Recovering {
    /// Notes that a durable record can't be used.
    fn lose_record(&mut self) {
        self.suspect();
        self.reached = None;
    }

    /// Replays a truncation, purge or commit hint at `id`.
    fn replay_point(&mut self, kind: RecordKind, id: Option<LogId>) {
        match kind {
            RecordKind::Truncate => {
                if id.is_none_or(|id| self.replica.log().holds(id)) {
                    self.log_gap = false;
                }
                self.replica.truncate_index(id);
            }
            RecordKind::Purge => {
                let applied = self.replica.applied.id();
                if let Some(upto) = id
                    && (!self.log_gap || Some(upto) <= applied)
                {
                    self.replica.purge_index(upto);
                }
            }
            _ => {
                let mut log = self.replica.log_mut();
                // A hint for an entry that the log lacks proves nothing, even about earlier
                // entries: they may be from another leader and have been replaced.
                if let Some(id) = id.filter(|id| log.holds(*id)) {
                    log.raise_committed(id);
                }
            }
        }
    }

    async fn replay_entry(&mut self, record: &Replayed) -> Result<(), String> {
        let (place, blocks) =
            record.payload.map_or((Place(0), 0), |payload| (payload.place, payload.blocks));
        let damaged =
            matches!(record.payload_state, PayloadState::Damaged | PayloadState::Doubtful);
        let packed = Packed { header: record.body.clone(), place, blocks, damaged };
        if damaged && packed.needs_payload() {
            // A control entry that can't be read is as good as lost: the log ends before it.
            self.lose_record();
            free_payload(&self.replica.shared, record);
            return Ok(());
        }
        let slot = self.replica.unpacked(packed).await.map_err(|error| error.to_string())?;
        self.note_read(&slot.entry);
        let id = slot.entry.log_id;
        self.reached = Some((record.at, id));
        let verdict = judge(&self.replica.log(), self.log_gap, id);
        match verdict {
            Verdict::LeaveOut => {
                self.suspect();
                self.replica.discard_entry(slot);
                return Ok(());
            }
            Verdict::Append => {}
            Verdict::ReplaceAfter(keep) => {
                self.suspect();
                self.replica.truncate_index(keep);
            }
        }
        self.log_gap = false;
        self.replica.push_entry(slot);
        if record.payload_state == PayloadState::Doubtful {
            self.replica.note_doubt(id);
        }
        Ok(())
    }

    async fn replay_install(&mut self, record: &Replayed) -> Result<(), String> {
        if record.payload_state == PayloadState::Damaged {
            // The installed state and everything after it are lost. Only this replica is affected,
            // not the pool.
            tracing::error!(replica = %self.replica.descriptor.replica,
                "the record that installed a resync is damaged; the replica needs a full resync");
            free_payload(&self.replica.shared, record);
            self.replica.shared.counters.borrow_mut().damaged_blocks += 1;
            self.replica.lose_resync();
            self.lose_record();
            return Ok(());
        }
        let unreadable = |what: &str| format!("install record {}: {what}", record.op);
        let encoded = match record.payload {
            None => record.body.clone(),
            Some(payload) => {
                free_payload(&self.replica.shared, record);
                let length = record.body.as_ref().try_into().map(u64::from_le_bytes);
                let length = length.map_err(|_| unreadable("no length"))?;
                let read = self.replica.shared.streams.read_blocks(payload.place, payload.blocks);
                let whole = read.await.map_err(|error| error.to_string())?;
                let length = usize::try_from(length).map_err(|_| unreadable("length"))?;
                if length > whole.len() {
                    return Err(unreadable("length"));
                }
                whole.slice(..length)
            }
        };
        let install = InstallV1::decode(encoded).map_err(|error| unreadable(&error.to_string()))?;
        let resync = self.replica.resync.current();
        let resync = resync.filter(|resync| resync.id == install.resync);
        let Some(resync) = resync else {
            // The resync's changes are lost. Treat this like an unreadable install record.
            tracing::error!(replica = %self.replica.descriptor.replica,
                "the changes of an installed resync are lost; the replica needs a full resync");
            self.replica.lose_resync();
            self.lose_record();
            return Ok(());
        };
        let membership = install.membership.unwrap_or_default().decode_membership();
        let state = InstallState {
            applied: install.applied.ok_or_else(|| unreadable("no log id"))?.into(),
            membership: membership.map_err(|error| unreadable(&error.to_string()))?,
            state: install.state,
            sequence: Sequence(install.sequence),
        };
        let snapshots = SnapshotV1::snapshots(&install.snapshots);
        self.replica.switch(&state, &snapshots.ok_or_else(|| unreadable("snapshot id"))?, &resync);
        self.log_gap = false;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::index::Slot;
    use crate::types::{Entry, EntryPayload, log_id};

    #[test]
    fn each_row_of_the_table_gives_its_verdict() {
        let mut log = LogIndex::default();
        for log_id in [log_id(1, 0), log_id(2, 1), log_id(2, 2)] {
            let entry = Entry { log_id, payload: EntryPayload::Blank };
            log.push(Slot { entry, place: Place(0), blocks: 0, damaged: false, born: 0 });
        }
        for (row, log_gap, id, verdict) in [
            ("E1", false, log_id(2, 4), Verdict::LeaveOut),
            ("E2", true, log_id(3, 3), Verdict::LeaveOut),
            ("E2", true, log_id(3, 2), Verdict::LeaveOut),
            ("E3", false, log_id(3, 3), Verdict::Append),
            ("E3", true, log_id(2, 3), Verdict::Append),
            ("E4", true, log_id(2, 2), Verdict::ReplaceAfter(Some(log_id(2, 1)))),
            ("E4", true, log_id(3, 0), Verdict::ReplaceAfter(None)),
        ] {
            assert_eq!(judge(&log, log_gap, id), verdict, "row {row}, {id}");
        }
    }
}
