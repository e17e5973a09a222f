//! Avoids deadlock in memory reclaim when this process serves file systems of its own host.
//!
//! Owns the two process-wide settings for that. When memory is short, the kernel makes an
//! allocating thread write back dirty file system pages. If those pages belong to a volume of this
//! node, the writeback waits for this process. So the process must neither do the writeback itself
//! nor wait for its own pages to be read back from disk. docs/internals/memory.md describes the
//! remaining risk.

use std::io;

use nix::errno::Errno;
use nix::sys::mman::{MlockAllFlags, mlockall};
use nix::sys::resource::{RLIM_INFINITY, Resource, getrlimit, setrlimit};

/// The `prctl` option's number; the `libc` crate does not define it.
const PR_SET_IO_FLUSHER: libc::c_int = 57;

/// Marks this process as part of the block I/O path (`PR_SET_IO_FLUSHER`): its allocations never
/// wait for file systems or block devices, and it is throttled only for pages that it dirtied
/// itself. Call it before any thread is spawned: later threads and the kernel's `io_uring` workers
/// inherit the flag.
///
/// # Errors
/// `PermissionDenied` without `CAP_SYS_RESOURCE`; `InvalidInput` on a kernel before 5.6.
pub fn mark_io_flusher() -> io::Result<()> {
    let (yes, unused): (libc::c_ulong, libc::c_ulong) = (1, 0);
    // SAFETY: all arguments are integers; the kernel rejects an unknown option.
    let result = unsafe { libc::prctl(PR_SET_IO_FLUSHER, yes, unused, unused, unused) };
    Errno::result(result).map(drop).map_err(io::Error::from)
}

/// Locks every current and future page of this process, code included, in memory once it is used.
///
/// Only touched pages are locked (`MCL_ONFAULT`), so this costs no memory by itself. Nothing is
/// locked while `RLIMIT_MEMLOCK` applies: later allocations beyond the limit would fail.
///
/// # Errors
/// `PermissionDenied` when there is a limit that the process may neither lift (`CAP_SYS_RESOURCE`)
/// nor exceed (`CAP_IPC_LOCK`); `InvalidInput` on a kernel before 4.4.
pub fn lock_memory() -> io::Result<()> {
    let all = MlockAllFlags::MCL_CURRENT
        | MlockAllFlags::MCL_FUTURE
        | MlockAllFlags::from_bits_retain(libc::MCL_ONFAULT);
    let limit = Resource::RLIMIT_MEMLOCK;
    let (soft, hard) = getrlimit(limit)?;
    if setrlimit(limit, RLIM_INFINITY, RLIM_INFINITY).is_ok() {
        return Ok(mlockall(all)?);
    }
    // With a limit of zero, `mlockall` succeeds only if the process is exempt from the limit.
    setrlimit(limit, 0, hard)?;
    let locked = mlockall(all);
    setrlimit(limit, soft, hard)?;
    Ok(locked?)
}
