//! The fields and checksums that several kinds of blocks have in common.

use ballast_block::{BLOCK_SIZE, ReplicaId};
use bytes::{Buf, BufMut};

use super::SegmentNumber;

/// Number of a segment that stands for "none" on disk.
const NO_SEGMENT: u32 = u32::MAX;

/// The bytes of one replica in a list of last operations.
pub(crate) const LISTED_BYTES: usize = 16;

pub(crate) fn put_next_segment(out: &mut &mut [u8], next: Option<SegmentNumber>) {
    out.put_u32_le(next.map_or(NO_SEGMENT, |next| next.0));
}

pub(crate) fn get_next_segment(fields: &mut &[u8]) -> Option<SegmentNumber> {
    Some(SegmentNumber(fields.get_u32_le())).filter(|next| next.0 != NO_SEGMENT)
}

pub(crate) fn put_last_ops(mut out: &mut [u8], last_ops: &[(ReplicaId, u64)]) {
    for (replica, op) in last_ops {
        out.put_u64_le(replica.0);
        out.put_u64_le(*op);
    }
}

pub(crate) fn get_last_ops(mut list: &[u8], count: usize) -> Vec<(ReplicaId, u64)> {
    (0..count).map(|_| (ReplicaId(list.get_u64_le()), list.get_u64_le())).collect()
}

pub(crate) fn get_uuid(fields: &mut &[u8]) -> [u8; 16] {
    fields.get_u128().to_be_bytes()
}

/// The checksum of a block whose own checksum field, 4 bytes at `field`, counts as zero.
fn block_crc(block: &[u8], field: usize) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&block[..field]);
    hasher.update(&[0; 4]);
    hasher.update(&block[field + 4..]);
    hasher.finalize()
}

/// Fills in the checksum field at `field`.
pub(crate) fn seal_block(block: &mut [u8], field: usize) -> u32 {
    let crc = block_crc(block, field);
    (&mut block[field..]).put_u32_le(crc);
    crc
}

/// Whether `block` is one whole block that starts with `magic` and whose checksum holds. If so,
/// reading a field at a fixed offset can't fail.
pub(crate) fn check_block(block: &[u8], magic: u32, field: usize) -> Result<u32, BlockProblem> {
    if block.len() != BLOCK_SIZE || block[..4] != magic.to_le_bytes() {
        return Err(BlockProblem::Magic);
    }
    let stored = (&block[field..]).get_u32_le();
    if block_crc(block, field) == stored { Ok(stored) } else { Err(BlockProblem::Checksum) }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BlockProblem {
    /// The magic number or the length is wrong.
    Magic,
    /// The magic number is right, but the checksum fails.
    Checksum,
}

/// A payload's checksum: the CRC-32 over the CRC-32s of its blocks.
pub(crate) fn digest_of(crcs: impl IntoIterator<Item = u32>) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    crcs.into_iter().for_each(|crc| hasher.update(&crc.to_le_bytes()));
    hasher.finalize()
}
