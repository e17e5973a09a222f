//! Append: step 5 of a write. Each entry becomes one record, queued for the stream's next disk
//! write, one slot in the index and, on a leader, one reference in the cache. Also writes the log's
//! control records.
//!
//! Before: `raft-store/src/log/mod.rs`. After: `raft-store/src/replica/core.rs`, which numbers the
//! record and passes it to `raft-store/src/stream/set.rs`.

use std::io;
use std::rc::Rc;

use ballast_block::buffer::BufferPool;
use ballast_block::checksum::block_crcs;
use ballast_block::geometry::BLOCK_SIZE;
use ballast_env::planted::PlantedBug;
use openraft::storage::IOFlushed;
use prost::Message;
use thiserror::Error;

use crate::entry::{self, Body, Command, WriteData};
use crate::log::index::Slot;
use crate::pool::turns::Work;
use crate::pool::{CheckpointError, PoolFailure};
use crate::replica::core::ReplicaInner;
use crate::replica::record::{LogPointV1, VoteV1};
use crate::replica::saved::without_payload;
use crate::stream::{AppendError, RecordKind, SpaceClass, StreamId, StreamPosition};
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
                    self.retain(&slot);
                    self.log_mut().push(slot);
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
        let (class, kind) = (space_class(entry), RecordKind::Entry);
        let appended = match (&entry.payload, &payload) {
            (EntryPayload::Normal(Command { body: Body::Write { crcs, .. }, .. }), _) => {
                self.append(class, kind, &header, payload.clone(), crcs)?
            }
            (_, Some(bytes)) => {
                let crcs: Vec<u32> = block_crcs(bytes).collect();
                self.append(class, kind, &header, payload.clone(), &crcs)?
            }
            (_, None) => self.append(class, kind, &header, None, &[])?,
        };
        let blocks = payload.as_ref().map_or(0, |bytes| bytes.len() / BLOCK_SIZE);
        if let Some(bytes) = payload.filter(|_| !self.follows_another()) {
            // The cache keeps the whole buffer, not only the bytes that are used.
            let charge = BufferPool::capacity_of(bytes.len());
            self.shared.cache.borrow_mut().put(self.shared.key_of(appended.place), bytes, charge);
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
        let vote = self.log().vote();
        vote.is_some_and(|vote| vote.leader_id.voted_for != self.descriptor.replica.0)
    }

    /// Queues the commit hint after the new entries, if it changed. On failure it goes with the
    /// next append.
    fn append_committed_hint(&self) {
        if !self.records.has_unsaved_hint() {
            return;
        }
        let body = LogPointV1::of(self.log().committed()).encode_to_vec();
        let kind = RecordKind::Committed;
        if self.append(SpaceClass::Normal, kind, &body, None, &[]).is_ok() {
            self.records.note_hint_saved();
        }
    }

    /// Records that the replica is no longer suspect. Running out of space is harmless here: the
    /// next checkpoint records it too.
    pub fn append_cleared(&self) {
        let point = LogPointV1::of(self.log().committed());
        let body = LogPointV1 { cleared: true, ..point }.encode_to_vec();
        let _ = self.append(SpaceClass::Control, RecordKind::Committed, &body, None, &[]);
    }

    /// The log up to `last` is durable, unless it was truncated since.
    pub fn note_durable(&self, last: LogId) {
        let log = self.log();
        let still_there = log.get(last.index).is_some_and(|slot| slot.entry.log_id == last);
        if still_there || log.purged() >= Some(last) {
            self.records.note_durable(Some(last));
            self.check();
        }
    }

    /// Persists both copies of the vote.
    pub async fn save_vote(&self, vote: &Vote) -> Result<(), PoolFailure> {
        self.alive()?;
        let before = self.log().vote().map(|before| before.leader_id.term);
        assert!(before <= Some(vote.leader_id.term), "the term goes back from {before:?}: {vote}");
        let body = VoteV1::from(vote).encode_to_vec();
        let kind = RecordKind::Vote;
        let appended = self.append_or_wait(SpaceClass::Control, kind, &body, None, &[]).await?;
        let op = self.records.last_op();
        self.log_mut().set_vote(*vote);
        let streams = &self.shared.streams;
        let record = streams.durable(StreamId::Hot, appended.at);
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

    /// Waits until the current log is durable. Returns whether the log has any entry, purged or
    /// not.
    pub async fn settle_log(&self) -> Result<bool, PoolFailure> {
        self.alive()?;
        let streams = &self.shared.streams;
        streams.durable(StreamId::Hot, streams.position(StreamId::Hot)).await?;
        let log = self.log();
        Ok(log.last().is_some() || log.purged().is_some())
    }

    /// Voids the entries after `last`.
    pub async fn truncate_after(&self, last: Option<LogId>) -> Result<(), PoolFailure> {
        self.alive()?;
        let body = LogPointV1::of(last).encode_to_vec();
        self.append_or_wait(SpaceClass::Control, RecordKind::Truncate, &body, None, &[]).await?;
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
        if self.checkpointed.applied() < applied.min(Some(upto)) {
            self.shared.checkpoint().await?;
        }
        let body = LogPointV1::of(Some(upto)).encode_to_vec();
        self.append_or_wait(SpaceClass::Control, RecordKind::Purge, &body, None, &[]).await?;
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

    /// Whether the log may be written.
    pub fn alive(&self) -> Result<(), PoolFailure> {
        self.shared.check()?;
        match self.is_dropped() {
            true => Err(PoolFailure::ReplicaDropped(self.descriptor.replica)),
            false => Ok(()),
        }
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
