//! Wakes the groups of a shard a few at a time, when many need a leader: after its start, or after
//! the loss of a node.
//!
//! Thousands of elections at once would delay each other's messages until all time out, and groups
//! without a leader never sleep, so the overload would last (hazard **election-storm**). Such
//! groups lie dormant instead, and the next ones campaign only while the shard keeps up with its
//! work. A group that a peer or a host asks for wakes at once.

use std::rc::Rc;
use std::time::Duration;

use ballast_volume::group::Group;
use futures_util::StreamExt;

use super::Groups;
use super::quiesce::put_to_sleep;

/// Time between two polls for groups that could not be woken yet.
const ROUND: Duration = Duration::from_millis(100);

/// Time between two polls of a group that has been woken.
const POLL: Duration = Duration::from_millis(25);

/// How many election timeouts a group may keep the next one waiting. Its own timer goes on.
const PATIENCE_ELECTIONS: u32 = 3;

/// Groups that are woken after one [`POLL`]. Few, because the load that they cause shows only
/// later.
const WOKEN_PER_POLL: usize = 4;

/// A shard whose timers are later than this has no time for more groups. A call passes the queue of
/// tasks about ten times, and must be answered well within an election timeout.
const LATE_MAX: Duration = Duration::from_millis(10);

impl Groups {
    /// Whether the pool has so many replicas that they start asleep.
    pub(super) fn starts_asleep(&self, replicas: usize) -> bool {
        replicas > self.awake_max()
    }

    /// Runs until no group is dormant.
    pub(super) async fn wake_in_turn(self: Rc<Self>, mut dormant: Vec<Group>) {
        // Each node begins with those that it led. For the others, the nodes differ in their order,
        // so that they seldom campaign against each other.
        dormant.sort_by_cached_key(|group| (!group.voted_for_itself(), self.env.random_u64()));
        let mut stopping = self.stopping.subscribe();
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
                dormant.retain(|group| group.is_dormant() && self.runs(group));
            }
        };
        tokio::select! {
            biased;
            _ = stopping.wait_for(|&stop| stop) => {}
            () = rounds => {}
        }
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

    fn runs(&self, group: &Group) -> bool {
        let running = self.group(group.replica().group_id());
        running.is_some_and(|it| it.replica().id() == group.replica().id())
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
