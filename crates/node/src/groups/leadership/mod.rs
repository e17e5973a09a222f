//! Moves a group's leadership: to the writer's node, away from a leader that is cut off, or on
//! request.

pub(super) mod calls;
pub(crate) mod quiesce;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use ballast_block::{GroupId, NodeId, NodeShard, ReplicaId};
use ballast_cluster::nodes::in_maintenance;
use ballast_volume::raft::Group;
use openraft::async_runtime::WatchReceiver;
use prost::Message;

use super::Groups;
use super::damage::forgotten;
use crate::peers::calls::Callee;
use crate::peers::links::Lane;
use crate::peers::redirect::{DONE, Redirect};

/// Longest wait for a leader that is asked to hand over.
const MOVE_MAX: Duration = Duration::from_millis(1500);

#[derive(Clone, Copy, PartialEq, Message)]
pub struct MoveLeaderV1 {
    #[prost(uint32, tag = "1")]
    node: u32,
    /// The requesting replica, if it is suspect and so accepts entries only from a newer leader; 0
    /// = none.
    #[prost(uint64, tag = "2")]
    suspect: u64,
    /// An administrator wants the receiver to lead, so it is not to give way by itself.
    #[prost(bool, tag = "3")]
    holds: bool,
}

/// Asks a member to take the lead, because the caller can't reach the leader.
#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct TakeLeadV1 {}

impl MoveLeaderV1 {
    pub fn new(to: NodeId, suspect: Option<ReplicaId>) -> Self {
        Self { node: to.0, suspect: suspect.map_or(0, |replica| replica.0), holds: false }
    }

    /// For a `leader` that an administrator has asked for.
    pub fn holding(leader: NodeId) -> Self {
        Self { holds: true, ..Self::new(leader, None) }
    }
}

/// The terms in which groups are led here because an administrator asked for that.
#[derive(Default)]
pub(crate) struct HeldLeads(RefCell<BTreeMap<GroupId, u64>>);

impl HeldLeads {
    pub(crate) fn has(&self, group: &Group) -> bool {
        let held = self.0.borrow().get(&group.id()).copied();
        held.is_some() && held == group.leading_term()
    }

    fn add(&self, groups: &Groups, group_id: GroupId) {
        let (mut held, term_of) = (self.0.borrow_mut(), |id| groups.group(id)?.leading_term());
        held.retain(|&id, term| term_of(id) == Some(*term));
        held.extend(term_of(group_id).map(|term| (group_id, term)));
    }
}

#[derive(Clone, PartialEq, Message)]
pub struct MovedV1 {
    /// 0 transfer started, 1 not the leader, 2 stopped here, 3 refused.
    #[prost(uint32, tag = "1")]
    code: u32,
    /// The node that takes over, or the member to ask next.
    #[prost(uint64, tag = "2")]
    node: u64,
    #[prost(string, tag = "3")]
    reason: String,
}

const REFUSED: u32 = 3;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Moved {
    /// It has begun the transfer to that node, or is that node.
    To(NodeId),
    Refused(String),
}

impl MovedV1 {
    pub(crate) fn of(outcome: Result<Moved, Redirect>) -> Self {
        match outcome.map_err(Redirect::encode) {
            Ok(Moved::To(node)) => Self { code: DONE, node: node.0.into(), reason: String::new() },
            Ok(Moved::Refused(reason)) => Self { code: REFUSED, node: 0, reason },
            Err((code, node)) => Self { code, node, reason: String::new() },
        }
    }

    pub(crate) fn outcome(self) -> Result<Moved, Redirect> {
        match self.code {
            REFUSED => Ok(Moved::Refused(self.reason)),
            code => Redirect::check(code, self.node).map(|()| Moved::To(NodeId(self.node as u32))),
        }
    }
}

impl Groups {
    /// Transfers leadership to another connected, in-sync member, and returns that member's shard.
    /// Prefers the next replica by id, so that repeated transfers reach every member in turn.
    pub(crate) async fn pass_lead_on(&self, group: &Group) -> Option<NodeShard> {
        group.leading_term()?;
        let own = group.replica().id();
        let mut heirs = self.other_members(group);
        let behind = heirs.partition_point(|(_, id)| *id < own);
        heirs.rotate_left(behind);
        // One in maintenance would hand it straight back.
        heirs.sort_by_key(|(heir, _)| in_maintenance(&self.cluster.state(), heir.node));
        for (place @ NodeShard { node, .. }, _) in heirs {
            let is_there = self.links.connection(place, Lane::Control).is_ok();
            if is_there && hand_over(group, node).await.is_ok() {
                return Some(place);
            }
        }
        None
    }

    /// Asks a volume's leader to hand over to this node, for a caller that can't reach the leader.
    /// Best effort, like every transfer: the caller must look for the leader again.
    pub(crate) async fn take_lead_here(&self, group_id: GroupId) -> Result<Moved, Redirect> {
        let member = self.volume_group(group_id).ok_or(Redirect::Unavailable)?;
        let own = self.config.node;
        let leader = member.group().leader_place().filter(|leader| leader.node != own);
        let leader = leader.ok_or(Redirect::NotLeader(None))?;
        self.ask_to_move(group_id, leader, MoveLeaderV1::new(own, None), MOVE_MAX).await
    }

    /// Asks `leader`, which is another shard, to hand over.
    pub async fn ask_to_move(
        &self,
        group_id: GroupId,
        leader: NodeShard,
        ask: MoveLeaderV1,
        limit: Duration,
    ) -> Result<Moved, Redirect> {
        self.links.ask(Callee::group(leader, group_id), &ask, limit).await?.outcome()
    }

    /// Hands the lead of a group to `node`, if this node leads it now.
    pub(crate) async fn move_leader_here(
        &self,
        group_id: GroupId,
        node: NodeId,
    ) -> Result<Moved, Redirect> {
        let group = self.group(group_id).ok_or(Redirect::Unavailable)?;
        if !group.leads() {
            return Err(Redirect::NotLeader(group.leader()));
        }
        if node == self.config.node {
            return Ok(Moved::To(node));
        }
        Ok(hand_over(&group, node).await.map_or_else(Moved::Refused, |()| Moved::To(node)))
    }

    /// Answers a peer's request for a change of leader. A suspect sends one to force a newer term.
    pub async fn answer_move_leader(
        &self,
        group_id: GroupId,
        ask: MoveLeaderV1,
    ) -> Result<Moved, Redirect> {
        if ask.holds {
            self.held_leads.add(self, group_id);
        }
        let (to, suspect) =
            (NodeId(ask.node), (ask.suspect != 0).then_some(ReplicaId(ask.suspect)));
        let led = self.group(group_id).filter(|group| group.leads());
        let Some((group, suspect)) = led.zip(suspect) else {
            return self.move_leader_here(group_id, to).await;
        };
        if !forgotten::tell_end(self, &group, suspect).await {
            let reason = "no majority answers that could elect another leader";
            return Ok(Moved::Refused(reason.to_owned()));
        }
        let moved = self.move_leader_here(group_id, to).await?;
        if let Moved::Refused(_) = moved {
            // The suspect can't know which members are in sync, so try the others.
            if let Some(heir) = self.pass_lead_on(&group).await {
                return Ok(Moved::To(heir.node));
            }
            group.step_down_for(suspect).await;
        }
        Ok(moved)
    }
}

pub(crate) async fn hand_over(group: &Group, node: NodeId) -> Result<(), String> {
    let target = voter_on(group, node)?;
    if !group.has_caught_up(target).await {
        return Err(format!("the replica on {node} is behind; wait until it is in sync"));
    }
    group.transfer(target).await.map_err(|error| error.to_string())
}

fn voter_on(group: &Group, node: NodeId) -> Result<ReplicaId, String> {
    let metrics = group.raft().metrics();
    let metrics = metrics.borrow_watched();
    let membership = metrics.membership_config.membership();
    let voters: std::collections::BTreeSet<u64> = membership.voter_ids().collect();
    // A node briefly has two voters when one replaces the other. The new one has the higher id.
    let (&target, _) = membership
        .nodes()
        .filter(|(id, member)| member.node == node && voters.contains(id) && **id != metrics.id)
        .last()
        .ok_or_else(|| format!("the volume has no replica on {node}"))?;
    Ok(ReplicaId(target))
}
