//! The series that no volume of this cluster adds to any more: the volume is gone, or has begun a
//! new series. Their backups may be the only copy, so they are checked until the last is deleted.

use std::collections::BTreeSet;

use ballast_block::{Feature, VolumeId};

use crate::error::Error;
use crate::model::{ClusterState, Id, Orphan, Series, Volume, shortened};

/// Keeps a record of those of a volume's own series that it `leaves`.
pub(crate) fn keep(state: &mut ClusterState, id: VolumeId, leaves: impl Fn(&Series) -> bool) {
    if !state.level.has(Feature::OrphanSeries) {
        return;
    }
    let volume = &state.volumes[&id];
    for series in volume.own_series().filter(|series| series.last.is_some() && leaves(series)) {
        let Series { repository, id, found, visited_ms, .. } = series.clone();
        let series = Series { repository, id, found, visited_ms, ..Series::default() };
        let orphan = Orphan { volume: volume.id, name: volume.name.clone(), series };
        state.backups.orphans.insert(orphan.key(), orphan);
    }
}

/// The series in a repository that the cluster has a record of, its own or not.
pub fn known(state: &ClusterState, repository: &str) -> BTreeSet<Id> {
    let all = state.volumes().flat_map(Volume::series).chain(orphans(state).map(|orphan| orphan.2));
    all.filter(|series| series.repository == repository).map(|series| series.id).collect()
}

pub(super) fn adopt(state: &mut ClusterState, orphan: Orphan) -> Result<bool, Error> {
    let Series { repository, id, .. } = &orphan.series;
    state.backups.repository(repository)?;
    let is_new = !known(state, repository).contains(id);
    if is_new {
        let name = shortened(&orphan.name);
        state.backups.orphans.insert(orphan.key(), Orphan { name, ..orphan });
    }
    Ok(is_new)
}

/// The series with backups that this cluster checks, each with its volume's id and name.
pub fn checked(state: &ClusterState) -> impl Iterator<Item = (VolumeId, &str, &Series)> {
    fn of_volume(volume: &Volume) -> impl Iterator<Item = (VolumeId, &str, &Series)> {
        let made = volume.own_series().filter(|series| series.last.is_some());
        made.map(|series| (volume.id, &*volume.name, series))
    }
    state.volumes().flat_map(of_volume).chain(orphans(state))
}

/// Those of them that no live volume has.
pub fn of_no_live_volume(state: &ClusterState) -> impl Iterator<Item = (VolumeId, &str, &Series)> {
    let deleted = state.volumes().filter(|volume| !volume.is_live());
    let kept = deleted.flat_map(|volume| {
        volume.own_series().map(move |series| (volume.id, &*volume.name, series))
    });
    kept.chain(orphans(state))
}

fn orphans(state: &ClusterState) -> impl Iterator<Item = (VolumeId, &str, &Series)> {
    state.backups.orphans.values().map(|orphan| (orphan.volume, &*orphan.name, &orphan.series))
}
