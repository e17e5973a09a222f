//! The limits of this crate, each with its unit and its reason (guarantee **bounded**).

/// Disk operations of one shard in flight at the kernel: more wait their turn. Deep enough for any
/// one device queue, and it keeps the completion queue (twice as long) from ever overflowing.
pub const RING_OPERATIONS_MAX: u32 = 256;

/// How many times in a row a disk operation may return EINTR or EAGAIN without progress before it
/// fails with that error.
pub const RING_PUT_OFF_MAX: u32 = 1000;

/// Raft's timers wait for the next multiple of this, in milliseconds. The heartbeats and votes of a
/// shard's groups then leave together, in one write to each peer. Small against the spread of
/// election timeouts, or members would campaign at the same time.
pub const TIMER_GRID_MS: i64 = 10;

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

/// Turns of tasks after which a busy shard polls its sockets and its ring. A merge takes a turn of
/// some 30 us for each range, so tokio's 61 would hold a waiting write up for 2 ms at every hop.
pub const TASKS_BETWEEN_POLLS_MAX: u32 = 16;
