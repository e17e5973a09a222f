//! `ballastctl volume demote`, `promote` and `follow`, and what a volume shows of being a standby.

use ballast_api::{Client, v1};
use ballast_block::attributes::parse_time;
use ballast_block::show::show_seconds;
use ballast_tools::time::show_time;
use clap::{Args, Subcommand};
use serde::Serialize;

use crate::backups::request_id;
use crate::cli::Cli;
use crate::jobs;
use crate::record::Volume;
use crate::render::Answer;
use crate::rewrites::{self, RewriteFailure};
use crate::run::{Failure, afresh, show};

const PROMOTE_HELP: &str = "\
Without --force it needs the final backup of `ballastctl volume demote` at the other site, and loses
nothing. It also undoes a demotion, unless the other site was promoted first.

With --force it takes the last backup that it has whole, and needs neither the repository nor a
worker. Writes after that backup are left behind. Nothing stops the other site's hosts: see to that
yourself.";

const FORCED: &str = "\
Nothing stops the other site, nor the promotion of another standby. This volume's next backup takes
the series from whichever has it.
";

/// The commands of `ballastctl volume` for a second site.
#[derive(Debug, Subcommand)]
pub enum StandbyCommand {
    /// End a volume's writes and make a final backup, so that a standby can take over
    Demote {
        /// Name or id
        volume: String,
        /// The repository, if the volume is backed up to several
        #[arg(long, value_name = "REPOSITORY")]
        to: Option<String>,
    },
    /// Give a standby, or a demoted volume, to hosts
    #[command(after_help = PROMOTE_HELP)]
    Promote {
        /// Name or id
        volume: String,
        /// After a disaster: do not wait for a final backup
        #[arg(long)]
        force: bool,
        /// As --force, but the backups stay the other volume's, and this one begins its own
        #[arg(long)]
        new_series: bool,
    },
    /// Make a volume the standby of another; what it holds now is kept as a snapshot
    Follow(Follow),
}

/// `ballastctl volume follow ...`
#[derive(Debug, Args)]
pub struct Follow {
    /// Name or id
    volume: String,
    /// REPOSITORY/NAME
    backups: String,
    /// Report it as behind when its data is older, such as 10m [default: 26h]
    #[arg(long, value_name = "TIME", value_parser = parse_age)]
    max_age: Option<u64>,
    /// Also if it is not encrypted, although the backups' volume is
    #[arg(long)]
    plain: bool,
    /// Also if the backups were never this volume's
    #[arg(long)]
    replace: bool,
}

pub fn parse_age(text: &str) -> Result<u64, &'static str> {
    parse_time(text).filter(|seconds| *seconds > 0).ok_or("give a time such as 10m, 6h or 2d")
}

pub async fn run(cli: &Cli, client: &Client, command: &StandbyCommand) -> Result<String, Failure> {
    match command {
        StandbyCommand::Demote { volume, to } => {
            let (volume, repository) = (volume.clone(), to.clone().unwrap_or_default());
            let request = v1::DemoteVolumeRequest { request_id: request_id(), volume, repository };
            jobs::follow(cli, client, client.demote_volume(request).await?, true).await
        }
        &StandbyCommand::Promote { ref volume, force, new_series } => {
            let (volume, force) = (volume.clone(), force || new_series);
            promote(cli, client, v1::PromoteVolumeRequest { volume, force, new_series }).await
        }
        StandbyCommand::Follow(Follow { volume, backups, max_age, plain, replace }) => {
            let request = v1::FollowBackupsRequest {
                volume: volume.clone(),
                backups: backups.clone(),
                plain: *plain,
                replace: *replace,
                max_age_seconds: *max_age,
            };
            let v1::FollowBackupsResponse { volume, kept_as } =
                client.follow_backups(request).await?;
            let volume = volume.ok_or(Failure::AnswerIncomplete("volume"))?.into();
            Ok(show(
                cli,
                &Following { volume, kept_as: Some(kept_as).filter(|name| !name.is_empty()) },
            ))
        }
    }
}

async fn promote(
    cli: &Cli,
    client: &Client,
    request: v1::PromoteVolumeRequest,
) -> Result<String, Failure> {
    let standby_of = |volume: v1::Volume| volume.backups.and_then(|backups| backups.standby);
    let mut standby = standby_of(rewrites::get(cli, client, &request.volume, true).await?);
    let (volume, time_ms) = loop {
        let answer = afresh(cli, client).promote_volume(request.clone()).await?;
        let volume = answer.volume.ok_or(Failure::AnswerIncomplete("volume"))?;
        let Some(job) = answer.job else {
            break (
                volume,
                answer.time_ms.or(standby
                    .as_ref()
                    .filter(|_| !request.force)
                    .and_then(|standby| standby.time_ms)),
            );
        };
        standby = standby_of(volume).or(standby);
        jobs::wait(cli, client, job).await?;
    };
    let running =
        volume.rollback.as_ref().filter(|rollback| rollback.phase() == v1::RollbackPhase::Running);
    let volume = match running.map(|rollback| rollback.number) {
        Some(number) => rolled_back(cli, client, &volume.id, number).await?,
        None => volume,
    };
    let mut series = volume.backups.iter().flat_map(|backups| &backups.series);
    let has_left = standby.as_ref().is_some_and(|was| series.all(|series| series.id != was.series));
    Ok(show(
        cli,
        &Promoted {
            has_left,
            volume: volume.into(),
            time_ms,
            was_standby: standby.is_some(),
            forced: request.force && !request.new_series,
        },
    ))
}

/// Waits until what a job has half written is undone.
async fn rolled_back(
    cli: &Cli,
    client: &Client,
    id: &str,
    number: u64,
) -> Result<v1::Volume, Failure> {
    let is_over = |volume: &v1::Volume| {
        let last = volume.rollback.as_ref().filter(|rollback| rollback.number >= number);
        last.is_some_and(|rollback| rollback.phase() != v1::RollbackPhase::Running)
    };
    let volume = rewrites::watch(cli, client, id, is_over).await?;
    match volume.rollback.as_ref().map(v1::Rollback::phase) {
        Some(v1::RollbackPhase::Abandoned) => Err(RewriteFailure::Abandoned(volume.name).into()),
        _ => Ok(volume),
    }
}

#[derive(Serialize)]
struct Promoted {
    volume: Volume,
    /// Of its data, if that is a backup's.
    time_ms: Option<u64>,
    was_standby: bool,
    forced: bool,
    /// Its backups begin a new series.
    has_left: bool,
}

#[derive(Serialize)]
struct Following {
    volume: Volume,
    kept_as: Option<String>,
}

/// A volume's part as a standby.
#[derive(Debug, Serialize)]
pub struct Standby {
    repository: String,
    series: String,
    pub demoted: bool,
    /// The backup that it has whole.
    backup: Option<u32>,
    time_ms: Option<u64>,
    snapshot: Option<String>,
    max_age_seconds: u64,
    problem: Option<String>,
}

impl From<v1::Standby> for Standby {
    fn from(it: v1::Standby) -> Self {
        let v1::Standby { repository, series, demoted, backup, time_ms, max_age_seconds, .. } = it;
        let [snapshot, problem] =
            [it.snapshot, it.problem].map(|text| Some(text).filter(|text| !text.is_empty()));
        Self { repository, series, demoted, backup, time_ms, snapshot, max_age_seconds, problem }
    }
}

impl Standby {
    /// Its lines in `volume show`.
    pub fn fields(&self) -> Vec<(&'static str, String)> {
        let series = format!("{}/{}", self.repository, self.series);
        if self.demoted {
            return vec![("Demoted", format!("no host may have it; its backups are {series}"))];
        }
        let data = match (self.time_ms, self.backup, &self.snapshot) {
            (Some(time_ms), Some(number), Some(snapshot)) => {
                format!("{}, backup {number}, as snapshot {snapshot}", show_time(time_ms))
            }
            (_, None, Some(snapshot)) => format!("still its own, as snapshot {snapshot}"),
            _ => "none yet".to_owned(),
        };
        let age = format!("{series}; behind after {}", show_seconds(self.max_age_seconds));
        let mut all = vec![("Standby of", age), ("Its data", data)];
        all.extend(self.problem.clone().map(|problem| ("Behind", problem)));
        all
    }
}

impl Answer for Promoted {
    fn text(&self) -> String {
        let name = &self.volume.name;
        let risk = match self.has_left {
            true => "Its backups begin a new series, and the other site keeps its own.\n",
            false if self.forced => FORCED,
            false => "",
        };
        match self.time_ms {
            _ if !self.was_standby => format!("volume {name} is no standby: hosts can have it\n"),
            Some(time_ms) => {
                format!(
                    "volume {name} is promoted, with the data of {}\n{risk}",
                    show_time(time_ms)
                )
            }
            None => format!("volume {name} is promoted, with all that it holds\n{risk}"),
        }
    }
}

impl Answer for Following {
    fn text(&self) -> String {
        let kept =
            self.kept_as.as_ref().map(|name| format!("; what it held is kept as snapshot {name}"));
        format!("volume {} is a standby{}\n", self.volume.name, kept.unwrap_or_default())
    }
}
