//! Which members of a group are in sync. Only the leader decides that, and only here.
//!
//! A member is *caught up* when it has acknowledged in this term everything that was committed a
//! second ago, lacks only entries in flight, and is not suspect, partly resynced or without its map
//! or base. A caught-up voter is *in sync*. Code that abandons, replaces or stops a replica checks
//! here first, or reads the same result from the leader's report.

use std::collections::BTreeSet;
use std::time::Duration;

use ballast_block::{NodeShard, ReplicaId};
use ballast_env::clock::Instant;
use ballast_env::planted::PlantedBug;
use ballast_raft_store::replica::Condition;
use ballast_raft_store::types::{Member, Membership};
use openraft::async_runtime::WatchReceiver;

use super::Group;
use super::acks::LEVEL_WITHIN;
use super::read_gate::leading_term;

/// Longest wait for members to answer after they are asked: a few heartbeats.
const ANSWERS_MAX: Duration = Duration::from_secs(1);

/// How many entries a caught-up member may lag: those in flight under load.
const NEAR_ENTRIES: u64 = 256;

/// How long a leader may lack a majority before that is reported: a few election timeouts, so that
/// a mere pause does not count.
const FOLLOWED_WITHIN: Duration = Duration::from_secs(2);

const RECHECK: Duration = Duration::from_millis(10);

/// Whether the voters that `counts` accepts are a majority, in each half of a joint membership.
pub fn is_majority(members: &Membership, counts: impl Fn(u64) -> bool) -> bool {
    let mut halves = members.get_joint_config().iter();
    halves.all(|voters| voters.iter().filter(|&&id| counts(id)).count() > voters.len() / 2)
}

impl Group {
    /// Whether this replica holds all that it ever acknowledged and can read it.
    pub fn is_whole(&self) -> bool {
        self.replica().condition() == Condition::Whole
    }

    /// Whether this replica leads and a majority follows it. Without a majority hosts wait, even if
    /// openraft still calls it the leader. A sleeping group gets no acknowledgements, so the
    /// members whose shards are `linked` count instead.
    pub fn is_followed(&self, linked: impl Fn(NodeShard) -> bool) -> bool {
        if !self.is_asleep() {
            return self.had_quorum_within(FOLLOWED_WITHIN);
        }
        self.leading_term().is_some() && self.has_majority(linked)
    }

    /// Whether this replica and those whose shards are `linked` are a majority of the voters.
    pub fn has_majority(&self, linked: impl Fn(NodeShard) -> bool) -> bool {
        self.is_majority(|id, member| {
            id == self.replica().id() || member.is_some_and(|member| linked(self.place_of(member)))
        })
    }

    fn is_majority(&self, counts: impl Fn(ReplicaId, Option<Member>) -> bool) -> bool {
        self.with_membership(|members| {
            is_majority(members, |id| counts(ReplicaId(id), members.get_node(&id).copied()))
        })
    }

    /// The caught-up members, if this replica leads. A sleeping leader gets no acknowledgements, so
    /// it returns the members that were caught up when it went to sleep.
    pub fn caught_up(&self) -> BTreeSet<ReplicaId> {
        self.caught_up_since(if self.is_asleep() { Instant(0) } else { self.lately() })
    }

    fn lately(&self) -> Instant {
        Instant(self.env().now().0.saturating_sub(LEVEL_WITHIN.as_nanos() as u64))
    }

    /// The caught-up members that have answered a request sent at `since` or later.
    fn caught_up_since(&self, since: Instant) -> BTreeSet<ReplicaId> {
        let metrics = self.raft().metrics();
        let metrics = metrics.borrow_watched();
        let Some(term) = leading_term(&metrics) else { return BTreeSet::new() };
        let (own, now) = (self.replica().id(), self.env().now());
        // A member that is a second behind would stall writes that long if another one died.
        let last = metrics.last_log_index.unwrap_or(0);
        let replication = metrics.replication.as_ref();
        let is_near = |member: &ReplicaId| {
            let matched = replication.and_then(|all| all.get(&member.0).copied().flatten());
            matched.is_some_and(|id| id.index + NEAR_ENTRIES >= last)
        };
        // The followers commit without the leader, so its own disk can fall behind like theirs.
        let has_flushed = self.replica().durable().map_or(0, |id| id.index) >= self.acks().due(now)
            || self.env().is_planted(PlantedBug::LeaderTrustsItsDisk);
        let is_caught_up = |member: &ReplicaId| match *member == own {
            true => self.is_whole() && has_flushed,
            false if self.env().is_planted(PlantedBug::NearIsInSync) => is_near(member),
            false => self.acks().is_caught_up(*member, term, since, now) && is_near(member),
        };
        let members = metrics.membership_config.membership().nodes();
        members.map(|(&id, _)| ReplicaId(id)).filter(is_caught_up).collect()
    }

    /// Whether a majority of the voters is in sync without `replica`, in both halves of a joint
    /// membership. This must hold before `replica` is abandoned or stopped. `false` if this replica
    /// does not lead.
    ///
    /// Only answers to requests sent after this call count, because a leader that was paused or
    /// asleep has stale information. Wakes a sleeping group.
    pub async fn has_majority_without(&self, replica: ReplicaId) -> bool {
        self.hears(self.env().now(), |caught_up| {
            self.is_majority(|id, _| id != replica && caught_up.contains(&id))
        })
        .await
    }

    /// Whether this replica leads and `member` is caught up. Waits briefly, because a new leader
    /// may not have all answers yet. Wakes a sleeping group.
    pub async fn has_caught_up(&self, member: ReplicaId) -> bool {
        let since = if self.is_asleep() { self.env().now() } else { self.lately() };
        self.hears(since, |caught_up| caught_up.contains(&member)).await
    }

    /// Waits briefly for the set of caught-up members to satisfy `enough`, and returns whether it
    /// did. Only answers to requests sent at `since` or later count.
    pub async fn hears(
        &self,
        since: Instant,
        enough: impl Fn(&BTreeSet<ReplicaId>) -> bool,
    ) -> bool {
        let asked = self.env().now();
        self.inner.used.set(asked);
        self.wake();
        let term = self.leading_term();
        while term.is_some() && self.leading_term() == term {
            if enough(&self.caught_up_since(since)) {
                return true;
            }
            if self.env().now().since(asked) > ANSWERS_MAX {
                return false;
            }
            self.env().sleep(RECHECK).await;
        }
        false
    }
}
