use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use ballast_cluster::ClusterState;
use ballast_env::clock::Instant;
use tokio::sync::Notify;

/// The keys for which events have occurred. The source of the events shares it with one loop.
pub struct Triggers<K> {
    keys: RefCell<BTreeSet<K>>,
    added: Notify,
}

impl<K> Default for Triggers<K> {
    fn default() -> Self {
        Self { keys: RefCell::default(), added: Notify::new() }
    }
}

impl<K: Ord> Triggers<K> {
    /// Makes `key` due, and wakes the loop.
    pub fn add(&self, key: K) {
        self.keys.borrow_mut().insert(key);
        self.added.notify_one();
    }
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Due<K> {
    /// Some of these may no longer exist.
    pub(crate) keys: BTreeSet<K>,
    /// All other keys are due as well.
    pub(crate) is_full_pass: bool,
}

/// Collects the keys for the next round of a loop, each once. The first round is a full pass.
///
/// Besides the [runner](super::Runner), the loops that must order or batch their keys use it.
pub(crate) struct WorkQueue<K> {
    triggers: Rc<Triggers<K>>,
    /// The state that [`Self::note_state`] saw last.
    seen: Option<ClusterState>,
    /// A change counts from the next full pass on.
    pub(crate) full_pass_every: Duration,
    pub(crate) full_pass_at: Instant,
}

impl<K: Ord> WorkQueue<K> {
    pub(crate) fn new(triggers: Rc<Triggers<K>>, full_pass_every: Duration) -> Self {
        Self { triggers, seen: None, full_pass_every, full_pass_at: Instant(0) }
    }

    /// Queues the keys that `changed` finds between the state of the last call and `state`.
    pub(crate) fn note_state<I: IntoIterator<Item = K>>(
        &mut self,
        state: &ClusterState,
        changed: impl FnOnce(&ClusterState, &ClusterState) -> I,
    ) {
        if let Some(old) = self.seen.replace(state.clone()) {
            changed(&old, state).into_iter().for_each(|key| self.keep(key));
        }
    }

    /// Queues a key whose work is unfinished. Wakes nobody, so a loop that retries does not spin.
    pub(crate) fn keep(&self, key: K) {
        self.triggers.keys.borrow_mut().insert(key);
    }

    pub(crate) async fn until_triggered(&self) {
        self.triggers.added.notified().await;
    }

    /// Empties the queue for a round.
    pub(crate) fn take(&mut self, now: Instant) -> Due<K> {
        let is_full_pass = now >= self.full_pass_at;
        if is_full_pass {
            self.full_pass_at = now.after(self.full_pass_every);
        }
        Due { keys: self.triggers.keys.take(), is_full_pass }
    }
}

#[cfg(test)]
mod tests {
    use ballast_block::ClusterId;
    use futures_util::FutureExt;

    use super::*;
    use crate::controller::SAFETY_PASS;

    fn only<const N: usize>(keys: [u32; N]) -> Due<u32> {
        Due { keys: keys.into(), is_full_pass: false }
    }

    #[test]
    fn between_full_passes_a_key_is_due_once_for_each_time_it_is_queued() {
        let (triggers, start) = (Rc::new(Triggers::default()), Instant(0));
        let mut queue = WorkQueue::new(triggers.clone(), SAFETY_PASS);
        assert!(queue.take(start).is_full_pass);
        triggers.add(7);
        queue.keep(8);
        assert_eq!(queue.take(start), only([7, 8]));
        assert_eq!(queue.take(start), only([]));
        assert!(queue.take(start.after(SAFETY_PASS)).is_full_pass);
    }

    #[test]
    fn changes_count_from_the_first_state_on() {
        let state = ClusterState::new(ClusterId::from_bytes([1; 16]));
        let mut queue = WorkQueue::new(Rc::default(), SAFETY_PASS);
        queue.note_state(&state, |_, _| [1]);
        queue.note_state(&state, |_, _| [2]);
        assert_eq!(queue.take(Instant(0)).keys, [2].into());
    }

    #[test]
    fn only_an_event_wakes_the_loop() {
        let triggers = Rc::new(Triggers::default());
        let queue = WorkQueue::new(triggers.clone(), SAFETY_PASS);
        queue.keep(7);
        assert!(queue.until_triggered().now_or_never().is_none());
        triggers.add(7);
        assert!(queue.until_triggered().now_or_never().is_some());
        assert!(queue.until_triggered().now_or_never().is_none());
    }
}
