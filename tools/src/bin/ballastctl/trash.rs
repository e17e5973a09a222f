//! `ballastctl trash`, and the cluster's time for it.

use ballast_api::{Client, v1};
use ballast_block::attributes::Attribute;
use ballast_block::show::{show_seconds, show_size};
use clap::Subcommand;
use serde::Serialize;
use tonic::Status;

use crate::attributes::checked;
use crate::cli::Cli;
use crate::record::{Deleted, Volume};
use crate::render::{Answer, or_dash};
use crate::run::{Failure, show};
use ballast_tools::table::table;
use ballast_tools::time::show_time;

/// `ballastctl trash ...`
#[derive(Debug, Subcommand)]
pub enum TrashCommand {
    /// List the deleted volumes that can be restored
    #[command(visible_alias = "ls")]
    List,
    /// Bring a volume back, with its id, its data and its attributes
    Restore {
        /// Its id, or the name that it had
        volume: String,
        /// Another name, if its own is taken
        #[arg(long, value_name = "NEW", value_parser = clap::builder::NonEmptyStringValueParser::new())]
        name: Option<String>,
    },
    /// Delete a volume in the trash for good, and free its space
    Purge {
        /// Its id, or the name that it had
        volume: String,
        /// Do not ask
        #[arg(long)]
        yes: bool,
    },
}

/// `ballastctl cluster set ...`
#[derive(Debug, Subcommand)]
pub enum Setting {
    /// Have the trash keep every volume that is deleted from now on; `trash list` shows the time
    KeepDeleted {
        /// For how long at least: 24h, 7d, or 0
        #[arg(value_parser = checked(Attribute::KeepDeleted))]
        time: String,
    },
}

#[derive(Default, Serialize)]
struct Trash {
    volumes: Vec<Trashed>,
    #[serde(flatten)]
    time: KeepDeleted,
}

#[derive(Default, Serialize)]
struct KeepDeleted {
    keep_deleted_seconds: u64,
}

#[derive(Serialize)]
struct Trashed {
    #[serde(flatten)]
    volume: Volume,
    seconds_left: u64,
}

#[derive(Serialize)]
struct Restored {
    volume: Volume,
}

pub async fn run(cli: &Cli, client: &Client, command: &TrashCommand) -> Result<String, Failure> {
    match command {
        TrashCommand::List => Ok(show(cli, &list(client).await?)),
        TrashCommand::Restore { volume, name } => {
            // Only a request by id can be repeated at another node.
            let volume = match &list(client).await?.ids_of(volume)[..] {
                [id] => id.clone(),
                _ => volume.clone(),
            };
            let request =
                v1::RestoreVolumeRequest { volume, name: name.clone().unwrap_or_default() };
            let volume = client.restore_volume(request).await?.volume;
            Ok(show(
                cli,
                &Restored { volume: volume.ok_or(Failure::AnswerIncomplete("volume"))?.into() },
            ))
        }
        TrashCommand::Purge { volume, .. } => {
            let request = v1::DeleteVolumeRequest { volume: volume.clone() };
            let answer = client.purge_volume(request).await?;
            if !answer.deleted {
                eprintln!(
                    "warning: the trash has no volume {volume:?}: see `ballastctl trash list`"
                );
            }
            Ok(show(cli, &Deleted::from(answer)))
        }
    }
}

pub async fn set(cli: &Cli, client: &Client, setting: &Setting) -> Result<String, Failure> {
    let Setting::KeepDeleted { time } = setting;
    client.set_keep_deleted(v1::SetKeepDeletedRequest { time: time.clone() }).await?;
    let seconds = Attribute::KeepDeleted.parse(time).expect("the flag's parser has checked it");
    Ok(show(cli, &KeepDeleted { keep_deleted_seconds: seconds.unwrap_or(0) }))
}

/// Whether the trash is known to have a volume of that name or id.
pub async fn has(client: &Client, volume: &str) -> bool {
    list(client).await.is_ok_and(|trash| !trash.ids_of(volume).is_empty())
}

async fn list(client: &Client) -> Result<Trash, Status> {
    let (mut trash, mut page_token) = (Trash::default(), String::new());
    loop {
        let page = client.list_trash(v1::ListVolumesRequest { page_size: 0, page_token }).await?;
        let one = |trashed: v1::TrashedVolume| {
            Some(Trashed { volume: trashed.volume?.into(), seconds_left: trashed.seconds_left })
        };
        trash.volumes.extend(page.volumes.into_iter().filter_map(one));
        trash.time.keep_deleted_seconds = page.keep_deleted_seconds;
        page_token = page.next_page_token;
        if page_token.is_empty() {
            return Ok(trash);
        }
    }
}

impl Trash {
    fn ids_of(&self, name_or_id: &str) -> Vec<String> {
        let all = self.volumes.iter().map(|trashed| &trashed.volume);
        all.filter(|volume| volume.name == name_or_id || volume.id == name_or_id)
            .map(|volume| volume.id.clone())
            .collect()
    }
}

/// To the second, which tells volumes of one name apart by when they were deleted.
fn show_left(seconds: u64) -> String {
    let (days, hours) = (seconds / 86_400, seconds / 3600 % 24);
    format!("{days}d {hours:02}:{:02}:{:02}", seconds / 60 % 60, seconds % 60)
}

impl Answer for Trash {
    fn text(&self) -> String {
        let row = |Trashed { volume, seconds_left }: &Trashed| {
            [
                volume.id.clone(),
                volume.name.clone(),
                or_dash(volume.profile.claim.as_ref()),
                show_size(volume.size_bytes),
                or_dash(volume.used_bytes.map(show_size)),
                show_time(volume.created_at_ms),
                volume.profile.worst().unwrap_or(volume.health).to_owned(),
                show_left(*seconds_left),
            ]
        };
        let header = ["ID", "NAME", "CLAIM", "SIZE", "USED", "CREATED", "HEALTH", "PURGED IN"];
        format!(
            "{}\n{}",
            table(header, &Vec::from_iter(self.volumes.iter().map(row))),
            self.time.text()
        )
    }
}

impl Answer for KeepDeleted {
    fn text(&self) -> String {
        match self.keep_deleted_seconds {
            0 => {
                "A volume that is deleted is kept only if it has its own keepDeleted.\n".to_owned()
            }
            seconds => format!(
                "Every volume that is deleted is kept for at least {}.\n",
                show_seconds(seconds)
            ),
        }
    }
}

impl Answer for Restored {
    fn text(&self) -> String {
        let Volume { name, profile, health, .. } = &self.volume;
        let next = profile.claim.as_ref().map(|_| {
            format!("For its claim: ballastctl volume manifest {name} | kubectl apply -f -\n")
        });
        format!("volume {name} is restored; its health is {health}\n{}", next.unwrap_or_default())
    }
}
