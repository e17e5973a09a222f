//! The limits of this crate, each with its unit and its reason (guarantee **bounded**).

use ballast_block::geometry::BLOCK_SIZE;
use ballast_block::limits::ENTRY_BLOCKS_MAX;

/// Log kept on one pool, as a fraction of its segments. A lagging follower is no reason to refuse
/// writes: it can be resynced.
pub const RETENTION_ONE_IN: u32 = 16;

/// The fraction of that log that is still kept while free segments are scarce. A pool's capacity
/// allows for only this much.
pub const RETENTION_PRESSED_ONE_IN: u64 = 4;

/// Payload of recent log entries kept in memory per pool, in bytes: lets followers and reads of
/// fresh data go without the disk.
pub const LOG_CACHE_BYTES_MAX: usize = 64 << 20;

/// The part of the read cache for read-ahead: by default, two windows each of eight readers.
pub const READ_AHEAD_ONE_IN: usize = 4;

/// With fewer bytes for it, nothing is read ahead: windows would be dropped before they are used.
pub const READ_AHEAD_BYTES_MIN: usize = 4 << 20;

/// Blocks of one window of read-ahead (1 MiB): the largest pooled buffer.
pub const READ_AHEAD_BLOCKS_MAX: u32 = 256;

/// Disk reads of one window of read-ahead: a quarter of the ring, so that writes find space there.
pub const READ_AHEAD_RUNS_MAX: usize = 64;

/// Bytes of one AppendEntries message: keeps the receive buffer small and control frames prompt.
pub const APPEND_BYTES_MAX: usize = ENTRY_BLOCKS_MAX * BLOCK_SIZE;

/// Bytes that a stream writes before it reports any as durable: bounds how long others wait.
pub const BATCH_WRITE_BYTES_MAX: usize = 4 << 20;

/// What a request costs a pool beyond its payload, in bytes: the shard's CPU time.
pub const TURNS_REQUEST_BYTES: u64 = 16 << 10;

/// The cost that a replica may have in flight without taking turns, in bytes: a database's commit.
pub const TURNS_LIGHT_BYTES: u64 = 128 << 10;

/// The least cost that the other replicas of a pool may have in flight together, in bytes: one
/// largest write on the disk, and one to follow it.
pub const TURNS_DEPTH_BYTES_MIN: u64 = 2 << 20;

/// They may have what the pool completes in this many of its shortest flushes. That keeps a slow
/// disk busy, and bounds by what factor they delay a light replica on any disk.
pub const TURNS_DEPTH_FLUSHES: u32 = 4;

/// Or in this time, in microseconds. A fast disk needs that much to cover the shard's own delays.
pub const TURNS_DEPTH_US_MIN: u64 = 2_000;

/// Over how long the pool's rate is measured, in milliseconds: many flushes, even on a hard disk.
pub const TURNS_WINDOW_MS: u64 = 100;

/// After this long without requests of another replica, one has the pool to itself, in seconds.
pub const TURNS_SHARED_SECONDS: u64 = 10;

/// Blocks of one replica remembered as applied with damaged payload: all that two crashes can tear.
pub const TORN_BLOCKS_MAX: usize = 2 * BATCH_WRITE_BYTES_MAX / BLOCK_SIZE;

/// Body of one record in a batch header, in bytes: the largest entry header (1536) with space for
/// the fields of a moved one. Longer control data travels as payload.
pub const RECORD_BODY_BYTES_MAX: usize = 1664;

/// Replicas with records in one batch: the next header must list them and still have space for the
/// largest record.
pub const BATCH_REPLICAS_MAX: usize = 96;

/// Parts of one disk write of a stream: IOV_MAX of Linux.
pub const BATCH_WRITE_PARTS_MAX: usize = 1024;

/// A stream that has been idle this long, in milliseconds, writes an empty batch: it proves that
/// the last acknowledged batch was durable, so that damage to it is not taken for a torn write.
pub const STREAM_SEAL_IDLE_MS: u64 = 100;

/// A disk counts as stalled once an operation has waited for this many milliseconds.
pub const DISK_STALLED_MS: u64 = 5_000;

/// The pool fails if a write has not returned after this many milliseconds, or no read has. Far
/// longer than a healthy disk takes, but shorter than a host waits before it abandons the path.
pub const DISK_OVERDUE_MS: u64 = 20_000;

/// The step in which the wait for a disk is counted, in milliseconds. Each time the process is
/// stopped, it loses at most this much of [`DISK_OVERDUE_MS`].
pub const DISK_WAIT_STEP_MS: u64 = 1_000;

/// Largest segment, in bytes: amortises the seek of a hard disk and keeps the table small.
pub const SEGMENT_BYTES_MAX: u64 = 32 << 20;

/// Segments that a pool should have at least: cleaning works on a fine enough grain.
pub const POOL_SEGMENTS_WANTED: u64 = 500;

/// The fewest segments by which a pool grows. Its reserves rise in steps, so fewer could lower its
/// capacity.
pub const GROWTH_SEGMENTS_MIN: u32 = 16;

/// The most segments to which a pool grows whose segments are under the largest size: as many as a
/// new pool of 2 TiB has. The keeper's work and the table's memory grow with their number.
pub const SMALL_SEGMENTS_MAX: u32 = 1 << 16;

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

/// How much a full pool may grow after a pin is taken, as a fraction of its capacity, before the
/// pin is dropped and the peer continues from a newer one. Less than the cleaner's working space.
pub const PIN_GROWTH_ONE_IN: u64 = 64;

/// How often a pool's keeper checks for work without being woken, in milliseconds.
pub const KEEPER_PERIOD_MS: u64 = 1000;

/// While free segments are scarce, the cleaner skips segments with more than this percentage live.
/// At 90% it writes nine blocks to gain one.
pub const CLEANER_VICTIM_LIVE_PERCENT_MAX: u32 = 90;

/// The same threshold shortly before that: each block moved must gain at least one.
pub const CLEANER_VICTIM_LIVE_PERCENT_LATE: u32 = 50;

/// The same while there is no hurry. A fuller segment can wait, and more of it dies meanwhile.
pub const CLEANER_VICTIM_LIVE_PERCENT_EARLY: u32 = 10;

/// Segments emptied between two checkpoints, as a fraction of all segments. They become free only
/// after the second checkpoint.
pub const CLEANER_VICTIMS_ONE_IN: u32 = 32;

/// The lower bound of that number of segments.
pub const CLEANER_VICTIMS_MIN: u32 = 4;

/// Their size at most, in bytes: some seconds of a disk. Until a pass ends, writers get no space
/// back, and no checkpoint shortens the log that a restart replays.
pub const CLEANER_VICTIMS_BYTES_MAX: u64 = 1 << 30;

/// How long the cleaner skips a segment that it could not empty, in seconds: each attempt has to
/// read the segment.
pub const CLEANER_STUCK_SECONDS: u64 = 60;

/// Damaged blocks that the cleaner remembers for repair, per replica. The scrub finds the rest.
pub const FOUND_BLOCKS_MAX: usize = 64;

/// The collector of leaked blocks rests this many times as long as its last pass took, because a
/// pass reads every page of every map.
pub const RECLAIM_TIME_ONE_IN: u32 = 10;

/// Lost blocks that one trim leaves tombstones for (256 MiB): apply must not take long. If it meets
/// more, they stay lost.
pub const LOST_TRIM_BLOCKS_MAX: u64 = 1 << 16;

/// Longest pause between two attempts to read abandoned map pages again. A read of a bad sector can
/// stall a disk for seconds.
pub const REREAD_PAUSE_SECONDS_MAX: u64 = 60;

/// Runs of a clone's base that its list of long trims holds: some 20 KiB of a checkpoint. Further
/// trims leave tombstones.
pub const HIDDEN_RUNS_MAX: usize = 1024;

/// A trim of this many blocks (256 MiB) goes into that list even if it is full. The volume's size
/// bounds their number.
pub const HIDDEN_ALWAYS_BLOCKS: u64 = 1 << 16;

/// Ids of dropped replicas that a pool lists; older ones are refused by a floor. Four times as many
/// as a pool holds replicas, and some 50 KiB of a checkpoint.
pub const DROPPED_IDS_MAX: usize = 1 << 14;

/// Bytes discarded per second on a device. Segments become free no faster on most disks, and a
/// device with slow discards can serve other I/O in between.
pub const DISCARD_BYTES_PER_SECOND: u64 = 256 << 20;

/// While hosts use a pool, an erasure takes one part in this many of the time.
pub const ERASE_TIME_ONE_IN: u32 = 4;

/// Rounds without an erased segment after which an erasure reports its obstacle. The pauses between
/// them add up to seven seconds, which is enough for a purge.
pub const ERASE_IDLE_ROUNDS: u32 = 7;

/// The longest pause between two such rounds, in seconds. Each costs a checkpoint.
pub const ERASE_RETRY_SECONDS_MAX: u64 = 30;

/// Zeroes of one write to a free segment, in bytes: what a host's flush may wait for.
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

/// Bytes that a scrub reads at a time: what a host's request may have to wait for.
pub const SCRUB_READ_BYTES: usize = 256 << 10;

/// Disk reads in flight for those bytes, if they are scattered: a sixteenth of the ring.
pub const SCRUB_READS_MAX: usize = 16;

/// Bytes of a segment that the cleaner reads at a time: the largest pooled buffer.
pub const CLEANER_READ_BYTES: usize = 1 << 20;

/// Bytes that may wait for the disk before the cleaner waits for its own earlier moves. It reads
/// faster than a disk writes, and would otherwise keep a whole pass in memory.
pub const CLEANER_PENDING_BYTES_MAX: u64 = BATCH_WRITE_BYTES_MAX as u64;

/// Pages of the extent map cached in memory, per pool, in bytes.
pub const MAP_CACHE_BYTES_MAX: usize = 256 << 20;

/// Log written since the last checkpoint that triggers the next one, in bytes: bounds recovery
/// (read at start) to well under 2 s on a disk that reads 500 MB/s.
pub const CHECKPOINT_LOG_BYTES: u64 = 256 << 20;

/// The same trigger on small pools, as a fraction of all segments: that log can't be freed or
/// cleaned yet.
pub const CHECKPOINT_LOG_ONE_IN: u32 = 32;

/// Ranges (MiB) of a map that one step of pruning works on. Merges and checkpoints wait for a step.
pub const PRUNE_RANGES: usize = 256;

/// Pause between two steps of pruning, in milliseconds, unless the pool is short of space. A step
/// takes about as long, so hosts keep half of the thread and of the disk.
pub const PRUNE_PAUSE_MS: u64 = 10;

/// Attempts to read a block that determines the end of the log, before it counts as damaged. If a
/// disk fails every third read, fewer than one block in ten million is misjudged.
pub const RECOVERY_READ_ATTEMPTS: u32 = 16;

// One AppendEntries message holds at least one largest entry.
const _: () = assert!(ENTRY_BLOCKS_MAX * BLOCK_SIZE <= APPEND_BYTES_MAX);

/// Payloads that a cache remembers having turned away: a megabyte of memory.
pub const CACHE_REFUSALS_MAX: usize = 1 << 16;

/// The latest terms that a replica remembers, in about 1 KiB. Its whole history has at most ten
/// times as many (docs/decisions/0051-term-ids.md).
pub const TERMS_KEPT_MAX: usize = 32;

/// How long the times of writes are kept, in seconds: long enough that one stall does not show.
pub const WRITE_TIMES_KEPT_SECONDS: u64 = 60;

/// The fewest of those seconds that must have had a write, for their times to say anything.
pub const WRITE_TIMES_BUSY_SECONDS_MIN: usize = 10;

/// How long a failed read is held against its disk, in seconds. A sound disk loses a sector now and
/// then.
pub const READ_ERRORS_KEPT_SECONDS: u64 = 86_400;

/// Segments with failed reads that are remembered: more than it takes to call a disk failing.
pub const READ_ERRORS_KEPT_MAX: usize = 64;

/// Writes that share one entry. Its header must fit [`crate::entry::ENTRY_HEADER_BYTES_MAX`].
pub const JOINED_WRITES_MAX: usize = 32;

/// Their payload, in blocks: four each. To copy a larger write costs what its own entry would.
pub const JOINED_BLOCKS_MAX: usize = 4 * JOINED_WRITES_MAX;

/// What each block counts for in a resync's page of trims, in bytes: several times the record of a
/// trim. Such a page has no data, so counting whole blocks would only cost round trips.
pub const HOLE_RECORD_BYTES: usize = 256;

/// MiB with changes in one page of changed blocks. At 128 runs each, it fits a peer frame.
pub const CHANGED_RANGES_MAX: u32 = 256;

/// Time after which such a page ends early: a slow disk must answer within a call's time-out.
pub const CHANGED_PAGE_TIME: std::time::Duration = std::time::Duration::from_millis(500);

/// Blocks (16 GiB) that are searched for changes before the shard's other tasks run. That takes
/// under a millisecond.
pub const CHANGED_SEARCH_BLOCKS: u64 = 1 << 22;

/// Different excerpts of offered states that a partly resynced replica keeps, of about a KiB each.
/// It takes a change of keys between two interrupted resyncs to add one. The oldest goes first.
pub const OFFERED_EXCERPTS_MAX: usize = 16;
