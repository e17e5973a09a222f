//! The limits that several crates share, each with its unit and its reason.
//!
//! A queue, cache or retention that is not bounded by a constant (or by a setting whose
//! default is one) is a bug: guarantee **bounded**.

use crate::geometry::BLOCK_SIZE;

/// Largest host write that is one log entry, in bytes: applied whole or not at all. 1 MiB is what
/// databases and file systems issue at most; larger requests are split.
pub const TRANSFER_BYTES_MAX: usize = 1 << 20;

/// Largest single NBD request accepted, in bytes: what the NBD protocol lets a client assume if it
/// negotiated no block size. Split into entries of [`TRANSFER_BYTES_MAX`].
pub const NBD_REQUEST_BYTES_MAX: usize = 32 << 20;

/// Blocks in the largest block-aligned transfer.
pub const TRANSFER_BLOCKS_MAX: usize = TRANSFER_BYTES_MAX / BLOCK_SIZE;

/// Blocks in the largest entry: the largest transfer touches one more if it is unaligned.
pub const ENTRY_BLOCKS_MAX: usize = TRANSFER_BLOCKS_MAX + 1;

/// Smallest volume, in bytes.
pub const VOLUME_BYTES_MIN: u64 = 1 << 20;

/// Largest volume, in bytes: 64 TiB. Block numbers of a volume fit 34 bits, ranges of 1 MiB 26.
pub const VOLUME_BYTES_MAX: u64 = 64 << 40;

/// The sizes of pooled buffers in bytes, each with the number of idle ones that a pool keeps.
///
/// Sizes double up to the largest entry, so that a buffer is more than half used: a read takes one
/// for each run of blocks, and is admitted before its runs are known. The idle ones, 96 MiB in all,
/// cover the writes in flight on a busy shard. The idle parts of a slab that is in use stay on top
/// of that, so a class never holds more than was once in use at the same time.
pub const BUFFER_SIZE_CLASSES: [(usize, usize); 9] = [
    (4 << 10, 4096),
    (8 << 10, 1024),
    (16 << 10, 1024),
    (32 << 10, 128),
    (64 << 10, 128),
    (128 << 10, 128),
    (256 << 10, 16),
    (512 << 10, 16),
    (1 << 20, 16),
];

/// Smaller pooled buffers are cut from allocations of this many bytes. Allocated singly, each would
/// cost page faults on a host's request, and waste up to a block for its alignment.
pub const BUFFER_SLAB_BYTES: usize = 256 << 10;

/// Payload of one host connection that may be in flight, in bytes: reading from its socket stops
/// above. Two largest NBD requests, so that a big one does not stop the next from arriving.
pub const CONNECTION_INFLIGHT_BYTES_MAX: usize = 2 * NBD_REQUEST_BYTES_MAX;

/// Received bytes of one host connection that are not parsed yet: many small requests.
pub const CONNECTION_INPUT_BYTES: usize = 64 << 10;

/// Log kept on a large pool for all volumes together, in bytes. Also the age, in bytes of the hot
/// stream, at which any volume's entry is purged (hazard **segment-reuse**).
pub const POOL_RETENTION_BYTES_MAX: u64 = 1 << 30;

/// Smallest segment, in bytes: the largest entry with its headers, and as much again.
pub const SEGMENT_BYTES_MIN: u64 = 2 << 20;

/// Segments that a pool must have: all reserves, the open segments, and something to use.
pub const POOL_SEGMENTS_MIN: u64 = 32;

/// Bases below a clone from which it is flattened. A read of a block that none of them has written
/// looks it up in each. Before feature level 6, a deeper clone is refused.
pub const CLONE_DEPTH_MAX: u32 = 8;

/// Bases below a volume from which it gets no snapshot until it is flattened, so that every
/// snapshot can be cloned.
pub const BASES_MAX: u32 = 2 * CLONE_DEPTH_MAX;

/// Size of the cluster state at which no more volumes or snapshots are created, in bytes, below
/// feature level 6 or with small pools: some 14,000 volumes, or 28,000 snapshots. An older program
/// gets the whole state in one peer frame; the rest of the frame is left for leases and nodes.
pub const CLUSTER_STATE_BYTES_MAX: usize = 3 << 20;

/// Groups with a replica on one pool: slots in the pool's vote table.
pub const POOL_REPLICAS_MAX: usize = 4096;

/// The path of a Unix socket, in bytes: Linux's limit.
pub const UNIX_PATH_BYTES_MAX: usize = 107;

/// Length of a volume's name, in bytes: a DNS label, as Kubernetes names are.
pub const NAME_BYTES_MAX: usize = 63;

/// Length of a host's name in a lease, in bytes: a DNS name, as Kubernetes nodes have.
pub const HOST_NAME_BYTES_MAX: usize = 253;

/// Length of a peer address, in bytes: a DNS name, a colon and a port, with space for brackets.
pub const PEER_ADDRESS_BYTES_MAX: usize = 264;

/// Pools that one node serves at a time, each with its own shard and thread: more disks than most
/// storage nodes have.
pub const NODE_SHARDS_MAX: usize = 16;

const _: () = assert!(TRANSFER_BYTES_MAX.is_multiple_of(BLOCK_SIZE));
// A connection with nothing in flight can always take the largest request.
const _: () = assert!(NBD_REQUEST_BYTES_MAX <= CONNECTION_INFLIGHT_BYTES_MAX);
// An entry's block count is held in 16 bits on disk.
const _: () = assert!(ENTRY_BLOCKS_MAX <= u16::MAX as usize);
const _: () = assert!(VOLUME_BYTES_MAX / (BLOCK_SIZE as u64) <= 1 << 34);

/// The longest stay in the trash, in seconds: a year. What must last longer should not be deleted.
pub const KEEP_DELETED_SECONDS_MAX: u64 = 365 * 86_400;
