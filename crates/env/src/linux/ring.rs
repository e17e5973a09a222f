//! One `io_uring` per shard, polled through its file descriptor. Write path: step 5 (append).
//!
//! Owns the operations in flight and their buffers, so a future that waits for one may be dropped
//! at any time. Callers decide order and priority.
//!
//! All entries pushed during one turn of the runtime are submitted with one system call: the first
//! push wakes the driver task, which runs after the tasks that were already ready.

use std::cell::RefCell;
use std::future::poll_fn;
use std::io;
use std::os::fd::{AsRawFd, RawFd};
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use io_uring::types::{SubmitArgs, Timespec};
use io_uring::{IoUring, squeue};
use slab::Slab;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

use super::flush::{self, Flushed, Flushes};
use super::operation::{Operation, Step, is_put_off};

/// How long a stopping shard waits for the disk before it leaks the memory of operations still in
/// flight. A hung disk must not keep the process from exiting.
const DRAIN: Duration = Duration::from_secs(10);

/// Disk operations of one shard in flight at the kernel: more wait their turn. Deep enough for any
/// one device queue, and it keeps the completion queue (twice as long) from ever overflowing.
const RING_OPERATIONS_MAX: u32 = 256;

pub(super) struct Ring {
    fd: RawFd,
    state: RefCell<State>,
    /// One permit for each operation that may be in flight.
    permits: Arc<Semaphore>,
}

struct State {
    uring: IoUring,
    /// Indexed by slot, which is the `user_data` of the submission.
    in_flight: Slab<InFlight>,
    flushes: Flushes,
    /// Whether the kernel reports a chain of write and flush as one completion (5.17).
    chains: bool,
    /// While a chain waits in the submission queue: the number of entries after its write. There is
    /// at most one chain at a time.
    behind_chained_write: Option<usize>,
    /// Number of writes in flight that need a flush.
    flushed_writes: usize,
    /// Wakes the driver task.
    driver: Option<Waker>,
}

struct InFlight {
    operation: Operation,
    caller: oneshot::Sender<Finished>,
    _permit: OwnedSemaphorePermit,
}

pub(super) type Finished = (io::Result<()>, Operation);

type Ended = (oneshot::Sender<Finished>, Finished);

/// Flag in `user_data`: the other bits are a flush's number, not an operation's slot.
const FLUSH: u64 = 1 << 63;

/// In `user_data`: the completion of the flush that was chained to the write in that slot.
const CHAINED: u64 = 1 << 62;

impl Ring {
    /// Sets the ring up and starts its driver task on this thread.
    pub(super) fn start() -> io::Result<Rc<Self>> {
        let uring = build()?;
        let chains = uring.params().is_feature_skip_cqe_on_success();
        let ring = Rc::new(Self {
            fd: uring.as_raw_fd(),
            state: RefCell::new(State {
                uring,
                in_flight: Slab::new(),
                flushes: Flushes::default(),
                chains,
                behind_chained_write: None,
                flushed_writes: 0,
                driver: None,
            }),
            // One entry is left for the flush that is chained to a write.
            permits: Arc::new(Semaphore::new(RING_OPERATIONS_MAX as usize - 1)),
        });
        // SAFETY: the `AsyncFd` holds the ring, and the ring keeps its fd open.
        let polled = unsafe { AsyncFd::register_with_interest(ring.clone(), Interest::READABLE) }?;
        tokio::task::spawn_local(async move { poll_fn(|cx| drive(&polled, cx)).await });
        Ok(ring)
    }

    /// Submits `operation` and waits for it. Once started, it runs to completion even if the future
    /// is dropped.
    pub(super) async fn run(self: Rc<Self>, operation: Operation) -> Finished {
        let permit = self.permits.clone().acquire_owned().await.expect("never closed");
        let (caller, finished) = oneshot::channel();
        let driver = {
            let mut state = self.state.borrow_mut();
            state.begin(InFlight { operation, caller, _permit: permit });
            state.driver.take()
        };
        if let Some(driver) = driver {
            driver.wake();
        }
        finished.await.expect("the ring keeps the sender until the operation has ended")
    }
}

/// Completions are handled at this thread's next system call (COOP_TASKRUN, 5.19) and don't
/// interrupt it, where the kernel offers that.
fn build() -> io::Result<IoUring> {
    let single = IoUring::builder()
        .dontfork()
        .setup_single_issuer()
        .setup_coop_taskrun()
        .setup_taskrun_flag()
        .build(RING_OPERATIONS_MAX);
    if !matches!(&single, Err(error) if error.raw_os_error() == Some(libc::EINVAL)) {
        return single.map_err(named);
    }
    IoUring::builder().dontfork().build(RING_OPERATIONS_MAX).map_err(named)
}

fn named(error: io::Error) -> io::Error {
    let remedy = match error.raw_os_error() {
        Some(libc::EPERM) => {
            "not permitted. Allow io_uring in the seccomp profile, and set the sysctl \
             kernel.io_uring_disabled to 0"
        }
        Some(libc::EACCES) => {
            "denied by a security module, probably SELinux. Allow io_uring in the policy, or give \
             the container the SELinux type spc_t"
        }
        Some(libc::ENOSYS) => {
            "not available. Allow io_uring in the seccomp profile (the default profile of Podman \
             and CRI-O blocks io_uring), and use Linux 5.15 or later"
        }
        Some(libc::ENOMEM) => "cannot lock enough memory. Raise RLIMIT_MEMLOCK",
        _ => "refused by the kernel",
    };
    io::Error::new(error.kind(), format!("io_uring: {remedy} ({error})"))
}

impl State {
    fn begin(&mut self, started: InFlight) {
        let flushed = started.operation.is_flushed_write();
        let whole = started.operation.is_one_entry();
        let slot = self.in_flight.insert(started);
        self.flushed_writes += usize::from(flushed);
        // A lone write has no others to share a flush with, so submit write and flush together.
        if flushed && whole && self.chains && self.flushed_writes == 1 {
            self.push_chain(slot);
        } else {
            self.push(slot);
        }
    }

    /// Queues a write linked to its flush. One completion arrives: the flush's, or the write's if
    /// the write fails.
    fn push_chain(&mut self, slot: usize) {
        let started = &mut self.in_flight[slot];
        let flags = squeue::Flags::IO_LINK | squeue::Flags::SKIP_SUCCESS;
        let write = started.operation.entry().user_data(slot as u64).flags(flags);
        let flush = flush::entry(&started.operation.file).user_data(CHAINED | slot as u64);
        // SAFETY: as in `push`; the flush has no memory, and the operation keeps its file.
        unsafe {
            self.queue(&write);
            self.queue(&flush);
        }
        self.behind_chained_write = Some(1);
    }

    fn push(&mut self, slot: usize) {
        let entry = self.in_flight[slot].operation.entry().user_data(slot as u64);
        // SAFETY: memory and file of the entry belong to the operation, which stays in its slot
        // until the kernel's completion; its buffers don't move when the slot does.
        unsafe { self.queue(&entry) }
    }

    fn push_flush(&mut self, number: usize, entry: squeue::Entry) {
        let entry = entry.user_data(FLUSH | number as u64);
        // SAFETY: the entry has no memory, and `flushes` holds its file until its completion.
        unsafe { self.queue(&entry) }
    }

    /// # Safety
    /// The entry's memory and file must stay valid until its completion.
    unsafe fn queue(&mut self, entry: &squeue::Entry) {
        // SAFETY: the caller's promise.
        unsafe { self.uring.submission().push(entry) }
            .expect("as many entries as permits, and one per operation");
        self.behind_chained_write = self.behind_chained_write.map(|behind| behind + 1);
    }

    /// Panics if a submission split a chain. A kernel that is out of memory may stop between a
    /// write and its flush, and a link does not span two submissions. The flush alone would then
    /// confirm a write that is still in flight.
    fn check_chain(&mut self) {
        let left = self.uring.submission().len();
        assert!(
            self.behind_chained_write != Some(left),
            "the kernel is out of memory, and took a write without its flush"
        );
        self.behind_chained_write.take_if(|behind| *behind > left);
    }

    /// Submits the queued entries and reaps completions. Returns whether the kernel was busy, so
    /// that the submission must be retried.
    fn turn(&mut self, ended: &mut Vec<Ended>) -> bool {
        loop {
            let submission = self.uring.submission();
            let must_enter =
                !submission.is_empty() || submission.taskrun() || submission.cq_overflow();
            drop(submission);
            if must_enter {
                match self.uring.submit() {
                    Ok(_) => self.check_chain(),
                    Err(error) => match error.raw_os_error() {
                        Some(libc::EINTR) => continue,
                        Some(libc::EAGAIN | libc::EBUSY) => {
                            self.reap(ended);
                            return true;
                        }
                        _ => panic!("io_uring_enter failed: {error}"),
                    },
                }
            }
            self.reap(ended);
            // Loop to submit follow-ups (the rest of a short write) and leftover entries at once.
            if self.uring.submission().is_empty() {
                return false;
            }
        }
    }

    fn reap(&mut self, ended: &mut Vec<Ended>) {
        loop {
            let Some(completion) = self.uring.completion().next() else { break };
            let (data, result) = (completion.user_data(), completion.result());
            if data & FLUSH != 0 {
                self.flushed((data ^ FLUSH) as usize, result, ended);
                continue;
            }
            let slot = (data & !CHAINED) as usize;
            let started = &mut self.in_flight[slot];
            if data & CHAINED != 0 {
                match result {
                    0 => self.end(slot, Ok(()), ended),
                    _ if is_put_off(result) => {
                        self.flushes.add(&started.operation.file, slot);
                    }
                    _ => self.end(slot, flush::result(Some(-result)), ended),
                }
                continue;
            }
            match started.operation.advance(result) {
                Step::Again => self.push(slot),
                Step::Flush => self.flushes.add(&started.operation.file, slot),
                Step::Done(result) => self.end(slot, result, ended),
            }
        }
        while let Some((number, entry)) = self.flushes.next() {
            self.push_flush(number, entry);
        }
    }

    fn flushed(&mut self, number: usize, result: i32, ended: &mut Vec<Ended>) {
        match self.flushes.complete(number, result) {
            Flushed::Again(entry) => self.push_flush(number, entry),
            Flushed::Ended(slots, failed) => {
                for slot in slots {
                    self.end(slot, flush::result(failed), ended);
                }
            }
        }
    }

    fn end(&mut self, slot: usize, result: io::Result<()>, ended: &mut Vec<Ended>) {
        let InFlight { operation, caller, _permit } = self.in_flight.remove(slot);
        self.flushed_writes -= usize::from(operation.is_flushed_write());
        ended.push((caller, (result, operation)));
    }
}

impl AsRawFd for Ring {
    fn as_raw_fd(&self) -> RawFd {
        self.fd
    }
}

/// One poll of the driver task, which submits entries and reaps completions.
fn drive(polled: &AsyncFd<Rc<Ring>>, cx: &mut Context<'_>) -> Poll<()> {
    let mut ended = Vec::new();
    loop {
        let put_off = {
            let mut state = polled.get_ref().state.borrow_mut();
            state.driver = Some(cx.waker().clone());
            state.turn(&mut ended)
        };
        // Sending may drop files and buffers, so do it after releasing the state.
        for (caller, finished) in ended.drain(..) {
            drop(caller.send(finished));
        }
        if put_off {
            cx.waker().wake_by_ref();
        }
        match polled.poll_read_ready(cx) {
            // Epoll is edge-triggered, so check the ring again after each event.
            Poll::Ready(Ok(mut ready)) => ready.clear_ready(),
            // The runtime is shutting down.
            Poll::Ready(Err(_)) => return Poll::Ready(()),
            Poll::Pending => return Poll::Pending,
        }
    }
}

impl Drop for Ring {
    fn drop(&mut self) {
        let state = self.state.get_mut();
        let mut ended = Vec::new();
        let timeout = Timespec::new().sec(DRAIN.as_secs());
        while !state.in_flight.is_empty() {
            let waited =
                state.uring.submitter().submit_with_args(1, &SubmitArgs::new().timespec(&timeout));
            state.reap(&mut ended);
            match waited {
                Ok(_) => {}
                Err(error) if error.raw_os_error() == Some(libc::EINTR) => {}
                Err(error) => {
                    tracing::error!(%error, "disk operations still in flight: their memory is leaked");
                    std::mem::forget(std::mem::take(&mut state.in_flight));
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refused_ring_names_seccomp_for_both_of_its_answers() {
        for errno in [libc::EPERM, libc::ENOSYS] {
            let said = named(io::Error::from_raw_os_error(errno)).to_string();
            assert!(said.contains("seccomp"), "{said}");
        }
    }

    #[test]
    fn a_denied_ring_names_selinux() {
        let said = named(io::Error::from_raw_os_error(libc::EACCES)).to_string();
        assert!(said.contains("SELinux"), "{said}");
    }
}
