//! This crate's memory budgets, and the limits that several of its files share (guarantee
//! **bounded**).

/// The send buffer of a client's Unix socket, in bytes; Linux doubles it. Its default holds less
/// than two replies of 128 KiB. Only what the client has not read takes memory.
pub const UNIX_SEND_BYTES: usize = 1 << 20;

/// Bytes that a TCP socket takes beyond those on their way. What the kernel has taken can't be
/// overtaken by another volume's frame, and its default is megabytes.
pub const TCP_UNSENT_BYTES_MAX: u32 = 128 << 10;

/// How long the other end may acknowledge nothing, not even keep-alive probes, before a TCP
/// connection fails, in seconds. A host that loses power stays silent for ever, and its attachment
/// would lock out every other host. Longer than most network partitions last.
pub const TCP_SILENCE_SECONDS_MAX: u32 = 30;
