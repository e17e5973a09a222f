//! Groups of snapshots: `ballastctl snapshot group`, and `snapshot create` with several volumes.

use ballast_api::{rpc, v1};
use ballast_block::show::show_size;
use ballast_tools::table::fields;
use ballast_tools::time::show_time;
use clap::Subcommand;

use super::snapshot::{deleted_text, volume_name};
use crate::context::Context;
use crate::failure::{Failure, required};
use crate::lookup::Kind;
use crate::once::Once;
use crate::output::{existed_note, object, some_names, table};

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

impl GroupCommand {
    pub async fn run(&self, cx: &Context) -> Result<String, Failure> {
        match self {
            Self::List => {
                let request = v1::ListSnapshotGroupsRequest::default();
                let groups = cx.client.all_pages::<rpc::ListSnapshotGroups>(request).await?.groups;
                Ok(cx.show(&object!(groups), || table(&groups)))
            }
            Self::Show { group } => {
                let request = v1::GetSnapshotGroupRequest { group: group.clone(), fresh: false };
                let answer = cx.client.get_snapshot_group(request).await?;
                let group = required(answer.group.as_ref(), "group")?;
                Ok(cx.show(&answer, || detail(group)))
            }
            Self::Delete { group, force, .. } => {
                let request =
                    v1::DeleteSnapshotGroupRequest { group: group.clone(), force: *force };
                let answer = cx.client.delete_snapshot_group(request).await?;
                Ok(cx.show(&answer, || deleted_text(answer.deleted, &answer.clones)))
            }
        }
    }
}

/// Takes snapshots of the volumes at one moment.
pub async fn create(
    cx: &Context,
    name: &str,
    volumes: &[String],
    if_absent: bool,
) -> Result<String, Failure> {
    let once = Once::begin(&cx.client, Kind::Group, name, if_absent).await?;
    let (name, volumes, request_id) = (name.to_owned(), volumes.to_vec(), once.request_id.clone());
    let request = v1::CreateSnapshotGroupRequest { name, volumes, request_id };
    let answer =
        cx.client.create_snapshot_group(request).await.map_err(|status| once.explain(status))?;
    let group = required(answer.group, "group")?;
    let existed = once.judge(&group.id, answer.existed)?;
    Ok(cx.show(&object!(group, existed), || detail(&group) + existed_note(existed)))
}

/// How many members can be restored.
fn count(group: &v1::SnapshotGroup) -> String {
    let ready = group
        .snapshots
        .iter()
        .filter(|snapshot| snapshot.phase() == v1::SnapshotPhase::Ready)
        .count();
    match group.snapshots.len() + group.deleted_snapshot_ids.len() {
        taken if taken == ready => ready.to_string(),
        taken => format!("{ready} of {taken}"),
    }
}

fn detail(group: &v1::SnapshotGroup) -> String {
    let head = fields(&[
        ("Group", group.name.clone()),
        ("Id", group.id.clone()),
        ("Snapshots", count(group)),
        ("Created", show_time(group.created_at_ms)),
    ]);
    let members = table! { for snapshot in &group.snapshots;
        "SNAPSHOT" => snapshot.name,
        "VOLUME" => volume_name(snapshot),
        "SIZE" => show_size(snapshot.size_bytes),
        "PHASE" => snapshot.phase_name(),
        "ID" => snapshot.id,
    };
    format!("{head}\n{members}")
}

fn table(groups: &[v1::SnapshotGroup]) -> String {
    table! { for group in groups;
        "NAME" => group.name,
        "SNAPSHOTS" => count(group),
        "VOLUMES" => some_names(&Vec::from_iter(group.snapshots.iter().map(volume_name))),
        "CREATED" => show_time(group.created_at_ms),
        "ID" => group.id,
    }
}
