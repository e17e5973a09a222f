//! `ballastctl volume set` and `volume move`: their command lines, their requests, and the wait for
//! their end.
//!
//! The cluster does the work. Ending this program ends only the wait, and the same command resumes
//! it.

use std::time::{Duration, Instant};

use ballast_api::v1::change_replicas_request::Wish;
use ballast_api::{Client, v1};
use ballast_block::attributes::parse_disks;
use clap::Args;
use serde::Serialize;
use thiserror::Error;
use tonic::Code;

use crate::attributes::Flags;
use crate::cli::Cli;
use crate::kinds::Named;
use crate::line::Line;
use crate::names::{learn, node_name};
use crate::record::{Volume, VolumeDetail};
use crate::render::Answer;
use crate::run::{Failure, afresh, show_named};
use crate::verify;

/// The pause between two polls of the volume.
const POLL: Duration = Duration::from_millis(200);
/// The same for the plan, which takes the reports of all replicas.
const PLAN_POLL: Duration = Duration::from_secs(1);

const SET_HELP: &str = "\
Hosts go on meanwhile. New replicas are placed by zones, racks and free space. Before their number
falls, the volume is verified, so that those which stay have no damage; the writer's stays.
What is not named stays as it is, and a refusal changes nothing.

Examples:
  ballastctl volume set db --replicas 3 --wait
  ballastctl volume set db --disks nvme --iops 16000
  ballastctl volume set logs --throughput-per-tib 10MiB --throughput 600MiB
  ballastctl volume set db --iops unlimited";

const MOVE_HELP: &str = "\
Hosts go on meanwhile. The old replica is deleted only after the new one has taken its place.
Snapshots move with it, and so do the volume's clones on that node.

Examples:
  ballastctl volume move db --from node-a --to node-e --wait
  ballastctl volume move db --cancel";

/// `ballastctl volume set ...`
#[derive(Debug, Args)]
#[command(after_help = SET_HELP)]
pub struct Set {
    /// Name or id
    pub volume: String,
    /// How many replicas it is to have: 1, 3 or 5
    #[arg(long, value_name = "COUNT")]
    replicas: Option<u32>,
    /// Move its replicas to this class of disks: nvme, ssd or hdd; or `any`
    #[arg(long, value_name = "CLASS", value_parser = |text: &str| parse_disks(text).map(|_| text.to_owned()))]
    disks: Option<String>,
    /// For a clone: first give as many to those of its sources that have fewer, and wait for that
    #[arg(long, conflicts_with_all = ["disks", "attributes"])]
    with_source: bool,
    /// Drop replicas without verifying the volume first
    #[arg(long, conflicts_with_all = ["disks", "attributes"])]
    no_verify: bool,
    /// Wait until it is done, or has been blocked for --timeout
    #[arg(long)]
    wait: bool,
    #[command(flatten)]
    attributes: Flags,
}

/// `ballastctl volume move ...`
#[derive(Debug, Args)]
#[command(after_help = MOVE_HELP)]
pub struct Move {
    /// Name or id
    pub volume: String,
    /// The node that has the replica, by name or number; it need not run
    #[arg(long, value_name = "NODE", required_unless_present_any = ["cancel", "skip_damaged"])]
    from: Option<String>,
    /// The node that gets it; without this, the best by zones, racks and free space
    #[arg(long, value_name = "NODE", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    to: Option<String>,
    /// The pool that gets it, by its id in `pool list`; it may be another one of the same node
    #[arg(long, value_name = "ID", conflicts_with = "to", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    to_pool: Option<String>,
    /// For a clone: move its source there, which takes all its clones on that node along
    #[arg(long)]
    with_source: bool,
    /// End the move or the change of count that is under way, and keep the replicas
    #[arg(long, conflicts_with_all = ["from", "to", "to_pool", "with_source"])]
    cancel: bool,
    /// Let the move that is under way go on without the blocks that no replica can read
    #[arg(long, conflicts_with_all = ["from", "to", "to_pool", "with_source", "cancel"])]
    skip_damaged: bool,
    /// Wait until it is done, or has been blocked for --timeout
    #[arg(long)]
    wait: bool,
}

/// Why a volume does not have the replicas that were asked for.
#[derive(Debug, Error)]
pub enum ChangeFailure {
    #[error(
        "volume {volume:?} keeps its replicas, because {why}: start its nodes and see `ballastctl \
         volume verify`, or give --no-verify to drop some all the same"
    )]
    NotSound { volume: String, why: String },
    #[error("volume {volume:?} keeps its replicas: the change was cancelled, because {why}")]
    Cancelled { volume: String, why: String },
    #[error(
        "the change of volume {volume:?} has been blocked for {seconds} s: {why}. It goes on by \
         itself; until clones follow, `ballastctl volume move --cancel` ends it"
    )]
    Blocked { volume: String, seconds: u64, why: String },
    #[error(
        "volume {volume:?} is changed, but its replicas are not yet: {why}. That goes on by itself"
    )]
    GoalWaits { volume: String, why: String },
    #[error("no replica of volume {volume:?} is moving: begin the move first, with --from")]
    NoMove { volume: String },
}

/// A change of a volume's replicas that is under way.
#[derive(Debug, Serialize)]
pub struct Change {
    stage: &'static str,
    joining_nodes: Vec<u32>,
    leaving_nodes: Vec<u32>,
    /// How many the volume is to have afterwards.
    replicas: u32,
    progress: String,
    blocked: bool,
}

/// `ballastctl volume set` and `volume move`.
#[derive(Debug, Serialize)]
struct Changed(VolumeDetail);

/// Changes a volume; returns what to print.
pub async fn set(cli: &Cli, client: &Client, it: &Set) -> Result<String, Failure> {
    let (attributes, replicas, disks) = (it.attributes.given(), it.replicas, it.disks.clone());
    // That needs no planner, and is refused at once if it can't begin.
    if let Some(count) = replicas.filter(|_| attributes.is_empty() && disks.is_none()) {
        return set_count(cli, client, it, count).await;
    }
    if attributes.is_empty() && disks.is_none() && !it.wait {
        return Err(Failure::NothingToSet);
    }
    let request =
        v1::ModifyVolumeRequest { volume: it.volume.clone(), attributes, replicas, disks };
    let id =
        client.modify_volume(request).await?.volume.ok_or(Failure::AnswerIncomplete("volume"))?.id;
    let mut moved_at = Instant::now();
    loop {
        let seen = watch(cli, client, &id, it.wait).await?;
        if !it.wait || seen.volume.profile.goal.is_none() {
            return Ok(show_named(cli, client, &seen).await);
        }
        let request = v1::GetPlanRequest { volume: id.clone(), ..Default::default() };
        let moves = afresh(cli, client).get_plan(request).await?.moves;
        match moves
            .into_iter()
            .filter(|planned| planned.blocked)
            .max_by_key(|planned| planned.reason == "goal")
        {
            Some(held) if moved_at.elapsed() >= cli.timeout => {
                return Err(ChangeFailure::GoalWaits {
                    volume: seen.volume.name,
                    why: held.progress,
                }
                .into());
            }
            Some(_) => {}
            None => moved_at = Instant::now(),
        }
        tokio::time::sleep(PLAN_POLL).await;
    }
}

async fn set_count(cli: &Cli, client: &Client, it: &Set, count: u32) -> Result<String, Failure> {
    let before = get(cli, client, &it.volume).await?.volume;
    let falls = matches!(count, 1 | 3) && count < before.replicas;
    if falls && before.change.is_none() && !it.no_verify {
        check_is_sound(cli, client, &before).await?;
    }
    loop {
        let begun = ask(cli, client, &before.id, Wish::Count(count), it.with_source).await?;
        let is_source = begun.volume_id != before.id;
        let after = follow(cli, client, &begun, it.wait || is_source).await?;
        if !is_source {
            return Ok(show_named(cli, client, &Changed(after)).await);
        }
    }
}

/// A replica that leaves may have the only good copy of a block. Verifying repairs that, except on
/// a replica that it leaves out, which may be back in time to be the one that stays.
async fn check_is_sound(cli: &Cli, client: &Client, volume: &Volume) -> Result<(), Failure> {
    let found = verify::whole(cli, client, Named::Volume(&volume.id)).await?;
    if found.ok {
        return Ok(());
    }
    learn(client).await;
    let why = match found.left_out.first_key_value() {
        Some((&node, why)) => format!("that on {} could not be read ({why})", node_name(node)),
        None => "they differ, or have damage that can't be repaired now".to_owned(),
    };
    Err(ChangeFailure::NotSound { volume: volume.name.clone(), why }.into())
}

/// Moves a replica, or cancels a change; returns what to print.
pub async fn relocate(cli: &Cli, client: &Client, it: &Move) -> Result<String, Failure> {
    let after = match &it.from {
        Some(from) => {
            let [to_node, to_pool] = [&it.to, &it.to_pool].map(|to| to.clone().unwrap_or_default());
            let wish = Wish::Move(v1::ReplicaMove { from_node: from.clone(), to_node, to_pool });
            let begun = ask(cli, client, &it.volume, wish, it.with_source).await?;
            // No error, because it may be a repetition. It may also have its nodes swapped.
            if !begun.changing && it.to_pool.is_some() {
                eprintln!("nothing to move: that pool has a replica of volume {}", it.volume);
            } else if !begun.changing {
                eprintln!(
                    "nothing to move: {from} has no replica of volume {}; it has moved already, or \
                     --from and --to are swapped",
                    it.volume
                );
            }
            let after = follow(cli, client, &begun, it.wait).await?;
            if it.with_source && it.wait { get(cli, client, &it.volume).await? } else { after }
        }
        None if it.skip_damaged => {
            let begun = ask(cli, client, &it.volume, Wish::SkipDamaged(true), false).await?;
            if !begun.changing {
                return Err(ChangeFailure::NoMove { volume: it.volume.clone() }.into());
            }
            follow(cli, client, &begun, it.wait).await?
        }
        None => cancel(cli, client, it).await?,
    };
    Ok(show_named(cli, client, &Changed(after)).await)
}

/// Says what has become of the volume's goal, which the answer does not show.
async fn cancel(cli: &Cli, client: &Client, it: &Move) -> Result<VolumeDetail, Failure> {
    let before = get(cli, client, &it.volume).await?.volume;
    let begun = ask(cli, client, &it.volume, Wish::Cancel(true), false).await?;
    let after = watch(cli, client, &begun.volume_id, it.wait).await?;
    match (before.profile.goal_text(), after.volume.profile.goal_text()) {
        (_, Some(goal)) => eprintln!("the volume keeps its goal ({goal}): see `ballastctl plan`"),
        (Some(goal), None) => eprintln!("the volume's goal ({goal}) has ended"),
        (None, None) if before.change.is_none() => eprintln!("there was nothing to cancel"),
        (None, None) => {}
    }
    Ok(after)
}

async fn ask(
    cli: &Cli,
    client: &Client,
    volume: &str,
    wish: Wish,
    with_source: bool,
) -> Result<v1::ChangeReplicasResponse, Failure> {
    let request = v1::ChangeReplicasRequest {
        volume: volume.into(),
        wish: Some(wish),
        with_source,
        skip_verify: false,
    };
    Ok(afresh(cli, client).change_replicas(request).await?)
}

/// The volume as the cluster group has it now.
async fn get(cli: &Cli, client: &Client, volume: &str) -> Result<VolumeDetail, Failure> {
    read(cli, client, v1::GetVolumeRequest { volume: volume.to_owned(), fresh: true }).await
}

async fn read(
    cli: &Cli,
    client: &Client,
    it: v1::GetVolumeRequest,
) -> Result<VolumeDetail, Failure> {
    let answer = afresh(cli, client).get_volume(it).await?;
    let volume = answer.volume.ok_or(Failure::AnswerIncomplete("volume"))?;
    Ok(VolumeDetail::new(volume, answer.replicas, answer.writers))
}

/// Like [`watch`], and fails if the change that has `begun` is cancelled.
async fn follow(
    cli: &Cli,
    client: &Client,
    begun: &v1::ChangeReplicasResponse,
    waits: bool,
) -> Result<VolumeDetail, Failure> {
    let after = watch(cli, client, &begun.volume_id, waits).await?;
    match after.volume.change_cancelled.clone().filter(|_| begun.changing) {
        Some(why) => Err(ChangeFailure::Cancelled { volume: after.volume.name, why }.into()),
        None => Ok(after),
    }
}

/// The volume; if it `waits`, once its change has ended. Shows the progress on a terminal.
async fn watch(cli: &Cli, client: &Client, id: &str, waits: bool) -> Result<VolumeDetail, Failure> {
    let (line, mut moved_at) = (Line::new(), Instant::now());
    let mut seen = get(cli, client, id).await?;
    while let Some(change) = seen.volume.change.as_ref().filter(|_| waits) {
        line.show(&change.progress);
        if moved_at.elapsed() >= cli.timeout && change.blocked {
            let (why, seconds) = (change.progress.clone(), cli.timeout.as_secs());
            return Err(ChangeFailure::Blocked { volume: seen.volume.name, seconds, why }.into());
        }
        tokio::time::sleep(POLL).await;
        let copy = v1::GetVolumeRequest { volume: id.to_owned(), fresh: false };
        let polled = match read(cli, client, copy).await {
            // The node that answers now may not have heard of the change yet.
            Ok(it) if it.volume.change.is_none() => get(cli, client, id).await,
            polled => polled,
        };
        seen = match polled {
            Err(Failure::Refused(it))
                if it.code() == Code::Unavailable && moved_at.elapsed() < cli.timeout =>
            {
                continue;
            }
            polled => polled?,
        };
        if seen.volume.change.as_ref().is_some_and(|change| !change.blocked) {
            moved_at = Instant::now();
        }
    }
    Ok(seen)
}

impl From<v1::ReplicaChange> for Change {
    fn from(it: v1::ReplicaChange) -> Self {
        let stage = match it.stage() {
            v1::ChangeStage::Unspecified => "unknown",
            v1::ChangeStage::Verifying => "verifying",
            v1::ChangeStage::Filling => "filling",
            v1::ChangeStage::MovingClones => "moving-clones",
            v1::ChangeStage::Switching => "switching",
            v1::ChangeStage::Cancelled => "cancelled",
        };
        let v1::ReplicaChange { joining_nodes, leaving_nodes, replicas, progress, blocked, .. } =
            it;
        Self { stage, joining_nodes, leaving_nodes, replicas, progress, blocked }
    }
}

fn names(nodes: &[u32]) -> String {
    nodes.iter().map(|&node| node_name(node)).collect::<Vec<_>>().join(", ")
}

impl Change {
    fn text(&self) -> String {
        let (from, to) = (names(&self.leaving_nodes), names(&self.joining_nodes));
        match (from.is_empty(), to.is_empty()) {
            _ if self.stage == "cancelled" => "keeping its replicas".to_owned(),
            (false, false) => format!("moving a replica from {from} to {to}"),
            (true, _) => format!("adding replicas on {to}"),
            (_, true) => format!("dropping its replicas on {from}"),
        }
    }
}

/// The line of `volume show` about a change of replicas.
pub fn field_of(volume: &Volume) -> Option<(&'static str, String)> {
    let cancelled = volume.change_cancelled.as_ref().map(|why| format!("cancelled, because {why}"));
    let open =
        volume.change.as_ref().map(|change| format!("{}; {}", change.text(), change.progress));
    Some(("Change", cancelled.or(open)?))
}

impl Answer for Changed {
    fn text(&self) -> String {
        let VolumeDetail { volume, replicas, .. } = &self.0;
        // A deleted source no longer has its name.
        let name = if volume.phase == "deleting" { &volume.id } else { &volume.name };
        let mut nodes: Vec<u32> = replicas.iter().map(|replica| replica.node).collect();
        nodes.sort_unstable();
        match &volume.change {
            Some(it) if it.blocked => {
                format!("volume {name} is {}, but {}\n", it.text(), it.progress)
            }
            Some(it) => {
                format!("volume {name} is {}: see `ballastctl volume show {name}`\n", it.text())
            }
            None => format!("volume {name} is on {}\n", names(&nodes)),
        }
    }
}
