//! The bounds of what the driver does with the kernel's NBD client, each with its unit and reason.
//! Those of volumes and of the protocol are the storage nodes' (`ballast_block::limits`).

use std::time::Duration;

/// Seconds without a connection after which requests fail: longer than any repair that a pod should
/// survive, short enough that a host which lost its cluster for good can be emptied.
pub const DEAD_CONNECTION_SECONDS: u64 = 600;

/// Seconds without an answer after which the kernel takes one of several connections for lost, and asks
/// again elsewhere: longer than a volume takes to go on when a node is lost. A device with one connection
/// has no such time while it has a server, for that would part it from one that is only slow: there
/// [`SILENCE_TIME`] counts. Without a server it has, or what was under way would never fail.
pub const REQUEST_SECONDS: u64 = 10;

/// Connections of a device on kernels before 5.10, where a lost connection can be an I/O error unless there
/// are others.
pub const CONNECTIONS_BEFORE: u16 = 4;

/// How often the kernel looks whether a request that was under way on a lost connection can be asked again
/// on a new one: what a failover may add to such a request. A slow server costs a line in the kernel's log
/// each time, for each request.
pub const ASK_AGAIN_TIME: Duration = Duration::from_secs(5);

/// How long a device may have requests under way without an answer to any, before its server is asked
/// whether it lives: an election and some.
pub const SILENCE_TIME: Duration = Duration::from_secs(3);

/// How often each server that has devices of this host is asked for a greeting: a connection, and no work for
/// its disks.
pub const GREETING_TIME: Duration = Duration::from_secs(3);

/// How often devices are looked at, when no notice comes of one: a look reads two small files for each. Also
/// between two looks for a server, for a device that has none: seconds are what a pause costs its users, and
/// such a look costs a server a connection.
pub const LOOK_TIME: Duration = Duration::from_secs(1);

/// Between two probes of a connection on which nothing travels.
pub const PROBE_SECONDS: u32 = 5;

/// How often something may be sent again without a word from the other end before the connection counts as lost:
/// some ten seconds, as the time between doubles.
pub const RESENT_MAX: u32 = 5;

/// How long a server may take nothing of what is sent to it: longer than it holds writes for want of room
/// (four minutes, unless configured). Linux can come to wait for itself with a request half sent, and this
/// ends it.
pub const SEND_SECONDS: i64 = 300;

/// How long all servers together may take to open the export of a new device: two handshakes that get
/// no answer, and an election.
pub const OPEN_TIME: Duration = Duration::from_secs(20);

/// How long the kernel may take to take over, grow, or let go of, a device: twice what a request
/// takes that is asked again.
pub const DEVICE_TIME: Duration = Duration::from_secs(20);

/// How long a block may take to be read from a server that is well: an election and some.
pub const ANSWER_TIME: Duration = Duration::from_secs(3);

/// How long a moment without a request is waited for, to give a device a new size. Who asks for that asks again.
pub const QUIET_TIME: Duration = Duration::from_secs(10);

/// What the kernel takes to notice, on both of its sides, that a connection was hung up.
pub const NOTICE_TIME: Duration = Duration::from_millis(100);

/// For so long nobody may have used a device that is to have several connections again.
pub const UNUSED_TIME: Duration = Duration::from_secs(5);

/// Between two changes of a device's connections, but for repairs: each may be a pause.
pub const CHANGE_TIME: Duration = Duration::from_secs(60);

/// How long one look for a server takes at most, but for servers that do not answer: a connection
/// that the kernel did not take is offered again about twenty times.
pub const REPAIR_TIME: Duration = Duration::from_secs(2);

/// Devices that the watcher looks after at the same time. A node that ends may take the connections
/// of all devices along; each repair waits for the network nearly all of its time, and is an entry in
/// its volume's log: more at once would be a burst on the nodes that are left.
pub const REPAIRS_AT_ONCE: usize = 8;

/// How long a repair counts among those: one that goes well takes less, and one that waits for a silent server
/// is no work for the others.
pub const TURN_TIME: Duration = Duration::from_secs(1);

/// Bytes of a device that a file system may leave unused: the last group of an ext4 that is too small for its own
/// tables is left out, and those take up to 6 MiB. More, and the device has grown since.
pub const UNFILLED_BYTES: u64 = 8 << 20;

/// The smallest XFS, in bytes: mkfs.xfs refuses to make a smaller one.
pub const XFS_BYTES_MIN: u64 = 300 << 20;

/// The longest name of a host that the specification allows, in bytes. Ids and other names may have half of it.
pub const NODE_ID_BYTES_MAX: usize = 256;

/// The longest value of a topology segment: orchestrators make labels of them.
pub const TOPOLOGY_VALUE_BYTES_MAX: usize = 63;

/// The longest prefix of a topology segment's key: a DNS name.
pub const TOPOLOGY_PREFIX_BYTES_MAX: usize = 253;

/// How long the cluster may take to say whether a volume is deleted, when a server does not know it: an
/// election and some. Without an answer the device goes on waiting.
pub const DELETED_TIME: Duration = Duration::from_secs(5);

/// How long a mapped device may be open before it counts as in use: udev looks at one after each change.
pub const GLANCE_TIME: Duration = Duration::from_secs(3);

/// How long a node may take to say what a command can do without: it waits a second for a peer that is silent.
pub const ASIDE_TIME: Duration = Duration::from_secs(4);

/// Bytes of a keeper's log above which it begins anew: some hours without any server.
pub const KEEPER_LOG_BYTES_MAX: u64 = 4 << 20;
