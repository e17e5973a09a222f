//! The checksum of everything on disk and between peers: CRC-32 (IEEE), one per block.

use crate::geometry::{BLOCK_SIZE, BLOCK_SIZE_U64};

pub fn crc32(bytes: &[u8]) -> u32 {
    crc32fast::hash(bytes)
}

/// One CRC-32 per block of `payload`, in order.
///
/// # Panics
/// When `payload` is not whole blocks: a bug of the caller.
pub fn block_crcs(payload: &[u8]) -> impl Iterator<Item = u32> + '_ {
    assert!(payload.len().is_multiple_of(BLOCK_SIZE));
    payload.as_chunks::<BLOCK_SIZE>().0.iter().map(|block| crc32(block))
}

/// One CRC-32 for each block that `bytes` touch when placed at byte `offset` of a volume. The
/// checksum of a partial block covers only that part.
pub fn crcs_at(offset: u64, bytes: &[u8]) -> impl Iterator<Item = u32> + '_ {
    let to_border = (offset.next_multiple_of(BLOCK_SIZE_U64) - offset) as usize;
    let (head, rest) = bytes.split_at(to_border.min(bytes.len()));
    let head = (!head.is_empty()).then(|| crc32(head));
    head.into_iter().chain(rest.chunks(BLOCK_SIZE).map(crc32))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn golden_vector() {
        assert_eq!(crc32(b"123456789"), 0xcbf4_3926);
        assert_eq!(block_crcs(&[0; 8192]).collect::<Vec<_>>(), [0xc71c_0011, 0xc71c_0011]);
    }

    #[test]
    fn parts_of_blocks_end_on_their_borders() {
        let bytes: Vec<u8> = (0..10_000u32).map(|at| at as u8).collect();
        let crcs = |offset, length| crcs_at(offset, &bytes[..length]).collect::<Vec<_>>();
        assert_eq!(crcs(4096, 8192), block_crcs(&bytes[..8192]).collect::<Vec<_>>());
        let parts = [&bytes[..96], &bytes[96..4192], &bytes[4192..5000]];
        assert_eq!(crcs(4000, 5000), parts.map(crc32));
        assert_eq!(crcs(513, 7), [crc32(&bytes[..7])]);
        assert_eq!(crcs(1, 0), [0; 0]);
    }
}
