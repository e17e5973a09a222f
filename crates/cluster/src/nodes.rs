//! Commands about nodes and pools.

use ballast_block::{Feature, GroupId, NodeId, PoolId, ReplicaId, ShardId};

use crate::changes::apply::{note_lost_pool, note_successor};
use crate::command::RegisterNode;
use crate::error::Refusal;
use crate::limits::CLUSTER_NODES_MAX;
use crate::records::{
    Node, NodeState, Pool, PoolSpace, PoolState, Replica, ReplicaState, Volume, VolumePhase,
};
use crate::roster::apply::check_stays;
use crate::roster::{Duty, RosterRefusal};
use crate::state::{ClusterState, Outcome, Reply};
use crate::stops::outdate_checks;
use crate::validate::check_register_node;

/// Nodes of a cluster below feature level 6, where all of them vote.
const VOTING_NODES_MAX: usize = 5;

impl ClusterState {
    pub(crate) fn register_node(&mut self, command: RegisterNode) -> Result<Outcome, Refusal> {
        check_register_node(&command)?;
        let RegisterNode { node: id, name, peer_address, labels } = command;
        if self.removed.contains(&id) {
            return Err(RosterRefusal::Removed { node: id }.into());
        }
        if let Some(owner) = self.nodes.values().find(|node| node.name == name && node.id != id) {
            return Err(Refusal::NodeNameTaken { node: id, name, owner: owner.id });
        }
        if let Some(known) = self.nodes.get_mut(&id) {
            if known.name != name {
                return Err(Refusal::NodeDiffers {
                    node: id,
                    name: known.name.clone(),
                    asked: name,
                });
            }
            let changed = known.peer_address != peer_address || known.labels != labels;
            known.peer_address = peer_address;
            known.labels = labels;
            return Ok(Outcome::done(changed));
        }
        let all_vote = !self.level.has(Feature::Roster);
        let limit = if all_vote { VOTING_NODES_MAX } else { CLUSTER_NODES_MAX };
        if self.nodes.len() >= limit {
            return Err(Refusal::TooManyNodes { node: id, limit });
        }
        let node = Node {
            id,
            name,
            peer_address,
            labels,
            state: NodeState::Registered,
            member: None,
            replacing: false,
            last_granted: None,
            stand_in: None,
            votes: all_vote,
            duty: Duty::Serving,
            maintenance: None,
        };
        self.nodes.insert(id, node);
        Ok(Outcome::done(true))
    }

    /// Abandons a node's pool. Returns the cluster group member that its replacement must have, if
    /// any.
    pub(crate) fn replace_pool(
        &mut self,
        node: NodeId,
        id: PoolId,
        guarded: bool,
    ) -> Result<Outcome, Refusal> {
        if !self.nodes.contains_key(&node) {
            return Err(Refusal::UnknownNode { node });
        }
        let pool = self.pools.get(&id).ok_or(Refusal::UnknownPool { pool: id })?;
        if pool.node != node {
            return Err(Refusal::PoolOnOtherNode { pool: id, owner: pool.node, node });
        }
        check_stays(self, node)?;
        if self.nodes.len() < 3 && self.nodes[&node].votes {
            return Err(Refusal::NotReplaceable { pool: id, nodes: self.nodes.len() });
        }
        let serves = |other: &Pool| other.state != PoolState::Lost;
        if !serves(pool) && self.pools_of(node, pool.shard).any(serves) {
            return Ok(Outcome::done(false));
        }
        if guarded && serves(pool) {
            self.check_can_be_abandoned(pool)?;
        }
        let pool = *pool;
        Ok(self.abandon(&pool))
    }

    /// Marks a pool as lost. On shard 0, also allocates the member id for its replacement.
    pub(crate) fn abandon(&mut self, pool: &Pool) -> Outcome {
        if pool.shard != ShardId(0) {
            return Outcome { changed: self.lose_pool(pool.id), reply: Reply::Abandoned };
        }
        let next = ReplicaId(self.next_replica);
        let node = self.nodes.get_mut(&pool.node).expect("pools and nodes agree");
        // Reuse a member id that no pool has started with yet.
        if let Some(member) = node.member.filter(|_| node.replacing) {
            return Outcome { reply: Reply::Replacing { member }, changed: false };
        }
        node.member = Some(next);
        node.replacing = true;
        self.next_replica += 1;
        self.lose_pool(pool.id);
        Outcome { reply: Reply::Replacing { member: next }, changed: true }
    }

    /// Replaces the shard's lost replicas by ones with new ids on its new pool, for every volume
    /// that still has a majority. The others stay lost, because their contents can't be determined.
    pub(crate) fn replace_replicas(&mut self, node: NodeId, shard: ShardId, pool: PoolId) {
        if shard == ShardId(0) {
            self.nodes.get_mut(&node).expect("the caller found it").replacing = false;
        }
        let mut lost: Vec<Replica> = self
            .replicas_on_shard(node, shard)
            .filter(|replica| replica.state == ReplicaState::Lost)
            .copied()
            .collect();
        // Bases come before the clones that rest on them. The sort is stable.
        if self.level.has(Feature::OwnWrites) {
            // Flattening upsets the order of depths, but a base is always the older group.
            lost.sort_by_key(|replica| replica.group_id);
        } else {
            lost.sort_by_key(|replica| self.volume_of_group(replica.group_id).map(Volume::depth));
        }
        for old in lost {
            self.give_new_id(&old, pool);
        }
    }

    /// Replaces a replica that can't be repaired by a new one in the same pool.
    pub(crate) fn replace_replica(&mut self, id: ReplicaId) -> Result<Outcome, Refusal> {
        let Some(&old) = self.replicas.get(&id) else { return Ok(Outcome::done(false)) };
        match old.state {
            ReplicaState::Ready if self.give_new_id(&old, old.pool) => Ok(Outcome::done(true)),
            ReplicaState::Ready => Err(Refusal::ReplicaNotReplaceable { replica: id }),
            ReplicaState::Lost => Err(Refusal::ReplicaLost { replica: id }),
            ReplicaState::Creating | ReplicaState::Removing | ReplicaState::Removed => {
                Ok(Outcome::done(false))
            }
        }
    }

    /// Replaces `old`, which has lost data, by a replica with a new id, provided that the volume
    /// has a majority without it and, if it is a clone, its base on `pool`. Returns whether it did.
    fn give_new_id(&mut self, old: &Replica, pool: PoolId) -> bool {
        let Some(volume) = self.volume_of_group(old.group_id) else { return false };
        // An approval names the voters. And the change of a lost replica that joins is cancelled.
        let is_abandoned = old.state == ReplicaState::Lost && volume.joining().contains(&old.id);
        if volume.is_switching() || is_abandoned || !self.has_base_on(volume, pool) {
            return false;
        }
        let others = self.replicas_of(old.group_id).filter(|replica| replica.id != old.id);
        let kept = others.filter(|replica| replica.state == ReplicaState::Ready).count();
        // Not while the volume is being created: each replica writes the initial membership to its
        // own log, and all must agree on it (`crates/node/src/groups/forming.rs`).
        if volume.phase != VolumePhase::Ready || kept * 2 <= volume.replicas.len() {
            return false;
        }
        let (volume, id) = (volume.id, self.add_replica(old.group_id, pool));
        self.replicas.remove(&old.id);
        note_successor(self.volumes.get_mut(&volume).expect("it was found"), old, id);
        true
    }

    /// Deletes the shard's lost pools that no replica refers to any more. If one starts again, it
    /// is refused as unknown. Shards other than 0 accept any new pool, so they keep their lost ones
    /// on record to recognise one that comes back.
    pub(crate) fn delete_empty_pools(&mut self, node: NodeId, shard: ShardId) {
        if shard != ShardId(0) {
            return;
        }
        self.pools.retain(|&id, pool| {
            (pool.node, pool.shard, pool.state) != (node, shard, PoolState::Lost)
                || self.replicas.values().any(|replica| replica.pool == id)
        });
    }

    pub(crate) fn report_pool(
        &mut self,
        id: PoolId,
        space: PoolSpace,
        state: PoolState,
    ) -> Result<Outcome, Refusal> {
        let pool = self.pools.get_mut(&id).ok_or(Refusal::UnknownPool { pool: id })?;
        if state == PoolState::Lost {
            let changed = pool.space != space;
            pool.space = space;
            return Ok(Outcome::done(self.lose_pool(id) || changed));
        }
        if pool.state == PoolState::Lost {
            return Err(Refusal::PoolLost { pool: id });
        }
        let changed = (pool.space, pool.state) != (space, state);
        (pool.space, pool.state) = (space, state);
        Ok(Outcome::done(crate::backups::jobs::make_room(self, id) || changed))
    }

    /// Marks a pool and its replicas as lost. Replicas that awaited removal count as removed, since
    /// a lost pool never serves again. Returns whether anything changed.
    pub(crate) fn lose_pool(&mut self, id: PoolId) -> bool {
        let pool = self.pools.get_mut(&id).expect("the caller found it");
        if pool.state == PoolState::Lost {
            return false;
        }
        pool.state = PoolState::Lost;
        let mut removed: Vec<GroupId> = Vec::new();
        let on_pool = self.replicas.values().filter(|replica| replica.pool == id);
        for replica in on_pool.copied().collect::<Vec<_>>() {
            match replica.state {
                ReplicaState::Creating | ReplicaState::Ready => {
                    self.replicas.set_state(replica.id, ReplicaState::Lost)
                }
                ReplicaState::Removing => {
                    self.replicas.set_state(replica.id, ReplicaState::Removed);
                    removed.push(replica.group_id);
                }
                ReplicaState::Lost | ReplicaState::Removed => {}
            }
        }
        for group_id in removed {
            self.drop_if_removed(group_id);
        }
        note_lost_pool(self);
        outdate_checks(self);
        crate::backups::restores::note_lost_pool(self);
        true
    }

    pub(crate) fn lost_replicas_in(&self, pool: PoolId) -> Vec<ReplicaId> {
        let lost = |state| state == ReplicaState::Lost;
        let replicas = self.replicas.values();
        replicas
            .filter(|replica| replica.pool == pool && lost(replica.state))
            .map(|replica| replica.id)
            .collect()
    }

    /// The pools of a node, by id.
    pub fn pools_on(&self, node: NodeId) -> impl Iterator<Item = &Pool> {
        self.pools.values().filter(move |pool| pool.node == node)
    }

    /// The pools of a node's shard, by id: one that may serve, and lost ones that are still on
    /// record. Shard 0 may have several that serve, if older versions reported them without a
    /// member.
    pub fn pools_of(&self, node: NodeId, shard: ShardId) -> impl Iterator<Item = &Pool> {
        self.pools_on(node).filter(move |pool| pool.shard == shard)
    }
}
