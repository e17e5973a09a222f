//! The limits of attaching, each with its unit and reason. Volume and protocol limits belong to the
//! storage nodes (`ballast_block::limits`).

use std::time::Duration;

/// Seconds without a reply after which the kernel drops one of several connections and resends on
/// another: longer than a volume's failover. A single-connection device has no such timeout while
/// it has a server, since that would disconnect a merely slow one; [`SILENCE_TIME`] applies
/// instead. Without a server it has the timeout, or requests in flight would never fail.
pub const REQUEST_SECONDS: u64 = 10;

/// How long a device's requests may all go unanswered before its server is probed: a little longer
/// than an election.
pub const SILENCE_TIME: Duration = Duration::from_secs(3);

/// How often this host probes each of its servers for a greeting. A probe costs the server a
/// connection but no disk I/O.
pub const GREETING_TIME: Duration = Duration::from_secs(3);

/// How often devices are polled between notifications; a poll reads two small files per device.
/// Also the pause between searches for a server, which weighs the stall for the device's users
/// against the connection that each attempt costs a server.
pub const POLL_TIME: Duration = Duration::from_secs(1);

/// The send buffer of a Unix socket, in bytes; Linux doubles it. It holds a device's full queue of
/// 128 writes of 256 KiB, because no request times out while the kernel is blocked in a send. Only
/// what the server has not read takes memory.
pub const SOCKET_BUFFER_BYTES: usize = 32 << 20;

/// How long all servers together may take to open the export of a new device: two handshakes that
/// get no answer, and an election.
pub const OPEN_TIME: Duration = Duration::from_secs(20);

/// How long the kernel may take to set up, grow or release a device: twice the time that a resent
/// request takes.
pub const DEVICE_TIME: Duration = Duration::from_secs(20);

/// How long a healthy server may take to read a block: a little longer than an election.
pub const ANSWER_TIME: Duration = Duration::from_secs(3);

/// How long the kernel's sending and receiving sides take to notice a closed connection.
pub const NOTICE_TIME: Duration = Duration::from_millis(100);

/// How long a device must be idle before its multiple connections are restored.
pub const UNUSED_TIME: Duration = Duration::from_secs(5);

/// How many devices the watcher repairs concurrently. One node's failure may disconnect them all. A
/// repair mostly waits for the network, but adds an entry to its volume's log, so more at once
/// would put a burst of load on the remaining nodes.
pub const REPAIRS_AT_ONCE: usize = 8;

/// The size at which a supervisor truncates its log: some hours of logging without a server.
pub const SUPERVISOR_LOG_BYTES_MAX: u64 = 4 << 20;

/// How often the NVMe paths of attached volumes are checked. The cluster is asked about volumes
/// with a path that is dead or missing.
pub const UPKEEP_TIME: Duration = Duration::from_secs(5);

/// Limit on an NBD option reply. The longest hold a human-readable message.
pub const OPTION_REPLY_BYTES_MAX: u32 = 64 << 10;

/// Bytes of a program's output to keep; the rest is read and discarded.
pub const OUTPUT_BYTES_MAX: u64 = 64 * 1024;

/// How long a small tool may take.
pub const TOOL_TIME: Duration = Duration::from_secs(20);
