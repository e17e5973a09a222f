//! The limits of the CSI services, each with its unit and reason. Those of devices are in
//! `ballast_attach::limits`.

use std::time::Duration;

/// Bytes of a device that a file system may leave unused: ext4 omits a last group too small for its
/// own tables, which take up to 6 MiB. A larger gap means that the device has grown.
pub const UNFILLED_BYTES: u64 = 8 << 20;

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

/// How long I/O may stall before the servers are probed, and how long the probe waits: longer than
/// an election or a restart.
pub const SILENCE: Duration = Duration::from_secs(20);

/// How long a program may keep an unpublished file system busy: ample time for a resize that
/// outlived its killed driver.
pub const UNUSED_TIME: Duration = Duration::from_secs(10);
