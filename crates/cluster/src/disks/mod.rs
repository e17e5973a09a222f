//! What the cluster knows of each pool's disk: its class, its condition, and whether it is retired
//! (docs/decisions/0031-disks.md).
//!
//! That only steers placement, the planner and leaders. No replica counts for less because of it.

mod refusal;

use ballast_block::limits::POOL_REPLICAS_MAX;
use ballast_block::{DiskClass, NodeShard, PoolId};

pub use self::refusal::DiskRefusal;
use crate::error::Refusal;
use crate::records::{Pool, PoolState};
use crate::state::{ClusterState, Outcome};
use crate::stored::Stored;

/// A pool's disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Stored)]
pub struct Disk {
    /// Its kind, if its node can tell.
    #[stored(1, enumeration)]
    pub class: Option<DiskClass>,
    /// What its node has found.
    #[stored(2, enumeration)]
    pub condition: Condition,
    /// An administrator wants the pool emptied.
    #[stored(3, bool)]
    pub is_retired: bool,
    /// The most replicas that its pool holds, if its node has reported a lower limit than usual.
    #[stored(4, uint32)]
    pub replica_limit: Option<u32>,
}

impl Disk {
    /// The most replicas that its pool holds.
    pub fn replicas_max(&self) -> usize {
        self.replica_limit.map_or(POOL_REPLICAS_MAX, |limit| limit as usize)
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
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Stored)]
pub enum Condition {
    /// Nothing is known against it.
    #[default]
    #[stored(1)]
    Sound,
    /// Its writes take much longer than its partners'.
    #[stored(2)]
    Slow,
    /// Its reads have failed in several places. Only an administrator takes that back.
    #[stored(3)]
    Failing,
}

/// A change of what is known of a pool's disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Stored)]
pub enum DiskChange {
    /// From its node: its class.
    #[stored(2, enumeration)]
    Class(DiskClass),
    /// From its node: its condition.
    #[stored(3, enumeration)]
    Condition(Condition),
    /// From its node: the most replicas that its pool holds, which depends on the pool's size.
    #[stored(5, uint32)]
    ReplicasMax(u32),
    /// True has the pool emptied. False ends that, and forgets the disk's condition.
    #[stored(4, bool)]
    Retired(bool),
}

/// Whether a shard's pool is slow or failing, so that others should lead.
pub fn is_troubled(state: &ClusterState, NodeShard { node, shard }: NodeShard) -> bool {
    state.pools_of(node, shard).any(|pool| pool.state != PoolState::Lost && !pool.disk.is_sound())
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
        DiskChange::Retired(true) => disk.is_retired = true,
        DiskChange::Retired(false) => (disk.is_retired, disk.condition) = (false, Condition::Sound),
    }
    Ok(Outcome::done(*disk != before))
}

/// How many more replicas a pool can take.
pub fn replica_room(state: &ClusterState, pool: PoolId) -> usize {
    state.pools[&pool].disk.replicas_max().saturating_sub(state.replica_count_of(pool))
}
