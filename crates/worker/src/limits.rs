use std::time::Duration;

use ballast_cluster::limits::JOB_CALL_BLOCKS_MAX;

/// Jobs that a program does at once in each of so many repositories. Each job may take a core and
/// 256 MiB. With fewer than two, a restore would wait for any long backup.
pub fn jobs_max(repositories: usize) -> usize {
    if repositories == 1 { 4 } else { 2 }
}

/// Time before a call that no node has answered is made again.
pub const PAUSE: Duration = Duration::from_secs(1);

/// Reads of a snapshot that are under way, so that the node reads while the worker compresses.
pub const READS_MAX: usize = 3;

/// Blocks that a backup plans ahead of what it has read.
pub const BLOCKS_AHEAD: u64 = (READS_MAX as u64 + 1) * JOB_CALL_BLOCKS_MAX;

/// Catalogs that are read at once to find a name.
pub const CATALOGS_AT_ONCE: usize = 8;
