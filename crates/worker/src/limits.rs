//! What bounds a worker's memory, and when it does what.

use std::time::Duration;

use ballast_cluster::limits::JOB_CALL_BLOCKS_MAX;

/// Jobs that one worker does at once. Each may take a core and 256 MiB.
pub const JOBS_MAX: usize = 4;

/// Time between a job's reports. Each is an entry of the cluster's log.
pub const REPORT_EVERY: Duration = Duration::from_secs(5);

/// Time before a call that no node has answered is made again.
pub const PAUSE: Duration = Duration::from_secs(1);

/// How long a job repeats a call before it gives up: longer than an election and a restart.
pub const UNANSWERED_MAX: Duration = Duration::from_mins(1);

/// Time between looks at which nodes there are, and whether the cluster knows the repositories.
pub const LOOK_EVERY: Duration = Duration::from_secs(10);

/// Reads of a snapshot that are under way, so that the node reads while the worker compresses.
pub const READS_MAX: usize = 3;

/// Blocks that a backup plans ahead of what it has read.
pub const BLOCKS_AHEAD: u64 = (READS_MAX as u64 + 1) * JOB_CALL_BLOCKS_MAX;

/// What a backup reads at first, however much that slows hosts, in bytes a second. With twice as
/// much, nodes that share two cores with the worker add half to the 99th percentile.
pub const LEAST_RATE: u64 = 2 << 20;

/// How often that doubles while a backup gives way: to more than a worker can take.
pub const LEAST_RATE_DOUBLINGS: u128 = 10;

/// A backup gives way for at most the time since the last one, divided by this. That leaves most of
/// a schedule's period for copying at full speed.
pub const GIVE_WAY_DIVISOR: u32 = 4;

/// Time between a backup's questions for its rate. A node takes a second without one for its end.
pub const ASK_RATE_EVERY: Duration = Duration::from_millis(200);

/// A read of a backup that gives way has what its rate allows in this time.
pub const READ_TIME: Duration = Duration::from_millis(8);

/// Catalogs that are read at once to find a name.
pub const CATALOGS_AT_ONCE: usize = 8;

/// Series in one page of a list: a few seconds of a distant store.
pub const PAGE_SERIES_MAX: usize = 200;

/// Backups after which such a page ends. With one more series it stays under 2 MiB.
pub const PAGE_BACKUPS_MAX: usize = 5_000;

/// Lost ranges that a restore names in its note. The worker's log has them all.
pub const LOSSES_NOTED_MAX: usize = 8;
