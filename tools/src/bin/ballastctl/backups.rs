//! `ballastctl backup`, `volume create --from-backup`, and what a volume shows of its backups.

use std::collections::{BTreeMap, BTreeSet};

use ballast_api::v1::volume_source::Source;
use ballast_api::{Client, v1};
use ballast_block::VolumeId;
use ballast_block::show::{show_seconds, show_size};
use ballast_tools::table::table;
use ballast_tools::time::show_time;
use clap::{ArgGroup, Args, Subcommand};
use serde::Serialize;

use crate::cli::{Cli, CreateVolume};
use crate::record::Created;
use crate::render::{Answer, or_dash};
use crate::run::{Failure, afresh, show, show_named};
use crate::{create, jobs, standby};

/// `ballastctl backup ...`
#[derive(Debug, Subcommand)]
#[command(after_help = "To restore one:\n  \
    ballastctl volume create db2 --from-backup offsite/db@latest --wait")]
pub enum BackupCommand {
    /// Back a volume up, with all that it holds when this command has returned
    Create(Create),
    /// List the backups in all repositories, in one, or those of one volume. Exit code 3: the list
    /// may lack some
    #[command(visible_alias = "ls")]
    List {
        /// REPOSITORY or REPOSITORY/NAME
        backups: Option<String>,
    },
    /// Delete backups. For a day they can be brought back
    Delete {
        /// REPOSITORY/NAME@NUMBER, @TIME, @latest or @all
        backups: String,
        /// Free their space at once. This can't be undone
        #[arg(long)]
        now: bool,
        /// Also if this cluster has not made them
        #[arg(long)]
        force: bool,
    },
    /// Bring deleted backups back
    Undelete {
        /// REPOSITORY/NAME@NUMBER, @TIME or @all
        backups: String,
    },
    /// Read every byte of a volume's backups. Exit code 3: there is damage
    Verify {
        /// REPOSITORY/NAME
        backups: String,
    },
    /// List the repositories that workers have told the cluster of
    Repositories,
    /// Make the cluster forget a repository that is gone, renamed or made anew. Its open jobs fail,
    /// and each volume's next backup there copies everything. Nothing in it is deleted
    Forget {
        /// Its name
        repository: String,
    },
}

/// `ballastctl backup create ...`
#[derive(Debug, Args)]
pub struct Create {
    /// Name or id
    #[arg(long, required_unless_present = "snapshot")]
    pub volume: Option<String>,
    /// In place of the volume: one of its snapshots, not older than its last backup
    #[arg(long, conflicts_with = "volume")]
    pub snapshot: Option<String>,
    /// The repository, if there are several
    #[arg(long, value_name = "REPOSITORY")]
    to: Option<String>,
    /// Copy everything, and build on nothing that the repository has
    #[arg(long)]
    new_series: bool,
    /// Wait until it is stored
    #[arg(long)]
    wait: bool,
}

/// The flags of `volume create` for a restore.
#[derive(Debug, Args)]
#[command(group = ArgGroup::new("backups").conflicts_with_all(["from_snapshot", "from_volume"]))]
pub struct Restore {
    /// Fill it from this backup: REPOSITORY/NAME@latest, @NUMBER, or @TIME as in
    /// offsite/db@2026-12-01T02:00Z
    #[arg(long, value_name = "BACKUP", group = "backups")]
    pub from_backup: Option<String>,
    /// Make it a standby, which takes each new backup of REPOSITORY/NAME until it is promoted
    #[arg(long, value_name = "BACKUPS", group = "backups", conflicts_with = "skip_damaged")]
    standby_of: Option<String>,
    /// Report the standby as behind when its data is older, such as 10m [default: 26h]
    #[arg(long, value_name = "TIME", value_parser = standby::parse_age, requires = "standby_of", conflicts_with = "from_backup")]
    max_age: Option<u64>,
    /// Write zeroes for blocks that the backup has lost. Exit code 3 with --wait: there were some
    #[arg(long, requires = "from_backup")]
    skip_damaged: bool,
    /// Do not encrypt it, although the backup's volume was encrypted
    #[arg(long, requires = "backups", conflicts_with_all = ["encrypted", "key"])]
    plain: bool,
}

impl Restore {
    /// The backups that fill the volume, if any do.
    pub fn source(&self) -> Option<&str> {
        self.from_backup.as_deref().or(self.standby_of.as_deref())
    }
}

/// So that a request which goes to a second node makes no second job.
pub fn request_id() -> String {
    let mut random = [0; 16];
    aws_lc_rs::rand::fill(&mut random).expect("the kernel has random numbers");
    VolumeId::from_random(random).to_string()
}

pub async fn run(cli: &Cli, client: &Client, command: &BackupCommand) -> Result<String, Failure> {
    let named = |backups: &String| v1::NamedBackupsRequest {
        request_id: request_id(),
        backups: backups.clone(),
    };
    let (answer, waits) = match command {
        BackupCommand::Create(it) => {
            let source =
                it.volume.clone().map(Source::Volume).or(it.snapshot.clone().map(Source::Snapshot));
            let request = v1::CreateBackupRequest {
                request_id: request_id(),
                source: Some(v1::VolumeSource { source }),
                repository: it.to.clone().unwrap_or_default(),
                new_series: it.new_series,
            };
            (client.create_backup(request).await?, it.wait)
        }
        &BackupCommand::Delete { ref backups, now, force } => {
            let request = v1::DeleteBackupsRequest {
                request_id: request_id(),
                backups: backups.clone(),
                now,
                force,
            };
            (client.delete_backups(request).await?, true)
        }
        BackupCommand::Undelete { backups } => {
            (client.undelete_backups(named(backups)).await?, true)
        }
        BackupCommand::Verify { backups } => (client.verify_backups(named(backups)).await?, true),
        BackupCommand::List { backups } => {
            return list(cli, client, backups.clone()).await;
        }
        BackupCommand::Repositories => {
            let known =
                client.list_repositories(v1::ListRepositoriesRequest {}).await?.repositories;
            let one = |v1::Repository { name, id, workers }| Repository { name, id, workers };
            return Ok(show(
                cli,
                &Repositories { repositories: known.into_iter().map(one).collect() },
            ));
        }
        BackupCommand::Forget { repository } => {
            let existed = client
                .forget_repository(v1::ByNameRequest { name: repository.clone() })
                .await?
                .existed;
            return Ok(show(cli, &Removed { existed }));
        }
    };
    jobs::follow(cli, client, answer, waits).await
}

pub async fn restore(
    cli: &Cli,
    client: &Client,
    new: &CreateVolume,
    backup: &str,
) -> Result<String, Failure> {
    let Restore { skip_damaged, plain, max_age: max_age_seconds, .. } = *new.restore;
    let standby = new.restore.standby_of.is_some();
    let (volume, once) = create::request(client, new).await?;
    let (backup, volume) = (backup.to_owned(), Some(volume));
    let request = v1::RestoreBackupRequest {
        request_id: request_id(),
        backup,
        volume,
        skip_damaged,
        plain,
        standby,
        max_age_seconds,
    };
    let v1::RestoreBackupResponse { volume, job, existed } =
        client.restore_backup(request).await.map_err(|status| once.explain(status))?;
    let (mut volume, mut damage) = (volume.ok_or(Failure::AnswerIncomplete("volume"))?, None);
    let existed = once.judge(&volume.id, existed)?;
    if let Some(job) = job.filter(|_| new.wait) {
        let job = jobs::wait(cli, client, job).await?;
        damage = (job.state() == v1::JobState::Damaged)
            .then(|| format!("{} ({})", job.problem, job.note));
        let request = v1::GetVolumeRequest { volume: volume.id, fresh: true };
        volume = afresh(cli, client)
            .get_volume(request)
            .await?
            .volume
            .ok_or(Failure::AnswerIncomplete("volume"))?;
    }
    // The count lags behind the writes, and would make it look empty.
    let created = Created { volume: v1::Volume { used_bytes: None, ..volume }.into(), existed };
    jobs::with_damage(show_named(cli, &afresh(cli, client), &created).await, damage)
}

/// Of all repositories it lists those that can be read, and then fails for the others.
async fn list(cli: &Cli, client: &Client, named: Option<String>) -> Result<String, Failure> {
    let mut asked = Vec::from_iter(named);
    if asked.is_empty() {
        let known = client.list_repositories(v1::ListRepositoriesRequest {}).await?.repositories;
        asked.extend(known.into_iter().map(|repository| repository.name));
        // With none, the node says how to get one.
        asked.extend(asked.is_empty().then(String::new));
    }
    let (mut all, mut problems) = (Vec::new(), Vec::new());
    for backups in &asked {
        let mut request =
            v1::ListBackupsRequest { backups: backups.clone(), page_token: String::new() };
        loop {
            let page = match afresh(cli, client).list_backups(request.clone()).await {
                Err(status) if asked.len() > 1 => {
                    problems.push(format!("{backups} is not listed: {}", status.message()));
                    break;
                }
                page => page?,
            };
            problems.extend(page.warnings);
            all.extend(page.backups.into_iter().map(Backup::from));
            request.page_token = page.next_page_token;
            if request.page_token.is_empty() {
                break;
            }
        }
    }
    let began: BTreeMap<_, _> =
        all.iter().rev().map(|backup| (backup.series.clone(), backup.time_ms)).collect();
    all.sort_by_cached_key(|backup| {
        (
            backup.repository.clone(),
            backup.name.clone(),
            began[&backup.series],
            backup.series.clone(),
        )
    });
    jobs::with_damage(show(cli, &Backups { backups: all }), known(problems.join("; ")))
}

#[derive(Serialize)]
struct Backup {
    repository: String,
    name: String,
    series: String,
    number: u32,
    time_ms: u64,
    size_bytes: u64,
    added_bytes: u64,
    state: String,
    schedule: Option<String>,
    encrypted: bool,
    cluster_id: Option<String>,
    claim: Option<String>,
    handle: Option<String>,
    #[serde(rename = "final")]
    is_final: bool,
}

#[derive(Serialize)]
struct Backups {
    backups: Vec<Backup>,
}

#[derive(Serialize)]
struct Repository {
    name: String,
    id: String,
    workers: Vec<String>,
}

#[derive(Serialize)]
struct Repositories {
    repositories: Vec<Repository>,
}

/// A repository was forgotten, or a schedule deleted.
#[derive(Serialize)]
pub struct Removed {
    pub existed: bool,
}

/// What the cluster knows of a volume's backups.
#[derive(Debug, Serialize)]
pub struct OfVolume {
    pub series: Vec<Series>,
    pub schedules: Vec<String>,
    restored_from: Option<String>,
    restored_number: Option<u32>,
    pub restoring_job: Option<u64>,
    pub standby: Option<standby::Standby>,
}

#[derive(Debug, Serialize)]
pub struct Series {
    pub repository: String,
    pub id: String,
    /// The cut of its newest good backup.
    good_ms: Option<u64>,
    damaged: u32,
    problem: Option<String>,
    restore_test: Option<RestoreTest>,
}

#[derive(Debug, Serialize)]
struct RestoreTest {
    at_ms: u64,
    seconds: u64,
    problem: Option<String>,
}

fn known(text: String) -> Option<String> {
    Some(text).filter(|text| !text.is_empty())
}

impl From<v1::Backup> for Backup {
    fn from(it: v1::Backup) -> Self {
        let v1::Backup {
            repository,
            name,
            series,
            number,
            time_ms,
            size_bytes,
            added_bytes,
            state,
            encrypted,
            ..
        } = it;
        let (schedule, cluster_id) = (known(it.schedule), known(it.cluster_id));
        Self {
            repository,
            name,
            series,
            number,
            time_ms,
            size_bytes,
            added_bytes,
            state,
            schedule,
            encrypted,
            cluster_id,
            claim: known(it.claim),
            handle: known(it.handle),
            is_final: it.is_final,
        }
    }
}

impl From<v1::VolumeBackups> for OfVolume {
    fn from(it: v1::VolumeBackups) -> Self {
        let test = |v1::RestoreTest { at_ms, seconds, problem }| RestoreTest {
            at_ms,
            seconds,
            problem: known(problem),
        };
        let series =
            |v1::BackupSeries { repository, id, good_ms, damaged, problem, test: last }| Series {
                repository,
                id,
                good_ms,
                damaged,
                problem: known(problem),
                restore_test: last.map(test),
            };
        Self {
            series: it.series.into_iter().map(series).collect(),
            schedules: it.schedules,
            restored_from: known(it.restored_from),
            restored_number: Some(it.restored_number).filter(|number| *number > 0),
            restoring_job: it.restoring_job,
            standby: it.standby.map(Into::into),
        }
    }
}

impl OfVolume {
    /// The cut of its newest good backup in any repository.
    pub fn last_ms(&self) -> Option<u64> {
        self.series.iter().filter_map(|series| series.good_ms).max()
    }

    /// The same in words.
    pub fn last(&self) -> String {
        self.last_ms().map_or("never".to_owned(), show_time)
    }

    /// Its lines in `volume show`.
    pub fn fields(&self) -> Vec<(&'static str, String)> {
        let job =
            self.restoring_job.map(|job| format!(", not done yet: `ballastctl job wait {job}`"));
        let from = self.restored_from.as_ref().zip(self.restored_number);
        let from = from.map(|(backup, number)| {
            format!("{backup} (number {number}){}", job.unwrap_or_default())
        });
        let mut all = match &self.standby {
            Some(standby) => standby.fields(),
            None => Vec::from_iter(from.map(|text| ("From backup", text))),
        };
        all.extend(known(self.schedules.join(", ")).map(|names| ("Schedules", names)));
        all.extend(self.series.is_empty().then(|| ("Last backup", self.last())));
        for it in &self.series {
            let problem =
                it.problem.as_ref().map(|problem| format!("; the last attempt: {problem}"));
            let good = it.good_ms.map_or("never".to_owned(), show_time);
            all.push((
                "Last backup",
                format!("{good}, {}{}", it.repository, problem.unwrap_or_default()),
            ));
            all.extend(it.restore_test.as_ref().map(|RestoreTest { at_ms, seconds, problem }| {
                let outcome = problem
                    .clone()
                    .unwrap_or_else(|| format!("passed in {}", show_seconds(*seconds)));
                ("Restore test", format!("{}, {outcome}", show_time(*at_ms)))
            }));
        }
        all
    }
}

impl Answer for Backups {
    fn text(&self) -> String {
        let mut series: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
        for it in &self.backups {
            series.entry((&it.repository, &it.name)).or_default().insert(&it.series);
        }
        let row = |backup: &Backup| {
            // The first column must name the backup.
            let name = if series[&(&backup.repository, &backup.name)].len() > 1 {
                &backup.series
            } else {
                &backup.name
            };
            [
                format!("{}/{name}@{}", backup.repository, backup.number),
                backup.claim.as_ref().unwrap_or(&backup.name).clone(),
                show_time(backup.time_ms),
                show_size(backup.size_bytes),
                show_size(backup.added_bytes),
                if backup.is_final { "final".to_owned() } else { backup.state.clone() },
                or_dash(backup.schedule.as_ref()),
            ]
        };
        let header = ["BACKUP", "VOLUME", "TIME", "SIZE", "ADDED", "STATE", "SCHEDULE"];
        table(header, &Vec::from_iter(self.backups.iter().map(row)))
    }
}

impl Answer for Repositories {
    fn text(&self) -> String {
        let row = |repository: &Repository| {
            [
                repository.name.clone(),
                repository.id.clone(),
                or_dash(known(repository.workers.join(", "))),
            ]
        };
        table(["NAME", "ID", "WORKERS"], &Vec::from_iter(self.repositories.iter().map(row)))
    }
}

impl Answer for Removed {
    fn text(&self) -> String {
        if self.existed {
            "done; its backups and snapshots stay\n"
        } else {
            "not there: nothing to do\n"
        }
        .to_owned()
    }
}
