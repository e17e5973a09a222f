//! Demotes and promotes volumes, and has standbys take the newest backup of their series.
//!
//! `crates/cluster/src/commands/backups/standby/mod.rs` decides. Here is what needs a worker's or a volume
//! leader's word first.

use ballast_block::Epoch;
use ballast_cluster::backups::protocol::{ListedBackup, ListedSeries, Purpose};
use ballast_cluster::backups::standby::{self, Followed, Forced, StandbyCommand, Step};
use ballast_cluster::backups::{BackupCommand, FollowWork, Id, Job, PromoteWork, Series};
use ballast_cluster::{ClusterState, SnapshotPhase, Volume};
use ballast_env::planted::PlantedBug;

use super::{BackupError, CUT_MAX, job_of_request, new_id, one_series, repository};
use crate::admin::{Admin, AdminError};

/// Proposes a step for the volume as it was seen.
async fn take(admin: &Admin, volume: &Volume, random: Id, step: Step) -> Result<(), AdminError> {
    let command = StandbyCommand {
        volume: volume.id.0.into(),
        lease_revision: volume.lease_revision,
        random,
        at_ms: admin.env.wall_ms(),
        absent: super::absent(admin),
        step: Some(step),
    };
    admin.decide(BackupCommand::Standby(command).into()).await
}

async fn as_it_is_now(admin: &Admin, volume: &str) -> Result<Volume, AdminError> {
    admin.hear_all().await?;
    admin.find_volume(volume)
}

/// Fails if a host writes to it without a lease. The cluster group refuses those with one.
async fn check_unused(admin: &Admin, volume: &Volume) -> Result<(), AdminError> {
    admin.state_room.check(&admin.cluster_state())?;
    if !volume.leases.is_empty() {
        return Ok(());
    }
    admin.check_unused(volume, false).await.map_err(|error| match error {
        AdminError::InUse { volume, connection } => BackupError::InUse(volume, connection).into(),
        error => error,
    })
}

/// Ends a volume's writes, and asks for its final backup. The same `id` gives the same job.
pub async fn demote(admin: &Admin, id: Id, volume: &str, to: &str) -> Result<Job, AdminError> {
    if let Some(job) = job_of_request(admin, id).await? {
        return Ok(job);
    }
    let volume = as_it_is_now(admin, volume).await?;
    let to = match (volume.standby(), volume.series()) {
        _ if !to.is_empty() => to,
        (Some(standby), _) => &standby.repository,
        (None, [only]) => &only.repository,
        (None, _) => to,
    };
    let repository = repository(admin, to).await?.name;
    check_unused(admin, &volume).await?;
    take(admin, &volume, id, Step::Demote(repository)).await?;
    let job = admin.cluster_state().backups().job_of_request(id).cloned();
    job.ok_or(BackupError::NotHeard.into())
}

/// A request for a volume to follow a series.
#[derive(Clone, Debug)]
pub struct FollowAsk {
    /// By name or id.
    pub volume: String,
    /// `REPOSITORY/NAME`.
    pub backups: String,
    /// Also if the volume is plain, and the backups are of an encrypted one.
    pub is_plain: bool,
    /// Also if the series was never the volume's.
    pub replaces: bool,
    /// With older data it is behind.
    pub max_age_seconds: u64,
}

/// Makes a volume a standby, and returns it once what it held is cut.
pub async fn follow(admin: &Admin, ask: FollowAsk) -> Result<Volume, AdminError> {
    let volume = as_it_is_now(admin, &ask.volume).await?;
    let (repository, series) = one_series(admin, &ask.backups, Purpose::Follow).await?;
    let newest = series.backups.last().ok_or(BackupError::NoneStored(series.name.clone()))?;
    if newest.cut.is_encrypted && volume.encryption.is_none() && !ask.is_plain {
        return Err(BackupError::WouldBePlain(volume.name).into());
    }
    let is_known = volume
        .series()
        .iter()
        .any(|known| (&known.repository, known.id) == (&repository, series.id));
    if !is_known && !ask.replaces {
        return Err(BackupError::Unrelated { volume: volume.name, series: series.name }.into());
    }
    check_unused(admin, &volume).await?;
    let is_half_written = volume.standby().is_some_and(|standby| standby.is_in_doubt)
        && admin.groups.restore_state(&volume).await?.is_half_written;
    let (series, max_age_seconds) = (series.id, ask.max_age_seconds);
    let followed = Followed { repository, series, max_age_seconds, is_half_written };
    take(admin, &volume, new_id(admin), Step::Follow(followed)).await?;
    let is_cut = |state: &ClusterState| {
        let whole = state.volume(volume.id).and_then(|volume| volume.standby()?.whole);
        let snapshot = whole.and_then(|whole| state.snapshot(whole.snapshot.snapshot()));
        snapshot.is_none_or(|(_, snapshot)| snapshot.phase != SnapshotPhase::Cutting)
    };
    admin.until_snapshots(volume.id, CUT_MAX, is_cut).await;
    admin.find_volume(&volume.id.to_string())
}

/// Where a promotion stands.
#[derive(Clone, Debug)]
pub enum Promotion {
    /// Ask again when this job has ended.
    Waits(Box<Job>),
    /// The volume is no standby now. If this call has made it so, the time of its data.
    Done(Option<u64>),
}

/// How a volume is promoted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum How {
    /// With the final backup of a demoted volume.
    Planned,
    /// With what it has. Its next backup takes the series over.
    Forced,
    /// The same, but the series stays its owner's.
    Apart,
}

/// Takes the next step of a promotion.
pub async fn promote(admin: &Admin, volume: &str, how: How) -> Result<Promotion, AdminError> {
    let volume = as_it_is_now(admin, volume).await?;
    let Some(standby) = volume.standby() else { return Ok(Promotion::Done(None)) };
    if how != How::Planned {
        // Hosts may have written since a promotion that the recovery has lost.
        let keeps_head = standby.is_in_doubt
            && !admin.groups.restore_state(&volume).await?.is_half_written
            || admin.env.is_planted(PlantedBug::PromotedHalfWay);
        let forced = Forced { keeps_head, leaves_series: how == How::Apart };
        take(admin, &volume, new_id(admin), Step::Force(forced)).await?;
        return Ok(Promotion::Done(
            standby.whole.filter(|_| !keeps_head).map(|whole| whole.time_ms),
        ));
    }
    if standby.is_in_doubt {
        return Err(
            ballast_cluster::backups::BackupError::StandbyInDoubt(volume.name.clone()).into()
        );
    }
    let open_job = || standby::job_of(&admin.cluster_state(), volume.id).cloned().map(Box::new);
    if open_job().is_none() {
        let series = look_up(admin, &volume).await?;
        let (newest, state) = (series.backups.last(), admin.cluster_state().cluster());
        let is_own =
            (series.cluster, series.volume) == (Some(state.0.into()), Some(volume.id.0.into()));
        if !is_own && !newest.is_some_and(|backup| backup.is_final) {
            let (volume, is_demoted) = (volume.name.clone(), standby.is_demoted);
            return Err(BackupError::NotFinal { volume, is_demoted }.into());
        }
        match newest.filter(|backup| !(has(&volume, backup) || is_own && standby.is_demoted)) {
            Some(_) if standby.is_demoted => {
                return Err(BackupError::MovedOn(volume.name.clone()).into());
            }
            Some(newest) => update(admin, &volume, newest).await?,
            None => take(admin, &volume, new_id(admin), Step::Promote(PromoteWork {})).await?,
        }
    }
    open_job().map(Promotion::Waits).ok_or(BackupError::NotHeard.into())
}

async fn look_up(admin: &Admin, volume: &Volume) -> Result<ListedSeries, AdminError> {
    let Series { repository, id, .. } = volume.standby_series().expect("a standby has one");
    Ok(one_series(admin, &format!("{repository}/{}", id.uuid()), Purpose::Follow).await?.1)
}

/// Whether that backup is all that the volume would be promoted with.
fn has(volume: &Volume, backup: &ListedBackup) -> bool {
    let is_whole = volume.following().is_none_or(|standby| {
        standby.whole.is_some_and(|whole| !whole.is_kept) && volume.whole_snapshot().is_some()
    });
    is_whole
        && volume
            .standby_series()
            .and_then(|series| series.last)
            .is_some_and(|last| last.backup == backup.id)
}

/// Asks for the job that takes that backup. A standby goes back in time only if it is told to.
async fn update(admin: &Admin, volume: &Volume, newest: &ListedBackup) -> Result<(), AdminError> {
    let is_taken =
        volume.standby().and_then(|standby| standby.whole).is_some_and(|whole| !whole.is_kept);
    let Series { repository, id, last, .. } = volume.standby_series().expect("a standby has one");
    let last = last.filter(|_| is_taken);
    let order = |id: ballast_cluster::backups::BackupId| (id.generation, id.number);
    if let Some(last) = last.filter(|last| order(last.backup) > order(newest.id)) {
        let (has, newest) = (last.backup.number, newest.id.number);
        return Err(BackupError::Older {
            volume: volume.name.clone(),
            series: format!("{repository}/{}", id.uuid()),
            has,
            newest,
        }
        .into());
    }
    let recoveries = admin.groups.restore_state(volume).await?.recoveries;
    take(admin, volume, new_id(admin), Step::Update(FollowWork { recoveries, ..work(newest) }))
        .await
}

pub(super) fn work(backup: &ListedBackup) -> FollowWork {
    FollowWork {
        backup: backup.id,
        time_ms: backup.cut.time_ms,
        size_bytes: backup.cut.size_bytes,
        content: backup.cut.content.clone(),
        ..FollowWork::default()
    }
}

/// Has a standby take the newest backup, or notes why it can't. Returns whether all is well.
pub(crate) async fn keep_up(admin: &Admin, volume: &Volume) -> bool {
    let looked = async {
        let series = look_up(admin, volume).await?;
        match series.backups.last() {
            None => Err(BackupError::NoneStored(series.name).into()),
            Some(newest) if has(volume, newest) => Ok(true),
            Some(newest) => update(admin, volume, newest).await.map(|()| false),
        }
    };
    let problem = match looked.await {
        Ok(true) => String::new(),
        // What has failed before is over only when the job is done.
        Ok(false) => return true,
        Err::<_, AdminError>(error) => error.to_string(),
    };
    let is_well = problem.is_empty();
    if volume.standby().is_some_and(|standby| standby.problem != problem) {
        // The next look says it again.
        let _unheard = take(admin, volume, new_id(admin), Step::Note(problem)).await;
    }
    is_well
}

/// Cuts what a job has written, once the volume's log has the content record. Returns false if the
/// volume was recovered since the job began: the snapshot may then lack any of its writes.
pub(super) async fn cut_result(
    admin: &Admin,
    volume: &Volume,
    (job, epoch): (u64, Epoch),
    work: &FollowWork,
) -> Result<bool, AdminError> {
    take(admin, volume, new_id(admin), Step::Cut(epoch.get())).await?;
    let is_cut = |state: &ClusterState| {
        let result = state.backups().job(job).and_then(|job| job.follow()?.result);
        let snapshot = result.and_then(|id| state.snapshot(id.snapshot()));
        snapshot.is_none_or(|(_, snapshot)| snapshot.phase != SnapshotPhase::Cutting)
    };
    if !admin.until_snapshots(volume.id, CUT_MAX, is_cut).await {
        return Err(BackupError::NotCut { job }.into());
    }
    let recoveries = admin.groups.restore_state(volume).await?.recoveries;
    Ok(recoveries == work.recoveries || admin.env.is_planted(PlantedBug::RecoveredRestoreEnds))
}
