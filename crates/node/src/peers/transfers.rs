//! Pins of a replica that its leader has offered to followers, kept while they pull from them.

use std::cell::{Cell, RefCell, RefMut};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use ballast_block::checksum::crc32;
use ballast_block::{GroupId, ReplicaId};
use ballast_cluster::health::StallV1;
use ballast_cluster::limits::LARGE_STATE_BYTES_MAX;
use ballast_env::Env;
use ballast_env::clock::Instant;
use ballast_env::knobs::Knob;
use ballast_raft_store::replica::{HiddenV1, Pin, SnapshotV1};
use bytes::Bytes;
use prost::Message;

use super::calls::{Callee, refused};
use super::connection::PeerError;
use super::links::Links;
use super::stalls::Stalls;
use crate::limits::STATE_PART_BYTES;

/// Longest wait for one part, which its sender has in memory.
const PART_MAX: Duration = Duration::from_secs(30);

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
#[derive(Default)]
pub struct Transfers {
    pins: RefCell<BTreeMap<u64, Rc<Pin>>>,
    /// The states of those that come in parts.
    states: RefCell<BTreeMap<u64, Bytes>>,
    last_id: Cell<u64>,
    stalls: RefCell<Stalls>,
}

impl Transfers {
    pub fn get(&self, transfer: u64) -> Option<Rc<Pin>> {
        self.pins.borrow().get(&transfer).cloned()
    }

    pub(crate) fn answer_part(&self, env: &Env, ask: PartAskV1) -> Result<Bytes, PeerError> {
        let states = self.states.borrow();
        let state = states.get(&ask.transfer).ok_or_else(|| refused("the offer is over"))?;
        let start = ask.offset.min(state.len() as u64) as usize;
        Ok(state.slice(start..state.len().min(start + part_bytes(env))))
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

    pub(crate) fn stalled(&self, group_id: GroupId, now: Instant) -> Vec<StallV1> {
        self.stalls.borrow().of(group_id, |id| self.get(id).is_some(), now)
    }

    pub(super) fn begin(
        self: &Rc<Self>,
        pin: Rc<Pin>,
        to: ReplicaId,
        now: Instant,
    ) -> RunningTransfer {
        let id = self.last_id.get() + 1;
        self.last_id.set(id);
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

/// Describes a state that is too large for the offer of a resync, as only the cluster group's gets.
/// The receiver pulls the parts, so it has one in flight.
#[derive(Clone, Copy, PartialEq, Message)]
pub struct PartsV1 {
    #[prost(uint64, tag = "1")]
    bytes: u64,
    /// A sender that restarts between two parts may give another state the same transfer id.
    #[prost(fixed32, tag = "2")]
    crc: u32,
}

impl PartsV1 {
    fn of(state: &[u8]) -> Self {
        Self { bytes: state.len() as u64, crc: crc32(state) }
    }
}

/// Asks for the part that begins at `offset`.
#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct PartAskV1 {
    #[prost(uint64, tag = "1")]
    transfer: u64,
    #[prost(uint64, tag = "2")]
    offset: u64,
}

/// The most bytes of a state that one frame takes.
pub(super) fn part_bytes(env: &Env) -> usize {
    env.knob(Knob::StatePartBytes, STATE_PART_BYTES)
}

/// The state of an offer, which is fetched from its `sender` if it comes in parts.
pub(crate) async fn state_of(
    links: &Links,
    sender: Callee,
    offer: &OfferV1,
) -> Result<Bytes, PeerError> {
    let Some(parts) = offer.parts else { return Ok(offer.state.clone()) };
    if parts.bytes > 2 * LARGE_STATE_BYTES_MAX as u64 {
        return Err(refused("the offered state is larger than any can be"));
    }
    let mut state = Vec::with_capacity(parts.bytes as usize);
    while (state.len() as u64) < parts.bytes {
        let ask = PartAskV1 { transfer: offer.transfer, offset: state.len() as u64 };
        match links.ask(sender, &ask, PART_MAX).await? {
            part if part.is_empty() => break,
            part => state.extend_from_slice(&part),
        }
    }
    match PartsV1::of(&state) == parts {
        true => Ok(state.into()),
        false => Err(refused("the parts are not those of the offered state")),
    }
}
