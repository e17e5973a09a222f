//! Who of a group is in sync, as its leader says: the one answer to that question.
//!
//! A member is *level* when it has acknowledged in this term all that was committed a second ago, lacks
//! no more than what is in flight, and is neither suspect nor mixed nor without its map. A level voter is *in sync*. Whoever gives up,
//! replaces or stops something asks here, or reads the leader's report, which says the same.

use std::collections::BTreeSet;
use std::time::Duration;

use ballast_block::{NodeId, ReplicaId};
use ballast_env::Env;
use ballast_env::clock::Instant;
use ballast_raft_store::replica::Condition;
use openraft::async_runtime::WatchReceiver;

use crate::acks::LEVEL_WITHIN;
use crate::group::Group;
use crate::read_gate::leading_term;

/// Longest wait for members to answer after they are asked: a few heartbeats.
const ANSWERS_MAX: Duration = Duration::from_secs(1);

/// Entries that a level member may be behind: what is in flight under load.
const NEAR_ENTRIES: u64 = 256;

/// How long a leader may hear no majority before people are told: a few elections, for a pause is none.
const FOLLOWED_WITHIN: Duration = Duration::from_secs(2);

/// How often their answers are looked at.
const RECHECK: Duration = Duration::from_millis(10);

impl<E: Env> Group<E> {
    /// Whether this replica holds all that it ever acknowledged and can read it.
    pub fn is_whole(&self) -> bool {
        self.replica().condition() == Condition::Whole
    }

    /// Whether this replica leads and a majority follows it: without one its hosts wait, whatever the consensus
    /// library calls it. A group that sleeps hears nobody: there those count whose nodes are `linked`.
    pub fn is_followed(&self, linked: impl Fn(NodeId) -> bool) -> bool {
        if !self.is_asleep() {
            return self.gate().was_followed(FOLLOWED_WITHIN);
        }
        self.leading_term().is_some() && self.has_majority(linked)
    }

    /// Whether this replica and those whose nodes are `linked` are a majority of the voters.
    pub fn has_majority(&self, linked: impl Fn(NodeId) -> bool) -> bool {
        let metrics = self.raft().server_metrics();
        let metrics = metrics.borrow_watched();
        let members = metrics.membership_config.membership();
        let own = self.replica().id().0;
        let is_there =
            |id: &&u64| **id == own || members.get_node(id).is_some_and(|it| linked(it.node));
        let halves = members.get_joint_config();
        halves.iter().all(|voters| voters.iter().filter(is_there).count() * 2 > voters.len())
    }

    /// The members that are level, if this replica leads. Of a group that sleeps: those that were
    /// when it fell asleep, for a sleeping leader hears nobody.
    pub fn level(&self) -> BTreeSet<ReplicaId> {
        self.level_since(if self.is_asleep() { Instant(0) } else { self.lately() })
    }

    fn lately(&self) -> Instant {
        Instant(self.env().now().0.saturating_sub(LEVEL_WITHIN.as_nanos() as u64))
    }

    /// The members that are level and have answered a request that was sent at `since` or later.
    fn level_since(&self, since: Instant) -> BTreeSet<ReplicaId> {
        let metrics = self.raft().metrics();
        let metrics = metrics.borrow_watched();
        let Some(term) = leading_term(&metrics) else { return BTreeSet::new() };
        let (own, now) = (self.replica().id(), self.env().now());
        // Who is a second of writes behind would hold them up for as long if another one died.
        let last = metrics.last_log_index.unwrap_or(0);
        let replication = metrics.replication.as_ref();
        let is_near = |member: &ReplicaId| {
            let matched = replication.and_then(|all| all.get(&member.0).copied().flatten());
            matched.is_some_and(|id| id.index + NEAR_ENTRIES >= last)
        };
        let is_level = |member: &ReplicaId| match *member == own {
            true => self.is_whole(),
            false => self.acks().is_level(*member, term, since, now) && is_near(member),
        };
        let members = metrics.membership_config.membership().nodes();
        members.map(|(&id, _)| ReplicaId(id)).filter(is_level).collect()
    }

    /// Whether a majority of the voters is in sync without `replica`, in both halves of a change of
    /// members: what has to be so before it may be given up or stopped. Only the leader can say it,
    /// and by answers to what it sent after it was asked: a machine that was paused, and a leader
    /// that sleeps, have only old news. So a group that sleeps is woken. `false` also when this
    /// replica does not lead.
    pub async fn has_majority_without(&self, replica: ReplicaId) -> bool {
        self.hears(self.env().now(), |level| {
            let counts = |id: &&u64| **id != replica.0 && level.contains(&ReplicaId(**id));
            let metrics = self.raft().server_metrics();
            let metrics = metrics.borrow_watched();
            let halves = metrics.membership_config.membership().get_joint_config();
            halves.iter().all(|voters| voters.iter().filter(counts).count() > voters.len() / 2)
        })
        .await
    }

    /// Whether `member` is level, or will be in a moment, if this replica leads: it may lead for so short a
    /// time that not all have answered. A group that sleeps is woken.
    pub async fn has_level(&self, member: ReplicaId) -> bool {
        let since = if self.is_asleep() { self.env().now() } else { self.lately() };
        self.hears(since, |level| level.contains(&member)).await
    }

    /// Whether those that are level, by answers to what was sent at `since` or later, are soon `enough`.
    async fn hears(&self, since: Instant, enough: impl Fn(&BTreeSet<ReplicaId>) -> bool) -> bool {
        let asked = self.env().now();
        self.inner.used.set(asked);
        self.wake();
        let term = self.leading_term();
        while term.is_some() && self.leading_term() == term {
            if enough(&self.level_since(since)) {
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
