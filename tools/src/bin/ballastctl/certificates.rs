//! `ballastctl cluster init-ca` and `cluster issue`. They work on files, and ask no node.

use std::path::PathBuf;
use std::time::{Duration, UNIX_EPOCH};

use ballast_block::ClusterId;
use ballast_secure::{Authority, Identity, Key, Order, Role};
use clap::Args;
use serde::Serialize;

use crate::cli::Cli;
use crate::render::Answer;
use crate::run::{Failure, show};
use ballast_tools::time::show_time;

const DAY_SECONDS: u64 = 24 * 3600;

/// Of `cluster init-ca`.
#[derive(Debug, Args)]
#[command(
    after_help = "Whoever has that folder can get at every volume: keep it off the nodes.\n\n\
    Example:\n  ballastctl cluster init-ca --cluster 0f2b5c3e-7a4d-4c1b-9e56-3d8f0a6b7c21 --out ca"
)]
pub struct InitCa {
    /// The cluster's id: `cluster` in the nodes' files
    #[arg(long, value_name = "UUID")]
    cluster: uuid::Uuid,
    /// The folder for its certificate and key
    #[arg(long, value_name = "DIR")]
    out: PathBuf,
}

/// Of `cluster issue`.
#[derive(Debug, Args)]
#[command(
    after_help = "Example:\n  ballastctl cluster issue node node-a --address 10.0.0.1 --ca ca --out node-a"
)]
pub struct Issue {
    /// node, host, admin, reader, controller or backup
    role: Role,
    /// The node's name, the host's as in its leases, or that of a person or program
    name: String,
    /// The folder that `cluster init-ca` has made
    #[arg(long, value_name = "DIR")]
    ca: PathBuf,
    /// The folder for ca.pem, cert.pem and key.pem; the CAs that it has stay trusted
    #[arg(long, value_name = "DIR")]
    out: PathBuf,
    /// An IP address or name of the node, for clients that check it, such as QEMU; may be repeated
    #[arg(long, value_name = "HOST", value_delimiter = ',')]
    address: Vec<String>,
    /// How long it lasts
    #[arg(long, default_value_t = 365, value_parser = clap::value_parser!(u64).range(1..=3650))]
    days: u64,
}

#[derive(Serialize)]
#[serde(untagged)]
enum Made {
    Authority { cluster_id: String, folder: String },
    Certificate { identity: String, expires_at_ms: u64, folder: String },
}

impl Answer for Made {
    fn text(&self) -> String {
        match self {
            Self::Authority { cluster_id, folder } => {
                format!("made a CA for cluster {cluster_id} in {folder}: keep it off the nodes\n")
            }
            Self::Certificate { identity, expires_at_ms, folder } => {
                format!(
                    "{folder} has a certificate for {identity} until {}\n",
                    show_time(*expires_at_ms)
                )
            }
        }
    }
}

fn now() -> u64 {
    UNIX_EPOCH.elapsed().map_or(0, |since| since.as_secs())
}

pub fn init_ca(cli: &Cli, InitCa { cluster, out }: &InitCa) -> Result<String, Failure> {
    Authority::new(ClusterId(*cluster), Key::generate()?, now())?.write(out)?;
    let (cluster_id, folder) = (cluster.to_string(), out.display().to_string());
    Ok(show(cli, &Made::Authority { cluster_id, folder }))
}

pub fn issue(cli: &Cli, it: &Issue) -> Result<String, Failure> {
    let (identity, lifetime) = (Identity::new(it.role, &it.name)?, it.days * DAY_SECONDS);
    let (addresses, issued) = (it.address.clone(), now());
    let order = Order { identity, addresses, issued, lifetime: Duration::from_secs(lifetime) };
    Authority::read(&it.ca)?.issue(&order, &Key::generate()?)?.write(&it.out)?;
    let (identity, folder) = (order.identity.to_string(), it.out.display().to_string());
    Ok(show(
        cli,
        &Made::Certificate { identity, expires_at_ms: (issued + lifetime) * 1000, folder },
    ))
}
