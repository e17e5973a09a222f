//! The limits of this crate, each with its unit and its reason (guarantee **bounded**).
//!
//! The caller bounds the delta, the dirty pages and the cache, because all maps of a pool share
//! that memory.

/// Largest page, in bytes. Most pages are below 21 KiB;
/// only the directory entry of a MiB with millions of versions gets near the limit.
pub const PAGE_BYTES_MAX: usize = 256 << 10;

/// Records of a full history chunk: about 21 KiB.
pub const CHUNK_RECORDS_MAX: usize = 840;

/// Bytes of a leaf page, exceeded only if a single range needs more.
pub const LEAF_PAGE_BYTES: usize = 48 << 10;

/// Bytes of a page of changes: what one damaged page can take with it.
pub const CHANGES_PAGE_BYTES: usize = 64 << 10;

/// With this many change runs on disk, all unmerged changes are rewritten as one run.
pub const RUNS_MAX: usize = 64;

/// Runs are also rewritten when the oldest is this many generations old, because the low bytes of
/// their generations must differ.
pub const GENERATIONS_MAX: u32 = 200;

/// Runs are also rewritten when they exceed twice the unmerged bytes by more than this.
pub const RUNS_WASTE_BYTES: usize = 1 << 20;

/// Leaves read at a time at load: enough to keep a disk busy.
pub const LOAD_DEPTH: usize = 16;

/// A trim of more than this many ranges is a single wide record instead of one record per range.
pub const WIDE_RANGES: u64 = 64;

/// Wide trims that may wait in a map with snapshots, where they are merged in the background.
/// Further ones take a record per range, and so hold their writer back.
pub const WAITING_WIDE_MAX: usize = 64;

/// Beyond this many ranges (16 GiB), a record for each would take apply too long.
pub const RANGES_AT_ONCE_MAX: u64 = 1 << 14;

/// About how many versions [`crate::ExtentMap::next_versions`] returns at a time: 4 MiB of payload.
pub const STEP_VERSIONS: usize = 1024;

/// Separate runs of lost blocks that a map keeps track of: some 20 KiB of a checkpoint.
pub const LOST_RUNS_MAX: usize = 1024;

/// Ranges with shelved pages in one map: some 30 KiB of a checkpoint, and at most that many records
/// for one trim. The unreadable pages of further ranges are abandoned for good.
pub const SHELVES_MAX: usize = 1024;
