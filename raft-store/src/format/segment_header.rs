//! The first block of a segment: its pool and use, and its link to the previous segment.

use ballast_block::{BLOCK_SIZE, PoolId, ReplicaId};
use bytes::{Buf, BufMut};

use super::fields::{
    check_block, get_last_ops, get_next_segment, get_uuid, put_last_ops, put_next_segment,
    seal_block,
};
use super::{SegmentNumber, pool_tag};
use crate::format::record::StreamId;
use crate::limits::BATCH_REPLICAS_MAX;

const MAGIC: u32 = u32::from_le_bytes(*b"BSEG");
const CRC_AT: usize = 92;
const LIST_AT: usize = 96;
const VERSION: u16 = 1;
const CHECKPOINT_NUMBER: u8 = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SegmentUse {
    Stream(StreamId),
    /// A part of the body of a checkpoint.
    Checkpoint,
}

impl SegmentUse {
    /// Its number on disk.
    pub fn number(self) -> u8 {
        match self {
            SegmentUse::Stream(stream) => stream as u8,
            SegmentUse::Checkpoint => CHECKPOINT_NUMBER,
        }
    }

    pub fn from_number(number: u8) -> Option<Self> {
        if number == CHECKPOINT_NUMBER {
            return Some(SegmentUse::Checkpoint);
        }
        StreamId::from_number(number).map(SegmentUse::Stream)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SegmentHeader {
    pub pool: PoolId,
    pub used_for: SegmentUse,
    pub segment: SegmentNumber,
    /// The segment reserved to follow it, if any.
    pub next: Option<SegmentNumber>,
    /// Differs at each use of any segment: boot counter and a count within the boot.
    pub generation: u64,
    /// Number of the segment within the stream, or within the checkpoint body.
    pub segment_sequence: u64,
    /// Number of the segment's first batch, or of the checkpoint that it holds. All earlier batches
    /// were durable or abandoned when this block was written.
    pub first_sequence: u64,
    pub segment_blocks: u32,
    /// Last operation of each replica in the batch before the first one.
    pub previous: Vec<(ReplicaId, u64)>,
}

impl SegmentHeader {
    pub fn encode(&self, block: &mut [u8]) {
        assert!(block.len() == BLOCK_SIZE && self.previous.len() <= BATCH_REPLICAS_MAX);
        block.fill(0);
        let mut out = &mut *block;
        out.put_u32_le(MAGIC);
        out.put_u16_le(VERSION);
        out.put_u8(self.used_for.number());
        out.put_u8(0);
        out.put_u64_le(pool_tag(self.pool));
        out.put_slice(self.pool.as_bytes());
        out.put_u32_le(self.segment.0);
        put_next_segment(&mut out, self.next);
        out.put_u64_le(self.generation);
        out.put_u64_le(self.segment_sequence);
        out.put_u64_le(self.first_sequence);
        out.put_u32_le(self.segment_blocks);
        out.put_u32_le(self.previous.len() as u32);
        put_last_ops(&mut block[LIST_AT..], &self.previous);
        seal_block(block, CRC_AT);
    }

    /// `None` unless the block is an intact segment header that this version reads.
    pub fn decode(block: &[u8]) -> Option<Self> {
        check_block(block, MAGIC, CRC_AT).ok()?;
        let mut fields = &block[4..];
        if fields.get_u16_le() != VERSION {
            return None;
        }
        let used_for = SegmentUse::from_number(fields.get_u8())?;
        fields.advance(1 + 8);
        Some(Self {
            used_for,
            pool: PoolId::from_bytes(get_uuid(&mut fields)),
            segment: SegmentNumber(fields.get_u32_le()),
            next: get_next_segment(&mut fields),
            generation: fields.get_u64_le(),
            segment_sequence: fields.get_u64_le(),
            first_sequence: fields.get_u64_le(),
            segment_blocks: fields.get_u32_le(),
            previous: match fields.get_u32_le() as usize {
                count @ ..=BATCH_REPLICAS_MAX => get_last_ops(&block[LIST_AT..], count),
                _ => return None,
            },
        })
    }
}
