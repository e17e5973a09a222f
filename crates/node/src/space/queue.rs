//! The writes that wait for space, in order of arrival.
//!
//! Owns their positions and results. `crates/node/src/space/mod.rs` enqueues a write, and
//! `crates/node/src/space/table.rs` grants it space. Writes take turns regardless of size, so none
//! starves.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use ballast_block::{AttachmentId, GroupId, NodeShard};
use ballast_env::clock::Instant;
use ballast_volume::services::{Reservation, SpaceRequest};
use tokio::sync::Notify;

/// How long a write keeps its queue position between attempts: a few round trips to its client.
const PLACE_KEPT: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug)]
pub struct SpaceClaim {
    pub group_id: GroupId,
    pub ask: SpaceRequest,
}

type Key = (GroupId, AttachmentId, u64);

impl SpaceClaim {
    fn key(&self) -> Key {
        (self.group_id, self.ask.attachment, self.ask.request)
    }
}

pub(crate) struct Waiter {
    pub(crate) claim: SpaceClaim,
    pub(crate) nodes: Vec<NodeShard>,
    pub(crate) since: Instant,
    /// The write waits for a full pool and not for credit, so it blocks no other write.
    pub(crate) held: Cell<bool>,
    pub(crate) answer: Cell<Option<Reservation>>,
    pub(crate) answered: Notify,
    /// When its attempt ended. A retry may follow.
    left: Cell<Option<Instant>>,
}

impl Waiter {
    pub(crate) fn tell(&self, answer: Option<Reservation>) {
        if answer.is_some() {
            let before = self.answer.replace(answer);
            assert!(before.is_none(), "a write is granted space once");
            self.answered.notify_one();
        }
    }
}

#[derive(Default)]
pub(crate) struct SpaceQueue {
    places: BTreeMap<u64, Rc<Waiter>>,
    by_key: BTreeMap<Key, u64>,
    next: u64,
    /// The nodes that queued writes wait for. A new write to one of them must queue too.
    awaited: BTreeSet<NodeShard>,
}

impl SpaceQueue {
    /// Enqueues a write at the end, or at the position kept from its previous attempt.
    pub(crate) fn enter(
        &mut self,
        claim: SpaceClaim,
        nodes: Vec<NodeShard>,
        now: Instant,
    ) -> Rc<Waiter> {
        let kept = self.by_key.get(&claim.key()).copied();
        let since = kept.and_then(|place| self.places.get(&place)).map_or(now, |old| old.since);
        let place = kept.unwrap_or(self.next);
        self.next = self.next.max(place + 1);
        let waiter = Waiter {
            claim,
            nodes,
            since,
            held: Cell::default(),
            answer: Cell::default(),
            answered: Notify::new(),
            left: Cell::default(),
        };
        let waiter = Rc::new(waiter);
        self.places.insert(place, waiter.clone());
        self.by_key.insert(claim.key(), place);
        assert_eq!(self.places.len(), self.by_key.len(), "each waiting write has one place");
        waiter
    }

    /// Marks a waiter as absent, and keeps its position for a retry.
    pub(crate) fn leave(&mut self, waiter: &Rc<Waiter>, now: Instant) {
        waiter.left.set(Some(now));
        if self.places.is_empty() {
            self.awaited.clear();
        }
    }

    /// Removes a waiter, unless a retry of the same write has taken its position.
    pub(crate) fn remove(&mut self, waiter: &Rc<Waiter>) {
        let key = waiter.claim.key();
        let Some(place) = self.by_key.get(&key).copied() else { return };
        if self.places.get(&place).is_some_and(|at| Rc::ptr_eq(at, waiter)) {
            self.places.remove(&place);
            self.by_key.remove(&key);
        }
    }

    /// Drops the positions of writes that were not retried in time.
    pub(crate) fn remove_absent(&mut self, now: Instant) {
        let is_kept = |left: Instant| now.since(left) <= PLACE_KEPT;
        self.places.retain(|_, waiter| waiter.left.get().is_none_or(is_kept));
        let places = &self.places;
        self.by_key.retain(|_, place| places.contains_key(place));
    }

    /// The writes that are waiting now, in order of arrival.
    pub(crate) fn present(&self) -> impl Iterator<Item = &Rc<Waiter>> {
        self.places.values().filter(|waiter| waiter.left.get().is_none())
    }

    pub(crate) fn set_awaited(&mut self, nodes: BTreeSet<NodeShard>) {
        self.awaited = nodes;
    }

    /// Whether a write of this volume has a position.
    pub(crate) fn has(&self, group_id: GroupId) -> bool {
        let first = self.by_key.range((group_id, AttachmentId(0), 0)..).next();
        first.is_some_and(|((of, ..), _)| *of == group_id)
    }

    pub(crate) fn is_awaited(&self, node: NodeShard) -> bool {
        self.awaited.contains(&node)
    }
}
