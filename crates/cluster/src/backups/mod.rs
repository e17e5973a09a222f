//! Backups in the cluster's state: repositories, jobs and schedules
//! (docs/decisions/0044-backup-jobs.md).
//!
//! The state has no list of backups, only each volume's last one: the repository is the truth. It
//! knows no address and no key either. Workers have those, and take the jobs.

pub mod calendar;
pub(crate) mod command;
pub(crate) mod jobs;
mod named;
pub mod orphans;
pub mod protocol;
mod records;
mod refusal;
pub(crate) mod restores;
pub mod schedules;
pub mod standby;
pub mod together;

use std::collections::{BTreeMap, BTreeSet};

use prost::Message;

pub use self::command::{
    Ask, BackupCommand, Finish, Report, Repository, Run, Seen, SetSchedule, Take,
};
pub use self::named::{Handle, NamedBackup, Release};
use self::orphans::Orphan;
pub use self::records::{
    BackupId, BackupWork, CheckWork, Content, Edit, EditWork, End, Found, Holder, Id, Job, Keep,
    Last, Outcome, Progress, RestoreTest, RestoreWork, Schedule, Series, VolumeBackups, Work,
};
pub use self::refusal::BackupRefusal;
pub use self::restores::{RestoreVolume, check_request, check_same};
use crate::error::Refusal;
use crate::limits::{JOB_TEXT_BYTES_MAX, REPOSITORIES_MAX};
use crate::records::Volume;
use crate::shared::Shared;
use crate::shared_map::SharedMap;
use crate::snapshots::SnapshotPhase;
use crate::state::{self, ClusterState};
use crate::stored::{StateProblem, Stored};
use crate::validate::is_name;

/// The part of the state that belongs to no volume.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Backups {
    repositories: Shared<BTreeMap<String, Id>>,
    schedules: Shared<BTreeMap<String, Schedule>>,
    /// By number, which is the order in which they were asked for.
    open: SharedMap<u64, Job>,
    /// The last ones, in the order of their ends.
    ended: Shared<Vec<Job>>,
    /// The number of the last job. A recovery skips many, because none is used twice.
    last_job: u64,
    named: SharedMap<String, NamedBackup>,
    /// By repository and series.
    orphans: SharedMap<(String, Id), Orphan>,
}

/// The same, as it is stored.
#[derive(Clone, PartialEq, Message)]
pub struct BackupsRecord {
    #[prost(message, repeated, tag = "1")]
    repositories: Vec<Repository>,
    #[prost(message, repeated, tag = "2")]
    schedules: Vec<Schedule>,
    #[prost(message, repeated, tag = "3")]
    jobs: Vec<Job>,
    #[prost(uint64, tag = "4")]
    last_job: u64,
    #[prost(message, repeated, tag = "5")]
    named: Vec<NamedBackup>,
    #[prost(message, repeated, tag = "6")]
    orphans: Vec<Orphan>,
}

impl Backups {
    /// The repositories that workers have named, with their ids.
    pub fn repositories(&self) -> &BTreeMap<String, Id> {
        &self.repositories
    }

    /// The id of the repository with that name.
    ///
    /// # Errors
    /// [`BackupRefusal::RepositoryUnknown`].
    pub fn repository(&self, name: &str) -> Result<Id, BackupRefusal> {
        self.repositories.get(name).copied().ok_or_else(|| BackupRefusal::RepositoryUnknown {
            name: shortened(name),
            known: self.repositories.keys().cloned().collect(),
        })
    }

    /// The name of the repository with that id.
    pub fn repository_by(&self, id: Id) -> Option<&str> {
        self.repositories.iter().find(|(_, known)| **known == id).map(|(name, _)| name.as_str())
    }

    /// The backup that was given that name.
    pub fn named(&self, name: &str) -> Option<&NamedBackup> {
        self.named.get(name)
    }

    /// The named backup with that handle.
    pub fn named_by(&self, handle: Handle) -> Option<&NamedBackup> {
        self.named.values().find(|backup| backup.handle == handle)
    }

    /// Whether the job is for a series that no volume adds to any more.
    pub fn is_for_orphan(&self, job: &Job) -> bool {
        self.orphans.get(&(job.repository.clone(), job.series)).is_some()
    }

    /// The schedules, by name.
    pub fn schedules(&self) -> &BTreeMap<String, Schedule> {
        &self.schedules
    }

    /// The jobs that have not ended, oldest first.
    pub fn open(&self) -> impl Iterator<Item = &Job> {
        self.open.values()
    }

    /// The last jobs that have ended, in that order, and then the open ones.
    pub fn jobs(&self) -> impl Iterator<Item = &Job> {
        self.ended.iter().chain(self.open())
    }

    /// One of them.
    pub fn job(&self, number: u64) -> Option<&Job> {
        self.open.get(&number).or_else(|| self.ended.iter().find(|job| job.number == number))
    }

    /// The job that a request with this id has made.
    pub fn job_of_request(&self, id: Id) -> Option<&Job> {
        self.jobs().find(|job| job.id == id)
    }

    pub(crate) fn length_at_most(&self) -> usize {
        /// Tags and lengths around one record.
        const FRAME_BYTES: usize = 8;
        let names = self.repositories.keys().map(|name| name.len() + 4 * FRAME_BYTES);
        let jobs = self.jobs().map(Message::encoded_len);
        let jobs = jobs.chain(self.named.values().map(Message::encoded_len));
        let jobs = jobs.chain(self.orphans.values().map(Message::encoded_len));
        let all = names.chain(jobs).chain(self.schedules.values().map(Message::encoded_len));
        3 * FRAME_BYTES + all.map(|bytes| bytes + FRAME_BYTES).sum::<usize>()
    }
}

impl Stored for Backups {
    type Record = BackupsRecord;

    fn store(&self) -> BackupsRecord {
        let repository = |(name, id): (&String, &Id)| Repository { name: name.clone(), id: *id };
        BackupsRecord {
            repositories: self.repositories.iter().map(repository).collect(),
            schedules: self.schedules.values().cloned().collect(),
            jobs: self.jobs().cloned().collect(),
            last_job: self.last_job,
            named: self.named.values().cloned().collect(),
            orphans: self.orphans.values().cloned().collect(),
        }
    }

    fn load(record: BackupsRecord) -> Result<Self, StateProblem> {
        let mut backups = Self { last_job: record.last_job, ..Self::default() };
        backups.repositories.extend(
            record.repositories.into_iter().map(|repository| (repository.name, repository.id)),
        );
        backups
            .schedules
            .extend(record.schedules.into_iter().map(|schedule| (schedule.name.clone(), schedule)));
        for named in record.named {
            backups.named.insert(named.name.clone(), named);
        }
        for orphan in record.orphans {
            backups.orphans.insert(orphan.key(), orphan);
        }
        for job in record.jobs {
            match (&job.work, job.end) {
                (None, _) => return Err(StateProblem::UnknownNumber),
                (_, None) => drop(backups.open.insert(job.number, job)),
                (_, Some(_)) => backups.ended.push(job),
            }
        }
        Ok(backups)
    }
}

impl Volume {
    /// Whether a job still fills it from a backup.
    pub fn is_restoring(&self) -> bool {
        self.backups.as_ref().is_some_and(|backups| backups.restoring.is_some())
    }

    /// Its backups in each repository.
    pub fn series(&self) -> &[Series] {
        self.backups.as_ref().map_or(&[], |backups| &backups.series)
    }

    /// Those that it adds to, as far as this cluster knows. Only these are looked after from here:
    /// a job for another would interrupt its owner's.
    pub fn own_series(&self) -> impl Iterator<Item = &Series> {
        let given_up = self.standby().map(|standby| &standby.repository);
        self.series()
            .iter()
            .filter(move |series| Some(&series.repository) != given_up && !series.is_taken_over)
    }

    /// Refuses while a job fills it.
    pub(crate) fn check_not_restoring(&self) -> Result<(), BackupRefusal> {
        match self.backups.as_ref().and_then(|backups| backups.restoring) {
            Some(job) => Err(BackupRefusal::Restoring { volume: self.name.clone(), job }),
            None => Ok(()),
        }
    }
}

/// The open jobs that a worker could do now, unless one has them: restores first, then the other
/// urgent ones, then by age.
///
/// Jobs that change one series run one after the other, in the order of their cuts. So a backup
/// that is cut when it is taken lets those go first that are cut already.
pub fn due(state: &ClusterState) -> impl Iterator<Item = &Job> {
    fn series(job: &Job) -> (&String, Id) {
        (&job.repository, job.series)
    }
    let (restores, others): (Vec<_>, Vec<_>) = state.backups.open().partition(|job| job.fills());
    let with_cut = others.iter().filter(|job| job.snapshot().is_some());
    let (with_cut, mut busy) =
        (BTreeSet::from_iter(with_cut.map(|job| series(job))), BTreeSet::new());
    let taken = others.iter().filter(|job| job.holder.is_some());
    let taken = BTreeMap::from_iter(taken.map(|job| (series(job), job.number)));
    let others = others.into_iter().filter(move |job| {
        let is_cutting =
            |id| state.snapshot(id).is_some_and(|found| found.1.phase == SnapshotPhase::Cutting);
        let is_uncut = matches!(job.what(), Work::Backup(BackupWork { snapshot: None, .. }));
        let is_passed = taken.get(&series(job)).is_some_and(|number| *number != job.number);
        if is_passed || (is_uncut && with_cut.contains(&series(job))) {
            return false;
        }
        busy.insert(series(job)) && !job.snapshot().is_some_and(is_cutting)
    });
    let (urgent, others): (Vec<_>, Vec<_>) = others.partition(|job| job.is_urgent());
    restores.into_iter().filter(|job| restores::can_begin(state, job)).chain(urgent).chain(others)
}

/// The urgent jobs that a worker has, or that only other jobs can keep waiting.
pub fn urgent(state: &ClusterState) -> impl Iterator<Item = &Job> {
    let all = state.backups.open().filter(|job| job.is_urgent());
    all.filter(|job| !job.fills() || restores::can_begin(state, job))
}

pub(crate) fn apply(
    state: &mut ClusterState,
    command: BackupCommand,
) -> Result<state::Outcome, Refusal> {
    let changed = match command {
        BackupCommand::Register(it) => register(state, it)?,
        BackupCommand::Forget(it) => forget(state, &it)?,
        BackupCommand::Ask(it) => jobs::ask(state, it)?,
        BackupCommand::Take(it) => jobs::take(state, it),
        BackupCommand::Report(it) => jobs::report(state, it),
        BackupCommand::Finish(it) => jobs::finish(state, it)?,
        BackupCommand::SetSchedule(it) => schedules::set(state, it)?,
        BackupCommand::DeleteSchedule(it) => schedules::delete(state, &it)?,
        BackupCommand::Run(it) => schedules::run(state, &it),
        BackupCommand::Release(it) => named::release(state, &it)?,
        BackupCommand::Standby(it) => standby::apply(state, it)?,
        BackupCommand::Adopt(it) => orphans::adopt(state, it)?,
    };
    Ok(state::Outcome::done(changed))
}

fn register(state: &mut ClusterState, new: Repository) -> Result<bool, BackupRefusal> {
    let (Repository { name, id }, known) = (new, &state.backups.repositories);
    if !is_name(&name) {
        return Err(BackupRefusal::RepositoryNameInvalid(shortened(&name)));
    }
    match known.iter().find(|(other, its_id)| **other == name || **its_id == id) {
        Some((other, its_id)) if (other, *its_id) == (&name, id) => return Ok(false),
        Some((other, its_id)) => {
            let (known, id) = (other.clone(), its_id.uuid());
            return Err(BackupRefusal::RepositoryDiffers { name, known, id });
        }
        None if known.len() >= REPOSITORIES_MAX => return Err(BackupRefusal::TooManyRepositories),
        None => {}
    }
    state.backups.repositories.insert(name, id);
    Ok(true)
}

fn forget(state: &mut ClusterState, Repository { name, id }: &Repository) -> Result<bool, Refusal> {
    if state.backups.repository(name) != Ok(*id) {
        return Ok(false);
    }
    if let Some(job) =
        state.backups.open().find(|job| job.repository == *name && job.restore().is_some())
    {
        return Err(BackupRefusal::BeingRestored { job: job.number }.into());
    }
    if let Some(volume) = state
        .volumes()
        .find(|volume| volume.standby().is_some_and(|standby| standby.repository == *name))
    {
        return Err(BackupRefusal::Followed(volume.name.clone()).into());
    }
    jobs::fail_all(state, "its repository was forgotten", |_, job| job.repository == *name);
    let has_one =
        |volume: &&Volume| volume.series().iter().any(|series| series.repository == *name);
    for id in Vec::from_iter(state.volumes().filter(has_one).map(|volume| volume.id)) {
        let backups = state.volumes.get_mut(&id).and_then(|volume| volume.backups.as_mut());
        backups.expect("it was found").series.retain(|series| series.repository != *name);
    }
    for key in Vec::from_iter(state.backups.orphans.keys().filter(|key| key.0 == *name).cloned()) {
        state.backups.orphans.remove(&key);
    }
    Ok(state.backups.repositories.remove(name).is_some())
}

/// Leaves out the middle of a long text: its start names the thing, and its end the remedy.
fn shortened(text: &str) -> String {
    if text.len() <= JOB_TEXT_BYTES_MAX {
        return text.to_owned();
    }
    let half = JOB_TEXT_BYTES_MAX / 2 - 2;
    let start = (0..=half).rfind(|at| text.is_char_boundary(*at)).unwrap_or(0);
    let end = (text.len() - half..).find(|at| text.is_char_boundary(*at)).unwrap_or(0);
    format!("{}...{}", &text[..start], &text[end..])
}

/// Whether each restoring volume has its job, and each such job its volume.
pub(crate) fn check(state: &ClusterState) -> Result<(), StateProblem> {
    let restoring = |volume: &Volume| Some((volume.backups.as_ref()?.restoring?, volume.id));
    let of_volumes: BTreeSet<_> = state.volumes().filter_map(restoring).collect();
    let restores = state.backups.open().filter(|job| job.restore().is_some());
    let of_jobs = restores.map(|job| (job.number, job.volume.unwrap_or_default().volume()));
    let is_counted = state.backups.jobs().all(|job| job.number <= state.backups.last_job);
    if is_counted && of_jobs.eq(of_volumes) && standby::are_sound(state) {
        Ok(())
    } else {
        Err(StateProblem::JobMismatch)
    }
}
