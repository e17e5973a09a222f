//! Reads log entries: from the index alone, or with their payload for replication.
//!
//! Before: `raft-store/src/log/mod.rs`. After, through openraft:
//! `crates/node/src/peers/raft_net.rs`, which sends the entries, or
//! `crates/volume/src/raft/machine.rs`, which applies them.

use std::io;

use ballast_block::Payload;
use ballast_block::geometry::BLOCK_SIZE;
use ballast_env::knobs::Knob;
use futures_util::future::join_all;

use crate::entry::{Body, Command, WriteData};
use crate::limits::APPEND_BYTES_MAX;
use crate::log::index::Slot;
use crate::pool::shared::count;
use crate::replica::core::ReplicaInner;
use crate::types::{Entry, EntryPayload};

impl ReplicaInner {
    /// The retained entries in `start..end`, without payload.
    pub fn entries(&self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        self.alive().map_err(io::Error::other)?;
        Ok(self.log().range(start, end).map(|slot| slot.entry.clone()).collect())
    }

    /// The first entries in `start..end`, with payload, as many as fit one message to a peer. Stops
    /// at an unreadable payload: the caller retries, and the layer above finds the reason in
    /// `damaged_entries`.
    pub async fn entries_with_payload(&self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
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
        match self.read_payload(slot.place, &crcs).await {
            Ok((payload, bad)) if bad.is_empty() => Some(payload),
            Ok((_, bad)) => {
                count(&self.shared.counters.damaged_blocks, bad.len() as u64);
                let id = slot.entry.log_id;
                tracing::error!(replica = %self.descriptor.replica, %id, "log entry is damaged");
                let mut log = self.log_mut();
                if let Some(now) = log.get_mut(id.index).filter(|now| now.entry.log_id == id) {
                    now.damaged = now.place == slot.place;
                }
                None
            }
            Err(_) => None,
        }
    }
}
