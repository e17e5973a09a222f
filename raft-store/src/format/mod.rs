//! A pool's on-disk format: superblocks, segment headers, batch headers, vote slots
//! (docs/internals/disk-format.md).
//!
//! Owns the encodings, each with its golden file. Does no I/O, except in [`create`], which makes a
//! pool, and [`wipe`], which destroys one. Write path: step 5 (append) encodes a [`batch`] header.

pub mod batch;
pub mod create;
pub(crate) mod fields;
pub mod geometry;
pub mod record;
pub mod segment_header;
pub mod superblock;
pub mod vote_slot;
pub mod wipe;

pub use geometry::{PoolGeometry, SegmentNumber};

/// The first 8 bytes of a pool's id. Blocks carry it to distinguish them from those of an earlier
/// pool on the same disk.
pub fn pool_tag(pool: ballast_block::PoolId) -> u64 {
    let bytes = pool.as_bytes().first_chunk().expect("a UUID has 16 bytes");
    u64::from_le_bytes(*bytes)
}
