//! Groups of snapshots: `ballastctl snapshot group`, and `snapshot create` with several volumes.

use ballast_api::{Client, v1};
use ballast_block::show::show_size;
use ballast_tools::table::{fields, table};
use ballast_tools::time::show_time;
use clap::Subcommand;
use serde::Serialize;

use crate::cli::Cli;
use crate::names::some_names;
use crate::once::{Kind, Once};
use crate::render::Answer;
use crate::run::{Failure, all, show};
use crate::snapshots::{Deleted, Snapshot};

/// `ballastctl snapshot group ...`
#[derive(Debug, Subcommand)]
pub enum GroupCommand {
    /// List all groups
    #[command(visible_alias = "ls")]
    List,
    /// Show a group and its snapshots
    #[command(visible_alias = "get")]
    Show {
        /// Name or id
        group: String,
    },
    /// Delete all snapshots of a group, for good; their clones stay, and one that is gone is no
    /// failure
    Delete {
        /// Name or id
        group: String,
        /// Do not ask
        #[arg(long)]
        yes: bool,
        /// Also while hosts read them: their leases end
        #[arg(long)]
        force: bool,
    },
}

/// Does what the command line says; returns what to print.
pub async fn run(cli: &Cli, client: &Client, command: &GroupCommand) -> Result<String, Failure> {
    match command {
        GroupCommand::List => Ok(show(cli, &Groups { groups: all(list(client).await?) })),
        GroupCommand::Show { group } => {
            let request = v1::GetSnapshotGroupRequest { group: group.clone(), fresh: false };
            let group = given(client.get_snapshot_group(request).await?.group)?;
            Ok(show(cli, &Detail { group }))
        }
        GroupCommand::Delete { group, force, .. } => {
            let request = v1::DeleteSnapshotGroupRequest { group: group.clone(), force: *force };
            let answer = client.delete_snapshot_group(request).await?;
            Ok(show(cli, &Deleted { deleted: answer.deleted, clones: answer.clones }))
        }
    }
}

/// Cuts the volumes at one moment.
pub async fn create(
    cli: &Cli,
    client: &Client,
    name: &str,
    volumes: &[String],
    if_absent: bool,
) -> Result<String, Failure> {
    let once = Once::begin(client, Kind::Group, name, if_absent).await?;
    let (name, volumes, request_id) = (name.to_owned(), volumes.to_vec(), once.request_id.clone());
    let request = v1::CreateSnapshotGroupRequest { name, volumes, request_id };
    let answer =
        client.create_snapshot_group(request).await.map_err(|status| once.explain(status))?;
    let group = given(answer.group)?;
    let existed = once.judge(&group.id, answer.existed)?;
    Ok(show(cli, &Created { group, existed }))
}

async fn list(client: &Client) -> Result<Vec<v1::SnapshotGroup>, Failure> {
    let (mut groups, mut request) = (Vec::new(), v1::ListSnapshotGroupsRequest::default());
    loop {
        let page = client.list_snapshot_groups(request.clone()).await?;
        groups.extend(page.groups);
        if page.next_page_token.is_empty() {
            return Ok(groups);
        }
        if page.next_page_token == request.page_token {
            return Err(Failure::AnswerIncomplete("end of the list"));
        }
        request.page_token = page.next_page_token;
    }
}

fn given(group: Option<v1::SnapshotGroup>) -> Result<Group, Failure> {
    group.map(Group::from).ok_or(Failure::AnswerIncomplete("group"))
}

/// A group of snapshots.
#[derive(Debug, Serialize)]
struct Group {
    id: String,
    name: String,
    created_at_ms: u64,
    snapshots: Vec<Snapshot>,
    /// The members that were deleted alone.
    deleted_snapshot_ids: Vec<String>,
}

/// `ballastctl snapshot create` with several volumes.
#[derive(Debug, Serialize)]
struct Created {
    group: Group,
    /// The group already existed and is unchanged.
    existed: bool,
}

/// `ballastctl snapshot group list`.
#[derive(Debug, Serialize)]
struct Groups {
    groups: Vec<Group>,
}

/// `ballastctl snapshot group show`.
#[derive(Debug, Serialize)]
struct Detail {
    group: Group,
}

impl From<v1::SnapshotGroup> for Group {
    fn from(it: v1::SnapshotGroup) -> Self {
        let v1::SnapshotGroup { id, name, created_at_ms, snapshots, deleted_snapshot_ids } = it;
        Self { id, name, created_at_ms, snapshots: all(snapshots), deleted_snapshot_ids }
    }
}

impl Group {
    /// How many members can be restored.
    fn count(&self) -> String {
        let ready = self.snapshots.iter().filter(|snapshot| snapshot.phase == "ready").count();
        match self.snapshots.len() + self.deleted_snapshot_ids.len() {
            taken if taken == ready => ready.to_string(),
            taken => format!("{ready} of {taken}"),
        }
    }

    fn text(&self) -> String {
        let shown = [
            ("Group", self.name.clone()),
            ("Id", self.id.clone()),
            ("Snapshots", self.count()),
            ("Created", show_time(self.created_at_ms)),
        ];
        let row = |snapshot: &Snapshot| {
            let (size, phase) = (show_size(snapshot.size_bytes), snapshot.phase.to_owned());
            [snapshot.name.clone(), snapshot.volume(), size, phase, snapshot.id.clone()]
        };
        let rows = Vec::from_iter(self.snapshots.iter().map(row));
        let header = ["SNAPSHOT", "VOLUME", "SIZE", "PHASE", "ID"];
        format!("{}\n{}", fields(&shown), table(header, &rows))
    }
}

impl Answer for Created {
    fn text(&self) -> String {
        let note = if self.existed { "\nIt was there already, and is unchanged.\n" } else { "" };
        self.group.text() + note
    }
}

impl Answer for Detail {
    fn text(&self) -> String {
        self.group.text()
    }
}

impl Answer for Groups {
    fn text(&self) -> String {
        let row = |group: &Group| {
            let volumes = some_names(&Vec::from_iter(group.snapshots.iter().map(Snapshot::volume)));
            [
                group.name.clone(),
                group.count(),
                volumes,
                show_time(group.created_at_ms),
                group.id.clone(),
            ]
        };
        let rows = Vec::from_iter(self.groups.iter().map(row));
        table(["NAME", "SNAPSHOTS", "VOLUMES", "CREATED", "ID"], &rows)
    }
}
