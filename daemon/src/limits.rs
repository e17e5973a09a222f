//! This crate's memory budgets, and the limits that several of its files share (guarantee
//! **bounded**).

use ballast_block::limits::CONNECTION_INFLIGHT_BYTES_MAX;
use ballast_block::limits::NBD_REQUEST_BYTES_MAX;
use ballast_node::limits::NBD_CONNECTIONS_MAX;

/// Minimum configurable request memory per pool of a node, in bytes: the largest request must fit.
pub const REQUEST_MEMORY_BYTES_MIN: usize = NBD_REQUEST_BYTES_MAX;

/// Maximum configurable request memory per pool, in bytes (64 GiB): every connection at its
/// in-flight limit. More is never used, so a larger number is a mistake.
pub const REQUEST_MEMORY_BYTES_MAX: usize = NBD_CONNECTIONS_MAX * CONNECTION_INFLIGHT_BYTES_MAX;

/// Maximum configurable read cache per pool, in bytes (1 TiB): more is a mistake.
pub const READ_CACHE_BYTES_MAX: usize = 1 << 40;

/// Default scrub period, in which a whole pool is read once, in days. Disks and file systems are
/// commonly scrubbed monthly.
pub const SCRUB_DAYS: u64 = 28;

/// A request to the administration interface, in bytes: the largest holds a few names.
pub const ADMIN_REQUEST_BYTES_MAX: usize = 64 << 10;

/// A backup worker's request, in bytes: 2 MiB of blocks or of a list of backups, with room to
/// spare.
pub const WORKER_REQUEST_BYTES_MAX: usize = 3 << 20;

/// Connections for metrics and health at a time: a scraper, a kubelet and some people.
pub const HTTP_CONNECTIONS_MAX: usize = 64;

/// Seconds after which a connection for administration, metrics or health that has sent nothing is
/// dropped. Clients send at once. Also the time for a TLS handshake.
pub const FIRST_WORD_SECONDS_MAX: u64 = 10;

/// The same for one that has fallen silent. A gRPC client that lives answers pings meanwhile.
pub const SILENCE_SECONDS_MAX: u64 = 60;

/// A configuration file, in bytes: the largest has two thousand. A larger one is another file.
pub const CONFIG_BYTES_MAX: u64 = 1 << 20;

/// The end of the log that is kept for a support bundle, in bytes: about a thousand lines.
pub const LOG_TAIL_BYTES_MAX: usize = 256 << 10;
