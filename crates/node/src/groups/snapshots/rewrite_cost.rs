//! Asks a volume's leader whether a host writes to it, and what a rollback or a flatten would
//! write, and checks that against the pools' room. Changes nothing.

use std::collections::BTreeSet;
use std::time::Duration;

use ballast_block::{NodeId, PoolId, Sequence, SnapshotId};
use ballast_cluster::{ClusterState, Error, Volume};
use ballast_raft_store::replica::Goal;
use ballast_volume::volume_group::VolumeGroup;
use ballast_volume::write::rewrite::Cost;
use prost::Message;

use crate::groups::Groups;
use crate::groups::leadership::calls::{LeaderCall, LeaseError};
use crate::peers::redirect::Redirect;

/// How long the leader counts before it answers: well within the time-out of a call.
pub(super) const COUNT_MAX: Duration = Duration::from_millis(500);

/// Asks what a rewrite would write.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct CostAskV1 {
    /// The id of the snapshot to roll back to; none for a flatten.
    #[prost(bytes = "vec", optional, tag = "1")]
    back_to: Option<Vec<u8>>,
    /// The block to count from. Without it, the question is only who writes to the volume.
    #[prost(uint64, optional, tag = "2")]
    from: Option<u64>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct CostV1 {
    /// With the next two: see [`Cost`].
    #[prost(uint64, tag = "3")]
    write_bytes: u64,
    #[prost(uint64, tag = "4")]
    freed_bytes: u64,
    #[prost(uint64, optional, tag = "5")]
    next: Option<u64>,
    /// The node through which a host without a lease has the volume open for writing.
    #[prost(uint32, optional, tag = "6")]
    writer_node: Option<u32>,
    /// That host's address, if the node has told it.
    #[prost(string, optional, tag = "7")]
    writer_address: Option<String>,
}

impl Groups {
    /// The connection of a writer without a lease, in words, if there is one. Call it on the
    /// volume's shard.
    pub async fn writer_without_lease(
        &self,
        volume: &Volume,
    ) -> Result<Option<String>, LeaseError> {
        let CostV1 { writer_node, writer_address, .. } =
            self.ask_leader(volume, CostAskV1::default()).await?;
        let client =
            writer_address.map_or_default(|address| format!("by the client at {address} "));
        Ok(writer_node.map(|node| format!("{client}through {}", NodeId(node))))
    }

    /// What a rollback to `back_to` would write, or without it a flatten. Its time grows with that.
    /// Call it on the volume's shard.
    pub async fn rewrite_cost(
        &self,
        volume: &Volume,
        back_to: Option<SnapshotId>,
    ) -> Result<Cost, LeaseError> {
        let mut sum = Cost { next: Some(0), ..Cost::default() };
        while sum.next.is_some() {
            let back_to = back_to.map(|id| id.as_bytes().into());
            let part = self.ask_leader(volume, CostAskV1 { back_to, from: sum.next }).await?;
            sum.write_bytes += part.write_bytes;
            sum.freed_bytes += part.freed_bytes;
            sum.next = part.next;
        }
        Ok(sum)
    }
}

/// A rollback or a flatten that may still add to its pools.
pub struct Running {
    volume: Volume,
    /// The snapshot of a rollback.
    back_to: Option<SnapshotId>,
    pools: BTreeSet<PoolId>,
    /// The most bytes that the rewrite adds to each pool.
    adds_bytes: u64,
}

impl Running {
    /// Asks its leader how much is really left. Call it on the volume's shard.
    pub async fn count(&mut self, groups: &Groups) {
        if let Ok(cost) = groups.rewrite_cost(&self.volume, self.back_to).await {
            self.adds_bytes = cost.write_bytes.saturating_sub(cost.freed_bytes);
        }
    }
}

pub fn running_beside(state: &ClusterState, volume: &Volume) -> Vec<Running> {
    let pools_of = |volume: &Volume| {
        state.replicas_of(volume.part.group_id).map(|replica| replica.pool).collect()
    };
    let own: BTreeSet<PoolId> = pools_of(volume);
    let running = |other: &Volume| {
        let back_to = other.rewrites.rolling_back().map(|rollback| rollback.to);
        let adds_bytes = match back_to {
            Some(id) => state.snapshot(id)?.1.data_bytes,
            None => other.rewrites.flatten?.adds_bytes,
        };
        let pools = pools_of(other);
        let is_beside = other.id != volume.id && !own.is_disjoint(&pools);
        is_beside.then(|| Running { volume: other.clone(), back_to, pools, adds_bytes })
    };
    state.volumes().filter_map(running).collect()
}

/// Like [`Volume::check_room`], but each pool must also have room for the rewrites `beside` it.
pub fn check_room_beside(
    state: &ClusterState,
    volume: &Volume,
    (adds_bytes, percent): (u64, u64),
    beside: &[Running],
    absent: &[NodeId],
    remedy: &'static str,
) -> Result<(), Error> {
    let replicas = || state.replicas_of(volume.part.group_id);
    for replica in replicas().filter(|replica| !absent.contains(&replica.node)) {
        let here = beside.iter().filter(|other| other.pools.contains(&replica.pool));
        let bytes = adds_bytes + here.map(|other| other.adds_bytes).sum::<u64>();
        let others: Vec<NodeId> =
            replicas().map(|replica| replica.node).filter(|node| *node != replica.node).collect();
        volume.check_room(state, (bytes, percent), &others, remedy)?;
    }
    Ok(())
}

impl LeaderCall for CostAskV1 {
    async fn answer(self, groups: &Groups, member: &VolumeGroup) -> Result<CostV1, Redirect> {
        member.group().confirm_leadership().await?;
        let Some(from) = self.from else {
            let writer = member.state().writer().filter(|writer| writer.epoch.is_none());
            let Some(writer) = writer else { return Ok(CostV1::default()) };
            let said = groups.ask_serving_node(member.group_id(), writer).await;
            let writer_node = said.is_alive.then_some(writer.node.0);
            return Ok(CostV1 { writer_node, writer_address: said.client, ..CostV1::default() });
        };
        let goal = match self.back_to {
            None => Goal::Flatten,
            Some(id) => {
                let to = SnapshotId::from_bytes(id.try_into().map_err(|_| Redirect::Unavailable)?);
                Goal::Rollback { to, upto: Sequence(u64::MAX) }
            }
        };
        let Cost { write_bytes, freed_bytes, next } = member.cost(goal, from, COUNT_MAX).await?;
        Ok(CostV1 { write_bytes, freed_bytes, next, ..CostV1::default() })
    }
}
