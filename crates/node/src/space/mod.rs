//! Space in the pools of this node and its peers: reports to the peers, and reservations for
//! writes.
//!
//! Step 3 of a write: `crates/volume/src/write/admission.rs` calls in through
//! `crates/node/src/groups/lifecycle/mod.rs`. The rules follow in [`table`]; this file connects
//! them with clock, pool and links.

mod pace;
mod queue;
mod report;
mod table;
mod usage;

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use ballast_block::NodeShard;
use ballast_env::Env;
use ballast_env::clock::{Instant, timeout};
use ballast_raft_store::pool::Pool;
use ballast_volume::services::{Reservation, Waits};
use tokio::sync::Notify;

use crate::context::ShardContext;
use crate::peers::calls::{Call, Callee};
use crate::peers::links::Links;

pub(crate) use self::queue::SpaceClaim;
use self::queue::Waiter;
pub(crate) use self::report::SpaceReportV1;
use self::report::TELL_INTERVAL;
use self::table::SpaceTable;

/// How often an idle pool repeats its report: three times before that no longer counts.
const TELL_INTERVAL_IDLE: Duration = Duration::from_millis(600);

/// How often a waiting write rescans the queue: a report may have arrived, or pacing may admit the
/// next write.
const ASK_AGAIN: Duration = Duration::from_millis(10);

/// How long one attempt of a write waits for space, in milliseconds, before the leader replies "not
/// proposed, retry". Shorter than the client's timeout: an unanswered attempt may have been
/// proposed, so the write could no longer be refused for lack of space.
const SPACE_ATTEMPT_MS_MAX: u64 = 3_500;

pub(crate) struct Space {
    env: Env,
    pool: Pool,
    links: Rc<Links>,
    table: SpaceTable,
    /// The shards that have sent entries of a volume here since their link came up.
    leaders: RefCell<BTreeSet<NodeShard>>,
    /// Notified when a peer may lack the report.
    is_due: Notify,
}

impl Space {
    pub(crate) fn new(context: &ShardContext, links: &Rc<Links>) -> Rc<Self> {
        Rc::new(Self {
            env: context.env.clone(),
            pool: context.pool.clone(),
            links: links.clone(),
            table: SpaceTable::new(context.config.no_space_patience),
            leaders: RefCell::default(),
            is_due: Notify::new(),
        })
    }

    /// Reserves space for a write on each of `nodes`, without waiting.
    pub(crate) fn reserve(&self, nodes: &[NodeShard], claim: SpaceClaim) -> Reservation {
        self.table.reserve(nodes, claim, note_own_space(self))
    }

    /// Keeps a reservation through the next reports of `nodes`, until the result is dropped.
    pub(crate) fn keep(
        self: &Rc<Self>,
        mut nodes: Vec<NodeShard>,
        bytes: u64,
        waits: Waits,
    ) -> Kept {
        // This pool's own report counts the writes that wait for it.
        if waits == Waits::ForItsPool {
            nodes.retain(|node| *node != self.links.identity().place());
        }
        self.table.keep(&nodes, bytes);
        Kept { space: self.clone(), nodes, bytes }
    }

    pub(crate) fn is_scarce(&self, nodes: &[NodeShard]) -> bool {
        self.table.is_scarce(nodes, note_own_space(self))
    }

    /// The reports received, and the writes that wait.
    pub(crate) fn table(&self) -> &SpaceTable {
        &self.table
    }

    /// Queues for space. Returns [`Reservation::Taken`], [`Reservation::Full`], or
    /// [`Reservation::Wait`] if this attempt times out.
    pub(crate) async fn wait(
        self: &Rc<Self>,
        claim: SpaceClaim,
        nodes: Vec<NodeShard>,
    ) -> Reservation {
        let start = self.env.now();
        let place = self.table.queue.borrow_mut().enter(claim, nodes, start);
        let kept = PlaceKept { space: self.clone(), place };
        let place = &kept.place;
        loop {
            self.table.serve_if_due(note_own_space(self));
            if let Some(reservation) = place.answer.get() {
                self.table.queue.borrow_mut().remove(place);
                return reservation;
            }
            if self.env.now().since(start) >= Duration::from_millis(SPACE_ATTEMPT_MS_MAX) {
                return Reservation::Wait;
            }
            // Only a new report can release a write that a full pool holds.
            let pause = if place.held.get() { TELL_INTERVAL } else { ASK_AGAIN };
            timeout(&self.env, pause, place.answered.notified()).await;
        }
    }

    /// Has the reports go to a shard that leads a volume here, even if this node's copy of the
    /// cluster's state does not show that yet.
    pub(crate) fn note_leader(&self, leader: NodeShard) {
        if self.leaders.borrow_mut().insert(leader) {
            self.links.need(leader);
            self.is_due.notify_one();
        }
    }

    pub(crate) fn link_up(&self) {
        self.is_due.notify_one();
    }

    /// Writes no longer wait for that peer.
    pub(crate) fn link_down(&self, peer: NodeShard) {
        self.leaders.borrow_mut().remove(&peer);
        self.table.remove(peer);
    }

    /// Periodically sends this pool's space report to the shards that may lead its volumes, and
    /// logs when the pool is full.
    pub(crate) async fn run_reports(self: Rc<Self>, partners: impl Fn() -> BTreeSet<NodeShard>) {
        let (mut was_full, mut held) = (false, false);
        let (mut last, mut repeat_at) = (None, self.env.now());
        loop {
            let env = &self.env;
            let is_held = self.table.held() > 0;
            if is_held && !held {
                tracing::warn!(
                    "writes that add blocks are held: a pool is full, or their volume has nearly filled it"
                );
            }
            held = is_held;
            let report = self.report();
            match (std::mem::replace(&mut was_full, report.full), report.full) {
                (false, true) => tracing::warn!(
                    "the pool is full: writes that add blocks are held; \
                    delete volumes, trim the file systems on them, or enlarge the pool"
                ),
                (true, false) => tracing::info!("the pool has space again: writes continue"),
                _ => {}
            }
            let mut peers = partners();
            peers.extend(self.leaders.borrow().iter());
            // A report also renews the credit that leaders have used up, so a write needs one.
            let now = (report, self.pool.log_age(), peers);
            if last.as_ref() != Some(&now) || env.now() >= repeat_at {
                now.2.iter().for_each(|&peer| self.tell(peer, report));
                (last, repeat_at) = (Some(now), env.now().after(TELL_INTERVAL_IDLE));
            }
            if timeout(env, report.interval(), self.is_due.notified()).await.is_some() {
                last = None;
            }
        }
    }

    fn report(&self) -> SpaceReportV1 {
        // This shard may lead volumes, too.
        SpaceReportV1::new(self.pool.space_report(), self.leaders.borrow().len() as u32 + 1)
    }

    fn tell(&self, peer: NodeShard, report: SpaceReportV1) {
        if let Some(connection) = self.links.existing(peer, SpaceReportV1::LANE) {
            // Ignore failure and reply: the next report supersedes this one.
            let _ = connection.send(report.frame(Callee::shard(peer)));
        }
    }
}

/// Refreshes this node's own entry in the table from its pool. Returns the time.
fn note_own_space(space: &Space) -> Instant {
    let (own, now) = (space.links.identity().place(), space.env.now());
    space.table.note(own, space.report(), now);
    now
}

/// The reservation of a write that waits to be proposed.
pub(crate) struct Kept {
    space: Rc<Space>,
    nodes: Vec<NodeShard>,
    bytes: u64,
}

impl Drop for Kept {
    fn drop(&mut self) {
        self.space.table.let_go(&self.nodes, self.bytes);
    }
}

/// On drop, marks the waiter as absent. The queue keeps its position for a while.
struct PlaceKept {
    space: Rc<Space>,
    place: Rc<Waiter>,
}

impl Drop for PlaceKept {
    fn drop(&mut self) {
        self.space.table.queue.borrow_mut().leave(&self.place, self.space.env.now());
    }
}
