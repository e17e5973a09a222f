//! `ballastctl volume map`, `unmap` and `mapped`: their command lines and output.
//!
//! `ballast_attach::map` does the work, with the same devices as the CSI driver's.

use std::io::Write;
use std::path::PathBuf;

use ballast_api::Client;
use ballast_attach::address::{Address, parse_address, parse_socket};
use ballast_attach::map::{self, Condition, Made, MapError, Mappings, Wanted};
use ballast_attach::protocols::Nbd;
use ballast_block::show::show_size;
use clap::{Args, Subcommand};
use serde::Serialize;

use crate::cli::Cli;
use crate::render::Answer;
use crate::run::{all, endpoints, show};
use ballast_tools::table::table;

const MAP_HELP: &str = "\
Needs root. The device stays until `volume unmap`, and goes on at another node when its own is lost.
Run it again after a reboot, or to have the device grow to the volume's size. --timeout is for each step.

Example:
  mount \"$(ballastctl volume map db)\" /mnt";

/// The part of `ballastctl volume ...` that concerns this host.
#[derive(Debug, Subcommand)]
pub enum MapCommand {
    /// Make a volume a block device of this host, and print the device; again is no change
    #[command(after_help = MAP_HELP)]
    Map {
        /// Name or id
        volume: String,
        /// For reading only, beside other hosts that read
        #[arg(long)]
        read_only: bool,
        /// How it becomes a block device
        #[arg(long, value_enum, default_value_t = Nbd::Auto)]
        nbd: Nbd,
        /// Where this host reaches the nodes' NBD servers, if not where the cluster says
        #[arg(long, value_name = "HOST:PORT[,...]", value_delimiter = ',', value_parser = parse_address)]
        nbd_address: Vec<Address>,
        /// The Unix socket on which this host's storage node serves NBD, to try first
        #[arg(long, value_name = "PATH", value_parser = parse_socket)]
        nbd_socket: Option<Address>,
        #[command(flatten)]
        kept: Kept,
    },
    /// Take a volume's device away and give its lease back; one that is not mapped is no failure
    Unmap {
        /// Name, id or device
        volume: String,
        /// Make its requests fail, also if it is in use: what has not reached a node is lost
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        kept: Kept,
    },
    /// List the volumes that are mapped on this host
    Mapped(Kept),
}

/// Where mappings are kept.
#[derive(Debug, Args)]
pub struct Kept {
    /// Where this host keeps what is mapped; it must outlast a reboot
    #[arg(
        long,
        value_name = "DIR",
        env = "BALLAST_MAP_DIR",
        default_value = "/var/lib/ballast-map"
    )]
    state_dir: PathBuf,
}

/// Does what the command line says; returns what to print.
pub async fn run(cli: &Cli, client: &Client, command: &MapCommand) -> Result<String, MapError> {
    let mappings = |kept: &Kept| Mappings::new(&kept.state_dir, cli.timeout, client.certificates());
    match command {
        MapCommand::Map { volume, read_only, nbd, nbd_address, nbd_socket, kept } => {
            let wanted = Wanted {
                volume,
                read_only: *read_only,
                nbd: *nbd,
                addresses: nbd_address,
                socket: nbd_socket.as_ref(),
            };
            let made = mappings(kept)?.map(&endpoints(cli), &wanted).await?;
            // The mapping succeeded even if the warning cannot be printed.
            let _ = warn(&made, *nbd, nbd_socket.as_ref());
            Ok(show(cli, &Mapped { mapping: made.mapping.into() }))
        }
        MapCommand::Unmap { volume, force, kept } => {
            let unmapped = mappings(kept)?.unmap(&cli.endpoint, volume, *force).await?;
            Ok(show(cli, &Unmapped { unmapped }))
        }
        MapCommand::Mapped(kept) => {
            Ok(show(cli, &List { mappings: all(mappings(kept)?.list().await?) }))
        }
    }
}

fn warn(made: &Made, asked: Nbd, socket: Option<&Address>) -> std::io::Result<()> {
    let mut errors = std::io::stderr();
    if let Some(path) = socket.and_then(Address::socket)
        && let Err(error) = std::os::unix::net::UnixStream::connect(path)
    {
        writeln!(
            errors,
            "warning: {} does not answer ({error}), so the device uses TCP: see `listen.nbd` of \
             this host's node, then unmap and map again",
            path.display()
        )?;
    }
    if !made.mapping.kernel && asked == Nbd::Auto {
        writeln!(
            errors,
            "warning: mapped through FUSE, which can hang when memory is short: for production, \
             install the kernel's nbd module, unmap and map again"
        )?;
    }
    if made.lacks_spare {
        writeln!(
            errors,
            "warning: no second node answers among {}, so the device waits if its node is lost: \
             unless the others are only down, unmap and map again with all nodes in --endpoint or \
             --nbd-address",
            made.mapping.addresses.join(", ")
        )?;
    }
    Ok(())
}

#[derive(Debug, Serialize)]
struct Mapping {
    volume: String,
    volume_id: String,
    /// `null`, like `size_bytes`, if there is no device.
    device: Option<String>,
    size_bytes: Option<u64>,
    read_only: bool,
    state: &'static str,
    nbd: &'static str,
    nbd_addresses: Vec<String>,
    /// As in `lease list`.
    host: String,
    epoch: u64,
}

/// `ballastctl volume map`.
#[derive(Debug, Serialize)]
struct Mapped {
    mapping: Mapping,
}

/// `ballastctl volume unmap`.
#[derive(Debug, Serialize)]
struct Unmapped {
    unmapped: bool,
}

/// `ballastctl volume mapped`.
#[derive(Debug, Serialize)]
struct List {
    mappings: Vec<Mapping>,
}

impl From<map::Mapping> for Mapping {
    fn from(it: map::Mapping) -> Self {
        Self {
            volume: it.volume,
            volume_id: it.volume_id,
            device: it.device.map(|device| device.display().to_string()),
            size_bytes: it.size_bytes,
            read_only: it.read_only,
            state: match it.condition {
                Condition::Mapped => "mapped",
                Condition::NoSupervisor => "no-keeper",
                Condition::LeaseEnded => "lease-ended",
                Condition::Down => "down",
            },
            nbd: if it.kernel { "kernel" } else { "fuse" },
            nbd_addresses: it.addresses,
            host: it.holder,
            epoch: it.epoch,
        }
    }
}

impl Answer for Mapped {
    /// Prints only the device, for use in scripts.
    fn text(&self) -> String {
        format!("{}\n", self.mapping.device.as_deref().unwrap_or_default())
    }
}

impl Answer for Unmapped {
    fn text(&self) -> String {
        let text = if self.unmapped { "unmapped" } else { "not mapped here: nothing to unmap" };
        format!("{text}\n")
    }
}

impl Answer for List {
    fn text(&self) -> String {
        let row = |mapping: &Mapping| {
            [
                mapping.volume.clone(),
                mapping.device.clone().unwrap_or_else(|| "-".to_owned()),
                mapping.size_bytes.map_or_else(|| "-".to_owned(), show_size),
                if mapping.read_only { "read-only" } else { "read-write" }.to_owned(),
                mapping.state.to_owned(),
                mapping.host.clone(),
            ]
        };
        let header = ["VOLUME", "DEVICE", "SIZE", "ACCESS", "STATE", "LEASED TO"];
        table(header, &self.mappings.iter().map(row).collect::<Vec<_>>())
    }
}
