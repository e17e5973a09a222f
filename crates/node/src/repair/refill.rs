//! Restores the blocks of a damaged map page from a pin that a peer lends.
//!
//! Applied data is committed, so any replica that has applied as much as the caller can lend a
//! pin. No leader is needed, and replicas that have lost different pages can repair each other.
//! The local replica keeps following the log meanwhile (`ballast_raft_store::replica::ResyncBase`).

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use ballast_block::{NodeId, ReplicaId, Sequence};
use ballast_env::clock::Instant;
use ballast_env::spawn::OwnedTask;
use ballast_raft_store::replica::{DiffCursor, Pin, Resync, ResyncBase, ResyncError, SnapshotV1};
use ballast_volume::group::Group;
use prost::Message;

use super::Repair;
use super::messages::{ResyncPageAskV1, decode_snapshots};
use super::resync::Source;
use crate::limits::{PIN_KEPT_SECONDS, PIN_WAIT_MS_MAX};
use crate::peers::calls::{Tag, decode, refused};
use crate::peers::connection::PeerError;
use crate::peers::links::Lane;
use crate::peers::wire::{Frame, Kind};

/// Longest wait for a pin: the peer may first have to catch up with the caller.
const PIN_MAX: Duration = Duration::from_millis(2 * PIN_WAIT_MS_MAX);

/// Pause between sweeps of a replica whose map is complete. The space still to be freed lies among
/// retained log entries, and a sweep reads the header of every batch in the pool.
const SWEEP_PAUSE: Duration = Duration::from_secs(3600);

/// Pause after an attempt that ran out of space. Each attempt costs all the data that it pulled.
const FULL_PAUSE: Duration = Duration::from_secs(60);

/// The first id of lent pins. The ids of offered pins start at 1.
const NAMES: u64 = 1 << 63;

/// Asks for a pin of a group's volume.
#[derive(Clone, Copy, PartialEq, Message)]
pub struct PinAskV1 {
    /// The log index that the lender must have applied.
    #[prost(uint64, tag = "1")]
    pub index: u64,
}

/// A pin that is lent.
#[derive(Clone, PartialEq, Message)]
pub struct PinV1 {
    /// The pin's id, for use as [`ResyncPageAskV1::transfer`].
    #[prost(uint64, tag = "1")]
    pub transfer: u64,
    /// The volume's sequence in this pin.
    #[prost(uint64, tag = "2")]
    pub sequence: u64,
    /// The snapshots whose versions its pages have.
    #[prost(message, repeated, tag = "3")]
    pub snapshots: Vec<SnapshotV1>,
}

/// The pins lent to peers, one per requesting replica.
pub(crate) struct LentPins {
    lent: RefCell<BTreeMap<ReplicaId, Lent>>,
    next: Cell<u64>,
}

struct Lent {
    name: u64,
    pin: Rc<Pin>,
    used: Instant,
}

impl Default for LentPins {
    fn default() -> Self {
        Self { lent: RefCell::default(), next: Cell::new(NAMES) }
    }
}

impl LentPins {
    fn lend(&self, to: ReplicaId, pin: Rc<Pin>, now: Instant) -> u64 {
        let name = self.next.get();
        self.next.set(name + 1);
        self.lent.borrow_mut().insert(to, Lent { name, pin, used: now });
        name
    }

    /// The pin of that name, if it is still lent.
    pub(crate) fn get(&self, name: u64, now: Instant) -> Option<Rc<Pin>> {
        let mut lent = self.lent.borrow_mut();
        let loan = lent.values_mut().find(|loan| loan.name == name)?;
        loan.used = now;
        Some(loan.pin.clone())
    }

    /// Drops pins that are idle or fill the pool: a pin holds the data overwritten since it was
    /// taken.
    pub(crate) fn evict(&self, now: Instant) {
        let kept = Duration::from_secs(PIN_KEPT_SECONDS);
        self.lent
            .borrow_mut()
            .retain(|_, loan| now.since(loan.used) < kept && !loan.pin.fills_pool());
    }
}

impl Repair {
    /// Lends a pin of the local replica, once it has applied as much as the caller.
    pub(crate) async fn lend_pin(
        &self,
        group: &Group,
        to: ReplicaId,
        ask: PinAskV1,
    ) -> Result<PinV1, PeerError> {
        let replica = group.replica();
        let reached = || replica.applied().is_some_and(|id| id.index >= ask.index);
        let mut applied = group.applied();
        let waited = self.env.sleep(Duration::from_millis(PIN_WAIT_MS_MAX));
        let mut waited = std::pin::pin!(waited);
        while !reached() {
            tokio::select! {
                biased;
                changed = applied.changed() => changed.map_err(refused)?,
                () = &mut waited => return Err(refused("has not applied as much as the asker")),
            }
        }
        if replica.is_partly_resynced() || replica.is_draining() {
            return Err(refused("is being resynced itself"));
        }
        let pin = Rc::new(replica.pin());
        let (sequence, snapshots) = (pin.sequence().0, SnapshotV1::list(pin.snapshots()));
        Ok(PinV1 { transfer: self.lent_pins.lend(to, pin, self.env.now()), sequence, snapshots })
    }
}

/// The refill tasks of replicas that have lost part of their map.
pub(crate) struct Refills {
    running: BTreeMap<ReplicaId, (Rc<Cell<bool>>, OwnedTask)>,
    /// When each replica with a complete map was last swept.
    swept: BTreeMap<ReplicaId, Instant>,
}

impl Refills {
    pub(crate) fn new() -> Self {
        Self { running: BTreeMap::new(), swept: BTreeMap::new() }
    }

    /// Starts a task that refills or sweeps this replica, unless one is running.
    pub(crate) fn keep(&mut self, repair: &Rc<Repair>, group: &Group) {
        self.running.retain(|_, (runs, _)| runs.get());
        let id = group.replica().id();
        if self.running.contains_key(&id) {
            return;
        }
        if group.replica().lost().is_none() {
            let now = repair.env.now();
            if self.swept.get(&id).is_some_and(|last| now.since(*last) < SWEEP_PAUSE) {
                return;
            }
            self.swept.insert(id, now);
        }
        let runs = Rc::new(Cell::new(true));
        let (ended, shared, group) = (runs.clone(), repair.clone(), group.clone());
        let task = repair.env.spawn(async move {
            let replica = group.replica();
            let refilled = match replica.lost() {
                Some(_) => refill(&shared, &group).await,
                None => Ok(()),
            };
            let is_full = matches!(refilled, Err(ResyncError::Full(_)));
            // Free the lost part's old blocks if their space is needed or the refill is complete.
            let swept = match is_full || replica.lost().is_none() {
                true => replica.sweep().await.unwrap_or(0),
                false => 0,
            };
            if is_full && swept == 0 {
                tracing::error!(replica = %id, "no space for what the map has lost: delete or trim \
                    volumes that are on this pool, or replace it by a larger one (`ballastctl pool \
                    replace`)");
                shared.env.sleep(FULL_PAUSE).await;
            }
            ended.set(false);
        });
        self.running.insert(id, (runs, OwnedTask(task)));
    }
}

/// Pulls from each peer in turn, as one may have blocks that another lacks.
async fn refill(repair: &Repair, group: &Group) -> Result<(), ResyncError> {
    let replica = group.replica();
    // An interrupted resync must not resume: it relies on the map as it was then.
    repair.broken.borrow_mut().remove(&replica.id());
    let resync = replica.resync(ResyncBase::Lost).await?;
    let index = replica.applied().map_or(0, |id| id.index);
    for (peer, to) in repair.groups.other_members(group) {
        let Some(lost) = replica.lost() else { break };
        tracing::warn!(replica = %replica.id(), ?lost, %peer, "the extent map has lost blocks: fetching them from peers");
        let frame = Frame::plain(Kind::Call, 0, Tag::Pin.message(&PinAskV1 { index }));
        let frame = Frame { group_id: replica.group_id(), from: replica.id(), to, ..frame };
        match fill(repair, group, &resync, peer, frame).await {
            Ok(()) => {}
            Err(Stopped::Peer(error)) => {
                tracing::warn!(replica = %replica.id(), %peer, %error, "the peer did not supply all blocks that the extent map has lost");
            }
            Err(Stopped::Here(error)) => return Err(error),
        }
    }
    if replica.lost().is_none() {
        tracing::warn!(replica = %replica.id(), "the replica's extent map is repaired");
    }
    Ok(())
}

enum Stopped {
    Peer(PeerError),
    Here(ResyncError),
}

/// Pulls the lost range from one peer, in block order.
async fn fill(
    repair: &Repair,
    group: &Group,
    resync: &Resync,
    peer: NodeId,
    ask: Frame,
) -> Result<(), Stopped> {
    let source = Source::behind(repair, peer, &ask);
    let reply = repair.links.call(peer, Lane::Control, ask, PIN_MAX).await;
    let reply = reply.and_then(|reply| decode::<PinV1>(reply.body));
    let PinV1 { transfer, sequence, snapshots } = reply.map_err(Stopped::Peer)?;
    let sequence = Sequence(sequence);
    if sequence < resync.since() {
        return Err(Stopped::Peer(refused("its pin is older than what is here")));
    }
    resync.expect(&decode_snapshots(&snapshots).map_err(Stopped::Peer)?, sequence);
    reach(repair, group, sequence).await;
    let replica = group.replica();
    let mut last = None;
    while let Some(lost) = replica.lost() {
        let from =
            last.filter(|it: &DiffCursor| it.block == lost.start).unwrap_or(lost.start.into());
        let ask = ResyncPageAskV1::new(transfer, Sequence(0), from);
        let mut page = source.pull(ask).await.map_err(Stopped::Peer)?;
        last = page.cursor();
        page.records.retain(|record| record.start < lost.end);
        resync.put(page.records).await.map_err(Stopped::Here)?;
        let next = page.next.unwrap_or(u64::MAX);
        if (next, page.partly) <= (from.block, from.partly) {
            return Err(Stopped::Peer(refused("its pin goes back")));
        }
        if !resync.found(next) {
            // More of the map was lost meanwhile. A later attempt must fetch that too.
            return Ok(());
        }
    }
    Ok(())
}

/// Waits briefly for the local replica to apply `sequence`, and returns whether it has. Until then,
/// a replica refilled from that pin mixes different points in time and can't be read.
pub(crate) async fn reach(repair: &Repair, group: &Group, sequence: Sequence) -> bool {
    let mut applied = group.applied();
    let waited = repair.env.sleep(Duration::from_millis(PIN_WAIT_MS_MAX));
    let mut waited = std::pin::pin!(waited);
    while group.replica().applied_sequence() < sequence {
        tokio::select! {
            biased;
            changed = applied.changed() => if changed.is_err() { return false },
            () = &mut waited => return false,
        }
    }
    true
}
