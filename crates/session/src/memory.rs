//! The budget for request memory, shared by all connections of a thread.
//!
//! Each connection has a small allowance of its own, so that others can't stall it. Anything beyond
//! that comes from this budget, first come, first served, so that small requests can't starve a
//! large one. A quarter is a reserve for connections with little in flight: the others may hold the
//! rest for minutes while a full pool blocks their writes. Never allocates and never waits: see
//! [`Share::poll_capacity`]. Write path, step 2.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;
use std::task::{Poll, Waker};

use ballast_block::limits::NBD_REQUEST_BYTES_MAX;

use crate::limits::NBD_CONNECTION_LITTLE_BYTES;

/// Memory that the connections of one thread may hold for requests and replies, beyond each one's
/// own allowance.
#[derive(Debug)]
pub struct RequestMemory {
    /// Size of the common budget, which any connection may use.
    limit: usize,
    /// Size of the reserve for connections that hold little.
    kept: usize,
    state: RefCell<State>,
}

#[derive(Debug, Default)]
struct State {
    /// Bytes charged to the common budget.
    used: usize,
    /// Bytes charged to the reserve.
    used_kept: usize,
    last_id: u64,
    /// Waiting connections, oldest first.
    waiting: VecDeque<(u64, Waker)>,
}

impl RequestMemory {
    /// Creates a budget of `limit` bytes in total.
    ///
    /// # Panics
    /// When the largest request does not fit: a bug of the caller.
    pub fn new(limit: usize) -> Rc<Self> {
        assert!(limit >= NBD_REQUEST_BYTES_MAX, "{limit} bytes for requests hold not even one");
        let kept = (limit / 4).min(limit - NBD_REQUEST_BYTES_MAX);
        Rc::new(Self { limit: limit - kept, kept, state: RefCell::default() })
    }

    /// Bytes handed out now.
    pub fn used(&self) -> usize {
        let state = self.state.borrow();
        state.used + state.used_kept
    }

    pub fn waiting(&self) -> usize {
        self.state.borrow().waiting.len()
    }
}

impl State {
    fn account(&mut self, kept: bool) -> &mut usize {
        if kept { &mut self.used_kept } else { &mut self.used }
    }

    /// Wakes waiters after memory was returned to the reserve (`kept`) or the common budget.
    fn wake(&self, kept: bool) {
        if kept {
            // A waiter that may use the reserve can be queued behind others that may not.
            self.waiting.iter().for_each(|(_, waker)| waker.wake_by_ref());
        } else {
            self.wake_first();
        }
    }

    fn wake_first(&self) {
        if let Some((_, waker)) = self.waiting.front() {
            waker.wake_by_ref();
        }
    }

    fn leave_queue(&mut self, id: u64) {
        self.waiting.retain(|(waiting, _)| *waiting != id);
    }
}

/// One connection's share of the budget.
#[derive(Debug)]
pub struct Share {
    memory: Rc<RequestMemory>,
    id: u64,
    /// Bytes that the connection may hold without any charge.
    own: usize,
    charged: usize,
    /// Whether `charged` counts against the reserve rather than the common budget.
    kept: bool,
    /// The total charge that the last request needed, if it did not fit; else 0.
    wanted: usize,
}

impl Share {
    /// The share of a connection whose own allowance is `own` bytes.
    pub fn new(memory: Rc<RequestMemory>, own: usize) -> Self {
        let id = {
            let mut state = memory.state.borrow_mut();
            state.last_id += 1;
            state.last_id
        };
        Self { memory, id, own, charged: 0, kept: false, wanted: 0 }
    }

    /// Updates the charge to the `held` bytes that the connection holds now: fewer than before, or
    /// slightly more because of reply headers.
    pub fn settle(&mut self, held: usize) {
        let charge = held.saturating_sub(self.own);
        if charge == self.charged {
            return;
        }
        let mut state = self.memory.state.borrow_mut();
        let account = state.account(self.kept);
        *account = *account - self.charged + charge;
        if charge < self.charged {
            state.wake(self.kept);
        }
        self.charged = charge;
    }

    /// Charges the connection for `held` bytes in total if they fit. Returns whether they did.
    pub fn grow(&mut self, held: usize) -> bool {
        let charge = held.saturating_sub(self.own);
        let mut state = self.memory.state.borrow_mut();
        let kept = self.may_keep(&state, charge);
        if !kept && !self.may_charge(&state, charge) {
            self.wanted = charge;
            return false;
        }
        self.wanted = 0;
        if charge > self.charged {
            *state.account(self.kept) -= self.charged;
            *state.account(kept) += charge;
            if self.kept && !kept {
                state.wake(true);
            }
            (self.charged, self.kept) = (charge, kept);
        }
        // Leave the queue even if no extra memory was needed, or the waiters behind would be stuck.
        if !state.waiting.is_empty() {
            state.leave_queue(self.id);
            state.wake_first();
        }
        true
    }

    /// Whether the reserve can cover `charge` for this connection.
    fn may_keep(&self, state: &State, charge: usize) -> bool {
        let may = self.kept || self.charged == 0;
        let more = charge.saturating_sub(self.charged);
        let is_little = charge <= NBD_CONNECTION_LITTLE_BYTES;
        may && is_little && state.used_kept + more <= self.memory.kept
    }

    fn may_charge(&self, state: &State, charge: usize) -> bool {
        let more = match self.kept && charge > self.charged {
            true => charge,
            false => charge.saturating_sub(self.charged),
        };
        let first = state.waiting.front().is_none_or(|(id, _)| *id == self.id);
        more == 0 || (first && state.used + more <= self.memory.limit)
    }

    /// Ready when the last request that did not fit would fit now. Otherwise `waker` is woken when
    /// that may have changed.
    pub fn poll_capacity(&self, waker: &Waker) -> Poll<()> {
        if self.wanted == 0 {
            return Poll::Pending;
        }
        let mut state = self.memory.state.borrow_mut();
        if self.may_keep(&state, self.wanted) || self.may_charge(&state, self.wanted) {
            return Poll::Ready(());
        }
        match state.waiting.iter_mut().find(|(id, _)| *id == self.id) {
            Some((_, known)) => known.clone_from(waker),
            None => state.waiting.push_back((self.id, waker.clone())),
        }
        Poll::Pending
    }

    /// Stops waiting for memory, so that the next waiter gets its turn.
    pub fn give_up(&mut self) {
        self.wanted = 0;
        let mut state = self.memory.state.borrow_mut();
        state.leave_queue(self.id);
        state.wake_first();
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        let mut state = self.memory.state.borrow_mut();
        *state.account(self.kept) -= self.charged;
        state.leave_queue(self.id);
        state.wake(self.kept);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::task::Wake;

    use super::*;

    const OWN: usize = 256 << 10;
    const LARGEST: usize = NBD_REQUEST_BYTES_MAX;

    #[derive(Default)]
    struct Count(AtomicUsize);

    impl Wake for Count {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    impl Count {
        fn taken(&self) -> usize {
            self.0.swap(0, Ordering::Relaxed)
        }
    }

    /// Has `share` wait for `held` bytes, which must not fit. Returns the count of its wake-ups.
    #[track_caller]
    fn wait_for(share: &mut Share, held: usize) -> Arc<Count> {
        let woken = Arc::<Count>::default();
        assert!(!share.grow(held));
        assert!(share.poll_capacity(&Waker::from(woken.clone())).is_pending());
        woken
    }

    #[test]
    fn every_connection_has_its_own_allowance() {
        let memory = RequestMemory::new(LARGEST);
        let (mut greedy, mut modest) =
            (Share::new(memory.clone(), OWN), Share::new(memory.clone(), OWN));
        assert!(greedy.grow(OWN + LARGEST));
        assert!(modest.grow(OWN));
        assert!(!modest.grow(OWN + 1));
        assert_eq!(memory.used(), LARGEST);
    }

    #[test]
    fn light_connections_use_the_reserve_when_the_common_budget_is_exhausted() {
        const LITTLE: usize = NBD_CONNECTION_LITTLE_BYTES;
        let memory = RequestMemory::new(8 * LARGEST);
        let mut greedy = [(); 7].map(|()| Share::new(memory.clone(), OWN));
        let taken = greedy.iter_mut().filter_map(|one| one.grow(OWN + LARGEST).then_some(()));
        assert_eq!(taken.count(), 6);
        assert!(greedy[6].poll_capacity(Waker::noop()).is_pending());
        let many = 2 * LARGEST / LITTLE;
        let mut modest: Vec<Share> = (0..many).map(|_| Share::new(memory.clone(), OWN)).collect();
        assert!(modest.iter_mut().all(|one| one.grow(OWN + 1) && one.grow(OWN + LITTLE)));
        assert!(!modest[0].grow(OWN + LITTLE + 1), "that is not little");
        let mut late = Share::new(memory.clone(), OWN);
        let woken = wait_for(&mut late, OWN + 1);
        modest[1].settle(OWN);
        assert!(woken.taken() > 0 && late.grow(OWN + 1), "behind one that waits for long");
        // A connection that outgrows the reserve is charged to the common budget instead.
        drop(greedy);
        assert!(modest[0].grow(OWN + LITTLE + 1));
        drop((modest, late));
        assert_eq!((memory.used(), memory.waiting()), (0, 0));
    }

    #[test]
    fn waiters_are_served_in_arrival_order() {
        let memory = RequestMemory::new(LARGEST);
        let [mut holder, mut large, mut small] = [(); 3].map(|()| Share::new(memory.clone(), OWN));
        assert!(holder.grow(OWN + LARGEST));
        let large_woken = wait_for(&mut large, OWN + LARGEST);
        let small_woken = wait_for(&mut small, OWN + 1);

        holder.settle(OWN + 4096);
        assert_eq!((large_woken.taken(), small_woken.taken()), (1, 0));
        assert!(!small.grow(OWN + 1), "there is space, but others came first");
        assert!(!large.grow(OWN + LARGEST), "not yet enough");
        assert!(large.poll_capacity(&Waker::from(large_woken.clone())).is_pending());
        assert_eq!(memory.waiting(), 2);
        drop(holder);
        assert_eq!((large_woken.taken(), small_woken.taken()), (1, 0));
        assert!(large.poll_capacity(Waker::noop()).is_ready(), "it looks again");
        assert!(large.grow(OWN + LARGEST));
        assert_eq!(small_woken.taken(), 1, "the next one looks, too");
        assert!(!small.grow(OWN + 1));
        drop(large);
        assert_eq!(small_woken.taken(), 1);
        assert!(small.grow(OWN + 1));
        assert_eq!((memory.used(), memory.waiting()), (1, 0));
    }

    #[test]
    fn a_waiter_that_no_longer_needs_memory_leaves_the_queue() {
        let memory = RequestMemory::new(LARGEST);
        let [mut holder, mut first, mut next] = [(); 3].map(|()| Share::new(memory.clone(), OWN));
        assert!(holder.grow(OWN + LARGEST - 4096) && first.grow(OWN + 4096));
        wait_for(&mut first, OWN + 8192);
        let woken = wait_for(&mut next, OWN + 4096);
        first.settle(0);
        assert!(first.grow(OWN), "its own, without the memory of all");
        assert!(woken.taken() > 0);
        assert!(next.grow(OWN + 4096));
    }

    #[test]
    fn a_dropped_waiter_leaves_the_queue() {
        let memory = RequestMemory::new(LARGEST);
        let [mut holder, mut gone, mut next] = [(); 3].map(|()| Share::new(memory.clone(), OWN));
        assert!(holder.grow(OWN + LARGEST - 4096));
        wait_for(&mut gone, OWN + LARGEST);
        let woken = wait_for(&mut next, OWN + 4096);
        drop(gone);
        assert_eq!(woken.taken(), 1);
        assert!(next.grow(OWN + 4096));
        drop((holder, next));
        assert_eq!((memory.used(), memory.waiting()), (0, 0));
    }
}
