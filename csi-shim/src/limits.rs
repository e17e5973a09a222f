//! The limits of the CSI services, each with its unit and reason. Those of devices are in
//! `ballast_attach::limits`.

use std::time::Duration;

/// Bytes of a device that a file system may leave unused: ext4 omits a last group too small for its
/// own tables, which take up to 6 MiB. A larger gap means that the device has grown.
pub const UNFILLED_BYTES: u64 = 8 << 20;

/// Calls that ask Kubernetes at a time. Each runs a process of several MiB in a container of
/// 128 MiB, and the provisioner makes up to 100 calls at once.
pub const KUBERNETES_CALLS_MAX: usize = 4;

/// The smallest XFS, in bytes: mkfs.xfs refuses to make a smaller one.
pub const XFS_BYTES_MIN: u64 = 300 << 20;

/// The longest name of a host that the specification allows, in bytes. Ids and other names may have
/// half of it.
pub const NODE_ID_BYTES_MAX: usize = 256;

/// The longest value of a topology segment: orchestrators make labels of them.
pub const TOPOLOGY_VALUE_BYTES_MAX: usize = 63;

/// The longest prefix of a topology segment's key: a DNS name.
pub const TOPOLOGY_PREFIX_BYTES_MAX: usize = 253;

/// The specification's limit on ids and names other than node ids, in bytes.
pub const FIELD_BYTES_MAX: usize = 128;

/// How long Probe waits for a daemon: well within the second that liveness probes wait by default.
pub const PROBE_TIME: Duration = Duration::from_millis(800);

/// How long calls that run at SIGTERM may take to end.
pub const LAST_CALLS: Duration = Duration::from_secs(15);

/// Further time for work whose caller has gone. Work still running then ends as if killed.
pub const LAST_WORK: Duration = Duration::from_secs(5);

/// How long making a file system may take: little is written to a blank volume.
pub const MAKE_TIME: Duration = Duration::from_mins(2);

/// How long a check may take: it replays a journal, and walks everything only after errors.
pub const CHECK_TIME: Duration = Duration::from_mins(15);

/// Timeout for inspecting the journal, which includes listing its transactions.
pub const JOURNAL_TIME: Duration = Duration::from_mins(1);

/// Time limit for the full check that an offline resize needs, since a pod is waiting. A file
/// system that takes longer keeps its size.
pub const WHOLE_CHECK_TIME: Duration = Duration::from_mins(1);

/// How long growing a file system may take: it writes a little metadata per group.
pub const GROW_TIME: Duration = Duration::from_mins(5);

/// How long removing a bind mount may take: nothing is written.
pub const UNMOUNT_TIME: Duration = Duration::from_secs(20);

/// How long one call waits for write-back to responsive servers: less than the kubelet's two-minute
/// call timeout. The next call continues waiting.
pub const WRITE_BACK_TIME: Duration = Duration::from_mins(1);

/// How long I/O may stall before the servers are probed, and how long the probe waits: longer than
/// an election or a restart.
pub const SILENCE: Duration = Duration::from_secs(20);

/// How long a program may keep an unpublished file system busy: ample time for a resize that
/// outlived its killed driver.
pub const UNUSED_TIME: Duration = Duration::from_secs(10);

/// Timeout for reading the root directory. A silent server does not prove the file system dead.
pub const ROOT_READ_TIME: Duration = Duration::from_secs(5);

/// Timeout for statvfs: a file system whose server is gone must not hold up the kubelet.
pub const STATS_TIME: Duration = Duration::from_secs(5);

/// Timeout for asking which pool is full: a tool that waited for space has used up the call's
/// deadline.
pub const SPACE_QUERY_TIME: Duration = Duration::from_secs(3);

/// How often the leases behind replay copies are checked, and the time for each check: a reader
/// whose lease was ended by hand reads its copy for that long.
pub const COPY_CHECK_TIME: Duration = Duration::from_secs(5);

/// Leading bits of a capacity that are reported, so it is less than 1/64 too low.
pub const CAPACITY_BITS: u32 = 7;

/// The longest time for which one answer about the pools serves further calls: what two requests
/// take that each wait for a silent node.
pub const CAPACITY_REUSE_TIME: Duration = Duration::from_secs(2);

/// How many unknown parameters one refusal names. It travels in a header, which clients bound at
/// 8 KiB or more.
pub const UNKNOWN_PARAMETERS_MAX: usize = 24;

/// How many characters of each name it shows, for the same reason.
pub const UNKNOWN_NAME_CHARS_MAX: usize = 64;

/// Extents in one message of the SnapshotMetadata service. It stays far below gRPC's 4 MiB.
pub const METADATA_RESULTS_MAX: usize = 4096;

/// Longest wait for one page of changed blocks, whichever nodes must be asked.
pub const METADATA_PAGE_TIME: Duration = Duration::from_mins(1);
