//! Turns a command line into requests, and their responses into text.

use std::sync::Arc;
use std::time::{Duration, Instant};

use ballast_api::{Client, EndpointError, v1};
use ballast_secure::{CertificateError, Certificates, IdentityError};
use clap::CommandFactory;
use thiserror::Error;
use tonic::Status;

use crate::cli::{Cli, ClusterCommand, Command, Format, PoolCommand, VolumeCommand};
use crate::confirm::{self, confirm_delete};
use crate::kinds::{self, Named};
use crate::nodes::{self, NodeCommand};
use crate::render::Answer;
use crate::snapshot_groups::GroupCommand;
use crate::snapshots::{self, SnapshotCommand};
use crate::trash::{self, TrashCommand};
use crate::{
    backups, bundle, certificates, create, explain, find, history, jobs, keys, leases, manifest,
    names, notices, plan, record, replicas, rewrites, schedules, security, top, ui, verify,
};

/// Why a command failed.
#[derive(Debug, Error)]
pub enum Failure {
    /// The cluster refused, or no node responded.
    #[error("{}", status_text(.0))]
    Refused(#[from] Box<Status>),
    /// The default endpoint is unavailable, and the user gave no other.
    #[error("{}; to ask other nodes, give --endpoint or set BALLAST_ENDPOINT", status_text(.0))]
    NotHere(Box<Status>),
    /// An endpoint can't be used.
    #[error("{0} (--endpoint or BALLAST_ENDPOINT)")]
    Endpoint(#[from] EndpointError),
    /// Certificates can't be used or made.
    #[error(transparent)]
    Certificate(#[from] CertificateError),
    /// A name can't be in a certificate.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// `events --check` has found another history.
    #[error(
        "the events up to number {0} are not those of that head: they were changed, a recovery has \
         lost some, or this is another cluster"
    )]
    HistoryDiffers(u64),
    /// `events --check` can't tell.
    #[error(
        "the cluster no longer keeps event {0}, so that head can't be checked: give a later one"
    )]
    HeadTooOld(u64),
    /// A response lacks a required field.
    #[error(
        "the node's answer has no {0}: ballastctl and ballastd are incompatible; \
         use one version"
    )]
    AnswerIncomplete(&'static str),
    /// Deleting a volume needs confirmation, but there is no terminal.
    #[error("volume {0:?} was not deleted: there is no terminal to ask on; give --yes")]
    NobodyToAsk(String),
    /// The user did not confirm the deletion.
    #[error("volume {0:?} was not deleted: its name was not typed")]
    NotConfirmed(String),
    /// Deleting a snapshot needs confirmation, but there is no terminal.
    #[error("snapshot {0:?} was not deleted: there is no terminal to ask on; give --yes")]
    NobodyToAskForSnapshot(String),
    /// The user did not confirm deleting the snapshot.
    #[error("snapshot {0:?} was not deleted: its name was not typed")]
    SnapshotNotConfirmed(String),
    /// The user looked for a rollback among the commands for snapshots.
    #[error(
        "to restore a snapshot, roll its volume back: `ballastctl volume rollback VOLUME --to \
         SNAPSHOT`; or make a new volume: `ballastctl volume create NAME --from-snapshot SNAPSHOT`"
    )]
    NoRollback,
    /// `volume set` has no flag.
    #[error(
        "name what is to change, such as --replicas or --iops: see `ballastctl volume set --help`"
    )]
    NothingToSet,
    /// A rollback or a flatten was not confirmed, or has not ended.
    #[error(transparent)]
    Rewrite(#[from] rewrites::RewriteFailure),
    /// A job has failed, or does not go on.
    #[error(transparent)]
    Job(#[from] jobs::JobFailure),
    /// A job has done its work, and found or passed on damage.
    #[error("{problem}")]
    Damaged {
        /// The job or the volume, printed like a normal result.
        answer: String,
        /// What is damaged.
        problem: String,
    },
    /// A key's file can't be used, or a rotation is not over.
    #[error(transparent)]
    Key(#[from] keys::KeyFailure),
    /// A volume's replicas were not changed, or not yet.
    #[error(transparent)]
    Change(#[from] replicas::ChangeFailure),
    /// Replacing a pool needs confirmation, but there is no terminal.
    #[error("the pool of {0} was not abandoned: there is no terminal to ask on; give --yes")]
    NobodyToAskForPool(String),
    /// The user did not confirm replacing the pool.
    #[error("the pool of {0} was not abandoned: the node's name was not typed")]
    PoolNotConfirmed(String),
    /// Removing a node needs confirmation, but there is no terminal.
    #[error("node {0} was not removed: there is no terminal to ask on; give --yes")]
    NobodyToAskForNode(String),
    /// The user did not confirm removing the node.
    #[error("node {0} was not removed: its name was not typed")]
    NodeNotConfirmed(String),
    /// A removal has begun, and not ended.
    #[error("node {0} is not removed yet, and the cluster goes on with that. It waits for {1}")]
    StillLeaving(String, String),
    /// `ok-to-stop` has found groups that need the nodes. Holds the list to print.
    #[error(
        "not safe to stop: name fewer nodes, move those volumes or give them more replicas, or see \
         `ballastctl status` for nodes that are down or in maintenance"
    )]
    Needed(String),
    /// Maintenance was granted, and stopping would still be noticed.
    #[error("maintenance is granted, but do not stop yet: {0}; the same command waits again")]
    NotIdle(String),
    /// The wait for a node or pool to be emptied has ended before that.
    #[error("{0} is not empty (see `ballastctl plan`): {1}")]
    NotDrained(String, String),
    /// Forcing a lease needs confirmation, but there is no terminal.
    #[error("volume {0:?} was not taken by force: there is no terminal to ask on; give --yes")]
    NobodyToAskForForce(String),
    /// The user did not confirm forcing the lease.
    #[error("volume {0:?} was not taken by force: its name was not typed")]
    ForceNotConfirmed(String),
    /// The terminal failed.
    #[error("terminal can't be read ({0}); give --yes")]
    Terminal(#[source] std::io::Error),
    /// `--wait` took too long.
    #[error(
        "volume {name:?} was created and is not ready after {} s: it waits for {missing}; see \
         `ballastctl status`, or wait longer with --timeout: the same command with --if-absent \
         resumes the wait",
        .waited.as_secs()
    )]
    NotReadyInTime {
        /// The volume.
        name: String,
        /// How long the command took.
        waited: Duration,
        /// What it waits for, in words.
        missing: String,
    },
    /// A volume was verified, and something is wrong with it.
    #[error("verification of {what} found a problem or is incomplete: see the output")]
    NotWell {
        /// The volume or snapshot, in words.
        what: String,
        /// The findings, printed like a normal result.
        answer: String,
    },
    /// `status --exit-code` found the cluster degraded. Holds the status to print.
    #[error("the cluster is degraded")]
    Degraded(String),
    /// `status --exit-code` found the cluster or a volume unavailable. Holds the status to print.
    #[error("the cluster is unavailable, or a volume is")]
    Unavailable(String),
    /// A volume was not mapped, or not unmapped.
    #[error(transparent)]
    Map(#[from] ballast_attach::map::MapError),
    /// The page can't be served.
    #[error(transparent)]
    Ui(#[from] ui::UiFailure),
    /// The async runtime could not be started.
    #[error("runtime can't be started ({0}); free some memory or file descriptors")]
    Runtime(#[source] std::io::Error),
    /// The answer can't be printed.
    #[error("standard output can't be written ({0})")]
    Output(#[source] std::io::Error),
}

impl Failure {
    /// 2 for wrong usage, 3 for degraded or damaged, 4 for unavailable, else 1.
    pub fn exit_code(&self) -> u8 {
        match self {
            Failure::Endpoint(_)
            | Failure::Identity(_)
            | Failure::NobodyToAsk(_)
            | Failure::NobodyToAskForSnapshot(_)
            | Failure::NoRollback
            | Failure::NothingToSet
            | Failure::NobodyToAskForNode(_)
            | Failure::NobodyToAskForPool(_)
            | Failure::NobodyToAskForForce(_) => 2,
            Failure::Degraded(_) | Failure::Damaged { .. } => 3,
            Failure::Unavailable(_) => 4,
            _ => 1,
        }
    }
}

impl From<Status> for Failure {
    fn from(status: Status) -> Self {
        Failure::Refused(Box::new(status))
    }
}

fn completions(shell: clap_complete::Shell) -> String {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Cli::command(), "ballastctl", &mut script);
    String::from_utf8(script).expect("names of commands are text")
}

/// Does what the command line says; returns what to print.
pub async fn run(cli: &Cli) -> Result<String, Failure> {
    let own = own(cli)?;
    // `ui` and `top` may run for longer than a certificate lasts.
    ballast_attach::tls::follow_renewals(own.as_ref());
    let client = Client::with_certificates(endpoints(cli), own)?;
    confirm_first(&cli.command)?;
    let client = client.with_reason(cli.why.as_deref().unwrap_or_default());
    match &cli.command {
        Command::Ui(it) => ui::serve(cli, client, it).await,
        _ => confirmed(cli, client).await,
    }
}

/// Runs a command that needs no more confirmation. Its time-out begins now.
pub async fn confirmed(cli: &Cli, client: Client) -> Result<String, Failure> {
    let deadline = Instant::now() + cli.timeout;
    let client = client.with_deadline(deadline);
    match ask(cli, &client, deadline).await {
        Err(failure) => Err(kinds::explain(&client, &cli.command, failure).await),
        answer => answer,
    }
}

/// The nodes to ask.
pub fn endpoints(cli: &Cli) -> Vec<String> {
    if cli.endpoint.is_empty() {
        find::endpoints(cli.tls_dir.is_none())
    } else {
        cli.endpoint.clone()
    }
}

/// The certificate to ask with. The commands that make one must work while it is missing.
fn own(cli: &Cli) -> Result<Option<Arc<Certificates>>, CertificateError> {
    match cli.command {
        Command::Cluster(ClusterCommand::InitCa(_) | ClusterCommand::Issue(_)) => Ok(None),
        _ => cli.tls_dir.as_deref().map(Certificates::open).transpose(),
    }
}

/// Sends a command's requests.
pub async fn ask(cli: &Cli, client: &Client, deadline: Instant) -> Result<String, Failure> {
    match &cli.command {
        Command::Volume(command) => volume(cli, client, deadline, command).await,
        Command::Snapshot(command) => snapshots::run(cli, client, command).await,
        Command::Backup(command) => backups::run(cli, client, command).await,
        Command::Job(command) => jobs::run(cli, client, command).await,
        Command::Schedule(command) => schedules::run(cli, client, command).await,
        Command::Trash(command) => trash::run(cli, client, command).await,
        Command::Lease(command) => leases::lease(cli, client, command).await,
        Command::Node(command) => nodes::run(cli, client, command).await,
        Command::Key(command) => keys::run(cli, client, command).await,
        Command::Cluster(command) => cluster(cli, client, command).await,
        Command::Pool(PoolCommand::List { node }) => {
            let node = node.clone().unwrap_or_default();
            let pools = client.list_pools(v1::ListPoolsRequest { node }).await?.pools;
            Ok(show_named(cli, client, &record::Pools { pools: all(pools) }).await)
        }
        Command::Pool(PoolCommand::AcceptLoss(it)) => {
            crate::accept_loss::run(cli, client, it).await
        }
        Command::Pool(PoolCommand::Retire(it)) => plan::retire(cli, client, it).await,
        Command::Pool(PoolCommand::Replace { node, pool, force, reason, .. }) => {
            let request = v1::ReplacePoolRequest {
                node: node.clone(),
                pool_id: pool.clone(),
                force: *force,
                reason: reason.clone().unwrap_or_default(),
            };
            let it = client.replace_pool(request).await?;
            let (pool, node, replacement) = (it.pool_id, it.node, it.replacement);
            let (shard, without_number) = (it.shard, it.without_number);
            let least_bytes = Some(it.least_bytes).filter(|&bytes| bytes > 0);
            let replaced = record::PoolReplaced {
                pool,
                node,
                shard,
                replacement,
                without_number,
                least_bytes,
            };
            Ok(show_named(cli, client, &replaced).await)
        }
        Command::Completions { shell } => Ok(completions(*shell)),
        Command::Plan { command } => plan::run(cli, client, command.as_ref()).await,
        Command::Explain(command) => explain::run(cli, client, command).await,
        Command::Events { follow, head: false, check: None } => {
            notices::events(cli, client, *follow).await
        }
        Command::Events { check, .. } => history::run(cli, client, check.as_ref()).await,
        Command::Top(it) => top::run(cli, client, it).await,
        Command::Ui(_) => unreachable!("it has no deadline, so `run` starts it"),
        Command::SupportBundle => bundle::collect(cli, client).await,
        Command::Status { command: Some(command), .. } => notices::mute(cli, client, command).await,
        Command::Status { exit_code, detail, command: None } => {
            let status = client.get_status(v1::GetStatusRequest {}).await?;
            let health = match (status.health(), status.open_on_purpose) {
                (v1::ClusterHealth::Open, false) => v1::ClusterHealth::Degraded,
                (health, _) => health,
            };
            let answer =
                show_named(cli, client, &record::Status { detail: *detail, ..status.into() }).await;
            match health {
                v1::ClusterHealth::Degraded if *exit_code => Err(Failure::Degraded(answer)),
                v1::ClusterHealth::Unavailable if *exit_code => Err(Failure::Unavailable(answer)),
                _ => Ok(answer),
            }
        }
    }
}

async fn cluster(cli: &Cli, client: &Client, command: &ClusterCommand) -> Result<String, Failure> {
    match command {
        ClusterCommand::Create => nodes::create_cluster(cli, client).await,
        ClusterCommand::Level { raise, without } => {
            let request = v1::ClusterLevelRequest { raise: *raise, without: without.clone() };
            let it = client.cluster_level(request).await?;
            let next = Some(it.next).filter(|&next| next != 0);
            Ok(show(cli, &record::Level { level: it.level, next, in_the_way: it.in_the_way }))
        }
        ClusterCommand::Set(it) => trash::set(cli, client, it).await,
        ClusterCommand::InitCa(it) => certificates::init_ca(cli, it),
        ClusterCommand::Issue(it) => certificates::issue(cli, it),
        ClusterCommand::Tls { command } => security::tls(cli, client, command.as_ref()).await,
        ClusterCommand::Revoke(it) => security::revoke(cli, client, it).await,
        ClusterCommand::Readmit(it) => security::readmit(cli, client, it).await,
    }
}

async fn volume(
    cli: &Cli,
    client: &Client,
    deadline: Instant,
    command: &VolumeCommand,
) -> Result<String, Failure> {
    match command {
        VolumeCommand::Create(it) => {
            schedules::warn_of_missing(client, &it.schedule).await;
            if let Some(backup) = it.restore.source() {
                return backups::restore(cli, client, it, backup).await;
            }
            let created = create::volume(client, it, cli.timeout, deadline).await?;
            Ok(show_named(cli, client, &created).await)
        }
        VolumeCommand::List => {
            let volumes = client.all_volumes().await?;
            Ok(show_named(cli, client, &record::Volumes { volumes: all(volumes) }).await)
        }
        VolumeCommand::Show { volume } => {
            let request = v1::GetVolumeRequest { volume: volume.clone(), fresh: false };
            let answer = client.get_volume(request).await?;
            let volume = answer.volume.ok_or(Failure::AnswerIncomplete("volume"))?;
            let detail = record::VolumeDetail::new(volume, answer.replicas, answer.writers);
            let held_back = top::held_back(cli, client, &detail.volume).await;
            Ok(show_named(cli, client, &top::WithLoad { detail, held_back }).await)
        }
        VolumeCommand::Delete { volume, .. } => {
            let request = v1::DeleteVolumeRequest { volume: volume.clone() };
            let answer = client.delete_volume(request).await?;
            if !answer.deleted {
                Named::Volume(volume).warn_of_deletion(client).await;
            }
            Ok(show(cli, &record::Deleted::from(answer)))
        }
        VolumeCommand::Manifest(it) => manifest::run(cli, client, it).await,
        VolumeCommand::Resize { volume, size } => {
            let request = v1::ResizeVolumeRequest { volume: volume.clone(), size_bytes: *size };
            let volume = client.resize_volume(request).await?.volume;
            let volume = volume.ok_or(Failure::AnswerIncomplete("volume"))?.into();
            Ok(show_named(cli, client, &record::OneVolume { volume }).await)
        }
        VolumeCommand::Rollback(it) => rewrites::roll_back(cli, client, it).await,
        VolumeCommand::Flatten(it) => rewrites::flatten(cli, client, it).await,
        VolumeCommand::Rekey(it) => keys::rekey(cli, client, it).await,
        VolumeCommand::Set(it) => replicas::set(cli, client, it).await,
        VolumeCommand::Move(it) => replicas::relocate(cli, client, it).await,
        VolumeCommand::MoveLeader { volume, node, stay } => {
            let request =
                v1::MoveLeaderRequest { volume: volume.clone(), node: node.clone(), stay: *stay };
            let leader_node = client.move_leader(request).await?.leader_node;
            Ok(show_named(cli, client, &record::LeaderMoved { leader_node }).await)
        }
        VolumeCommand::Verify { volume } => verify::run(cli, client, Named::Volume(volume)).await,
        VolumeCommand::Attach(acquire) => leases::acquire(cli, client, acquire).await,
        VolumeCommand::Detach(release) => leases::release(cli, client, release).await,
        VolumeCommand::Standby(command) => crate::standby::run(cli, client, command).await,
        VolumeCommand::Map(command) => Ok(crate::map::run(cli, client, command).await?),
    }
}

/// Prompts for confirmation if the command is destructive and lacks `--yes`.
fn confirm_first(command: &Command) -> Result<(), Failure> {
    match command {
        Command::Volume(VolumeCommand::Delete { volume, yes: false })
        | Command::Trash(TrashCommand::Purge { volume, yes: false }) => confirm(volume),
        Command::Snapshot(SnapshotCommand::Delete { snapshot, yes: false, .. }) => {
            snapshots::confirm_delete(snapshot)
        }
        Command::Snapshot(SnapshotCommand::Group(GroupCommand::Delete {
            group,
            yes: false,
            ..
        })) => snapshots::confirm_delete(group),
        Command::Volume(VolumeCommand::Rollback(it)) => rewrites::confirm(it),
        Command::Node(NodeCommand::Remove { node, yes: false, .. }) => nodes::confirm(node),
        Command::Pool(PoolCommand::Replace { node, yes: false, .. }) => confirm_pool(node),
        _ => Ok(()),
    }
}

fn confirm(volume: &str) -> Result<(), Failure> {
    match confirm_delete(volume).map_err(Failure::Terminal)? {
        confirm::Answer::Yes => Ok(()),
        confirm::Answer::No => Err(Failure::NotConfirmed(volume.to_owned())),
        confirm::Answer::Nobody => Err(Failure::NobodyToAsk(volume.to_owned())),
    }
}

fn confirm_pool(node: &str) -> Result<(), Failure> {
    match confirm::confirm_replace(node).map_err(Failure::Terminal)? {
        confirm::Answer::Yes => Ok(()),
        confirm::Answer::No => Err(Failure::PoolNotConfirmed(node.to_owned())),
        confirm::Answer::Nobody => Err(Failure::NobodyToAskForPool(node.to_owned())),
    }
}

/// Like [`show`], but first fetches the node names that a table needs.
pub async fn show_named(cli: &Cli, client: &Client, answer: &impl Answer) -> String {
    if cli.output == Format::Table {
        names::learn(client).await;
    }
    show(cli, answer)
}

/// Gives the next call the whole time-out, for a command that waits as long as its work takes.
pub fn afresh(cli: &Cli, client: &Client) -> Client {
    client.clone().with_deadline(Instant::now() + cli.timeout)
}

/// Renders a result in the requested format.
pub fn show(cli: &Cli, answer: &impl Answer) -> String {
    match cli.output {
        Format::Table => answer.text(),
        Format::Json => answer.json(),
    }
}

/// Converts each item to its record type.
pub fn all<A, B: From<A>>(items: Vec<A>) -> Vec<B> {
    items.into_iter().map(B::from).collect()
}

/// The cluster's error message, or the status code if the message is empty.
fn status_text(status: &Status) -> String {
    match (status.code(), status.message()) {
        (code, "") => format!("the node answered {code:?} and did not say why: see its log"),
        (_, message) => message.to_owned(),
    }
}
