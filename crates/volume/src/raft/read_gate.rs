//! The read gate: whether this replica may serve a read from its own state
//! (hazard **stale-lease-read**).
//!
//! The gate is closed by default. It is open once this term's blank entry is applied, until 0.75
//! leases after the last quorum-acknowledged request was sent. A leadership transfer shuts it for
//! the rest of the term.
//!
//! This assumes that clock rates drift by at most 25% and that clocks run while the process is
//! stopped. The clock of a machine that is paused from outside may stand still, so [`Reads`]
//! selects which reads may rely on the lease.
//!
//! Before and after: `crates/volume/src/read/mod.rs`.

use std::cell::Cell;
use std::time::Duration;

use ballast_env::clock::{Instant, timeout};
use ballast_env::planted::PlantedBug;
use ballast_raft_store::types::{Member, TypeConfig, term_of};
use openraft::async_runtime::WatchReceiver;
use openraft::{RaftMetrics, ServerState};
use thiserror::Error;

use super::Group;

/// How the leader confirms its leadership for a host's read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Reads {
    /// By lease for a volume's only writer on the leader's node: no other host can have written
    /// unless that writer is fenced. By majority for every other reader.
    #[default]
    Auto,
    /// By the leader's lease: needs no message, but a clock that never stands still.
    Lease,
    /// By a majority that acknowledges the leader after the read arrived: needs no clock, but a
    /// round trip, which all waiting reads share.
    ReadIndex,
}

const RECHECK: Duration = Duration::from_millis(2);

/// Longest wait for the answers of a majority before it is asked again.
const ROUND_MAX: Duration = Duration::from_millis(50);

/// This replica must not answer reads.
#[derive(Clone, Copy, Debug, Error, PartialEq, Eq)]
#[error("this replica does not lead")]
pub struct GateShut {
    /// The node to ask instead, if it is known.
    pub hint: Option<Member>,
}

#[derive(Default)]
pub(super) struct ReadGate {
    /// When heartbeats were last triggered to confirm a majority.
    asked: Cell<Instant>,
    /// The last term in which a leadership transfer was started.
    shut_in: Cell<Option<u64>>,
}

#[derive(Debug, PartialEq, Eq)]
enum GateState {
    Open(u64),
    Closed,
    NotLeader(Option<Member>),
}

/// The inputs that decide the gate of a replica that leads in `term`.
#[derive(Clone, Copy, Debug)]
struct Leading {
    term: u64,
    shut_in: Option<u64>,
    applied_term: Option<u64>,
    /// The send time of the last request that a majority has acknowledged.
    followed: Option<Instant>,
}

impl Leading {
    fn gate(self, now: Instant, lease: Duration) -> GateState {
        if self.shut_in >= Some(self.term) {
            return GateState::NotLeader(None);
        }
        let fresh = self.followed.is_some_and(|at| now < at.after(lease * 3 / 4));
        // A term begins with its blank entry, so any applied entry of the term implies that one.
        let settled = self.applied_term == Some(self.term);
        if fresh && settled { GateState::Open(self.term) } else { GateState::Closed }
    }
}

/// The term in which the replica leads.
///
/// openraft's `as_leader` won't do: it relies on the last vote on disk. A restarted leader keeps
/// its old vote until the next election, although it no longer leads (hazard **restarted-leader**).
pub(super) fn leading_term(metrics: &RaftMetrics<TypeConfig>) -> Option<u64> {
    let leads = metrics.state == ServerState::Leader && metrics.current_leader == Some(metrics.id);
    leads.then_some(metrics.current_term)
}

fn other_leader(metrics: &RaftMetrics<TypeConfig>) -> Option<Member> {
    let leader = metrics.current_leader.filter(|leader| *leader != metrics.id)?;
    metrics.membership_config.membership().get_node(&leader).copied()
}

impl Group {
    pub(super) fn shut_gate(&self, term: u64) {
        self.inner.gate.shut_in.update(|before| before.max(Some(term)));
    }

    fn lease(&self) -> Duration {
        self.settings().election_max
    }

    fn gate_state(&self) -> GateState {
        let metrics = self.raft().metrics();
        let metrics = metrics.borrow_watched();
        let Some(term) = leading_term(&metrics) else {
            return GateState::NotLeader(other_leader(&metrics));
        };
        if self.env().is_planted(PlantedBug::SkippedReadGate) {
            return GateState::Open(term);
        }
        let now = self.env().now();
        let configs = metrics.membership_config.membership().get_joint_config();
        // A replica that was elected to commit its own removal hands over without telling the gate.
        if !configs.iter().any(|voters| voters.contains(&metrics.id)) {
            return GateState::NotLeader(None);
        }
        let followed = self.acks().quorum(self.replica().id(), term, configs, now);
        let applied_term = self.replica().applied().map(|id| term_of(&id));
        let leading =
            Leading { term, shut_in: self.inner.gate.shut_in.get(), applied_term, followed };
        leading.gate(now, self.lease())
    }

    /// Whether a majority acknowledged this replica as leader no longer than `within` ago.
    pub(super) fn had_quorum_within(&self, within: Duration) -> bool {
        let metrics = self.raft().metrics();
        let metrics = metrics.borrow_watched();
        let Some(term) = leading_term(&metrics) else { return false };
        let (configs, now) =
            (metrics.membership_config.membership().get_joint_config(), self.env().now());
        let followed = self.acks().quorum(self.replica().id(), term, configs, now);
        followed.is_some_and(|at| now < at.after(within))
    }

    pub(crate) fn is_gate_open(&self) -> bool {
        matches!(self.gate_state(), GateState::Open(_))
    }

    /// Returns the term once the gate is open; waits at most a lease for it.
    ///
    /// # Errors
    /// [`GateShut`] when another replica leads, or this one can't reach a quorum.
    pub(super) async fn pass_gate(&self) -> Result<u64, GateShut> {
        let start = self.env().now();
        loop {
            match self.gate_state() {
                GateState::Open(term) => return Ok(term),
                GateState::NotLeader(hint) => return Err(GateShut { hint }),
                GateState::Closed => {}
            }
            if self.env().now().since(start) > self.lease() {
                return Err(GateShut { hint: None });
            }
            self.env().sleep(RECHECK).await;
        }
    }

    /// Confirms leadership before a reply to a host. Unless reads rely on the lease alone, waits
    /// until a majority has acknowledged a request of `term` that was sent after this call. Every
    /// write that any leader acknowledged earlier is then applied here.
    /// Fails after one lease period at most.
    pub(crate) async fn confirm_term(&self, term: u64) -> Result<(), GateShut> {
        if self.settings().reads == Reads::Lease
            || self.env().is_planted(PlantedBug::SkippedReadGate)
        {
            return Ok(());
        }
        let start = self.env().now();
        while self.env().now().since(start) <= self.lease() {
            let next = self.acks().next();
            let followed = self.followed_since(term)?;
            // A request with the same timestamp may have been sent before the read arrived.
            if followed.is_some_and(|at| at > start) {
                return Ok(());
            }
            self.ask_majority(followed).await;
            timeout(self.env(), ROUND_MAX, next).await;
        }
        Err(GateShut { hint: None })
    }

    /// The latest time at which a majority certainly followed this replica, which always counts
    /// itself.
    fn followed_since(&self, term: u64) -> Result<Option<Instant>, GateShut> {
        let metrics = self.raft().metrics();
        let metrics = metrics.borrow_watched();
        if leading_term(&metrics) != Some(term) {
            return Err(GateShut { hint: other_leader(&metrics) });
        }
        let configs = metrics.membership_config.membership().get_joint_config();
        Ok(self.acks().quorum(self.replica().id(), term, configs, Instant(u64::MAX)))
    }

    /// Triggers heartbeats, unless the previous ones are recent and still unanswered. Reads that
    /// arrive meanwhile share the next ones.
    async fn ask_majority(&self, followed: Option<Instant>) {
        let (now, asked) = (self.env().now(), self.inner.gate.asked.get());
        if followed >= Some(asked) || now.since(asked) >= ROUND_MAX {
            self.inner.gate.asked.set(now);
            // If the group has stopped, the caller sees that in its metrics.
            let _ = self.raft().trigger().heartbeat().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_gate_needs_an_applied_entry_of_the_term_a_recent_majority_and_no_transfer() {
        let ms = Duration::from_millis;
        let good =
            Leading { term: 5, shut_in: None, applied_term: Some(5), followed: Some(Instant(0)) };
        for (leading, age_ms, state) in [
            (good, 749, GateState::Open(5)),
            (good, 750, GateState::Closed),
            (Leading { followed: None, ..good }, 0, GateState::Closed),
            (Leading { applied_term: Some(4), ..good }, 0, GateState::Closed),
            (Leading { shut_in: Some(5), ..good }, 0, GateState::NotLeader(None)),
            (Leading { shut_in: Some(4), ..good }, 0, GateState::Open(5)),
        ] {
            assert_eq!(leading.gate(Instant(0).after(ms(age_ms)), ms(1000)), state, "{leading:?}");
        }
    }
}
