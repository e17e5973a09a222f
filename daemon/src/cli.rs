use std::path::PathBuf;

use ballast_block::attributes::Attribute;
use ballast_secure::Role;
use clap::{Args, Parser, Subcommand};

use crate::address::{ListenAddress, TcpAddress};
use crate::config::{HostsNeed, LogFormat};
use crate::size::Size;

/// The file that the systemd unit reads.
pub const CONFIG_FILE: &str = "/etc/ballast/ballastd.toml";

/// Run and maintain a Ballast storage node: replicated block volumes over NVMe/TCP and NBD.
#[derive(Debug, Parser)]
#[command(name = "ballastd", version = ballast_version::VERSION, max_term_width = 100)]
pub struct Cli {
    #[command(subcommand)]
    pub command: Command,
}

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Run a storage node from a configuration file, until SIGTERM or SIGINT.
    Run(RunArguments),
    /// Make this machine a node of a cluster: enrol with a join token, write the configuration,
    /// format the empty disks, and start the node.
    #[command(after_help = JOIN_HELP)]
    Join(JoinArguments),
    /// Create a cluster with TLS on this machine, and print a join token for the other nodes. On a
    /// node of a cluster without TLS, create that cluster's CA.
    #[command(hide = true, override_usage = "ballastctl cluster init [OPTIONS]", after_help = INIT_HELP)]
    Init(InitArguments),
    /// Print a join token, with which a machine gets its certificate. Run this as root on a node.
    #[command(hide = true, override_usage = "ballastctl cluster token [OPTIONS] <ROLE> [NAME]")]
    Token(TokenArguments),
    /// Format the pools of a new node (all or none), or a single pool. Refuses a disk that holds a
    /// pool or the remains of one.
    Format(FormatArguments),
    /// Check that a node is ready to start: its configuration, disks, addresses and permissions,
    /// and the other nodes. Changes nothing.
    #[command(after_help = CHECK_HELP)]
    Check(CheckArguments),
    /// Erase the pool signature from a disk or file so that it can be reused. The pool's volumes
    /// are lost, but their data is not overwritten.
    #[command(after_help = WIPE_HELP)]
    Wipe(WipeArguments),
    /// Recover the cluster from the surviving disks after a majority is permanently lost. Without
    /// --yes, only prints the plan (docs/guide/recover.md).
    Recover(RecoverArguments),
    /// Run a development cluster on this machine, with one process per node.
    #[command(after_help = DEV_HELP)]
    Dev(DevArguments),
    /// Restart one node of a development cluster, in the foreground.
    DevNode(DevNodeArguments),
}

const JOIN_HELP: &str = "\
Reads the token from standard input, or asks for it. Create the token on another node, with
`ballastctl cluster token node`. An existing configuration is kept, and only gets a [tls] table.
If the command is interrupted, repeat it.

Example:
  ballastd join --disk /dev/nvme1n1";

const INIT_HELP: &str = "\
An existing configuration is kept, and only gets a [tls] table. If the command is interrupted,
repeat it.

Example:
  ballastctl cluster init --disk /dev/nvme1n1";

const DEV_HELP: &str = "Examples:
  ballastd dev --data /var/tmp/ballast
  ballastd dev --data /var/tmp/ballast --nodes 1 --volume disk=20GiB --volume scratch=1GiB

The directory holds all state: run the same command again to restart the same cluster.";

const CHECK_HELP: &str =
    "Exit codes: 0 all checks passed, 1 a check failed, 2 the configuration file is not valid.

Example, on node-a, with copies of the other nodes' files:
  ballastd check --config /etc/ballast/ballastd.toml --others node-b.toml node-c.toml";

const WIPE_HELP: &str = "Example:
  ballastd wipe --pool /dev/sdb                    (prints the pool's id and volumes)
  ballastd wipe --pool /dev/sdb --id 5c0a7e52-8d0e-4f6c-a3a5-0d9a6c1f2b34";

/// What `join` and `init` share.
#[derive(Debug, Args)]
pub struct SetupArguments {
    /// An empty disk or partition for a pool, or a pool of this cluster; may be repeated.
    #[arg(long, value_name = "PATH")]
    pub disk: Vec<PathBuf>,
    /// A directory in which to create a pool file.
    #[arg(long, value_name = "DIR", requires = "size")]
    pub directory: Option<PathBuf>,
    /// The size of that file, such as 100GiB.
    #[arg(long, value_name = "SIZE", requires = "directory")]
    pub size: Option<Size>,
    /// The configuration file to write. The certificates go beside it.
    #[arg(long, value_name = "FILE", default_value = CONFIG_FILE)]
    pub config: PathBuf,
    /// Stop after formatting, and do not use systemd.
    #[arg(long)]
    pub no_start: bool,
    #[command(flatten)]
    pub overrides: Overrides,
}

#[derive(Debug, Args)]
pub struct JoinArguments {
    /// Take no token, and sign with the CA in this directory. Needs no majority of the nodes.
    #[arg(long, value_name = "DIR", requires = "join")]
    pub ca: Option<PathBuf>,
    /// With --ca: where another node listens for peers; may be repeated.
    #[arg(long, value_name = "HOST:PORT", requires = "ca", value_delimiter = ',')]
    pub join: Vec<TcpAddress>,
    #[command(flatten)]
    pub setup: SetupArguments,
}

#[derive(Debug, Args)]
pub struct InitArguments {
    /// How many nodes the new cluster is to have. The token is for all but this one.
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..=100))]
    pub nodes: u8,
    /// With `authenticated`, nvme-cli may connect with a lease's secret, without encryption.
    #[arg(long, value_name = "NEED", default_value = "encrypted")]
    pub nvme_hosts: HostsNeed,
    /// Begin to replace the cluster's CA (docs/guide/joining.md).
    #[arg(long)]
    pub new_ca: bool,
    #[command(flatten)]
    pub setup: SetupArguments,
}

#[derive(Debug, Args)]
pub struct TokenArguments {
    /// node, host, admin, reader, controller or backup.
    pub role: Role,
    /// The name of the node, of the host (as used in its leases), or of a person or program. Only a
    /// token for nodes may omit it.
    pub name: Option<String>,
    /// How long the token can be used, such as 10m, at most 7d [default: 1h].
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    pub ttl: Option<u64>,
    /// How many nodes may join with a token that has no name.
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=100))]
    pub uses: u8,
    /// The node's configuration file.
    #[arg(long, value_name = "FILE", env = "BALLAST_CONFIG", default_value = CONFIG_FILE)]
    pub config: PathBuf,
}

fn parse_time(text: &str) -> Result<u64, &'static str> {
    let seconds = Attribute::KeepDeleted.parse(text);
    seconds.map(Option::unwrap_or_default).map_err(|_| "write a time such as 90s, 10m, 1h or 7d")
}

#[derive(Debug, Args)]
pub struct CheckArguments {
    /// The node's configuration file (TOML; docs/reference/configuration.md).
    #[arg(long, value_name = "FILE")]
    pub config: PathBuf,
    /// Configuration files of other nodes, to check that they describe the same cluster.
    #[arg(long, value_name = "FILE", num_args = 1..)]
    pub others: Vec<PathBuf>,
    #[command(flatten)]
    pub overrides: Overrides,
}

#[derive(Debug, Args)]
pub struct WipeArguments {
    /// The disk, partition or file that holds a pool.
    #[arg(long, value_name = "PATH")]
    pub pool: PathBuf,
    /// The pool's id, or `damaged` if the id is unreadable. Without --id, the command only prints
    /// the id and changes nothing.
    #[arg(long, value_name = "UUID")]
    pub id: Option<String>,
    /// Confirm the loss of volumes. Required if the pool holds replicas, or is too damaged to list
    /// them.
    #[arg(long, requires = "id")]
    pub destroy_volumes: bool,
}

#[derive(Debug, Args)]
pub struct RunArguments {
    /// The configuration file (TOML; docs/reference/configuration.md).
    #[arg(long, value_name = "FILE")]
    pub config: PathBuf,
    #[command(flatten)]
    pub overrides: Overrides,
}

/// Flags that override settings in the configuration file.
#[derive(Clone, Debug, Default, Args)]
pub struct Overrides {
    /// Override `node`: this node's id in the static node list.
    #[arg(long, value_name = "ID")]
    pub node: Option<u32>,
    /// Override `name`: this node's name.
    #[arg(long, value_name = "NAME")]
    pub name: Option<String>,
    /// Override `address`: where other nodes reach this node.
    #[arg(long, value_name = "HOST:PORT")]
    pub address: Option<TcpAddress>,
    /// Add a label to those in `[labels]`; may be repeated.
    #[arg(long, value_name = "KEY=VALUE", value_parser = parse_label)]
    pub label: Vec<(String, String)>,
    /// Override `pool` or `pools`: a pool's disk, partition or file; may be repeated.
    #[arg(long, value_name = "PATH")]
    pub pool: Vec<PathBuf>,
    /// Override `listen.peer`: the listen address for other nodes.
    #[arg(long, value_name = "HOST:PORT")]
    pub peer_listen: Option<TcpAddress>,
    /// Override `listen.nbd`: a listen address for NBD; may be repeated.
    #[arg(long, value_name = "HOST:PORT|unix:PATH")]
    pub nbd_listen: Vec<ListenAddress>,
    /// Also serve NBD on this Unix socket, for clients on this machine.
    #[arg(long, value_name = "PATH")]
    pub nbd_socket: Option<PathBuf>,
    /// Override `listen.nvme`: the listen address for NVMe/TCP.
    #[arg(long, value_name = "HOST:PORT")]
    pub nvme_listen: Option<TcpAddress>,
    /// Override `listen.grpc`: the listen address of the administration API.
    #[arg(long, value_name = "HOST:PORT")]
    pub grpc_listen: Option<TcpAddress>,
    /// Override `listen.metrics`: the listen address for metrics and health checks.
    #[arg(long, value_name = "HOST:PORT")]
    pub metrics_listen: Option<TcpAddress>,
    /// Override `log.level`.
    #[arg(long, value_name = "LEVEL")]
    pub log_level: Option<String>,
    /// Override `log.format`.
    #[arg(long, value_name = "FORMAT", ignore_case = true)]
    pub log_format: Option<LogFormat>,
}

fn parse_label(text: &str) -> Result<(String, String), &'static str> {
    let (key, value) = text.split_once('=').ok_or("write KEY=VALUE, as in zone=north")?;
    Ok((key.to_owned(), value.to_owned()))
}

#[derive(Debug, Args)]
pub struct FormatArguments {
    /// The node's configuration file (TOML; docs/reference/configuration.md).
    #[arg(long, value_name = "FILE")]
    pub config: PathBuf,
    /// Create each pool as a new file of this size, such as 4GiB. Without this flag, the disks or
    /// files must exist.
    #[arg(long, value_name = "SIZE")]
    pub create: Option<Size>,
    /// Overwrite a disk or file that holds other data. Never overwrites a Ballast pool.
    #[arg(long, conflicts_with = "create")]
    pub overwrite_foreign: bool,
    /// Format only this shard's pool, on an added or replacement disk. `ballastd check` or
    /// `ballastctl pool replace` prints the shard number.
    #[arg(long, value_name = "SHARD")]
    pub shard: Option<u32>,
    /// Format only shard 0's pool, to replace an abandoned pool. Give the number that `ballastctl
    /// pool replace` printed.
    #[arg(long, value_name = "NUMBER")]
    pub replacement: Option<u64>,
    #[command(flatten)]
    pub overrides: Overrides,
}

#[derive(Debug, Args)]
pub struct RecoverArguments {
    /// The node's configuration file (TOML; docs/reference/configuration.md).
    #[arg(long, value_name = "FILE")]
    pub config: PathBuf,
    /// A permanently lost node (name or number) or pool (id); may be repeated. Not needed for pools
    /// already abandoned with `ballastctl pool replace --force`.
    #[arg(long, value_name = "NODE|POOL")]
    pub lost: Vec<String>,
    /// A surviving node, by name. Repeat for every survivor, including this node. Required to
    /// recover the cluster group, as a check that this node knows all survivors.
    #[arg(long, value_name = "NODE")]
    pub left: Vec<String>,
    /// The reason for the recovery, which is written to the log.
    #[arg(long, value_name = "TEXT")]
    pub reason: Option<String>,
    /// Carry out the recovery instead of only printing the plan.
    #[arg(long, requires = "reason")]
    pub yes: bool,
    #[command(flatten)]
    pub overrides: Overrides,
}

#[derive(Debug, Args)]
pub struct DevArguments {
    /// The cluster's data directory: a new or empty directory, or one that this command created.
    #[arg(long, value_name = "DIR")]
    pub data: PathBuf,
    /// Number of nodes; a new cluster has 3 by default.
    #[arg(long, value_name = "N")]
    pub nodes: Option<u32>,
    /// Create this volume unless it exists; may be repeated. A new cluster gets demo=1GiB by
    /// default.
    #[arg(long = "volume", value_name = "NAME=SIZE")]
    pub volumes: Vec<String>,
    /// Pools per node, each with its own shard (thread); a new cluster has 1 by default.
    #[arg(long, value_name = "N")]
    pub pools: Option<u32>,
    /// Size of each pool file, for a new cluster.
    #[arg(long, value_name = "SIZE", default_value = "4GiB")]
    pub pool_size: Size,
    /// Create the new cluster with a CA and certificates, and require TLS.
    #[arg(long)]
    pub tls: bool,
    /// Restart nodes that exit.
    #[arg(long)]
    pub respawn: bool,
    /// Do not start the backup worker, which serves the repository `local` in the data directory.
    #[arg(long)]
    pub no_backups: bool,
    /// Log level of the nodes.
    #[arg(long, value_name = "LEVEL", default_value = "info")]
    pub log_level: String,
}

#[derive(Debug, Args)]
pub struct DevNodeArguments {
    /// The cluster's data directory.
    #[arg(long, value_name = "DIR")]
    pub data: PathBuf,
    /// The id of the node to run.
    #[arg(long, value_name = "N")]
    pub id: u32,
    /// Log level.
    #[arg(long, value_name = "LEVEL")]
    pub log_level: Option<String>,
    /// The id of the parent process. This process exits when the parent does.
    #[arg(long, value_name = "PID", hide = true)]
    pub supervisor: Option<i32>,
}
