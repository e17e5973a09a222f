//! The Linux implementation of the outside world, for one shard's thread.
//!
//! Owns the shard's runtime, its `io_uring` and every system call below the traits. Never shared
//! between threads: each shard builds its own [`LinuxEnv`].

#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "this is what the replacements are made of"
)]

mod clock;
mod disk;
mod entropy;
mod extents;
mod flush;
mod memory;
mod network;
mod open;
mod operation;
mod reclaim;
mod ring;
mod spawn;

use std::future::Future;
use std::io;
use std::rc::Rc;

pub use disk::LinuxFile;
pub use flush::SyncBy;
pub use memory::{CountingAllocator, keep_memory};
pub use network::{LinuxDetached, LinuxListener, LinuxStream, check_socket_path};
pub use open::OpenError;
pub use reclaim::{lock_memory, mark_io_flusher};

pub(crate) use clock::sleep;
use ring::Ring;

use crate::planted::Planted;

/// Turns of tasks after which a busy shard polls its sockets and its ring. A merge takes a turn of
/// some 30 us for each range, so tokio's 61 would hold a waiting write up for 2 ms at every hop.
const TASKS_BETWEEN_POLLS_MAX: u32 = 16;

/// The real clock, disks and network, seen from one shard.
#[derive(Clone)]
pub struct LinuxEnv {
    ring: Rc<Ring>,
    sync_by: SyncBy,
}

impl Planted for LinuxEnv {}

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
