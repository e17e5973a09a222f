//! Admits restores and the updates of standbys against the free space of their pools.
//!
//! A job is admitted with the bytes that it will write, which count as taken from then on. Hosts
//! may fill a pool meanwhile, so each of the job's writes is checked too.

use ballast_block::geometry::BLOCK_SIZE_U64;
use ballast_block::{Feature, Level, NodeId, PoolId};

use crate::error::Error;
use crate::limits::{FILL_POOL_PERCENT_MAX, MOVE_POOL_PERCENT_MAX, REWRITE_POOL_PERCENT_MAX};
use crate::model::{BackupError, ClusterState, Pool, Space, Volume};

impl Space {
    /// The same, if a cluster at that level can store it.
    pub fn at(self, level: Level) -> Self {
        if level.has(Feature::JobSpace) { self } else { Self::default() }
    }

    pub(super) fn level(self) -> Level {
        if self == Self::default() { Feature::Backups } else { Feature::JobSpace }.since()
    }

    /// The use of a pool, in percent, that the job may lead to.
    fn percent(self) -> u64 {
        if self.fills_pools { REWRITE_POOL_PERCENT_MAX } else { FILL_POOL_PERCENT_MAX }
    }

    /// The same for choosing the pools of a new volume, which takes no more than a move may.
    pub(super) fn percent_for_new(self) -> u64 {
        if self.fills_pools { REWRITE_POOL_PERCENT_MAX } else { MOVE_POOL_PERCENT_MAX }
    }

    /// Refuses unless all pools of an existing volume have room for the whole job.
    pub(super) fn admit(
        self,
        state: &ClusterState,
        volume: &Volume,
        absent: &[NodeId],
    ) -> Result<(), Error> {
        let fits = |pool: &Pool| self.bytes == 0 || self.bytes <= room(state, pool, self.percent());
        self.check(state, volume, absent, fits)
    }

    /// Refuses a write of the job if a pool of the volume has reached the limit.
    pub fn check_write(
        self,
        state: &ClusterState,
        volume: &Volume,
        absent: &[NodeId],
    ) -> Result<(), Error> {
        // Below the level, nobody could allow a job to go further.
        let fills_pools = self.fills_pools || !state.level.has(Feature::JobSpace);
        let space = Self { fills_pools, ..self };
        let fits =
            |pool: &Pool| pool.space.used_bytes < pool.space.percent_of_capacity(space.percent());
        space.check(state, volume, absent, fits)
    }

    fn check(
        self,
        state: &ClusterState,
        volume: &Volume,
        absent: &[NodeId],
        fits: impl Fn(&Pool) -> bool,
    ) -> Result<(), Error> {
        let counts = |pool: &&Pool| !pool.is_lost() && !absent.contains(&pool.node);
        let full = state.pools_under(&volume.part).filter(counts).find(|pool| !fits(pool));
        full.map_or(Ok(()), |&Pool { id: pool, node, .. }| {
            let (volume, percent) = (volume.name.clone(), self.percent());
            Err(BackupError::NoRoomToFill { volume, pool, node, percent }.into())
        })
    }
}

/// The bytes that a pool can take up to that use, beyond the replicas that are moving there and the
/// jobs that are filling volumes there. What those have copied so far may count twice.
pub(crate) fn room(state: &ClusterState, pool: &Pool, percent: u64) -> u64 {
    let changes = state.volumes().filter_map(|volume| volume.part.change());
    let moving =
        changes.filter(|change| change.add.iter().any(|id| state.replicas[id].pool == pool.id));
    let coming = moving.map(|change| change.bytes).chain(unwritten(state, pool.id));
    let taken = coming.fold(pool.space.used_bytes, u64::saturating_add);
    pool.space.percent_of_capacity(percent).saturating_sub(taken)
}

/// The bytes that each open job has yet to write to the pool. A job in trouble holds no room, which
/// repairs and the jobs of other repositories may need meanwhile.
fn unwritten(state: &ClusterState, pool: PoolId) -> impl Iterator<Item = u64> {
    state.backups.open().filter(|job| job.trouble().is_empty()).filter_map(move |job| {
        let bytes = job.space()?.bytes;
        let mut pools = state.pools_under(&state.volume(job.volume?)?.part);
        let copied = job.progress.copied.saturating_mul(BLOCK_SIZE_U64);
        pools.any(|own| own.id == pool).then_some(bytes.saturating_sub(copied))
    })
}
