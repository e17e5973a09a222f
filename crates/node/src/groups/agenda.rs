//! The work queue of a background loop: which volume groups its next round must visit.
//!
//! A group is due if its records in the cluster's state have changed, if an event has added it, or
//! if the last round kept it. So an idle volume costs a round nothing. A periodic full pass makes
//! up for a missed event. Holds each group once, and never does the work itself.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::time::Duration;

use ballast_block::GroupId;
use ballast_cluster::ClusterState;
use ballast_env::clock::Instant;
use tokio::sync::Notify;

/// Time between the full passes of a loop that has an event for all of its work.
pub(super) const SAFETY_PASS: Duration = Duration::from_secs(30);

/// What a round must visit.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Due {
    All,
    /// These groups. Some may be deleted, or have no member here.
    Only(BTreeSet<GroupId>),
}

/// One loop's queue. Its first round is a full pass.
pub(super) struct Agenda {
    full_pass_every: Cell<Duration>,
    full_pass_at: Cell<Instant>,
    /// The state that the last round saw.
    seen: RefCell<Option<ClusterState>>,
    queued: RefCell<BTreeSet<GroupId>>,
    added: Notify,
}

impl Agenda {
    pub(super) fn new(full_pass_every: Duration) -> Self {
        Self {
            full_pass_every: Cell::new(full_pass_every),
            full_pass_at: Cell::default(),
            seen: RefCell::default(),
            queued: RefCell::default(),
            added: Notify::new(),
        }
    }

    /// Queues a group because of an event, and ends [`Self::until_added`].
    pub(super) fn add(&self, group_id: GroupId) {
        self.keep(group_id);
        self.added.notify_one();
    }

    /// Queues a group whose work is unfinished. Wakes nobody, so a loop that retries does not spin.
    pub(super) fn keep(&self, group_id: GroupId) {
        self.queued.borrow_mut().insert(group_id);
    }

    pub(super) async fn until_added(&self) {
        self.added.notified().await;
    }

    /// Makes the next round a full pass.
    pub(super) fn add_all(&self) {
        self.seen.take();
    }

    /// Sets the time between full passes, from the next one on.
    pub(super) fn set_full_pass_every(&self, interval: Duration) {
        self.full_pass_every.set(interval);
    }

    pub(super) fn full_pass_at(&self) -> Instant {
        self.full_pass_at.get()
    }

    /// Empties the queue for a round that works from `state`.
    pub(super) fn take(&self, state: &ClusterState, now: Instant) -> Due {
        let (seen, mut queued) = (self.seen.replace(Some(state.clone())), self.queued.take());
        let Some(seen) = seen.filter(|_| now < self.full_pass_at.get()) else {
            self.full_pass_at.set(now.after(self.full_pass_every.get()));
            return Due::All;
        };
        queued.extend(state.groups_changed_since(&seen));
        Due::Only(queued)
    }
}

#[cfg(test)]
mod tests {
    use ballast_block::ClusterId;
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn between_full_passes_a_group_is_due_once_for_each_time_it_is_queued() {
        let state = ClusterState::new(ClusterId::from_bytes([1; 16]));
        let (agenda, start) = (Agenda::new(SAFETY_PASS), Instant(0));
        assert_eq!(agenda.take(&state, start), Due::All);
        agenda.add(GroupId(7));
        agenda.keep(GroupId(8));
        assert_eq!(agenda.take(&state, start), Due::Only([GroupId(7), GroupId(8)].into()));
        assert_eq!(agenda.take(&state, start), Due::Only([].into()));
        assert_eq!(agenda.take(&state, start.after(SAFETY_PASS)), Due::All);
    }

    #[test]
    fn only_an_event_wakes_the_loop() {
        let agenda = Agenda::new(SAFETY_PASS);
        agenda.keep(GroupId(7));
        assert!(agenda.until_added().now_or_never().is_none());
        agenda.add(GroupId(7));
        assert!(agenda.until_added().now_or_never().is_some());
        assert!(agenda.until_added().now_or_never().is_none());
    }
}
