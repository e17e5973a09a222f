//! The resyncs that a leader has offered to followers: the pins that they pull from, and whether
//! they make progress.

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
use crate::limits::STATE_PART_BYTES;

/// Longest wait for one part, which its sender has in memory.
const PART_MAX: Duration = Duration::from_secs(30);

/// Time without progress after which a resync is stalled. Longer than a reconnect and an election.
const STALLED_AFTER: Duration = Duration::from_secs(15);

/// Failed attempts without progress that stall a resync even while the next one copies. After one,
/// it may just be starting over.
const FAILURES_MIN: u32 = 2;

/// How long after its last attempt a resync is forgotten: its replica is away, or needs none.
const FORGOTTEN_AFTER: Duration = Duration::from_mins(1);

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

#[derive(Default)]
struct Attempts {
    /// The transfer of the latest.
    transfer: u64,
    /// The highest block that the replica has asked for. It had those before it.
    furthest: u64,
    furthest_at: Instant,
    /// When an attempt last began, failed or was given a page.
    active_at: Instant,
    /// The last page was given, and the replica installs, which may take long.
    is_sent: bool,
    /// The attempts that have failed since `furthest_at`.
    failures: u32,
    failed_at: Option<Instant>,
    last_error: Option<PeerError>,
}

/// The unfinished resyncs of the groups that a shard leads: at most one per replica. Tells those
/// that get nowhere from those that advance, for display only.
///
/// The leader offers a resync again whenever one fails, and each attempt looks healthy by itself.
/// So only getting further than every earlier attempt counts as progress.
#[derive(Default)]
pub(crate) struct Stalls(BTreeMap<(GroupId, ReplicaId), Attempts>);

impl Stalls {
    fn offered(&mut self, to: (GroupId, ReplicaId), transfer: u64, now: Instant) {
        let attempts =
            self.0.entry(to).or_insert(Attempts { furthest_at: now, ..Attempts::default() });
        (attempts.transfer, attempts.active_at, attempts.is_sent) = (transfer, now, false);
    }

    /// The replica was given the page that begins at `block`.
    pub(crate) fn gave(
        &mut self,
        to: (GroupId, ReplicaId),
        block: u64,
        is_last: bool,
        now: Instant,
    ) {
        let Some(attempts) = self.0.get_mut(&to) else { return };
        (attempts.active_at, attempts.is_sent) = (now, is_last);
        if block > attempts.furthest {
            (attempts.furthest, attempts.furthest_at, attempts.failures) = (block, now, 0);
        }
    }

    pub(super) fn ended(
        &mut self,
        to: (GroupId, ReplicaId),
        error: Option<&PeerError>,
        now: Instant,
    ) {
        let Some(attempts) = self.0.get_mut(&to) else { return };
        let is_away =
            |error| matches!(error, &PeerError::NotConnected | &PeerError::ReplicaNotHere);
        match error {
            None => drop(self.0.remove(&to)),
            // The time for which a node is down is no stall.
            Some(error) if is_away(error) && attempts.is_unheard(now) => drop(self.0.remove(&to)),
            Some(error) if is_away(error) => {}
            Some(error) => {
                (attempts.active_at, attempts.is_sent) = (now, false);
                attempts.failures = attempts.failures.saturating_add(1);
                (attempts.failed_at, attempts.last_error) = (Some(now), Some(error.clone()));
            }
        }
    }

    /// The replica has all of one round of a move, and the next begins at its first block again.
    pub(crate) fn ended_round(&mut self, to: (GroupId, ReplicaId)) {
        self.0.remove(&to);
    }

    /// Forgets the resyncs that nobody attempts any more.
    fn forget(&mut self, runs: impl Fn(u64) -> bool, now: Instant) {
        self.0.retain(|_, attempts| {
            runs(attempts.transfer) || now.since(attempts.active_at) < FORGOTTEN_AFTER
        });
    }

    fn of(&self, group: GroupId, runs: impl Fn(u64) -> bool, now: Instant) -> Vec<StallV1> {
        let of_group = self.0.range((group, ReplicaId(0))..=(group, ReplicaId(u64::MAX)));
        let stalls = of_group.filter_map(|(&(_, replica), attempts)| {
            let (lasts, idle) = (now.since(attempts.furthest_at), now.since(attempts.active_at));
            let repeats = attempts.failures >= FAILURES_MIN && lasts >= STALLED_AFTER;
            let hangs = runs(attempts.transfer) && idle >= STALLED_AFTER && !attempts.is_sent;
            let is_current = runs(attempts.transfer) || idle < FORGOTTEN_AFTER;
            (repeats && is_current || hangs).then(|| StallV1 {
                replica: replica.0,
                seconds: lasts.as_secs(),
                failures: attempts.failures,
                last_error: attempts.last_error.as_ref().map_or_default(PeerError::to_string),
            })
        });
        stalls.collect()
    }
}

impl Attempts {
    /// Whether no attempt has reached the replica lately.
    fn is_unheard(&self, now: Instant) -> bool {
        self.failed_at.is_none_or(|at| now.since(at) >= FORGOTTEN_AFTER)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TO: (GroupId, ReplicaId) = (GroupId(1), ReplicaId(7));

    fn at(seconds: u64) -> Instant {
        Instant(0).after(Duration::from_secs(seconds))
    }

    fn stall(stalls: &Stalls, seconds: u64) -> Option<(u64, u32)> {
        stalls.of(TO.0, |_| true, at(seconds)).pop().map(|stall| (stall.seconds, stall.failures))
    }

    #[test]
    fn attempts_that_fail_at_the_same_block_are_a_stall_until_one_gets_further() {
        let mut stalls = Stalls::default();
        for attempt in 0..7 {
            stalls.offered(TO, attempt, at(3 * attempt));
            stalls.gave(TO, 256, false, at(3 * attempt));
            stalls.ended(TO, Some(&PeerError::ConnectionEnded), at(3 * attempt + 2));
            stalls.ended(TO, Some(&PeerError::NotConnected), at(3 * attempt + 2));
        }
        assert_eq!(stall(&stalls, 21), Some((21, 7)));
        stalls.gave(TO, 512, false, at(22));
        assert_eq!(stall(&stalls, 23), None);
        assert_eq!(stall(&stalls, 40), Some((18, 0)), "it asks for no more");
        stalls.gave(TO, 768, true, at(41));
        assert_eq!(stall(&stalls, 90), None, "it installs");
    }

    #[test]
    fn a_node_that_is_away_or_starts_over_once_is_no_stall() {
        let mut stalls = Stalls::default();
        stalls.offered(TO, 1, at(0));
        stalls.gave(TO, 9000, false, at(1));
        stalls.ended(TO, Some(&PeerError::ConnectionEnded), at(2));
        stalls.offered(TO, 2, at(3));
        stalls.gave(TO, 256, false, at(30));
        assert_eq!(stall(&stalls, 31), None);
        stalls.ended(TO, Some(&PeerError::ConnectionEnded), at(32));
        stalls.offered(TO, 3, at(100));
        stalls.ended(TO, Some(&PeerError::NotConnected), at(100));
        assert_eq!(stall(&stalls, 101), None);
    }
}
