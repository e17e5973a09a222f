//! The command lines that make a leased volume a device of its host, ready to be pasted.
//!
//! Everything in them is an id, a number, Base64 or a checked name or address: none needs quoting.

use ballast_api::{Client, v1};
use ballast_attach::address::Address;
use ballast_attach::servers;
use ballast_nvme_tcp::names::{OPTIONS, Subsystem, host_id, host_nqn};
use serde::Serialize;

use crate::context::Found;

/// Says `Y` if the kernel joins the paths of a subsystem into one disk.
const MULTIPATH: &str = "/sys/module/nvme_core/parameters/multipath";

/// How a lease's host connects by NVMe/TCP.
#[derive(Serialize)]
pub struct Nvme {
    pub subsystem: String,
    pub host_nqn: String,
    pub host_id: String,
    /// One for each path, the best first.
    pub addresses: Vec<String>,
    /// Only where nodes let hosts in by them.
    #[serde(flatten)]
    pub secrets: Option<Secrets>,
    /// A line for a POSIX shell.
    pub command: String,
}

/// What a lease's host and the nodes prove themselves with (DH-HMAC-CHAP). API responses
/// never serialize secrets, so printing them takes this copy.
#[derive(Serialize)]
pub struct Secrets {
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
            eprintln!("warning: the line for NVMe has no secrets: {}", status.message());
            None
        }
    }
}

/// Says why a cluster that has begun to serve NVMe does not offer it yet.
pub fn why_no_nvme(nodes: &[v1::Node]) -> Option<String> {
    nodes.iter().find(|node| !node.nvme_address.is_empty())?;
    let name = &nodes.iter().find(|node| servers::lacks_nvme(node))?.name;
    Some(format!("not offered, because {name} has no `listen.nvme`"))
}

/// `None` if the cluster does not serve NVMe. Failure is no error: the lease is granted already.
pub async fn nvme(client: &Client, nodes: &[v1::Node], lease: &v1::Lease) -> Option<Nvme> {
    nodes.iter().find(|node| !node.nvme_address.is_empty())?;
    let Found { volume, answer } = Found::read(client, &lease.volume_id, false).await.ok()?;
    let first = servers::first_node(&volume, lease.epoch);
    let paths = servers::nvme_paths(&lease.host, first, &answer.replicas, nodes)?;
    let has_replica =
        |node: &&v1::Node| answer.replicas.iter().any(|replica| replica.node == node.id);
    for node in nodes.iter().filter(has_replica).filter(|node| node.nvme_address.is_empty()) {
        let name = &node.name;
        eprintln!(
            "warning: no NVMe path to {name}, which does not answer: attach again when it is back"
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
pub fn nbd(server: &Address, export: &str) -> String {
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
