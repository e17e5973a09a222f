//! Puts this node's idle volume groups to sleep, and wakes them when a node is lost.

use std::rc::Rc;
use std::time::Duration;

use ballast_block::{NodeId, ReplicaId};
use ballast_env::Env;
use ballast_env::clock::Instant;
use ballast_volume::volume_group::VolumeGroup;
use openraft::async_runtime::WatchReceiver;
use prost::Message;

use super::Groups;
use crate::peers::calls::{FlagV1, Tag, decode};
use crate::peers::links::Lane;
use crate::peers::wire::{Frame, Kind};

/// How many times per `sleep_after` the groups are checked for idleness.
const ROUNDS: u32 = 5;
const ANSWER_MAX: Duration = Duration::from_secs(1);

/// Asks a member to sleep.
#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct SleepV1 {
    /// The leader's term.
    #[prost(uint64, tag = "1")]
    pub(crate) term: u64,
    /// The last index that every member has.
    #[prost(uint64, tag = "2")]
    pub(crate) last: u64,
}

impl<E: Env> Groups<E> {
    pub(crate) async fn run_quiesce(self: Rc<Self>) {
        loop {
            let env = &self.env;
            let now = env.now();
            let idle = self.config.sleep_after;
            let since = Instant(now.0.saturating_sub(nanos(idle)));
            let volume_groups = self.volume_groups();
            for member in volume_groups {
                if let Some((term, last)) = member.group().may_sleep(since) {
                    put_to_sleep(&self, &member, SleepV1 { term, last }, since).await;
                }
            }
            env.sleep(idle / ROUNDS).await;
        }
    }

    /// Handles a lost link: the groups that `node` led may now have no leader.
    pub(crate) fn lost_node(&self, node: NodeId) {
        for member in self.volume_groups.borrow().values() {
            member.group().lost_node(node);
        }
    }
}

fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

/// Every member must agree; one that does not answer keeps the leader awake, and the leader's next
/// heartbeat wakes those that agreed.
async fn put_to_sleep<E: Env>(
    groups: &Groups<E>,
    member: &VolumeGroup<E>,
    ask: SleepV1,
    since: Instant,
) {
    let own = member.group().replica().id();
    let members: Vec<(ReplicaId, NodeId)> = {
        let metrics = member.group().raft().server_metrics();
        let metrics = metrics.borrow_watched();
        let nodes = metrics.membership_config.membership().nodes();
        nodes.map(|(&id, member)| (ReplicaId(id), member.node)).collect()
    };
    // A base arrives without an entry of this group, so a sleeping leader would not learn of it.
    if member.group().replica().descriptor().base.is_some() {
        let caught_up = member.group().caught_up();
        if !members.iter().all(|(id, _)| caught_up.contains(id)) {
            return;
        }
    }
    for (to, node) in members.into_iter().filter(|&(id, _)| id != own) {
        let plain = Frame::plain(Kind::Call, 0, Tag::Sleep.message(&ask));
        let frame = Frame { group_id: member.group().replica().group_id(), from: own, to, ..plain };
        let answer = groups.links.call(node, Lane::Control, frame, ANSWER_MAX).await;
        let answer = answer.and_then(|reply| decode::<FlagV1>(reply.body));
        if !answer.is_ok_and(|agreed| agreed.flag) {
            return;
        }
    }
    member.group().sleep_as_leader(ask.term, since);
}
