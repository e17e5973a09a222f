//! `ballastctl lease`, `volume attach` and `volume detach`: requests, and how leases are shown.

use std::time::Instant;

use ballast_api::{Client, v1};
use ballast_attach::address::Address;
use ballast_attach::names::export_name;
use ballast_attach::servers;
use serde::Serialize;
use tonic::{Code, Status};

use crate::cli::{AcquireLease, Cli, LeaseCommand, Mode, ReleaseLease};
use crate::names::some_names;
use crate::render::Answer;
use crate::run::{Failure, afresh, all, show};
use crate::{confirm, connect};
use ballast_tools::table::{fields, table};
use ballast_tools::time::show_time;

/// Does what the command line says; returns what to print.
pub async fn lease(cli: &Cli, client: &Client, command: &LeaseCommand) -> Result<String, Failure> {
    match command {
        LeaseCommand::List { volume, host } => {
            let (volume, host) = (volume.clone(), host.clone());
            let request = v1::ListLeasesRequest {
                volume: volume.unwrap_or_default(),
                host: host.unwrap_or_default(),
            };
            let leases = client.list_leases(request).await?.leases;
            Ok(show(cli, &Leases { leases: all(leases) }))
        }
        LeaseCommand::Acquire(it) => acquire(cli, client, it).await,
        LeaseCommand::Release(it) => release(cli, client, it).await,
    }
}

/// Lets a host use a volume; returns what to print.
pub async fn acquire(cli: &Cli, client: &Client, it: &AcquireLease) -> Result<String, Failure> {
    let mut request = v1::AcquireLeaseRequest {
        volume: it.volume.clone(),
        host: it.host.clone(),
        mode: 0,
        read_only: it.read_only,
        force: it.force,
        reason: it.reason.clone().unwrap_or_default(),
        seen_lease_revision: None,
        for_own_device: false,
    };
    request.set_mode(match it.mode {
        Mode::SingleNodeWriter => v1::LeaseMode::SingleNodeWriter,
        Mode::SingleNodeMultiWriter => v1::LeaseMode::SingleNodeMultiWriter,
        Mode::SingleNodePublisher => v1::LeaseMode::SingleNodePublisher,
        Mode::Readers => v1::LeaseMode::Readers,
        Mode::Writers => v1::LeaseMode::Writers,
    });
    let first = read(client, it.volume.clone()).await?;
    let holders = first.leases.clone();
    let confirmed;
    let client = match it.force && !it.yes {
        true => {
            confirm_force(it, &holders)?;
            confirmed = afresh(cli, client);
            &confirmed
        }
        false => client,
    };
    let ask = async |seen: v1::Volume| {
        if it.force {
            check_no_newcomer(&holders, &seen, &it.host)?;
        }
        let (volume, seen_lease_revision) = (seen.id, seen.lease_revision);
        let request = v1::AcquireLeaseRequest { volume, seen_lease_revision, ..request.clone() };
        client.acquire_lease(request).await
    };
    let v1::AcquireLeaseResponse { lease, volume, .. } =
        at_revision(cli, client, first, ask).await?;
    let lease = Lease::from(lease.ok_or(Failure::AnswerIncomplete("lease"))?);
    let export = export_name(&lease.volume, lease.read_only, lease.epoch);
    let nodes = client.list_nodes(v1::ListNodesRequest {}).await.unwrap_or_default().nodes;
    let own =
        volume.iter().flat_map(|volume| &volume.leases).find(|held| held.epoch == lease.epoch);
    let server = server_among(&nodes, own.filter(|lease| lease.reader_node != 0));
    let nvme = connect::nvme(client, &nodes, &lease).await;
    let nvme_obstacle = connect::nvme_obstacle(&nodes);
    let uri = server.as_ref().map(|server| format!("nbd://{server}/{export}"));
    if let Some(server) = server.as_ref()
        && nvme.as_ref().is_none_or(|nvme| nvme.secrets.is_none())
        && crate::security::hosts_need_tls(client).await
    {
        eprintln!(
            "note: outside `plain_hosts` the host needs TLS: run `ballastctl --tls-dir DIR volume map {}` \
             there, or open nbds://{server}/{export}?tls-certificates=DIR",
            lease.volume
        );
    }
    let nbd_command = server.map(|server| connect::nbd(&server, &export));
    Ok(show(cli, &Granted { lease, export, uri, nbd_command, nvme, nvme_obstacle }))
}

/// Returns a node's NBD address, preferring the responding node unless its version does not report
/// one. Failure is no error: the lease is already granted and must be shown.
pub async fn server(client: &Client) -> Option<Address> {
    server_among(&client.list_nodes(v1::ListNodesRequest {}).await.ok()?.nodes, None)
}

/// One of many readers gets its own node, or else the one that the cluster names.
fn server_among(nodes: &[v1::Node], reader: Option<&v1::Lease>) -> Option<Address> {
    let doubt =
        |node: &&v1::Node| (node.nbd_addresses.is_empty(), node.liveness() != v1::NodeLiveness::Up);
    let distance = |node: &v1::Node| {
        reader.map(|lease| (node.name != lease.host, node.id != lease.reader_node))
    };
    servers::of_node(nodes.iter().min_by_key(|node| (doubt(node), distance(node)))?, nodes)
}

/// Ends a host's lease; returns what to print.
pub async fn release(cli: &Cli, client: &Client, it: &ReleaseLease) -> Result<String, Failure> {
    let ask = async |seen: v1::Volume| {
        let (volume, seen_lease_revision) = (seen.id, seen.lease_revision);
        let (host, epoch) = (it.host.clone(), it.epoch);
        let request = v1::ReleaseLeaseRequest { volume, host, epoch, seen_lease_revision };
        client.release_lease(request).await
    };
    let first = read(client, it.volume.clone()).await?;
    let released = at_revision(cli, client, first, ask).await?.released;
    if !released {
        name_other_holders(client, it).await;
    }
    Ok(show(cli, &Released { released }))
}

/// Whoever mistypes the name of a host must not take that host for fenced.
async fn name_other_holders(client: &Client, it: &ReleaseLease) {
    let request = v1::ListLeasesRequest { volume: it.volume.clone(), host: String::new() };
    for lease in client.list_leases(request).await.unwrap_or_default().leases {
        let v1::Lease { volume, host, epoch, .. } = lease;
        eprintln!("warning: {volume:?} is still leased to {host:?}, with epoch {epoch}");
    }
}

async fn read(client: &Client, volume: String) -> Result<v1::Volume, Failure> {
    let seen = client.get_volume(v1::GetVolumeRequest { volume, fresh: true }).await?.volume;
    seen.ok_or(Failure::AnswerIncomplete("volume"))
}

/// Sends a request with the volume's id and lease revision, so that an abandoned request cannot
/// take effect after a later one. Retries on a conflict; one competitor wins each round.
async fn at_revision<A>(
    cli: &Cli,
    client: &Client,
    mut seen: v1::Volume,
    ask: impl AsyncFn(v1::Volume) -> Result<A, Status>,
) -> Result<A, Failure> {
    let (end, id) = (Instant::now() + cli.timeout, seen.id.clone());
    loop {
        match ask(seen).await {
            Err(status) if status.code() == Code::Aborted && Instant::now() < end => {}
            answer => return Ok(answer?),
        }
        seen = read(client, id.clone()).await?;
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

/// Asks the user to confirm taking a volume from its `holders`.
fn confirm_force(it: &AcquireLease, holders: &[v1::Lease]) -> Result<(), Failure> {
    let (volume, hosts) =
        (&it.volume, Vec::from_iter(holders.iter().map(|lease| lease.host.clone())));
    let hosts = if hosts.is_empty() { "none with a lease".to_owned() } else { some_names(&hosts) };
    match confirm::confirm_force(volume, &hosts, &it.host).map_err(Failure::Terminal)? {
        confirm::Answer::Yes => Ok(()),
        confirm::Answer::No => Err(Failure::ForceNotConfirmed(volume.to_owned())),
        confirm::Answer::Nobody => Err(Failure::NobodyToAskForForce(volume.to_owned())),
    }
}

#[derive(Debug, Serialize)]
pub struct Lease {
    pub volume: String,
    pub volume_id: String,
    pub host: String,
    pub mode: &'static str,
    pub read_only: bool,
    pub epoch: u64,
    pub acquired_at_ms: u64,
    /// Why the lease was forced; `null` if it was not.
    pub reason: Option<String>,
}

/// `ballastctl lease list`.
#[derive(Debug, Serialize)]
struct Leases {
    leases: Vec<Lease>,
}

/// `ballastctl lease acquire`, `volume attach`.
#[derive(Debug, Serialize)]
struct Granted {
    lease: Lease,
    /// The NBD export to open under this lease.
    export: String,
    /// The export's URI at one node; `null` if no address is known.
    uri: Option<String>,
    nbd_command: Option<String>,
    /// `null` unless all nodes serve NVMe.
    nvme: Option<connect::Nvme>,
    #[serde(skip)]
    nvme_obstacle: Option<String>,
}

/// `ballastctl lease release`, `volume detach`, `snapshot detach`.
#[derive(Debug, Serialize)]
pub struct Released {
    pub released: bool,
}

impl From<v1::Lease> for Lease {
    fn from(it: v1::Lease) -> Self {
        let mode = match it.mode() {
            v1::LeaseMode::Unspecified => "unknown",
            v1::LeaseMode::SingleNodeWriter => "single-node-writer",
            v1::LeaseMode::SingleNodeMultiWriter => "single-node-multi-writer",
            v1::LeaseMode::SingleNodePublisher => "single-node-publisher",
            v1::LeaseMode::Readers => "readers",
            v1::LeaseMode::Writers => "writers",
        };
        Self {
            mode,
            volume: it.volume,
            volume_id: it.volume_id,
            host: it.host,
            read_only: it.read_only,
            epoch: it.epoch,
            acquired_at_ms: it.acquired_at_ms,
            reason: Some(it.reason).filter(|reason| !reason.is_empty()),
        }
    }
}

impl Lease {
    fn access(&self) -> &'static str {
        if self.read_only { "read-only" } else { "read-write" }
    }
}

impl Answer for Leases {
    fn text(&self) -> String {
        lease_table(&self.leases)
    }
}

impl Answer for Granted {
    fn text(&self) -> String {
        let lease = &self.lease;
        let mut shown = vec![
            ("Volume", lease.volume.clone()),
            ("Host", lease.host.clone()),
            ("Mode", format!("{}, {}", lease.mode, lease.access())),
            ("Epoch", lease.epoch.to_string()),
            ("Acquired", show_time(lease.acquired_at_ms)),
        ];
        shown.extend(lease.reason.iter().map(|reason| ("By force", reason.clone())));
        shown.extend(self.nbd_command.iter().map(|line| ("By NBD", line.clone())));
        shown.extend(self.nvme.iter().map(|nvme| ("By NVMe", nvme.command.clone())));
        shown.extend(self.nvme_obstacle.iter().map(|why| ("By NVMe", why.clone())));
        // These come last, because scripts take the last word of the output.
        shown.push(("NBD export", self.export.clone()));
        shown.extend(self.uri.iter().map(|uri| ("NBD URI", uri.clone())));
        fields(&shown)
    }
}

impl Answer for Released {
    fn text(&self) -> String {
        let text = if self.released { "released" } else { "not there: nothing to release" };
        format!("{text}\n")
    }
}

/// Leases, one per line.
pub fn lease_table(leases: &[Lease]) -> String {
    let row = |lease: &Lease| {
        [
            lease.volume.clone(),
            lease.host.clone(),
            lease.mode.to_owned(),
            lease.access().to_owned(),
            lease.epoch.to_string(),
            show_time(lease.acquired_at_ms),
            lease.reason.clone().unwrap_or_else(|| "-".to_owned()),
        ]
    };
    let header = ["VOLUME", "HOST", "MODE", "ACCESS", "EPOCH", "ACQUIRED", "BY FORCE"];
    table(header, &leases.iter().map(row).collect::<Vec<_>>())
}
