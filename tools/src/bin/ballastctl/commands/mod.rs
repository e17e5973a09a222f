//! The command line, with one module for each noun: its flags, its requests and its tables.

pub mod backup;
mod cluster;
mod events;
pub mod explain;
pub mod job;
mod key;
mod lease;
pub mod node;
mod plan;
mod pool;
mod schedule;
mod snapshot;
pub mod status;
mod support_bundle;
mod top;
mod trash;
mod verify;
pub mod volume;

use clap::{Args, CommandFactory, Parser, Subcommand};
use tonic::{Code, Status};

use crate::context::{Context, GlobalOptions};
use crate::failure::Failure;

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

Exit codes: 0 success, 1 rejected or no response, 2 usage error. See also `status --exit-code`.";

const COMPLETIONS_HELP: &str = "\
Example:
  ballastctl completions bash >/etc/bash_completion.d/ballastctl";

const UI_HELP: &str = "\
Prints a single-use link. The web UI has your permissions, and contacts only the nodes in
--endpoint. Give several nodes, so that the web UI keeps working if one fails.

Example:
  ballastctl ui --endpoint 10.0.0.1,10.0.0.2,10.0.0.3";

/// Administer a Ballast cluster.
#[derive(Debug, Parser)]
#[command(name = "ballastctl", version = ballast_version::VERSION, after_help = EXAMPLES, arg_required_else_help = true)]
pub struct Cli {
    #[command(flatten)]
    pub options: GlobalOptions,
    #[command(subcommand)]
    pub command: Command,
}

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Create, list, change, attach and delete volumes
    #[command(subcommand)]
    Volume(volume::VolumeCommand),
    /// Take, list, attach and delete snapshots
    #[command(subcommand)]
    Snapshot(snapshot::SnapshotCommand),
    /// Create, list, verify and delete backups
    #[command(subcommand)]
    Backup(backup::BackupCommand),
    /// List, wait for and cancel backup and restore jobs
    #[command(subcommand)]
    Job(job::JobCommand),
    /// Schedule snapshots and backups
    #[command(subcommand)]
    Schedule(schedule::ScheduleCommand),
    /// List, restore and purge deleted volumes that are in the trash
    #[command(subcommand)]
    Trash(trash::TrashCommand),
    /// Control which hosts may use a volume, and in which mode
    #[command(subcommand)]
    Lease(lease::LeaseCommand),
    /// List nodes, prepare them for maintenance, and cordon, drain or remove them
    #[command(subcommand)]
    Node(node::NodeCommand),
    /// List pools with their disks, retire and replace them
    #[command(subcommand, visible_alias = "disk")]
    Pool(pool::PoolCommand),
    /// Create, check and rotate the keys of encrypted volumes
    #[command(subcommand)]
    Key(key::KeyCommand),
    /// Create a cluster, and manage its feature level, settings and certificates
    #[command(subcommand)]
    Cluster(cluster::ClusterCommand),
    /// Get a certificate for this machine or user with a join token, or renew it
    Login(crate::login::Login),
    /// Show the cluster's health, and the reason for each problem
    Status(status::StatusFlags),
    /// Serve the web UI until Ctrl-C
    Ui(UiFlags),
    /// Show the current I/O rates and latency of each attached volume
    Top(top::Top),
    /// Show running and planned replica moves, or pause and resume the planner
    Plan {
        #[command(subcommand)]
        command: Option<plan::PlanCommand>,
    },
    /// Show a volume's placement, problems and pending moves
    #[command(subcommand)]
    Explain(explain::ExplainCommand),
    /// Show recent actions of administrators and of the cluster
    Events(events::Events),
    /// Print diagnostics for a bug report as JSON: the cluster's state, and each endpoint's
    /// settings, metrics and recent log lines
    #[command(after_help = "Example:\n  ballastctl support-bundle >bundle.json")]
    SupportBundle,
    /// Print a shell completion script
    #[command(after_help = COMPLETIONS_HELP)]
    Completions {
        /// The shell
        shell: clap_complete::Shell,
    },
}

#[derive(Debug, Args)]
#[command(after_help = UI_HELP)]
pub struct UiFlags {
    /// The port to listen on at 127.0.0.1 [default: any free port]
    #[arg(long, default_value_t = 0, hide_default_value = true)]
    pub port: u16,
    /// For `kubectl ballast ui`: read the browser's secret from standard input, and exit when
    /// standard input closes or the node is unreachable
    #[arg(long, hide = true)]
    pub secret_from_stdin: bool,
}

impl Command {
    /// These commands must work while the caller's own certificate is missing.
    pub fn makes_certificates(&self) -> bool {
        use cluster::ClusterCommand::{Init, InitCa, Issue, Token};
        matches!(self, Self::Cluster(Init(_) | InitCa(_) | Issue(_) | Token(_)))
    }

    /// Prompts for confirmation if the command is destructive and lacks `--yes`.
    pub fn confirm(&self) -> Result<(), Failure> {
        let prompt = match self {
            Self::Volume(command) => command.prompt(),
            Self::Snapshot(command) => command.prompt(),
            Self::Trash(command) => command.prompt(),
            Self::Node(command) => command.prompt(),
            Self::Pool(command) => command.prompt(),
            _ => None,
        };
        prompt.map_or(Ok(()), |prompt| prompt.ask())
    }

    /// Runs a command that needs no more confirmation, and returns what to print.
    pub async fn run(&self, cx: &Context) -> Result<String, Failure> {
        let outcome = self.dispatch(cx).await;
        let subject = match self {
            Self::Volume(command) => command.subject(),
            Self::Snapshot(command) => command.subject(),
            Self::Backup(command) => command.subject(),
            _ => None,
        };
        if let Err(Failure::Status(status)) = &outcome
            && status.code() == Code::NotFound
            && let Some(subject) = subject
            && let Some(hint) = subject.hint(&cx.client).await
        {
            return Err(Status::not_found(format!("{}; {hint}", status.message())).into());
        }
        outcome
    }

    async fn dispatch(&self, cx: &Context) -> Result<String, Failure> {
        match self {
            Self::Volume(command) => command.run(cx).await,
            Self::Snapshot(command) => command.run(cx).await,
            Self::Backup(command) => command.run(cx).await,
            Self::Job(command) => command.run(cx).await,
            Self::Schedule(command) => command.run(cx).await,
            Self::Trash(command) => command.run(cx).await,
            Self::Lease(command) => command.run(cx).await,
            Self::Node(command) => command.run(cx).await,
            Self::Pool(command) => command.run(cx).await,
            Self::Key(command) => command.run(cx).await,
            Self::Cluster(command) => command.run(cx).await,
            Self::Status(command) => command.run(cx).await,
            Self::Top(command) => command.run(cx).await,
            Self::Explain(command) => command.run(cx).await,
            Self::Events(command) => command.run(cx).await,
            Self::Plan { command } => plan::run(cx, command.as_ref()).await,
            Self::SupportBundle => support_bundle::collect(cx).await,
            Self::Completions { shell } => Ok(completions(*shell)),
            Self::Ui(_) => unreachable!("the web UI has no time-out, so `main` starts it"),
            Self::Login(_) => unreachable!("a login has no client yet, so `main` runs it"),
        }
    }
}

fn completions(shell: clap_complete::Shell) -> String {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Cli::command(), "ballastctl", &mut script);
    String::from_utf8(script).expect("names of commands are text")
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use clap::error::ErrorKind;

    use super::volume::VolumeCommand;
    use super::*;
    use crate::output::Format;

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
        assert_eq!(cli.options.output, Format::Json);
        assert_eq!(cli.options.endpoint, ["http://a:1", "http://b:2"]);
        let cli = parse("ballastctl --timeout 3 volume create a --size 1GiB").unwrap();
        assert_eq!(cli.options.timeout, Duration::from_secs(3));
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
