//! The host: programs, mounts, block devices. Nothing in here knows of CSI or of the cluster.
//!
//! Blocking: called on threads of their own. Every wait has a bound, since a file system whose
//! server is gone can hold whoever touches it.

pub mod disks;
pub mod files;
pub mod mounts;
pub mod netlink;
pub mod processes;
pub mod read_only;
pub mod release;
pub mod superblock;
pub mod tools;

use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::errno::Errno;
use thiserror::Error;

/// The longest pause between two attempts of `host::poll`.
const POLL_PAUSE_MAX: Duration = Duration::from_millis(20);

/// Why an operation on the host failed.
#[derive(Debug, Error)]
pub enum HostError {
    /// A program failed.
    #[error("{program} failed ({status}): {output}")]
    Program {
        /// Its name.
        program: String,
        /// How it ended.
        status: String,
        output: String,
    },
    /// A program can't be started.
    #[error("{program} can't be run ({error}): install it on this host")]
    ProgramMissing {
        /// Its name.
        program: String,
        /// Why.
        #[source]
        error: std::io::Error,
    },
    /// A program or system call did not end in time.
    #[error("{what} did not end within {} s: try again", .after.as_secs())]
    Slow {
        /// What was waited for.
        what: String,
        /// How long.
        after: Duration,
    },
    /// A file operation failed.
    #[error("{path:?} can't be {done} ({error})")]
    File {
        /// The file.
        path: PathBuf,
        /// The operation, as a past participle.
        done: &'static str,
        /// The cause.
        #[source]
        error: std::io::Error,
    },
    /// A mount operation failed.
    #[error("{path:?} can't be {done} ({error})")]
    Mount {
        /// The mount point.
        path: PathBuf,
        /// The operation, as a past participle.
        done: &'static str,
        /// The cause.
        #[source]
        error: Errno,
    },
    /// No server opens the export, now or later: its lease is over.
    #[error("{0}: publish the volume again")]
    LeaseOver(String),
    /// No server opens the export, now or later: there is no such volume any more.
    #[error("{0}; the cluster says that the volume is deleted: unpublish it")]
    VolumeDeleted(String),
    /// The volume holds a file system for smaller sectors than an NVMe namespace has.
    #[error(
        "the volume's file system has blocks or sectors below 4,096 bytes, which \
         only NBD serves"
    )]
    SectorsTooSmall,
    /// Any other failure, such as an unexpected reply from the kernel.
    #[error("{0}")]
    Unexpected(String),
}

impl HostError {
    /// Wraps a file operation's error, for `map_err`.
    pub fn file(path: &Path, done: &'static str) -> impl FnOnce(std::io::Error) -> HostError {
        let path = path.to_owned();
        move |error| HostError::File { path, done, error }
    }

    /// Wraps a mount operation's error, for `map_err`.
    pub fn mount(path: &Path, done: &'static str) -> impl FnOnce(Errno) -> HostError {
        let path = path.to_owned();
        move |error| HostError::Mount { path, done, error }
    }
}

/// Runs `work`, which may hang, on its own thread and waits up to `time`. A hung thread remains
/// until the kernel unblocks it.
///
/// # Errors
/// [`HostError::Slow`].
pub fn within<T: Send + 'static>(
    what: &str,
    time: Duration,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, HostError> {
    let (done, wait) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        // The caller may have timed out.
        let _ = done.send(work());
    });
    let slow = |_| HostError::Slow { what: what.to_owned(), after: time };
    wait.recv_timeout(time).map_err(slow)
}

/// Calls `check` until it returns `Some` or `time` has passed. Most waits last a few milliseconds,
/// so polling starts at that rate and backs off to fifty times a second (`POLL_PAUSE_MAX`).
pub fn poll<T>(time: Duration, mut check: impl FnMut() -> Option<T>) -> Option<T> {
    let start = std::time::Instant::now();
    let mut pause = Duration::from_millis(1);
    loop {
        if let Some(found) = check() {
            return Some(found);
        }
        if start.elapsed() >= time {
            return None;
        }
        std::thread::sleep(pause);
        pause = (pause + pause / 4).min(POLL_PAUSE_MAX);
    }
}
