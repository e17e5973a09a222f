//! What the host of an association has done, and when. Ends nothing itself, and reads no clock.

use std::cell::Cell;
use std::time::Duration;

use ballast_env::clock::Instant;

#[derive(Clone, Copy)]
enum IoQueue {
    /// The host has not connected it since the association began.
    Awaited {
        since: Instant,
    },
    Idle,
    /// Commands are in flight, and none has completed since then.
    Waiting {
        since: Instant,
    },
}

/// Both queues of an association note here what they see.
pub(super) struct Activity {
    heard: Cell<Instant>,
    io_queue: Cell<IoQueue>,
}

impl Activity {
    pub(super) fn new(now: Instant) -> Self {
        Self { heard: Cell::new(now), io_queue: Cell::new(IoQueue::Awaited { since: now }) }
    }

    pub(super) fn note_admin_command(&self, now: Instant) {
        self.heard.set(now);
    }

    pub(super) fn note_io_queue(&self) {
        self.io_queue.set(IoQueue::Idle);
    }

    /// Notes that I/O commands are in flight. Reading the clock costs time, so `now` is called only
    /// when a wait begins.
    pub(super) fn note_in_flight(&self, now: impl FnOnce() -> Instant) {
        if let IoQueue::Idle = self.io_queue.get() {
            let since = now();
            self.io_queue.set(IoQueue::Waiting { since });
            self.heard.set(since);
        }
    }

    pub(super) fn note_completion(&self) {
        self.io_queue.set(IoQueue::Idle);
    }

    pub(super) fn has_io_queue(&self) -> bool {
        !matches!(self.io_queue.get(), IoQueue::Awaited { .. })
    }

    pub(super) fn is_silent_for(&self, limit: Duration, now: Instant) -> bool {
        now.since(self.heard.get()) > limit
    }

    pub(super) fn lacks_io_queue_for(&self, limit: Duration, now: Instant) -> bool {
        matches!(self.io_queue.get(), IoQueue::Awaited { since } if now.since(since) > limit)
    }

    pub(super) fn is_stuck_for(&self, limit: Duration, now: Instant) -> bool {
        matches!(self.io_queue.get(), IoQueue::Waiting { since } if now.since(since) > limit)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn a_queue_is_stuck_from_its_first_command_until_any_completion() {
        let at = |seconds| Instant(0).after(SECOND * seconds);
        let activity = Activity::new(at(0));
        assert!(activity.lacks_io_queue_for(SECOND, at(2)));
        activity.note_io_queue();
        assert!(!activity.lacks_io_queue_for(SECOND, at(2)));
        activity.note_in_flight(|| at(3));
        activity.note_in_flight(|| at(5));
        assert!(activity.is_stuck_for(SECOND, at(5)) && !activity.is_silent_for(SECOND, at(4)));
        activity.note_completion();
        assert!(!activity.is_stuck_for(SECOND, at(9)));
    }
}
