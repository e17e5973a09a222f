//! Stamps, the data that simulated hosts write: the write's identity, then bytes derived from it.
//!
//! A stamp fills one host block, which is a sector or more. Shorter stamps are prefixes of longer
//! ones.

use ballast_block::geometry::BLOCK_SIZE;

use crate::oracle::{Value, WriteId};
use crate::rng::Rng;

const MAGIC: u64 = 0x4241_4c4c_5354_4d50;
/// Length of the header (magic, volume, block, write). Pseudo-random bytes derived from it follow.
const HEADER: usize = 32;

/// The contents of block `block` of volume `volume` after the write `write`.
pub fn stamp(volume: u64, block: u64, write: WriteId) -> [u8; BLOCK_SIZE] {
    let mut bytes = [0; BLOCK_SIZE];
    put(&mut bytes, volume, block, write);
    bytes
}

/// Fills `bytes` with the stamp for a block of that length.
pub fn put(bytes: &mut [u8], volume: u64, block: u64, write: WriteId) {
    for (place, number) in
        bytes.as_chunks_mut::<8>().0.iter_mut().zip([MAGIC, volume, block, write.0])
    {
        *place = number.to_le_bytes();
    }
    let fill = Rng::named(write.0, "stamp", block ^ volume.rotate_left(32));
    // One arithmetic progression per stamp: no two words are equal, and it is as cheap as a copy.
    let (mut word, step) = (fill.draw(), fill.draw() | 1);
    for place in bytes[HEADER..].as_chunks_mut::<8>().0 {
        *place = word.to_le_bytes();
        word = word.wrapping_add(step);
    }
}

fn is_stamp(bytes: &[u8], volume: u64, block: u64, write: WriteId) -> bool {
    let mut expected = [0; BLOCK_SIZE];
    let Some(expected) = expected.get_mut(..bytes.len()) else { return false };
    put(expected, volume, block, write);
    bytes == expected
}

/// Whether a stamp begins anywhere in these bytes.
pub fn is_within(bytes: &[u8]) -> bool {
    memchr::memmem::find(bytes, &MAGIC.to_le_bytes()).is_some()
}

/// Whether a block, or part of one, is all zeros. Runs read many such blocks, and comparing slices
/// is several times faster than comparing byte by byte.
pub fn is_zero(bytes: &[u8]) -> bool {
    const ZEROS: [u8; BLOCK_SIZE] = [0; BLOCK_SIZE];
    ZEROS.get(..bytes.len()).is_some_and(|zeros| bytes == zeros)
}

/// Which write the contents of block `block` of volume `volume` come from; `None` when no write
/// made them.
pub fn recognise(volume: u64, block: u64, bytes: &[u8]) -> Option<Value> {
    if is_zero(bytes) {
        return Some(Value::Zero);
    }
    let write = WriteId(u64::from_le_bytes(*bytes.get(24..)?.first_chunk()?));
    is_stamp(bytes, volume, block, write).then_some(Value::Written(write))
}

/// The volume and write that `bytes` came from, if they are an intact stamp of any block.
pub fn written_by(bytes: &[u8]) -> Option<(u64, WriteId)> {
    let (numbers, _) = bytes.get(..HEADER)?.as_chunks::<8>();
    let [_, volume, block, write] = *numbers else { return None };
    let (volume, write) = (u64::from_le_bytes(volume), WriteId(u64::from_le_bytes(write)));
    is_stamp(bytes, volume, u64::from_le_bytes(block), write).then_some((volume, write))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stamp_names_its_write_and_nothing_else_is_recognised() {
        let mut bytes = stamp(1, 2, WriteId(3));
        assert_eq!(recognise(1, 2, &bytes), Some(Value::Written(WriteId(3))));
        assert_eq!(recognise(1, 4, &bytes), None, "another block's");
        assert_eq!(recognise(2, 2, &bytes), None, "another volume's");
        assert_eq!(written_by(&bytes), Some((1, WriteId(3))));
        assert_eq!(recognise(1, 2, &bytes[..512]), Some(Value::Written(WriteId(3))), "a sector's");
        bytes[4000] ^= 1;
        assert_eq!(recognise(1, 2, &bytes), None, "a flipped bit");
        assert_eq!(written_by(&bytes), None, "nobody's");
        assert_eq!(recognise(1, 2, &[0; BLOCK_SIZE]), Some(Value::Zero));
    }
}
