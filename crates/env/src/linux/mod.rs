//! The Linux implementation of the outside world, for one shard's thread.
//!
//! Owns the shard's runtime, its `io_uring` and every system call below the traits. Never shared
//! between threads: each shard builds its own [`LinuxEnv`].

#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "this is what the replacements are made of"
)]

mod disk;
mod extents;
mod flush;
mod memory;
mod network;
mod open;
mod operation;
mod reclaim;
mod ring;

use std::io;
use std::rc::Rc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

pub use disk::LinuxFile;
pub use flush::SyncBy;
pub use memory::{CountingAllocator, keep_memory};
pub use network::check_socket_path;
pub use open::OpenError;
pub use reclaim::{lock_memory, mark_io_flusher};

pub(crate) use network::{LinuxListener, connect, listen, resolve};
use ring::Ring;

use crate::clock::Instant;

/// Turns of tasks after which a busy shard polls its sockets and its ring. A merge takes a turn of
/// some 30 us for each range, so tokio's 61 would hold a waiting write up for 2 ms at every hop.
const TASKS_BETWEEN_POLLS_MAX: u32 = 16;

/// The real disks, seen from one shard. The clock and the network need no state.
#[derive(Clone)]
pub struct LinuxEnv {
    ring: Rc<Ring>,
    sync_by: SyncBy,
}

impl LinuxEnv {
    /// Creates the environment of the calling thread, which must run a current-thread tokio runtime
    /// that can spawn local tasks. [`LinuxShard::run`] sets all of that up.
    ///
    /// # Errors
    /// When `io_uring` is unavailable: `Unsupported` (kernel older than 5.15) or `PermissionDenied`
    /// (a seccomp profile, or the sysctl `kernel.io_uring_disabled`).
    ///
    /// # Panics
    /// Outside such a runtime.
    pub fn new() -> io::Result<Self> {
        Ok(Self { ring: Ring::start()?, sync_by: SyncBy::Disk })
    }

    /// Sets how writes are made durable in files that the returned environment opens.
    pub fn sync_by(self, sync_by: SyncBy) -> Self {
        Self { sync_by, ..self }
    }
}

/// A shard: the calling thread, dedicated to one runtime.
pub struct LinuxShard;

impl LinuxShard {
    /// Like [`LinuxShard::run`], but passes the backend itself, for its tests and benchmarks.
    ///
    /// # Errors
    /// When the runtime or the ring can't be created.
    pub fn run_on_backend<Fut: Future>(
        main: impl FnOnce(LinuxEnv) -> Fut,
    ) -> io::Result<Fut::Output> {
        // A `LocalSet` would be a second scheduler, woken through the first for every event.
        let mut builder = tokio::runtime::Builder::new_current_thread();
        builder.event_interval(TASKS_BETWEEN_POLLS_MAX);
        let runtime = builder.enable_all().build_local(tokio::runtime::LocalOptions::default())?;
        runtime.block_on(async { Ok(main(LinuxEnv::new()?).await) })
    }
}

/// CLOCK_BOOTTIME: it also counts the time in which the machine was suspended, so that a
/// lease doesn't outlive a suspend. All shards of a process read the same clock.
pub(crate) fn now() -> Instant {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: `time` is valid for the write.
    let result = unsafe { libc::clock_gettime(libc::CLOCK_BOOTTIME, &mut time) };
    assert_eq!(result, 0, "CLOCK_BOOTTIME exists since Linux 2.6.39");
    Instant(time.tv_sec as u64 * 1_000_000_000 + time.tv_nsec as u64)
}

pub(crate) fn wall_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or(Duration::ZERO);
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

#[inline]
pub(crate) fn sleep(duration: Duration) -> tokio::time::Sleep {
    tokio::time::sleep(duration)
}

pub(crate) fn random_u64() -> u64 {
    let mut bytes = [0_u8; 8];
    loop {
        // SAFETY: `bytes` is valid for the write of its length.
        let got = unsafe { libc::getrandom(bytes.as_mut_ptr().cast(), bytes.len(), 0) };
        // A request of up to 256 bytes is never cut short. It fails only when a signal
        // interrupts the wait for the kernel's entropy pool during early boot.
        if got == bytes.len() as isize {
            return u64::from_le_bytes(bytes);
        }
        let error = io::Error::last_os_error();
        assert_eq!(error.kind(), io::ErrorKind::Interrupted, "getrandom: {error}");
    }
}
