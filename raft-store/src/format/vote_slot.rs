//! A vote slot: the second copy of a replica's vote (hazard **amnesia**). It is rewritten in place;
//! all its fields lie in the block's first 512 bytes, which no disk tears.

use ballast_block::geometry::BLOCK_SIZE_U64;
use ballast_block::limits::POOL_REPLICAS_MAX;
use ballast_block::{BLOCK_SIZE, ReplicaId};
use bytes::{Buf, BufMut, Bytes};

use super::fields::{check_block, seal_block};
use super::geometry::VOTE_SLOTS_OFFSET;
use crate::limits::VOTE_SLOT_BODY_BYTES_MAX;

const MAGIC: u32 = u32::from_le_bytes(*b"BVOT");
const CRC_AT: usize = 4;
const BODY_AT: usize = 48;
const VERSION: u16 = 1;
const SECTOR: usize = 512;
const _: () = assert!(BODY_AT + VOTE_SLOT_BODY_BYTES_MAX <= SECTOR);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SlotNumber(pub u16);

impl SlotNumber {
    /// Its first byte in the pool.
    ///
    /// # Panics
    /// When the table has no such slot: a bug of the caller.
    pub fn offset(self) -> u64 {
        assert!(usize::from(self.0) < POOL_REPLICAS_MAX);
        VOTE_SLOTS_OFFSET + u64::from(self.0) * BLOCK_SIZE_U64
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VoteSlot {
    /// First bytes of the pool's id.
    pub pool_tag: u64,
    /// Its own number.
    pub slot: SlotNumber,
    pub replica: ReplicaId,
    /// The replica's operation number of the vote record.
    pub op: u64,
    /// The vote, in the encoding of the log.
    pub body: Bytes,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SlotState {
    /// Never written by this pool.
    Empty,
    Vote(VoteSlot),
    /// Something that was a vote and is damaged, or can't be read.
    Damaged,
}

impl VoteSlot {
    pub fn encode(&self, block: &mut [u8]) {
        assert!(block.len() == BLOCK_SIZE && self.body.len() <= VOTE_SLOT_BODY_BYTES_MAX);
        block.fill(0);
        let mut out = &mut *block;
        out.put_u32_le(MAGIC);
        out.put_u32_le(0);
        out.put_u16_le(VERSION);
        out.put_u16_le(self.body.len() as u16);
        out.put_u16_le(self.slot.0);
        out.put_u16_le(0);
        out.put_u64_le(self.pool_tag);
        out.put_u64_le(self.replica.0);
        out.put_u64_le(self.op);
        (&mut block[BODY_AT..]).put_slice(&self.body);
        seal_block(block, CRC_AT);
    }

    /// `None` unless the block is an intact vote slot.
    pub fn decode(block: &[u8]) -> Option<Self> {
        check_block(block, MAGIC, CRC_AT).ok()?;
        let mut fields = &block[8..];
        let (version, length) = (fields.get_u16_le(), usize::from(fields.get_u16_le()));
        if version != VERSION || length > VOTE_SLOT_BODY_BYTES_MAX {
            return None;
        }
        let slot = SlotNumber(fields.get_u16_le());
        fields.advance(2);
        let pool_tag = fields.get_u64_le();
        let replica = ReplicaId(fields.get_u64_le());
        let op = fields.get_u64_le();
        let body = Bytes::copy_from_slice(&block[BODY_AT..BODY_AT + length]);
        Some(Self { pool_tag, slot, replica, op, body })
    }
}
