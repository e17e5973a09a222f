//! Finds and damages single pages of extent maps. Small pages share a block, so damage to a block
//! can't be aimed at one range. Decodes `docs/internals/extent-map.md`, "Page header".

use std::path::Path;

use ballast_block::checksum::crc32;
use ballast_block::geometry::{BLOCK_SIZE, BLOCK_SIZE_U64};

use super::parts_of;
use crate::env::disk::DiskState;

const HEADER_BYTES: usize = 32;

/// What a page holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PageKind {
    /// The newest versions of a range.
    Head,
    /// Older versions of a range.
    History,
    /// Where the pages of many ranges are.
    Leaf,
    /// Changes that are not merged yet.
    Changes,
}

/// A page on a disk, live or not.
#[derive(Clone, Copy, Debug)]
pub struct Page {
    /// Its offset in the pool.
    pub offset: u64,
    /// What it holds.
    pub kind: PageKind,
    /// The number of its range, leaf or generation.
    pub number: u32,
}

impl Page {
    /// Flips a bit of it.
    pub fn damage(self, disk: &DiskState, pool: &Path) {
        let block = self.offset / BLOCK_SIZE_U64 * BLOCK_SIZE_U64;
        let mut bytes = disk.peek(pool, block, BLOCK_SIZE).expect("it was found there");
        bytes[(self.offset - block) as usize + HEADER_BYTES - 1] ^= 1;
        disk.misplace(pool, block, &bytes);
    }
}

/// The intact pages of a pool that lie within one block, oldest first.
pub fn pages_of(disk: &DiskState, pool: &Path) -> Vec<Page> {
    let mut found = Vec::new();
    for block in parts_of(disk, pool).pages {
        let (bytes, mut at) = (disk.peek(pool, block, BLOCK_SIZE).unwrap_or_default(), 0);
        while let Some((kind, number, length)) = first_page(&bytes[at..]) {
            found.push(Page { offset: block + at as u64, kind, number });
            at += length;
        }
    }
    found
}

/// The kind, number and length of the page that `bytes` begin with.
fn first_page(bytes: &[u8]) -> Option<(PageKind, u32, usize)> {
    let header = bytes.first_chunk::<HEADER_BYTES>()?.as_chunks::<4>().0;
    let word = |nth: usize| u32::from_le_bytes(header[nth]);
    let count = word(4) as usize;
    // The checksum tells which of the possible lengths is right.
    let (kind, shortest, step) = match bytes[4] {
        _ if word(5) != 0 => return None,
        1 => (PageKind::Head, 256 * 15, BLOCK_SIZE),
        2 => (PageKind::Head, count * 14, 4),
        3 if bytes[5] == 1 => (PageKind::History, count * 19, BLOCK_SIZE),
        3 => (PageKind::History, count * 25, BLOCK_SIZE),
        4 => (PageKind::Leaf, count * 14, 1),
        5 => (PageKind::Changes, count, 1),
        _ => return None,
    };
    let mut lengths = (HEADER_BYTES + shortest..=bytes.len()).step_by(step);
    Some((kind, word(2), lengths.find(|&length| crc32(&bytes[4..length]) == word(0))?))
}
