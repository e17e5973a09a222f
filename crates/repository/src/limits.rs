//! What bounds objects and memory, and when a writer does what. Readers refuse anything larger, so
//! raising a limit of the format makes a new format.

use ballast_block::geometry::BLOCK_SIZE_U64;
use ballast_block::limits::VOLUME_BYTES_MAX;

/// The format that this version reads and writes.
pub const FORMAT: u32 = 1;

/// Blocks of a backup: those of the largest volume.
pub const BLOCKS_MAX: u64 = VOLUME_BYTES_MAX / BLOCK_SIZE_U64;

/// Blocks of data in a pack: 64 MiB. A writer holds two packs, one of them being uploaded.
pub const PACK_BLOCKS_MAX: u32 = 16_384;

/// Runs in a pack: enough for a hole beside each block. It keeps an index within one frame.
pub const PACK_RUNS_MAX: u32 = 2 * PACK_BLOCKS_MAX;

/// Bytes of a frame before compression.
pub const FRAME_BYTES_MAX: usize = 1 << 20;

/// Backups of a series, deleted ones included. That is 17 days of one every five minutes.
pub const BACKUPS_MAX: usize = 5_000;

/// Packs of a series: 256 TiB if they are full. Each takes 64 bytes of a reader's memory.
pub const PACKS_MAX: usize = 1 << 22;

/// Packs in one frame of a catalog. A record has under 100 bytes.
pub const PACKS_PER_FRAME: usize = 4_096;

/// Bytes of a stored catalog: [`PACKS_MAX`] records that do not compress.
pub const CATALOG_BYTES_MAX: u64 = 400 << 20;

/// Bytes of the objects `repository` and `keys/…`, with room for what a later format adds.
pub const SMALL_OBJECT_BYTES_MAX: u64 = 4_096;

/// Bytes of a series' name: Kubernetes' longest namespace and claim fit.
pub const NAME_BYTES_MAX: usize = 320;

/// Bytes of packs that a reader has asked for and not yet used, shared by all open packs.
pub const READ_BYTES_MAX: u64 = 32 << 20;

/// Bytes of one request for a part of a pack. Larger ones gain little, and delay the first byte.
pub const RANGE_BYTES_MAX: u64 = 8 << 20;

/// Milliseconds between a backup's catalogs: the work that a kill can cost.
pub const COMMIT_EVERY_MS: u64 = 60_000;

pub const DAY_MS: u64 = 86_400_000;

/// Milliseconds for which a deleted backup stays: it can come back, and a restore of it can end.
pub const HIDDEN_MS: u64 = DAY_MS;

/// Names that one request of a listing returns: the most that S3 gives.
pub const LIST_PAGE: usize = 1_000;

/// How a writer cuts its packs. Tests make it small, to have many packs of a small volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Shape {
    /// Blocks of data in a pack.
    pub pack_blocks: u32,
    /// Blocks in a frame. 512 KiB is the window of zstd's level 1, so more would not compress
    /// better.
    pub frame_blocks: u32,
    /// Packs that may span one block. A reader holds a frame of each: 64 MiB.
    pub depth: usize,
}

impl Default for Shape {
    fn default() -> Self {
        Self { pack_blocks: PACK_BLOCKS_MAX, frame_blocks: 128, depth: 128 }
    }
}
