//! Backups in the cluster's state: repositories, jobs and schedules
//! (docs/internals/backup-jobs.md).
//!
//! The state records only each volume's last backup: the repository is the authoritative list.
//! Repository addresses and keys are known only to the backup workers, which run the jobs.

pub mod calendar;
pub(crate) mod jobs;
mod named;
pub mod orphans;
pub mod protocol;
pub(crate) mod restores;
pub mod schedules;
pub(crate) mod space;
pub mod standby;
pub mod together;

use ballast_block::{Feature, Level};

pub use self::jobs::{Ask, Finish, Report, Take, due, urgent};
pub use self::named::Release;
pub use self::restores::{RestoreVolume, check_request};
pub use self::schedules::{Run, SetSchedule};
use self::standby::{StandbyCommand, Step};
pub use super::creation::check_backup;
use super::{Apply, Effect};
use crate::error::Error;
use crate::limits::REPOSITORIES_MAX;
pub use crate::model::backups::*;
use crate::model::{ClusterState, is_name};
use crate::stored::{StateProblem, Stored};

#[derive(Clone, Debug, PartialEq, Eq, Stored)]
#[stored(within = 50, after_load = BackupCommand::check_kind)]
#[allow(clippy::large_enum_variant, reason = "a command has it in a box")]
pub enum BackupCommand {
    #[stored(1, message)]
    Register(Repository),
    /// Forgets a repository, and what the volumes have in it. Deletes nothing there.
    #[stored(2, message)]
    Forget(Repository),
    #[stored(3, message)]
    Ask(Ask),
    /// Gives a job to a worker.
    #[stored(4, message)]
    Take(Take),
    /// Notes a worker's word.
    #[stored(5, message)]
    Report(Report),
    #[stored(6, message)]
    Finish(Finish),
    #[stored(7, message)]
    SetSchedule(SetSchedule),
    /// Deletes a schedule, and nothing that it has made.
    #[stored(8, message)]
    DeleteSchedule(Seen),
    /// Runs a schedule once.
    #[stored(9, message)]
    Run(Run),
    /// Forgets a named backup, cancels its job, and adds one that deletes it.
    #[stored(10, message)]
    Release(Release),
    /// Demotes or promotes a volume, or has it follow a series.
    #[stored(11, message)]
    Standby(StandbyCommand),
    /// Records a series of this cluster that a repository has, unless it is known. Since level 7.
    #[stored(12, message)]
    Adopt(Orphan),
}

impl Apply for BackupCommand {
    fn name(&self) -> &'static str {
        "change-backups"
    }

    fn level(&self) -> Level {
        match self {
            Self::Adopt(_) => Feature::OrphanSeries.since(),
            Self::Report(report) if report.has_findings() => Feature::JobFindings.since(),
            Self::Finish(finish) if finish.has_findings() => Feature::JobFindings.since(),
            Self::Standby(StandbyCommand { step: Step::Update(work), .. }) => work.space.level(),
            _ => Feature::Backups.since(),
        }
    }

    fn apply(self, state: &mut ClusterState) -> Result<Effect, Error> {
        let changed = match self {
            Self::Register(command) => register(state, command)?,
            Self::Forget(command) => forget(state, &command)?,
            Self::Ask(command) => jobs::ask(state, command)?,
            Self::Take(command) => jobs::take(state, command),
            Self::Report(command) => jobs::report(state, command),
            Self::Finish(command) => jobs::finish(state, command)?,
            Self::SetSchedule(command) => schedules::set(state, command)?,
            Self::DeleteSchedule(command) => schedules::delete(state, &command)?,
            Self::Run(command) => schedules::run(state, &command),
            Self::Release(command) => named::release(state, &command)?,
            Self::Standby(command) => standby::apply(state, command)?,
            Self::Adopt(command) => orphans::adopt(state, command)?,
        };
        Ok(Effect::done(changed))
    }
}

impl BackupCommand {
    /// Refuses a decoded command that asks for a kind of job which another command makes.
    fn check_kind(self) -> Result<Self, StateProblem> {
        match &self {
            Self::Ask(ask) if ask.job.fills() || ask.job.work == Work::Promote => {
                Err(StateProblem::UnknownNumber)
            }
            _ => Ok(self),
        }
    }
}

fn register(state: &mut ClusterState, new: Repository) -> Result<bool, Error> {
    let (Repository { name, id }, known) = (new, &state.backups.repositories);
    if !is_name(&name) {
        return Err(BackupError::RepositoryNameInvalid(shortened(&name)).into());
    }
    match known.iter().find(|(other, its_id)| **other == name || **its_id == id) {
        Some((other, its_id)) if (other, *its_id) == (&name, id) => return Ok(false),
        Some((other, its_id)) => {
            let (known, id) = (other.clone(), its_id.uuid());
            return Err(BackupError::RepositoryDiffers { name, known, id }.into());
        }
        None if known.len() >= REPOSITORIES_MAX => {
            return Err(BackupError::TooManyRepositories.into());
        }
        None => {}
    }
    state.backups.repositories.insert(name, id);
    Ok(true)
}

fn forget(state: &mut ClusterState, Repository { name, id }: &Repository) -> Result<bool, Error> {
    if state.backups.repository(name) != Ok(*id) {
        return Ok(false);
    }
    if let Some(job) =
        state.backups.open().find(|job| job.repository == *name && job.restore().is_some())
    {
        return Err(BackupError::BeingRestored { job: job.number }.into());
    }
    if let Some(volume) = state
        .volumes()
        .find(|volume| volume.standby().is_some_and(|standby| standby.repository == *name))
    {
        return Err(BackupError::RepositoryFollowed(volume.name.clone()).into());
    }
    jobs::fail_all(state, "its repository was forgotten", |_, job| job.repository == *name);
    for id in state.volume_ids(|volume| volume.series_in(name).is_some()) {
        let backups = state.backups_mut(id).expect("it was found");
        backups.series.retain(|series| series.repository != *name);
    }
    for key in Vec::from_iter(state.backups.orphans.keys().filter(|key| key.0 == *name).cloned()) {
        state.backups.orphans.remove(&key);
    }
    Ok(state.backups.repositories.remove(name).is_some())
}
