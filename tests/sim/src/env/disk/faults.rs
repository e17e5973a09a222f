//! Fault settings of a simulated disk.

use std::path::PathBuf;

/// What goes wrong on a disk. Rates are chances in a million per operation.
#[derive(Clone, Debug)]
pub struct DiskFaults {
    /// Shortest latency in milliseconds.
    pub latency_min_ms: u64,
    /// Longest latency in milliseconds.
    pub latency_max_ms: u64,
    /// Operations that take [`DiskFaults::tail_ms`] longer.
    pub tail_rate: u64,
    /// How much longer, in milliseconds.
    pub tail_ms: u64,
    /// Write throughput in bytes per millisecond, shared by all writes; 0 for no limit.
    pub write_bytes_per_ms: u64,
    /// The same for reads, which share the disk's time with the writes.
    pub read_bytes_per_ms: u64,
    /// How much longer than that every read takes, in milliseconds.
    pub read_delay_ms: u64,
    /// Reads that fail.
    pub read_error_rate: u64,
    /// Writes that fail, and may be there in part.
    pub write_error_rate: u64,
    /// Planted bug: writes that are reported complete and never land.
    pub lose_completed: u64,
    /// A crash loses all writes in flight.
    pub lose_in_flight: bool,
    /// Confirmed writes that a crash reverts, among those made since this was set. The crash also
    /// loses all writes in flight.
    pub forgets: Option<Forgets>,
    /// The only file that these faults affect. `None`: all files.
    pub only: Option<PathBuf>,
}

impl Default for DiskFaults {
    fn default() -> Self {
        Self {
            latency_min_ms: 1,
            latency_max_ms: 3,
            tail_rate: 0,
            tail_ms: 0,
            write_bytes_per_ms: 0,
            read_bytes_per_ms: 0,
            read_delay_ms: 0,
            read_error_rate: 0,
            write_error_rate: 0,
            lose_completed: 0,
            lose_in_flight: false,
            forgets: None,
            only: None,
        }
    }
}

/// Which confirmed writes a disk loses in a crash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Forgets {
    /// Writes, counted from the last one back.
    pub writes: usize,
    /// Lowest file offset affected. The latest write below it, and all earlier writes, are kept.
    pub from: u64,
}
