use std::path::PathBuf;

use ballast_block::size::parse_configured_size;
use ballast_worker::select::Selector;
use clap::{Args, Parser, Subcommand, ValueEnum};

/// Does a cluster's backup jobs. Without a cluster it makes, reads and checks a repository of
/// backups, in a directory or on S3.
///
/// Ends with 0 if all is well, 3 if it did its work and found damage, and 1 if it could not.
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
#[command(next_help_heading = "Which repository")]
pub struct PlaceOptions {
    /// The file that defines repositories
    #[arg(long, global = true, env = "BALLAST_BACKUP_CONFIG", value_name = "FILE")]
    #[arg(default_value = "/etc/ballast/backup.toml")]
    pub config: PathBuf,
    /// Its name in that file, if that has several
    #[arg(short, long, global = true, value_name = "NAME", conflicts_with = "url")]
    pub repository: Option<String>,
    /// Instead of that file: file:///FOLDER or s3://BUCKET/PREFIX
    #[arg(long, global = true)]
    pub url: Option<String>,
    /// The repository's key
    #[arg(long, global = true, value_name = "FILE")]
    pub key_file: Option<PathBuf>,
    /// The S3 server, unless it is Amazon's
    #[arg(long, global = true, value_name = "URL")]
    pub endpoint: Option<String>,
    /// The bucket's region [default: us-east-1]
    #[arg(long, global = true)]
    pub region: Option<String>,
    /// S3's access key and secret [default: AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY]
    #[arg(long, global = true, value_name = "FILE")]
    pub credentials_file: Option<PathBuf>,
    /// The CA of the S3 server's certificate, in place of the machine's
    #[arg(long, global = true, value_name = "FILE")]
    pub ca_file: Option<PathBuf>,
    /// Read what a bucket that keeps versions had before this time, such as 2026-12-01T02:00Z
    #[arg(long, global = true, value_name = "TIME")]
    pub as_of: Option<String>,
}

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Makes a repository in an empty folder or prefix, and its key file if there is none
    Init,
    Run(Run),
    #[command(flatten)]
    Use(Use),
}

/// Does the backup and restore jobs of a cluster, for all repositories of the file, until it is
/// stopped
#[derive(Debug, Args)]
pub struct Run {
    /// The cluster's nodes, as ballastctl's --endpoint takes them. Give all
    #[arg(long, env = "BALLAST_ENDPOINT", value_name = "URL[,URL...]", value_delimiter = ',')]
    #[arg(default_value = "http://127.0.0.1:7431")]
    pub cluster: Vec<String>,
    /// The folder of a certificate with the role backup, if the cluster has TLS
    #[arg(long, env = "BALLAST_TLS_DIR", value_name = "DIR")]
    pub tls_dir: Option<PathBuf>,
    /// What the cluster calls this worker [default: the machine's name]
    #[arg(long)]
    pub name: Option<String>,
    /// The process that started this one: its end ends this one too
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
    /// Brings a deleted backup back, within a day
    Undelete {
        /// NAME@NUMBER, NAME@TIME or NAME@all
        backup: Selector,
    },
    /// Lists, adds and removes the keys that open the repository
    #[command(subcommand)]
    Key(Key),
}

impl Use {
    pub fn only_reads(&self) -> bool {
        matches!(self, Self::List(_) | Self::Export(_) | Self::Verify(_) | Self::Key(Key::List))
    }
}

/// Backs an image up. It is compared with the last backup of that name, and only the blocks that
/// differ are stored
#[derive(Debug, Args)]
pub struct Import {
    /// What its backups are called, such as the volume's name
    pub name: String,
    /// A file or device that nothing writes to; - for standard input
    pub image: PathBuf,
    /// The image's exact size, if it comes through a pipe: bytes, or such as 10GiB
    #[arg(long, value_parser = parse_configured_size)]
    pub size: Option<u64>,
    /// Store all blocks, and read nothing of the last backup
    #[arg(long)]
    pub full: bool,
    #[arg(short, long, default_value = "table")]
    pub output: Format,
}

/// Lists the backups
#[derive(Debug, Args)]
pub struct List {
    /// Only those with this name, or in the series with this id
    pub name: Option<Selector>,
    #[arg(short, long, default_value = "table")]
    pub output: Format,
}

/// Writes a backup to an image
#[derive(Debug, Args)]
pub struct Export {
    /// NAME@latest, NAME@NUMBER, or NAME@TIME such as db@2026-12-01T02:00Z
    pub backup: Selector,
    /// The image to write, sparse and only for its owner; - for standard output
    pub file: PathBuf,
    /// Replace the file if it exists
    #[arg(long)]
    pub force: bool,
    /// Write zeroes for blocks that are lost, and list them
    #[arg(long)]
    pub skip_damaged: bool,
}

/// Reads and checks every byte, and says which backups any damage harms. Changes nothing
#[derive(Debug, Args)]
pub struct Verify {
    /// Only the backups with this name, or one of them, as in db@latest
    pub backup: Option<Selector>,
    #[arg(short, long, default_value = "table")]
    pub output: Format,
}

/// Verifies, writes damaged keys and catalogs anew, and makes the next backup do without damaged
/// packs. Ends an import of the same name
#[derive(Debug, Args)]
pub struct Repair {
    /// Only the backups with this name, or in the series with this id
    pub name: Option<String>,
    /// If the newest catalog is lost, give up the backups that only it listed
    #[arg(long, requires = "name")]
    pub discard: bool,
}

/// Deletes backups. They can be brought back for a day; the first import or delete of that name
/// after that frees their space. Ends an import of the same name
#[derive(Debug, Args)]
pub struct Delete {
    /// NAME@NUMBER, NAME@TIME, NAME@latest, NAME@all, or NAME@unfinished for what a failed import
    /// has left
    pub backup: Selector,
    /// Free the space at once. This can't be undone
    #[arg(long)]
    pub now: bool,
}

#[derive(Debug, Subcommand)]
pub enum Key {
    /// Shows their fingerprints
    List,
    /// Lets another key open the repository
    Add {
        /// Its file, which is made if there is none
        file: PathBuf,
    },
    /// Keeps a key from opening the repository. Who had it may have kept the master key
    Remove {
        /// As `key list` shows it
        fingerprint: String,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Format {
    Table,
    Json,
}
