//! `ballastctl cluster tls`, `cluster revoke` and `cluster readmit`.

use std::collections::BTreeMap;

use ballast_api::{Client, v1};
use ballast_cluster::security::Traffic;
use ballast_secure::{Identity, Role};
use clap::{Args, Subcommand};
use serde::Serialize;

use crate::cli::Cli;
use crate::render::{Answer, or_dash};
use crate::run::{Failure, show};
use ballast_tools::table::{fields, table};
use ballast_tools::time::show_time;

/// `ballastctl cluster tls ...`
#[derive(Debug, Subcommand)]
pub enum TlsCommand {
    /// Refuse plain text from now on; refused while such a connection is plain
    Require {
        /// peers, admin or hosts
        traffic: Traffic,
        /// Close the plain connections, and do not wait for nodes that are down
        #[arg(long)]
        force: bool,
    },
    /// Take plain text again, except on nodes whose files require TLS
    Allow {
        /// peers, admin or hosts
        traffic: Traffic,
    },
}

/// Of `cluster revoke`.
#[derive(Debug, Args)]
pub struct Revoke {
    /// ROLE/NAME, such as host/web-1
    identity: Identity,
    /// For a node: even if volumes stop without it
    #[arg(long)]
    force: bool,
}

/// Of `cluster readmit`.
#[derive(Debug, Args)]
pub struct Readmit {
    /// ROLE/NAME, such as host/web-1
    identity: Identity,
    /// Take those issued from this second on, as `date +%s` prints it; 0 takes all
    #[arg(long, value_name = "SECONDS")]
    since: Option<u32>,
}

#[derive(Serialize)]
#[serde(untagged)]
enum Done {
    Rule { traffic: &'static str, required: bool },
    Revoked { revoked: String },
    Readmitted { readmitted: String, was_revoked: bool },
}

impl Answer for Done {
    fn text(&self) -> String {
        match self {
            Self::Rule { traffic, required: true } => format!("TLS is required for {traffic}\n"),
            Self::Rule { traffic, required: false } => {
                format!("plain text is allowed for {traffic} on the nodes with `require = false`\n")
            }
            Self::Revoked { revoked } => {
                format!("no certificate of {revoked} counts until `ballastctl cluster readmit`\n")
            }
            Self::Readmitted { readmitted, was_revoked: false } => {
                format!("{readmitted} is not revoked\n")
            }
            Self::Readmitted { readmitted, .. } => {
                format!(
                    "{readmitted} is readmitted: `ballastctl cluster tls` shows which certificates count\n"
                )
            }
        }
    }
}

#[derive(Serialize)]
struct Security {
    caller: String,
    required: Vec<String>,
    nodes: Vec<Node>,
    revocations: Vec<Revocation>,
}

#[derive(Serialize)]
struct Node {
    node: String,
    answers: bool,
    expires_at_ms: Option<u64>,
    requires: bool,
    plain_hosts: Vec<String>,
    plain: BTreeMap<String, u32>,
}

#[derive(Serialize)]
struct Revocation {
    identity: String,
    at_ms: u64,
    readmitted_from_ms: Option<u64>,
}

fn list(words: Vec<String>) -> String {
    or_dash(Some(words.join(", ")).filter(|text| !text.is_empty()).as_ref())
}

impl Security {
    fn requires(&self, traffic: Traffic) -> bool {
        let mut answering = self.nodes.iter().filter(|node| node.answers).peekable();
        self.required.iter().any(|name| name == traffic.name())
            || answering.peek().is_some() && answering.all(|node| node.requires)
    }
}

impl Answer for Security {
    fn text(&self) -> String {
        let node = |node: &Node| {
            let until = if node.answers { "no certificate" } else { "no answer" }.to_owned();
            [
                node.node.clone(),
                node.expires_at_ms.map_or(until, show_time),
                if node.requires { "TLS" } else { "-" }.to_owned(),
                list(
                    node.plain
                        .iter()
                        .map(|(traffic, count)| format!("{count} {traffic}"))
                        .collect(),
                ),
                list(node.plain_hosts.clone()),
            ]
        };
        let revocation = |revocation: &Revocation| {
            let counts =
                revocation.readmitted_from_ms.map(|ms| format!("issued from {}", show_time(ms)));
            [
                revocation.identity.clone(),
                show_time(revocation.at_ms),
                counts.unwrap_or_else(|| "none".to_owned()),
            ]
        };
        let head = [
            ("Asked as", self.caller.clone()),
            ("Cluster requires TLS for", list(self.required.clone())),
        ];
        let header =
            ["NODE", "CERTIFICATE UNTIL", "FILE REQUIRES", "PLAIN CONNECTIONS", "PLAIN HOSTS"];
        let mut parts =
            vec![fields(&head), table(header, &Vec::from_iter(self.nodes.iter().map(node)))];
        if !self.revocations.is_empty() {
            let rows = Vec::from_iter(self.revocations.iter().map(revocation));
            parts.push(table(["REVOKED", "AT", "CERTIFICATES THAT COUNT"], &rows));
        }
        parts.join("\n")
    }
}

async fn get(client: &Client) -> Result<Security, Failure> {
    let v1::GetSecurityResponse { required, nodes, revocations, caller } =
        client.get_security(v1::GetSecurityRequest {}).await?;
    let node = |v1::NodeSecurity { node, answers, expires_at_ms, requires, plain_hosts, plain }| {
        Node { node, answers, expires_at_ms, requires, plain_hosts, plain }
    };
    let revocation = |v1::Revocation { identity, at_ms, readmitted_from_ms }| Revocation {
        identity,
        at_ms,
        readmitted_from_ms,
    };
    let nodes = nodes.into_iter().map(node).collect();
    Ok(Security {
        caller,
        required,
        nodes,
        revocations: revocations.into_iter().map(revocation).collect(),
    })
}

pub async fn tls(
    cli: &Cli,
    client: &Client,
    command: Option<&TlsCommand>,
) -> Result<String, Failure> {
    let (traffic, required, force) = match command {
        None => return Ok(show(cli, &get(client).await?)),
        Some(TlsCommand::Require { traffic, force }) => (traffic.name(), true, *force),
        Some(TlsCommand::Allow { traffic }) => (traffic.name(), false, false),
    };
    client
        .require_tls(v1::RequireTlsRequest { traffic: traffic.to_owned(), required, force })
        .await?;
    Ok(show(cli, &Done::Rule { traffic, required }))
}

/// Whether hosts need TLS on every node that answers. False if that can't be found out.
pub async fn hosts_need_tls(client: &Client) -> bool {
    get(client).await.is_ok_and(|security| security.requires(Traffic::Hosts))
}

/// Why a revocation may keep out nobody.
async fn doubt(client: &Client, identity: &Identity) -> Option<String> {
    let (known, name) = (get(client).await.ok()?, identity.name());
    let request = v1::ListLeasesRequest { host: name.to_owned(), ..Default::default() };
    let lacks = match identity.role() {
        Role::Host if client.list_leases(request).await.ok()?.leases.is_empty() => "has no lease",
        Role::Node if known.nodes.iter().all(|node| node.node != name) => "is not in the cluster",
        _ if Traffic::ALL.into_iter().all(|traffic| known.requires(traffic)) => return None,
        _ => return Some("plain text is allowed, so its holder needs no certificate".to_owned()),
    };
    Some(format!("{identity} {lacks}: check its spelling, and its capitals"))
}

pub async fn revoke(cli: &Cli, client: &Client, it: &Revoke) -> Result<String, Failure> {
    // Before, because the caller may be the one who is revoked.
    let (revoked, doubt) = (it.identity.to_string(), doubt(client, &it.identity).await);
    client.revoke(v1::RevokeRequest { identity: revoked.clone(), force: it.force }).await?;
    doubt.iter().for_each(|doubt| eprintln!("warning: {doubt}"));
    Ok(show(cli, &Done::Revoked { revoked }))
}

pub async fn readmit(cli: &Cli, client: &Client, it: &Readmit) -> Result<String, Failure> {
    let (readmitted, since_ms) =
        (it.identity.to_string(), it.since.map(|seconds| u64::from(seconds) * 1000));
    let request = v1::ReadmitRequest { identity: readmitted.clone(), since_ms };
    let was_revoked = client.readmit(request).await?.was_revoked;
    Ok(show(cli, &Done::Readmitted { readmitted, was_revoked }))
}
