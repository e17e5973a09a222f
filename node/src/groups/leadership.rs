//! Moves a group's leadership: to the writer's node, away from a leader that is cut off, or on request.

use std::time::Duration;

use ballast_block::{FamilyId, NodeId, ReplicaId};
use ballast_env::Env;
use ballast_volume::group::Group;
use openraft::async_runtime::WatchReceiver;
use prost::Message;

use super::messages::{DONE, HELD, NOT_LEADER, STOPPED};
use super::{Groups, forgotten};
use crate::peers::calls::{Tag, decode};
use crate::peers::connection::PeerError;
use crate::peers::links::Lane;
use crate::peers::wire::{Frame, Kind};

/// Longest wait for a leader that is asked to hand over.
const MOVE_MAX: Duration = Duration::from_millis(1500);

/// Asks for a change of leader.
#[derive(Clone, Copy, PartialEq, Message)]
pub struct MoveLeaderV1 {
    /// The node to lead.
    #[prost(uint32, tag = "1")]
    pub node: u32,
    /// The replica that asks because it is suspect, and takes entries of newer leaders only; 0 = none.
    #[prost(uint64, tag = "2")]
    pub suspect: u64,
}

/// The answer to a change of leader.
#[derive(Clone, PartialEq, Message)]
pub struct MovedV1 {
    /// 0 called for, 1 not the leader, 2 stopped here, 3 refused.
    #[prost(uint32, tag = "1")]
    pub code: u32,
    /// The node to ask next.
    #[prost(uint32, tag = "2")]
    pub node: u32,
    /// Why it was refused.
    #[prost(string, tag = "3")]
    pub reason: String,
}

impl<E: Env> Groups<E> {
    /// Hands the lead to another member that is connected and in sync, and answers to whom.
    /// The next one by replica id comes first: where that is no better off, it comes to each in turn.
    pub(crate) async fn pass_lead_on(&self, group: &Group<E>) -> Option<NodeId> {
        group.leading_term()?;
        let own = group.replica().id();
        let mut heirs = self.other_members(group);
        let behind = heirs.partition_point(|(_, id)| *id < own);
        heirs.rotate_left(behind);
        for (node, _) in heirs {
            let is_there = self.links.connection(node, Lane::Control).is_ok();
            if is_there && hand_over(group, node).await.is_ok() {
                return Some(node);
            }
        }
        None
    }

    /// Takes the lead of a family from a leader that another node can't reach and this one can. Best
    /// effort, as every move of a leader: who asked looks where it went.
    pub(crate) async fn take_lead_here(&self, family: FamilyId) -> MovedV1 {
        let stopped = MovedV1 { code: STOPPED, ..MovedV1::default() };
        let Some(member) = self.family(family) else { return stopped };
        let own = self.config.node;
        let Some(leader) = member.group().leader_node().filter(|&leader| leader != own) else {
            return MovedV1 { code: NOT_LEADER, ..MovedV1::default() };
        };
        let ask = MoveLeaderV1 { node: own.0, suspect: 0 };
        let plain = Frame::plain(Kind::Call, 0, Tag::MoveLeader.message(&ask));
        let reply =
            self.links.call(leader, Lane::Control, Frame { family, ..plain }, MOVE_MAX).await;
        reply.and_then(|reply| decode(reply.body)).unwrap_or(stopped)
    }

    /// Hands the lead of a group to `node`, if this node leads it now.
    pub(crate) async fn move_leader_here(&self, family: FamilyId, node: NodeId) -> MovedV1 {
        let moved = |code, node: Option<NodeId>, reason: String| MovedV1 {
            code,
            node: node.map_or(0, |node| node.0),
            reason,
        };
        let Some(group) = self.group(family) else { return moved(STOPPED, None, String::new()) };
        if group.leading_term().is_none() {
            return moved(NOT_LEADER, group.leader_node(), String::new());
        }
        if node == self.config.node {
            return moved(DONE, Some(node), String::new());
        }
        match hand_over(&group, node).await {
            Ok(()) => moved(DONE, Some(node), String::new()),
            Err(reason) => moved(HELD, None, reason),
        }
    }

    /// Answers a peer that asks for another leader. A suspect asks so because it needs a newer term.
    pub(crate) async fn answer_move_leader(
        &self,
        family: FamilyId,
        ask: MoveLeaderV1,
    ) -> Result<MovedV1, PeerError> {
        let led =
            self.group(family).filter(|group| ask.suspect != 0 && group.leading_term().is_some());
        if let Some(group) = &led
            && !forgotten::tell_end(self, group, ReplicaId(ask.suspect)).await
        {
            let reason = "no majority answers that could elect another leader".to_string();
            return Ok(MovedV1 { code: HELD, node: 0, reason });
        }
        let moved = self.move_leader_here(family, NodeId(ask.node)).await;
        if let Some(group) = led
            && moved.code == HELD
        {
            // The suspect can't know who is in sync.
            if let Some(node) = self.pass_lead_on(&group).await {
                return Ok(MovedV1 { code: DONE, node: node.0, reason: String::new() });
            }
            group.let_go(ReplicaId(ask.suspect)).await;
        }
        Ok(moved)
    }
}

pub(super) async fn hand_over<E: Env>(group: &Group<E>, node: NodeId) -> Result<(), String> {
    let target = voter_on(group, node)?;
    if !group.has_level(target).await {
        return Err(format!("the replica on {node} is behind; wait until it is in sync"));
    }
    group.transfer(target).await.map_err(|error| error.to_string())
}

fn voter_on<E: Env>(group: &Group<E>, node: NodeId) -> Result<ReplicaId, String> {
    let metrics = group.raft().metrics();
    let metrics = metrics.borrow_watched();
    let membership = metrics.membership_config.membership();
    let voters: std::collections::BTreeSet<u64> = membership.voter_ids().collect();
    // A node whose pool was replaced may have two for a moment: the new one has the higher id.
    let (&target, _) = membership
        .nodes()
        .filter(|(id, member)| member.node == node && voters.contains(id))
        .last()
        .ok_or_else(|| format!("the volume has no replica on {node}"))?;
    Ok(ReplicaId(target))
}
