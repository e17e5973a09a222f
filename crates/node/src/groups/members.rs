//! Keeps the membership of each group led here in line with the cluster state.
//!
//! A replica whose pool was lost is replaced by one with a new id (hazard **amnesia**). The
//! replacement joins as a learner, catches up like any follower that is far behind, and becomes a
//! voter in the same change that removes the old replica. If a group led elsewhere has the wrong
//! members, this node probes its leader, which hands over if it is cut off from the cluster group.
//! Never creates or drops a replica: `reconcile` does.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use ballast_block::{GroupId, NodeId, ReplicaId};
use ballast_cluster::{Command, Replica, ReplicaState, Reply, VolumePhase};
use ballast_env::clock::timeout;
use ballast_raft_store::types::Member;
use ballast_volume::group::Group;
use openraft::ChangeMembers;
use openraft::async_runtime::WatchReceiver;

use super::Groups;

/// Paces the steps of a change. A round visits only the groups on the agenda.
const ROUND: Duration = Duration::from_secs(1);

/// How long a round waits for a change of members. One that takes longer stays in the log, and a
/// later round finishes it: a group without a majority must not stop the repairs of the others.
const CHANGE_MAX: Duration = Duration::from_secs(3);

/// Rounds between a follower's probes of its leader, while their group has the wrong members.
const ASK_ROUNDS: u32 = 5;

impl Groups {
    pub(crate) async fn run_membership(self: Rc<Self>) {
        let mut unsettled = BTreeMap::new();
        loop {
            let env = &self.env;
            if self.refusal().is_none() {
                round(&self, &mut unsettled).await;
            }
            env.sleep(ROUND).await;
        }
    }
}

/// `unsettled` counts, for each group led elsewhere, the consecutive rounds with the wrong members.
async fn round(groups: &Groups, unsettled: &mut BTreeMap<GroupId, u32>) {
    if let Some(group) = groups.cluster.group() {
        timeout(&groups.env, CHANGE_MAX, settle(group, wanted_of_cluster(groups, group))).await;
    }
    let volume_groups = groups.take_due(&groups.member_agenda);
    let mut before = std::mem::take(unsettled);
    for member in volume_groups {
        let group = member.group();
        let id = group.replica().group_id();
        if may_need_change(groups, group) {
            groups.member_agenda.keep(id);
        }
        if group.leading_term().is_some() && tell_who_is_left(groups, group).await {
            continue;
        }
        let Some(wanted) = wanted_of_volume(groups, group) else { continue };
        if group.leading_term().is_some() {
            timeout(&groups.env, CHANGE_MAX, settle(group, wanted)).await;
        } else if is_unsettled(group, &wanted) {
            let rounds = before.remove(&id).unwrap_or(0) + 1;
            unsettled.insert(id, rounds);
            if rounds.is_multiple_of(ASK_ROUNDS)
                && let Some(leader) = group.leader_node()
            {
                groups.probe_leader(leader, id).await;
            }
        }
    }
}

/// Whether the group must be visited again even if no event names it. Its next step may wait for a
/// learner to catch up, for a probe, or for a pool to appear or gain space.
fn may_need_change(groups: &Groups, group: &Group) -> bool {
    let group_id = group.replica().group_id();
    let lacks_replica = {
        let state = groups.cluster.state();
        let Some(volume) = state.volume_of_group(group_id) else { return false };
        let left = state.replicas_of(group_id).filter(|it| it.state != ReplicaState::Lost).count();
        left < volume.replicas.len().max(volume.replica_count as usize)
    };
    lacks_replica || wanted_of_volume(groups, group).is_some_and(|it| !members_of(group).are(&it))
}

/// After a recovery a group may have fewer members than its volume needs. Reports the survivors to
/// the cluster, which then places new replicas. Returns whether a report was due.
async fn tell_who_is_left(groups: &Groups, group: &Group) -> bool {
    let group_id = group.replica().group_id();
    let Members { voters, is_joint, .. } = members_of(group);
    // Count only voters: a learner that is lost before it has caught up holds nothing.
    let members = {
        let state = groups.cluster.state();
        let voters = voters.into_iter().map(ReplicaId);
        let members: BTreeSet<_> = voters.filter(|&id| !state.is_left_behind(id)).collect();
        if is_joint || !state.lacks_replicas(group_id, &members) {
            return false;
        }
        members
    };
    // Only a confirmed leader knows the current members.
    if group.wake_and_pass_gate().await.is_err() {
        return true;
    }
    tracing::warn!(family = %group_id, ?members, "reporting the volume's surviving replicas to the cluster");
    match groups.cluster.propose(&Command::ReplicasLeft { group_id, members }).await {
        Ok(Reply::Refused(refusal)) => {
            tracing::error!(family = %group_id, %refusal, "the cluster refused to add replicas to the volume")
        }
        Ok(_) => {}
        Err(error) => tracing::debug!(family = %group_id, %error, "the cluster is not told yet"),
    }
    true
}

/// The members that the cluster group should have. A replacement counts once the cluster has seen
/// its pool. Until then the old member counts, unless a recovery removed it.
fn wanted_of_cluster(groups: &Groups, group: &Group) -> BTreeMap<u64, Member> {
    let known = members_of(group).known;
    let state = groups.cluster.state();
    let joined = state.nodes().filter(|node| node.member.is_some() && !node.replacing);
    let joined: BTreeMap<_, _> = joined.map(|node| (node.id, node.cluster_member())).collect();
    let is_taken_out = |node: NodeId| {
        let replacing = state.node(node).is_some_and(|it| it.replacing);
        replacing && !known.values().any(|member| member.node == node)
    };
    let founders = groups.cluster.members().all().filter(|it| !is_taken_out(it.node));
    let founders = founders.map(|founder| {
        let own = ReplicaId(u64::from(founder.node.0));
        // A node that waits for a new pool keeps its current member, which may be newer than its
        // founding id.
        let held = known.iter().filter(|(_, member)| member.node == founder.node);
        let held = held.map(|(&id, _)| ReplicaId(id)).max();
        let member = joined.get(&founder.node).copied().or(held).unwrap_or(own);
        (member.0, Member { node: founder.node })
    });
    founders.collect()
}

fn wanted_of_volume(groups: &Groups, group: &Group) -> Option<BTreeMap<u64, Member>> {
    let state = groups.cluster.state();
    let group_id = group.replica().group_id();
    let volume = state.volume_of_group(group_id)?;
    if volume.phase != VolumePhase::Ready {
        return None;
    }
    let all = state.replicas_of(group_id);
    // A replica that does not exist yet can't catch up, so leave it out. But if the group was
    // formed without it, it is already a member.
    let voters = members_of(group).voters;
    let is_member = |replica: &&Replica| match replica.state {
        ReplicaState::Creating => voters.contains(&replica.id.0),
        state => matches!(state, ReplicaState::Ready | ReplicaState::Lost),
    };
    let wanted: BTreeMap<_, _> = all
        .filter(is_member)
        .map(|replica| (replica.id.0, Member { node: replica.node }))
        .collect();
    // While a replica is missing, the group may only grow.
    let only_grows = voters.iter().all(|id| wanted.contains_key(id));
    (only_grows || wanted.len() == volume.replicas.len()).then_some(wanted)
}

/// The members of a group as its leader has them.
struct Members {
    voters: BTreeSet<u64>,
    known: BTreeMap<u64, Member>,
    /// The members that are caught up, except for entries in flight (`ballast_volume::in_sync`).
    caught_up: BTreeSet<ReplicaId>,
    /// A membership change is in progress.
    is_joint: bool,
}

impl Members {
    /// Whether a leader has nothing to change.
    fn are(&self, wanted: &BTreeMap<u64, Member>) -> bool {
        !self.is_joint
            && self.voters.iter().eq(wanted.keys())
            && lost_learners(&self.voters, &self.known).is_empty()
    }
}

fn members_of(group: &Group) -> Members {
    let caught_up = group.caught_up();
    let metrics = group.raft().metrics();
    let metrics = metrics.borrow_watched();
    let membership = metrics.membership_config.membership();
    Members {
        voters: membership.voter_ids().collect(),
        known: membership.nodes().map(|(&id, &member)| (id, member)).collect(),
        caught_up,
        is_joint: membership.get_joint_config().len() > 1,
    }
}

/// Whether the group's voters differ from `wanted`, unless `wanted` is out of date.
fn is_unsettled(group: &Group, wanted: &BTreeMap<u64, Member>) -> bool {
    let Members { voters, known, .. } = members_of(group);
    !is_outdated(wanted, &known) && !voters.iter().eq(wanted.keys())
}

/// Whether this node's cluster state is stale. A node's replica ids only increase, so it is stale
/// if the group has a higher id on some node.
fn is_outdated(wanted: &BTreeMap<u64, Member>, known: &BTreeMap<u64, Member>) -> bool {
    wanted
        .iter()
        .any(|(id, old)| known.iter().any(|(other, member)| member.node == old.node && other > id))
}

/// Learners that were themselves replaced before they became voters.
fn lost_learners(voters: &BTreeSet<u64>, known: &BTreeMap<u64, Member>) -> BTreeSet<u64> {
    let is_replaced = |id: u64, node| known.range(id + 1..).any(|(_, later)| later.node == node);
    let learners = known.iter().filter(|(id, _)| !voters.contains(id));
    learners.filter(|(id, member)| is_replaced(**id, member.node)).map(|(id, _)| *id).collect()
}

/// Moves the membership one step towards `wanted`, if this node leads the group.
async fn settle(group: &Group, wanted: BTreeMap<u64, Member>) {
    if group.leading_term().is_none() {
        return;
    }
    let members = members_of(group);
    if members.are(&wanted) || is_outdated(&wanted, &members.known) {
        return;
    }
    let Members { voters, known, caught_up, is_joint } = members;
    let lost_learners = lost_learners(&voters, &known);
    // The group may be asleep, and must be awake to change its members.
    if group.wake_and_pass_gate().await.is_err() {
        return;
    }
    let group_id = group.replica().group_id();
    if is_joint {
        // The leader that began this change has checked it, so finish it instead of reverting it.
        let finish = ChangeMembers::AddVoterIds(BTreeSet::new());
        if let Err(error) = group.raft().change_membership(finish, false).await {
            tracing::warn!(family = %group_id, %error, "can't finish the membership change; retrying");
        }
        return;
    }
    if let Some((&next, &member)) = wanted.iter().find(|(id, _)| !known.contains_key(id)) {
        tracing::warn!(family = %group_id, replica = next, "a replacement joins as a learner");
        if let Err(error) = group.raft().add_learner(next, member, false).await {
            tracing::warn!(family = %group_id, replica = next, %error, "can't add the replacement as a learner; retrying");
        }
        return;
    }
    if !lost_learners.is_empty() {
        let change = ChangeMembers::RemoveNodes(lost_learners);
        if let Err(error) = group.raft().change_membership(change, false).await {
            tracing::warn!(family = %group_id, %error, "can't remove lost learners; retrying");
        }
        return;
    }
    // A lost replica stays a voter until its replacement has caught up; it only affects the size of
    // a majority. A group of one (after a recovery) passes through two on its way to three. A
    // failure of either member then stops it, but no write is on a single disk.
    let before = |node| known.iter().find(|(id, old)| voters.contains(id) && old.node == node);
    let target: BTreeSet<u64> = wanted
        .iter()
        .filter_map(|(id, member)| {
            match voters.contains(id) || caught_up.contains(&ReplicaId(*id)) {
                true => Some(*id),
                false => before(member.node).map(|(&id, _)| id),
            }
        })
        .collect();
    // Remove a lost replica without a successor on its node only once another can take its place.
    let shrinks = target.len() < wanted.len().min(voters.len());
    if shrinks || target == voters {
        return;
    }
    match group.raft().change_membership(target.clone(), false).await {
        Ok(_) => {
            tracing::warn!(family = %group_id, before = ?voters, after = ?target, "replaced lost replicas")
        }
        Err(error) => {
            tracing::warn!(family = %group_id, %error, "can't change the group's members; retrying")
        }
    }
}
