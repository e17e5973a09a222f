//! The limits of this crate, each with its unit and its reason (guarantee **bounded**).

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

/// Longest configurable scrub period, in days.
pub const SCRUB_DAYS_MAX: u64 = 365;

/// Length of the type of a file system in a volume's record of what it holds, in bytes: `ext4`.
pub const FS_TYPE_BYTES_MAX: usize = 32;

/// Lines that one log statement may emit in a burst: one per volume on most nodes.
pub const LOG_BURST_LINES: u32 = 200;

/// The same for the blocks that `--skip-damaged` replaces by zeroes, a line each. They are the only
/// record of that, and so many still fit the 10 MiB of log that Kubernetes keeps in one file.
pub const LOG_BURST_SKIPPED_BLOCKS: u32 = 40_000;

/// Lines per minute that a log statement may emit after its burst: under 2 MB a day.
pub const LOG_LINES_PER_MINUTE: u32 = 4;

/// A request to the administration interface, in bytes: the largest holds a few names.
pub const ADMIN_REQUEST_BYTES_MAX: usize = 64 << 10;

/// A backup worker's request, in bytes: 2 MiB of blocks or of a list of backups, with room to
/// spare.
pub const WORKER_REQUEST_BYTES_MAX: usize = 3 << 20;

/// Head of an HTTP request for metrics or health, in bytes: scrapers send a few hundred.
pub const HTTP_HEAD_BYTES_MAX: usize = 16 << 10;

/// Connections for metrics and health at a time: a scraper, a kubelet and some people.
pub const HTTP_CONNECTIONS_MAX: usize = 64;

/// Connections for administration at a time: the CSI driver keeps one on every host. Idle ones
/// make room, and their clients connect again when they have a request.
pub const ADMIN_CONNECTIONS_MAX: usize = 512;

/// Seconds after which a connection for administration, metrics or health that has sent nothing is
/// dropped. Clients send at once. Also the time for a TLS handshake.
pub const FIRST_WORD_SECONDS_MAX: u64 = 10;

/// The same for one that has fallen silent. A gRPC client that lives answers pings meanwhile.
pub const SILENCE_SECONDS_MAX: u64 = 60;

/// Length of an error's text in a gRPC answer, in characters. It travels in a header, of which
/// clients take 16 KiB, and a character may be escaped to 12 bytes.
pub const ERROR_CHARS_MAX: usize = 1200;

/// A configuration file, in bytes: the largest has two thousand. A larger one is another file.
pub const CONFIG_BYTES_MAX: u64 = 1 << 20;

/// Jobs in a shard's queue. Further callers wait for a slot.
pub const SHARD_JOBS_MAX: usize = 64;

/// Requests of one administration connection that are worked on at a time. Further ones wait.
pub const ADMIN_REQUESTS_MAX: usize = 32;

/// Longest maintenance, in seconds. Nothing of the node is repaired meanwhile, and no alert fires.
pub const MAINTENANCE_SECONDS_MAX: u32 = 24 * 3600;

/// The end of the log that is kept for a support bundle, in bytes: about a thousand lines.
pub const LOG_TAIL_BYTES_MAX: usize = 256 << 10;

/// Volumes that are asked to rewrap their keys at a time. Each wakes its group.
pub const REWRAPS_MAX: usize = 32;

/// Longest wait for Vault, in seconds. The node's other keys are not reread meanwhile.
pub const VAULT_SECONDS_MAX: u64 = 10;

/// An answer of Vault, in bytes. One with a key has a few hundred.
pub const VAULT_ANSWER_BYTES_MAX: usize = 64 << 10;
