//! Group flush: one fdatasync for all waiting writes of a file. Write path: step 5.
//!
//! Tracks which writes wait for which flush. Used where RWF_DSYNC is slow (see [`SyncBy`]). The
//! ring chains a flush directly to a lone write, which comes here only if that flush must be
//! retried. A write is durable once a flush that started after the write completed has succeeded.

use std::io;
use std::os::fd::AsRawFd;
use std::sync::Arc;

use io_uring::{opcode, squeue, types};
use slab::Slab;

use super::open::Handle;
use super::operation::should_retry;

/// How writes of regular files are made durable (devices always use the flag).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SyncBy {
    /// Chosen per disk: `Flush` if it has a volatile cache and no FUA, else `Flag`.
    #[default]
    Disk,
    /// RWF_DSYNC. Without FUA, the kernel completes the write on a worker bound to the CPU that
    /// handles the disk's interrupt. When that CPU is busy, each write waits for the worker to be
    /// scheduled.
    Flag,
    /// A write without the flag, then fdatasync, shared by the writes that wait at that time.
    Flush,
}

/// The flushes of all files of a ring. A flush replaces at least one write in the ring's queues, so
/// flushes and writes together never outnumber the permits.
#[derive(Default)]
pub(super) struct Flushes {
    files: Slab<File>,
}

struct File {
    handle: Arc<Handle>,
    /// Slots of the writes that the flush in flight makes durable; empty if no flush is in flight.
    running: Vec<usize>,
    /// Slots of the writes that completed after that flush started.
    waiting: Vec<usize>,
    retries: u32,
}

/// The submission entry that flushes a file.
pub(super) fn entry(handle: &Handle) -> squeue::Entry {
    let fd = types::Fd(handle.as_raw_fd());
    opcode::Fsync::new(fd).flags(types::FsyncFlags::DATASYNC).build()
}

pub(super) enum Flushed {
    /// Submit this again.
    Again(squeue::Entry),
    /// The writes in these slots are finished, with this errno if the flush failed.
    Ended(Vec<usize>, Option<i32>),
}

impl Flushes {
    /// The write in `slot` is complete and waits for a flush.
    pub(super) fn add(&mut self, handle: &Arc<Handle>, slot: usize) {
        match self.files.iter_mut().find(|(_, file)| Arc::ptr_eq(&file.handle, handle)) {
            Some((_, file)) => file.waiting.push(slot),
            None => {
                let handle = handle.clone();
                self.files.insert(File {
                    handle,
                    running: Vec::new(),
                    waiting: vec![slot],
                    retries: 0,
                });
            }
        }
    }

    /// Returns the next flush to submit, with its number.
    pub(super) fn next(&mut self) -> Option<(usize, squeue::Entry)> {
        let is_due = |file: &File| file.running.is_empty() && !file.waiting.is_empty();
        let (number, file) = self.files.iter_mut().find(|(_, file)| is_due(file))?;
        file.running = std::mem::take(&mut file.waiting);
        Some((number, entry(&file.handle)))
    }

    pub(super) fn complete(&mut self, number: usize, result: i32) -> Flushed {
        let file = &mut self.files[number];
        if should_retry(result, &mut file.retries) {
            return Flushed::Again(entry(&file.handle));
        }
        let mut ended = std::mem::take(&mut file.running);
        let failed = (result < 0).then_some(-result);
        if failed.is_some() {
            // The disk may have dropped the waiting writes too, so a later successful flush would
            // prove nothing about them.
            ended.append(&mut file.waiting);
        }
        if file.waiting.is_empty() {
            self.files.remove(number);
        }
        Flushed::Ended(ended, failed)
    }
}

/// The result of a write, given the errno of its flush.
pub(super) fn result(failed: Option<i32>) -> io::Result<()> {
    failed.map_or(Ok(()), |number| Err(io::Error::from_raw_os_error(number)))
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::disk::OpenMode;
    use crate::linux::open::open;

    fn handle() -> Arc<Handle> {
        let program = std::env::current_exe().unwrap();
        Arc::new(open(&program, OpenMode::ReadOnly, SyncBy::Flush).unwrap())
    }

    fn ended(flushed: Flushed) -> (Vec<usize>, Option<i32>) {
        match flushed {
            Flushed::Ended(slots, failed) => (slots, failed),
            Flushed::Again(_) => panic!("not put off"),
        }
    }

    #[test]
    fn writes_that_wait_share_the_next_flush() {
        let (mut flushes, file, other) = (Flushes::default(), handle(), handle());
        flushes.add(&file, 1);
        flushes.add(&file, 2);
        flushes.add(&other, 3);
        assert_eq!(flushes.next().unwrap().0, 0);
        assert_eq!(flushes.next().unwrap().0, 1);
        flushes.add(&file, 4);
        assert!(flushes.next().is_none(), "one flush of a file at a time");
        assert_eq!(ended(flushes.complete(0, 0)), (vec![1, 2], None));
        assert_eq!(ended(flushes.complete(1, 0)), (vec![3], None));
        assert_eq!(flushes.next().unwrap().0, 0);
        assert_eq!(ended(flushes.complete(0, 0)), (vec![4], None));
        assert_eq!(Arc::strong_count(&file), 1, "an idle file is let go");
    }

    #[test]
    fn a_failed_flush_fails_all_that_was_written_before_its_end() {
        let (mut flushes, file) = (Flushes::default(), handle());
        flushes.add(&file, 1);
        assert!(flushes.next().is_some());
        flushes.add(&file, 2);
        assert!(matches!(flushes.complete(0, -libc::EINTR), Flushed::Again(_)));
        let (slots, failed) = ended(flushes.complete(0, -libc::EIO));
        assert_eq!((slots, failed), (vec![1, 2], Some(libc::EIO)));
        assert!(flushes.next().is_none());
        assert_eq!(result(failed).unwrap_err().raw_os_error(), Some(libc::EIO));
    }
}
