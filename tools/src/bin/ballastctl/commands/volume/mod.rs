//! `ballastctl volume`.

mod attributes;
mod create;
mod manifest;
mod map;
mod replicas;
mod rewrite;
mod standby;
pub mod text;

use ballast_api::v1;
use clap::Subcommand;
use serde::Serialize;

use super::lease::{AcquireLease, ReleaseLease};
use super::{top, verify};
use crate::amounts::parse_size;
use crate::context::{Context, Found};
use crate::failure::{Failure, required};
use crate::load::Throttled;
use crate::lookup::Named;
use crate::output::{node_name, object};
use crate::prompt::{self, Prompt};

const ATTACH_EXAMPLES: &str = "\
Examples:
  ballastctl volume attach db --host host-1
  nbdinfo nbd://10.0.0.1:10809/db@ro,lease=41";

#[derive(Debug, Subcommand)]
pub enum VolumeCommand {
    /// Create a volume, empty, as a clone or from a backup
    Create(Box<create::Create>),
    /// List all volumes
    #[command(visible_alias = "ls")]
    List,
    /// Show a volume and its replicas
    #[command(visible_alias = "get")]
    Show {
        /// Name or id
        volume: String,
    },
    /// Print a PersistentVolume for a volume, and its claim
    Manifest(manifest::Manifest),
    /// Delete a volume, for good unless the trash keeps it; its snapshots and clones stay, and one
    /// that is gone is no failure. Refused while it is leased or a client writes to it
    Delete {
        /// Name or id
        volume: String,
        /// Do not ask
        #[arg(long)]
        yes: bool,
    },
    /// Grow a volume
    #[command(after_help = "Example:\n  ballastctl volume resize db --size 200GiB")]
    Resize {
        /// Name or id
        volume: String,
        /// The new size, such as 200GiB; not under the one it has
        #[arg(long, value_parser = parse_size, allow_hyphen_values = true)]
        size: u64,
    },
    /// Give a volume the contents of one of its snapshots; what it holds now is kept as a snapshot
    Rollback(rewrite::Rollback),
    /// Copy into a clone what it reads from its source, so that the source's space can be freed
    Flatten(rewrite::Flatten),
    /// Write a volume anew under a new data key; a plain one becomes encrypted
    Rekey(rewrite::Rekey),
    /// Change a volume's limits, number of replicas, class of disks or time in the trash
    Set(replicas::Set),
    /// Move one of a volume's replicas to another node
    Move(replicas::Move),
    /// Make a node's replica the leader of a volume
    MoveLeader {
        /// Name or id
        volume: String,
        /// The node's name or number
        #[arg(long)]
        node: String,
        /// Keep it there when hosts attach elsewhere, and bring it back after the node's restarts;
        /// the command without this ends that
        #[arg(long)]
        stay: bool,
    },
    /// Read all that a volume reads from the disks of all its replicas, repair what is damaged, and
    /// compare them
    #[command(after_help = verify::HELP)]
    Verify {
        /// Name or id
        volume: String,
    },
    /// Let a host use a volume, and print how it connects by NVMe or NBD: as `lease acquire`
    #[command(after_help = ATTACH_EXAMPLES)]
    Attach(AcquireLease),
    /// End a host's use of a volume: as `lease release`
    #[command(after_help = "Example:\n  ballastctl volume detach db --host host-1")]
    Detach(ReleaseLease),
    #[command(flatten)]
    Standby(standby::StandbyCommand),
    #[command(flatten)]
    Map(map::MapCommand),
}

impl VolumeCommand {
    pub fn prompt(&self) -> Option<Prompt<'_>> {
        match self {
            Self::Delete { volume, yes: false } => Some(prompt::volume_deletion(volume)),
            Self::Rollback(rollback) => rollback.prompt(),
            _ => None,
        }
    }

    /// The volume or snapshot that must exist for the command.
    pub fn subject(&self) -> Option<Named<'_>> {
        match self {
            Self::Create(create) => create.subject(),
            Self::Flatten(rewrite::Flatten { volume, .. })
            | Self::Rekey(rewrite::Rekey { volume, .. })
            | Self::Set(replicas::Set { volume, .. })
            | Self::Move(replicas::Move { volume, .. })
            | Self::Manifest(manifest::Manifest { volume, .. })
            | Self::Attach(AcquireLease { volume, .. })
            | Self::Show { volume }
            | Self::Verify { volume }
            | Self::Resize { volume, .. } => Some(Named::Volume(volume)),
            _ => None,
        }
    }

    pub async fn run(&self, cx: &Context) -> Result<String, Failure> {
        match self {
            Self::List => {
                let volumes = cx.client.all_volumes().await?;
                Ok(cx.show_named(&object!(volumes), || text::table(&volumes)).await)
            }
            Self::Show { volume } => show(cx, volume).await,
            Self::Delete { volume, .. } => {
                let request = v1::DeleteVolumeRequest { volume: volume.clone() };
                let answer = cx.client.delete_volume(request).await?;
                if !answer.deleted {
                    Named::Volume(volume).warn_of_deletion(&cx.client).await;
                }
                Ok(cx.show(&answer, || text::deleted(&answer)))
            }
            Self::Resize { volume, size } => {
                let request = v1::ResizeVolumeRequest { volume: volume.clone(), size_bytes: *size };
                let answer = cx.client.resize_volume(request).await?;
                let volume = required(answer.volume.as_ref(), "volume")?;
                Ok(cx.show_named(&answer, || text::summary(volume)).await)
            }
            Self::MoveLeader { volume, node, stay } => {
                let request = v1::MoveLeaderRequest {
                    volume: volume.clone(),
                    node: node.clone(),
                    stay: *stay,
                };
                let answer = cx.client.move_leader(request).await?;
                let text = || format!("{} leads\n", node_name(answer.leader_node));
                Ok(cx.show_named(&answer, text).await)
            }
            Self::Verify { volume } => verify::run(cx, Named::Volume(volume)).await,
            Self::Create(command) => command.run(cx).await,
            Self::Manifest(command) => command.run(cx).await,
            Self::Rollback(command) => command.run(cx).await,
            Self::Flatten(command) => command.run(cx).await,
            Self::Rekey(command) => command.run(cx).await,
            Self::Set(command) => command.run(cx).await,
            Self::Move(command) => command.run(cx).await,
            Self::Attach(command) => command.run(cx).await,
            Self::Detach(command) => command.run(cx).await,
            Self::Standby(command) => command.run(cx).await,
            Self::Map(command) => command.run(cx).await,
        }
    }
}

async fn show(cx: &Context, volume: &str) -> Result<String, Failure> {
    #[derive(Serialize)]
    struct Shown<'a> {
        #[serde(flatten)]
        found: &'a v1::GetVolumeResponse,
        throttled: Option<Throttled>,
    }
    let Found { volume, answer: found } = &Found::read(&cx.client, volume, false).await?;
    let throttled = top::throttled(cx, volume).await;
    let note = throttled.map_or_default(|throttled| {
        format!("\nHeld back by its {} of the time\n", throttled.text())
    });
    Ok(cx.show_named(&Shown { found, throttled }, || text::detail(volume, found) + &note).await)
}
