//! Writes that a serving node sends again because this leader is slow to answer.
//!
//! The first attempt keeps its place in the leader's queues, but nobody awaits its answer any more.
//! If a repeat queued too, it would time out as well, and so would every later one while the queue
//! is long. So a repeat waits for the first attempt, and then finds the write applied.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use ballast_block::{AttachmentId, GroupId};
use tokio::sync::Notify;

/// A write's group, the term in which this node leads that, its attachment and its number.
pub(super) type WriteKey = (GroupId, u64, AttachmentId, u64);

#[derive(Default)]
pub(super) struct Repeats {
    /// Each with the number of its repeats so far.
    under_way: RefCell<BTreeMap<WriteKey, u64>>,
    changed: Notify,
}

/// The one attempt of a write that may run.
pub(super) struct Attempt<'a>(&'a Repeats, WriteKey);

impl Repeats {
    /// Waits until no other attempt of the write runs. `None` if a newer repeat has come meanwhile:
    /// nobody awaits this one, and it must not hold its payload.
    pub(super) async fn begin(&self, key: WriteKey) -> Option<Attempt<'_>> {
        let mut own = None;
        loop {
            match (self.under_way.borrow_mut().entry(key), own) {
                (Entry::Vacant(free), _) => {
                    free.insert(0);
                    return Some(Attempt(self, key));
                }
                (Entry::Occupied(mut repeats), None) => {
                    *repeats.get_mut() += 1;
                    own = Some(*repeats.get());
                    self.changed.notify_waiters();
                }
                (Entry::Occupied(repeats), Some(own)) if *repeats.get() != own => return None,
                (Entry::Occupied(_), Some(_)) => {}
            }
            self.changed.notified().await;
        }
    }
}

impl Drop for Attempt<'_> {
    fn drop(&mut self) {
        if self.0.under_way.borrow_mut().remove(&self.1) > Some(0) {
            self.0.changed.notify_waiters();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn only_the_newest_repeat_waits_for_the_first_attempt() {
        let (repeats, key) = (Repeats::default(), (GroupId(1), 1, AttachmentId(1), 7));
        let first = repeats.begin(key).now_or_never().flatten().expect("nothing is under way");
        assert!(repeats.begin((GroupId(1), 1, AttachmentId(1), 8)).now_or_never().is_some());
        let (mut second, mut third) = (pin!(repeats.begin(key)), pin!(repeats.begin(key)));
        assert!(second.as_mut().now_or_never().is_none());
        assert!(third.as_mut().now_or_never().is_none());
        assert!(second.now_or_never().expect("it gives up").is_none());
        drop(first);
        assert!(third.now_or_never().expect("it runs").is_some());
    }
}
