//! `ballastctl plan`, and the wait for a node or pool to be emptied.

use ballast_api::v1;
use ballast_block::show::show_size;
use clap::{Args, Subcommand};

use crate::context::Context;
use crate::failure::Failure;
use crate::output::{node_name, or_dash, table};
use crate::wait::{Poll, SLOW_POLL, Wait, wait_until};

#[derive(Debug, Subcommand)]
pub enum PlanCommand {
    /// Stop starting repairs, drains and other moves. Moves in progress continue
    Pause,
    /// Resume starting repairs, drains and other moves
    Resume,
}

#[derive(Debug, Args)]
pub struct Emptying {
    /// Only show which replicas would move, and where to
    #[arg(long, conflicts_with = "wait")]
    pub dry_run: bool,
    /// Wait until all replicas have moved, or all remaining moves have been blocked for --timeout
    #[arg(long)]
    wait: bool,
}

pub async fn run(cx: &Context, command: Option<&PlanCommand>) -> Result<String, Failure> {
    if let Some(command) = command {
        let paused = matches!(command, PlanCommand::Pause);
        cx.client.pause_planner(v1::PausePlannerRequest { paused }).await?;
    }
    let plan = cx.client.get_plan(v1::GetPlanRequest::default()).await?;
    Ok(cx.show_named(&plan, || text(&plan)).await)
}

impl Emptying {
    /// Shows the moves off a node or one of its pools, or waits until there are none.
    pub async fn follow(
        &self,
        cx: &Context,
        node: &str,
        pool_id: Option<String>,
    ) -> Result<String, Failure> {
        let request =
            v1::GetPlanRequest { drain_of: node.to_owned(), pool_id, ..Default::default() };
        if self.wait {
            let wait = Wait::new(cx.options.timeout, SLOW_POLL).through_outages();
            let plan = wait_until(wait, async || poll_empty(cx, &request).await).await?;
            return Ok(cx.show(&plan, || format!("{} is drained\n", subject(&request))));
        }
        let plan = cx.renewed().get_plan(request).await?;
        Ok(cx.show_named(&plan, || text(&plan)).await)
    }
}

/// The node or the pool that is being drained.
fn subject(emptied: &v1::GetPlanRequest) -> String {
    let pool = emptied.pool_id.as_ref().map_or_default(|id| format!("pool {id} of "));
    format!("{pool}node {}", emptied.drain_of)
}

/// What follows the reason why a drain is blocked.
fn how_to_cancel(emptied: &v1::GetPlanRequest) -> String {
    let node = &emptied.drain_of;
    let command = match &emptied.pool_id {
        Some(id) => format!("pool retire --node {node} --pool {id} --cancel"),
        None => format!("node uncordon {node}"),
    };
    format!("The drain continues in the background. To cancel it, run `ballastctl {command}`")
}

async fn poll_empty(
    cx: &Context,
    emptied: &v1::GetPlanRequest,
) -> Result<Poll<v1::GetPlanResponse>, Failure> {
    let not_empty =
        |why: &str| format!("{} is not empty (see `ballastctl plan`): {why}", subject(emptied));
    let client = cx.renewed();
    let plan = client.get_plan(emptied.clone()).await?;
    let found = client.get_node(v1::GetNodeRequest { node: emptied.drain_of.clone() }).await?;
    let is_leaving = found.node.as_ref().is_some_and(|node| node.leaving);
    let is_ended = match &emptied.pool_id {
        Some(id) => found.pools.iter().any(|pool| pool.id == *id && !pool.retired),
        None => found.node.is_some_and(|node| !node.draining),
    };
    // A move that waits for its turn behind a blocked move gets no further either.
    let is_stuck = plan.moves.iter().any(|planned| planned.blocked)
        && plan.moves.iter().all(|planned| planned.blocked || !planned.running);
    let progress = plan.to_string();
    match is_stuck {
        _ if is_ended && is_leaving => Err(Failure::Failed(not_empty("the node is being removed"))),
        _ if is_ended => Err(Failure::Failed(not_empty("the drain was cancelled"))),
        _ if plan.moves.is_empty() => Ok(Poll::Done(plan)),
        true => {
            let problem = format!("{}. {}", not_empty(&progress), how_to_cancel(emptied));
            Ok(Poll::Stalled(progress, Failure::Unfinished(problem)))
        }
        false => Ok(Poll::Advancing(progress)),
    }
}

pub fn text(plan: &v1::GetPlanResponse) -> String {
    let paused = if plan.paused { "the planner is paused\n" } else { "" };
    if plan.moves.is_empty() {
        return format!("nothing is left to move\n{paused}");
    }
    let place = |node: u32, shard: Option<u32>| {
        let shard = shard.map_or_default(|number| format!(" (shard-{number})"));
        or_dash((node != 0).then(|| node_name(node) + &shard))
    };
    let volume = |planned: &v1::PlannedMove| match planned.clones {
        0 => planned.volume.clone(),
        1 => format!("{} (and 1 clone)", planned.volume),
        clones => format!("{} (and {clones} clones)", planned.volume),
    };
    let moves = table! { for planned in &plan.moves;
        "VOLUME" => volume(planned),
        "REASON" => planned.reason,
        "FROM" => place(planned.from_node, planned.from_shard),
        "TO" => place(planned.to_node, planned.to_shard),
        "SIZE" => show_size(planned.bytes),
        "PROGRESS" => planned.progress,
    };
    format!("{moves}\n{plan}\n{paused}")
}
