//! Sets, deletes and runs schedules.

use std::time::Duration;

use ballast_block::VolumeId;
use ballast_cluster::ClusterState;
use ballast_cluster::backups::calendar::Calendar;
use ballast_cluster::backups::schedules::{check_name, find};
use ballast_cluster::backups::{BackupCommand, Id, Run, Schedule, Seen, SetSchedule};

use super::{absent, repository};
use crate::admin::{Admin, AdminError};

/// Longest wait for the group of a run. It stays owed after that.
const GROUP_MAX: Duration = Duration::from_secs(5);

/// Adds a schedule, or replaces all settings of the one with that name. Volumes join and leave by
/// name or id; the others stay. An empty repository means the only one.
pub async fn set(
    admin: &Admin,
    mut schedule: Schedule,
    joining: &[String],
    leaving: &[String],
) -> Result<Schedule, AdminError> {
    check_name(&schedule.name)?;
    Calendar::new(&schedule.cron, &schedule.zone)?;
    admin.hear_all().await?;
    if let Some(name) = &mut schedule.repository {
        *name = repository(admin, name).await?.name;
    }
    let ids = |names: &[String]| -> Result<Vec<Id>, AdminError> {
        names.iter().map(|name| Ok(admin.find_volume(name)?.id.0.into())).collect()
    };
    let (joining, leaving, name) = (ids(joining)?, ids(leaving)?, schedule.name.clone());
    let now_ms = admin.env.wall_ms();
    (schedule.created_ms, schedule.done_ms) = (now_ms, now_ms);
    if let Ok(before) = find(&admin.cluster_state(), &name) {
        schedule.revision = before.revision;
        // With the same times, one that is missed stays due, and a backup overdue.
        if (&before.cron, &before.zone, &before.repository)
            == (&schedule.cron, &schedule.zone, &schedule.repository)
        {
            (schedule.created_ms, schedule.done_ms) = (before.created_ms, before.done_ms);
        }
    }
    admin
        .decide(BackupCommand::SetSchedule(SetSchedule { schedule, joining, leaving }).into())
        .await?;
    Ok(find(&admin.cluster_state(), &name)?.clone())
}

/// Deletes a schedule, and takes its name off the volumes. Returns whether there was either. What
/// it has made stays.
pub async fn delete(admin: &Admin, name: &str) -> Result<bool, AdminError> {
    admin.hear_all().await?;
    let is_named =
        admin.cluster_state().volumes().any(|volume| volume.profile.schedules.contains(name));
    let revision = find(&admin.cluster_state(), name).map_or(0, |schedule| schedule.revision);
    if revision == 0 && !is_named {
        return Ok(false);
    }
    admin
        .decide(BackupCommand::DeleteSchedule(Seen { name: name.to_owned(), revision }).into())
        .await?;
    Ok(true)
}

/// Runs a schedule now, beside its times, unless it has run or changed since `revision`.
pub async fn run_now(admin: &Admin, name: &str, revision: u64) -> Result<Schedule, AdminError> {
    admin.hear_all().await?;
    let schedule = find(&admin.cluster_state(), name)?.clone();
    if schedule.revision == revision {
        run(admin, &schedule, schedule.done_ms, Some(admin.env.wall_ms())).await?;
    }
    let is_over = |state: &ClusterState| {
        !find(state, name)
            .is_ok_and(|schedule| schedule.owes_group() && schedule.problem.is_empty())
    };
    admin.cluster.until(&admin.env, GROUP_MAX, is_over).await;
    Ok(find(&admin.cluster_state(), name)?.clone())
}

/// Notes that its times up to `done_ms` are done, with a run at `at_ms` if there is one.
pub(crate) async fn run(
    admin: &Admin,
    schedule: &Schedule,
    done_ms: u64,
    at_ms: Option<u64>,
) -> Result<(), AdminError> {
    let no_room = admin.state_room.check(&admin.cluster_state()).err();
    let run = Run {
        schedule: schedule.seen(),
        done_ms,
        at_ms,
        random: VolumeId::from_random(admin.env.random_16()).0.into(),
        absent: absent(admin),
        no_room: no_room.map_or_default(|error| error.to_string()),
    };
    admin.decide(BackupCommand::Run(run).into()).await
}
