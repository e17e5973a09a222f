//! What the cluster knows of each pool's disk: its class, its condition, and whether it is retired
//! (docs/decisions/0031-disks.md).
//!
//! That only steers placement, the planner and leaders. No replica counts for less because of it.

mod refusal;
pub(crate) mod wire;

use ballast_block::limits::POOL_REPLICAS_MAX;
use ballast_block::{DiskClass, NodeShard, PoolId};

pub use self::refusal::DiskRefusal;
use crate::error::Refusal;
use crate::records::{Pool, PoolState};
use crate::state::{ClusterState, Outcome};

/// A pool's disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Disk {
    /// Its kind, if its node can tell.
    pub class: Option<DiskClass>,
    /// What its node has found.
    pub condition: Condition,
    /// An administrator wants the pool emptied.
    pub is_retired: bool,
    /// The most replicas that its pool holds, if its node has reported a lower limit than usual.
    pub replica_limit: Option<u32>,
}

impl Disk {
    /// The most replicas that its pool holds.
    pub fn replicas_max(&self) -> usize {
        self.replica_limit.map_or(POOL_REPLICAS_MAX, |it| it as usize)
    }

    /// Whether the planner moves its replicas away.
    pub fn is_leaving(&self) -> bool {
        self.is_retired || self.condition == Condition::Failing
    }

    /// Whether it is neither slow nor failing.
    pub fn is_sound(&self) -> bool {
        self.condition == Condition::Sound
    }

    /// Whether it is of the class that a volume asks for, if that asks for any.
    pub fn is_of(&self, wanted: Option<DiskClass>) -> bool {
        wanted.is_none() || wanted == self.class
    }
}

/// How well a disk works, short of failing a write; the best first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Condition {
    /// Nothing is known against it.
    #[default]
    Sound,
    /// Its writes take much longer than its partners'.
    Slow,
    /// Its reads have failed in several places. Only an administrator takes that back.
    Failing,
}

/// A change of what is known of a pool's disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskChange {
    /// From its node: its class.
    Class(DiskClass),
    /// From its node: its condition.
    Condition(Condition),
    /// From its node: the most replicas that its pool holds, which depends on the pool's size.
    ReplicasMax(u32),
    /// Has the pool emptied.
    Retire,
    /// Ends that, and forgets the disk's condition.
    Keep,
}

/// Whether a shard's pool is slow or failing, so that others should lead.
pub fn is_troubled(state: &ClusterState, NodeShard { node, shard }: NodeShard) -> bool {
    state.pools_of(node, shard).any(|it| it.state != PoolState::Lost && !it.disk.is_sound())
}

pub(crate) fn apply(
    state: &mut ClusterState,
    pool: PoolId,
    change: DiskChange,
) -> Result<Outcome, Refusal> {
    let Pool { disk, state, .. } =
        state.pools.get_mut(&pool).ok_or(Refusal::UnknownPool { pool })?;
    if *state == PoolState::Lost {
        return Err(Refusal::PoolLost { pool });
    }
    let before = *disk;
    match change {
        DiskChange::Class(class) => disk.class = Some(class),
        DiskChange::Condition(_) if disk.condition == Condition::Failing => {}
        DiskChange::Condition(condition) => disk.condition = condition,
        DiskChange::ReplicasMax(most) => disk.replica_limit = Some(most),
        DiskChange::Retire => disk.is_retired = true,
        DiskChange::Keep => (disk.is_retired, disk.condition) = (false, Condition::Sound),
    }
    Ok(Outcome::done(*disk != before))
}

/// How many more replicas a pool can take.
pub fn replica_room(state: &ClusterState, pool: PoolId) -> usize {
    state.pools[&pool].disk.replicas_max().saturating_sub(state.replica_count_of(pool))
}
