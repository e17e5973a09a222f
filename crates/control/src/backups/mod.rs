//! Backups: the administrators' API, and the node's side of the worker protocol
//! (docs/internals/backup-jobs.md).
//!
//! The `cluster` crate decides. Only backup workers can read a repository, so the node queries one.
//! Everything here runs on shard 0, except a worker's calls about blocks.

pub(crate) mod housekeeping;
pub mod jobs;
mod named;
pub(crate) mod orphans;
pub mod restores;
pub mod schedules;
pub mod standby;
pub mod workers;

use std::time::Duration;

use ballast_api::v1::volume_source::Source as NamedSource;
use ballast_api::{rpc, v1 as api};
use ballast_block::show::show_size;
use ballast_block::{IoError, SnapshotId, VolumeId};
use ballast_cluster::backups::orphans::{checked, of_no_live_volume};
use ballast_cluster::backups::protocol::{
    ListedBackup, ListedSeries, Listing, Purpose, Question, UnreadSeries,
};
use ballast_cluster::backups::{
    Ask, BackupCommand, BackupWork, CheckWork, Edit, EditWork, Handle, Id, Job, Repository, Work,
};
use ballast_cluster::limits::JOB_CALL_BLOCKS_MAX;
use ballast_cluster::{ClusterState, Coded, Volume};
use ballast_secure::Role;

use self::jobs::job_response;
use crate::control::{Control, given, parse_id};
use crate::error::{Result, invalid};
use crate::server::{ADMINS, Audit, CONTROLLERS, Context, Handler, Needs, READERS};

/// Longest wait for a new backup's cut.
const CUT_MAX: Duration = Duration::from_secs(10);

/// Why a request about backups was not carried out, where the cluster has not refused it.
#[derive(Debug, thiserror::Error, Coded)]
#[code(FailedPrecondition)]
pub enum BackupCallError {
    #[error("{}", match &.0[..] {
        [] => "the cluster has no backup repository: start a backup worker, which registers its \
             repositories (`ballast-backup run`, docs/guide/backups.md)".to_owned(),
        all => format!("specify a repository: {}", all.join(", ")),
    })]
    RepositoryNotNamed(Vec<String>),
    #[error(
        "specify the repository and the volume, as in offsite/db@latest: see `ballastctl backup \
         list`"
    )]
    #[code(InvalidArgument)]
    BackupNameIncomplete,

    #[error("repository {0}: {1}")]
    StoreFailed(String, String),
    #[error("{0}")]
    #[code(NotFound)]
    BackupNotFound(String),
    #[error(
        "the backups of {0:?} were made by another cluster, which may still need them: delete \
         them from that cluster, or use --force"
    )]
    BackupsOfOtherCluster(String),
    #[error("the backup needs a volume of at least {}: omit the size", show_size(*least))]
    #[code(OutOfRange)]
    VolumeTooSmallForBackup { least: u64 },
    #[error(
        "job {job} is queued, but its snapshot is not taken yet because the volume has no quorum, \
         so the backup may include later writes. Check the volume's nodes"
    )]
    #[code(Unavailable)]
    BackupSnapshotNotTakenYet { job: u64 },
    #[error(
        "cannot make an incremental backup: the snapshot is older than the volume's last backup \
         in the repository. Use --new-series, or back up a clone of the snapshot"
    )]
    // A worker gives its job up for good on this code.
    #[code(OutOfRange)]
    SnapshotOlderThanLastBackup,
    #[error("{0:?} has no intact backup: see `ballastctl backup list`")]
    NoIntactBackup(String),
    #[error(
        "the backups are of an encrypted volume, but {0:?} is not encrypted: encrypt it with \
         `ballastctl volume rekey`, or use --plain"
    )]
    StandbyWouldBePlain(String),
    #[error("{}", match is_demoted {
        false => format!(
            "cannot promote {volume:?}: the newest backup is not a final backup, so the source \
             volume may still be in use. Run `ballastctl volume demote` at the source site. If \
             you already have, another standby was promoted first or a new series was started: \
             see `ballastctl backup list`. Use --force only if the source site is lost"
        ),
        true => format!(
            "another volume was promoted after {volume:?} was demoted: run `ballastctl volume \
             follow` to make {volume:?} a standby of that volume. If the other site is lost, use \
             --force"
        ),
    })]
    BackupNotFinal { volume: String, is_demoted: bool },
    #[error(
        "another volume has made backups since {0:?} was demoted: apply them with `ballastctl \
         volume follow`, then promote {0:?}"
    )]
    SeriesMovedOn(String),
    #[error(
        "the standby has backup {has}, but the newest intact backup in the repository is \
         {newest}. Wait for a newer backup, or run `ballastctl volume follow {volume} {series}` \
         to go back to the older one"
    )]
    StandbyIsNewer { volume: String, series: String, has: u32, newest: u32 },
    #[error(
        "the backups of {series:?} are unrelated to volume {volume:?}, and would replace all of \
         its data: check both names, or use --replace"
    )]
    SeriesUnrelated { volume: String, series: String },
    #[error("this node does not know the job yet")]
    #[code(Unavailable)]
    JobNotHeard,
    #[error(
        "the worker's request is malformed, does not match its job, or has more than \
         {JOB_CALL_BLOCKS_MAX} blocks"
    )]
    #[code(InvalidArgument)]
    WorkerCallInvalid,
    #[error("volume {0:?} cannot be {1} now ({2}): see `ballastctl status`")]
    #[code(Unavailable)]
    JobIoFailed(String, &'static str, IoError),
}

impl Handler for rpc::CreateBackup {
    const ROLES: &[Role] = CONTROLLERS;
    const NEEDS: Needs = Needs::Joined;

    fn audit(request: &Self::Request) -> Option<Audit> {
        let (NamedSource::Volume(source) | NamedSource::Snapshot(source)) =
            request.source.as_ref()?.source.as_ref()?;
        Audit::change("create backup", format!("{source} {}", request.repository).trim())
    }

    async fn run(cx: &Context, request: Self::Request) -> Result<Self::Response> {
        let source = request.source.and_then(|source| source.source);
        let source = source.ok_or_else(|| invalid("specify a volume or a snapshot to back up"))?;
        let id = parse_id("request_id", &request.request_id)?;
        Ok(job_response(
            cx,
            back_up(cx, id, &source, &request.repository, request.new_series).await?,
        ))
    }
}

impl Handler for rpc::ListBackups {
    const ROLES: &[Role] = READERS;
    const NEEDS: Needs = Needs::Joined;

    async fn run(cx: &Context, request: Self::Request) -> Result<Self::Response> {
        let after =
            given(&request.page_token).map(|token| parse_id("page_token", token)).transpose()?;
        let (name, listing) = look_up(cx, &request.backups, Purpose::List, after).await?;
        let id = cx.state().backups().repository(&name)?;
        Ok(page((&name, id), listing))
    }
}

impl Handler for rpc::DeleteBackups {
    const ROLES: &[Role] = CONTROLLERS;
    const NEEDS: Needs = Needs::Joined;

    fn admin_only(request: &Self::Request) -> Option<&'static str> {
        (request.now || request.force).then_some("delete backups at once, or by force")
    }

    fn audit(request: &Self::Request) -> Option<Audit> {
        Audit::event(
            if request.now { "delete backups at once" } else { "delete backups" },
            &request.backups,
        )
    }

    async fn run(cx: &Context, request: Self::Request) -> Result<Self::Response> {
        let id = parse_id("request_id", &request.request_id)?;
        let how = if request.now { Edit::DeleteAtOnce } else { Edit::Delete };
        Ok(job_response(cx, edit(cx, id, &request.backups, how, request.force).await?))
    }
}

impl Handler for rpc::UndeleteBackups {
    const ROLES: &[Role] = ADMINS;
    const NEEDS: Needs = Needs::Joined;

    fn audit(request: &Self::Request) -> Option<Audit> {
        Audit::event("undelete backups", &request.backups)
    }

    async fn run(cx: &Context, request: Self::Request) -> Result<Self::Response> {
        let id = parse_id("request_id", &request.request_id)?;
        Ok(job_response(cx, edit(cx, id, &request.backups, Edit::Undelete, false).await?))
    }
}

impl Handler for rpc::VerifyBackups {
    const ROLES: &[Role] = ADMINS;
    const NEEDS: Needs = Needs::Joined;

    fn audit(request: &Self::Request) -> Option<Audit> {
        Audit::change("verify backups", &request.backups)
    }

    async fn run(cx: &Context, request: Self::Request) -> Result<Self::Response> {
        let id = parse_id("request_id", &request.request_id)?;
        Ok(job_response(cx, verify(cx, id, &request.backups).await?))
    }
}

impl Handler for rpc::ListRepositories {
    const ROLES: &[Role] = READERS;
    const NEEDS: Needs = Needs::Joined;

    async fn run(cx: &Context, _: Self::Request) -> Result<Self::Response> {
        let one = |(name, id): (&String, &Id)| api::Repository {
            name: name.clone(),
            id: id.to_string(),
            workers: workers_of(cx, name).into_iter().map(|(name, _)| name).collect(),
        };
        Ok(api::ListRepositoriesResponse {
            repositories: cx.state().backups().repositories().iter().map(one).collect(),
        })
    }
}

impl Handler for rpc::ForgetRepository {
    const ROLES: &[Role] = ADMINS;
    const NEEDS: Needs = Needs::Joined;

    fn audit(request: &Self::Request) -> Option<Audit> {
        Audit::event("forget repository", &request.name)
    }

    async fn run(
        cx: &Context,
        api::ByNameRequest { name }: Self::Request,
    ) -> Result<Self::Response> {
        cx.read_barrier().await?;
        let known = cx.state().backups().repository(&name).ok();
        if let Some(id) = known {
            cx.decide(BackupCommand::Forget(Repository { name, id })).await?;
        }
        cx.audit.set_changed(known.is_some());
        Ok(api::ExistedResponse { existed: known.is_some() })
    }
}

/// The repository with that name, or the only one if the name is empty.
async fn repository(control: &Control, name: &str) -> Result<Repository> {
    let find = |state: &ClusterState| {
        let all = state.backups().repositories();
        let name = match all.keys().next() {
            Some(only) if name.is_empty() && all.len() == 1 => only,
            _ if name.is_empty() => {
                return Err(
                    BackupCallError::RepositoryNotNamed(all.keys().cloned().collect()).into()
                );
            }
            _ => name,
        };
        Ok(Repository { name: name.to_owned(), id: state.backups().repository(name)? })
    };
    control.look_up(find).await
}

/// A request's job, if an earlier attempt has made one.
async fn job_of_request(control: &Control, id: Id) -> Result<Option<Job>> {
    control.read_barrier().await?;
    Ok(control.state().backups().job_of_request(id).cloned())
}

/// The job that this node has just had the cluster make for a request.
fn job_just_made(control: &Control, id: Id) -> Result<Job> {
    let made = control.state().backups().job_of_request(id).cloned();
    made.ok_or(BackupCallError::JobNotHeard.into())
}

async fn ask(control: &Control, job: Job, begins_anew: bool) -> Result<Job> {
    let id = job.id;
    control.decide(BackupCommand::Ask(Ask { job, absent: control.absent(), begins_anew })).await?;
    job_just_made(control, id)
}

fn backup_job(control: &Control, id: Id, volume: VolumeId, to: String, work: BackupWork) -> Job {
    Job { volume: Some(volume), ..Job::new(id, to, Work::Backup(work), control.env.wall_ms()) }
}

/// Asks for a backup, and waits for its cut: the backup has every write that was acknowledged
/// before this call, and none that begins after it. The same `id` gives the same job.
pub async fn back_up(
    control: &Control,
    id: Id,
    source: &NamedSource,
    to: &str,
    begins_anew: bool,
) -> Result<Job> {
    let job = match job_of_request(control, id).await? {
        Some(job) => job,
        None => {
            let repository = repository(control, to).await?.name;
            let (volume, snapshot) = match source {
                NamedSource::Volume(name) => (control.find_volume(name)?.id, None),
                NamedSource::Snapshot(name) => control
                    .find_snapshot(name)
                    .map(|snapshot| (snapshot.volume, Some(snapshot.id)))?,
            };
            control.check_state_room()?;
            if snapshot.is_none() {
                control.before_snapshot(volume, CUT_MAX).await;
            }
            let work = BackupWork { snapshot, ..BackupWork::default() };
            ask(control, backup_job(control, id, volume, repository, work), begins_anew).await?
        }
    };
    if !until_cut(control, &job).await {
        return Err(BackupCallError::BackupSnapshotNotTakenYet { job: job.number }.into());
    }
    Ok(job)
}

async fn until_cut(control: &Control, job: &Job) -> bool {
    let is_cutting = job.snapshot().is_some_and(|id| control.state().is_cutting(id));
    !is_cutting || until_taken(control, job.volume.unwrap_or_default(), |_| job.snapshot()).await
}

/// Waits until the volume's `snapshot` is taken, if there is one. Returns whether it is.
async fn until_taken(
    control: &Control,
    volume: VolumeId,
    snapshot: impl Fn(&ClusterState) -> Option<SnapshotId>,
) -> bool {
    let is_taken = |state: &ClusterState| snapshot(state).is_none_or(|id| !state.is_cutting(id));
    control.until_snapshots(volume, CUT_MAX, is_taken).await
}

/// Asks a worker which backups `named` names: `REPOSITORY/NAME@WHICH`, or a start of that. Returns
/// the repository's name, too.
pub async fn look_up(
    control: &Control,
    named: &str,
    purpose: Purpose,
    after: Option<Id>,
) -> Result<(String, Listing)> {
    ask_worker(control, named, Question { purpose, after, ..Question::default() }).await
}

/// Fills in what the question is about.
async fn ask_worker(
    control: &Control,
    named: &str,
    question: Question,
) -> Result<(String, Listing)> {
    let purpose = question.purpose;
    let of_handle = named::spelled_out(control, named).await?;
    let named = of_handle.as_deref().unwrap_or(named);
    let (name, text) = named.split_once('/').unwrap_or((named, ""));
    if text.is_empty() && purpose != Purpose::List {
        return Err(BackupCallError::BackupNameIncomplete.into());
    }
    let Repository { name, id } = repository(control, name).await?;
    let question = Question {
        id: control.env.random_u64(),
        repository: name.clone(),
        repository_id: id,
        text: text.to_owned(),
        ..question
    };
    match control.workers.ask(&control.env, question).await? {
        Listing { problem, is_unknown: true, .. } => {
            Err(BackupCallError::BackupNotFound(problem).into())
        }
        Listing { problem, .. } if !problem.is_empty() => {
            Err(BackupCallError::StoreFailed(name, problem).into())
        }
        listing if purpose == Purpose::List => Ok((name, listing)),
        listing => match namesake(&control.state(), (&name, text), &listing) {
            Some(UnreadSeries { problem, .. }) => {
                Err(BackupCallError::StoreFailed(name, problem.clone()).into())
            }
            None => Ok((name, listing)),
        },
    }
}

/// An unread series that the cluster knows by the name in `text`. The series that the worker has
/// found under that name may then be the wrong one, unless a volume here has that series.
fn namesake<'a>(
    state: &ClusterState,
    (repository, text): (&str, &str),
    listing: &'a Listing,
) -> Option<&'a UnreadSeries> {
    let asked = text.split_once('@').map_or(text, |(name, _)| name);
    let has_name = |id: VolumeId, name: &str| {
        let claim = state.volume(id).and_then(|volume| volume.profile.claim.as_ref());
        name == asked || claim.is_some_and(|own| format!("{}/{}", own.namespace, own.name) == asked)
    };
    let is_current = |found: &ListedSeries| {
        let own = found.volume.and_then(|id| state.volume(id)?.series_in(repository));
        own.is_some_and(|series| series.id == found.id)
    };
    listing.unread.iter().filter(|_| !listing.series.iter().any(is_current)).find(|unread| {
        checked(state).any(|(volume, name, series)| {
            (&*series.repository, series.id) == (repository, unread.id) && has_name(volume, name)
        })
    })
}

async fn one_series(
    control: &Control,
    named: &str,
    purpose: Purpose,
) -> Result<(String, ListedSeries)> {
    let (repository, mut listing) = look_up(control, named, purpose, None).await?;
    Ok((repository, listing.series.pop().ok_or(BackupCallError::WorkerCallInvalid)?))
}

/// A job for a series, which is also its volume's if that is here.
fn job_for(
    control: &Control,
    id: Id,
    (repository, series): (String, &ListedSeries),
    work: Work,
) -> Job {
    let state = control.state();
    let has_it = |volume: &&Volume| {
        volume.own_series().any(|known| (&known.repository, known.id) == (&repository, series.id))
    };
    let volume = state.volumes().find(has_it).map(|volume| volume.id);
    let job = Job::new(id, repository, work, control.env.wall_ms());
    Job { series: series.id, volume, name: series.name.clone(), ..job }
}

/// Asks for backups to be deleted, or brought back. Those of another cluster need `force`.
pub async fn edit(control: &Control, id: Id, named: &str, edit: Edit, force: bool) -> Result<Job> {
    if let Some(job) = job_of_request(control, id).await? {
        return Ok(job);
    }
    let purpose = match edit {
        Edit::Undelete => Purpose::Undelete,
        Edit::Delete => Purpose::Delete,
        Edit::DeleteAtOnce => Purpose::DeleteAtOnce,
    };
    let (repository, series) = match one_series(control, named, purpose).await {
        Err(error) if error.is(BackupCallError::BACKUP_NOT_FOUND) && edit != Edit::Undelete => {
            vanished(&control.state(), named).ok_or(error)?
        }
        found => found?,
    };
    let is_own = series.cluster == Some(control.state().cluster());
    if !is_own && !force && edit != Edit::Undelete {
        return Err(BackupCallError::BackupsOfOtherCluster(series.name).into());
    }
    let backups = series.backups.iter().map(|backup| backup.id).collect();
    let work = EditWork { backups, edit, snapshots: Vec::new() };
    ask(control, job_for(control, id, (repository, &series), Work::Edit(work)), false).await
}

/// The series that `REPOSITORY/ID@all` names, if only the cluster's record of its damage is left.
/// Deleting its backups ends the report of their loss.
fn vanished(state: &ClusterState, named: &str) -> Option<(String, ListedSeries)> {
    let (_, name, series) = of_no_live_volume(state).find(|(.., series)| {
        series.found.damaged > 0 && named == format!("{}/{}@all", series.repository, series.id)
    })?;
    let (id, name, cluster) = (series.id, name.to_owned(), Some(state.cluster()));
    Some((series.repository.clone(), ListedSeries { id, name, cluster, ..ListedSeries::default() }))
}

/// Asks for every byte of a series to be read.
async fn verify(control: &Control, id: Id, named: &str) -> Result<Job> {
    if let Some(job) = job_of_request(control, id).await? {
        return Ok(job);
    }
    let (repository, series) = one_series(control, named, Purpose::Check).await?;
    let work = Work::Check(CheckWork { is_whole: true, doubts: false });
    ask(control, job_for(control, id, (repository, &series), work), false).await
}

/// The workers that have lately offered this node their help with a repository, and whether each
/// may change it.
pub fn workers_of(control: &Control, repository: &str) -> Vec<(String, bool)> {
    control.workers.workers_of(control.env.now(), repository)
}

fn page((repository, id): (&str, Id), listing: Listing) -> api::ListBackupsResponse {
    let one = |series: &ListedSeries, backup: &ListedBackup| api::Backup {
        repository: repository.to_owned(),
        name: series.name.clone(),
        series: series.id.to_string(),
        number: backup.id.number,
        time_ms: backup.cut.time_ms,
        size_bytes: backup.cut.size_bytes,
        added_bytes: backup.added_bytes,
        state: backup.state.clone(),
        schedule: backup.schedule.clone(),
        encrypted: backup.cut.is_encrypted,
        claim: backup.cut.claim.clone(),
        handle: backup.snapshot.map_or_default(|snapshot| {
            Handle { repository: id, series: series.id, snapshot }.to_string()
        }),
        is_final: backup.is_final,
        cluster_id: series.cluster.map_or_default(|id| id.to_string()),
    };
    let warning = |series: &ListedSeries| {
        format!("{}, so newer backups of {} may be lost", series.warning, series.name)
    };
    let unread = listing.unread.iter().map(|UnreadSeries { id, problem }| {
        format!("the backups of {repository}/{id} are not listed: {problem}")
    });
    let all = listing.series.iter();
    api::ListBackupsResponse {
        backups: all
            .clone()
            .flat_map(|series| series.backups.iter().map(move |backup| one(series, backup)))
            .collect(),
        warnings: all
            .filter(|series| !series.warning.is_empty())
            .map(warning)
            .chain(unread)
            .collect(),
        next_page_token: listing.next.map_or_default(|id| id.to_string()),
    }
}
