use std::path::PathBuf;

use ballast_block::size::parse_configured_size;
use ballast_worker::select::Selector;
use clap::{Args, Parser, Subcommand, ValueEnum};

/// Run a cluster's backup jobs, or create, read and verify a backup repository without a cluster.
///
/// A repository is a directory or an S3 prefix. Exit codes: 0 success, 3 finished but found damage,
/// 1 failed.
#[derive(Debug, Parser)]
#[command(
    name = "ballast-backup",
    version = ballast_version::VERSION,
    after_help = "Examples:\n  \
        ballast-backup init --url file:///mnt/backups/prod --key-file prod.key\n  \
        ballast-backup run --cluster 10.0.0.1,10.0.0.2,10.0.0.3\n  \
        ballast-backup import db db.raw\n  \
        ballast-backup list db\n  \
        ballast-backup export db@latest db.raw\n  \
        ballast-backup export db@2026-12-01T02:00Z - | sha256sum"
)]
pub struct Cli {
    #[command(subcommand)]
    pub command: Command,
    #[command(flatten)]
    pub place: PlaceOptions,
}

#[derive(Debug, Args)]
#[command(next_help_heading = "Repository options")]
pub struct PlaceOptions {
    /// The file that defines repositories
    #[arg(long, global = true, env = "BALLAST_BACKUP_CONFIG", value_name = "FILE")]
    #[arg(default_value = "/etc/ballast/backup.toml")]
    pub config: PathBuf,
    /// The repository's name in that file, if the file defines several
    #[arg(short, long, global = true, value_name = "NAME", conflicts_with = "url")]
    pub repository: Option<String>,
    /// Use this repository instead of one from the file: file:///DIRECTORY or s3://BUCKET/PREFIX
    #[arg(long, global = true)]
    pub url: Option<String>,
    /// The file with the repository's key
    #[arg(long, global = true, value_name = "FILE")]
    pub key_file: Option<PathBuf>,
    /// The URL of the S3 server, if it is not Amazon S3
    #[arg(long, global = true, value_name = "URL")]
    pub endpoint: Option<String>,
    /// The bucket's region [default: us-east-1]
    #[arg(long, global = true)]
    pub region: Option<String>,
    /// The file with the S3 access key and secret [default: AWS_ACCESS_KEY_ID and
    /// AWS_SECRET_ACCESS_KEY]
    #[arg(long, global = true, value_name = "FILE")]
    pub credentials_file: Option<PathBuf>,
    /// The profile in the credentials file [default: AWS_PROFILE, or `default`]
    #[arg(long, global = true, value_name = "NAME")]
    pub profile: Option<String>,
    /// How long to retry a failing S3 request, or `off` [default: 3m]
    #[arg(long, global = true, value_name = "TIME")]
    pub retry: Option<String>,
    /// Verify the S3 server's certificate with this CA instead of the system's CAs
    #[arg(long, global = true, value_name = "FILE")]
    pub ca_file: Option<PathBuf>,
    /// Read a versioned bucket as it was before this time, such as 2026-12-01T02:00Z
    #[arg(long, global = true, value_name = "TIME")]
    pub as_of: Option<String>,
}

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Create a repository in an empty directory or prefix, and create the key file if it is
    /// missing
    Init,
    Run(Run),
    #[command(flatten)]
    Use(Use),
}

/// Run a cluster's backup and restore jobs, for all repositories in the --config file, until
/// stopped
#[derive(Debug, Args)]
pub struct Run {
    /// All of the cluster's nodes, in the format of ballastctl's --endpoint
    #[arg(long, env = "BALLAST_ENDPOINT", value_name = "URL[,URL...]", value_delimiter = ',')]
    #[arg(default_value = "http://127.0.0.1:7431")]
    pub cluster: Vec<String>,
    /// The directory with a certificate for the role backup, if the cluster uses TLS
    #[arg(long, env = "BALLAST_TLS_DIR", value_name = "DIR")]
    pub tls_dir: Option<PathBuf>,
    /// This worker's name in the cluster [default: the host name]
    #[arg(long)]
    pub name: Option<String>,
    /// The parent process; the worker exits when that process exits
    #[arg(long, value_name = "PID", hide = true)]
    pub supervisor: Option<i32>,
}

/// The commands that open one repository.
#[derive(Debug, Subcommand)]
pub enum Use {
    Import(Import),
    List(List),
    #[command(alias = "restore")]
    Export(Export),
    Verify(Verify),
    Repair(Repair),
    Delete(Delete),
    /// Restore a backup that was deleted within the last day
    Undelete {
        /// NAME@NUMBER, NAME@TIME or NAME@all
        backup: Selector,
    },
    /// List, add and remove the keys that open the repository
    #[command(subcommand)]
    Key(Key),
}

impl Use {
    pub fn only_reads(&self) -> bool {
        matches!(self, Self::List(_) | Self::Export(_) | Self::Verify(_) | Self::Key(Key::List))
    }
}

/// Back up an image, storing only the blocks that differ from the last backup with the same name
#[derive(Debug, Args)]
pub struct Import {
    /// The name to store the backup under, such as the volume's name
    pub name: String,
    /// A file or device that is not being written to, or - for standard input
    pub image: PathBuf,
    /// The image's exact size, required for a pipe: in bytes, or with a unit as in 10GiB
    #[arg(long, value_parser = parse_configured_size)]
    pub size: Option<u64>,
    /// Store all blocks, without reading the last backup
    #[arg(long)]
    pub full: bool,
    #[arg(short, long, default_value = "table")]
    pub output: Format,
}

/// List the backups
#[derive(Debug, Args)]
pub struct List {
    /// List only the backups with this name or series id
    pub name: Option<Selector>,
    #[arg(short, long, default_value = "table")]
    pub output: Format,
}

/// Write a backup to an image file
#[derive(Debug, Args)]
pub struct Export {
    /// NAME@latest, NAME@NUMBER, or NAME@TIME such as db@2026-12-01T02:00Z
    pub backup: Selector,
    /// The image to write (sparse, accessible only to its owner), or - for standard output
    pub file: PathBuf,
    /// Replace the file if it exists
    #[arg(long)]
    pub force: bool,
    /// Write zeroes in place of lost blocks, and list those blocks
    #[arg(long)]
    pub skip_damaged: bool,
}

/// Read and check every byte, and report which backups are damaged. Changes nothing
#[derive(Debug, Args)]
pub struct Verify {
    /// Verify only the backups with this name, or a single backup such as db@latest
    pub backup: Option<Selector>,
    #[arg(short, long, default_value = "table")]
    pub output: Format,
}

/// Verify the backups, rewrite damaged keys and catalogs, and exclude damaged packs from the next
/// backup. Aborts a running import of the same name
#[derive(Debug, Args)]
pub struct Repair {
    /// Repair only the backups with this name or series id
    pub name: Option<String>,
    /// If the newest catalog is lost, discard the backups that no other catalog lists
    #[arg(long, requires = "name")]
    pub discard: bool,
}

/// Delete backups. They can be undeleted for a day; after that, the next import or delete of the
/// same name frees their space. Aborts a running import of the same name
#[derive(Debug, Args)]
pub struct Delete {
    /// NAME@NUMBER, NAME@TIME, NAME@latest, NAME@all, or NAME@unfinished for the data left by a
    /// failed import
    pub backup: Selector,
    /// Free the space immediately. This cannot be undone
    #[arg(long)]
    pub now: bool,
}

#[derive(Debug, Subcommand)]
pub enum Key {
    /// List the fingerprints of the keys
    List,
    /// Add a key that can open the repository
    Add {
        /// The key file, which is created if it is missing
        file: PathBuf,
    },
    /// Remove a key from the repository. Anyone who had the key may still have a copy of the master
    /// key
    Remove {
        /// The key's fingerprint, as shown by `key list`
        fingerprint: String,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Format {
    Table,
    Json,
}
