//! This crate's memory budgets, and the limits that several of its files share (guarantee
//! **bounded**).

use std::time::Duration;

use ballast_block::geometry::BLOCK_SIZE_U64;
use ballast_block::limits::{CLUSTER_STATE_BYTES_MAX, VOLUME_BYTES_MAX};
use ballast_raft_store::limits::APPEND_BYTES_MAX;

/// Default for what moves copy into a pool and out of it, in bytes a second: a sixth of a 10 Gbit/s
/// link.
pub const MOVE_RATE: u64 = 200 << 20;

/// What moves copy however much hosts are slowed, in bytes a second: a TiB in twelve days. With
/// more, a weak disk doubles the 99th percentile of reads.
pub const MOVE_RATE_MIN: u64 = 1 << 20;

/// Default memory that a node's connections share on top of their own, in bytes: sixty clients with
/// 32 writes of 128 KiB each, or a quarter of a second of a fast network. Two other nodes may each
/// forward as much again to this one.
pub const REQUEST_MEMORY_BYTES: usize = 256 << 20;

/// Log kept per volume for lagging followers, in bytes of payload and headers. A follower that
/// misses more can't catch up from the log and is resynced.
pub const GROUP_RETENTION_BYTES_MAX: u64 = 256 << 20;

/// Default memory for blocks that hosts have read, per pool, in bytes. Small: a host with a page
/// cache does not ask twice.
pub const READ_CACHE_BYTES: usize = 64 << 20;

/// Bytes queued to one peer, for all volumes. Beyond this the peer counts as slow: its streams fail
/// and its replicas catch up later.
pub const PEER_QUEUE_BYTES_MAX: usize = 32 << 20;

/// Bytes queued to all peers of a shard, beyond which each connection takes one frame at a time:
/// both directions of four links at their limit.
pub const PEER_QUEUES_BYTES_MAX: usize = 8 * PEER_QUEUE_BYTES_MAX;

/// A peer frame, in bytes: one largest entry, or one AppendEntries message, with headers.
pub const PEER_FRAME_BYTES_MAX: usize = 4 << 20;

/// How long a write waits by default for a pool that is full or frees nothing before it is refused,
/// in seconds: time to trim or delete something. Also the configurable maximum: a node retries a
/// request for at most 300 s, and after that could not report that nothing was written.
pub const NO_SPACE_SECONDS_MAX: u64 = 240;

/// Writers are paced so that a pool's credit lasts until its keeper renews it, but no longer than
/// this, in milliseconds. As it runs out, they slow to the keeper's rate instead of stopping.
pub const SPACE_SPREAD_MS_MAX: u64 = 1_000;

/// A part of a group's state that is too large for its offer, in bytes. Hosts' entries share the
/// connection, and wait behind one for a millisecond at 10 Gbit/s.
pub const STATE_PART_BYTES: usize = 1 << 20;

/// The pool in memory that stands in for a node's first one, in bytes: the reserves of the smallest
/// pool, and two checkpoints of the largest state.
pub const STAND_IN_BYTES: u64 = 160 << 20;

/// Longest wait for one replica to apply entries that another has applied, in milliseconds.
/// Replicas are milliseconds apart, unless one is cut off from the leader.
pub const PIN_WAIT_MS_MAX: u64 = 500;

pub(crate) const VOLUME_BLOCKS_MAX: u64 = VOLUME_BYTES_MAX / BLOCK_SIZE_U64;

/// Bytes of a volume that one block status reply covers. Each block is looked up, and the result
/// must fit one peer message however fragmented the range is.
pub const STATUS_BYTES_MAX: u64 = 256 << 20;

/// Unrepaired scrub findings that a pool remembers and rechecks. All findings are logged.
pub const SCRUB_FINDINGS_MAX: usize = 1000;

/// Longest trim of a clone in one log entry, in blocks (256 MiB). At worst it leaves
/// a record for each MiB in which the base has data, and apply must not take long.
pub const CLONE_TRIM_BLOCKS_MAX: u64 = 1 << 16;

/// NBD clients connected to one shard: well within the node's file descriptors and memory.
pub const NBD_CONNECTIONS_MAX: usize = 1024;

/// NVMe connections to one shard: 20 hosts with 100 volumes each, and two connections per path.
pub const NVME_CONNECTIONS_MAX: usize = 4096;

/// The fraction of its NVMe connections that a shard still reads beyond their limit: they may be on
/// their way to another shard, and a host must be able to replace its own path, or learn why it is
/// refused.
pub const NVME_PASSING_ONE_IN: usize = 16;

/// Connections to a shard's peer port that have not said yet who they are. Beyond that the oldest
/// is closed. Four peers with 16 shards open 128, and each greets at once.
pub const PEER_STRANGERS_MAX: usize = 128;

/// Time that an NVMe host may take for each step until its queues stand. Linux takes a few ms.
pub const NVME_HANDSHAKE_MAX: Duration = Duration::from_secs(10);

/// Time that an NBD client may take to attach, in seconds, so that a silent client can't hold a
/// connection for longer.
pub const NBD_HANDSHAKE_SECONDS_MAX: u64 = 60;

// A frame holds the largest AppendEntries message, or a cluster state that is sent whole.
const _: () = assert!(APPEND_BYTES_MAX + (1 << 20) <= PEER_FRAME_BYTES_MAX);
const _: () = assert!(CLUSTER_STATE_BYTES_MAX + (1 << 20) <= PEER_FRAME_BYTES_MAX);

/// Frames of one peer's stream that may wait for their group. At the limit, reading from the
/// connection pauses.
pub const STREAM_FRAMES_MAX: usize = 64;

/// Frames of a stream that a leader leaves unanswered. Fewer than the above, so that a stream which
/// waits for its turn does not stop the connection.
pub const STREAM_UNANSWERED_FRAMES_MAX: usize = STREAM_FRAMES_MAX / 2;

/// The same in bytes: 800 MB/s with a round trip of 10 ms.
pub const STREAM_UNANSWERED_BYTES_MAX: usize = 8 << 20;

/// Payload of one resync page, in bytes. It must fit one frame together with its records.
pub const RESYNC_PAGE_BYTES_MAX: usize = 1 << 20;
