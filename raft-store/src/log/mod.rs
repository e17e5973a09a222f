//! The Raft log of a replica: openraft's log storage. Step 5 (append) of a write.
//!
//! Before, through openraft: `crates/volume/src/raft/proposal.rs` on the leader,
//! `crates/node/src/groups/raft_server.rs` on a follower. After: `raft-store/src/log/append.rs`.
//! openraft reads entries back for `crates/node/src/peers/raft_net.rs`, which sends them, and for
//! `crates/volume/src/raft/machine.rs`, which applies them.
//!
//! Owns the index of retained entries, vote, truncation, purge. `append` queues and returns;
//! `IOFlushed` comes from the stream's durable watermark. Never waits for a disk on the append path
//! and never returns "no space": space is reserved before the proposal (hazard **full-follower**).

pub(crate) mod append;
pub(crate) mod cache;
pub(crate) mod index;

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds, RangeInclusive};

use ballast_block::{BLOCK_SIZE, Payload};
use ballast_env::knobs::Knob;
use futures_util::future::join_all;
use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};

use crate::entry::{Body, Command, WriteData};
use crate::limits::APPEND_BYTES_MAX;
use crate::log::index::Slot;
use crate::replica::Replica;
use crate::replica::core::ReplicaInner;
use crate::types::{Entry, EntryPayload, LogId, TypeConfig, Vote};

/// openraft's log storage and log reader of a replica. A cheap handle: clones share everything.
///
/// `entries_stream` and `try_get_log_entries` return writes as `WriteData::Stored` and touch no
/// payload. `limited_get_log_entries`, used for replication, loads up to
/// [`APPEND_BYTES_MAX`] of payload (at least one entry) from memory or disk.
/// If the next entry is damaged it returns no entries, never an error (hazard
/// **damaged-log-entry**).
#[derive(Clone)]
pub struct Log {
    pub(crate) replica: Replica,
}

fn bounds(range: &impl RangeBounds<u64>) -> (u64, u64) {
    let start = match range.start_bound() {
        Bound::Included(&start) => start,
        Bound::Excluded(&start) => start.saturating_add(1),
        Bound::Unbounded => 0,
    };
    let end = match range.end_bound() {
        Bound::Included(&end) => end.saturating_add(1),
        Bound::Excluded(&end) => end,
        Bound::Unbounded => u64::MAX,
    };
    (start, end)
}

impl RaftLogReader<TypeConfig> for Log {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug>(
        &mut self,
        range: RB,
    ) -> io::Result<Vec<Entry>> {
        let (start, end) = bounds(&range);
        let inner = &self.replica.inner;
        inner.alive().map_err(io::Error::other)?;
        Ok(inner.log().range(start, end).map(|slot| slot.entry.clone()).collect())
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(self.replica.inner.log().vote)
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        self.replica.inner.entries_with_payload(start, end).await
    }

    async fn get_key_log_ids(&mut self, range: RangeInclusive<LogId>) -> io::Result<Vec<LogId>> {
        Ok(self.replica.inner.log().key_log_ids(range))
    }
}

impl RaftLogStorage<TypeConfig> for Log {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        let log = self.replica.inner.log();
        Ok(LogState { last_purged_log_id: log.purged(), last_log_id: log.last() })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        self.replica.inner.save_vote(vote).await.map_err(io::Error::other)
    }

    /// A hint that travels with the next append: a write of its own would double the disk writes of
    /// a lone client.
    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        let inner = &self.replica.inner;
        inner.log_mut().committed = committed;
        inner.records.note_hint_changed();
        Ok(())
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        Ok(self.replica.inner.log().committed)
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry>,
    {
        self.replica.inner.clone().append_entries(entries, callback).await.map_err(io::Error::other)
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        self.replica.inner.truncate_after(last).await.map_err(io::Error::other)
    }

    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        self.replica.inner.purge(upto).await.map_err(io::Error::other)
    }
}

impl ReplicaInner {
    /// The first entries in `start..end`, with payload, as many as fit one message to a peer. Stops
    /// at an unreadable payload: the caller retries, and the layer above finds the reason in
    /// `damaged_entries`.
    async fn entries_with_payload(&self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        self.alive().map_err(io::Error::other)?;
        let mut slots: Vec<Slot> = Vec::new();
        let most = self.shared.streams.env().knob(Knob::AppendBytes, APPEND_BYTES_MAX);
        let mut bytes = 0;
        for slot in self.log().range(start, end) {
            bytes += slot.blocks as usize * BLOCK_SIZE;
            if slot.damaged || (bytes > most && !slots.is_empty()) {
                break;
            }
            slots.push(slot.clone());
        }
        let payloads = join_all(slots.iter().map(|slot| self.payload_of(slot))).await;
        self.alive().map_err(io::Error::other)?;
        let mut entries = Vec::with_capacity(slots.len());
        for (slot, payload) in slots.into_iter().zip(payloads) {
            let mut entry = slot.entry;
            if let EntryPayload::Normal(Command { body: Body::Write { data, .. }, .. }) =
                &mut entry.payload
            {
                let Some(payload) = payload else { break };
                *data = WriteData::Memory(payload);
            }
            entries.push(entry);
        }
        Ok(entries)
    }

    /// The payload of a write, from memory or disk. If damaged, marks the entry and returns `None`.
    async fn payload_of(&self, slot: &Slot) -> Option<Payload> {
        let (_, crcs) = slot.write()?;
        if let Some(payload) = self.shared.payload_in_memory(slot.place, slot.blocks) {
            return Some(payload);
        }
        match self.read_payload(slot.place, crcs).await {
            Ok((payload, bad)) if bad.is_empty() => Some(payload),
            Ok((_, bad)) => {
                self.shared.counters.borrow_mut().damaged_blocks += bad.len() as u64;
                let id = slot.entry.log_id;
                tracing::error!(replica = %self.descriptor.replica, %id, "log entry is damaged");
                let mut log = self.log_mut();
                if let Some(now) = log.find_mut(id) {
                    now.damaged = now.place == slot.place;
                }
                None
            }
            Err(_) => None,
        }
    }
}
