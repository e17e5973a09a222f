//! Quiesces this shard's idle volume groups, and wakes them after a start or the loss of a node.
//!
//! Thousands of elections at once would delay each other's messages until all time out, and groups
//! without a leader never sleep, so the overload would last (hazard **election-storm**). Such
//! groups lie dormant instead, and the next ones campaign only while the shard keeps up with its
//! work. A group that a peer or a host asks for wakes at once.

use std::rc::Rc;
use std::time::Duration;

use ballast_block::{NodeShard, ReplicaId};
use ballast_env::clock::Instant;
use ballast_env::knobs::Knob;
use ballast_volume::raft::{Group, RaftSettings};
use ballast_volume::volume_group::VolumeGroup;
use futures_util::StreamExt;
use prost::Message;

use crate::context::until_stopped;
use crate::groups::Groups;
use crate::peers::calls::Callee;
use crate::peers::links::Lane;

/// How many times per `sleep_after` the groups are checked for idleness.
const ROUNDS: u32 = 5;

/// Idle time after which a group sleeps while many are awake. Waking costs its host a round trip.
const CROWDED_SLEEP_AFTER: Duration = Duration::from_secs(1);

/// Idle groups of a shard that stay awake for the usual time, and groups that elect a leader at the
/// same time after a start. An idle group that is awake costs about a thousandth of a core.
const GROUPS_AWAKE_MAX: usize = 64;

/// Time between two polls for groups that could not be woken yet.
const ROUND: Duration = Duration::from_millis(100);

const POLL: Duration = Duration::from_millis(25);

/// How many election timeouts a group may keep the next one waiting. Its own timer goes on.
const PATIENCE_ELECTIONS: u32 = 3;

/// Groups that are woken after one [`POLL`]. Few, because the load that they cause shows only
/// later.
const WOKEN_PER_POLL: usize = 4;

/// A shard whose timers are later than this has no time for more groups. A call passes the queue of
/// tasks about ten times, and must be answered well within an election timeout.
const LATE_MAX: Duration = Duration::from_millis(10);

/// Asks a follower to sleep, because its group is idle and in sync. The reply says if it agrees.
#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct SleepV1 {
    #[prost(uint64, tag = "1")]
    pub(crate) term: u64,
    /// The last index that every member has.
    #[prost(uint64, tag = "2")]
    pub(crate) last: u64,
}

impl Groups {
    pub(crate) async fn run_quiesce(self: Rc<Self>) {
        loop {
            let awake = self.awake();
            let idle = match awake.len() > self.awake_max() {
                true => self.config.sleep_after.min(CROWDED_SLEEP_AFTER),
                false => self.config.sleep_after,
            };
            let since = Instant(self.env.now().0.saturating_sub(nanos(idle)));
            let asks = futures_util::stream::iter(&awake);
            asks.for_each_concurrent(GROUPS_AWAKE_MAX, |member| {
                put_to_sleep(&self, member.group(), since)
            })
            .await;
            drop(awake);
            let is_many = self.volume_groups.borrow().len() > self.awake_max();
            self.env
                .sleep(if is_many { idle.min(CROWDED_SLEEP_AFTER) } else { idle } / ROUNDS)
                .await;
        }
    }

    pub(crate) fn awake(&self) -> Vec<VolumeGroup> {
        let (all, mut woken) = (self.volume_groups.borrow(), self.woken.borrow_mut());
        woken.retain(|id| all.get(id).is_some_and(|member| !member.group().is_asleep()));
        woken.iter().map(|id| all[id].clone()).collect()
    }

    pub(in crate::groups) fn awake_max(&self) -> usize {
        self.env.knob(Knob::GroupsAwake, GROUPS_AWAKE_MAX)
    }

    /// Handles a lost link: the groups that `peer` led may now have no leader.
    pub(crate) fn lost_peer(self: &Rc<Self>, peer: NodeShard) {
        let all = self.volume_groups.borrow();
        let groups = all.values().map(VolumeGroup::group);
        let led: Vec<Group> = groups.filter(|group| group.relies_on(peer)).cloned().collect();
        if led.len() <= self.awake_max() {
            return led.iter().for_each(Group::wake_without_leader);
        }
        led.iter().for_each(Group::lie_dormant);
        self.env.spawn(self.clone().wake_in_turn(led));
    }

    /// Runs until no group is dormant.
    pub(in crate::groups) async fn wake_in_turn(self: Rc<Self>, mut dormant: Vec<Group>) {
        // Each node begins with those that it led. For the others, the nodes differ in their order,
        // so that they seldom campaign against each other.
        dormant.sort_by_cached_key(|group| (!group.voted_for_itself(), self.env.random_u64()));
        let rounds = async {
            while !dormant.is_empty() {
                self.env.sleep(ROUND).await;
                let due = dormant.iter().filter(|group| self.may_wake(group)).enumerate();
                let paced = futures_util::stream::iter(due).then(async |(number, group)| {
                    if number % WOKEN_PER_POLL == 0 {
                        self.until_on_time().await;
                    }
                    group
                });
                paced
                    .for_each_concurrent(self.awake_max().max(1), |group| self.wake_one(group))
                    .await;
                dormant.retain(|group| {
                    group.is_dormant() && self.member_on(group.replica()).is_some()
                });
            }
        };
        until_stopped(&self.stopping, rounds).await;
    }

    async fn until_on_time(&self) {
        loop {
            let begun = self.env.now();
            self.env.sleep(POLL).await;
            if self.env.now().since(begun) <= POLL + LATE_MAX {
                return;
            }
        }
    }

    /// Leaves a group asleep that can't win yet. Awake, it would campaign along with all others as
    /// soon as the missing node is back.
    fn may_wake(&self, group: &Group) -> bool {
        let is_linked = |node| self.links.is_up(node);
        group.is_dormant() && group.has_waited_out_lease() && group.has_majority(is_linked)
    }

    async fn wake_one(&self, group: &Group) {
        let is_linked = |node| self.links.is_up(node);
        if !self.may_wake(group) {
            return;
        }
        let (begun, term) = (self.env.now(), group.followed_term());
        let end = begun.after(group.settings().election_max * PATIENCE_ELECTIONS);
        group.seek_leader().await;
        while !group.is_asleep() && self.env.now() < end {
            self.env.sleep(POLL).await;
            let is_whole = self.other_members(group).iter().all(|&(node, _)| is_linked(node));
            if group.followed_term() > term && (!is_whole || group.was_used_after(begun)) {
                // It has to stay awake.
                return;
            }
            put_to_sleep(self, group, begun).await;
        }
    }
}

fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

/// Puts a group to sleep that is led here, in sync, and idle `since` then. Every member must agree;
/// otherwise the leader wakes again, and its heartbeat wakes those that did.
pub(super) async fn put_to_sleep(groups: &Groups, group: &Group, since: Instant) {
    let Some((term, last)) = group.may_sleep(since) else { return };
    let (own, others) = (group.replica().id(), groups.other_members(group));
    let RaftSettings { heartbeat, election_min, .. } = *group.settings();
    let is_heard = |node| {
        let link = groups.links.connection(node, Lane::Control);
        link.is_ok_and(|link| groups.env.now().since(link.last_heard()) < election_min)
    };
    // Asleep, a leader counts every member as in sync that it has a link to.
    if !others.iter().all(|&(node, _)| is_heard(node)) {
        return;
    }
    // A base arrives without an entry of this group, so a sleeping leader would not learn of it.
    if group.replica().descriptor().base.is_some() {
        let caught_up = group.caught_up();
        if !caught_up.contains(&own) || others.iter().any(|(_, id)| !caught_up.contains(id)) {
            return;
        }
    }
    group.sleep_as_leader();
    // The leader is silent meanwhile, and its lease must outlast that.
    let patience = election_min.saturating_sub(heartbeat);
    let ask = async |&(node, to): &(NodeShard, ReplicaId)| {
        let callee = Callee::replica(node, group.id(), to).asked_by(own);
        let answer = groups.links.ask(callee, &SleepV1 { term, last }, patience).await;
        if !answer.unwrap_or(false) {
            group.wake();
        }
    };
    futures_util::future::join_all(others.iter().map(ask)).await;
}
