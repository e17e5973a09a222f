//! The command line.

use std::path::PathBuf;
use std::time::Duration;

use ballast_block::DiskClass;
use ballast_cluster::limits::LEASE_REASON_BYTES_MAX;
use clap::{Args, Parser, Subcommand, ValueEnum};

use crate::amounts::{parse_seconds, parse_size};

const EXAMPLES: &str = "\
Examples:
  export BALLAST_ENDPOINT=http://10.0.0.1:7431,http://10.0.0.2:7431
  ballastctl status
  ballastctl ui
  ballastctl volume create db --size 100GiB --replicas 3 --wait
  ballastctl volume show db
  ballastctl -o json volume list
  ballastctl volume move-leader db --node 2
  ballastctl volume verify db
  ballastctl volume map db
  ballastctl volume attach db --host host-1
  ballastctl lease list
  ballastctl snapshot create db-monday --volume db
  ballastctl volume create db-again --from-snapshot db-monday
  ballastctl volume rollback db --to db-monday
  ballastctl backup create --volume db --wait
  ballastctl volume delete db --yes

Exit codes: 0 done, 1 refused or no answer, 2 wrong usage; `status --exit-code` has more.";

/// Administer a Ballast cluster.
#[derive(Debug, Parser)]
#[command(name = "ballastctl", version = ballast_version::VERSION, after_help = EXAMPLES, arg_required_else_help = true)]
pub struct Cli {
    /// Nodes to ask, in turn, until one answers: http://HOST:PORT[,http://HOST:PORT...], or
    /// file:/PATH for a file that lists them. On a storage node it is that node, as
    /// /etc/ballast/ballastd.toml (or the file in BALLAST_CONFIG) has it; else
    /// http://127.0.0.1:7431
    #[arg(
        long,
        global = true,
        env = "BALLAST_ENDPOINT",
        value_name = "URL[,URL...]",
        value_delimiter = ','
    )]
    pub endpoint: Vec<String>,

    /// The folder of your certificate, to ask with TLS. Root on a storage node needs none
    #[arg(long, global = true, env = "BALLAST_TLS_DIR", value_name = "DIR")]
    pub tls_dir: Option<PathBuf>,

    /// How to print the answer; JSON has stable field names, and sizes in bytes
    #[arg(short, long, global = true, value_name = "FORMAT", default_value = "table")]
    pub output: Format,

    /// How long the command may take, all nodes that it asks and --wait together: seconds, or 5m
    #[arg(
        long,
        global = true,
        value_name = "SECONDS",
        default_value = "30",
        value_parser = parse_seconds
    )]
    pub timeout: Duration,

    /// Why a change is made: for the log of the node that is asked
    #[arg(long, global = true, value_name = "TEXT", value_parser = parse_why)]
    pub why: Option<String>,

    /// What to do
    #[command(subcommand)]
    pub command: Command,
}

/// How an answer is printed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Format {
    /// For people
    Table,
    /// For programs
    Json,
}

/// What to do.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Create, list, show, delete, resize, roll back and flatten volumes, map them on this host,
    /// attach and detach them, move their leaders
    #[command(subcommand)]
    Volume(VolumeCommand),
    /// Take, list, show and delete snapshots of volumes, and let hosts read them
    #[command(subcommand)]
    Snapshot(crate::snapshots::SnapshotCommand),
    /// Make, list, check and delete backups
    #[command(subcommand)]
    Backup(crate::backups::BackupCommand),
    /// Follow and cancel backups and restores
    #[command(subcommand)]
    Job(crate::jobs::JobCommand),
    /// Take snapshots and make backups at set times
    #[command(subcommand)]
    Schedule(crate::schedules::ScheduleCommand),
    /// List deleted volumes that are still kept, restore and purge them
    #[command(subcommand)]
    Trash(crate::trash::TrashCommand),
    /// Say which host may use a volume, and in which way
    #[command(subcommand)]
    Lease(LeaseCommand),
    /// List and show nodes, prepare their stops, cordon, drain and remove them
    #[command(subcommand)]
    Node(crate::nodes::NodeCommand),
    /// List pools with their disks, retire and replace them
    #[command(subcommand, visible_alias = "disk")]
    Pool(PoolCommand),
    /// Make, check and rotate the keys of encrypted volumes
    #[command(subcommand)]
    Key(crate::keys::KeyCommand),
    /// What concerns the whole cluster
    #[command(subcommand)]
    Cluster(ClusterCommand),
    /// Whether the cluster is well, and if not, why
    #[command(after_help = STATUS_HELP)]
    Status {
        /// Tell by the exit code, too: 0 ok, 3 degraded or open by accident, 4 unavailable
        #[arg(long)]
        exit_code: bool,
        /// A line for each volume, also where many have the same trouble, and muted lines
        #[arg(long)]
        detail: bool,
        #[command(subcommand)]
        command: Option<crate::notices::StatusCommand>,
    },
    /// Show the cluster in a browser, until Ctrl-C
    Ui(crate::ui::Ui),
    /// What each attached volume reads and writes now, and how long it waits
    Top(crate::top::Top),
    /// Which replicas are moving, and which come next
    Plan {
        #[command(subcommand)]
        command: Option<crate::plan::PlanCommand>,
    },
    /// Why something is as it is
    #[command(subcommand)]
    Explain(crate::explain::ExplainCommand),
    /// What administrators and the cluster have done lately
    Events {
        /// Keep printing new ones; in JSON, one object a line
        #[arg(long)]
        follow: bool,
        /// Print only a hash that stands for all of them, to keep elsewhere
        #[arg(long, conflicts_with = "follow")]
        head: bool,
        /// Tell whether the events are unchanged up to a hash that --head has printed
        #[arg(long, value_name = "HEAD", conflicts_with_all = ["follow", "head"])]
        check: Option<crate::history::Head>,
    },
    /// Print as JSON what a bug report needs: the cluster's lists, and each endpoint's settings,
    /// metrics and last log lines
    #[command(after_help = "Example:\n  ballastctl support-bundle >bundle.json")]
    SupportBundle,
    /// Print what a shell needs to complete ballastctl's commands
    #[command(after_help = COMPLETIONS_HELP)]
    Completions {
        /// The shell
        shell: clap_complete::Shell,
    },
}

const COMPLETIONS_HELP: &str = "\
Example:
  ballastctl completions bash >/etc/bash_completion.d/ballastctl";

const STATUS_HELP: &str = "\
Example, in a script that goes on when all is well:
  ballastctl status --exit-code >/dev/null && echo next node";

/// `ballastctl cluster ...`
#[derive(Debug, Subcommand)]
pub enum ClusterCommand {
    /// Make a new cluster of one node that waits without a pool; the others then join it
    #[command(
        after_help = "Give it once, for a cluster that has never had a node. It goes to the \
        first endpoint only, and formats that node's empty disks."
    )]
    Create,
    /// Show the feature level, which rises by itself a day after the last node was updated
    #[command(
        after_help = "What the next level brings is used from then on, and no node can go back to a \
        program that does not know it.\n\n\
        Example:\n  ballastctl cluster level --raise"
    )]
    Level {
        /// Raise it now
        #[arg(long)]
        raise: bool,
        /// Do not wait for this node or its pools, which are gone for good; may be repeated
        #[arg(long, value_name = "NODE", requires = "raise")]
        without: Vec<String>,
    },
    /// Change a setting of the cluster
    #[command(subcommand)]
    Set(crate::trash::Setting),
    /// Make the CA that signs the cluster's certificates
    InitCa(crate::certificates::InitCa),
    /// Make or renew a certificate
    Issue(crate::certificates::Issue),
    /// Show what has TLS and who is revoked; require TLS, or allow plain text
    Tls {
        #[command(subcommand)]
        command: Option<crate::security::TlsCommand>,
    },
    /// Keep somebody out, with all certificates, and close their connections
    Revoke(crate::security::Revoke),
    /// Let in the certificates that were issued after a revocation
    Readmit(crate::security::Readmit),
}

/// `ballastctl volume ...`
#[derive(Debug, Subcommand)]
pub enum VolumeCommand {
    /// Create a volume, empty, as a clone or from a backup
    #[command(after_help = CREATE_HELP)]
    Create(CreateVolume),
    /// List all volumes
    #[command(visible_alias = "ls")]
    List,
    /// Show a volume and its replicas
    #[command(visible_alias = "get")]
    Show {
        /// Name or id
        volume: String,
    },
    /// Print a PersistentVolume for a volume, and its claim
    Manifest(crate::manifest::Manifest),
    /// Delete a volume, for good unless the trash keeps it; its snapshots and clones stay, and one
    /// that is gone is no failure. Refused while it is leased or a client writes to it
    Delete {
        /// Name or id
        volume: String,
        /// Do not ask
        #[arg(long)]
        yes: bool,
    },
    /// Grow a volume
    #[command(after_help = "Example:\n  ballastctl volume resize db --size 200GiB")]
    Resize {
        /// Name or id
        volume: String,
        /// The new size, such as 200GiB; not under the one it has
        #[arg(long, value_parser = parse_size, allow_hyphen_values = true)]
        size: u64,
    },
    /// Give a volume the contents of one of its snapshots; what it holds now is kept as a snapshot
    Rollback(crate::rewrites::Rollback),
    /// Copy into a clone what it reads from its source, so that the source's space can be freed
    Flatten(crate::rewrites::Flatten),
    /// Write a volume anew under a new data key; a plain one becomes encrypted
    Rekey(crate::keys::Rekey),
    /// Change a volume's limits, number of replicas, class of disks or time in the trash
    Set(crate::replicas::Set),
    /// Move one of a volume's replicas to another node
    Move(crate::replicas::Move),
    /// Make a node's replica the leader of a volume
    MoveLeader {
        /// Name or id
        volume: String,
        /// The node's name or number
        #[arg(long)]
        node: String,
        /// Keep it there when hosts attach elsewhere, and bring it back after the node's restarts;
        /// the command without this ends that
        #[arg(long)]
        stay: bool,
    },
    /// Read all that a volume reads from the disks of all its replicas, repair what is damaged, and
    /// compare them
    #[command(after_help = VERIFY_HELP)]
    Verify {
        /// Name or id
        volume: String,
    },
    /// Let a host use a volume, and print how it connects by NVMe or NBD: as `lease acquire`
    #[command(after_help = ATTACH_EXAMPLES)]
    Attach(AcquireLease),
    /// End a host's use of a volume: as `lease release`
    #[command(after_help = "Example:\n  ballastctl volume detach db --host host-1")]
    Detach(ReleaseLease),
    #[command(flatten)]
    Standby(crate::standby::StandbyCommand),
    #[command(flatten)]
    Map(crate::map::MapCommand),
}

/// `ballastctl lease ...`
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

const CREATE_HELP: &str = "\
A clone starts with the contents of its source, and nothing is copied. Its replicas are on the pools
of its source. The source can be deleted, but its space stays in use until its clones are deleted or
flattened.

Examples:
  ballastctl volume create db --size 100GiB --wait
  ballastctl volume create db-again --from-snapshot db-monday --wait
  ballastctl volume create db-test --from-volume db --size 200GiB --replicas 1";

pub const VERIFY_HELP: &str = "\
Hosts go on meanwhile. On a terminal it shows how far it is; --timeout is for each piece of about a
second. Exit code 1 when something is wrong that was not repaired, or a replica could not be read
and compared whole.

Examples:
  ballastctl volume verify db
  ballastctl snapshot verify db-monday";

const ATTACH_EXAMPLES: &str = "\
Examples:
  ballastctl volume attach db --host host-1
  nbdinfo nbd://10.0.0.1:10809/db@ro,lease=41";

const ACQUIRE_EXAMPLES: &str = "\
Modes: single-node-writer, single-node-multi-writer, single-node-publisher, readers, writers.
Readers stand beside readers, and writers (of raw blocks) beside writers; else one host has it alone.

--force ends the leases that are in the way. Their hosts need not be reachable, and what they still
write is refused. A file system that is mounted there loses what it had not written yet.

Examples:
  ballastctl lease acquire db --host host-1
  ballastctl lease acquire db --host host-2 --force --reason 'host-1 is cut off'
  ballastctl lease acquire data --host host-3 --mode readers";

/// `ballastctl lease acquire ...`
#[derive(Debug, Args)]
pub struct AcquireLease {
    /// Name or id
    pub volume: String,
    /// Who is to use it: letters, digits, '.', '-' and '_'
    #[arg(long)]
    pub host: String,
    /// How, and beside whom
    #[arg(long, value_name = "MODE", default_value = "single-node-writer")]
    pub mode: Mode,
    /// Refuse its writes
    #[arg(long)]
    pub read_only: bool,
    /// End the leases of other hosts that are in the way
    #[arg(long, requires = "reason")]
    pub force: bool,
    /// Why by force: kept with the lease
    #[arg(long, requires = "force")]
    pub reason: Option<String>,
    /// Do not ask
    #[arg(long)]
    pub yes: bool,
}

/// `ballastctl lease release ...`
#[derive(Debug, Args)]
pub struct ReleaseLease {
    /// Name or id
    pub volume: String,
    /// Whose
    #[arg(long)]
    pub host: String,
    /// Only the lease with this epoch
    #[arg(long, default_value_t = 0, hide_default_value = true)]
    pub epoch: u64,
}

/// What a lease is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Mode {
    /// One host, one use of it there
    SingleNodeWriter,
    /// One host, several uses of it there
    SingleNodeMultiWriter,
    /// One host, and one publish target on it (ReadWriteOncePod)
    SingleNodePublisher,
    /// Many hosts that read
    Readers,
    /// Many hosts that write raw blocks and agree among themselves
    Writers,
}

/// `ballastctl volume create ...`
#[derive(Debug, Args)]
pub struct CreateVolume {
    /// 1 to 63 of a-z, 0-9 and '-'
    pub name: String,
    /// Size, such as 512MiB or 1TiB; a clone has its source's, or more
    #[arg(
        long,
        value_parser = parse_size,
        allow_hyphen_values = true,
        required_unless_present_any = ["from_snapshot", "from_volume", "backups"]
    )]
    pub size: Option<u64>,
    /// Number of copies, on different nodes: 1, 3 or 5 [default: 3; a clone has as many as its
    /// source, and with more it is a full copy]
    #[arg(long)]
    pub replicas: Option<u32>,
    /// Start with the contents of this snapshot, by name or id
    #[arg(long, value_name = "SNAPSHOT", conflicts_with = "from_volume")]
    pub from_snapshot: Option<String>,
    /// Start with what this volume holds now, by name or id
    #[arg(long, value_name = "VOLUME")]
    pub from_volume: Option<String>,
    #[command(flatten)]
    pub restore: Box<crate::backups::Restore>,
    /// Schedules that it joins
    #[arg(long, value_name = "NAME[,NAME...]", value_delimiter = ',')]
    pub schedule: Vec<String>,
    /// Nodes, by name or number, that are to have a copy if there is space there
    #[arg(long, value_name = "NODE[,NODE...]", value_delimiter = ',')]
    pub prefer: Vec<String>,
    /// The class of disks for all copies: nvme, ssd or hdd [default: any; a clone has its source's]
    #[arg(long, value_name = "CLASS")]
    pub disks: Option<DiskClass>,
    /// Encrypt it, with the key `default`; a clone of an encrypted source always is
    #[arg(long)]
    pub encrypted: bool,
    /// Encrypt it with this key
    #[arg(long, value_name = "NAME", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub key: Option<String>,
    /// Succeed if an earlier command has made this clone or restore, however old its data is. For
    /// an empty volume or a standby that is the default
    #[arg(long)]
    pub if_absent: bool,
    /// Wait until it can be used
    #[arg(long)]
    pub wait: bool,
    #[command(flatten)]
    pub attributes: Box<crate::attributes::Flags>,
}

/// `ballastctl pool ...`
#[derive(Debug, Subcommand)]
pub enum PoolCommand {
    /// List the pools of all nodes, or of one
    #[command(visible_alias = "ls")]
    List {
        /// The node's name or number
        #[arg(long)]
        node: Option<String>,
    },
    /// Move all replicas off a pool, and keep new ones away
    Retire(crate::plan::Retire),
    /// Go on without a damaged last write that only an absent node could vouch for
    AcceptLoss(crate::accept_loss::AcceptLoss),
    /// Abandon a node's pool for ever, so that a new one can take its place
    #[command(after_help = "For a pool that is lost, rolled back or damaged beyond repair. Its \
        replicas come back from the other nodes, under new ids, once the new pool is there. Refused \
        while the pool serves, and when a volume has no majority in sync without it: --force takes \
        that loss.\n\n\
        Example:\n  ballastctl pool replace --node node-2")]
    Replace {
        /// The node's name or number
        #[arg(long)]
        node: String,
        /// The pool's id, where the node has several
        #[arg(long, default_value = "")]
        pool: String,
        /// Do not ask
        #[arg(long)]
        yes: bool,
        /// Also if it serves, or volumes are lost with it
        #[arg(long, requires = "reason")]
        force: bool,
        /// Why by force: logged
        #[arg(long, requires = "force")]
        reason: Option<String>,
    },
}

pub fn parse_why(text: &str) -> Result<String, String> {
    match text.len() <= LEASE_REASON_BYTES_MAX {
        true => Ok(text.to_owned()),
        false => Err(format!("say it in {LEASE_REASON_BYTES_MAX} bytes")),
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;
    use clap::error::ErrorKind;

    use super::*;

    fn parse(line: &str) -> Result<Cli, clap::Error> {
        Cli::try_parse_from(line.split_whitespace())
    }

    #[test]
    fn clap_finds_no_contradiction() {
        Cli::command().debug_assert();
    }

    #[test]
    fn options_may_stand_anywhere() {
        let cli = parse("ballastctl volume list -o json --endpoint http://a:1,http://b:2").unwrap();
        assert_eq!(cli.output, Format::Json);
        assert_eq!(cli.endpoint, ["http://a:1", "http://b:2"]);
        let cli = parse("ballastctl --timeout 3 volume create a --size 1GiB").unwrap();
        assert_eq!(cli.timeout, Duration::from_secs(3));
        let Command::Volume(VolumeCommand::Create(create)) = cli.command else { panic!() };
        assert_eq!((create.size, create.replicas, create.wait), (Some(1 << 30), None, false));
    }

    #[test]
    fn wrong_usage() {
        for (line, kind) in [
            ("ballastctl volume create a", ErrorKind::MissingRequiredArgument),
            ("ballastctl volume create a --size 1G", ErrorKind::ValueValidation),
            ("ballastctl volume create a --size -1GiB", ErrorKind::ValueValidation),
            ("ballastctl volume create a --size 1GiB --replicas x", ErrorKind::ValueValidation),
            (
                "ballastctl volume create a --from-volume b --from-snapshot c",
                ErrorKind::ArgumentConflict,
            ),
            ("ballastctl snapshot create a", ErrorKind::MissingRequiredArgument),
            ("ballastctl snapshot attach a", ErrorKind::MissingRequiredArgument),
            ("ballastctl volume list -o yaml", ErrorKind::InvalidValue),
            ("ballastctl volume list --timeout 0", ErrorKind::ValueValidation),
            ("ballastctl volume frobnicate", ErrorKind::InvalidSubcommand),
            ("ballastctl lease acquire a", ErrorKind::MissingRequiredArgument),
            ("ballastctl lease acquire a --host h --force", ErrorKind::MissingRequiredArgument),
            ("ballastctl volume attach a --host h --reason r", ErrorKind::MissingRequiredArgument),
            ("ballastctl lease acquire a --host h --mode all", ErrorKind::InvalidValue),
        ] {
            let error = parse(line).expect_err(line);
            assert_eq!(error.kind(), kind, "{line}");
            assert_eq!(error.exit_code(), 2, "{line}");
        }
    }
}
