//! This crate's memory budgets, and the limits that several of its files share (guarantee
//! **bounded**).

use ballast_block::geometry::BLOCK_SIZE;
use ballast_block::limits::TRANSFER_BYTES_MAX;

/// Requests per volume that may be applied ahead of an unanswered one from the same writer. Above
/// this, only each writer's earliest request proceeds. The volume's state stores each request
/// number (six bytes at most) and must fit one record (1 MiB), including the requests in flight
/// when the bound is reached. Two seconds' worth on the fastest disks.
pub const APPLIED_AHEAD_MAX: usize = 128 << 10;

/// Payload that a volume's leader has proposed but not applied, in bytes. Above it, callers wait.
pub const GROUP_INFLIGHT_BYTES_MAX: usize = 32 << 20;

/// Payload that may be ahead of a follower on a crowded pool, in bytes: all that a stream has
/// unanswered.
pub const OUTRUN_BYTES_MAX: usize = 8 << 20;

/// Largest write that is batched, in bytes. For larger ones the per-batch overhead is negligible,
/// so they are proposed while others are in flight.
pub const BATCHING_BYTES_MAX: usize = 16 << 10;

/// Writes and trims of hosts that a volume's state remembers during a flatten, at most 16 bytes
/// each. A copy that more of them have overtaken is refused and made again. More than a host has in
/// flight.
pub const FLATTEN_RECENT_WRITES_MAX: usize = 1024;

/// Data keys of one volume. Its snapshots keep old ones, and each rewrap logs them all.
pub const DATA_KEYS_MAX: usize = 64;

// The list of requests applied ahead must fit one record, with the rest of a volume's state.
const _: () = assert!(
    (APPLIED_AHEAD_MAX + GROUP_INFLIGHT_BYTES_MAX / BLOCK_SIZE) * 6 <= TRANSFER_BYTES_MAX * 7 / 8
);

/// How long a leader holds writes for a group of snapshots, in milliseconds: many times what a cut
/// takes, and far below any host's time-out.
pub const HOLD_MS_MAX: u64 = 250;

/// Holds of one volume at a time. Each is a group that is being cut.
pub const HOLDS_MAX: usize = 64;
