//! Wakes the groups of a shard that has started with many, a few at a time.
//!
//! Thousands of elections at once would delay each other's messages until all time out (hazard
//! **election-storm**). So such groups start asleep, and the next one campaigns when an earlier one
//! has its leader and sleeps again: the pace is what the machines bear. A group that a peer or a
//! host asks for wakes at once.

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
                let all = futures_util::stream::iter(&dormant);
                all.for_each_concurrent(self.awake_max().max(1), |group| self.wake_one(group))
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

    fn runs(&self, group: &Group) -> bool {
        let running = self.group(group.replica().group_id());
        running.is_some_and(|it| it.replica().id() == group.replica().id())
    }

    /// Leaves a group asleep that can't win yet. Awake, it would campaign along with all others as
    /// soon as the missing node is back.
    async fn wake_one(&self, group: &Group) {
        let is_linked = |node| self.links.peer(node).is_some();
        if !(group.is_dormant() && group.has_waited_out_lease() && group.has_majority(is_linked)) {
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
