//! `ballastctl plan`, `node drain` and `pool retire`. The cluster does the work; this only shows it
//! and waits.

use std::time::{Duration, Instant};

use ballast_api::{Client, v1};
use ballast_block::show::show_size;
use clap::{Args, Subcommand};
use serde::Serialize;
use tonic::Code;

use crate::cli::Cli;
use crate::line::Line;
use crate::names::node_name;
use crate::render::{Answer, or_dash};
use crate::run::{Failure, afresh, show, show_named};
use ballast_tools::table::table;

/// The pause between two looks at a drain. Each has all nodes report on all replicas.
const POLL: Duration = Duration::from_secs(1);

/// `ballastctl plan ...`
#[derive(Debug, Subcommand)]
pub enum PlanCommand {
    /// Begin no more repairs, drains or other moves; those under way go on
    Pause,
    /// End the pause
    Resume,
}

/// `ballastctl node drain ...`
#[derive(Debug, Args)]
pub struct Drain {
    /// Name or number
    node: String,
    #[command(flatten)]
    how: How,
}

/// `ballastctl pool retire ...`
#[derive(Debug, Args)]
pub struct Retire {
    /// The node's name or number
    #[arg(long)]
    node: String,
    /// The pool's id, where the node has several
    #[arg(long, default_value = "", hide_default_value = true)]
    pool: String,
    /// Use the pool again, also if its disk was found slow or failing
    #[arg(long, conflicts_with_all = ["dry_run", "wait"])]
    cancel: bool,
    #[command(flatten)]
    how: How,
}

#[derive(Debug, Args)]
struct How {
    /// Only show what would move where
    #[arg(long, conflicts_with = "wait")]
    dry_run: bool,
    /// Wait until it is empty, or all that is left has been blocked for --timeout
    #[arg(long)]
    wait: bool,
}

/// A pool that is no longer retired.
#[derive(Serialize)]
struct Kept {
    kept: String,
}

impl Answer for Kept {
    fn text(&self) -> String {
        format!("pool {} is not retired, and its disk counts as sound\n", self.kept)
    }
}

/// The moves that are under way or planned.
#[derive(Serialize)]
pub struct Plan {
    moves: Vec<Move>,
    paused: bool,
    left_bytes: u64,
    bytes_per_second: u64,
    #[serde(skip)]
    summary: String,
}

#[derive(Serialize)]
struct Move {
    volume: String,
    clones: u32,
    from_node: Option<u32>,
    to_node: Option<u32>,
    from_shard: Option<u32>,
    to_shard: Option<u32>,
    reason: String,
    bytes: u64,
    running: bool,
    blocked: bool,
    progress: String,
}

impl From<v1::GetPlanResponse> for Plan {
    fn from(it: v1::GetPlanResponse) -> Self {
        let summary = it.to_string();
        let v1::GetPlanResponse { moves, paused, left_bytes, bytes_per_second } = it;
        let moves = moves.into_iter().map(|planned| {
            let [from_node, to_node] =
                [planned.from_node, planned.to_node].map(|id| (id != 0).then_some(id));
            let v1::PlannedMove { volume, reason, bytes, running, blocked, progress, .. } = planned;
            let v1::PlannedMove { from_shard, to_shard, clones, .. } = planned;
            Move {
                volume,
                clones,
                from_node,
                to_node,
                from_shard,
                to_shard,
                reason,
                bytes,
                running,
                blocked,
                progress,
            }
        });
        Self { moves: moves.collect(), paused, left_bytes, bytes_per_second, summary }
    }
}

impl Answer for Plan {
    fn text(&self) -> String {
        let paused = if self.paused { "the planner is paused\n" } else { "" };
        if self.moves.is_empty() {
            return format!("nothing is left to move\n{paused}");
        }
        let row = |planned: &Move| {
            let ends =
                [(planned.from_node, planned.from_shard), (planned.to_node, planned.to_shard)];
            let [from, to] = ends.map(|(node, shard)| {
                let shard = shard.map_or_default(|number| format!(" (shard-{number})"));
                or_dash(node.map(|id| node_name(id) + &shard))
            });
            [
                match planned.clones {
                    0 => planned.volume.clone(),
                    1 => format!("{} (and 1 clone)", planned.volume),
                    clones => format!("{} (and {clones} clones)", planned.volume),
                },
                planned.reason.clone(),
                from,
                to,
                show_size(planned.bytes),
                planned.progress.clone(),
            ]
        };
        let rows = Vec::from_iter(self.moves.iter().map(row));
        let moves = table(["VOLUME", "REASON", "FROM", "TO", "SIZE", "PROGRESS"], &rows);
        format!("{moves}\n{}\n{paused}", self.summary)
    }
}

pub async fn run(
    cli: &Cli,
    client: &Client,
    command: Option<&PlanCommand>,
) -> Result<String, Failure> {
    if let Some(command) = command {
        let paused = matches!(command, PlanCommand::Pause);
        client.pause_planner(v1::PausePlannerRequest { paused }).await?;
    }
    let plan = client.get_plan(v1::GetPlanRequest::default()).await?;
    Ok(show_named(cli, client, &Plan::from(plan)).await)
}

pub async fn drain(cli: &Cli, client: &Client, it: &Drain) -> Result<String, Failure> {
    if !it.how.dry_run {
        client.drain_node(v1::DrainNodeRequest { node: it.node.clone() }).await?;
    }
    let emptied = v1::GetPlanRequest { drain_of: it.node.clone(), ..Default::default() };
    follow(cli, client, &emptied, it.how.wait).await
}

pub async fn retire(cli: &Cli, client: &Client, it: &Retire) -> Result<String, Failure> {
    let (node, mut pool_id) = (it.node.clone(), it.pool.clone());
    if !it.how.dry_run {
        let request = v1::RetirePoolRequest { node: node.clone(), pool_id, retired: !it.cancel };
        pool_id = client.retire_pool(request).await?.pool_id;
    }
    if it.cancel {
        return Ok(show(cli, &Kept { kept: pool_id }));
    }
    let emptied =
        v1::GetPlanRequest { drain_of: node, pool_id: Some(pool_id), ..Default::default() };
    follow(cli, client, &emptied, it.how.wait).await
}

/// Shows the moves off a node or pool, or waits until there are none.
async fn follow(
    cli: &Cli,
    client: &Client,
    emptied: &v1::GetPlanRequest,
    wait: bool,
) -> Result<String, Failure> {
    let (line, mut moved_at) = (Line::new(), Instant::now());
    loop {
        let (client, is_patient) = (afresh(cli, client), moved_at.elapsed() < cli.timeout);
        match look(&client, emptied, wait).await {
            Ok(plan) if plan.moves.is_empty() || !wait => {
                drop(line);
                return Ok(show_named(cli, &client, &Plan::from(plan)).await);
            }
            Ok(plan) => {
                line.show(&plan.to_string());
                // What waits for its turn behind a blocked move gets no further either.
                let is_stuck = plan.moves.iter().any(|planned| planned.blocked)
                    && plan.moves.iter().all(|planned| planned.blocked || !planned.running);
                match is_stuck {
                    false => moved_at = Instant::now(),
                    true if is_patient => {}
                    true => return Err(not_empty(emptied, plan.to_string())),
                }
            }
            Err(Failure::Refused(no)) if no.code() == Code::Unavailable && wait && is_patient => {}
            Err(failure) => return Err(failure),
        }
        tokio::time::sleep(POLL).await;
    }
}

async fn look(
    client: &Client,
    emptied: &v1::GetPlanRequest,
    wait: bool,
) -> Result<v1::GetPlanResponse, Failure> {
    let plan = client.get_plan(emptied.clone()).await?;
    if wait {
        let found = client.get_node(v1::GetNodeRequest { node: emptied.drain_of.clone() }).await?;
        let is_ended = match &emptied.pool_id {
            Some(id) => found.pools.iter().any(|pool| pool.id == *id && !pool.retired),
            None => found.node.is_some_and(|node| !node.draining),
        };
        if is_ended {
            return Err(not_empty(emptied, "the drain was ended".to_owned()));
        }
    }
    Ok(plan)
}

fn not_empty(emptied: &v1::GetPlanRequest, why: String) -> Failure {
    let pool = emptied.pool_id.as_ref().map_or_default(|id| format!("pool {id} of "));
    Failure::NotDrained(format!("{pool}node {}", emptied.drain_of), why)
}
