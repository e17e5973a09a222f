//! This crate's memory budgets, and the limits that several of its files share (guarantee
//! **bounded**).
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

/// Runs are also rewritten when they exceed twice the unmerged bytes by more than this.
pub const RUNS_WASTE_BYTES: usize = 1 << 20;

/// About how many versions [`crate::ExtentMap::next_versions`] returns at a time: 4 MiB of payload.
pub const STEP_VERSIONS: usize = 1024;

/// Ranges with shelved pages in one map: some 30 KiB of a checkpoint, and at most that many records
/// for one trim. The unreadable pages of further ranges are abandoned for good.
pub const SHELVES_MAX: usize = 1024;
