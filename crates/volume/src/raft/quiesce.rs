//! Idle groups sleep and cost nothing: heartbeats and elections are off until the next request.
//!
//! A group sleeps only when every member is in sync and agrees. Sleep changes when messages are
//! sent, never what Raft decides. A leader that slept serves no read and proposes nothing until a
//! quorum has acknowledged it again. A member that loses the link to its leader's node wakes, and
//! campaigns after a full timeout. See hazard **unnoticed-restart**, hazard **election-on-wake**,
//! hazard **election-storm** and hazard **lease-while-asleep**.

use std::rc::Rc;
use std::time::Duration;

use ballast_block::NodeShard;
use ballast_env::clock::Instant;
use ballast_env::planted::PlantedBug;
use ballast_raft_store::replica::Health;
use ballast_raft_store::types::LogId;
use openraft::async_runtime::WatchReceiver;

use super::Group;
use super::read_gate::GateShut;

/// Whether a member sleeps, and why. Heartbeats and elections are on only while it is awake.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Sleep {
    Awake,
    /// Asleep without a leader. A leader's request to sleep may arrive before its first heartbeat.
    Dormant(Option<Agreement>),
    AsLeader,
    AsFollower(Agreement),
}

/// When a follower agreed to sleep, and its last entry then.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Agreement {
    at: Instant,
    last: Option<LogId>,
}

impl Sleep {
    fn agreement(self) -> Option<Agreement> {
        match self {
            Sleep::Awake | Sleep::AsLeader => None,
            Sleep::Dormant(agreement) => agreement,
            Sleep::AsFollower(agreement) => Some(agreement),
        }
    }
}

impl Group {
    /// Wakes the group if it sleeps, then passes the read gate. Returns the leader's term.
    pub async fn wake_and_pass_gate(&self) -> Result<u64, GateShut> {
        self.inner.used.set(self.inner.env.now());
        self.wake();
        self.pass_gate().await
    }

    /// Like [`Self::wake_and_pass_gate`], but also confirms leadership as the read mode requires.
    /// Call it before reporting the volume's state to a host.
    pub async fn confirm_leadership(&self) -> Result<(), GateShut> {
        let term = self.wake_and_pass_gate().await?;
        self.confirm_term(term).await
    }

    /// Wakes the group for a proposal. A leader that slept waits for a quorum first: its lease has
    /// expired, so openraft would refuse the proposal (hazard **election-on-wake**).
    pub(crate) async fn wake_to_lead(&self) {
        self.inner.used.set(self.inner.env.now());
        if self.wake() && self.leading_term().is_some() {
            // If this fails, the proposal reports the error.
            let _ = Box::pin(self.pass_gate()).await;
        }
    }

    /// Wakes the group. Returns whether it was asleep.
    pub fn wake(&self) -> bool {
        if self.inner.sleep.replace(Sleep::Awake) == Sleep::Awake {
            return false;
        }
        if let Some(tell) = self.inner.when_woken.get() {
            tell();
        }
        let (raft, env) = (self.inner.raft.clone(), self.inner.env.clone());
        let (group, heartbeat) = (Rc::downgrade(&self.inner), self.inner.settings.heartbeat);
        raft.runtime_config().heartbeat(true);
        self.inner.env.spawn(async move {
            // A leader sends a heartbeat at once; on a follower this does nothing.
            let _ = raft.trigger().heartbeat().await;
            drop(raft);
            // A follower's election timeout passed while it slept. The leader or the candidate that
            // woke it gets time to be heard (hazard **election-on-wake**).
            env.sleep(heartbeat).await;
            if let Some(group) = group.upgrade() {
                group.update_elections();
            }
        });
        true
    }

    pub fn when_woken(&self, tell: impl Fn() + 'static) {
        assert!(self.inner.when_woken.set(Box::new(tell)).is_ok(), "a group has one owner");
    }

    pub fn is_asleep(&self) -> bool {
        self.inner.sleep.get() != Sleep::Awake
    }

    /// On the leader: the term and last index that all members share, if the group has been idle
    /// since `since` and every member has everything.
    pub fn may_sleep(&self, since: Instant) -> Option<(u64, u64)> {
        if self.is_asleep() || self.was_used_after(since) {
            return None;
        }
        let metrics = self.inner.raft.metrics();
        let metrics = metrics.borrow_watched();
        let replication = metrics.replication.as_ref()?;
        let last = metrics.last_log_index?;
        let mut matched = replication.values().map(|id| id.map(|id| id.index));
        let applied = metrics.last_applied.map(|id| id.index);
        let in_sync = applied == Some(last) && matched.all(|index| index == Some(last));
        in_sync.then_some((metrics.current_term, last))
    }

    /// On a follower: sleeps, if it follows the leader of `term` and has everything up to `last`.
    pub fn sleep_under(&self, term: u64, last: u64) -> bool {
        let agrees = {
            let metrics = self.inner.raft.metrics();
            let metrics = metrics.borrow_watched();
            metrics.current_term == term
                && metrics.current_leader.is_some()
                && metrics.last_log_index == Some(last)
                && metrics.last_applied.is_some_and(|id| id.index == last)
        };
        // A suspect stays awake: it needs a heartbeat to be cleared.
        let agrees = agrees && self.replica().health() == Health::Good;
        if agrees {
            let agreement = Agreement { at: self.inner.env.now(), last: self.replica().last() };
            self.sleep(match self.is_dormant() {
                true => Sleep::Dormant(Some(agreement)),
                false => Sleep::AsFollower(agreement),
            });
        }
        agrees
    }

    /// On the leader, if [`Self::may_sleep`]: sleeps before its members are asked to, so that no
    /// new heartbeat wakes them again. The caller must wake the group unless every member agrees.
    pub fn sleep_as_leader(&self) {
        self.sleep(Sleep::AsLeader);
    }

    /// Whether it sleeps since [`Self::sleep_as_leader`]. Much cheaper than asking openraft.
    pub fn sleeps_as_leader(&self) -> bool {
        self.inner.sleep.get() == Sleep::AsLeader
    }

    /// Wakes a follower that has taken an append which came at `arrived`, unless that brought
    /// nothing new and was on its way when this member agreed to sleep. Nobody would put it to
    /// sleep again, so it would campaign. A leader that is awake wakes it with a later heartbeat.
    pub fn wake_for_append(&self, arrived: Instant) {
        let is_straggler =
            self.inner.sleep.get().agreement().is_some_and(|Agreement { at, last }| {
                arrived < at.after(2 * self.inner.settings.heartbeat)
                    && last == self.replica().last()
            });
        if !is_straggler {
            self.wake();
        }
    }

    pub fn was_used_after(&self, since: Instant) -> bool {
        self.inner.used.get() > since
    }

    /// Puts a member to sleep that has just started, or has lost its leader. The leader that it
    /// may name is from its last vote. A message or a request wakes it as usual. Otherwise only
    /// [`Self::seek_leader`] does, so the caller must see to that.
    pub fn lie_dormant(&self) {
        self.sleep(Sleep::Dormant(self.inner.sleep.get().agreement()));
    }

    /// Whether it has slept since [`Self::lie_dormant`].
    pub fn is_dormant(&self) -> bool {
        matches!(self.inner.sleep.get(), Sleep::Dormant(_))
    }

    /// Whether it has run for long enough to vote and to campaign.
    pub fn has_waited_out_lease(&self) -> bool {
        self.inner.env.now() >= self.inner.quiet_until
    }

    /// Wakes the group, and campaigns without waiting for a timeout if this member may. The
    /// pre-vote leaves a leader alone that is followed.
    pub async fn seek_leader(&self) {
        self.wake();
        if self.inner.update_elections() {
            // A group that has stopped needs no leader.
            let _ = self.inner.raft.trigger().elect(true).await;
        }
    }

    fn sleep(&self, how: Sleep) {
        self.inner.sleep.set(how);
        self.inner.raft.runtime_config().heartbeat(false);
        self.inner.update_elections();
    }

    /// Whether it sleeps and relies on a leader on `place`.
    pub fn relies_on(&self, place: NodeShard) -> bool {
        self.is_asleep() && !self.is_dormant() && self.leader_place() == Some(place)
    }

    /// Wakes a member that has lost the link to its leader. It campaigns only after a full timeout
    /// without contact (hazard **election-on-wake**). Jitter spreads the elections of the node's
    /// groups (hazard **election-storm**).
    pub fn wake_without_leader(&self) {
        let inner = &self.inner;
        let (min, max) = (inner.settings.election_min, inner.settings.election_max);
        let spread = match inner.env.is_planted(PlantedBug::WakeTogether) {
            true => 1,
            false => u64::try_from(max.saturating_sub(min).as_millis()).unwrap_or(0) + 1,
        };
        let wait = min + Duration::from_millis(inner.env.random_u64() % spread);
        inner.hold_elections_for(wait);
        self.wake();
    }
}
