//! `ballastctl backup`, and what a volume shows of its backups.

use std::collections::{BTreeMap, BTreeSet};

use ballast_api::json::non_empty;
use ballast_api::v1;
use ballast_api::v1::volume_source::Source;
use ballast_block::show::{show_seconds, show_size};
use ballast_tools::time::show_time;
use clap::{Args, Subcommand};

use super::job;
use crate::context::Context;
use crate::failure::Failure;
use crate::lookup::Named;
use crate::once::request_id;
use crate::output::{Field, joined, object, or_dash, table};

#[derive(Debug, Subcommand)]
#[command(after_help = "To restore a backup:\n  \
                  ballastctl volume create db2 --from-backup offsite/db@latest --wait")]
pub enum BackupCommand {
    /// Back up a volume. The backup has every write that was acknowledged before the command began
    Create(Create),
    /// List the backups of all repositories, one repository or one volume. Exit code 3: the list
    /// may be incomplete
    #[command(visible_alias = "ls")]
    List {
        /// REPOSITORY or REPOSITORY/NAME
        backups: Option<String>,
    },
    /// Delete backups. They can be undeleted for a day
    Delete {
        /// REPOSITORY/NAME@NUMBER, @TIME, @latest, @foreign or @all
        backups: String,
        /// Free their space immediately. This cannot be undone
        #[arg(long)]
        now: bool,
        /// Delete the backups even if this cluster did not create them
        #[arg(long)]
        force: bool,
    },
    /// Recover backups that were deleted within the last day
    Undelete {
        /// REPOSITORY/NAME@NUMBER, @TIME or @all
        backups: String,
    },
    /// Read and check every byte of a volume's backups. Exit code 3: damage was found
    Verify {
        /// REPOSITORY/NAME
        backups: String,
    },
    /// List the repositories that backup workers have registered with the cluster
    Repositories,
    /// Unregister a repository that was removed, renamed or recreated. Its open jobs fail, and each
    /// volume's next backup to it is a full copy. Nothing in the repository is deleted
    Forget {
        /// The repository's name
        repository: String,
    },
}

#[derive(Debug, Args)]
pub struct Create {
    /// Name or id
    #[arg(long, required_unless_present = "snapshot")]
    volume: Option<String>,
    /// Back up this snapshot of the volume instead. It must not be older than the volume's last
    /// backup
    #[arg(long, conflicts_with = "volume")]
    snapshot: Option<String>,
    /// The repository, if there are several
    #[arg(long, value_name = "REPOSITORY")]
    to: Option<String>,
    /// Start a new series: copy all data, and reuse nothing from the repository
    #[arg(long)]
    new_series: bool,
    /// Wait until the backup is stored
    #[arg(long)]
    wait: bool,
}

impl BackupCommand {
    /// The volume or snapshot that must exist for the command.
    pub fn subject(&self) -> Option<Named<'_>> {
        let Self::Create(Create { volume, snapshot, .. }) = self else { return None };
        volume.as_deref().map(Named::Volume).or(snapshot.as_deref().map(Named::Snapshot))
    }

    pub async fn run(&self, cx: &Context) -> Result<String, Failure> {
        let client = &cx.client;
        let named = |backups: &String| v1::NamedBackupsRequest {
            request_id: request_id(),
            backups: backups.clone(),
        };
        let (answer, waits) = match self {
            Self::Create(create) => {
                let source = create
                    .volume
                    .clone()
                    .map(Source::Volume)
                    .or(create.snapshot.clone().map(Source::Snapshot));
                let request = v1::CreateBackupRequest {
                    request_id: request_id(),
                    source: Some(v1::VolumeSource { source }),
                    repository: create.to.clone().unwrap_or_default(),
                    new_series: create.new_series,
                };
                (client.create_backup(request).await?, create.wait)
            }
            &Self::Delete { ref backups, now, force } => {
                let request = v1::DeleteBackupsRequest {
                    request_id: request_id(),
                    backups: backups.clone(),
                    now,
                    force,
                };
                (client.delete_backups(request).await?, true)
            }
            Self::Undelete { backups } => (client.undelete_backups(named(backups)).await?, true),
            Self::Verify { backups } => {
                let shown = job::follow(cx, client.verify_backups(named(backups)).await?, true);
                return Ok(cx.with_last_line(shown.await?, "no damage found"));
            }
            Self::List { backups } => return list_backups(cx, backups.clone()).await,
            Self::Repositories => {
                let answer = client.list_repositories(v1::ListRepositoriesRequest {}).await?;
                return Ok(cx.show(&answer, || {
                    table! { for known in &answer.repositories;
                        "NAME" => known.name,
                        "ID" => known.id,
                        "WORKERS" => or_dash(joined(&known.workers)),
                    }
                }));
            }
            Self::Forget { repository } => {
                let request = v1::ByNameRequest { name: repository.clone() };
                return Ok(show_removal(cx, client.forget_repository(request).await?));
            }
        };
        job::follow(cx, answer, waits).await
    }
}

/// The output for a repository that was forgotten, or a schedule that was deleted.
pub fn show_removal(cx: &Context, answer: v1::ExistedResponse) -> String {
    cx.show(&answer, || match answer.existed {
        true => "done; existing backups and snapshots are kept\n".to_owned(),
        false => "not found: nothing to do\n".to_owned(),
    })
}

/// Without a name, lists the repositories that can be read, and then fails for the others.
async fn list_backups(cx: &Context, named: Option<String>) -> Result<String, Failure> {
    let mut asked = Vec::from_iter(named);
    if asked.is_empty() {
        let known = cx.client.list_repositories(v1::ListRepositoriesRequest {}).await?.repositories;
        asked.extend(known.into_iter().map(|repository| repository.name));
        // With none, the node says how to get one.
        asked.extend(asked.is_empty().then(String::new));
    }
    let (mut all, mut problems) = (Vec::new(), Vec::new());
    for backups in &asked {
        let mut request =
            v1::ListBackupsRequest { backups: backups.clone(), page_token: String::new() };
        loop {
            let page = match cx.renewed().list_backups(request.clone()).await {
                Err(status) if asked.len() > 1 => {
                    problems.push(format!("cannot list {backups}: {}", status.message()));
                    break;
                }
                page => page?,
            };
            problems.extend(page.warnings);
            all.extend(page.backups);
            request.page_token = page.next_page_token;
            if request.page_token.is_empty() {
                break;
            }
        }
    }
    let began: BTreeMap<_, _> =
        all.iter().rev().map(|backup| (backup.series.clone(), backup.time_ms)).collect();
    all.sort_by_cached_key(|v1::Backup { repository, name, series, .. }| {
        (repository.clone(), name.clone(), began[series], series.clone())
    });
    let output = cx.show(&object!(backups: &all), || table(&all));
    job::with_damage(output, (!problems.is_empty()).then(|| problems.join("; ")))
}

fn table(backups: &[v1::Backup]) -> String {
    let mut series: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
    for backup in backups {
        series.entry((&backup.repository, &backup.name)).or_default().insert(&backup.series);
    }
    let unique_name = |backup: &v1::Backup| {
        let is_ambiguous = series[&(&backup.repository, &backup.name)].len() > 1;
        let name = if is_ambiguous { &backup.series } else { &backup.name };
        format!("{}/{name}@{}", backup.repository, backup.number)
    };
    table! { for backup in backups;
        "BACKUP" => unique_name(backup),
        "VOLUME" => non_empty(&backup.claim).unwrap_or(&backup.name),
        "TIME" => show_time(backup.time_ms),
        "SIZE" => show_size(backup.size_bytes),
        "ADDED" => show_size(backup.added_bytes),
        "STATE" => if backup.is_final { "final" } else { &backup.state },
        "SCHEDULE" => or_dash(non_empty(&backup.schedule)),
    }
}

/// The time of a volume's newest good backup in any repository.
pub fn last_ms(backups: &v1::VolumeBackups) -> Option<u64> {
    backups.series.iter().filter_map(|series| series.good_ms).max()
}

pub fn time_or_never(time_ms: Option<u64>) -> String {
    time_ms.map_or("never".to_owned(), show_time)
}

/// The fields of `volume show` about backups.
pub fn volume_fields(backups: &v1::VolumeBackups) -> Vec<Field> {
    let mut shown = backups.standby.as_ref().map_or_default(standby_fields);
    let (from, number) = (&backups.restored_from, backups.restored_number);
    if backups.standby.is_none() && !from.is_empty() && number > 0 {
        let job = backups.restoring_job;
        let job = job.map_or_default(|job| format!(", not done yet: `ballastctl job wait {job}`"));
        shown.push(("From backup", format!("{from} (number {number}){job}")));
    }
    shown.extend(joined(&backups.schedules).map(|names| ("Schedules", names)));
    shown.extend(backups.series.is_empty().then(|| ("Last backup", time_or_never(None))));
    for series in &backups.series {
        let (time, repository) = (time_or_never(series.good_ms), &series.repository);
        let problem = non_empty(&series.problem)
            .map_or_default(|problem| format!("; the last attempt: {problem}"));
        shown.push(("Last backup", format!("{time}, {repository}{problem}")));
        if let Some(test) = &series.test {
            let passed = format!("passed in {}", show_seconds(test.seconds));
            let outcome = non_empty(&test.problem).unwrap_or(&passed);
            shown.push(("Restore test", format!("{}, {outcome}", show_time(test.at_ms))));
        }
    }
    shown
}

fn standby_fields(standby: &v1::Standby) -> Vec<Field> {
    let series = format!("{}/{}", standby.repository, standby.series);
    if standby.demoted {
        return vec![("Demoted", format!("cannot be attached; its backups are in {series}"))];
    }
    let data = match (standby.time_ms, standby.backup, non_empty(&standby.snapshot)) {
        (Some(time_ms), Some(number), Some(snapshot)) => {
            format!("{}, backup {number}, as snapshot {snapshot}", show_time(time_ms))
        }
        (_, None, Some(snapshot)) => format!("the volume's own data, as snapshot {snapshot}"),
        _ => "none yet".to_owned(),
    };
    let age = format!("{series}; warns if older than {}", show_seconds(standby.max_age_seconds));
    let mut all = vec![("Standby of", age), ("Its data", data)];
    all.extend(non_empty(&standby.problem).cloned().map(|problem| ("Behind", problem)));
    all
}
