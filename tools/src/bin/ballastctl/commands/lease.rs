//! `ballastctl lease`, `volume attach` and `volume detach`, and the command lines that make a
//! leased volume a device of its host, ready to be pasted.
//!
//! Everything in those is an id, a number, Base64 or a checked name or address: none needs quoting.

use std::time::Instant;

use ballast_api::json::non_empty;
use ballast_api::{Client, v1};
use ballast_attach::address::Address;
use ballast_attach::names::export_name;
use ballast_attach::servers;
use ballast_nvme_tcp::names::{OPTIONS, Subsystem, host_id, host_nqn};
use ballast_tools::table::fields;
use ballast_tools::time::show_time;
use clap::{Args, Subcommand, ValueEnum};
use serde::Serialize;
use tonic::{Code, Status};

use super::cluster;
use crate::context::{Context, Found, get_volume};
use crate::failure::{Failure, required};
use crate::output::{access, object, or_dash, present, some_names, table};
use crate::prompt::Prompt;

const ACQUIRE_EXAMPLES: &str = "\
Modes: single-node-writer, single-node-multi-writer, single-node-publisher, readers, writers.
Several hosts can share a volume if all are readers, or all are writers (of raw blocks). The
other modes give one host exclusive access.

--force ends conflicting leases, even if their hosts are unreachable, and further writes from
those hosts are rejected. A file system mounted there loses the data that it has not yet
written.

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
    /// Grant a host a lease on a volume. Repeating it with the same host, mode and access changes
    /// nothing
    #[command(after_help = ACQUIRE_EXAMPLES)]
    Acquire(AcquireLease),
    /// Release a host's lease. Succeeds if there is no such lease
    #[command(
        after_help = "Further writes from the host are rejected.\n\nExample:\n  ballastctl lease \
                      release db --host host-1"
    )]
    Release(ReleaseLease),
}

#[derive(Debug, Args)]
pub struct AcquireLease {
    /// Name or id
    pub volume: String,
    /// The host that will use the volume: letters, digits, '.', '-' and '_'
    #[arg(long)]
    host: String,
    /// The access mode, which determines how the volume may be shared
    #[arg(long, value_name = "MODE", default_value = "single-node-writer")]
    mode: Mode,
    /// Reject the host's writes
    #[arg(long)]
    read_only: bool,
    /// End conflicting leases of other hosts
    #[arg(long, requires = "reason")]
    force: bool,
    /// The reason for --force, which is stored with the lease
    #[arg(long, requires = "force")]
    reason: Option<String>,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
}

#[derive(Debug, Args)]
pub struct ReleaseLease {
    /// Name or id
    volume: String,
    /// The host that holds the lease
    #[arg(long)]
    host: String,
    /// Release the lease only if it has this epoch
    #[arg(long, default_value_t = 0, hide_default_value = true)]
    epoch: u64,
}

/// The access mode of a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Mode {
    /// One host, with a single user on that host
    SingleNodeWriter = v1::LeaseMode::SingleNodeWriter as isize,
    /// One host, with several users on that host
    SingleNodeMultiWriter = v1::LeaseMode::SingleNodeMultiWriter as isize,
    /// One host, with a single publish target (ReadWriteOncePod)
    SingleNodePublisher = v1::LeaseMode::SingleNodePublisher as isize,
    /// Several hosts, read-only
    Readers = v1::LeaseMode::Readers as isize,
    /// Several hosts that write raw blocks and coordinate among themselves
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
            "The hosts that now use volume {volume:?} ({hosts}) will immediately lose access and \
             any unwritten data. Type the volume's name to give it to {host}"
        );
        Prompt::new(question, volume, format!("volume {volume:?} was not taken by force"))
    }
}

/// Stands in for the command of nvme-cli where all nodes would refuse that command.
const NVME_NEEDS_SECRETS: &str =
    "nvme-cli has no TLS; see \"NVMe hosts without TLS\" in docs/guide/security.md";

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
    let server = nbd_server(&nodes, own.filter(|lease| lease.reader_node != 0));
    let nvme = nvme(client, &nodes, &lease).await;
    let uri = server.as_ref().map(|server| format!("nbd://{server}/{export}"));
    let needs_tls = server.is_some() && cluster::hosts_need_tls(client).await;
    if let Some(server) = server.as_ref()
        && nvme.as_ref().is_none_or(|nvme| nvme.secrets.is_none())
        && needs_tls
    {
        eprintln!(
            "note: a host outside `plain_hosts` needs TLS. Run `ballastctl --tls-dir DIR volume \
             map {}` on the host, or open nbds://{server}/{export}?tls-certificates=DIR",
            lease.volume
        );
    }
    let shown_uri =
        if needs_tls { cluster::shown_uri(client, uri.as_deref()).await } else { uri.clone() };
    let nbd_command = server.map(|server| nbd_line(&server, &export));
    let nvme_line = nvme.as_ref().map(|nvme| match nvme.secrets.is_none() && shown_uri != uri {
        true => NVME_NEEDS_SECRETS.to_owned(),
        false => nvme.command.clone(),
    });
    Ok(cx.show(&object!(lease, export, uri, nbd_command, nvme), || {
        fields(&present([
            ("Volume", Some(lease.volume.clone())),
            ("Host", Some(lease.host.clone())),
            ("Mode", Some(format!("{}, {}", lease.mode().name(), access(lease.read_only)))),
            ("Epoch", Some(lease.epoch.to_string())),
            ("Acquired", Some(show_time(lease.acquired_at_ms))),
            ("By force", non_empty(&lease.reason).cloned()),
            ("By NBD", nbd_command.clone()),
            ("By NVMe", nvme_line),
            ("By NVMe", why_no_nvme(&nodes)),
            // These come last, because scripts take the last word of the output.
            ("NBD export", Some(export.clone())),
            ("NBD URI", shown_uri),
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
    if released { "released\n" } else { "not found: nothing to release\n" }.to_owned()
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
        "volume {:?} was not taken by force, because it was leased to host {:?} after this \
         command started. Check `ballastctl lease list`, and repeat the command to end that \
         lease too",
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

/// Says `Y` if the kernel joins the paths of a subsystem into one disk.
const MULTIPATH: &str = "/sys/module/nvme_core/parameters/multipath";

/// How a lease's host connects by NVMe/TCP.
#[derive(Serialize)]
struct Nvme {
    subsystem: String,
    host_nqn: String,
    host_id: String,
    /// One for each path, the best first.
    addresses: Vec<String>,
    /// Only where nodes let hosts in by them.
    #[serde(flatten)]
    secrets: Option<Secrets>,
    /// A line for a POSIX shell.
    command: String,
}

/// What a lease's host and the nodes prove themselves with (DH-HMAC-CHAP). API responses
/// never serialize secrets, so printing them takes this copy.
#[derive(Serialize)]
struct Secrets {
    host_secret: String,
    controller_secret: String,
}

async fn secrets(client: &Client, lease: &v1::Lease) -> Option<Secrets> {
    let (volume, epoch) = (lease.volume_id.clone(), lease.epoch);
    match client.reveal_lease_secrets(v1::RevealLeaseSecretsRequest { volume, epoch }).await {
        Ok(v1::RevealLeaseSecretsResponse { host_secret, controller_secret }) => {
            (!host_secret.is_empty()).then_some(Secrets { host_secret, controller_secret })
        }
        Err(status) => {
            eprintln!(
                "warning: the NVMe connect command lacks the authentication secrets: {}",
                status.message()
            );
            None
        }
    }
}

/// Says why a cluster that has begun to serve NVMe does not offer it yet.
fn why_no_nvme(nodes: &[v1::Node]) -> Option<String> {
    nodes.iter().find(|node| !node.nvme_address.is_empty())?;
    let name = &nodes.iter().find(|node| servers::lacks_nvme(node))?.name;
    Some(format!("not offered, because {name} has no `listen.nvme`"))
}

/// `None` if the cluster does not serve NVMe. Failure is no error: the lease is granted already.
async fn nvme(client: &Client, nodes: &[v1::Node], lease: &v1::Lease) -> Option<Nvme> {
    nodes.iter().find(|node| !node.nvme_address.is_empty())?;
    let Found { volume, answer } = Found::read(client, &lease.volume_id, false).await.ok()?;
    let first = servers::first_node(&volume, lease.epoch);
    let paths = servers::nvme_paths(&lease.host, first, &answer.replicas, nodes)?;
    let has_replica =
        |node: &&v1::Node| answer.replicas.iter().any(|replica| replica.node == node.id);
    for node in nodes.iter().filter(has_replica).filter(|node| node.nvme_address.is_empty()) {
        let name = &node.name;
        eprintln!(
            "warning: no NVMe path to {name}, which is unreachable. Attach again when the node \
             is back"
        );
    }
    let subsystem = Subsystem::of_lease(&lease.volume_id, lease.epoch)?.to_string();
    let (host_nqn, host_id) = (host_nqn(&lease.host), host_id(&lease.host).to_string());
    let (mut names, secrets) =
        (format!("-n {subsystem} -q {host_nqn} -I {host_id}"), secrets(client, lease).await);
    if let Some(Secrets { host_secret, controller_secret }) = &secrets {
        names +=
            &format!(" --dhchap-secret={host_secret} --dhchap-ctrl-secret={controller_secret}");
    }
    let command = nvme_line(&paths, &names);
    let addresses = paths.iter().map(Address::to_string).collect();
    Some(Nvme { subsystem, host_nqn, host_id, addresses, secrets, command })
}

/// Connects nothing without native multipath: each path would become a disk of its own, and none of
/// them would fail over.
fn nvme_line(paths: &[Address], names: &str) -> String {
    let option = |(name, value): &(&str, i32)| format!(" --{}={value}", name.replace('_', "-"));
    format!(
        "modprobe nvme-tcp; if grep -qsx Y {MULTIPATH}; then \
         for at in {}; do nvme connect -t tcp -a ${{at%:*}} -s ${{at##*:}} \
         {names}{} --disable-sqflow; done; \
         else echo 'not connected: needs nvme-tcp with nvme_core.multipath=Y' >&2; false; fi",
        paths.iter().map(without_brackets).collect::<Vec<_>>().join(" "),
        OPTIONS.iter().map(option).collect::<String>(),
    )
}

/// The NBD address of a node that is up and reports one. A `reader` among many gets its own node,
/// or else the one that the cluster names.
pub fn nbd_server(nodes: &[v1::Node], reader: Option<&v1::Lease>) -> Option<Address> {
    let doubt =
        |node: &&v1::Node| (node.nbd_addresses.is_empty(), node.liveness() != v1::NodeLiveness::Up);
    let distance = |node: &v1::Node| {
        reader.map(|lease| (node.name != lease.host, node.id != lease.reader_node))
    };
    servers::of_node(nodes.iter().min_by_key(|node| (doubt(node), distance(node)))?, nodes)
}

/// The line for `nbd-client`, which has one path and does not fail over.
fn nbd_line(server: &Address, export: &str) -> String {
    let server = without_brackets(server);
    let (host, port) = server.rsplit_once(':').expect("an address has a port");
    format!("nbd-client {host} {port} -N {export} -b 4096")
}

fn without_brackets(address: &Address) -> String {
    address.as_str().replace(['[', ']'], "")
}

#[cfg(test)]
mod tests {
    use ballast_attach::address::parse_addresses;

    use super::*;

    #[test]
    fn the_line_for_nvme_connects_only_with_native_multipath() {
        let paths = parse_addresses("127.0.0.1:4420,[::1]:4421").unwrap();
        let line = nvme_line(&paths, "-n subsystem").replace(MULTIPATH, "-");
        let run = |multipath: &str| {
            let tools = "modprobe() { echo $1; }; nvme() { echo $5 $7; }";
            let script = format!("{tools}; echo {multipath} | {{ {line}; }} 2>&1");
            let ended = std::process::Command::new("sh").args(["-c", &script]).output().unwrap();
            (ended.status.success(), String::from_utf8(ended.stdout).unwrap())
        };
        assert_eq!(run("Y"), (true, "nvme-tcp\n127.0.0.1 4420\n::1 4421\n".to_owned()));
        let refusal = "nvme-tcp\nnot connected: needs nvme-tcp with nvme_core.multipath=Y\n";
        assert_eq!(run("N"), (false, refusal.to_owned()));
    }
}
