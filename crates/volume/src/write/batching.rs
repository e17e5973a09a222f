//! Batching of small writes on the leader. Step 4 of a write, just before the proposal.
//!
//! Writes that are proposed together share one entry, one frame to each follower, and one disk
//! write on every node. So a small write that arrives while a batch is in flight waits for that
//! batch to finish, and then briefly for the next writes of the hosts that were just answered.
//!
//! A lone write does not wait, nor does a batch so large that more writes would save nothing. If
//! the expected writes don't arrive in time, only writes that arrive together are batched for a
//! while. The batcher never refuses a write. Nor does it reorder a host's writes, which are ordered
//! only by their replies.

use std::cell::RefCell;
use std::rc::Weak;
use std::time::Duration;

use ballast_env::Env;
use ballast_env::clock::{Instant, timeout};
use ballast_raft_store::entry::Command;
use ballast_raft_store::types::{ApplyReply, LogId};
use tokio::sync::Notify;

use crate::context::VolumeContext;
use crate::raft::ProposeError;
use crate::raft::proposal::Proposal;

/// A batch of this many writes waits for no more: each write's share of the overhead is then about
/// what the write costs anyway (`benches/README.md`).
const BATCHING_WRITES_ENOUGH: usize = 32;

/// How long a batch waits for the next expected write, in microseconds: the time a host on a busy
/// machine takes to see the previous batch's reply and send its next request.
const BATCHING_PAUSE_US_MAX: u64 = 1_000;

/// How long a batch waits for expected writes in total, in microseconds: that of one or two
/// batches.
const BATCHING_US_MAX: u64 = 3_000;

/// Writes that bypass batching after the first batch that times out.
const BATCHING_FREE_WRITES_MIN: u32 = 32;

/// Writes that bypass batching after many timeouts. Waiting then costs far less than a thousandth
/// of their time.
const BATCHING_FREE_WRITES_MAX: u32 = 4096;

#[derive(Default)]
pub(crate) struct WriteBatcher {
    state: RefCell<State>,
    /// Wakes the timer task.
    changed: Notify,
}

#[derive(Default)]
struct State {
    batches: Batches,
    held: Vec<(u64, Proposal)>,
    /// Writes that wait for no batch, only for the task that brought them to bring the rest.
    going: Vec<(u64, Proposal)>,
    next: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Arrival {
    /// It waits for no batch.
    Goes,
    /// It waits for its batch to be complete.
    Waits,
    Completes,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Due {
    /// No write is held, or a batch is still in flight.
    Nothing,
    /// The batch is complete or has timed out.
    Now,
    At(Instant),
}

/// Counts the writes that are in flight, held and expected. Pure.
#[derive(Default)]
struct Batches {
    /// Proposed and not answered.
    in_flight: usize,
    held: usize,
    /// Writes answered since the last batch began: their hosts are expected to write again.
    expected: usize,
    /// Writes that arrived since the first of those answers.
    came: usize,
    /// When a write last arrived or was answered.
    last: Instant,
    /// When a write in flight was last answered.
    ended: Instant,
    /// How many more writes bypass batching.
    free: u32,
    /// The back-off: determines `free` after the next batch that times out.
    penalty: u32,
}

impl Batches {
    fn is_complete(&self) -> bool {
        let all_came = self.in_flight == 0 && self.came >= self.expected;
        self.held >= BATCHING_WRITES_ENOUGH || (self.held > 0 && all_came)
    }

    fn limit(&self) -> Instant {
        let pause = self.last.after(Duration::from_micros(BATCHING_PAUSE_US_MAX));
        pause.min(self.ended.after(Duration::from_micros(BATCHING_US_MAX)))
    }

    fn arrive(&mut self, now: Instant) -> Arrival {
        if self.free > 0 {
            self.free -= 1;
            self.in_flight += 1;
            (self.expected, self.came) = (0, 0);
            return Arrival::Goes;
        }
        if self.in_flight == 0 && self.held == 0 && now >= self.limit() {
            (self.expected, self.came) = (0, 0);
        }
        self.came += usize::from(self.expected > 0);
        self.held += 1;
        self.last = now;
        if self.is_complete() { Arrival::Completes } else { Arrival::Waits }
    }

    /// Records that a write in flight was answered or cancelled.
    fn answer(&mut self, now: Instant) {
        self.in_flight -= 1;
        if self.free == 0 {
            self.expected += 1;
        }
        (self.last, self.ended) = (now, now);
    }

    /// Records that all held writes are being proposed.
    fn begin(&mut self) {
        if self.is_complete() {
            // Decay slowly: at most one batch in fifty may time out.
            self.penalty = (self.penalty - self.penalty / 64).saturating_sub(1);
        } else {
            self.penalty =
                (self.penalty * 2 + BATCHING_FREE_WRITES_MIN).min(BATCHING_FREE_WRITES_MAX);
            self.free = self.penalty;
        }
        self.in_flight += std::mem::take(&mut self.held);
        (self.expected, self.came) = (0, 0);
    }

    fn due(&self, now: Instant) -> Due {
        if self.is_complete() {
            return Due::Now;
        }
        if self.held == 0 || self.in_flight > 0 {
            return Due::Nothing;
        }
        let limit = self.limit();
        if now >= limit { Due::Now } else { Due::At(limit) }
    }
}

/// Counts a write as held or in flight until it is dropped.
struct Counted<'a> {
    batcher: &'a WriteBatcher,
    env: &'a Env,
    number: u64,
}

impl Drop for Counted<'_> {
    fn drop(&mut self) {
        let mut state = self.batcher.state.borrow_mut();
        let State { batches, held, going, .. } = &mut *state;
        going.retain(|(number, _)| *number != self.number);
        match held.iter().position(|(number, _)| *number == self.number) {
            // The write was cancelled before it was proposed.
            Some(at) => {
                held.remove(at);
                batches.held -= 1;
            }
            None => batches.answer(self.env.now()),
        }
        if batches.in_flight == 0 && batches.held > 0 {
            self.batcher.changed.notify_one();
        }
    }
}

impl WriteBatcher {
    /// Proposes `command` as part of a batch, and waits until it is applied here.
    pub(crate) async fn propose(
        &self,
        volume: &VolumeContext,
        command: Command,
        term: Option<u64>,
    ) -> Result<(LogId, ApplyReply), ProposeError> {
        let group = &volume.group;
        group.wake_to_lead().await;
        let (proposal, answer) = Proposal::new(command, term);
        let (counted, arrival) = self.arrive(group.env(), proposal);
        if arrival == Arrival::Completes {
            self.begin(volume).await;
        }
        let outcome = answer.wait().await;
        drop(counted);
        outcome
    }

    fn arrive<'a>(&'a self, env: &'a Env, proposal: Proposal) -> (Counted<'a>, Arrival) {
        let mut state = self.state.borrow_mut();
        let number = state.next;
        state.next += 1;
        let arrival = state.batches.arrive(env.now());
        let goes = arrival == Arrival::Goes;
        if goes { &mut state.going } else { &mut state.held }.push((number, proposal));
        let is_first = state.batches.in_flight == 0 && state.batches.held == 1;
        if goes || arrival == Arrival::Waits && is_first {
            self.changed.notify_one();
        }
        (Counted { batcher: self, env, number }, arrival)
    }

    async fn begin(&self, volume: &VolumeContext) {
        let held = {
            let mut state = self.state.borrow_mut();
            assert_eq!(state.batches.held, state.held.len(), "every held write is counted");
            state.batches.begin();
            std::mem::take(&mut state.held)
        };
        send(volume, held).await;
    }

    /// Proposes the writes that wait for no batch, and a held batch when no more writes arrive.
    pub(super) async fn run_timer(&self, volume: Weak<VolumeContext>) {
        loop {
            self.changed.notified().await;
            loop {
                let Some(volume) = volume.upgrade() else { return };
                let going = std::mem::take(&mut self.state.borrow_mut().going);
                if !going.is_empty() {
                    send(&volume, going).await;
                }
                let (env, now) = (volume.group.env().clone(), volume.group.env().now());
                let due = self.state.borrow().batches.due(now);
                match due {
                    Due::Nothing => break,
                    Due::Now => self.begin(&volume).await,
                    Due::At(limit) => {
                        drop(volume);
                        timeout(&env, limit.since(now), self.changed.notified()).await;
                    }
                }
            }
        }
    }
}

async fn send(volume: &VolumeContext, writes: Vec<(u64, Proposal)>) {
    let writes = writes.into_iter().map(|(_, proposal)| proposal);
    Proposal::send_joined(writes, &volume.group, &volume.buffers).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAUSE: Duration = Duration::from_micros(BATCHING_PAUSE_US_MAX);

    fn at(micros: u64) -> Instant {
        Instant::default().after(Duration::from_micros(micros))
    }

    /// A batch of `count` writes that has been in flight since time 0.
    fn under_way(count: usize) -> Batches {
        let mut batches = Batches { held: count, ..Batches::default() };
        batches.begin();
        assert_eq!((batches.in_flight, batches.held, batches.free), (count, 0, 0));
        batches
    }

    #[test]
    fn a_lone_write_does_not_wait() {
        let mut batches = Batches::default();
        for round in 0..10 {
            assert_eq!(batches.arrive(at(round * 100)), Arrival::Completes);
            batches.begin();
            batches.answer(at(round * 100 + 50));
        }
    }

    #[test]
    fn writes_arriving_during_a_batch_wait_for_its_hosts_to_write_again() {
        let mut batches = under_way(2);
        assert_eq!(batches.arrive(at(10)), Arrival::Waits);
        batches.answer(at(500));
        assert_eq!(batches.due(at(500)), Due::Nothing, "one is under way still");
        batches.answer(at(500));
        assert_eq!(batches.due(at(500)), Due::At(at(500).after(PAUSE)));
        assert_eq!(batches.arrive(at(600)), Arrival::Waits);
        assert_eq!(batches.arrive(at(650)), Arrival::Completes);
        batches.begin();
        assert_eq!((batches.in_flight, batches.free), (3, 0));
    }

    #[test]
    fn a_batch_that_times_out_disables_batching_for_a_while() {
        let mut batches = under_way(2);
        batches.arrive(at(10));
        batches.answer(at(500));
        batches.answer(at(500));
        let limit = at(500).after(PAUSE);
        assert_eq!(batches.due(limit), Due::Now);
        batches.begin();
        for write in 0..BATCHING_FREE_WRITES_MIN {
            assert_eq!(batches.arrive(at(1000)), Arrival::Goes, "write {write}");
        }
        let under_way = batches.in_flight;
        assert_eq!(under_way, 1 + BATCHING_FREE_WRITES_MIN as usize);
        assert_eq!(batches.arrive(at(1000)), Arrival::Waits);
        for _ in 0..under_way {
            batches.answer(at(1500));
        }
        assert_eq!(batches.due(at(1500)), Due::At(at(1500).after(PAUSE)));
    }

    #[test]
    fn trickling_writes_do_not_extend_a_batch_past_its_time_limit() {
        let mut batches = under_way(20);
        for _ in 0..20 {
            batches.answer(at(0));
        }
        for micros in (0..BATCHING_US_MAX).step_by(900) {
            assert_eq!(batches.arrive(at(micros)), Arrival::Waits);
        }
        assert_eq!(batches.due(at(BATCHING_US_MAX)), Due::Now);
    }

    #[test]
    fn a_full_batch_is_proposed_while_another_is_in_flight() {
        let mut batches = under_way(8);
        for nth in 1..BATCHING_WRITES_ENOUGH {
            assert_eq!(batches.arrive(at(10)), Arrival::Waits, "{nth}");
        }
        assert_eq!(batches.arrive(at(10)), Arrival::Completes);
        batches.begin();
        assert_eq!((batches.in_flight, batches.free), (8 + BATCHING_WRITES_ENOUGH, 0));
    }

    #[test]
    fn idle_hosts_are_not_expected_for_ever() {
        let mut batches = under_way(8);
        for _ in 0..8 {
            batches.answer(at(100));
        }
        assert_eq!(batches.arrive(at(1_000_000)), Arrival::Completes);
    }
}
