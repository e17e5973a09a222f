//! `ballastctl lease`, `volume attach` and `volume detach`.

use std::time::Instant;

use ballast_api::json::non_empty;
use ballast_api::{Client, v1};
use ballast_attach::names::export_name;
use ballast_tools::table::fields;
use ballast_tools::time::show_time;
use clap::{Args, Subcommand, ValueEnum};
use tonic::{Code, Status};

use super::{cluster, connect};
use crate::context::{Context, get_volume};
use crate::failure::{Failure, required};
use crate::output::{access, object, or_dash, present, some_names, table};
use crate::prompt::Prompt;

const ACQUIRE_EXAMPLES: &str = "\
Modes: single-node-writer, single-node-multi-writer, single-node-publisher, readers, writers.
Readers stand beside readers, and writers (of raw blocks) beside writers; else one host has it alone.

--force ends the leases that are in the way. Their hosts need not be reachable, and what they still
write is refused. A file system that is mounted there loses what it had not written yet.

Examples:
  ballastctl lease acquire db --host host-1
  ballastctl lease acquire db --host host-2 --force --reason 'host-1 is cut off'
  ballastctl lease acquire data --host host-3 --mode readers";

#[derive(Debug, Subcommand)]
pub enum LeaseCommand {
    /// List all leases, or those of a volume or a host
    #[command(after_help = "Example:\n  ballastctl lease list --host host-1")]
    #[command(visible_alias = "ls")]
    List {
        /// The volume's name or id
        #[arg(long)]
        volume: Option<String>,
        /// The host's name
        #[arg(long)]
        host: Option<String>,
    },
    /// Let a host use a volume; the same host, mode and access again is no change
    #[command(after_help = ACQUIRE_EXAMPLES)]
    Acquire(AcquireLease),
    /// End a host's lease; one that is not there is no failure
    #[command(after_help = "What the host still writes is refused.\n\n\
        Example:\n  ballastctl lease release db --host host-1")]
    Release(ReleaseLease),
}

#[derive(Debug, Args)]
pub struct AcquireLease {
    /// Name or id
    pub volume: String,
    /// Who is to use it: letters, digits, '.', '-' and '_'
    #[arg(long)]
    host: String,
    /// How, and beside whom
    #[arg(long, value_name = "MODE", default_value = "single-node-writer")]
    mode: Mode,
    /// Refuse its writes
    #[arg(long)]
    read_only: bool,
    /// End the leases of other hosts that are in the way
    #[arg(long, requires = "reason")]
    force: bool,
    /// Why by force: kept with the lease
    #[arg(long, requires = "force")]
    reason: Option<String>,
    /// Do not ask
    #[arg(long)]
    yes: bool,
}

#[derive(Debug, Args)]
pub struct ReleaseLease {
    /// Name or id
    volume: String,
    /// Whose
    #[arg(long)]
    host: String,
    /// Only the lease with this epoch
    #[arg(long, default_value_t = 0, hide_default_value = true)]
    epoch: u64,
}

/// What a lease is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Mode {
    /// One host, one use of it there
    SingleNodeWriter = v1::LeaseMode::SingleNodeWriter as isize,
    /// One host, several uses of it there
    SingleNodeMultiWriter = v1::LeaseMode::SingleNodeMultiWriter as isize,
    /// One host, and one publish target on it (ReadWriteOncePod)
    SingleNodePublisher = v1::LeaseMode::SingleNodePublisher as isize,
    /// Many hosts that read
    Readers = v1::LeaseMode::Readers as isize,
    /// Many hosts that write raw blocks and agree among themselves
    Writers = v1::LeaseMode::Writers as isize,
}

impl LeaseCommand {
    pub async fn run(&self, cx: &Context) -> Result<String, Failure> {
        match self {
            Self::List { volume, host } => {
                let [volume, host] = [volume, host].map(|name| name.clone().unwrap_or_default());
                let answer = cx.client.list_leases(v1::ListLeasesRequest { volume, host }).await?;
                Ok(cx.show(&answer, || table(&answer.leases)))
            }
            Self::Acquire(command) => command.run(cx).await,
            Self::Release(command) => command.run(cx).await,
        }
    }
}

impl AcquireLease {
    pub async fn run(&self, cx: &Context) -> Result<String, Failure> {
        let request = v1::AcquireLeaseRequest {
            volume: self.volume.clone(),
            host: self.host.clone(),
            mode: self.mode as i32,
            read_only: self.read_only,
            force: self.force,
            reason: self.reason.clone().unwrap_or_default(),
            seen_lease_revision: None,
            for_own_device: false,
        };
        let first = get_volume(&cx.client, &self.volume, true).await?;
        let (holders, mut client) = (first.leases.clone(), cx.client.clone());
        if self.force && !self.yes {
            self.prompt(&holders).ask()?;
            client = cx.renewed();
        }
        let ask = async |seen: v1::Volume| {
            if self.force {
                check_no_newcomer(&holders, &seen, &self.host)?;
            }
            let (volume, seen_lease_revision) = (seen.id, seen.lease_revision);
            let request =
                v1::AcquireLeaseRequest { volume, seen_lease_revision, ..request.clone() };
            client.acquire_lease(request).await
        };
        let answer = at_revision(cx, &client, first, ask).await?;
        show_granted(cx, &client, answer).await
    }

    fn prompt(&self, holders: &[v1::Lease]) -> Prompt<'_> {
        let (volume, host) = (&self.volume, &self.host);
        let hosts = Vec::from_iter(holders.iter().map(|lease| lease.host.clone()));
        let hosts =
            if hosts.is_empty() { "none with a lease".to_owned() } else { some_names(&hosts) };
        let question = format!(
            "Hosts that use volume {volume:?} now ({hosts}) lose it at once, with what they had not \
             written yet. Type its name to give it to {host}"
        );
        Prompt::new(question, volume, format!("volume {volume:?} was not taken by force"))
    }
}

/// Shows a lease, and how its host connects.
async fn show_granted(
    cx: &Context,
    client: &Client,
    answer: v1::AcquireLeaseResponse,
) -> Result<String, Failure> {
    let lease = required(answer.lease, "lease")?;
    let export = export_name(&lease.volume, lease.read_only, lease.epoch);
    let nodes = client.list_nodes(v1::ListNodesRequest {}).await.unwrap_or_default().nodes;
    let own = answer
        .volume
        .iter()
        .flat_map(|volume| &volume.leases)
        .find(|held| held.epoch == lease.epoch);
    let server = connect::nbd_server(&nodes, own.filter(|lease| lease.reader_node != 0));
    let nvme = connect::nvme(client, &nodes, &lease).await;
    let uri = server.as_ref().map(|server| format!("nbd://{server}/{export}"));
    if let Some(server) = server.as_ref()
        && nvme.as_ref().is_none_or(|nvme| nvme.secrets.is_none())
        && cluster::hosts_need_tls(client).await
    {
        eprintln!(
            "note: outside `plain_hosts` the host needs TLS: run `ballastctl --tls-dir DIR volume map {}` \
             there, or open nbds://{server}/{export}?tls-certificates=DIR",
            lease.volume
        );
    }
    let nbd_command = server.map(|server| connect::nbd(&server, &export));
    Ok(cx.show(&object!(lease, export, uri, nbd_command, nvme), || {
        fields(&present([
            ("Volume", Some(lease.volume.clone())),
            ("Host", Some(lease.host.clone())),
            ("Mode", Some(format!("{}, {}", lease.mode().name(), access(lease.read_only)))),
            ("Epoch", Some(lease.epoch.to_string())),
            ("Acquired", Some(show_time(lease.acquired_at_ms))),
            ("By force", non_empty(&lease.reason).cloned()),
            ("By NBD", nbd_command.clone()),
            ("By NVMe", nvme.as_ref().map(|nvme| nvme.command.clone())),
            ("By NVMe", connect::why_no_nvme(&nodes)),
            // These come last, because scripts take the last word of the output.
            ("NBD export", Some(export.clone())),
            ("NBD URI", uri.clone()),
        ]))
    }))
}

impl ReleaseLease {
    pub async fn run(&self, cx: &Context) -> Result<String, Failure> {
        let client = &cx.client;
        let ask = async |seen: v1::Volume| {
            let (volume, seen_lease_revision) = (seen.id, seen.lease_revision);
            let (host, epoch) = (self.host.clone(), self.epoch);
            let request = v1::ReleaseLeaseRequest { volume, host, epoch, seen_lease_revision };
            client.release_lease(request).await
        };
        let first = get_volume(client, &self.volume, true).await?;
        let answer = at_revision(cx, client, first, ask).await?;
        if !answer.released {
            // A user who mistypes the name of a host must not take that host for fenced.
            let request =
                v1::ListLeasesRequest { volume: self.volume.clone(), host: String::new() };
            for lease in client.list_leases(request).await.unwrap_or_default().leases {
                let v1::Lease { volume, host, epoch, .. } = lease;
                eprintln!("warning: {volume:?} is still leased to {host:?}, with epoch {epoch}");
            }
        }
        Ok(cx.show(&answer, || released_text(answer.released)))
    }
}

pub fn released_text(released: bool) -> String {
    if released { "released\n" } else { "not there: nothing to release\n" }.to_owned()
}

/// Sends a request with the volume's id and lease revision, so that an abandoned request cannot
/// take effect after a later one. Retries on a conflict; one competitor wins each round.
async fn at_revision<A>(
    cx: &Context,
    client: &Client,
    mut seen: v1::Volume,
    ask: impl AsyncFn(v1::Volume) -> Result<A, Status>,
) -> Result<A, Failure> {
    let (end, id) = (Instant::now() + cx.options.timeout, seen.id.clone());
    loop {
        match ask(seen).await {
            Err(status) if status.code() == Code::Aborted && Instant::now() < end => {}
            answer => return Ok(answer?),
        }
        seen = get_volume(client, &id, true).await?;
    }
}

/// Force is meant for the `holders` that the command found, and not for a host that came later.
fn check_no_newcomer(holders: &[v1::Lease], now: &v1::Volume, host: &str) -> Result<(), Status> {
    let is_new = |lease: &&v1::Lease| {
        lease.host != host && holders.iter().all(|old| old.epoch != lease.epoch)
    };
    let Some(lease) = now.leases.iter().find(is_new) else { return Ok(()) };
    Err(Status::failed_precondition(format!(
        "volume {:?} was not taken by force, because it was leased to host {:?} after this command \
         began: see `ballastctl lease list`, and ask again if that host is to lose it too",
        now.name, lease.host
    )))
}

pub fn table(leases: &[v1::Lease]) -> String {
    table! { for lease in leases;
        "VOLUME" => lease.volume,
        "HOST" => lease.host,
        "MODE" => lease.mode().name(),
        "ACCESS" => access(lease.read_only),
        "EPOCH" => lease.epoch,
        "ACQUIRED" => show_time(lease.acquired_at_ms),
        "BY FORCE" => or_dash(non_empty(&lease.reason)),
    }
}
