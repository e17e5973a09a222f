//! Whether a volume may have a new snapshot, and the record that asks its group for one. Users,
//! clones, rollbacks, backups and groups of snapshots all take snapshots this way.

use ballast_block::limits::BASES_MAX;
use ballast_block::{Feature, NodeId, SnapshotId, VolumeId};

use crate::error::Error;
use crate::limits::{SNAPSHOT_POOL_PERCENT_MAX, VOLUME_SNAPSHOTS_MAX};
use crate::model::{ClusterState, Pool, Snapshot, SnapshotError, Volume, VolumeError, numbered};

impl ClusterState {
    /// Refuses if a pool of the volume is too full for a snapshot, unless its node is `absent`.
    pub fn check_fills(&self, id: VolumeId, absent: &[NodeId]) -> Result<(), Error> {
        let volume = self.usable(id)?;
        let is_excused = |node| self.level.has(Feature::OwnWrites) && absent.contains(&node);
        let mut pools = self.pools_under(&volume.part).filter(|pool| !is_excused(pool.node));
        pools.try_for_each(|pool| check_fill(volume, pool))
    }

    /// The record of a new hidden snapshot, if the volume may have one. Changes nothing.
    pub(crate) fn draft_snapshot(
        &self,
        id: VolumeId,
        random: SnapshotId,
        created_at_ms: u64,
    ) -> Result<Snapshot, Error> {
        let volume = self.usable(id)?;
        if volume.following().is_some() {
            volume.check_no_standby()?;
        }
        self.draft_snapshot_of_any(id, random, created_at_ms)
    }

    /// The same, also of a standby.
    pub(crate) fn draft_snapshot_of_any(
        &self,
        id: VolumeId,
        random: SnapshotId,
        created_at_ms: u64,
    ) -> Result<Snapshot, Error> {
        let volume = self.usable(id)?;
        let name = || volume.name.clone();
        volume.check_not_rolling_back()?;
        if volume.part.changes.widening {
            // One from before the end of its flatten would tie it to its source's pools.
            return Err(VolumeError::VolumeNotReady { name: name() }.into());
        }
        if volume.snapshots.len() >= VOLUME_SNAPSHOTS_MAX {
            return Err(SnapshotError::TooManySnapshots { volume: name() }.into());
        }
        if volume.depth() >= BASES_MAX {
            return Err(SnapshotError::VolumeTooDeep { volume: name() }.into());
        }
        let snapshot = derive_id(random, self.revision);
        if self.snapshot(snapshot).is_some() {
            return Err(SnapshotError::SnapshotIdTaken { snapshot }.into());
        }
        Ok(Snapshot::cutting(snapshot, volume, created_at_ms))
    }

    /// Stores a record that the volume's group must act on, under the next snapshot revision.
    pub(crate) fn ask_group(&mut self, snapshot: Snapshot) {
        let volume = &mut self.volumes[&snapshot.volume];
        volume.snapshot_revision += 1;
        let revision = volume.snapshot_revision;
        self.put_snapshot(Snapshot { revision, ..snapshot });
    }

    pub(crate) fn name_for_adopted(&self, id: SnapshotId) -> String {
        self.free_snapshot_name(numbered(&format!("recovered-{id}")))
    }
}

/// Mixes `revision` into the last six bytes, which carry neither the UUID's version nor variant.
fn derive_id(random: SnapshotId, revision: u64) -> SnapshotId {
    let mixed = u128::from_be_bytes(*random.as_bytes()) ^ u128::from(revision % (1 << 48));
    SnapshotId::from_bytes(mixed.to_be_bytes())
}

/// Refuses if a pool of `volume` is too full for a snapshot. A lost pool takes no writes.
pub(super) fn check_fill(volume: &Volume, pool: &Pool) -> Result<(), Error> {
    let used = u128::from(pool.space.used_bytes) * 100;
    let percent = used.checked_div(pool.space.capacity_bytes.into()).unwrap_or(100).min(100) as u64;
    if percent < SNAPSHOT_POOL_PERCENT_MAX || pool.is_lost() {
        return Ok(());
    }
    let (volume, node) = (volume.name.clone(), pool.node);
    Err(SnapshotError::PoolTooFullForSnapshot { volume, pool: pool.id, node, percent }.into())
}
