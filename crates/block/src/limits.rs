//! Every bound of Ballast in one place, each with its unit and its reason.
//!
//! A queue, cache or retention that is not bounded by a constant here (or by a setting whose
//! default is here) is a bug: guarantee **bounded**.

mod relations;

use crate::geometry::BLOCK_SIZE;

/// Largest host write that is one log entry, in bytes: applied whole or not at all. 1 MiB is what
/// databases and file systems issue at most; larger requests are split.
pub const TRANSFER_BYTES_MAX: usize = 1 << 20;

/// Largest single NBD request accepted, in bytes: what the NBD protocol lets a client assume if it
/// negotiated no block size. Split into entries of [`TRANSFER_BYTES_MAX`].
pub const NBD_REQUEST_BYTES_MAX: usize = 32 << 20;

/// Data of one NBD handshake option, in bytes: the longest export name that the protocol allows
/// (4096) and as much again for queries. More is skipped, and refused as too big.
pub const NBD_OPTION_BYTES_MAX: usize = 8 << 10;

/// Largest oversized NBD option that is skipped and answered, in bytes. A larger one ends the
/// connection: no client has a use for it.
pub const NBD_OPTION_SKIP_BYTES_MAX: usize = 1 << 20;

/// Options in one NBD handshake: real clients send under ten, and two per export when listing.
pub const NBD_OPTIONS_MAX: usize = 4096;

/// Metadata queries in one NBD option: only one context exists.
pub const NBD_META_QUERIES_MAX: usize = 64;

/// NBD handshake replies that the client has not read yet, in bytes. Above this, no further option
/// is processed. One list of exports may exceed it once.
pub const NBD_HANDSHAKE_REPLY_BYTES_MAX: usize = 64 << 10;

/// Extents in one NBD block status reply: 128 KiB on the wire. Clients ask again for the rest.
pub const NBD_STATUS_EXTENTS_MAX: usize = 16 << 10;

/// Blocks in the largest block-aligned transfer.
pub const TRANSFER_BLOCKS_MAX: usize = TRANSFER_BYTES_MAX / BLOCK_SIZE;

/// Blocks in the largest entry: the largest transfer touches one more if it is unaligned.
pub const ENTRY_BLOCKS_MAX: usize = TRANSFER_BLOCKS_MAX + 1;

/// Smallest volume, in bytes.
pub const VOLUME_BYTES_MIN: u64 = 1 << 20;

/// Largest volume, in bytes: 64 TiB. Block numbers of a volume fit 34 bits, ranges of 1 MiB 26.
pub const VOLUME_BYTES_MAX: u64 = 64 << 40;

/// Sizes of pooled buffers in bytes: one block, small writes, frames, the largest entry.
pub const BUFFER_SIZE_CLASSES: [usize; 4] = [4 << 10, 16 << 10, 128 << 10, 1 << 20];

/// Idle memory kept by one buffer pool, in bytes, all size classes together: covers the in-flight
/// writes of a busy shard, small against the map cache. The idle parts of a slab that is in use
/// stay on top of that, so a class never holds more than was once in use at the same time.
pub const BUFFER_POOL_BYTES_MAX: usize = 64 << 20;

/// Smaller pooled buffers are cut from allocations of this many bytes. Allocated singly, each would
/// cost page faults on a host's request, and waste up to a block for its alignment.
pub const BUFFER_SLAB_BYTES: usize = 256 << 10;

/// Payload of one host connection that may be in flight, in bytes: reading from its socket stops
/// above. Two largest NBD requests, so that a big one does not stop the next from arriving.
pub const CONNECTION_INFLIGHT_BYTES_MAX: usize = 2 * NBD_REQUEST_BYTES_MAX;

/// Memory guaranteed to each host connection, in bytes: 64 blocks. For more, it competes for
/// [`REQUEST_MEMORY_BYTES`]. At the connection limit, the guarantees add up to 256 MiB.
pub const NBD_CONNECTION_OWN_BYTES: usize = 256 << 10;

/// Shared memory that a connection may hold and still count as lightly loaded, in bytes: a few of
/// the largest writes. A quarter of [`REQUEST_MEMORY_BYTES`] is reserved for such connections.
pub const NBD_CONNECTION_LITTLE_BYTES: usize = 4 << 20;

/// Default memory that a node's connections share on top of their own, in bytes: sixty clients with
/// 32 writes of 128 KiB each, or a quarter of a second of a fast network. Two other nodes may each
/// forward as much again to this one.
pub const REQUEST_MEMORY_BYTES: usize = 256 << 20;

/// Minimum configurable request memory per pool of a node, in bytes: the largest request must fit.
pub const REQUEST_MEMORY_BYTES_MIN: usize = NBD_REQUEST_BYTES_MAX;

/// Maximum configurable request memory per pool, in bytes (64 GiB): every connection at its
/// in-flight limit. More is never used, so a larger number is a mistake.
pub const REQUEST_MEMORY_BYTES_MAX: usize = NBD_CONNECTIONS_MAX * CONNECTION_INFLIGHT_BYTES_MAX;

/// Received bytes of one host connection that are not parsed yet: many small requests.
pub const CONNECTION_INPUT_BYTES: usize = 64 << 10;

/// Commands of one host connection in flight: bounds the apply-side window of request numbers.
pub const CONNECTION_INFLIGHT_COMMANDS_MAX: usize = 256;

/// Requests per volume that may be applied ahead of an unanswered one from the same writer. Above
/// this, only each writer's earliest request proceeds. The volume's state stores each request
/// number (six bytes at most) and must fit one record (1 MiB), including the requests in flight
/// when the bound is reached. Two seconds' worth on the fastest disks.
pub const APPLIED_AHEAD_MAX: usize = 128 << 10;

/// Payload that a volume's leader has proposed but not applied, in bytes. Above it, callers wait.
pub const GROUP_INFLIGHT_BYTES_MAX: usize = 32 << 20;

/// Latency from proposal to apply above which a volume admits fewer writes at a time, in
/// milliseconds. Hosts may abandon a write that takes much longer, yet the log still carries it.
pub const INTAKE_MS_MAX: u64 = 1_500;

/// Largest write that is batched, in bytes. For larger ones the per-batch overhead is negligible,
/// so they are proposed while others are in flight.
pub const BATCHING_BYTES_MAX: usize = 16 << 10;

/// A batch of this many writes waits for no more: each write's share of the overhead is then about
/// what the write costs anyway (`benches/README.md`).
pub const BATCHING_WRITES_ENOUGH: usize = 32;

/// How long a batch waits for the next expected write, in microseconds: the time a host on a busy
/// machine takes to see the previous batch's reply and send its next request.
pub const BATCHING_PAUSE_US_MAX: u64 = 1_000;

/// How long a batch waits for expected writes in total, in microseconds: that of one or two
/// batches.
pub const BATCHING_US_MAX: u64 = 3_000;

/// Writes that bypass batching after the first batch that times out.
pub const BATCHING_FREE_WRITES_MIN: u32 = 32;

/// Writes that bypass batching after many timeouts. Waiting then costs far less than a thousandth
/// of their time.
pub const BATCHING_FREE_WRITES_MAX: u32 = 4096;

/// Log kept per volume for lagging followers, in bytes of payload and headers. A follower that
/// misses more can't catch up from the log and is resynced.
pub const GROUP_RETENTION_BYTES_MAX: u64 = 256 << 20;

/// Log kept on a large pool for all volumes together, in bytes. Also the age, in bytes of the hot
/// stream, at which any volume's entry is purged (hazard **segment-reuse**).
pub const POOL_RETENTION_BYTES_MAX: u64 = 1 << 30;

/// Log kept on one pool, as a fraction of its segments. A lagging follower is no reason to refuse
/// writes: it can be resynced.
pub const RETENTION_ONE_IN: u32 = 16;

/// The fraction of that log that is still kept while free segments are scarce. A pool's capacity
/// allows for only this much.
pub const RETENTION_PRESSED_ONE_IN: u64 = 4;

/// Payload of recent log entries kept in memory per pool, in bytes: lets followers and reads of
/// fresh data go without the disk.
pub const LOG_CACHE_BYTES_MAX: usize = 64 << 20;

/// Default memory for blocks that hosts have read, per pool, in bytes. Small: a host with a page
/// cache does not ask twice.
pub const READ_CACHE_BYTES: usize = 64 << 20;

/// Maximum configurable read cache per pool, in bytes (1 TiB): more is a mistake.
pub const READ_CACHE_BYTES_MAX: usize = 1 << 40;

/// The part of the read cache for read-ahead: by default, two windows each of eight readers.
pub const READ_AHEAD_ONE_IN: usize = 4;

/// With fewer bytes for it, nothing is read ahead: windows would be dropped before they are used.
pub const READ_AHEAD_BYTES_MIN: usize = 4 << 20;

/// Blocks of one window of read-ahead (1 MiB): the largest pooled buffer.
pub const READ_AHEAD_BLOCKS_MAX: u32 = 256;

/// Disk reads of one window of read-ahead: a quarter of the ring, so that writes find room there.
pub const READ_AHEAD_RUNS_MAX: usize = 64;

/// Bytes of one AppendEntries message: keeps the receive buffer small and control frames prompt.
pub const APPEND_BYTES_MAX: usize = ENTRY_BLOCKS_MAX * BLOCK_SIZE;

/// Bytes queued to one peer, for all volumes. Beyond this the peer counts as slow: its streams fail
/// and its replicas catch up later.
pub const PEER_QUEUE_BYTES_MAX: usize = 32 << 20;

/// A peer frame, in bytes: one largest entry, or one AppendEntries message, with headers.
pub const PEER_FRAME_BYTES_MAX: usize = 4 << 20;

/// Bytes of one disk write of a stream: bounds how long others wait behind it.
pub const BATCH_WRITE_BYTES_MAX: usize = 4 << 20;

/// Blocks of one replica remembered as applied with damaged payload: all that two crashes can tear.
pub const TORN_BLOCKS_MAX: usize = 2 * BATCH_WRITE_BYTES_MAX / BLOCK_SIZE;

/// Disk operations of one shard in flight at the kernel: more wait their turn. Deep enough for any
/// one device queue, and it keeps the completion queue (twice as long) from ever overflowing.
pub const RING_OPERATIONS_MAX: u32 = 256;

/// How many times in a row a disk operation may return EINTR or EAGAIN without progress before it
/// fails with that error.
pub const RING_PUT_OFF_MAX: u32 = 1000;

/// Body of one record in a batch header, in bytes: the largest entry header (1536) with room for
/// the fields of a moved one. Longer control data travels as payload.
pub const RECORD_BODY_BYTES_MAX: usize = 1664;

/// Replicas with records in one batch: the next header must list them and still have room for the
/// largest record.
pub const BATCH_REPLICAS_MAX: usize = 96;

/// Parts of one disk write of a stream: IOV_MAX of Linux.
pub const BATCH_WRITE_PARTS_MAX: usize = 1024;

/// A stream that has been idle this long, in milliseconds, writes an empty batch: it proves that
/// the last acknowledged batch was durable, so that damage to it is not taken for a torn write.
pub const STREAM_SEAL_IDLE_MS: u64 = 100;

/// How long a replica whose last write is damaged waits for all members to answer before it settles
/// for a majority, in seconds. After a power cut, machines start some tens of seconds apart. One
/// that stays down must not keep the others from serving for longer.
pub const DOUBT_SECONDS_MAX: u64 = 45;

/// A disk write that has not returned after this many milliseconds fails the pool. Far longer than
/// a healthy disk takes, but shorter than a host waits before it abandons the path.
pub const DISK_WRITE_OVERDUE_MS: u64 = 20_000;

/// The step in which a disk write's wait is counted, in milliseconds. Each time the process is
/// stopped, it loses at most this much of [`DISK_WRITE_OVERDUE_MS`].
pub const DISK_WRITE_OVERDUE_STEP_MS: u64 = 1_000;

/// Largest segment, in bytes: amortises the seek of a hard disk and keeps the table small.
pub const SEGMENT_BYTES_MAX: u64 = 32 << 20;

/// Smallest segment, in bytes: the largest entry with its headers, and as much again.
pub const SEGMENT_BYTES_MIN: u64 = 2 << 20;

/// Segments that a pool should have at least: cleaning works on a fine enough grain.
pub const POOL_SEGMENTS_WANTED: u64 = 500;

/// Segments that a pool must have: all reserves, the open segments, and something to use.
pub const POOL_SEGMENTS_MIN: u64 = 32;

/// Free segments kept for votes, epochs and other control records.
pub const RESERVE_CONTROL_SEGMENTS: u32 = 2;

/// Free segments kept for a checkpoint (pages and body), as a fraction of all segments.
pub const RESERVE_CHECKPOINT_ONE_IN: u32 = 32;

/// Minimum number of free segments kept for a checkpoint.
pub const RESERVE_CHECKPOINT_SEGMENTS_MIN: u32 = 4;

/// Free segments kept for the cleaner: it fills one while it empties several.
pub const RESERVE_CLEANER_SEGMENTS: u32 = 2;

/// Free segments kept for trim and delete records.
pub const RESERVE_TRIM_SEGMENTS: u32 = 2;

/// Free segments beyond the reserves that admit no new write, as a fraction of all segments. They
/// absorb writes in flight that were admitted on a space report up to one interval old.
pub const RESERVE_ADMITTED_ONE_IN: u32 = 64;

/// Segments open at any time: hot, its reserved successor, cold, meta, and the last checkpoint.
pub const OPEN_SEGMENTS: u32 = 5;

/// Free segments that the keeper strives to have ready, as a fraction of all segments. Writers use
/// them during the keeper's next pass.
pub const WORKING_ONE_IN: u32 = 32;

/// Minimum number of free segments that the keeper strives to have ready.
pub const WORKING_SEGMENTS_MIN: u32 = 2;

/// Segments that may hold mostly dead map pages before compaction, as a fraction of all segments.
pub const META_ONE_IN: u32 = 64;

/// A pool is full when this percentage of its cleanable space is live. At 85 the cleaner gains a
/// segment from the seven emptiest at worst, and from four when overwrites are random.
pub const CAPACITY_PERCENT: u64 = 85;

/// A resync is staged beside the data it replaces only while this fraction of a pool's capacity
/// stays free. Otherwise writes would be refused because of data that is live only until the resync
/// is installed.
pub const ASIDE_UNTIL_ONE_IN: u64 = 8;

/// A full pool accepts writes again once this fraction of its capacity is free, to avoid flapping.
pub const FULL_UNTIL_ONE_IN: u64 = 64;

/// The last fraction of a pool's capacity is rationed: no volume may take more of it than it leaves
/// free. So the volume that fills the pool stalls, while journals and databases on other volumes
/// keep working.
pub const SHARED_REST_ONE_IN: u64 = 16;

/// Replicas on a pool for each of its segments: their records, some kilobytes each, must fit the
/// body of a checkpoint.
pub const REPLICAS_PER_SEGMENT_MAX: usize = 8;

/// How long a write that fits queues behind larger ones that don't before it overtakes them, in
/// milliseconds. Counts only while no write gets space in that pool. Several passes of the keeper.
pub const SPACE_WAIT_MS_MAX: u64 = 3_000;

/// How long a write waits by default for a pool that is full or frees nothing before it is refused,
/// in seconds: time to trim or delete something. Also the configurable maximum: a node retries a
/// request for at most 300 s, and after that could not report that nothing was written.
pub const NO_SPACE_SECONDS_MAX: u64 = 240;

/// How long one attempt of a write waits for space, in milliseconds, before the leader replies "not
/// proposed, retry". Shorter than the client's timeout: an unanswered attempt may have been
/// proposed, so the write could no longer be refused for lack of space.
pub const SPACE_ATTEMPT_MS_MAX: u64 = 3_500;

/// How long a write keeps its queue position between attempts, in milliseconds: a few round trips
/// to its client.
pub const SPACE_PLACE_MS: u64 = 1_000;

/// How far writers may run ahead of the pace that free space allows, in milliseconds. Waits shorter
/// than the timer's 1 ms resolution would throttle them far more than intended.
pub const SPACE_AHEAD_MS: u64 = 20;

/// Writers are paced so that the free space lasts at least this long, in milliseconds. As it runs
/// out, they slow to the rate at which the keeper frees it instead of stopping. Longer than a pass
/// of the keeper.
pub const SPACE_SPREAD_MS: u64 = 1_000;

/// Bytes of one read of the recovery scan: few enough calls, little memory.
pub const RECOVERY_READ_BYTES: usize = 1 << 20;

/// Body of a vote slot, in bytes: with its header it fits one 512-byte sector, which no disk tears.
pub const VOTE_SLOT_BODY_BYTES_MAX: usize = 448;

/// Changes of the extent map held in memory before they are merged into pages, per pool, in bytes;
/// small pools have [`UNMERGED_ONE_IN`] of their size.
pub const MAP_DELTA_BYTES_MAX: usize = 64 << 20;

/// Map pages that only a checkpoint can release from memory, per pool, in bytes on disk: over it, a
/// checkpoint is due; small pools have [`UNMERGED_ONE_IN`] of their size, half of what is kept free
/// for a checkpoint.
pub const MAP_DIRTY_BYTES_MAX: usize = 64 << 20;

/// Blocks written but not merged, as a fraction of a pool. The data they overwrote still counts as
/// live, and each may need a page of its own at the next checkpoint (the other half of its
/// reserve).
pub const UNMERGED_ONE_IN: u64 = 64;

/// How long a view is kept after a peer last pulled from it, in seconds: longer than a reconnect
/// takes. The view pins data that has been overwritten since.
pub const VIEW_KEPT_SECONDS: u64 = 60;

/// How much a full pool may grow after a view is taken, as a fraction of its capacity, before the
/// view is dropped and the peer continues from a newer one. Less than the cleaner's working space.
pub const VIEW_GROWTH_ONE_IN: u64 = 64;

/// Longest wait for one replica to apply entries that another has applied, in milliseconds.
/// Replicas are milliseconds apart, unless one is cut off from the leader.
pub const VIEW_WAIT_MS_MAX: u64 = 500;

/// How often a pool's keeper checks for work without being woken, in milliseconds.
pub const KEEPER_PERIOD_MS: u64 = 1000;

/// While free segments are scarce, the cleaner skips segments with more than this percentage live.
/// At 90% it writes nine blocks to gain one.
pub const CLEANER_VICTIM_LIVE_PERCENT_MAX: u32 = 90;

/// The same threshold while there is no hurry: each block moved must gain at least one.
pub const CLEANER_VICTIM_LIVE_PERCENT_EARLY: u32 = 50;

/// Segments emptied between two checkpoints, as a fraction of all segments. They become free only
/// after the second checkpoint.
pub const CLEANER_VICTIMS_ONE_IN: u32 = 32;

/// The lower bound of that number of segments.
pub const CLEANER_VICTIMS_MIN: u32 = 4;

/// How long the cleaner skips a segment that it could not empty, in seconds: each attempt has to
/// read the segment.
pub const CLEANER_STUCK_SECONDS: u64 = 60;

/// How long the search for orphans skips a segment with an unreadable header, in seconds: longer
/// than a disk's reset, and seldom enough not to wear a disk that is failing.
pub const ORPHAN_RETRY_SECONDS: u64 = 600;

/// Segments that a checkpoint lists as still to be searched for orphans: about one block of it.
/// With more, a restart begins the search anew.
pub const ORPHAN_SEGMENTS_SAVED_MAX: usize = 1024;

/// Bytes of a volume that one block status reply covers. Each block is looked up, and the result
/// must fit one peer message however fragmented the range is.
pub const STATUS_BYTES_MAX: u64 = 256 << 20;

/// Bytes discarded per second on a device. Segments become free no faster on most disks, and a
/// device with slow discards can serve other I/O in between.
pub const DISCARD_BYTES_PER_SECOND: u64 = 256 << 20;

/// Zeroes of one write to a pool file's unwritten space, in bytes: what a host's flush may wait
/// for.
pub const PREWRITE_STEP_BYTES: u64 = 1 << 20;

/// Such writes in a tenth of a second, at most: 200 MiB a second, a part of what a solid-state disk
/// takes. A slower disk sets the pace itself, because one is in flight at a time.
pub const PREWRITE_ROUND_STEPS: u32 = 20;

/// Free segments that are kept written while hosts use the pool: more than they fill in a round.
pub const PREWRITE_NEAR_SEGMENTS: u64 = 4;

/// Free space that an idle pool writes ahead, in bytes, but no more than hosts have written since
/// the start: a pool that is hardly used stays unwritten. Some seconds of a fast writer.
pub const PREWRITE_FAR_BYTES_MAX: u64 = 1 << 30;

/// Log written per second above which nothing is written ahead, in bytes. Writes that large pay
/// less for new extents than they would for sharing the disk with as many zeroes.
pub const PREWRITE_BUSY_BYTES_PER_SECOND: u64 = 24 << 20;

/// Default scrub period, in which a whole pool is read once, in days. Disks and file systems are
/// commonly scrubbed monthly.
pub const SCRUB_DAYS: u64 = 28;

/// Longest configurable scrub period, in days.
pub const SCRUB_DAYS_MAX: u64 = 365;

/// Minimum scrub rate, in bytes per second: too low for a disk or host to notice. A small pool
/// finishes within its period even if its node is restarted often.
pub const SCRUB_BYTES_PER_SECOND_MIN: u64 = 1 << 20;

/// Maximum background scrub rate, in bytes per second, however large the pool: a fraction of the
/// slowest disk's throughput.
pub const SCRUB_BYTES_PER_SECOND_MAX: u64 = 64 << 20;

/// Bytes that a scrub reads at a time: what a host's request may have to wait for.
pub const SCRUB_READ_BYTES: usize = 256 << 10;

/// Unrepaired scrub findings that a pool remembers and rechecks. All findings are logged.
pub const SCRUB_FINDINGS_MAX: usize = 1000;

/// Bytes of a segment that the cleaner reads at a time to find batch headers.
pub const CLEANER_READ_BYTES: usize = 256 << 10;

/// Pages of the extent map cached in memory, per pool, in bytes.
pub const MAP_CACHE_BYTES_MAX: usize = 256 << 20;

/// Log written since the last checkpoint that triggers the next one, in bytes: bounds recovery
/// (read at start) to well under 2 s on a disk that reads 500 MB/s.
pub const CHECKPOINT_LOG_BYTES: u64 = 256 << 20;

/// The same trigger on small pools, as a fraction of all segments: that log can't be freed or
/// cleaned yet.
pub const CHECKPOINT_LOG_ONE_IN: u32 = 32;

/// Snapshots of one volume, hidden ones and deleted bases included. A resync's offer lists them
/// all, and a look-up in the oldest may read a record of each.
pub const VOLUME_SNAPSHOTS_MAX: usize = 1024;

/// Ranges (MiB) of a map that one step of tidying works on. Merges and checkpoints wait for a step.
pub const TIDY_RANGES: usize = 256;

/// Pause between two steps of tidying, in milliseconds, unless the pool is short of space. A step
/// takes about as long, so hosts keep half of the thread and of the disk.
pub const TIDY_PAUSE_MS: u64 = 10;

/// Bases below a clone. A read of a block that none of them has written looks it up in each.
pub const CLONE_DEPTH_MAX: u32 = 8;

/// Use of a pool, in percent of its capacity, from which its volumes get no new snapshot or clone.
/// After either, an overwrite takes new space, and on a full pool it would have to wait.
pub const SNAPSHOT_POOL_PERCENT_MAX: u64 = 85;

/// Longest trim of a clone in one log entry, in blocks (256 MiB). It leaves a record for each MiB
/// in which the base has data, and apply must not take long.
pub const CLONE_TRIM_BLOCKS_MAX: u64 = 1 << 16;

/// Size of the cluster state at which no more volumes or snapshots are created, in bytes: some
/// 14,000 volumes, or 28,000 snapshots. A member that was away for long gets the whole state in one
/// peer frame; the rest of the frame is left for leases and nodes.
pub const CLUSTER_STATE_BYTES_MAX: usize = 3 << 20;

/// Groups with a replica on one pool: slots in the pool's vote table.
pub const POOL_REPLICAS_MAX: usize = 4096;

/// Idle groups of a shard that stay awake for the usual time, and groups that elect a leader at the
/// same time after a start. An idle group that is awake costs about a thousandth of a core.
pub const GROUPS_AWAKE_MAX: usize = 64;

/// Raft's ticks wait for the next multiple of this, in milliseconds. The heartbeats and votes of a
/// shard's groups then leave together, in one write to each peer. Small against the spread of
/// election timeouts, or members would campaign at the same time.
pub const TICK_GRID_MS: i64 = 10;

/// Nodes of a cluster group that bootstraps statically.
pub const CLUSTER_NODES_MAX: usize = 5;

/// NBD clients connected to one node: well within its file descriptors and memory.
pub const NBD_CONNECTIONS_MAX: usize = 1024;

/// NVMe connections to one shard: 20 hosts with 100 volumes each, and two connections per path.
pub const NVME_CONNECTIONS_MAX: usize = 4096;

/// NVMe connections beyond [`NVME_CONNECTIONS_MAX`] that are still read: they may be on their way
/// to another shard, and a host must be able to replace its own path, or learn why it is refused.
pub const NVME_PASSING_MAX: usize = NVME_CONNECTIONS_MAX / 16;

/// NVMe controllers of one node in one subsystem: the 16-bit ids are divided among 1,000 nodes.
pub const NVME_CONTROLLERS_MAX: u16 = 64;

/// Memory guaranteed to each NVMe I/O queue, in bytes: 256 MiB at the connection limit.
pub const NVME_CONNECTION_OWN_BYTES: usize = 128 << 10;

/// Entries of an NVMe queue: Linux's default.
pub const NVME_QUEUE_ENTRIES_MAX: u16 = 128;

/// Ranges of one NVMe trim command that run at a time. Each takes 7 KiB while it runs.
pub const NVME_TRIMS_AT_ONCE_MAX: usize = 4;

/// Requests of one shard to open an NVMe path that run at a time: each may wake a volume.
pub const NVME_PATHS_OPENING_MAX: usize = 32;

/// Blocks that one NVMe command trims or zeroes: 4 GiB as with NBD, done well within Linux's 30 s.
pub const NVME_TRIM_BLOCKS_MAX: u32 = 1 << 20;

/// Seconds that an NVMe host may take for each step until its queues stand. Linux takes a few ms.
pub const NVME_HANDSHAKE_SECONDS_MAX: u64 = 10;

/// Time that an NBD client may take to attach, in seconds, so that a silent client can't hold a
/// connection for longer.
pub const NBD_HANDSHAKE_SECONDS_MAX: u64 = 60;

/// How long opening an NBD export waits for the volume's leader before it fails with a message, in
/// seconds. With Raft's default timing that is five times as long as an election or a start of all
/// nodes; with slower timing the wait is [`NBD_OPEN_ELECTIONS`] elections. A client that does not
/// retry must survive a failover, and one with other servers must get its refusal soon.
pub const NBD_OPEN_SECONDS_MAX: u64 = 10;

/// The same wait, in elections of the longest configured duration: two fail and one succeeds.
pub const NBD_OPEN_ELECTIONS: u32 = 3;

/// The path of a Unix socket, in bytes: Linux's limit.
pub const UNIX_PATH_BYTES_MAX: usize = 107;

/// The send buffer of a client's Unix socket, in bytes; Linux doubles it. Its default holds less
/// than two replies of 128 KiB. Only what the client has not read takes memory.
pub const UNIX_SEND_BYTES: usize = 1 << 20;

/// How long the other end may acknowledge nothing, not even keep-alive probes, before a TCP
/// connection fails, in seconds. A host that loses power stays silent for ever, and its attachment
/// would lock out every other host. Longer than most network partitions last.
pub const TCP_SILENCE_SECONDS_MAX: u32 = 30;

/// Length of a volume's name, in bytes: a DNS label, as Kubernetes names are.
pub const NAME_BYTES_MAX: usize = 63;

/// Concurrent leases of one volume: hosts that read it, or that write a shared raw block volume.
/// More than any shared-disk file system supports; each is fenced by an entry in the volume's log.
pub const LEASES_PER_VOLUME_MAX: usize = 64;

/// Length of a host's name in a lease, in bytes: a DNS name, as Kubernetes nodes have.
pub const HOST_NAME_BYTES_MAX: usize = 253;

/// Length of the reason of a forced lease, in bytes: a sentence or two.
pub const LEASE_REASON_BYTES_MAX: usize = 256;

/// Length of the type of a file system in a volume's record of what it holds, in bytes: `ext4`.
pub const FS_TYPE_BYTES_MAX: usize = 32;

/// Length of a node's name, in bytes: a DNS subdomain, as Kubernetes nodes have.
pub const NODE_NAME_BYTES_MAX: usize = 253;

/// Length of a peer address, in bytes: a DNS name, a colon and a port, with room for brackets.
pub const PEER_ADDRESS_BYTES_MAX: usize = 264;

/// Labels of one node: what topology needs and some more; the whole cluster state stays small.
pub const NODE_LABELS_MAX: usize = 64;

/// Length of a label's key and of its value, in bytes: a Kubernetes label key has at most 317.
pub const LABEL_BYTES_MAX: usize = 317;

/// Pools that one node can ever have registered, lost ones included: the state stays small.
pub const NODE_POOLS_MAX: usize = 64;

/// Pools that one node serves at a time, each with its own shard and thread: more disks than most
/// storage nodes have.
pub const NODE_SHARDS_MAX: usize = 16;

/// Commands queued from a node's other shards to shard 0; further callers wait. Shard 0 proposes
/// those it has dequeued concurrently, each for at most ten seconds. A shard has one command of its
/// own at a time, plus one for each peer whose pool was rolled back.
pub const SHARD_PROPOSALS_MAX: usize = 64;

/// Connections queued for hand-over to one shard; a shard that does not accept them gets no more.
/// Covers the burst when a peer or a host comes back.
pub const SHARD_HAND_OVERS_MAX: usize = 256;

/// Attempts to read a block that determines the end of the log, before it counts as damaged. If a
/// disk fails every third read, fewer than one block in ten million is misjudged.
pub const RECOVERY_READ_ATTEMPTS: u32 = 16;

/// The fraction of its time that a shard spends counting its volumes' used space, disk waits
/// included. That covers thousands of MiB a second if the map is in memory, and a read or two on a
/// spinning disk.
pub const RECOUNT_TIME_ONE_IN: u32 = 50;

/// Lines that one log statement may emit in a burst: one per volume on most nodes.
pub const LOG_BURST_LINES: u32 = 200;

/// Lines per minute that a log statement may emit after its burst: under 2 MB a day.
pub const LOG_LINES_PER_MINUTE: u32 = 4;

/// A request to the administration interface, in bytes: the largest holds a few names.
pub const ADMIN_REQUEST_BYTES_MAX: usize = 64 << 10;

/// Head of an HTTP request for metrics or health, in bytes: scrapers send a few hundred.
pub const HTTP_HEAD_BYTES_MAX: usize = 16 << 10;

/// Connections for metrics and health at a time: a scraper, a kubelet and some people.
pub const HTTP_CONNECTIONS_MAX: usize = 32;
