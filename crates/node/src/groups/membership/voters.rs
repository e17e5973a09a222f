//! On the cluster group's leader: makes every node a member, changes the
//! voters, and completes removals (docs/internals/membership.md).
//!
//! Each step follows from the state and the committed membership, so any leader continues where the
//! last one stopped. `crates/cluster/src/planner/voters.rs` chooses the voters.

use std::collections::{BTreeMap, BTreeSet};

use ballast_block::{NodeId, ReplicaId};
use ballast_cluster::domains::ZONE_LABEL;
use ballast_cluster::nodes::{self, Duty, RosterCommand};
use ballast_cluster::planner::voters::{self, Candidate};
use ballast_cluster::security::{Revocation, RuleChange, identity_of_node};
use ballast_cluster::{ClusterState, Command, Node, NodeState};
use ballast_env::clock::Instant;
use ballast_env::planted::PlantedBug;
use ballast_raft_store::entry::Command as LogCommand;
use ballast_raft_store::types::{Member, Membership};
use ballast_volume::raft::Group;

use super::changes::is_safe;
use super::leading::Leading;
use crate::cluster_group::cluster_replica;
use crate::groups::Groups;

enum Step {
    LeaveJoint,
    Record(RosterCommand),
    AddLearners(BTreeMap<u64, Member>),
    RemoveLearners(BTreeSet<u64>),
    Switch(BTreeSet<ReplicaId>),
}

#[derive(Default)]
pub(super) struct Voters {
    /// Since when each member has been behind, while this one has led.
    behind_since: BTreeMap<ReplicaId, Instant>,
}

impl Voters {
    /// Takes the next step, if this member leads and one is due. Returns whether it tried.
    pub(super) async fn step(&mut self, groups: &Groups, group: &Group) -> bool {
        let (members, before) = (group.replica().last_membership(), std::mem::take(self));
        if !group.leads() {
            return false;
        }
        let caught_up = group.caught_up();
        let behind = members.nodes().map(|(&id, _)| ReplicaId(id));
        let since = |id| (id, before.behind_since.get(&id).copied().unwrap_or(groups.env.now()));
        self.behind_since = behind.filter(|id| !caught_up.contains(id)).map(since).collect();
        if self.next(groups, group, &members).is_none() {
            return false;
        }
        let Some(leading) = Leading::confirm(group).await else { return false };
        if let Some(step) = self.next(groups, group, leading.membership()) {
            take(groups, &leading, step).await;
        }
        true
    }

    fn next(&self, groups: &Groups, group: &Group, members: &Membership) -> Option<Step> {
        if members.get_joint_config().len() > 1 {
            return Some(Step::LeaveJoint);
        }
        let state = &*groups.cluster.state();
        let voting = members.voter_ids().filter_map(|id| members.get_node(&id));
        let voting: BTreeSet<NodeId> = voting.map(|member| member.node).collect();
        if state.nodes().any(|node| node.votes != voting.contains(&node.id)) {
            return Some(Step::Record(RosterCommand::Voters(voting)));
        }
        let may_go = |node: &&Node| {
            node.duty == Duty::Leaving
                && (!node.votes || groups.env.is_planted(PlantedBug::VoterRemoved))
                && nodes::replicas_in_the_way(state, node.id).next().is_none()
        };
        if let Some(node) = state.nodes().find(may_go) {
            return Some(Step::Record(RosterCommand::Remove(node.id)));
        }
        learners_step(state, members).or_else(|| {
            let before: BTreeSet<ReplicaId> = members.voter_ids().map(ReplicaId).collect();
            let after = self.choose(groups, group, members)?;
            let is_safe = is_safe(&before, &after, &group.caught_up()) || is_hasty(groups);
            (after != before && is_safe).then_some(Step::Switch(after))
        })
    }

    fn choose(
        &self,
        groups: &Groups,
        group: &Group,
        members: &Membership,
    ) -> Option<BTreeSet<ReplicaId>> {
        let state = &*groups.cluster.state();
        let is_long =
            |since: &Instant| groups.env.now().since(*since) > groups.config.voter_patience;
        let candidates = members.nodes().map(|(&id, &Member { node, .. })| {
            let (member, record) = (ReplicaId(id), state.node(node));
            let behind_since = self.behind_since.get(&member);
            // Neither gains nor loses a vote, because it is about to stop and to return.
            let rests = record.is_some_and(|node| node.maintenance.is_some());
            // But a new first pool takes over its node's vote, which the maintenance waits for.
            let may_gain = !rests || record.is_some_and(|node| node.votes);
            let is_late_founder =
                member == cluster_replica(node) && state.pools_on(node).next().is_none();
            Candidate {
                member,
                node,
                zone: record.and_then(|node| node.labels.get(ZONE_LABEL)).map_or("", |zone| zone),
                votes: members.voter_ids().any(|voter| voter == id),
                leads: member == group.replica().id(),
                is_caught_up: behind_since.is_none() && may_gain || is_hasty(groups),
                is_unfit: nodes::member_of(state, node) != Some(member) && !is_late_founder
                    || behind_since.is_some_and(is_long) && !rests,
                is_leaving: nodes::is_leaving(state, node),
            }
        });
        let candidates: Vec<Candidate> = candidates.collect();
        // A founder votes before it has registered.
        let active =
            state.nodes().filter(|node| node.state == NodeState::Active).map(|node| node.id);
        let all = active.chain(candidates.iter().map(|candidate| candidate.node));
        let staying: BTreeSet<NodeId> =
            all.filter(|&node| !nodes::is_leaving(state, node)).collect();
        voters::choose_voters(staying.len(), &candidates)
    }
}

fn is_hasty(groups: &Groups) -> bool {
    groups.env.is_planted(PlantedBug::PromotedBehind)
}

/// A member is added only once the cluster has accepted its pool, so its id has a single owner.
fn learners_step(state: &ClusterState, members: &Membership) -> Option<Step> {
    let member = |node: &Node| Some((nodes::member_of(state, node.id)?.0, Member::on(node.id)));
    let mut wanted: BTreeMap<u64, Member> = state.nodes().filter_map(member).collect();
    wanted.extend(state.nodes().filter_map(|node| Some((node.stand_in?.0, Member::on(node.id)))));
    let gone: BTreeSet<u64> =
        members.non_write_voter_ids().filter(|id| !wanted.contains_key(id)).collect();
    if !gone.is_empty() {
        return Some(Step::RemoveLearners(gone));
    }
    wanted.retain(|id, _| members.get_node(id).is_none());
    (!wanted.is_empty()).then_some(Step::AddLearners(wanted))
}

/// A removed machine's disk may be thrown away with its key. Its name may return with a new one.
async fn void_certificates(groups: &Groups, leading: &Leading<'_>, node: NodeId) {
    let identity = groups.cluster.state().node(node).map(|record| identity_of_node(&record.name));
    let Some((identity, own)) = identity.zip(groups.config.security.certificates()) else { return };
    let now = Revocation { at_ms: groups.env.wall_ms(), readmitted_from: None };
    // No date voids a certificate that renews itself. There, a new enrolment admits the new key.
    let readmitted_from = (!own.own().is_renewable).then(|| now.next_second());
    let revocation = Revocation { readmitted_from, ..now };
    let command = Command::Security(RuleChange::Revoke { identity, revocation }).encode();
    // If the leadership has ended, the removal fails as well. A full list has refused its start.
    let _ = leading.group.propose(LogCommand::control(command.into()), Some(leading.term)).await;
}

async fn take(groups: &Groups, leading: &Leading<'_>, step: Step) {
    match step {
        Step::LeaveJoint => leading.leave_joint().await,
        Step::AddLearners(learners) => leading.add_learners(learners).await,
        Step::RemoveLearners(learners) => leading.remove_learners(learners).await,
        Step::Record(change) => {
            if let RosterCommand::Remove(node) = change {
                void_certificates(groups, leading, node).await;
            }
            // In this term or never: another leader may have changed the voters.
            let command = LogCommand::control(Command::Roster(change.clone()).encode().into());
            if leading.group.propose(command, Some(leading.term)).await.is_ok() {
                tracing::info!(?change, "the cluster membership has changed");
            }
        }
        Step::Switch(after) => {
            let before = leading.voters();
            let is_safe = |caught_up: &_| is_safe(&before, &after, caught_up) || is_hasty(groups);
            if leading.group.hears(groups.env.now(), is_safe).await {
                leading.enter_joint(&after).await;
            }
        }
    }
}
