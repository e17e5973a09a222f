//! Splits a host's command into operations that each fit one log entry or reply.
//!
//! A maximum-size transfer is one operation at any alignment. The whole blocks of a trim become one
//! range; its partial blocks become writes of zeroes, which the leader merges.
//!
//! Before: `crates/node/src/hosts/client/commands.rs`. After:
//! `crates/node/src/hosts/client/part.rs`, which takes the operations to the leader.

use ballast_block::ByteRange;
use ballast_block::geometry::BLOCK_SIZE_U64;
use ballast_block::limits::TRANSFER_BYTES_MAX;

use crate::operation::Operation;

pub fn pieces(range: ByteRange) -> impl Iterator<Item = ByteRange> {
    let step = TRANSFER_BYTES_MAX as u64;
    let is_one = is_one_piece(range);
    let mut at = range.offset;
    std::iter::from_fn(move || {
        if at >= range.end() {
            return None;
        }
        // Cut on block boundaries, so that only the first and last pieces have partial blocks.
        let border = at - at % BLOCK_SIZE_U64 + step;
        let end = if is_one { range.end() } else { border.min(range.end()) };
        let piece = ByteRange::new(at, end - at);
        at = end;
        Some(piece)
    })
}

/// Whether [`pieces`] leaves `range` whole, as it does for nearly all host requests.
pub fn is_one_piece(range: ByteRange) -> bool {
    (1..=TRANSFER_BYTES_MAX as u64).contains(&range.length)
}

/// A trim (or a write of zeroes) of `range`: whole blocks unmapped, the rest zeroed.
pub fn trim(range: ByteRange) -> Vec<Operation> {
    let first = range.offset.div_ceil(BLOCK_SIZE_U64);
    let end = range.end() / BLOCK_SIZE_U64;
    if first >= end {
        return pieces(range).map(Operation::Zero).collect();
    }
    let mut operations = Vec::with_capacity(3);
    let (head_end, tail_start) = (first * BLOCK_SIZE_U64, end * BLOCK_SIZE_U64);
    if range.offset < head_end {
        operations.push(Operation::Zero(ByteRange::new(range.offset, head_end - range.offset)));
    }
    operations.push(Operation::Trim { start: first, count: end - first });
    if tail_start < range.end() {
        operations.push(Operation::Zero(ByteRange::new(tail_start, range.end() - tail_start)));
    }
    operations
}

#[cfg(test)]
mod tests {
    use ballast_block::limits::ENTRY_BLOCKS_MAX;

    use super::*;

    #[test]
    fn pieces_cover_and_fit() {
        let ranges = [(0, 1), (4095, 2), (1, 3 << 20), (512, 1 << 20), (0, 32 << 20)];
        for (offset, length) in ranges {
            let mut at = offset;
            for piece in pieces(ByteRange::new(offset, length)) {
                assert_eq!(piece.offset, at);
                assert!(piece.covering_blocks().count as usize <= ENTRY_BLOCKS_MAX);
                at = piece.end();
            }
            assert_eq!(at, offset + length);
        }
    }

    #[test]
    fn a_largest_transfer_on_any_border_is_one_piece() {
        for offset in [0, 512, 4095] {
            let range = ByteRange::new(offset, 1 << 20);
            assert_eq!(Vec::from_iter(pieces(range)), [range]);
        }
    }

    #[test]
    fn trims_keep_the_edges() {
        assert_eq!(trim(ByteRange::new(10, 20)), [Operation::Zero(ByteRange::new(10, 20))]);
        let expected = [
            Operation::Zero(ByteRange::new(4000, 96)),
            Operation::Trim { start: 1, count: 2 },
            Operation::Zero(ByteRange::new(12288, 5)),
        ];
        assert_eq!(trim(ByteRange::new(4000, 8293)), expected);
        assert_eq!(trim(ByteRange::new(0, 8192)), [Operation::Trim { start: 0, count: 2 }]);
        let two = trim(ByteRange::new(4095, 2));
        assert_eq!(two, [Operation::Zero(ByteRange::new(4095, 2))]);
    }
}
