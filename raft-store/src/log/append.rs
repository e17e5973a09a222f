//! Append: step 5 of a write. Each entry becomes one record, queued for the stream's next disk
//! write, one slot in the index and, on a leader, one reference in the cache. Also writes the log's
//! control records.
//!
//! Before: `raft-store/src/log/mod.rs`. After: `raft-store/src/replica/core.rs`, which numbers the
//! record and passes it to `raft-store/src/stream/set.rs`.

use std::io;
use std::rc::Rc;

use ballast_block::geometry::BLOCK_SIZE;
use ballast_env::planted::PlantedBug;
use openraft::storage::IOFlushed;
use prost::Message;
use thiserror::Error;

use crate::entry::{self, Body, WriteData};
use crate::log::index::Slot;
use crate::pool::turns::Work;
use crate::pool::{CheckpointError, PoolFailure};
use crate::replica::core::ReplicaInner;
use crate::replica::record::{LogPointV1, VoteV1};
use crate::replica::saved::without_payload;
use crate::stream::{AppendError, Appended, RecordKind, SpaceClass, StreamId, StreamPosition};
use crate::types::{Entry, EntryPayload, LogId, TypeConfig, Vote};

impl ReplicaInner {
    /// Queues `entries`; they are readable when this returns, and durable when `flushed` is called.
    pub async fn append_entries(
        self: Rc<Self>,
        entries: impl IntoIterator<Item = Entry>,
        flushed: IOFlushed<TypeConfig>,
    ) -> Result<(), PoolFailure> {
        self.alive()?;
        let mut end: Option<(LogId, StreamPosition)> = None;
        let mut work = Work::default();
        for entry in entries {
            let id = entry.log_id;
            work = work.and(Work::of_entry(&entry));
            end = Some((id, self.append_entry(entry).await?));
        }
        let Some((last, at)) = end else {
            flushed.io_completed(Ok(()));
            return Ok(());
        };
        self.check();
        self.append_committed_hint();
        self.shared.note_append();
        let streams = self.shared.streams.clone();
        if streams.env().is_planted(PlantedBug::EarlyAck) {
            self.note_durable(last);
            flushed.io_completed(Ok(()));
            return Ok(());
        }
        let flush = self.turns.appended(work);
        let durable = Box::new(move |outcome: Result<(), _>| match outcome {
            Ok(()) => {
                drop(flush);
                self.note_durable(last);
                flushed.io_completed(Ok(()));
            }
            Err(failed) => {
                let failure = PoolFailure::from(failed);
                flushed.io_completed(Err(io::Error::other(failure)));
            }
        });
        streams.on_durable(StreamId::Hot, at, durable);
        Ok(())
    }

    /// Queues one entry. Waits only when the pool has no space at all.
    async fn append_entry(&self, entry: Entry) -> Result<StreamPosition, PoolFailure> {
        loop {
            match self.try_append_entry(&entry) {
                Ok((slot, at)) => {
                    self.push_entry(slot);
                    return Ok(at);
                }
                Err(AppendError::PoolFailed(failed)) => return Err(failed.into()),
                Err(AppendError::OutOfSpace { .. }) => self.wait_to_append().await,
            }
            self.alive()?;
        }
    }

    fn try_append_entry(&self, entry: &Entry) -> Result<(Slot, StreamPosition), AppendError> {
        let mut header = self.shared.scratch.borrow_mut();
        header.clear();
        let payload = match entry::encode(entry, &mut header) {
            None => None,
            Some(WriteData::Memory(bytes)) => Some(bytes),
            Some(WriteData::Stored) => {
                panic!(
                    "{}: append of {} without its payload",
                    self.descriptor.replica, entry.log_id
                )
            }
        };
        // The stream computes the checksums of any other payload than a write's.
        let crcs = entry::write_of(entry).map_or(&[][..], |(_, crcs)| &crcs[..]);
        let appended =
            self.append(space_class(entry), RecordKind::Entry, &header, payload.clone(), crcs)?;
        let blocks = payload.as_ref().map_or(0, |bytes| bytes.len() / BLOCK_SIZE);
        if let Some(bytes) = payload.filter(|_| !self.follows_another()) {
            self.shared.cache_payload(appended.place, bytes);
        }
        let slot = Slot {
            entry: without_payload(entry.clone()),
            place: appended.place,
            blocks: u32::try_from(blocks).expect("TRANSFER_BLOCKS_MAX fits"),
            damaged: false,
            born: self.shared.log_age(),
        };
        Ok((slot, appended.at))
    }

    /// Whether the last vote went to another replica. A follower sends its entries to nobody, so it
    /// caches none, and the next frame lands in a buffer that the processor still has at hand.
    fn follows_another(&self) -> bool {
        let vote = self.log().vote;
        vote.is_some_and(|vote| vote.leader_id.voted_for != self.descriptor.replica.0)
    }

    /// Queues the commit hint after the new entries, if it changed. On failure it goes with the
    /// next append.
    fn append_committed_hint(&self) {
        if !self.records.has_unsaved_hint() {
            return;
        }
        let body = LogPointV1::of(self.log().committed).encode_to_vec();
        let kind = RecordKind::Committed;
        if self.append(SpaceClass::Normal, kind, &body, None, &[]).is_ok() {
            self.records.note_hint_saved();
        }
    }

    /// Queues a commit hint that also carries the other fields of `marks`.
    pub fn append_hint(&self, marks: LogPointV1) -> Result<Appended, AppendError> {
        let body = LogPointV1 { id: self.log().committed.map(Into::into), ..marks }.encode_to_vec();
        self.append(SpaceClass::Control, RecordKind::Committed, &body, None, &[])
    }

    /// The log up to `last` is durable, unless it was truncated since.
    pub fn note_durable(&self, last: LogId) {
        let log = self.log();
        if log.find(last).is_some() || log.purged() >= Some(last) {
            self.records.note_durable(Some(last));
            self.check();
        }
    }

    /// Persists both copies of the vote.
    pub async fn save_vote(&self, vote: &Vote) -> Result<(), PoolFailure> {
        self.alive()?;
        let before = self.log().vote.map(|before| before.leader_id.term);
        assert!(before <= Some(vote.leader_id.term), "the term goes back from {before:?}: {vote}");
        let body = VoteV1::from(vote).encode_to_vec();
        let at = self.append_control(RecordKind::Vote, &body).await?;
        let op = self.records.last_op();
        self.log_mut().vote = Some(*vote);
        let streams = &self.shared.streams;
        let record = streams.durable(StreamId::Hot, at);
        let slot =
            streams.write_vote_slot(self.vote_slot, self.descriptor.replica, op, body.into());
        if self.records.durable().is_none() {
            // A vote alone makes the group look formed, so it must not survive a crash that loses
            // the group's first entry. That entry precedes the vote record in the stream.
            record.await?;
            return slot.await.map_err(PoolFailure::from);
        }
        let (record, slot) = futures_util::future::join(record, slot).await;
        record.and(slot).map_err(PoolFailure::from)
    }

    /// Voids the entries after `last`.
    pub async fn truncate_after(&self, last: Option<LogId>) -> Result<(), PoolFailure> {
        self.alive()?;
        let body = LogPointV1::of(last).encode_to_vec();
        self.append_control(RecordKind::Truncate, &body).await?;
        self.truncate_index(last);
        self.check();
        Ok(())
    }

    /// The in-memory part of a truncation.
    pub fn truncate_index(&self, last: Option<LogId>) {
        let removed = self.log_mut().truncate_after(last);
        self.records.note_truncated(last);
        self.release(&removed, true);
    }

    /// Purges the entries up to `upto`. Does not wait for the disk: a lost purge is simply
    /// repeated.
    ///
    /// Makes a checkpoint first if some of them are applied but in no durable checkpoint, because a
    /// crash would lose them.
    pub async fn purge(&self, upto: LogId) -> Result<(), PurgeError> {
        self.alive()?;
        let applied = self.applied.id();
        if self.checkpointed().applied < applied.min(Some(upto)) {
            self.shared.checkpoint().await?;
        }
        let body = LogPointV1::of(Some(upto)).encode_to_vec();
        self.append_control(RecordKind::Purge, &body).await?;
        self.purge_index(upto);
        self.check();
        Ok(())
    }

    /// The in-memory part of a purge. Also frees the payload of entries that were never applied
    /// because an installed state covers them.
    pub fn purge_index(&self, upto: LogId) {
        let removed = self.log_mut().purge(upto);
        self.applied.terms().shorten(upto);
        let applied = self.applied.id();
        let applied_ones = removed.partition_point(|slot| Some(slot.entry.log_id) <= applied);
        self.release(&removed[..applied_ones], false);
        self.release(&removed[applied_ones..], true);
    }

    /// Empties the index. Purges the applied entries instead of voiding them: their payload belongs
    /// to the map.
    pub fn clear_index(&self) {
        if let Some(applied) = self.applied.id() {
            self.purge_index(applied);
        }
        let purged = self.log().purged();
        self.truncate_index(purged);
    }

    /// Whether the log may be written.
    pub fn alive(&self) -> Result<(), PoolFailure> {
        self.shared.check()?;
        (!self.is_dropped()).ok_or(PoolFailure::ReplicaDropped(self.descriptor.replica))
    }
}

#[derive(Debug, Error)]
pub(crate) enum PurgeError {
    #[error(transparent)]
    Pool(#[from] PoolFailure),
    #[error("purge waits for a checkpoint, which failed: {0}")]
    Checkpoint(#[from] CheckpointError),
}

/// The reserve that an entry may use. Entries that free space must succeed on a full pool.
fn space_class(entry: &Entry) -> SpaceClass {
    match &entry.payload {
        EntryPayload::Blank | EntryPayload::Membership(_) => SpaceClass::Control,
        EntryPayload::Normal(command) => match &command.body {
            Body::Write { .. } => SpaceClass::Normal,
            Body::Trim { .. } | Body::Control(_) => SpaceClass::Trim,
        },
    }
}
