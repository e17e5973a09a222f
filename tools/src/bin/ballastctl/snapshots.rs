//! `ballastctl snapshot`: its command line, its requests, and how snapshots are shown.

use ballast_api::{Client, v1};
use ballast_block::show::show_size;
use clap::Subcommand;
use serde::Serialize;

use crate::cli::Cli;
use crate::confirm;
use crate::kinds::Named;
use crate::leases::{Released, server};
use crate::names::{natural_key, some_names};
use crate::once::{Kind, Once};
use crate::render::{Answer, or_dash};
use crate::run::{Failure, all, show};
use crate::snapshot_groups::{self, GroupCommand};
use ballast_tools::table::{fields, table};
use ballast_tools::time::show_time;

/// `ballastctl snapshot ...`
#[derive(Debug, Subcommand)]
pub enum SnapshotCommand {
    /// Keep a volume's contents as they are now
    #[command(after_help = CREATE_HELP)]
    Create {
        /// 1 to 63 of a-z, 0-9 and '-'; unique in the cluster
        name: String,
        /// The volume's name or id; several are cut at one moment, as a group
        #[arg(long, required = true, value_delimiter = ',')]
        volume: Vec<String>,
        /// Succeed if the volume has a snapshot or group of that name already, however old it is
        #[arg(long)]
        if_absent: bool,
        /// The default, which scripts for release 0.2.0 ask for
        #[arg(long, hide = true, conflicts_with = "if_absent")]
        new: bool,
    },
    /// List all snapshots, or those of a volume
    #[command(visible_alias = "ls", after_help = LIST_HELP)]
    List {
        /// The volume's name or id; a name also means deleted volumes that had it
        #[arg(long)]
        volume: Option<String>,
        /// Also deleted snapshots that still hold space, as those do that clones read
        #[arg(long)]
        all: bool,
    },
    /// Show a snapshot, its clones and its readers
    #[command(visible_alias = "get")]
    Show {
        /// Name or id
        snapshot: String,
    },
    /// List, show and delete groups of snapshots
    #[command(subcommand)]
    Group(GroupCommand),
    /// List what has changed since an older snapshot
    Diff(crate::diff::Diff),
    /// Delete a snapshot, for good; its clones stay, and one that is gone is no failure
    Delete {
        /// Name or id
        snapshot: String,
        /// Do not ask
        #[arg(long)]
        yes: bool,
        /// Also while hosts read it: their leases end
        #[arg(long)]
        force: bool,
    },
    /// Read all that a snapshot reads from the disks of its replicas, and repair what is damaged
    #[command(after_help = crate::cli::VERIFY_HELP)]
    Verify {
        /// Name or id
        snapshot: String,
    },
    /// Let a host read a snapshot, and print the NBD export that it is to open
    #[command(after_help = ATTACH_HELP)]
    Attach {
        /// Name or id
        snapshot: String,
        /// Who is to read it: letters, digits, '.', '-' and '_'
        #[arg(long)]
        host: String,
    },
    /// End a host's lease of a snapshot; one that is not there is no failure
    #[command(after_help = "Example:\n  ballastctl snapshot detach db-monday --host host-1")]
    Detach {
        /// Name or id
        snapshot: String,
        /// Whose
        #[arg(long)]
        host: String,
        /// Only the lease with this epoch
        #[arg(long, default_value_t = 0, hide_default_value = true)]
        epoch: u64,
    },
    /// Says which commands restore a snapshot
    #[command(hide = true, alias = "restore")]
    Rollback {
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        ignored: Vec<String>,
    },
}

const CREATE_HELP: &str = "\
Hosts go on meanwhile. The snapshot has every write that was acknowledged before the command, like a
disk after a power failure. For a group, writes wait a moment, and each snapshot is named
NAME-VOLUME.

Examples:
  ballastctl snapshot create db-monday --volume db
  ballastctl snapshot create shop-monday --volume shop-data --volume shop-log
  ballastctl volume rollback db --to db-monday
  ballastctl volume create db-again --from-snapshot db-monday";

const LIST_HELP: &str = "\
HELD is what the volume has overwritten or trimmed and no newer snapshot needs, on each replica.
Deleting a volume's oldest snapshot frees that much, deleting another one at most that much.";

const ATTACH_HELP: &str = "\
The volume's own leases and writers are not affected. The snapshot is not deleted while a host has a
lease of it.

Examples:
  ballastctl snapshot attach db-monday --host host-1
  nbdcopy nbd://10.0.0.1:10809/db@ro,lease=41,snapshot=db-monday db-monday.raw";

/// Does what the command line says; returns what to print.
pub async fn run(cli: &Cli, client: &Client, command: &SnapshotCommand) -> Result<String, Failure> {
    match command {
        SnapshotCommand::Create { name, volume, if_absent, .. } => {
            let [volume] = volume.as_slice() else {
                return snapshot_groups::create(cli, client, name, volume, *if_absent).await;
            };
            let once = Once::begin(client, Kind::Snapshot, name, *if_absent).await?;
            let (volume, name, request_id) =
                (volume.clone(), name.clone(), once.request_id.clone());
            let request = v1::CreateSnapshotRequest { volume, name, request_id };
            let answer =
                client.create_snapshot(request).await.map_err(|status| once.explain(status))?;
            let snapshot = given(answer.snapshot)?;
            let existed = once.judge(&snapshot.id, answer.existed)?;
            Ok(show(cli, &Created { snapshot, existed }))
        }
        SnapshotCommand::Group(it) => snapshot_groups::run(cli, client, it).await,
        SnapshotCommand::Diff(it) => crate::diff::run(cli, client, it).await,
        SnapshotCommand::List { volume, all: with_deleted } => {
            let request = v1::ListSnapshotsRequest {
                volume: volume.clone().unwrap_or_default(),
                with_space: true,
                with_deleted: *with_deleted,
                ..Default::default()
            };
            Ok(show(cli, &Snapshots { snapshots: all(client.all_snapshots(request).await?) }))
        }
        SnapshotCommand::Show { snapshot } => {
            let snapshot = snapshot.clone();
            let request = v1::GetSnapshotRequest { snapshot, fresh: false, with_space: true };
            let snapshot = given(client.get_snapshot(request).await?.snapshot)?;
            Ok(show(cli, &Detail { snapshot }))
        }
        SnapshotCommand::Delete { snapshot, force, .. } => {
            let request = v1::DeleteSnapshotRequest { snapshot: snapshot.clone(), force: *force };
            let answer = client.delete_snapshot(request).await?;
            if !answer.deleted {
                Named::Snapshot(snapshot).warn_of_deletion(client).await;
            }
            Ok(show(cli, &Deleted { deleted: answer.deleted, clones: answer.clones }))
        }
        SnapshotCommand::Verify { snapshot } => {
            crate::verify::run(cli, client, Named::Snapshot(snapshot)).await
        }
        SnapshotCommand::Attach { snapshot, host } => {
            Ok(show(cli, &attach(client, snapshot.clone(), host.clone()).await?))
        }
        SnapshotCommand::Detach { snapshot, host, epoch } => {
            let (snapshot, host) = (snapshot.clone(), host.clone());
            let request = v1::ReleaseSnapshotLeaseRequest { snapshot, host, epoch: *epoch };
            let released = client.release_snapshot_lease(request).await?.released;
            Ok(show(cli, &Released { released }))
        }
        SnapshotCommand::Rollback { .. } => Err(Failure::NoRollback),
    }
}

async fn attach(client: &Client, snapshot: String, host: String) -> Result<Granted, Failure> {
    let request = v1::AcquireSnapshotLeaseRequest { snapshot, host };
    let answer = client.acquire_snapshot_lease(request).await?;
    let lease = Reader::from(answer.lease.ok_or(Failure::AnswerIncomplete("lease"))?);
    let snapshot = given(answer.snapshot)?;
    // The name of a deleted volume may be another's by now.
    let volume = if snapshot.volume_deleted { &snapshot.volume_id } else { &snapshot.volume };
    let export = format!("{volume}@ro,lease={},snapshot={}", lease.epoch, snapshot.name);
    let uri = server(client).await.map(|server| format!("nbd://{server}/{export}"));
    Ok(Granted { snapshot, lease, export, uri })
}

fn given(snapshot: Option<v1::Snapshot>) -> Result<Snapshot, Failure> {
    snapshot.map(Snapshot::from).ok_or(Failure::AnswerIncomplete("snapshot"))
}

/// Asks the user to confirm deleting a snapshot.
pub fn confirm_delete(snapshot: &str) -> Result<(), Failure> {
    match confirm::confirm_delete_snapshot(snapshot).map_err(Failure::Terminal)? {
        confirm::Answer::Yes => Ok(()),
        confirm::Answer::No => Err(Failure::SnapshotNotConfirmed(snapshot.to_owned())),
        confirm::Answer::Nobody => Err(Failure::NobodyToAskForSnapshot(snapshot.to_owned())),
    }
}

/// A snapshot.
#[derive(Debug, Serialize)]
pub struct Snapshot {
    pub id: String,
    pub name: String,
    volume: String,
    volume_id: String,
    volume_deleted: bool,
    pub phase: &'static str,
    pub size_bytes: u64,
    held_bytes: Option<u64>,
    replicas: u32,
    created_at_ms: u64,
    clones: Vec<String>,
    leases: Vec<Reader>,
}

/// A host's lease of a snapshot.
#[derive(Debug, Serialize)]
struct Reader {
    host: String,
    epoch: u64,
    acquired_at_ms: u64,
}

/// `ballastctl snapshot create`.
#[derive(Debug, Serialize)]
struct Created {
    snapshot: Snapshot,
    /// The snapshot already existed and is unchanged.
    existed: bool,
}

/// `ballastctl snapshot list`.
#[derive(Debug, Serialize)]
struct Snapshots {
    snapshots: Vec<Snapshot>,
}

/// `ballastctl snapshot show`.
#[derive(Debug, Serialize)]
struct Detail {
    snapshot: Snapshot,
}

/// `ballastctl snapshot delete`.
#[derive(Debug, Serialize)]
pub struct Deleted {
    pub deleted: bool,
    /// The volumes that keep its space in use.
    pub clones: Vec<String>,
}

/// `ballastctl snapshot attach`.
#[derive(Debug, Serialize)]
struct Granted {
    snapshot: Snapshot,
    lease: Reader,
    /// The NBD export to open under this lease.
    export: String,
    /// The export's URI at one node; `null` if no address is known.
    uri: Option<String>,
}

impl From<v1::Snapshot> for Snapshot {
    fn from(it: v1::Snapshot) -> Self {
        let phase = match it.phase() {
            v1::SnapshotPhase::Unspecified => "unknown",
            v1::SnapshotPhase::Cutting => "cutting",
            v1::SnapshotPhase::Ready => "ready",
            v1::SnapshotPhase::Deleting if !it.clones.is_empty() => "kept-for-clones",
            v1::SnapshotPhase::Deleting => "deleting",
            v1::SnapshotPhase::Lost => "lost",
        };
        Self {
            phase,
            id: it.id,
            name: it.name,
            volume: it.volume,
            volume_id: it.volume_id,
            volume_deleted: it.volume_deleted,
            size_bytes: it.size_bytes,
            held_bytes: it.held_bytes,
            replicas: it.replicas,
            created_at_ms: it.created_at_ms,
            clones: it.clones,
            leases: all(it.leases),
        }
    }
}

impl From<v1::SnapshotLease> for Reader {
    fn from(it: v1::SnapshotLease) -> Self {
        Self { host: it.host, epoch: it.epoch, acquired_at_ms: it.acquired_at_ms }
    }
}

impl Snapshot {
    /// Its volume, in words.
    pub fn volume(&self) -> String {
        format!("{}{}", self.volume, if self.volume_deleted { " (deleted)" } else { "" })
    }

    fn fields(&self) -> String {
        let mut shown = vec![
            ("Name", self.name.clone()),
            ("Id", self.id.clone()),
            ("Volume", format!("{}, {}", self.volume(), self.volume_id)),
            ("Size", format!("{} ({} bytes)", show_size(self.size_bytes), self.size_bytes)),
            ("Held", or_dash(self.held_bytes.map(show_size))),
            ("Phase", self.phase.to_owned()),
            ("Created", show_time(self.created_at_ms)),
        ];
        if !self.clones.is_empty() {
            shown.push(("Clones", self.clones.join(", ")));
        }
        fields(&shown)
    }
}

impl Answer for Created {
    fn text(&self) -> String {
        let note = if self.existed { "\nIt was there already, and is unchanged.\n" } else { "" };
        self.snapshot.fields() + note
    }
}

impl Answer for Detail {
    fn text(&self) -> String {
        let Snapshot { leases, .. } = &self.snapshot;
        if leases.is_empty() {
            return self.snapshot.fields();
        }
        let row = |reader: &Reader| {
            [reader.host.clone(), reader.epoch.to_string(), show_time(reader.acquired_at_ms)]
        };
        let rows: Vec<_> = leases.iter().map(row).collect();
        format!("{}\n{}", self.snapshot.fields(), table(["READ BY", "EPOCH", "ACQUIRED"], &rows))
    }
}

impl Answer for Snapshots {
    fn text(&self) -> String {
        let row = |snapshot: &Snapshot| {
            [
                or_dash(Some(&snapshot.name).filter(|name| !name.is_empty())),
                snapshot.volume(),
                show_size(snapshot.size_bytes),
                or_dash(snapshot.held_bytes.map(show_size)),
                snapshot.phase.to_owned(),
                snapshot.clones.len().to_string(),
                snapshot.leases.len().to_string(),
                show_time(snapshot.created_at_ms),
                snapshot.id.clone(),
            ]
        };
        let header =
            ["NAME", "VOLUME", "SIZE", "HELD", "PHASE", "CLONES", "READERS", "CREATED", "ID"];
        let mut rows: Vec<_> = self.snapshots.iter().map(row).collect();
        // The sort is stable, so each volume's snapshots stay oldest first.
        rows.sort_by_cached_key(|[_, volume, ..]| natural_key(volume));
        table(header, &rows)
    }
}

impl Answer for Deleted {
    fn text(&self) -> String {
        match (self.deleted, self.clones.as_slice()) {
            (false, _) => "not there: nothing to delete\n".to_owned(),
            (true, []) => "deleted\n".to_owned(),
            (true, clones) => format!(
                "deleted; its space stays in use until its clones are deleted or flattened: {}\n",
                some_names(clones)
            ),
        }
    }
}

impl Answer for Granted {
    fn text(&self) -> String {
        let mut shown = vec![
            ("Snapshot", self.snapshot.name.clone()),
            ("Host", self.lease.host.clone()),
            ("Epoch", self.lease.epoch.to_string()),
            ("Acquired", show_time(self.lease.acquired_at_ms)),
            ("NBD export", self.export.clone()),
        ];
        shown.extend(self.uri.iter().map(|uri| ("NBD URI", uri.clone())));
        fields(&shown)
    }
}
