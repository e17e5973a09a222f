use std::path::PathBuf;

use clap::{Args, Parser, Subcommand};

use crate::address::{ListenAddress, TcpAddress};
use crate::config::LogFormat;
use crate::size::Size;

/// Storage node of Ballast: replicated block volumes over NVMe/TCP and NBD.
#[derive(Debug, Parser)]
#[command(name = "ballastd", version = ballast_version::VERSION, max_term_width = 100)]
pub struct Cli {
    #[command(subcommand)]
    pub command: Command,
}

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Runs the storage node that a configuration file describes, until SIGTERM or SIGINT.
    Run(RunArguments),
    /// Makes the pools of a new node, all or none, or one of them. What ever was a pool is refused.
    Format(FormatArguments),
    /// Looks at all that a node needs for a start: the file, its disks, addresses and rights, and
    /// the other nodes. Changes nothing.
    #[command(after_help = CHECK_HELP)]
    Check(CheckArguments),
    /// Takes away what makes a disk or file a pool, so that it can be used again. Its volumes
    /// are lost, but their bytes stay on the disk.
    #[command(after_help = WIPE_HELP)]
    Wipe(WipeArguments),
    /// Recovers the cluster from the disks that are left, when most are lost for good. Says what
    /// it would do; does it with --yes only (docs/guide/recover.md).
    Recover(RecoverArguments),
    /// Runs a whole cluster on this machine for development: one process per node.
    #[command(after_help = DEV_HELP)]
    Dev(DevArguments),
    /// Runs one node of a development cluster again, in the foreground.
    DevNode(DevNodeArguments),
}

const DEV_HELP: &str = "Examples:
  ballastd dev --data /var/tmp/ballast
  ballastd dev --data /var/tmp/ballast --nodes 1 --volume disk=20GiB --volume scratch=1GiB

The folder keeps everything: the same command again goes on with the same cluster.";

const CHECK_HELP: &str =
    "Exit codes: 0 all is well, 1 something has to be seen to, 2 the file is not valid.

Example, on node-a, with copies of the other nodes' files:
  ballastd check --config /etc/ballast/ballastd.toml --others node-b.toml node-c.toml";

const WIPE_HELP: &str = "Example:
  ballastd wipe --pool /dev/sdb                    (names the pool and its volumes)
  ballastd wipe --pool /dev/sdb --id 5c0a7e52-8d0e-4f6c-a3a5-0d9a6c1f2b34";

#[derive(Debug, Args)]
pub struct CheckArguments {
    /// The configuration file of the node (TOML; docs/reference/configuration.md).
    #[arg(long, value_name = "FILE")]
    pub config: PathBuf,
    /// Files of other nodes, which must describe the same cluster.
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
    /// The pool's id; `damaged` where it can't be read. Without it nothing is done but to say it.
    #[arg(long, value_name = "UUID")]
    pub id: Option<String>,
    /// Needed if the pool has replicas of volumes, or is too damaged to list them.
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

/// Flags that replace settings of the file.
#[derive(Clone, Debug, Default, Args)]
pub struct Overrides {
    /// Instead of `node`: which of the nodes this one is.
    #[arg(long, value_name = "ID")]
    pub node: Option<u32>,
    /// Instead of `name`.
    #[arg(long, value_name = "NAME")]
    pub name: Option<String>,
    /// Instead of `address`.
    #[arg(long, value_name = "HOST:PORT")]
    pub address: Option<TcpAddress>,
    /// In addition to `[labels]`; may be given more than once.
    #[arg(long, value_name = "KEY=VALUE", value_parser = parse_label)]
    pub label: Vec<(String, String)>,
    /// Instead of `pool` or `pools`; may be given more than once.
    #[arg(long, value_name = "PATH")]
    pub pool: Vec<PathBuf>,
    /// Instead of `listen.peer`.
    #[arg(long, value_name = "HOST:PORT")]
    pub peer_listen: Option<TcpAddress>,
    /// Instead of `listen.nbd`; may be given more than once.
    #[arg(long, value_name = "HOST:PORT|unix:PATH")]
    pub nbd_listen: Vec<ListenAddress>,
    /// In addition to `listen.nbd`: a Unix socket for the clients on this machine.
    #[arg(long, value_name = "PATH")]
    pub nbd_socket: Option<PathBuf>,
    /// Instead of `listen.nvme`.
    #[arg(long, value_name = "HOST:PORT")]
    pub nvme_listen: Option<TcpAddress>,
    /// Instead of `listen.grpc`.
    #[arg(long, value_name = "HOST:PORT")]
    pub grpc_listen: Option<TcpAddress>,
    /// Instead of `listen.metrics`.
    #[arg(long, value_name = "HOST:PORT")]
    pub metrics_listen: Option<TcpAddress>,
    /// Instead of `log.level`.
    #[arg(long, value_name = "LEVEL")]
    pub log_level: Option<String>,
    /// Instead of `log.format`.
    #[arg(long, value_name = "FORMAT", ignore_case = true)]
    pub log_format: Option<LogFormat>,
}

fn parse_label(text: &str) -> Result<(String, String), &'static str> {
    let (key, value) = text.split_once('=').ok_or("write KEY=VALUE, as in zone=north")?;
    Ok((key.to_owned(), value.to_owned()))
}

#[derive(Debug, Args)]
pub struct FormatArguments {
    /// The configuration file of the node (TOML; docs/reference/configuration.md).
    #[arg(long, value_name = "FILE")]
    pub config: PathBuf,
    /// Create each pool as a new file of this size (4GiB); without it, they must exist.
    #[arg(long, value_name = "SIZE")]
    pub create: Option<Size>,
    /// Destroy what an existing file or disk holds, unless it is a Ballast pool.
    #[arg(long, conflicts_with = "create")]
    pub overwrite_foreign: bool,
    /// Make only the pool of this shard, on a disk that was added or takes the place of one.
    /// `ballastd check` or `ballastctl pool replace` prints the number.
    #[arg(long, value_name = "SHARD")]
    pub shard: Option<u32>,
    /// Make only shard 0's pool, in the place of one that was abandoned: the number that
    /// `ballastctl pool replace` has printed.
    #[arg(long, value_name = "NUMBER")]
    pub replacement: Option<u64>,
    #[command(flatten)]
    pub overrides: Overrides,
}

#[derive(Debug, Args)]
pub struct RecoverArguments {
    /// The configuration file of the node (TOML; docs/reference/configuration.md).
    #[arg(long, value_name = "FILE")]
    pub config: PathBuf,
    /// A node, by name or number, or a pool, by id, that never comes back; may be given more than
    /// once. Not needed for what was abandoned already with `ballastctl pool replace --force`.
    #[arg(long, value_name = "NODE|POOL")]
    pub lost: Vec<String>,
    /// A node that is left, by name; give it once for each, this node included. Needed to recover
    /// the cluster group, to show that this node knows them all.
    #[arg(long, value_name = "NODE")]
    pub left: Vec<String>,
    /// Why, for the log.
    #[arg(long, value_name = "TEXT")]
    pub reason: Option<String>,
    /// Do it.
    #[arg(long, requires = "reason")]
    pub yes: bool,
    #[command(flatten)]
    pub overrides: Overrides,
}

#[derive(Debug, Args)]
pub struct DevArguments {
    /// The folder that keeps the cluster: a new or empty one, or one that this command made.
    #[arg(long, value_name = "DIR")]
    pub data: PathBuf,
    /// Number of nodes; 3 for a new cluster when not given.
    #[arg(long, value_name = "N")]
    pub nodes: Option<u32>,
    /// A volume to create unless it exists; may be given more than once. A new cluster gets
    /// demo=1GiB when none is given.
    #[arg(long = "volume", value_name = "NAME=SIZE")]
    pub volumes: Vec<String>,
    /// Pools of each node, with a shard (a thread) each; 1 for a new cluster when not given.
    #[arg(long, value_name = "N")]
    pub pools: Option<u32>,
    /// Size of each pool file, for a new cluster.
    #[arg(long, value_name = "SIZE", default_value = "4GiB")]
    pub pool_size: Size,
    /// Make a new cluster with a CA and certificates, which refuses plain text.
    #[arg(long)]
    pub tls: bool,
    /// Start nodes that died again.
    #[arg(long)]
    pub respawn: bool,
    /// Start no backup worker. It has the repository `local`, in the cluster's folder.
    #[arg(long)]
    pub no_backups: bool,
    /// Level of the nodes' logs.
    #[arg(long, value_name = "LEVEL", default_value = "info")]
    pub log_level: String,
}

#[derive(Debug, Args)]
pub struct DevNodeArguments {
    /// The folder of the cluster.
    #[arg(long, value_name = "DIR")]
    pub data: PathBuf,
    /// The node.
    #[arg(long, value_name = "N")]
    pub id: u32,
    /// Level of the log.
    #[arg(long, value_name = "LEVEL")]
    pub log_level: Option<String>,
    /// The process that started this one: its end ends this one too.
    #[arg(long, value_name = "PID", hide = true)]
    pub supervisor: Option<i32>,
}
