//! `ballastctl cluster`: creation, the feature level, settings, certificates and TLS.

use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::time::Duration;

use ballast_api::{Client, v1};
use ballast_block::attributes::Attribute;
use ballast_block::{ClusterId, Level};
use ballast_cluster::security::{FINGERPRINTS_LEVEL, Traffic};
use ballast_secure::{Authority, Files, Fingerprint, Identity, Key, Order, Role};
use ballast_tools::table::fields;
use ballast_tools::time::{now_ms, show_time};
use clap::{Args, Subcommand};

use super::trash;
use crate::amounts::attribute_parser;
use crate::context::Context;
use crate::failure::Failure;
use crate::output::{Format, joined, object, or_dash, table};

const DAY_SECONDS: u64 = 24 * 3600;

const CREATE_HELP: &str = "\
Run this once, for a cluster that has never had a node. The request goes only to the first
endpoint, and formats that node's empty disks.";

const LEVEL_HELP: &str = "\
Raising the level enables the features of the next level. Afterwards, no node can be downgraded
to a version that does not support that level.

Example:
  ballastctl cluster level --raise";

const INIT_CA_HELP: &str = "\
Anyone who has the CA directory can access every volume. Do not store it on the nodes.

Example:
  ballastctl cluster init-ca --cluster 0f2b5c3e-7a4d-4c1b-9e56-3d8f0a6b7c21 --out ca";

#[derive(Debug, Subcommand)]
pub enum ClusterCommand {
    /// Create a cluster with TLS on this machine, or give a cluster without TLS its CA
    Init(ForDaemon),
    /// Print a join token for `ballastd join` or `ballastctl login`. Run this as root on a node
    Token(ForDaemon),
    /// Create a cluster on a node that is waiting without a pool. The other nodes then join the
    /// cluster
    #[command(
        after_help = CREATE_HELP
    )]
    Create,
    /// Show the feature level, which rises automatically a day after the last node is updated
    #[command(
        after_help = LEVEL_HELP
    )]
    Level {
        /// Raise the feature level now
        #[arg(long)]
        raise: bool,
        /// Do not wait for this permanently lost node or its pools; may be repeated
        #[arg(long, value_name = "NODE", requires = "raise")]
        without: Vec<String>,
    },
    /// Change a setting of the cluster
    #[command(subcommand)]
    Set(Setting),
    /// Create the CA that signs the cluster's certificates
    InitCa(InitCa),
    /// Issue or renew a certificate
    Issue(Issue),
    /// Show TLS usage and revoked identities, require TLS, or allow plain text
    Tls {
        #[command(subcommand)]
        command: Option<TlsCommand>,
    },
    /// Revoke all certificates of an identity, and close its connections
    Revoke(Revoke),
    /// Readmit a revoked identity, accepting only the certificates for its new key
    Readmit(Readmit),
    /// Permanently refuse the certificates of an old CA on all nodes, and close their connections
    DropCa(DropCa),
}

/// The arguments of a command that `ballastd` carries out, because it works on a node's disks and
/// files.
#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
pub struct ForDaemon {
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    arguments: Vec<OsString>,
}

#[derive(Debug, Args)]
pub struct DropCa {
    /// The CA's fingerprint, from `cluster tls` [default: the CAs before the newest one in the
    /// nodes' ca.pem]
    ca: Option<Fingerprint>,
    /// Do not wait for nodes that are down. They are locked out if they still use that CA
    #[arg(long)]
    force: bool,
}

#[derive(Debug, Subcommand)]
pub enum Setting {
    /// Keep every volume deleted from now on in the trash. `trash list` shows the current setting
    KeepDeleted {
        /// The minimum retention time, such as 24h, 7d or 0
        #[arg(value_parser = attribute_parser(Attribute::KeepDeleted))]
        time: String,
    },
}

#[derive(Debug, Args)]
#[command(
    after_help = INIT_CA_HELP
)]
pub struct InitCa {
    /// The cluster's id, as in the `cluster` setting of the nodes' configuration files
    #[arg(long, value_name = "UUID")]
    cluster: uuid::Uuid,
    /// The directory to write the CA's certificate and key to
    #[arg(long, value_name = "DIR")]
    out: PathBuf,
}

#[derive(Debug, Args)]
#[command(
    after_help = "Example:\n  ballastctl cluster issue node node-a --address 10.0.0.1 --ca ca --out node-a"
)]
pub struct Issue {
    /// node, host, admin, reader, controller or backup
    role: Role,
    /// The name of the node, of the host (as used in its leases), or of a person or program
    name: String,
    /// The directory created by `cluster init-ca`
    #[arg(long, value_name = "DIR")]
    ca: PathBuf,
    /// The directory to write ca.pem, cert.pem and key.pem to. CAs already in it remain trusted
    #[arg(long, value_name = "DIR")]
    out: PathBuf,
    /// An IP address or DNS name of the node, for clients that verify it, such as QEMU; may be
    /// repeated
    #[arg(long, value_name = "HOST", value_delimiter = ',')]
    address: Vec<String>,
    /// How many days the certificate is valid
    #[arg(long, default_value_t = 365, value_parser = clap::value_parser!(u64).range(1..=3650))]
    days: u64,
    /// Keep the key that --out has, as a renewal after `cluster readmit --key` must
    #[arg(long)]
    keep_key: bool,
    /// Trust only the CAs of --ca, and remove all others from ca.pem in --out
    #[arg(long)]
    only_ca: bool,
}

#[derive(Debug, Subcommand)]
pub enum TlsCommand {
    /// Reject plain-text connections from now on. Fails while such a connection is open
    Require {
        /// peers, admin or hosts
        traffic: Traffic,
        /// Close open plain-text connections, and do not wait for nodes that are down
        #[arg(long)]
        force: bool,
    },
    /// Accept plain text again, except on nodes whose configuration files require TLS
    Allow {
        /// peers, admin or hosts
        traffic: Traffic,
    },
}

#[derive(Debug, Args)]
pub struct Revoke {
    /// ROLE/NAME, such as host/web-1
    identity: Identity,
    /// Revoke a node even if volumes become unavailable without it
    #[arg(long)]
    force: bool,
}

#[derive(Debug, Args)]
pub struct Readmit {
    /// ROLE/NAME, such as host/web-1
    identity: Identity,
    /// The fingerprint of the new key, which `cluster issue` and `login` print
    #[arg(long, value_name = "FINGERPRINT")]
    key: Option<Fingerprint>,
    /// Instead accept certificates dated at or after this Unix time (`date +%s`); 0 accepts all
    #[arg(long, value_name = "SECONDS", conflicts_with = "key")]
    since: Option<u32>,
}

impl ClusterCommand {
    pub async fn run(&self, cx: &Context) -> Result<String, Failure> {
        match self {
            Self::Create => {
                let answer = cx.client.create_cluster().await?;
                Ok(cx.show(&answer, || match answer.existed {
                    false => "created the cluster: other nodes can join now\n".into(),
                    true => "the node is already in a cluster\n".into(),
                }))
            }
            Self::Level { raise, without } => {
                let request = v1::ClusterLevelRequest { raise: *raise, without: without.clone() };
                let answer = cx.client.cluster_level(request).await?;
                Ok(cx.show(&answer, || level_text(&answer)))
            }
            Self::Set(Setting::KeepDeleted { time }) => {
                cx.client
                    .set_keep_deleted(v1::SetKeepDeletedRequest { time: time.clone() })
                    .await?;
                let seconds =
                    Attribute::KeepDeleted.parse(time).expect("the flag's parser has checked it");
                let seconds = seconds.unwrap_or(0);
                Ok(cx.show(&object!(keep_deleted_seconds: seconds), || {
                    trash::keep_deleted_text(seconds)
                }))
            }
            Self::Tls { command: None } => {
                let security = cx.client.get_security(v1::GetSecurityRequest {}).await?;
                Ok(cx.show(&security, || security_text(&security)))
            }
            Self::Tls { command: Some(command) } => command.run(cx).await,
            Self::InitCa(command) => command.run(cx),
            Self::Issue(command) => command.run(cx),
            Self::Revoke(command) => command.run(cx).await,
            Self::Readmit(command) => command.run(cx).await,
            Self::Init(command) => Err(command.run(cx, "init")),
            Self::Token(command) => Err(command.run(cx, "token")),
            Self::DropCa(DropCa { ca, force }) => {
                let ca = ca.map_or_default(|ca| ca.to_string());
                let answer = cx.client.drop_ca(v1::DropCaRequest { ca, force: *force }).await?;
                Ok(cx.show(&answer, || format!("dropped the CA {}\n", answer.dropped.join(", "))))
            }
        }
    }
}

impl ForDaemon {
    /// Replaces this process with the `ballastd` beside this program. Returns only if that fails.
    fn run(&self, cx: &Context, command: &str) -> Failure {
        if cx.options.output == Format::Json {
            return Failure::Usage(format!(
                "`cluster {command}` has no JSON output. The token is the last line of its output"
            ));
        }
        let program = std::env::current_exe().unwrap_or_default().with_file_name("ballastd");
        let error = std::process::Command::new(&program).arg(command).args(&self.arguments).exec();
        Failure::Failed(format!(
            "cannot run {}: {error}. Run this command on a storage node",
            program.display()
        ))
    }
}

fn level_text(answer: &v1::ClusterLevelResponse) -> String {
    let v1::ClusterLevelResponse { level, next, in_the_way } = answer;
    if *next == 0 {
        return format!("level {level}, the newest\n");
    }
    if in_the_way.is_empty() && *level < Level::OLDEST.0 {
        return format!(
            "level {level}; level {next} is enabled by --raise, or automatically if the nodes \
             run this release\n"
        );
    }
    if in_the_way.is_empty() {
        return format!(
            "level {level}; level {next} is enabled automatically when all nodes have run for a \
             day, or now with --raise\n"
        );
    }
    let in_the_way: String = in_the_way.iter().map(|cause| format!("  {cause}\n")).collect();
    format!("level {level}; level {next} is blocked:\n{in_the_way}")
}

impl InitCa {
    fn run(&self, cx: &Context) -> Result<String, Failure> {
        Authority::new(ClusterId(self.cluster), Key::generate()?, now_ms() / 1000)?
            .write(&self.out)?;
        let (cluster_id, folder) = (self.cluster.to_string(), self.out.display().to_string());
        Ok(cx.show(&object!(cluster_id, folder), || {
            format!(
                "created a CA for cluster {cluster_id} in {folder}. Do not store it on the nodes\n"
            )
        }))
    }
}

impl Issue {
    fn run(&self, cx: &Context) -> Result<String, Failure> {
        let (identity, lifetime) = (Identity::new(self.role, &self.name)?, self.days * DAY_SECONDS);
        let (addresses, issued) = (self.address.clone(), now_ms() / 1000);
        let order =
            Order { addresses, ..Order::new(identity, issued, Duration::from_secs(lifetime)) };
        let key = match self.keep_key {
            true => Key::from_pem(Files::read(&self.out)?.key())?,
            false => Key::generate()?,
        };
        let files = Authority::read(&self.ca)?.issue(&order, &key)?;
        if self.only_ca { files.overwrite(&self.out) } else { files.write(&self.out) }?;
        let (identity, folder) = (order.identity.to_string(), self.out.display().to_string());
        let (expires_at_ms, key) = ((issued + lifetime) * 1000, key.fingerprint().to_string());
        Ok(cx.show(&object!(identity, expires_at_ms, folder, key), || {
            format!(
                "{folder} has a certificate for {identity} with the key {key}, valid until {}\n",
                show_time(expires_at_ms)
            )
        }))
    }
}

impl TlsCommand {
    async fn run(&self, cx: &Context) -> Result<String, Failure> {
        let (traffic, required, force) = match self {
            Self::Require { traffic, force } => (traffic.name(), true, *force),
            Self::Allow { traffic } => (traffic.name(), false, false),
        };
        let request = v1::RequireTlsRequest { traffic: traffic.to_owned(), required, force };
        cx.client.require_tls(request).await?;
        Ok(cx.show(&object!(traffic, required), || match required {
            true => format!("TLS is required for {traffic}\n"),
            false => {
                format!("plain text is allowed for {traffic} on the nodes with `require = false`\n")
            }
        }))
    }
}

impl Revoke {
    async fn run(&self, cx: &Context) -> Result<String, Failure> {
        // This comes first, because the caller may be the one who is revoked.
        let doubt = doubt(&cx.client, &self.identity).await;
        let revoked = self.identity.to_string();
        cx.client
            .revoke(v1::RevokeRequest { identity: revoked.clone(), force: self.force })
            .await?;
        doubt.iter().for_each(|doubt| eprintln!("warning: {doubt}"));
        Ok(cx.show(&object!(revoked), || {
            format!(
                "all certificates of {revoked} are rejected until you run `ballastctl cluster \
                 readmit`\n"
            )
        }))
    }
}

/// Why a revocation may keep out nobody.
async fn doubt(client: &Client, identity: &Identity) -> Option<String> {
    let known = client.get_security(v1::GetSecurityRequest {}).await.ok()?;
    let name = identity.name();
    let request = v1::ListLeasesRequest { host: name.to_owned(), ..Default::default() };
    let lacks = match identity.role() {
        Role::Host if client.list_leases(request).await.ok()?.leases.is_empty() => "has no lease",
        Role::Node if known.nodes.iter().all(|node| node.node != name) => "is not in the cluster",
        _ if Traffic::ALL.into_iter().all(|traffic| requires(&known, traffic)) => return None,
        _ => {
            return Some(
                "plain text is allowed, so the revoked identity can still connect without a \
                 certificate"
                    .to_owned(),
            );
        }
    };
    Some(format!("{identity} {lacks}: check its spelling and capitalisation"))
}

impl Readmit {
    async fn run(&self, cx: &Context) -> Result<String, Failure> {
        let readmitted = self.identity.to_string();
        let since_ms = self.since.map(|seconds| u64::from(seconds) * 1000);
        let key = self.key.map_or_default(|key| key.to_string());
        // A node of 0.2.0 would ignore the key, and readmit by date.
        if self.key.is_some() {
            let level = cx.client.cluster_level(Default::default()).await?.level;
            if level < FINGERPRINTS_LEVEL.0 {
                return Err(Failure::Failed(format!(
                    "--key needs feature {FINGERPRINTS_LEVEL}, and the cluster is at level {level}: \
                     see `ballastctl cluster level`, or readmit by date without --key"
                )));
            }
        }
        let request = v1::ReadmitRequest { identity: readmitted.clone(), since_ms, key };
        let was_revoked = cx.client.readmit(request).await?.was_revoked;
        Ok(cx.show(&object!(readmitted, was_revoked), || match was_revoked {
            false => format!("{readmitted} is not revoked\n"),
            true if self.key.is_some() => format!(
                "{readmitted} is readmitted with this key only. If you renew its certificate with \
                 `ballastctl cluster issue`, add --keep-key\n"
            ),
            true => format!(
                "{readmitted} is readmitted. `ballastctl cluster tls` shows which certificates \
                 are accepted\n"
            ),
        }))
    }
}

/// Whether hosts need TLS on every node that answers. False if that can't be found out.
pub async fn hosts_need_tls(client: &Client) -> bool {
    let security = client.get_security(v1::GetSecurityRequest {}).await;
    security.is_ok_and(|security| requires(&security, Traffic::Hosts))
}

/// The URI as shown to people: `nbds://` if every host needs TLS.
pub async fn shown_uri(client: &Client, uri: Option<&str>) -> Option<String> {
    let uri = uri?;
    let security = client.get_security(v1::GetSecurityRequest {}).await;
    let rejects_plain = security.is_ok_and(|security| {
        requires(&security, Traffic::Hosts)
            && security.nodes.iter().all(|node| node.plain_hosts.is_empty())
    });
    Some(if rejects_plain { uri.replacen("nbd://", "nbds://", 1) } else { uri.to_owned() })
}

fn requires(security: &v1::GetSecurityResponse, traffic: Traffic) -> bool {
    let mut answering = security.nodes.iter().filter(|node| node.answers).peekable();
    security.required.iter().any(|name| name == traffic.name())
        || answering.peek().is_some() && answering.all(|node| node.requires)
}

fn security_text(security: &v1::GetSecurityResponse) -> String {
    let by_files = !security.nodes.is_empty() && security.nodes.iter().all(|node| node.requires);
    let note = if by_files { " (each node's configuration requires TLS)" } else { "" };
    let head = fields(&[
        ("Asked as", security.caller.clone()),
        ("Cluster requires TLS for", or_dash(joined(&security.required)) + note),
    ]);
    let no_date = |answers| if answers { "no certificate" } else { "no answer" }.to_owned();
    let plain = |(traffic, count)| format!("{count} {traffic}");
    let nodes = table! { for node in &security.nodes;
        "NODE" => node.node,
        "CERTIFICATE FROM" => or_dash(node.begins_at_ms.map(show_time)),
        "CERTIFICATE UNTIL" => node.expires_at_ms.map_or(no_date(node.answers), show_time),
        "FILE REQUIRES" => or_dash(node.requires.then_some("TLS")),
        "PLAIN CONNECTIONS" => or_dash(joined(node.plain.iter().map(plain))),
        "PLAIN HOSTS" => or_dash(joined(&node.plain_hosts)),
    };
    let authorities = authorities_text(security);
    if security.revocations.is_empty() {
        return format!("{head}\n{nodes}{authorities}");
    }
    let admitted = |revocation: &v1::Revocation| match revocation.readmitted_from_ms {
        Some(ms) => format!("issued from {}", show_time(ms)),
        None if revocation.readmitted_keys.is_empty() => "none".to_owned(),
        None => format!("for the key {}", revocation.readmitted_keys.join(" or ")),
    };
    let revocations = table! { for revocation in &security.revocations;
        "REVOKED" => revocation.identity,
        "AT" => show_time(revocation.at_ms),
        "CERTIFICATES THAT COUNT" => admitted(revocation),
    };
    format!("{head}\n{nodes}{authorities}\n{revocations}")
}

/// Each CA that a node trusts or the cluster has dropped, after an empty line.
fn authorities_text(security: &v1::GetSecurityResponse) -> String {
    let trusted = security.nodes.iter().flat_map(|node| &node.trusted_cas);
    let all = std::collections::BTreeSet::from_iter(trusted.chain(&security.dropped_cas));
    if all.is_empty() {
        return String::new();
    }
    let nodes = |such: &dyn Fn(&v1::NodeSecurity) -> bool| {
        or_dash(joined(security.nodes.iter().filter(|node| such(node)).map(|node| &node.node)))
    };
    let table = table! { for ca in all;
        "CA" => ca,
        "STATE" => if security.dropped_cas.contains(ca) { "dropped" } else { "trusted" },
        "IN THE FILES OF" => nodes(&|node| node.trusted_cas.contains(ca)),
        "ISSUER OF" => nodes(&|node| node.issuer == **ca),
        "KEY ON" => nodes(&|node| node.signer == **ca),
    };
    format!("\n{table}")
}
