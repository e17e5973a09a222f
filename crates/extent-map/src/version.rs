//! One version of one block, and the packed integers of the formats.

/// The place that means: unmapped here, reads as zeroes.
pub(crate) const TOMBSTONE: u64 = (1 << 40) - 1;

/// Sequences are 48 bits on disk.
pub(crate) const SEQUENCE_MAX: u64 = (1 << 48) - 1;

/// Blocks of a range: the unit of pages and of the directory.
pub const RANGE_BLOCKS: u64 = 256;

/// The value of every branch field on disk and on the wire. The formats provide for several lines
/// of history in one map, but a map has only one: a clone has a map of its own.
pub const ONLY_BRANCH: u32 = 1;

/// Checks a branch field that was read.
pub(crate) fn check_branch(found: u32, expected: u32) -> Result<(), &'static str> {
    if found == expected { Ok(()) } else { Err(UNKNOWN_BRANCH) }
}

/// The problem of a page or root with any other value in a branch field.
pub(crate) const UNKNOWN_BRANCH: &str = "unknown branch; only branch 1 is supported";

/// A version of a block within one range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Version {
    pub sequence: u64,
    pub place: u64,
    pub crc: u32,
    /// Block within the range.
    pub block: u8,
}

impl Version {
    /// What a look-up has found for a block without a version.
    pub const NONE: Self = Self { sequence: 0, place: 0, crc: 0, block: 0 };

    /// Becomes `other`, unless that is older.
    #[inline]
    pub fn offer(&mut self, other: &Version) {
        if other.sequence >= self.sequence {
            *self = *other;
        }
    }

    pub fn is_tombstone(&self) -> bool {
        self.place == TOMBSTONE
    }

    /// Whether `next`, which follows in the order of history, is of the same block.
    pub fn is_replaced_by(&self, next: &Version) -> bool {
        self.block == next.block
    }

    /// The order of history: by block, then oldest first.
    pub fn key(&self) -> (u8, u64) {
        (self.block, self.sequence)
    }
}

/// The low `N` bytes of `value`, little endian.
pub(crate) fn put<const N: usize>(value: u64) -> [u8; N] {
    let bytes = value.to_le_bytes();
    assert!(bytes[N..].iter().all(|&byte| byte == 0), "{value} does not fit {N} bytes");
    bytes[..N].try_into().expect("N is at most 8")
}

/// The little-endian number in the `N` bytes at `at`.
#[inline]
pub(crate) fn get<const N: usize>(bytes: &[u8], at: usize) -> u64 {
    let mut wide = [0; 8];
    wide[..N].copy_from_slice(&bytes[at..at + N]);
    u64::from_le_bytes(wide)
}

/// [`get`] of up to 4 bytes.
#[inline]
pub(crate) fn get32<const N: usize>(bytes: &[u8], at: usize) -> u32 {
    let mut wide = [0; 4];
    wide[..N].copy_from_slice(&bytes[at..at + N]);
    u32::from_le_bytes(wide)
}
