//! The read gate: whether this replica may answer a read from its own state (hazard F4).
//!
//! Closed by default. Opens when this term's blank entry is applied and now < send time of the last
//! quorum acknowledgement + 0.75 x lease; shut for the rest of the term when a transfer is called.
//! Assumes clocks of bounded rate drift (0.25 of a lease covers 25%) that run while the process is
//! stopped. A machine that is paused from outside may have one that stands still: [`Reads`] says whose
//! reads may rest on it.

use std::cell::Cell;
use std::time::Duration;

use ballast_block::NodeId;
use ballast_env::Env;
use ballast_env::clock::Instant;
use ballast_env::planted::PlantedBug;
use ballast_raft_store::replica::Replica;
use ballast_raft_store::types::{TypeConfig, term_of};
use openraft::async_runtime::WatchReceiver;
use openraft::{RaftMetrics, ServerState};
use thiserror::Error;

use crate::acks::Acks;
use crate::group::{GroupRaft, RaftSettings};

/// What a host's read rests on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Reads {
    /// The lease for a volume's only writer on the leader's node: nobody else can have written unless that one
    /// is fenced. A majority for every other reader.
    #[default]
    Auto,
    /// The leader's lease: no message, and a clock that never stands still.
    Lease,
    /// A majority that follows the leader after the read came in: a round to it, shared by all reads that
    /// wait for one, and no clock.
    ReadIndex,
}

/// How often a closed gate of a leader is looked at again.
const RECHECK: Duration = Duration::from_millis(2);

/// Longest wait for the answers of a majority before it is asked again.
const ROUND_MAX: Duration = Duration::from_millis(50);

/// This replica must not answer reads.
#[derive(Clone, Copy, Debug, Error, PartialEq, Eq)]
#[error("this replica does not lead")]
pub struct GateShut {
    /// The node to ask instead, if it is known.
    pub hint: Option<NodeId>,
}

/// One gate per group.
pub struct ReadGate<E: Env> {
    env: E,
    raft: GroupRaft<E>,
    replica: Replica<E>,
    acks: Acks,
    /// 0.75 of the lease.
    window: Duration,
    lease: Duration,
    reads: Reads,
    /// When the last round to a majority was asked for.
    asked: Cell<Instant>,
    /// The last term in which a transfer was called.
    shut_in: Cell<u64>,
}

enum State {
    Open(u64),
    Closed,
    NotLeader(Option<NodeId>),
}

/// The term in which the replica leads.
///
/// Not openraft's `as_leader`: that goes by the last vote on disk, and a leader that restarted has its
/// old one there until the next election, while it leads nothing (hazard F1).
pub(crate) fn leading_term(metrics: &RaftMetrics<TypeConfig>) -> Option<u64> {
    let leads = metrics.state == ServerState::Leader && metrics.current_leader == Some(metrics.id);
    leads.then_some(metrics.current_term)
}

fn other_leader(metrics: &RaftMetrics<TypeConfig>) -> Option<NodeId> {
    let leader = metrics.current_leader.filter(|leader| *leader != metrics.id)?;
    metrics.membership_config.membership().get_node(&leader).map(|member| member.node)
}

impl<E: Env> ReadGate<E> {
    /// Closed, for a group with these settings.
    pub fn new(
        env: E,
        raft: GroupRaft<E>,
        replica: Replica<E>,
        acks: Acks,
        settings: &RaftSettings,
    ) -> Self {
        let (lease, reads) = (settings.election_max, settings.reads);
        let (window, asked, shut_in) = (lease * 3 / 4, Cell::default(), Cell::new(0));
        Self { env, raft, replica, acks, window, lease, reads, asked, shut_in }
    }

    /// Shuts the gate for the rest of `term`.
    pub fn shut(&self, term: u64) {
        self.shut_in.set(self.shut_in.get().max(term));
    }

    fn state(&self) -> State {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let term = match leading_term(&metrics) {
            Some(term) => term,
            None => return State::NotLeader(other_leader(&metrics)),
        };
        if self.env.is_planted(PlantedBug::SkippedReadGate) {
            return State::Open(term);
        }
        if self.shut_in.get() >= term {
            return State::NotLeader(None);
        }
        let now = self.env.now();
        let configs = metrics.membership_config.membership().get_joint_config();
        let followed = self.acks.quorum(self.replica.id(), term, configs, now);
        let fresh = followed.is_some_and(|at| now < at.after(self.window));
        // The log of a term starts with its blank entry: an applied entry of the term implies it.
        let settled = self.replica.applied().is_some_and(|id| term_of(&id) == term);
        if fresh && settled { State::Open(term) } else { State::Closed }
    }

    /// Whether a majority followed this replica's lead within that time.
    pub fn was_followed(&self, within: Duration) -> bool {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let Some(term) = leading_term(&metrics) else { return false };
        let (configs, now) =
            (metrics.membership_config.membership().get_joint_config(), self.env.now());
        let followed = self.acks.quorum(self.replica.id(), term, configs, now);
        followed.is_some_and(|at| now < at.after(within))
    }

    /// Whether the gate is open now.
    pub fn is_open(&self) -> bool {
        matches!(self.state(), State::Open(_))
    }

    /// Returns the term once the gate is open; waits at most a lease for it.
    ///
    /// # Errors
    /// [`GateShut`] when another replica leads, or this one can't reach a quorum.
    pub async fn pass(&self) -> Result<u64, GateShut> {
        let start = self.env.now();
        loop {
            match self.state() {
                State::Open(term) => return Ok(term),
                State::NotLeader(hint) => return Err(GateShut { hint }),
                State::Closed => {}
            }
            if self.env.now().since(start) > self.lease {
                return Err(GateShut { hint: None });
            }
            self.env.sleep(RECHECK).await;
        }
    }

    /// For what a host is told: where reads don't rest on the lease, returns once a majority has followed
    /// this replica in `term` after the call. All that any leader answered before is applied here then.
    ///
    /// # Errors
    /// [`GateShut`], after a lease at most.
    pub async fn confirm(&self, term: u64) -> Result<(), GateShut> {
        if self.reads == Reads::Lease || self.env.is_planted(PlantedBug::SkippedReadGate) {
            return Ok(());
        }
        let start = self.env.now();
        while self.env.now().since(start) <= self.lease {
            let next = self.acks.next();
            let followed = self.followed_since(term)?;
            // A request of the same instant may have been sent before the read came in.
            if followed.is_some_and(|at| at > start) {
                return Ok(());
            }
            self.ask_majority(followed).await;
            tokio::select! {
                biased;
                () = next => {}
                () = self.env.sleep(ROUND_MAX) => {}
            }
        }
        Err(GateShut { hint: None })
    }

    /// Since when a majority certainly follows this replica, which itself always does.
    fn followed_since(&self, term: u64) -> Result<Option<Instant>, GateShut> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        if leading_term(&metrics) != Some(term) {
            return Err(GateShut { hint: other_leader(&metrics) });
        }
        let configs = metrics.membership_config.membership().get_joint_config();
        Ok(self.acks.quorum(self.replica.id(), term, configs, Instant(u64::MAX)))
    }

    /// Has heartbeats sent, unless those that were asked for last have no answer yet: whoever comes
    /// meanwhile shares the next ones.
    async fn ask_majority(&self, followed: Option<Instant>) {
        let (now, asked) = (self.env.now(), self.asked.get());
        if followed >= Some(asked) || now.since(asked) >= ROUND_MAX {
            self.asked.set(now);
            // A group that has stopped tells by its metrics.
            let _ = self.raft.trigger().heartbeat().await;
        }
    }
}
