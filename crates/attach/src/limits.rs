//! The limits of attaching, each with its unit and reason. Volume and protocol limits belong to the
//! storage nodes (`ballast_block::limits`).

use std::time::Duration;

/// Seconds without a connection after which requests fail: longer than any repair that a pod should
/// survive, short enough that a host which lost its cluster for good can be emptied.
pub const DEAD_CONNECTION_SECONDS: u64 = 600;

/// Seconds without a reply after which the kernel drops one of several connections and resends on
/// another: longer than a volume's failover. A single-connection device has no such timeout while
/// it has a server, since that would disconnect a merely slow one; [`SILENCE_TIME`] applies
/// instead. Without a server it has the timeout, or requests in flight would never fail.
pub const REQUEST_SECONDS: u64 = 10;

/// Connections of a device on kernels before 5.10, where a lost connection can be an I/O error
/// unless there are others.
pub const CONNECTIONS_BEFORE: u16 = 4;

/// How often the kernel tries to resend a lost connection's requests on a new one, and so the delay
/// that this may add to a failover. With a slow server, each check logs one kernel message per
/// request.
pub const ASK_AGAIN_TIME: Duration = Duration::from_secs(5);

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

/// Seconds between keepalive probes on an idle connection.
pub const PROBE_SECONDS: u32 = 5;

/// Unacknowledged TCP retransmissions after which a connection counts as lost: about ten seconds,
/// with exponential backoff.
pub const RESENT_MAX: u32 = 5;

/// The socket send timeout: longer than a server holds writes for lack of space (four minutes by
/// default). Linux can deadlock with a request half sent, and this timeout breaks the deadlock.
pub const SEND_SECONDS: i64 = 300;

/// The send buffer of a Unix socket, in bytes; Linux doubles it. It holds a device's full queue of
/// 128 writes of 256 KiB, because no request times out while the kernel is blocked in a send. Only
/// what the server has not read takes memory.
pub const SOCKET_BUFFER_BYTES: usize = 32 << 20;

/// The request timeout, in seconds, with which the kernel is made to drop a connection that this
/// process can't end: the shortest there is, since the server has failed its probes already.
pub const DROP_SECONDS: u64 = 1;

/// How long all servers together may take to open the export of a new device: two handshakes that
/// get no answer, and an election.
pub const OPEN_TIME: Duration = Duration::from_secs(20);

/// How long the kernel may take to set up, grow or release a device: twice the time that a resent
/// request takes.
pub const DEVICE_TIME: Duration = Duration::from_secs(20);

/// How long a healthy server may take to read a block: a little longer than an election.
pub const ANSWER_TIME: Duration = Duration::from_secs(3);

/// How long to wait for an idle moment in which to resize a device. The caller retries on failure.
pub const QUIET_TIME: Duration = Duration::from_secs(10);

/// How long the kernel's sending and receiving sides take to notice a closed connection.
pub const NOTICE_TIME: Duration = Duration::from_millis(100);

/// How long a device must be idle before its multiple connections are restored.
pub const UNUSED_TIME: Duration = Duration::from_secs(5);

/// Minimum time between changes to a device's connections, except repairs: each may pause I/O.
pub const CHANGE_TIME: Duration = Duration::from_mins(1);

/// Time limit for one search for a server, unless servers hang: enough for about twenty attempts
/// when the kernel does not accept a connection.
pub const REPAIR_TIME: Duration = Duration::from_secs(2);

/// How many devices the watcher repairs concurrently. One node's failure may disconnect them all. A
/// repair mostly waits for the network, but adds an entry to its volume's log, so more at once
/// would put a burst of load on the remaining nodes.
pub const REPAIRS_AT_ONCE: usize = 8;

/// How long a repair counts against `REPAIRS_AT_ONCE`. A successful one is faster, and one that
/// waits for a silent server puts no load on the others.
pub const TURN_TIME: Duration = Duration::from_secs(1);

/// How long to wait for the cluster to confirm that a volume unknown to a server is deleted: a
/// little longer than an election. Without an answer the device keeps waiting.
pub const DELETED_TIME: Duration = Duration::from_secs(5);

/// How long a mapped device may be open before it counts as in use: udev opens it after each
/// change.
pub const GLANCE_TIME: Duration = Duration::from_secs(3);

/// Timeout for queries that a command can do without. A node waits a second for a silent peer.
pub const ASIDE_TIME: Duration = Duration::from_secs(4);

/// The size at which a supervisor truncates its log: some hours of logging without a server.
pub const SUPERVISOR_LOG_BYTES_MAX: u64 = 4 << 20;

/// How long a server may take to answer the first message of NVMe/TCP. The kernel connects one path
/// at a time for the whole host, and would wait ten seconds for a server that has stopped.
pub const NVME_PROBE_TIME: Duration = Duration::from_secs(2);

/// How often the NVMe paths of attached volumes are checked. The cluster is asked about volumes
/// with a path that is dead or missing.
pub const UPKEEP_TIME: Duration = Duration::from_secs(5);

/// Such checks after which it is asked about all volumes, which may have gained a replica: a
/// minute.
pub const NVME_WHOLE_ROUNDS: u64 = 12;

/// Such checks after which a host with NBD devices asks which nodes the cluster has: a minute.
pub const SERVER_LIST_ROUNDS: u64 = 12;

/// How long an NVMe device may take to show a new size or its disk before it is scanned again.
pub const NVME_RESCAN_TIME: Duration = Duration::from_secs(2);

/// The deadline of a CSI call that has none: longer than any sidecar's own by default.
pub const DEFAULT_DEADLINE: Duration = Duration::from_mins(1);

/// Reserved from a deadline, so that the caller gets our reply and not just a timeout.
pub const DEADLINE_MARGIN: Duration = Duration::from_millis(300);

/// Pause before retrying the daemons: about as long as an election.
pub const DAEMON_PAUSE: Duration = Duration::from_millis(250);

/// Polling interval for a volume that is being created or grown.
pub const VOLUME_POLL_TIME: Duration = Duration::from_millis(100);

/// How far one daemon's copy of the cluster state may lag behind another's.
pub const DAEMON_LAG: Duration = Duration::from_secs(2);

/// How long to wait for a new link to find a server; longer than the link's own timeout.
pub const LINK_START_TIME: Duration = Duration::from_secs(30);

/// How long a link may take to end, or to learn a new size.
pub const LINK_TIME: Duration = Duration::from_secs(15);

/// How often to signal a link again until it has grown; longer than finding a server takes.
pub const LINK_SIGNAL_TIME: Duration = Duration::from_secs(3);

/// The most requests that a link has in flight. At this limit it stops reading from the kernel.
pub const LINK_REQUESTS_MAX: usize = 128;

/// A link's pause between two rounds over all servers.
pub const LINK_PAUSE: Duration = Duration::from_millis(300);

/// How long a link's first connection may take: the caller waits for it.
pub const LINK_OPEN_TIME: Duration = Duration::from_secs(20);

/// Limit on an NBD option reply. The longest hold a human-readable message.
pub const OPTION_REPLY_BYTES_MAX: u32 = 64 << 10;

/// How long one server may take to accept a connection and finish the handshake: longer than a
/// leader election, but short enough to move on to the next server.
pub const HANDSHAKE_TIME: Duration = Duration::from_secs(5);

/// Netlink's receive timeout. The kernel replies at once, but a notification may never come.
pub const NETLINK_TIME: Duration = Duration::from_secs(20);

/// How long a killed program may take to end.
pub const KILL_TIME: Duration = Duration::from_secs(2);

/// Bytes of a program's output to keep; the rest is read and discarded.
pub const OUTPUT_BYTES_MAX: u64 = 64 * 1024;

/// How long mount(8) may take, including journal replay.
pub const MOUNT_TIME: Duration = Duration::from_mins(2);

/// The kernel's limit on symlinks in a path.
pub const SYMLINKS_MAX: u32 = 40;

/// How often a device is polled until the kernel has released it.
pub const RELEASE_POLL_TIME: Duration = Duration::from_millis(20);

/// How long an exclusive open may take. A kernel that reads partitions first waits for a server.
pub const CLAIM_TIME: Duration = Duration::from_secs(20);

/// The longest pause between two attempts of `host::poll`.
pub const POLL_PAUSE_MAX: Duration = Duration::from_millis(20);

/// How long a small tool may take.
pub const TOOL_TIME: Duration = Duration::from_secs(20);

/// How long the kernel may take to release a device.
pub const RELEASE_TIME: Duration = Duration::from_secs(10);

/// How long reading a superblock may take: a leader may have to be elected first.
pub const SUPERBLOCK_TIME: Duration = Duration::from_secs(20);
