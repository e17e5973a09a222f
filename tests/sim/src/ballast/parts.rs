//! Locates the structures in a pool file so that faults can target them. Decodes the disk as
//! `docs/internals/disk-format.md` describes, without consulting the running node.

use std::collections::BTreeSet;
use std::path::Path;

use ballast_block::ReplicaId;
use ballast_block::geometry::BLOCK_SIZE_U64;
use ballast_raft_store::format::batch::{Batch, BatchRecord, may_be_header};
use ballast_raft_store::format::geometry::{SEGMENTS_OFFSET, VOTE_SLOTS_OFFSET};
use ballast_raft_store::stream::{RecordKind, StreamId};
use bytes::Bytes;

use crate::env::disk::DiskState;

/// Offsets of each kind of block in a pool file, oldest first.
#[derive(Clone, Debug, Default)]
pub struct Parts {
    /// Log batch headers that a later write proves durable.
    pub heads: Vec<u64>,
    /// Vote slots, which hold the second copy of each vote.
    pub votes: Vec<u64>,
    /// Pages of maps.
    pub pages: Vec<u64>,
    /// Entry payloads: mostly host data.
    pub payload: Vec<u64>,
}

/// Finds the parts of a pool.
pub fn parts_of(disk: &DiskState, pool: &Path) -> Parts {
    let mut parts = Parts::default();
    let mut batches: Vec<(u64, Batch)> = Vec::new();
    disk.each_stored(pool, |offset, block| {
        if (VOTE_SLOTS_OFFSET..SEGMENTS_OFFSET).contains(&offset) {
            parts.votes.push(offset);
        } else if may_be_header(block)
            && let Ok(batch) = Batch::decode(&Bytes::copy_from_slice(block))
        {
            batches.push((offset, batch));
        }
    });
    batches.sort_by_key(|(offset, batch)| (batch.fields.sequence, *offset));
    for (offset, batch) in &batches {
        let blocks = |first: u32, count: u32| {
            let blocks = u64::from(first) + 1..=u64::from(first + count);
            blocks.map(move |nth| offset + nth * BLOCK_SIZE_U64)
        };
        match batch.fields.stream {
            StreamId::Hot => {
                let writes = batch.records.iter().filter(|record| is_write(record));
                let payload = writes.map(|write| blocks(write.payload_first, write.payload_blocks));
                parts.payload.extend(payload.flatten());
            }
            StreamId::Cold => parts.payload.extend(blocks(0, batch.fields.payload_blocks)),
            StreamId::Meta => parts.pages.extend(blocks(0, batch.fields.payload_blocks)),
        }
    }
    batches.retain(|(_, batch)| batch.fields.stream == StreamId::Hot);
    parts.heads = heads_of(&batches);
    parts
}

/// Batch headers whose loss leaves every replica knowing that it exists and where its log ended. A
/// replica that does not know its log's end cannot vote, so only one node of three may lose that.
fn heads_of(log: &[(u64, Batch)]) -> Vec<u64> {
    // A disk write proves the batches before it durable. An unproven batch may pass for torn.
    let proven = log.iter().map(|(_, batch)| batch.fields.write_first).max().unwrap_or(0);
    let mut ends_later: BTreeSet<ReplicaId> = BTreeSet::new();
    let mut heads = Vec::new();
    for (nth, (offset, batch)) in log.iter().enumerate().rev() {
        let number = batch.fields.sequence;
        // The next header, if intact, names the replicas whose records were lost.
        let is_whole = |at: usize, number: u64| {
            log.get(at).is_some_and(|(_, batch)| batch.fields.sequence == number)
        };
        let alone = nth > 0 && is_whole(nth - 1, number - 1) && is_whole(nth + 1, number + 1);
        let may_go = |record: &BatchRecord| {
            let makes = matches!(record.kind, RecordKind::CreateReplica | RecordKind::DropReplica);
            !makes && ends_later.contains(&record.replica)
        };
        if alone && number < proven && batch.records.iter().all(may_go) {
            heads.push(*offset);
        }
        let entries = batch.records.iter().filter(|record| record.kind == RecordKind::Entry);
        ends_later.extend(entries.map(|entry| entry.replica));
    }
    heads.reverse();
    heads
}

/// Whether the record is an entry that carries host data. Other entries are meaningless without
/// their payload.
fn is_write(record: &BatchRecord) -> bool {
    // docs/internals/disk-format.md, "Entry": its first byte is its kind.
    record.kind == RecordKind::Entry && record.body.first() == Some(&2)
}
