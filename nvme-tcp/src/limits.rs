//! This crate's memory budgets, and the limits that several of its files share (guarantee
//! **bounded**).

/// Memory guaranteed to each NVMe I/O queue, in bytes: 256 MiB at the connection limit.
pub const NVME_CONNECTION_OWN_BYTES: usize = 128 << 10;

/// Entries of an NVMe queue: Linux's default.
pub const NVME_QUEUE_ENTRIES_MAX: u16 = 128;

/// Blocks that one NVMe command trims or zeroes: 4 GiB as with NBD, done well within Linux's 30 s.
pub const NVME_TRIM_BLOCKS_MAX: u32 = 1 << 20;

/// What a host may ask for with one message of its authentication, in bytes: twice Linux's.
pub const NVME_AUTHENTICATION_BYTES_MAX: usize = 8 << 10;
