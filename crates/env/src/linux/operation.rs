//! One disk operation submitted to the kernel: its memory, submission entry and progress.
//!
//! Pure except for the raw pointers in the entries. Never touches the ring.

use std::io;
use std::os::fd::AsRawFd;
use std::sync::Arc;

use ballast_block::AlignedBuf;
use bytes::Bytes;
use io_uring::{opcode, squeue, types};

use super::open::Handle;

/// How many times in a row a disk operation may return EINTR or EAGAIN without progress before it
/// fails with that error.
const RING_PUT_OFF_MAX: u32 = 1000;

/// Whether the result of a completion asks for a retry.
pub(super) fn is_put_off(result: i32) -> bool {
    matches!(-result, libc::EINTR | libc::EAGAIN)
}

/// Whether to submit again after `result`. `retries` counts how often that has happened in a row.
pub(super) fn should_retry(result: i32, retries: &mut u32) -> bool {
    let should_retry = is_put_off(result) && *retries < RING_PUT_OFF_MAX;
    *retries = if should_retry { *retries + 1 } else { 0 };
    should_retry
}

/// Maximum number of iovecs per system call (UIO_MAXIOV).
const VECTORS_MAX: usize = 1024;

/// A disk operation. Owns the memory that the kernel reads or writes until it completes.
pub(super) struct Operation {
    pub(super) file: Arc<Handle>,
    offset: u64,
    /// Bytes transferred so far.
    done: u64,
    retries: u32,
    work: Work,
}

pub(super) enum Work {
    Read(AlignedBuf),
    /// Write the parts back to back, durably.
    Write {
        /// None of them empty.
        parts: Vec<Bytes>,
        /// The vectors of the entry in flight; they point into `parts`.
        vectors: Vec<libc::iovec>,
    },
    /// Punch a hole of this many bytes.
    Punch(u64),
}

pub(super) enum Step {
    /// Submit the rest.
    Again,
    /// All data is written; the file must now be flushed.
    Flush,
    Done(io::Result<()>),
}

impl Operation {
    pub(super) fn new(file: Arc<Handle>, offset: u64, work: Work) -> Self {
        Self { file, offset, done: 0, retries: 0, work }
    }

    /// Whether a flush of its file must follow.
    pub(super) fn is_flushed_write(&self) -> bool {
        matches!(self.work, Work::Write { .. }) && self.file.flushes
    }

    /// Whether a single submission entry covers the whole operation.
    pub(super) fn is_one_entry(&self) -> bool {
        match &self.work {
            Work::Write { parts, .. } => {
                parts.len() <= VECTORS_MAX && total(parts) <= TRANSFER_MAX as u64
            }
            Work::Read(buffer) => buffer.len() <= TRANSFER_MAX,
            Work::Punch(_) => true,
        }
    }

    pub(super) fn into_buffer(self) -> AlignedBuf {
        match self.work {
            Work::Read(buffer) => buffer,
            Work::Write { .. } | Work::Punch(_) => panic!("only a read has a buffer"),
        }
    }

    /// Builds the entry for the remaining work. It is valid while `self` lives, until the next
    /// call.
    pub(super) fn entry(&mut self) -> squeue::Entry {
        let fd = types::Fd(self.file.as_raw_fd());
        let offset = self.offset + self.done;
        let flags = if self.file.flushes { 0 } else { libc::RWF_DSYNC };
        match &mut self.work {
            Work::Read(buffer) => {
                let rest = &mut buffer[self.done as usize..];
                opcode::Read::new(fd, rest.as_mut_ptr(), clamp(rest.len())).offset(offset).build()
            }
            Work::Write { parts, vectors } => {
                gather(parts, self.done, vectors);
                if let [one] = vectors[..] {
                    opcode::Write::new(fd, one.iov_base.cast(), clamp(one.iov_len))
                        .offset(offset)
                        .rw_flags(flags)
                        .build()
                } else {
                    opcode::Writev::new(fd, vectors.as_ptr(), vectors.len() as u32)
                        .offset(offset)
                        .rw_flags(flags)
                        .build()
                }
            }
            Work::Punch(length) => opcode::Fallocate::new(fd, *length)
                .offset(offset)
                .mode(libc::FALLOC_FL_PUNCH_HOLE | libc::FALLOC_FL_KEEP_SIZE)
                .build(),
        }
    }

    /// Records the result of a completion and returns the next step.
    pub(super) fn advance(&mut self, result: i32) -> Step {
        if should_retry(result, &mut self.retries) {
            return Step::Again;
        }
        if result < 0 {
            return Step::Done(Err(io::Error::from_raw_os_error(-result)));
        }
        self.done += u64::from(result.unsigned_abs());
        let (length, at_end) = match &self.work {
            Work::Read(buffer) => (buffer.len() as u64, io::ErrorKind::UnexpectedEof),
            Work::Write { parts, .. } => (total(parts), io::ErrorKind::WriteZero),
            Work::Punch(_) => return Step::Done(Ok(())),
        };
        if self.done == length {
            return if self.is_flushed_write() { Step::Flush } else { Step::Done(Ok(())) };
        }
        // Direct I/O can't continue from the middle of a file's last sector.
        if result == 0 || !self.done.is_multiple_of(SECTOR) {
            return Step::Done(Err(at_end.into()));
        }
        Step::Again
    }
}

/// The smallest unit of direct I/O, in bytes.
const SECTOR: u64 = 512;

pub(super) fn total(parts: &[Bytes]) -> u64 {
    parts.iter().map(|part| part.len() as u64).sum()
}

/// The kernel moves at most this much with one call.
const TRANSFER_MAX: usize = 0x7fff_f000;

fn clamp(length: usize) -> u32 {
    length.min(TRANSFER_MAX) as u32
}

/// Fills `vectors` with the memory of `parts` after the first `done` bytes, up to the limit of one
/// system call. Parts that are adjacent in memory share a vector.
fn gather(parts: &[Bytes], done: u64, vectors: &mut Vec<libc::iovec>) {
    vectors.clear();
    let mut skip = done as usize;
    for part in parts {
        if skip >= part.len() {
            skip -= part.len();
            continue;
        }
        let rest = &part[skip..];
        skip = 0;
        let base = rest.as_ptr().cast_mut();
        if let Some(last) = vectors.last_mut()
            && last.iov_base.cast::<u8>().wrapping_add(last.iov_len) == base
        {
            last.iov_len += rest.len();
            continue;
        }
        if vectors.len() == VECTORS_MAX {
            return;
        }
        vectors.push(libc::iovec { iov_base: base.cast(), iov_len: rest.len() });
    }
}
