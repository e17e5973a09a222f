//! Backups: what administrators ask for, and a node's side of its workers
//! (docs/internals/backup-jobs.md).
//!
//! The `cluster` crate decides. What a repository holds, only a worker knows, so the node asks one.
//! Everything here is for shard 0, unless it says otherwise.

mod blocks;
mod desk;
mod error;
pub(super) mod metrics;
pub mod named;
pub(crate) mod orphans;
pub mod schedules;
pub mod standby;
mod workers;

use std::time::Duration;

use ballast_block::VolumeId;
use ballast_block::limits::VOLUME_BYTES_MIN;
use ballast_cluster::backups::protocol::{ListedBackup, ListedSeries, Listing, Purpose, Question};
use ballast_cluster::backups::{
    self, Ask, BackupCommand, BackupWork, CheckWork, Edit, EditWork, End, Finish, Id, Job, Outcome,
    Repository, RestoreVolume, RestoreWork, Work,
};
use ballast_cluster::{ClusterState, Command, CreateVolume, Volume};

pub(super) use self::desk::Desk;
pub use self::error::BackupError;
pub use self::workers::answer;
use super::{Admin, AdminError, CloneSource, Placing, attributes};

/// Longest wait for a new backup's cut.
const CUT_MAX: Duration = Duration::from_secs(10);

impl From<ballast_cluster::backups::BackupError> for AdminError {
    fn from(refusal: ballast_cluster::backups::BackupError) -> Self {
        Self::Refused(refusal.into())
    }
}

pub(crate) fn new_id(admin: &Admin) -> Id {
    VolumeId::from_random(admin.env.random_16()).0.into()
}

/// The repository with that name, or the only one if the name is empty.
async fn repository(admin: &Admin, name: &str) -> Result<Repository, AdminError> {
    let find = |state: &ClusterState| {
        let all = state.backups().repositories();
        let name = match all.keys().next() {
            Some(only) if name.is_empty() && all.len() == 1 => only,
            _ if name.is_empty() => {
                return Err(BackupError::WhichRepository(all.keys().cloned().collect()).into());
            }
            _ => name,
        };
        Ok(Repository { name: name.to_owned(), id: state.backups().repository(name)? })
    };
    admin.surely(find).await
}

/// A request's job, if an earlier attempt has made one.
async fn job_of_request(admin: &Admin, id: Id) -> Result<Option<Job>, AdminError> {
    admin.hear_all().await?;
    Ok(admin.cluster_state().backups().job_of_request(id).cloned())
}

async fn ask(admin: &Admin, job: Job, begins_anew: bool) -> Result<Job, AdminError> {
    let (id, job) = (job.id, Job { asked_ms: admin.env.wall_ms(), ..job });
    admin
        .decide(BackupCommand::Ask(Ask { job, absent: absent(admin), begins_anew }).into())
        .await?;
    let made = admin.cluster_state().backups().job_of_request(id).cloned();
    made.ok_or(BackupError::NotHeard.into())
}

pub(crate) fn absent(admin: &Admin) -> Vec<u32> {
    admin.absent().into_iter().map(|node| node.0).collect()
}

/// Asks for a backup, and waits for its cut: the backup has every write that was acknowledged
/// before this call, and none that begins after it. The same `id` gives the same job.
pub async fn back_up(
    admin: &Admin,
    id: Id,
    source: &CloneSource,
    to: &str,
    begins_anew: bool,
) -> Result<Job, AdminError> {
    let job = match job_of_request(admin, id).await? {
        Some(job) => job,
        None => {
            let repository = repository(admin, to).await?.name;
            let (volume, snapshot) = match source {
                CloneSource::Volume(name) => (admin.find_volume(name)?.id, None),
                CloneSource::Snapshot(name) => admin
                    .find_snapshot(name)
                    .map(|snapshot| (snapshot.volume, Some(snapshot.id.0.into())))?,
            };
            admin.state_room.check(&admin.cluster_state())?;
            if snapshot.is_none() {
                admin.before_snapshot(volume, CUT_MAX).await;
            }
            let work = Some(Work::Backup(BackupWork { snapshot, ..BackupWork::default() }));
            let job = Job { id, repository, volume: Some(volume.0.into()), work, ..Job::default() };
            ask(admin, job, begins_anew).await?
        }
    };
    match until_cut(admin, &job).await {
        true => Ok(job),
        false => Err(BackupError::NotCut { job: job.number }.into()),
    }
}

async fn until_cut(admin: &Admin, job: &Job) -> bool {
    let is_cut = |state: &ClusterState| {
        let snapshot = job.snapshot().and_then(|id| state.snapshot(id));
        snapshot
            .is_none_or(|(_, snapshot)| snapshot.phase != ballast_cluster::SnapshotPhase::Cutting)
    };
    let volume = job.volume.unwrap_or_default().volume();
    let is_cut_already = is_cut(&admin.cluster_state());
    is_cut_already || admin.until_snapshots(volume, CUT_MAX, is_cut).await
}

/// Asks a worker which backups `named` names: `REPOSITORY/NAME@WHICH`, or a start of that. Returns
/// the repository's name, too.
pub async fn look_up(
    admin: &Admin,
    named: &str,
    purpose: Purpose,
    after: Option<Id>,
) -> Result<(String, Listing), AdminError> {
    let of_handle = named::spelled_out(admin, named).await?;
    let named = of_handle.as_deref().unwrap_or(named);
    let (name, text) = named.split_once('/').unwrap_or((named, ""));
    if text.is_empty() && purpose != Purpose::List {
        return Err(BackupError::NameIncomplete.into());
    }
    let Repository { name, id } = repository(admin, name).await?;
    let question = Question {
        id: admin.env.random_u64(),
        repository: name.clone(),
        repository_id: id,
        text: text.to_owned(),
        purpose: purpose.into(),
        after,
    };
    match admin.desk.ask(&admin.env, question).await? {
        Listing { problem, is_unknown: true, .. } => Err(BackupError::Unknown(problem).into()),
        Listing { problem, .. } if !problem.is_empty() => {
            Err(BackupError::Store(name, problem).into())
        }
        listing => Ok((name, listing)),
    }
}

async fn one_series(
    admin: &Admin,
    named: &str,
    purpose: Purpose,
) -> Result<(String, ListedSeries), AdminError> {
    let (repository, mut listing) = look_up(admin, named, purpose, None).await?;
    Ok((repository, listing.series.pop().ok_or(BackupError::Garbled)?))
}

/// A job for a series, which is also its volume's if that is here.
fn job_for(
    admin: &Admin,
    id: Id,
    (repository, series): (String, &ListedSeries),
    work: Work,
) -> Job {
    let state = admin.cluster_state();
    let has_it = |volume: &&Volume| {
        volume.own_series().any(|known| (&known.repository, known.id) == (&repository, series.id))
    };
    let volume = state.volumes().find(has_it).map(|volume| volume.id.0.into());
    Job {
        id,
        repository,
        series: series.id,
        volume,
        name: series.name.clone(),
        work: Some(work),
        ..Job::default()
    }
}

/// Asks for backups to be deleted, or brought back. Those of another cluster need `force`.
pub async fn edit(
    admin: &Admin,
    id: Id,
    named: &str,
    edit: Edit,
    force: bool,
) -> Result<Job, AdminError> {
    if let Some(job) = job_of_request(admin, id).await? {
        return Ok(job);
    }
    let purpose = match edit {
        Edit::Undelete => Purpose::Undelete,
        Edit::Delete => Purpose::Delete,
        Edit::DeleteAtOnce => Purpose::DeleteAtOnce,
    };
    let (repository, series) = one_series(admin, named, purpose).await?;
    let is_own = series.cluster.map(Id::cluster) == Some(admin.cluster_state().cluster());
    if !is_own && !force && edit != Edit::Undelete {
        return Err(BackupError::Foreign(series.name).into());
    }
    let backups = series.backups.iter().map(|backup| backup.id).collect();
    let work = EditWork { backups, edit: edit.into(), snapshots: Vec::new() };
    ask(admin, job_for(admin, id, (repository, &series), Work::Edit(work)), false).await
}

/// Asks for every byte of a series to be read.
pub async fn verify(admin: &Admin, id: Id, named: &str) -> Result<Job, AdminError> {
    if let Some(job) = job_of_request(admin, id).await? {
        return Ok(job);
    }
    let (repository, series) = one_series(admin, named, Purpose::Check).await?;
    let work = Work::Check(CheckWork { is_whole: true, doubts: false });
    ask(admin, job_for(admin, id, (repository, &series), work), false).await
}

/// A backup that a volume can be made from.
#[derive(Clone, Debug)]
pub struct Restorable {
    asked: String,
    repository: String,
    series: Id,
    /// What its catalog says.
    pub backup: ListedBackup,
}

impl Restorable {
    /// The size of the smallest volume that it fits, in bytes.
    pub fn size_bytes(&self) -> u64 {
        self.backup.cut.size_bytes.max(VOLUME_BYTES_MIN)
    }
}

/// Finds the one backup that `named` names.
pub async fn find(admin: &Admin, named: &str) -> Result<Restorable, AdminError> {
    let (repository, mut series) = one_series(admin, named, Purpose::Restore).await?;
    let backup = series.backups.pop().ok_or(BackupError::Garbled)?;
    Ok(Restorable { asked: named.to_owned(), repository, series: series.id, backup })
}

/// Finds the backup with which a standby of that series begins.
pub async fn find_newest(admin: &Admin, named: &str) -> Result<Restorable, AdminError> {
    let (repository, mut series) = one_series(admin, named, Purpose::Follow).await?;
    let backup = series.backups.pop().ok_or(BackupError::NoneStored(series.name))?;
    Ok(Restorable { asked: named.to_owned(), repository, series: series.id, backup })
}

/// The volume `name` if an earlier request has made it from that backup, so that a repetition needs
/// no worker, and `@latest` does not mean a newer one.
///
/// # Errors
/// [`AdminError`], also if the volume is from something else.
pub async fn restored_already(
    admin: &Admin,
    name: &str,
    named: &str,
) -> Result<Option<Volume>, AdminError> {
    admin.hear_all().await?;
    let volume = admin.cluster_state().volume_by_name(name).cloned();
    let checked = volume.iter().try_for_each(|volume| backups::check_same(volume, Some(named)));
    checked?;
    Ok(volume)
}

/// A request for a volume that is filled from a backup.
#[derive(Clone, Debug)]
pub struct RestoreAsk {
    /// Random; the same for a repetition.
    pub id: Id,
    pub name: String,
    pub size_bytes: u64,
    pub replicas: u32,
    pub placing: Placing,
    /// Blocks that the backup has lost become zeroes.
    pub skips_damaged: bool,
    /// It becomes a standby, which is behind with data that is so many seconds old.
    pub standby: Option<u64>,
    /// With it, a volume that another request has restored is refused.
    pub request: Option<Id>,
}

/// Makes the volume and its job. No host can have it before that has ended.
pub async fn restore(
    admin: &Admin,
    from: Restorable,
    ask: RestoreAsk,
) -> Result<Volume, AdminError> {
    let RestoreAsk { id, name, size_bytes, replicas, placing, skips_damaged, standby, request } =
        ask;
    if size_bytes < from.size_bytes() {
        return Err(BackupError::TooSmall { least: from.size_bytes() }.into());
    }
    admin.state_room.check(&admin.cluster_state())?;
    let (Placing { preferred, disks, key, profile }, now_ms) = (placing, admin.env.wall_ms());
    let create = CreateVolume {
        volume: VolumeId::from_random(admin.env.random_16()),
        name,
        size_bytes,
        replicas,
        created_at_ms: now_ms,
        preferred,
        absent: admin.absent(),
        disks,
        key,
        profile: attributes::storable(profile),
    };
    let Restorable { asked, repository, series, backup } = from;
    let work = match standby {
        Some(_) => Work::Follow(standby::work(&backup)),
        None => {
            let (backup, content) = (backup.id, backup.cut.content);
            Work::Restore(RestoreWork { backup, content, skips_damaged, ..RestoreWork::default() })
        }
    };
    let job = Job { id, repository, series, work: Some(work), asked_ms: now_ms, ..Job::default() };
    let request = ballast_cluster::requests::storable(&admin.cluster_state(), request);
    admin
        .propose_about_volume(&Command::RestoreVolume(Box::new(RestoreVolume {
            create,
            job,
            asked,
            max_age_seconds: standby.unwrap_or(0),
            request,
        })))
        .await
}

/// A job, once it has ended or `wait` has passed.
///
/// # Errors
/// [`BackupError::UnknownJob`].
pub async fn job(admin: &Admin, number: u64, wait: Duration) -> Result<Job, AdminError> {
    let find = |state: &ClusterState| {
        state
            .backups()
            .job(number)
            .cloned()
            .ok_or(ballast_cluster::backups::BackupError::UnknownJob(number).into())
    };
    let known = admin.surely(find).await?;
    let has_ended =
        |state: &ClusterState| state.backups().job(number).is_none_or(|job| job.end.is_some());
    admin.cluster.until(&admin.env, wait, has_ended).await;
    Ok(find(&admin.cluster_state()).unwrap_or(known))
}

/// Ends a job, unless it has ended. A restore takes its volume with it.
pub async fn cancel(admin: &Admin, number: u64) -> Result<Job, AdminError> {
    job(admin, number, Duration::ZERO).await?;
    let end =
        End { outcome: Outcome::Cancelled.into(), at_ms: Some(admin.env.wall_ms()), backup: None };
    admin
        .decide(BackupCommand::Finish(Finish { job: number, end, ..Finish::default() }).into())
        .await?;
    job(admin, number, Duration::ZERO).await
}

/// Makes the cluster forget a repository, and returns whether it knew it. Deletes nothing there.
pub async fn forget(admin: &Admin, name: &str) -> Result<bool, AdminError> {
    admin.hear_all().await?;
    let Ok(id) = admin.cluster_state().backups().repository(name) else { return Ok(false) };
    admin.decide(BackupCommand::Forget(Repository { name: name.to_owned(), id }).into()).await?;
    Ok(true)
}

/// The workers that have lately offered this node their help with a repository, and whether each
/// may change it.
pub fn workers_of(admin: &Admin, repository: &str) -> Vec<(String, bool)> {
    admin.desk.workers_of(admin.env.now(), repository)
}
