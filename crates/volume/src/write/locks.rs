//! Block-range locks on a volume's leader (hazard **partial-block-race**).
//!
//! Whole-block writes take shared locks. A partial-block write (a merge) holds an exclusive lock
//! from before its read until it is applied. Locks are granted in arrival order, so no write
//! starves. Step 3 of a write.

use std::cell::RefCell;
use std::rc::Rc;

use ballast_block::BlockRange;
use tokio::sync::oneshot;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Mode {
    Shared,
    Exclusive,
}

struct Holder {
    ticket: u64,
    range: BlockRange,
    mode: Mode,
    /// Present while the holder waits.
    wake: Option<oneshot::Sender<()>>,
}

#[derive(Default)]
struct Table {
    /// Holders and waiters in the order of arrival.
    queue: Vec<Holder>,
    next: u64,
    exclusive: usize,
}

impl Table {
    fn conflicts(&self, index: usize) -> bool {
        let holder = &self.queue[index];
        self.queue[..index].iter().any(|earlier| {
            (earlier.mode == Mode::Exclusive || holder.mode == Mode::Exclusive)
                && earlier.range.overlaps(&holder.range)
        })
    }

    fn grant(&mut self) {
        for index in 0..self.queue.len() {
            if self.queue[index].wake.is_some()
                && !self.conflicts(index)
                && let Some(wake) = self.queue[index].wake.take()
            {
                let _ = wake.send(());
            }
        }
    }
}

#[derive(Default)]
pub struct RangeLocks {
    table: Rc<RefCell<Table>>,
}

pub struct RangeLock {
    table: Rc<RefCell<Table>>,
    ticket: u64,
}

impl RangeLocks {
    pub async fn shared(&self, range: BlockRange) -> RangeLock {
        self.lock(range, Mode::Shared).await
    }

    pub async fn exclusive(&self, range: BlockRange) -> RangeLock {
        self.lock(range, Mode::Exclusive).await
    }

    async fn lock(&self, range: BlockRange, mode: Mode) -> RangeLock {
        let (lock, wait) = {
            let mut table = self.table.borrow_mut();
            let ticket = table.next;
            table.next += 1;
            table.exclusive += usize::from(mode == Mode::Exclusive);
            table.queue.push(Holder { ticket, range, mode, wake: None });
            let index = table.queue.len() - 1;
            // Whole-block writes skip the conflict scan unless a merge is in the queue.
            let wait = (table.exclusive > 0 && table.conflicts(index)).then(|| {
                let (wake, wait) = oneshot::channel();
                table.queue[index].wake = Some(wake);
                wait
            });
            (RangeLock { table: self.table.clone(), ticket }, wait)
        };
        if let Some(wait) = wait {
            wait.await.expect("the table outlives its waiters");
        }
        lock
    }
}

impl Drop for RangeLock {
    fn drop(&mut self) {
        let mut table = self.table.borrow_mut();
        let index = table.queue.iter().position(|holder| holder.ticket == self.ticket);
        let holder = table.queue.remove(index.expect("held until now"));
        if holder.mode == Mode::Exclusive {
            table.exclusive -= 1;
        }
        if table.queue.iter().any(|holder| holder.wake.is_some()) {
            table.grant();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::task::{Context, Waker};

    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn shared_share_and_exclusive_excludes() {
        let locks = RangeLocks::default();
        let range = BlockRange::new(10, 4);
        let first = locks.shared(range).now_or_never().unwrap();
        let second = locks.shared(range).now_or_never().unwrap();
        assert!(locks.exclusive(BlockRange::new(13, 1)).now_or_never().is_none());
        drop((first, second));
        let merge = locks.exclusive(BlockRange::new(13, 1)).now_or_never().unwrap();
        assert!(locks.shared(range).now_or_never().is_none());
        assert!(locks.shared(BlockRange::new(14, 1)).now_or_never().is_some());
        drop(merge);
        assert!(locks.shared(range).now_or_never().is_some());
    }

    #[test]
    fn a_waiter_is_woken_and_a_dropped_one_leaves_nothing() {
        let locks = RangeLocks::default();
        let range = BlockRange::new(0, 1);
        let held = locks.exclusive(range).now_or_never().unwrap();
        let mut waiting = Box::pin(locks.shared(range));
        let mut context = Context::from_waker(Waker::noop());
        assert!(waiting.as_mut().poll(&mut context).is_pending());
        drop(Box::pin(locks.exclusive(range)));
        drop(held);
        assert!(waiting.as_mut().poll(&mut context).is_ready());
        drop(waiting);
        assert!(locks.table.borrow().queue.is_empty());
    }
}
