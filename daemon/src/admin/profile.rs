//! A volume's attributes, goal, claim and backups, to and from the administration interface's
//! types.

use std::collections::BTreeSet;

use ballast_api::v1 as api;
use ballast_block::attributes::{self, AttributeError, Attributes, Rate};
use ballast_node::cluster::backups::{BackupError, Series};
use ballast_node::cluster::volumes::{Claim, Goal, Modification, Profile};
use ballast_node::cluster::{ClusterState, Volume};
use tonic::Status;

pub fn invalid(error: AttributeError) -> Status {
    Status::invalid_argument(error.to_string())
}

/// The profile that a new volume is to have.
pub fn asked(request: &api::CreateVolumeRequest) -> Result<Profile, Status> {
    let attributes =
        Attributes::from(&attributes::parse_all(&request.attributes).map_err(invalid)?);
    let claim = request.claim.clone().map(|claim| {
        let api::Claim { namespace, name, storage_class, access_modes, block, fs_type, .. } = claim;
        let mount_options = claim.mount_options;
        Claim { namespace, name, storage_class, access_modes, block, fs_type, mount_options }
    });
    Ok(Profile {
        attributes,
        claim: claim.map(Box::new),
        schedules: request.schedules.iter().cloned().collect(),
    })
}

pub fn modification(request: &api::ModifyVolumeRequest) -> Result<Modification, AttributeError> {
    Ok(Modification {
        attributes: attributes::parse_all(&request.attributes)?,
        replicas: request.replicas,
        disks: request.disks.as_deref().map(attributes::parse_disks).transpose()?,
    })
}

/// The fields of a volume that are about these things.
pub fn shown(volume: &Volume) -> api::Volume {
    let limit = |Rate { per_second, is_raised }| api::Limit { per_second, raised: is_raised };
    let claim = volume.profile.claim.as_deref().cloned().map(|claim| {
        let Claim { namespace, name, storage_class, access_modes, block, fs_type, .. } = claim;
        let mount_options = claim.mount_options;
        api::Claim { namespace, name, storage_class, access_modes, block, fs_type, mount_options }
    });
    let Goal { replicas, moves_to_class } = volume.goal;
    api::Volume {
        attributes: attributes::to_text(&volume.profile.attributes.changes()),
        iops_limit: volume.limits().and_then(|limits| limits.iops).map(limit),
        throughput_limit: volume.limits().and_then(|limits| limits.throughput).map(limit),
        goal: volume.has_goal().then_some(api::VolumeGoal { replicas, moves_to_class }),
        claim,
        in_trash: volume.trashed.is_some(),
        ..Default::default()
    }
}

/// What the cluster knows of a volume's backups; `None` if that is nothing.
pub fn backups(state: &ClusterState, volume: &Volume) -> Option<api::VolumeBackups> {
    let for_all = state
        .backups()
        .schedules()
        .values()
        .filter(|schedule| schedule.is_for_all)
        .map(|schedule| &schedule.name);
    let schedules = BTreeSet::from_iter(volume.profile.schedules.iter().chain(for_all));
    let series = |series: &Series| api::BackupSeries {
        repository: series.repository.clone(),
        id: series.id.uuid().to_string(),
        good_ms: series.found.good_ms,
        damaged: series.found.damaged,
        problem: series.problem.clone(),
        test: series.test.clone().map(|test| api::RestoreTest {
            at_ms: test.at_ms,
            seconds: test.seconds,
            problem: test.problem,
        }),
    };
    let backups = api::VolumeBackups {
        series: volume.series().iter().map(series).collect(),
        schedules: schedules.into_iter().cloned().collect(),
        restored_from: volume
            .backups
            .as_ref()
            .map_or_default(|backups| backups.restored_from.clone()),
        restored_number: volume.backups.as_ref().map_or(0, |backups| backups.restored_number),
        restoring_job: volume.backups.as_ref().and_then(|backups| backups.restoring),
        standby: standby(volume),
    };
    (backups != Default::default() || !state.backups().repositories().is_empty()).then_some(backups)
}

fn standby(volume: &Volume) -> Option<api::Standby> {
    let (standby, series) = volume.standby().zip(volume.standby_series())?;
    let whole = standby.whole.filter(|_| volume.whole_snapshot().is_some());
    Some(api::Standby {
        repository: standby.repository.clone(),
        series: series.id.uuid().to_string(),
        demoted: standby.is_demoted,
        backup: whole
            .filter(|whole| !whole.is_kept)
            .and(series.last)
            .map(|last| last.backup.number),
        time_ms: whole.map(|whole| whole.time_ms),
        snapshot: volume.whole_snapshot().map_or_default(|snapshot| snapshot.name.clone()),
        max_age_seconds: standby.max_age_seconds,
        problem: match standby.is_in_doubt {
            true => BackupError::StandbyInDoubt(volume.name.clone()).to_string(),
            false => standby.problem.clone(),
        },
    })
}
