//! The series that no volume of this cluster adds to any more: the volume is gone, or has begun a
//! new series. Their backups may be the only copy, so they are checked until the last is deleted.
//! The record also lasts until all that can be freed in the series is free.

use std::collections::BTreeSet;

use ballast_block::{Feature, VolumeId};

use super::jobs::Finish;
use crate::error::Error;
use crate::model::{ClusterState, Found, Id, Job, Orphan, Series, Volume, shortened};

/// Keeps a record of those of a volume's own series that it `leaves`.
pub(crate) fn keep(state: &mut ClusterState, id: VolumeId, leaves: impl Fn(&Series) -> bool) {
    if !state.level.has(Feature::OrphanSeries) {
        return;
    }
    let volume = &state.volumes[&id];
    for series in volume.own_series().filter(|series| leaves(series)) {
        let Series { repository, id, found, visited_ms, .. } = series.clone();
        let series = Series { repository, id, found, visited_ms, ..Series::default() };
        let orphan = Orphan { volume: volume.id, name: volume.name.clone(), series };
        state.backups.orphans.insert(orphan.key(), orphan);
    }
}

/// Keeps a record of an unknown series in which a job has left space to be freed later.
pub(super) fn keep_until_freed(state: &mut ClusterState, job: &Job, finish: &Finish) {
    let frees_after_ms = finish.found.as_ref().and_then(|found| found.frees_after_ms);
    if frees_after_ms.is_none() || known(state, &job.repository).contains(&job.series) {
        return;
    }
    let series = Series {
        repository: job.repository.clone(),
        id: job.series,
        found: Found { frees_after_ms, ..Found::default() },
        visited_ms: finish.end.at_ms.unwrap_or(job.asked_ms),
        ..Series::default()
    };
    let orphan = Orphan { volume: job.volume.unwrap_or_default(), name: job.name.clone(), series };
    state.backups.orphans.insert(orphan.key(), orphan);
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

/// The series that this cluster checks, each with its volume's id and name. One without a backup
/// may have the packs of a job that failed.
pub fn checked(state: &ClusterState) -> impl Iterator<Item = (VolumeId, &str, &Series)> {
    fn of_volume(volume: &Volume) -> impl Iterator<Item = (VolumeId, &str, &Series)> {
        volume.own_series().map(|series| (volume.id, &*volume.name, series))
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
