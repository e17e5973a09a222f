//! Pins of a replica that its leader has offered to followers, kept while they pull from them.

use std::cell::{Cell, RefCell, RefMut};
use std::collections::BTreeMap;
use std::rc::Rc;

use ballast_block::{GroupId, ReplicaId};
use ballast_env::clock::Instant;
use ballast_raft_store::replica::{HiddenV1, Pin, SnapshotV1};
use bytes::Bytes;
use prost::Message;

use super::stalls::{Stall, Stalls};
use super::state_parts::PartsV1;

/// Offers the sender's state.
#[derive(Clone, PartialEq, Message)]
pub struct OfferV1 {
    /// Names the pin for the pages to come.
    #[prost(uint64, tag = "1")]
    pub transfer: u64,
    /// Vote and snapshot description.
    #[prost(bytes = "bytes", tag = "2")]
    pub meta: Bytes,
    /// The machine's state, unless it comes in `parts`.
    #[prost(bytes = "bytes", tag = "3")]
    pub state: Bytes,
    /// The volume's write sequence.
    #[prost(uint64, tag = "4")]
    pub sequence: u64,
    /// The snapshots whose versions the pages have.
    #[prost(message, repeated, tag = "5")]
    pub snapshots: Vec<SnapshotV1>,
    /// What long trims have hidden of a clone's base.
    #[prost(message, repeated, tag = "6")]
    pub hidden: Vec<HiddenV1>,
    /// About how much of a pool the volume and its snapshots take.
    #[prost(uint64, optional, tag = "7")]
    pub held_bytes: Option<u64>,
    /// The edges of the leader's `TermHistory` (hazard **forked-log**).
    #[prost(btree_map = "uint64, uint64", tag = "8")]
    pub terms: BTreeMap<u64, u64>,
    /// Describes a state that the receiver must fetch.
    #[prost(message, optional, tag = "9")]
    pub parts: Option<PartsV1>,
    /// The ids of that history.
    #[prost(btree_map = "uint64, fixed64", tag = "10")]
    pub term_ids: BTreeMap<u64, u64>,
}

/// Pins that are being pulled by peers, by transfer id.
pub struct Transfers {
    pins: RefCell<BTreeMap<u64, Rc<Pin>>>,
    /// The states of those that come in parts.
    states: RefCell<BTreeMap<u64, Bytes>>,
    next: Cell<u64>,
    stalls: RefCell<Stalls>,
}

impl Default for Transfers {
    fn default() -> Self {
        let (pins, states, stalls) = Default::default();
        Self { pins, states, next: Cell::new(1), stalls }
    }
}

impl Transfers {
    /// The pin of a transfer that still runs.
    pub fn get(&self, transfer: u64) -> Option<Rc<Pin>> {
        self.pins.borrow().get(&transfer).cloned()
    }

    /// The state of a transfer that still runs, if it comes in parts.
    pub(super) fn state(&self, transfer: u64) -> Option<Bytes> {
        self.states.borrow().get(&transfer).cloned()
    }

    /// Drops pins that fill the pool, because host writes take priority over a resync. The peer
    /// keeps what it has pulled, and is offered a newer pin.
    pub fn evict(&self) {
        self.pins.borrow_mut().retain(|_, pin| !pin.fills_pool());
    }

    /// What became of the offers so far.
    pub(crate) fn stalls(&self) -> RefMut<'_, Stalls> {
        self.stalls.borrow_mut()
    }

    /// The resyncs of a group that get nowhere.
    pub(crate) fn stalled(&self, group_id: GroupId, now: Instant) -> Vec<Stall> {
        self.stalls.borrow().of(group_id, |id| self.get(id).is_some(), now)
    }

    pub(super) fn begin(
        self: &Rc<Self>,
        pin: Rc<Pin>,
        to: ReplicaId,
        now: Instant,
    ) -> RunningTransfer {
        let id = self.next.get();
        self.next.set(id + 1);
        self.stalls().forget(|id| self.get(id).is_some(), now);
        self.stalls().offered((pin.replica().group_id(), to), id, now);
        self.pins.borrow_mut().insert(id, pin);
        RunningTransfer { transfers: self.clone(), id }
    }
}

pub(super) struct RunningTransfer {
    transfers: Rc<Transfers>,
    pub(super) id: u64,
}

impl RunningTransfer {
    /// Keeps the state for its receiver to fetch.
    pub(super) fn keep_state(&self, state: Bytes) -> PartsV1 {
        let parts = PartsV1::of(&state);
        self.transfers.states.borrow_mut().insert(self.id, state);
        parts
    }
}

impl Drop for RunningTransfer {
    fn drop(&mut self) {
        self.transfers.pins.borrow_mut().remove(&self.id);
        self.transfers.states.borrow_mut().remove(&self.id);
    }
}
