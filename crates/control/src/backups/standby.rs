//! Demotes and promotes volumes, and has standbys take the newest backup of their series.
//!
//! `crates/cluster/src/commands/backups/standby.rs` decides. Here is what needs a worker's or a
//! volume leader's word first.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use ballast_api::{rpc, v1 as api};
use ballast_block::{Epoch, VolumeId};
use ballast_cluster::backups::protocol::{ListedBackup, ListedSeries, Purpose, Question};
use ballast_cluster::backups::standby::{Followed, Forced, StandbyCommand, Step};
use ballast_cluster::backups::{BackupCommand, BackupError, FollowWork, Id, Job, Series, Space};
use ballast_cluster::limits::STANDBY_AGE_SECONDS_DEFAULT;
use ballast_cluster::{ClusterState, Error, Volume};
use ballast_env::planted::PlantedBug;
use ballast_node::controller::{Controller, Requeue, Schedule};
use ballast_secure::Role;
use tokio::sync::Semaphore;

use super::jobs::{job_response, show_jobs};
use super::schedules::PERIOD_SECONDS;
use super::{
    BackupCallError, ask_worker, job_just_made, job_of_request, one_series, repository, until_taken,
};
use crate::control::{Control, parse_id};
use crate::error::{Result, invalid};
use crate::server::{ADMINS, Audit, Context, Handler, Needs};

const ROUND: Duration = Duration::from_secs(1);

/// Time between two looks of a standby. Each reads one catalog.
const LOOK_EVERY: Duration = Duration::from_secs(30);

/// The same after one that has failed, so that a worker's restart is soon forgotten.
const RETRY_AFTER: Duration = Duration::from_secs(10);

/// Standbys that look for a newer backup in one repository at once. Each is a catalog in a worker's
/// memory, and the rest of `QUESTIONS_MAX` stays for users.
const STANDBY_LOOKS_MAX: usize = 4;

impl Handler for rpc::DemoteVolume {
    const ROLES: &[Role] = ADMINS;
    const NEEDS: Needs = Needs::Joined;

    fn audit(request: &Self::Request) -> Option<Audit> {
        Audit::event("demote volume", &request.volume)
    }

    async fn run(cx: &Context, request: Self::Request) -> Result<Self::Response> {
        let id = parse_id("request_id", &request.request_id)?;
        Ok(job_response(cx, demote(cx, id, &request.volume, &request.repository).await?))
    }
}

impl Handler for rpc::PromoteVolume {
    const ROLES: &[Role] = ADMINS;
    const NEEDS: Needs = Needs::Joined;

    fn audit(request: &Self::Request) -> Option<Audit> {
        let is_forced = request.force || request.new_series;
        Audit::event(
            if is_forced { "promote volume by force" } else { "promote volume" },
            &request.volume,
        )
    }

    async fn run(cx: &Context, request: Self::Request) -> Result<Self::Response> {
        let how = match request {
            api::PromoteVolumeRequest { new_series: true, .. } => How::Apart,
            api::PromoteVolumeRequest { force: true, .. } => How::Forced,
            _ => How::Planned,
        };
        let (job, time_ms) = match promote(cx, &request.volume, how).await? {
            Promotion::Waits(job) => (show_jobs(cx, [*job]).pop(), None),
            Promotion::Done(time_ms) => (None, time_ms),
        };
        let volume = cx.find_volume(&request.volume)?;
        cx.audit.set_changed(
            how != How::Planned || job.as_ref().is_some_and(|job| job.kind == "promote"),
        );
        Ok(api::PromoteVolumeResponse { volume: cx.show_volume(&volume).await, job, time_ms })
    }
}

impl Handler for rpc::FollowBackups {
    const ROLES: &[Role] = ADMINS;
    const NEEDS: Needs = Needs::Joined;

    fn audit(request: &Self::Request) -> Option<Audit> {
        Audit::event("follow backups", format!("{} with {}", request.backups, request.volume))
    }

    async fn run(cx: &Context, request: Self::Request) -> Result<Self::Response> {
        let volume = follow(cx, request).await?;
        let is_kept =
            volume.standby().and_then(|standby| standby.whole).is_some_and(|whole| whole.is_kept);
        let kept_as = volume
            .whole_snapshot()
            .filter(|_| is_kept)
            .map_or_default(|snapshot| snapshot.name.clone());
        Ok(api::FollowBackupsResponse { volume: cx.show_volume(&volume).await, kept_as })
    }
}

/// The age of a standby's data from which it is behind.
pub(super) fn max_age(seconds: Option<u64>) -> Result<u64> {
    let seconds = Some(seconds.unwrap_or(STANDBY_AGE_SECONDS_DEFAULT));
    let seconds = seconds.filter(|seconds| PERIOD_SECONDS.contains(seconds));
    seconds.ok_or_else(|| invalid("the maximum age of a standby must be from 1s to 3660d"))
}

/// Proposes a step for the volume as it was seen.
async fn take(control: &Control, volume: &Volume, random: Id, step: Step) -> Result<()> {
    let command = StandbyCommand {
        volume: volume.id,
        lease_revision: volume.lease_revision,
        random,
        at_ms: control.env.wall_ms(),
        absent: control.absent(),
        step,
    };
    control.decide(BackupCommand::Standby(command)).await
}

async fn as_it_is_now(control: &Control, volume: &str) -> Result<Volume> {
    control.read_barrier().await?;
    control.find_volume(volume)
}

/// Fails if a host writes to it without a lease. The cluster group refuses those with one.
async fn check_unused(control: &Control, volume: &Volume) -> Result<()> {
    control.check_state_room()?;
    if !volume.leases.is_empty() {
        return Ok(());
    }
    control.check_no_writer(volume, "").await
}

/// Ends a volume's writes, and asks for its final backup. The same `id` gives the same job.
pub async fn demote(control: &Control, id: Id, volume: &str, to: &str) -> Result<Job> {
    if let Some(job) = job_of_request(control, id).await? {
        return Ok(job);
    }
    let volume = as_it_is_now(control, volume).await?;
    let to = match (volume.standby(), volume.series()) {
        _ if !to.is_empty() => to,
        (Some(standby), _) => &standby.repository,
        (None, [only]) => &only.repository,
        (None, _) => to,
    };
    let repository = repository(control, to).await?.name;
    check_unused(control, &volume).await?;
    take(control, &volume, id, Step::Demote(repository)).await?;
    job_just_made(control, id)
}

/// Makes a volume a standby, and returns it once what it held is cut.
pub async fn follow(control: &Control, request: api::FollowBackupsRequest) -> Result<Volume> {
    let max_age_seconds = max_age(request.max_age_seconds)?;
    let volume = as_it_is_now(control, &request.volume).await?;
    let (repository, series) = one_series(control, &request.backups, Purpose::Follow).await?;
    let newest =
        series.backups.last().ok_or(BackupCallError::NoIntactBackup(series.name.clone()))?;
    if newest.cut.is_encrypted && volume.encryption.is_none() && !request.plain {
        return Err(BackupCallError::StandbyWouldBePlain(volume.name).into());
    }
    let is_known = volume
        .series()
        .iter()
        .any(|known| (&known.repository, known.id) == (&repository, series.id));
    if !is_known && !request.replace {
        return Err(
            BackupCallError::SeriesUnrelated { volume: volume.name, series: series.name }.into()
        );
    }
    check_unused(control, &volume).await?;
    let is_half_written = volume.standby().is_some_and(|standby| standby.is_in_doubt)
        && control.groups.restore_state(&volume).await?.is_half_written;
    let series = series.id;
    let followed = Followed { repository, series, max_age_seconds, is_half_written };
    take(control, &volume, control.new_id(), Step::Follow(followed)).await?;
    let whole = |state: &ClusterState| Some(state.volume(volume.id)?.standby()?.whole?.snapshot);
    until_taken(control, volume.id, whole).await;
    control.find_volume(&volume.id.to_string())
}

#[derive(Clone, Debug)]
pub enum Promotion {
    /// Ask again when this job has ended.
    Waits(Box<Job>),
    /// The volume is no standby now. If this call has made it so, the time of its data.
    Done(Option<u64>),
}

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
pub async fn promote(control: &Control, volume: &str, how: How) -> Result<Promotion> {
    let volume = as_it_is_now(control, volume).await?;
    let Some(standby) = volume.standby() else { return Ok(Promotion::Done(None)) };
    if how != How::Planned {
        // Hosts may have written since a promotion that the recovery has lost.
        let keeps_head = standby.is_in_doubt
            && !control.groups.restore_state(&volume).await?.is_half_written
            || control.env.is_planted(PlantedBug::PromotedHalfWay);
        let forced = Forced { keeps_head, leaves_series: how == How::Apart };
        take(control, &volume, control.new_id(), Step::Force(forced)).await?;
        return Ok(Promotion::Done(
            standby.whole.filter(|_| !keeps_head).map(|whole| whole.time_ms),
        ));
    }
    if standby.is_in_doubt {
        return Err(BackupError::StandbyInDoubt(volume.name.clone()).into());
    }
    let open_job = || control.state().backups().standby_job(volume.id).cloned().map(Box::new);
    if open_job().is_none() {
        let series = look_up(control, &volume).await?;
        let (newest, cluster) = (series.backups.last(), control.state().cluster());
        let is_own = (series.cluster, series.volume) == (Some(cluster), Some(volume.id));
        if !is_own && !newest.is_some_and(|backup| backup.is_final) {
            let (volume, is_demoted) = (volume.name.clone(), standby.is_demoted);
            return Err(BackupCallError::BackupNotFinal { volume, is_demoted }.into());
        }
        match newest.filter(|backup| !(has(&volume, backup) || is_own && standby.is_demoted)) {
            Some(_) if standby.is_demoted => {
                return Err(BackupCallError::SeriesMovedOn(volume.name.clone()).into());
            }
            Some(newest) => update(control, &volume, newest).await?,
            None => take(control, &volume, control.new_id(), Step::Promote).await?,
        }
    }
    open_job().map(Promotion::Waits).ok_or(BackupCallError::JobNotHeard.into())
}

async fn look_up(control: &Control, volume: &Volume) -> Result<ListedSeries> {
    let Series { repository, id, last, .. } = volume.standby_series().expect("a standby has one");
    let since = last.filter(|_| volume.whole_snapshot().is_some()).map(|last| last.backup);
    let question = Question { purpose: Purpose::Follow, since, ..Question::default() };
    let (_, mut listing) = ask_worker(control, &format!("{repository}/{id}"), question).await?;
    Ok(listing.series.pop().ok_or(BackupCallError::WorkerCallInvalid)?)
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
async fn update(control: &Control, volume: &Volume, newest: &ListedBackup) -> Result<()> {
    let is_taken =
        volume.standby().and_then(|standby| standby.whole).is_some_and(|whole| !whole.is_kept);
    let Series { repository, id, last, .. } = volume.standby_series().expect("a standby has one");
    let last = last.filter(|_| is_taken);
    let order = |id: ballast_cluster::backups::BackupId| (id.generation, id.number);
    if let Some(last) = last.filter(|last| order(last.backup) > order(newest.id)) {
        let (has, newest) = (last.backup.number, newest.id.number);
        return Err(BackupCallError::StandbyIsNewer {
            volume: volume.name.clone(),
            series: format!("{repository}/{id}"),
            has,
            newest,
        }
        .into());
    }
    let recoveries = control.groups.restore_state(volume).await?.recoveries;
    // After a final backup, the application is down until the standby has been promoted.
    let space = Space { bytes: newest.write_bytes, fills_pools: newest.is_final };
    let work = FollowWork { recoveries, ..work(newest, space.at(control.state().level())) };
    take(control, volume, control.new_id(), Step::Update(work)).await
}

pub(crate) fn work(backup: &ListedBackup, space: Space) -> FollowWork {
    FollowWork {
        space,
        backup: backup.id,
        time_ms: backup.cut.time_ms,
        size_bytes: backup.cut.size_bytes,
        content: backup.cut.content.clone(),
        ..FollowWork::default()
    }
}

/// Has a standby take the newest backup, or notes why it can't. Returns whether all is well.
async fn keep_up(control: &Control, volume: &Volume) -> bool {
    let looked = async {
        let series = look_up(control, volume).await?;
        match series.backups.last() {
            None => Err(BackupCallError::NoIntactBackup(series.name).into()),
            Some(newest) if has(volume, newest) => Ok(true),
            Some(newest) => update(control, volume, newest).await.map(|()| false),
        }
    };
    let problem = match looked.await {
        Ok(true) => String::new(),
        // What has failed before is over only when the job is done.
        Ok(false) => return true,
        Err::<_, Error>(error) => error.to_string(),
    };
    let is_well = problem.is_empty();
    if volume.standby().is_some_and(|standby| standby.problem != problem) {
        // The next look says it again.
        let _unheard = take(control, volume, control.new_id(), Step::Note(problem)).await;
    }
    is_well
}

/// Cuts what a job has written, once the volume's log has the content record. Returns false if the
/// volume was recovered since the job began: the snapshot may then lack any of its writes.
pub(crate) async fn cut_result(
    control: &Control,
    volume: &Volume,
    (job, epoch): (u64, Epoch),
    work: &FollowWork,
) -> Result<bool> {
    take(control, volume, control.new_id(), Step::Cut(epoch.get())).await?;
    let result = |state: &ClusterState| state.backups().job(job)?.follow()?.result;
    if !until_taken(control, volume.id, result).await {
        return Err(BackupCallError::BackupSnapshotNotTakenYet { job }.into());
    }
    let recoveries = control.groups.restore_state(volume).await?.recoveries;
    Ok(recoveries == work.recoveries || control.env.is_planted(PlantedBug::RecoveredRestoreEnds))
}

/// Has each standby poll for a newer backup, while this node leads the cluster group.
///
/// A poll is a question to a worker, and no job: most find nothing, and leave nothing in the log.
pub(crate) struct Standbys {
    control: Rc<Control>,
    /// For each repository, so that one which hangs delays no standby of another.
    looks: RefCell<BTreeMap<String, Rc<Semaphore>>>,
}

impl Standbys {
    pub(crate) fn new(control: Rc<Control>) -> Self {
        Self { control, looks: RefCell::default() }
    }

    fn is_due(&self, state: &ClusterState, volume: &Volume) -> bool {
        volume.is_live()
            && volume.following().is_some_and(|standby| !standby.is_in_doubt)
            && state.backups().standby_job(volume.id).is_none()
            && self.control.is_in_charge()
    }

    fn if_due(&self, id: VolumeId) -> Option<Volume> {
        let state = self.control.state();
        state.volume(id).filter(|volume| self.is_due(&state, volume)).cloned()
    }

    fn looks_of(&self, id: VolumeId) -> Option<Rc<Semaphore>> {
        let repository = self.if_due(id)?.standby()?.repository.clone();
        let mut looks = self.looks.borrow_mut();
        looks.retain(|_, in_use| Rc::strong_count(in_use) > 1);
        let new = || Rc::new(Semaphore::new(STANDBY_LOOKS_MAX));
        Some(looks.entry(repository).or_insert_with(new).clone())
    }
}

impl Controller for Standbys {
    type Key = VolumeId;
    type Memory = ();
    const SCHEDULE: Schedule = Schedule::poll(ROUND).backoff(RETRY_AFTER, RETRY_AFTER);

    fn all(&self, state: &ClusterState) -> Vec<VolumeId> {
        if !self.control.is_in_charge() || state.backups().repositories().is_empty() {
            return Vec::new();
        }
        state.volume_ids(|volume| self.is_due(state, volume))
    }

    async fn reconcile(&self, id: VolumeId, (): &mut ()) -> Requeue {
        let Some(looks) = self.looks_of(id) else { return Requeue::Done };
        let _turn = looks.acquire().await;
        match self.if_due(id) {
            None => Requeue::Done,
            Some(volume) if keep_up(&self.control, &volume).await => Requeue::After(LOOK_EVERY),
            Some(_) => Requeue::Retry,
        }
    }
}
