//! What a checkpoint keeps of the replicas: the encoding of the checkpoint body's part that is not
//! the segment table (docs/internals/disk-format.md, "Checkpoint body"). Protobuf, with the
//! retained entries packed: they are many.

use std::ops::Range;

use ballast_block::Sequence;
use ballast_extent_map::{Loss, LostBlocks, Place};
use bytes::{Buf, BufMut, Bytes};
use prost::Message;
use thiserror::Error;

use crate::entry::{self, DecodeEntryError, WriteData};
use crate::log::index::Slot;
use crate::replica::excerpts::ExcerptV1;
use crate::replica::record::{DescriptorV1, LogIdV1, MembershipV1, SnapshotV1, VoteV1};
use crate::replica::shelved::ShelfV1;
use crate::replica::{HiddenV1, TermHistory};
use crate::types::{Entry, EntryPayload, LogId};

#[derive(Clone, PartialEq, Message)]
pub(crate) struct PoolV1 {
    #[prost(message, repeated, tag = "1")]
    pub replicas: Vec<ReplicaV1>,
    /// Ids of dropped replicas (hazard **resurrection**).
    #[prost(uint64, repeated, tag = "2")]
    pub dropped: Vec<u64>,
    /// Present while payload may count as live that nothing refers to.
    #[prost(message, optional, tag = "3")]
    pub leaks: Option<LeaksV1>,
    /// All ids below this one count as dropped, too.
    #[prost(uint64, tag = "4")]
    pub dropped_below: u64,
    /// The scrubber's progress and findings (`crates/node/src/repair/scrub.rs`).
    #[prost(bytes = "bytes", tag = "5")]
    pub scrub_state: Bytes,
    #[prost(message, optional, tag = "6")]
    pub erasure: Option<ErasureV1>,
}

/// An erasure that has begun (`raft-store/src/pool/erasure.rs`).
#[derive(Clone, PartialEq, Message)]
pub(crate) struct ErasureV1 {
    /// Bytes of the layer above.
    #[prost(bytes = "bytes", tag = "1")]
    pub purpose: Bytes,
    /// The segments that are not overwritten yet.
    #[prost(uint32, repeated, tag = "2")]
    pub unerased: Vec<u32>,
}

/// Asks for a pass of the collector. Release 0.1.0 lists segments in field 1.
#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct LeaksV1 {}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct ReplicaV1 {
    #[prost(message, optional, tag = "1")]
    pub descriptor: Option<DescriptorV1>,
    /// The last operation number that it used.
    #[prost(uint64, tag = "2")]
    pub op: u64,
    #[prost(message, optional, tag = "3")]
    pub vote: Option<VoteV1>,
    #[prost(message, optional, tag = "4")]
    pub purged: Option<LogIdV1>,
    #[prost(message, optional, tag = "5")]
    pub committed: Option<LogIdV1>,
    #[prost(message, optional, tag = "6")]
    pub applied: Option<LogIdV1>,
    #[prost(message, optional, tag = "7")]
    pub membership: Option<MembershipV1>,
    /// State of the layer above at `applied`.
    #[prost(bytes = "bytes", tag = "8")]
    pub state: Bytes,
    #[prost(uint64, tag = "9")]
    pub sequence: u64,
    #[prost(message, optional, tag = "10")]
    pub suspect: Option<SuspectV1>,
    /// Packed retained entries, see [`pack`].
    #[prost(bytes = "bytes", tag = "11")]
    pub entries: Bytes,
    /// Root of the extent map.
    #[prost(bytes = "bytes", tag = "12")]
    pub map: Bytes,
    #[prost(message, optional, tag = "13")]
    pub resync: Option<ResyncV1>,
    /// Resyncs begun so far.
    #[prost(uint64, tag = "14")]
    pub resyncs: u64,
    /// The extent map has lost the mapping of some blocks.
    #[prost(bool, tag = "15")]
    pub map_lost: bool,
    /// The highest sequence that a resync in place may have written into the map. It may be above
    /// that of `applied`. 0 = none.
    #[prost(uint64, tag = "16")]
    pub resynced_upto: u64,
    /// With `map_lost`: a range that covers the lost blocks. The end is 0 if written by a version
    /// that did not track it; its map may still show blocks that were trimmed since.
    #[prost(uint64, tag = "17")]
    pub lost_from: u64,
    #[prost(uint64, tag = "18")]
    pub lost_end: u64,
    /// Damaged payload from this retained entry on may never have been fully written.
    #[prost(message, optional, tag = "19")]
    pub doubtful: Option<LogIdV1>,
    /// Only read: release 0.1.0 notes here, and in field 20, which blocks may have leaked.
    #[prost(uint64, tag = "21")]
    pub leaked_end: u64,
    /// The snapshots that the map has complete.
    #[prost(message, repeated, tag = "22")]
    pub snapshots: Vec<SnapshotV1>,
    /// With `map_lost`: only snapshots before this sequence have lost the blocks. 0 = all have.
    #[prost(uint64, tag = "23")]
    pub lost_before: u64,
    /// A clone reads no base from this sequence on.
    #[prost(uint64, optional, tag = "24")]
    pub flattened: Option<u64>,
    /// The log may have had more entries, beyond a damaged last header.
    #[prost(message, optional, tag = "25")]
    pub tail_doubt: Option<SuspectV1>,
    #[prost(message, optional, tag = "26")]
    pub terms: Option<TermHistory>,
    /// The lost blocks exactly. If empty, the fields above tell.
    #[prost(message, repeated, tag = "60")]
    pub lost_runs: Vec<LostV1>,
    /// Some places of the map may belong to others.
    #[prost(bool, tag = "61")]
    pub map_is_stale: bool,
    /// What long trims have hidden of a clone's base.
    #[prost(message, repeated, tag = "62")]
    pub hidden: Vec<HiddenV1>,
    /// Deleted snapshots that the map keeps for clones on this pool.
    #[prost(message, repeated, tag = "63")]
    pub held_bases: Vec<SnapshotV1>,
    /// Abandoned pages that may be readable again.
    #[prost(message, repeated, tag = "64")]
    pub shelves: Vec<ShelfV1>,
    /// What held bases and a resync in place need of other states than `state`.
    #[prost(message, repeated, tag = "70")]
    pub excerpts: Vec<ExcerptV1>,
}

#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct LostV1 {
    #[prost(uint64, tag = "1")]
    pub start: u64,
    #[prost(uint64, tag = "2")]
    pub end: u64,
    #[prost(uint64, tag = "3")]
    pub upto: u64,
    #[prost(uint64, optional, tag = "4")]
    pub before: Option<u64>,
    #[prost(bool, tag = "5")]
    pub is_recent: bool,
    #[prost(bool, tag = "6")]
    pub has_true_ends: bool,
}

impl ReplicaV1 {
    /// The sequence of the newest version that its map may have.
    pub fn newest_in_map(&self) -> Sequence {
        Sequence(self.sequence.max(self.resynced_upto))
    }

    /// What its map had lost.
    pub fn lost(&self) -> LostBlocks {
        let mut lost = LostBlocks::default();
        for &LostV1 { start, end, upto, before, is_recent, has_true_ends } in &self.lost_runs {
            let (upto, before) = (Sequence(upto), before.map(Sequence));
            lost.add(start..end, Loss { upto, before, is_recent, has_true_ends });
        }
        if self.map_lost && lost.is_empty() {
            let blocks =
                if self.lost_end == 0 { 0..u64::MAX } else { self.lost_from..self.lost_end };
            let before = Some(Sequence(self.lost_before)).filter(|before| before.0 > 0);
            // The range may cover whole pages, so what the map shows is worth salvaging.
            let (upto, is_recent) = (self.newest_in_map(), before.is_none());
            lost.add(blocks, Loss { upto, before, is_recent, has_true_ends: false });
        }
        lost
    }

    /// Takes the map and its losses from an earlier checkpoint.
    pub fn repeat_map(&mut self, earlier: &Self) {
        (self.map, self.map_is_stale) = (earlier.map.clone(), earlier.map_is_stale);
        self.shelves.clone_from(&earlier.shelves);
        self.set_lost(&earlier.lost());
    }

    pub fn set_lost(&mut self, lost: &LostBlocks) {
        let Some(((first, _), (last, _))) = lost.runs().next().zip(lost.runs().next_back()) else {
            return;
        };
        (self.map_lost, self.lost_from, self.lost_end) = (true, first.start, last.end);
        let ends: Option<Vec<Sequence>> = lost.runs().map(|(_, loss)| loss.before).collect();
        self.lost_before = ends.into_iter().flatten().max().map_or(0, |end| end.0);
        let saved =
            |(Range { start, end }, Loss { upto, before, is_recent, has_true_ends })| LostV1 {
                start,
                end,
                upto: upto.0,
                before: before.map(|before| before.0),
                is_recent,
                has_true_ends,
            };
        self.lost_runs = lost.runs().map(saved).collect();
    }
}

#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct SuspectV1 {
    #[prost(bool, tag = "1")]
    pub vote_lost: bool,
    #[prost(uint64, tag = "2")]
    pub term: u64,
    /// An upper bound on where the log ended before the loss; `None` if unknown. Older versions
    /// ignore this field and make a suspect abstain from every vote.
    #[prost(message, optional, tag = "3")]
    pub end: Option<LogIdV1>,
}

/// A resync in progress, with the separate map that holds its changes.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct ResyncV1 {
    #[prost(uint64, tag = "1")]
    pub id: u64,
    #[prost(uint64, tag = "2")]
    pub since: u64,
    /// The install record is written; its changes still move into the replica's map.
    #[prost(bool, tag = "3")]
    pub installed: bool,
    #[prost(bytes = "bytes", tag = "4")]
    pub map: Bytes,
    #[prost(bool, tag = "5")]
    pub from_empty: bool,
    /// Changes below this block have moved into the replica's map; `u64::MAX` once all have.
    /// Absent in pools whose writer did not record it.
    #[prost(uint64, optional, tag = "7")]
    pub moved: Option<u64>,
    /// What the sender's long trims have hidden of the base.
    #[prost(message, repeated, tag = "8")]
    pub hidden: Vec<HiddenV1>,
}

/// A checkpoint body that can't be understood: the pool is refused.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub(crate) enum DecodeSavedError {
    #[error("checkpoint body has an unreadable log entry: {0}")]
    Entry(#[from] DecodeEntryError),
    #[error("packed log entries are cut short")]
    Short,
}

const FLAG_DAMAGED: u8 = 1;

/// Appends a retained entry to `out`: length of the header (2 bytes), header, place (8), flags (1).
pub(crate) fn pack(slot: &Slot, out: &mut Vec<u8>) {
    let at = out.len();
    out.put_u16_le(0);
    // The payload beside the header stays where it is: only its place is kept.
    let _beside = entry::encode(&slot.entry, out);
    let length = u16::try_from(out.len() - at - 2).expect("ENTRY_HEADER_BYTES_MAX fits");
    out[at..at + 2].copy_from_slice(&length.to_le_bytes());
    out.put_u64_le(slot.place.0);
    out.put_u8(if slot.damaged { FLAG_DAMAGED } else { 0 });
}

/// A packed entry that is not decoded yet, because decoding may need its payload.
pub(crate) struct Packed {
    pub header: Bytes,
    pub place: Place,
    pub blocks: u32,
    pub damaged: bool,
}

impl Packed {
    pub fn id(&self) -> Result<LogId, DecodeEntryError> {
        entry::id_of(&self.header)
    }

    /// Whether the entry can't be decoded without its payload: long control entries.
    pub fn needs_payload(&self) -> bool {
        self.blocks > 0 && !entry::is_write(&self.header)
    }

    /// Decodes the entry into a slot. `payload` must be given if `needs_payload` is true.
    pub fn into_slot(self, payload: Option<Bytes>) -> Result<Slot, DecodeEntryError> {
        let data = match payload {
            Some(bytes) => Some(WriteData::Memory(bytes)),
            None => (self.blocks > 0).then_some(WriteData::Stored),
        };
        let entry = entry::decode(&self.header, data)?;
        let Self { place, blocks, damaged, .. } = self;
        Ok(Slot { entry, place, blocks, damaged, born: 0 })
    }
}

pub(crate) fn unpack(mut packed: Bytes) -> Result<Vec<Packed>, DecodeSavedError> {
    let mut slots = Vec::new();
    while packed.has_remaining() {
        let length = usize::from(packed.try_get_u16_le().map_err(|_| DecodeSavedError::Short)?);
        if packed.remaining() < length + 9 {
            return Err(DecodeSavedError::Short);
        }
        let header = packed.split_to(length);
        let place = Place(packed.get_u64_le());
        let damaged = packed.get_u8() & FLAG_DAMAGED != 0;
        let blocks = entry::outline(&header)?.payload_blocks;
        slots.push(Packed { header, place, blocks, damaged });
    }
    Ok(slots)
}

/// The entry as the index keeps it: without the payload of a write.
pub(crate) fn without_payload(mut entry: Entry) -> Entry {
    if let EntryPayload::Normal(command) = &mut entry.payload
        && let entry::Body::Write { data, .. } = &mut command.body
    {
        *data = WriteData::Stored;
    }
    entry
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::entry::{Command, INLINE_BYTES_MAX, Origin};
    use crate::types::log_id;
    use ballast_block::AlignedBuf;
    use ballast_block::geometry::BLOCK_SIZE;

    #[test]
    fn entries_survive_packing() {
        let write = Command::write(Origin::default(), 7, AlignedBuf::zeroed(BLOCK_SIZE).freeze());
        let long = Command::control(vec![3; INLINE_BYTES_MAX + 1].into());
        let payloads = [
            (EntryPayload::Blank, 0),
            (EntryPayload::Normal(write), 1),
            (EntryPayload::Normal(long), 1),
        ];
        let mut out = Vec::new();
        let mut slots = Vec::new();
        for (index, (payload, blocks)) in payloads.into_iter().enumerate() {
            let entry = Entry { log_id: log_id(2, index as u64), payload };
            let slot = Slot {
                entry: without_payload(entry),
                place: Place(9),
                blocks,
                damaged: index == 1,
                born: 0,
            };
            pack(&slot, &mut out);
            slots.push(slot);
        }
        let unpacked = unpack(out.clone().into()).unwrap();
        assert_eq!(unpacked.len(), 3);
        for (packed, slot) in unpacked.into_iter().zip(slots) {
            let mut padded = AlignedBuf::zeroed(BLOCK_SIZE);
            padded[..INLINE_BYTES_MAX + 1].fill(3);
            let payload = packed.needs_payload().then(|| padded.freeze());
            let back = packed.into_slot(payload).unwrap();
            assert_eq!(back.entry, slot.entry);
            assert_eq!((back.place, back.blocks), (slot.place, slot.blocks));
            assert_eq!(back.damaged, slot.damaged);
        }
        assert!(unpack(Bytes::from(out).slice(..20)).is_err());
    }
}
