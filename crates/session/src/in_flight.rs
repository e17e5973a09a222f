//! Commands that were handed to the caller and are not yet completed.
//!
//! Bounds their number and their memory. Never waits: when a command does not fit, the session
//! retries after a completion or after replies were sent.

use ballast_block::limits::CONNECTION_INFLIGHT_BYTES_MAX;
use bytes::Buf;
use slab::Slab;

use crate::limits::CONNECTION_INFLIGHT_COMMANDS_MAX;
use crate::memory::Share;
use crate::reply_queue::ReplyQueue;

/// All that is in flight on one connection. `R` is what the protocol keeps for a reply.
pub struct InFlight<R> {
    slots: Slab<Pending<R>>,
    bytes: usize,
    last_number: u64,
}

/// A command given out, until it is completed.
#[derive(Debug)]
struct Pending<R> {
    number: u64,
    reply: R,
    /// Bytes of memory it may hold.
    cost: usize,
}

/// Identifies a command in flight within its session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CommandId {
    slot: usize,
    /// Unique within a session, to detect a command that is completed twice.
    number: u64,
}

impl<R> Default for InFlight<R> {
    fn default() -> Self {
        Self { slots: Slab::new(), bytes: 0, last_number: 0 }
    }
}

impl<R> InFlight<R> {
    /// Whether this connection's limits allow another command of `cost` bytes. Unsent replies count
    /// against them.
    pub fn has_space(&self, cost: usize, replies: &ReplyQueue) -> bool {
        self.count() < CONNECTION_INFLIGHT_COMMANDS_MAX
            && self.held(replies) + cost <= CONNECTION_INFLIGHT_BYTES_MAX
    }

    /// Like `has_space`, but also reserves the bytes in the memory shared with other connections.
    pub fn reserve_space(
        &self,
        cost: usize,
        replies: &ReplyQueue,
        share: Option<&mut Share>,
    ) -> bool {
        if !self.has_space(cost, replies) {
            // The connection is blocked by its own limit, so stop waiting for shared memory.
            // Otherwise every poll for it would be ready, and the task would spin without yielding.
            if let Some(share) = share {
                share.give_up();
            }
            return false;
        }
        share.is_none_or(|share| cost == 0 || share.grow(self.held(replies) + cost))
    }

    /// Bytes of memory that commands and their replies hold now.
    pub fn held(&self, replies: &ReplyQueue) -> usize {
        self.bytes + replies.remaining()
    }

    pub fn insert(&mut self, reply: R, cost: usize) -> CommandId {
        self.last_number += 1;
        let number = self.last_number;
        let slot = self.slots.insert(Pending { number, reply, cost });
        self.bytes += cost;
        CommandId { slot, number }
    }

    /// # Panics
    /// When the command is not in flight: a bug of the caller.
    pub fn remove(&mut self, id: CommandId) -> R {
        let pending =
            self.slots.try_remove(id.slot).expect("only commands in flight are completed");
        assert_eq!(pending.number, id.number, "a command was completed twice");
        self.bytes -= pending.cost;
        pending.reply
    }

    /// What was kept for a command.
    pub fn reply(&self, id: CommandId) -> &R {
        let pending = self.slots.get(id.slot).filter(|pending| pending.number == id.number);
        &pending.expect("only commands in flight are asked for").reply
    }

    pub fn count(&self) -> usize {
        self.slots.len()
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use super::*;
    use crate::memory::RequestMemory;

    /// Shared memory is free again, but the connection is at its own limit. It must not poll as
    /// ready until its replies are sent, or its task would never yield.
    #[test]
    fn a_connection_at_its_own_limit_stops_waiting_for_shared_memory() {
        const LARGE: usize = 1 << 20;
        let memory = RequestMemory::new(4 * CONNECTION_INFLIGHT_BYTES_MAX);
        let mut others = [(); 8].map(|()| Share::new(memory.clone(), 0));
        let mut share = Share::new(memory.clone(), 0);
        let replies = ReplyQueue::default();
        let mut in_flight = InFlight::<()>::default();
        let taken = others.iter_mut().map(|other| other.grow(CONNECTION_INFLIGHT_BYTES_MAX));
        assert!(taken.filter(|taken| *taken).count() > 1);
        in_flight.bytes = CONNECTION_INFLIGHT_BYTES_MAX - LARGE;
        assert!(!in_flight.reserve_space(LARGE, &replies, Some(&mut share)), "the others have it");
        in_flight.bytes += 1;
        drop(others);
        assert!(!in_flight.reserve_space(LARGE, &replies, Some(&mut share)));
        assert!(share.poll_capacity(Waker::noop()).is_pending());
        in_flight.bytes -= 1;
        assert!(in_flight.reserve_space(LARGE, &replies, Some(&mut share)));
    }
}
