use std::time::Duration;

use ballast_api::json::non_empty;
use ballast_api::v1;
use ballast_block::show::show_size;
use ballast_cluster::domains::{RACK_LABEL, ZONE_LABEL};
use ballast_tools::table::fields;
use clap::{Args, Subcommand};
use tonic::Code;

use super::{plan, pool};
use crate::amounts::parse_seconds;
use crate::context::Context;
use crate::failure::{Failure, Finding, required};
use crate::output::{joined, object, or_dash, table, usage};
use crate::prompt::Prompt;
use crate::wait::{Poll, Wait, wait_until};

/// The pause between two requests. Each has all nodes report on all replicas.
const MAINTENANCE_POLL: Duration = Duration::from_millis(500);

const MAINTENANCE_HELP: &str = "\
Waits up to --timeout until the nodes are safe to stop and their leaders have moved. A node's
maintenance ends automatically when the node has restarted and is in sync.

Example:
  ballastctl node maintenance node-a --for 1h --timeout 10m";

#[derive(Debug, Subcommand)]
pub enum NodeCommand {
    /// List all nodes
    #[command(visible_alias = "ls")]
    List,
    /// Show a node and its pools
    #[command(visible_alias = "get")]
    Show {
        /// Name or number
        node: String,
    },
    /// Check that every volume keeps an in-sync majority without these nodes. The exit code gives
    /// the answer
    OkToStop {
        /// Names or numbers
        #[arg(required = true)]
        nodes: Vec<String>,
    },
    /// Get permission to stop nodes, and move leaders off them
    Maintenance(Maintenance),
    /// Stop placing new or moved replicas on a node
    Cordon {
        /// Name or number
        node: String,
    },
    /// Move all replicas off a node
    Drain {
        /// Name or number
        node: String,
        #[command(flatten)]
        how: plan::Emptying,
    },
    /// Allow new replicas on a node again, and cancel a drain of the node
    Uncordon {
        /// Name or number
        node: String,
    },
    /// Permanently remove a node that has no replicas from the cluster
    #[command(
        after_help = "Keep the node running until this command finishes: the node may have to \
                      hand over its vote.\n\nExample:\n  ballastctl node remove node-d"
    )]
    Remove {
        /// Name or number
        node: String,
        /// The node is permanently lost: rebuild its replicas on other nodes. Fails unless every
        /// volume has an in-sync majority without the node
        #[arg(long)]
        dead: bool,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
    },
}

#[derive(Debug, Args)]
#[command(after_help = MAINTENANCE_HELP)]
pub struct Maintenance {
    /// Names or numbers. Several nodes must be in the same zone or rack
    #[arg(required = true)]
    nodes: Vec<String>,
    /// The maximum duration of the maintenance, up to 24h
    #[arg(long = "for", value_name = "TIME", default_value = "1h", value_parser = parse_seconds)]
    lasts: Duration,
    /// Proceed even if volumes become unavailable without these nodes, such as volumes with one
    /// replica
    #[arg(long)]
    force: bool,
    /// End the maintenance now
    #[arg(long, conflicts_with_all = ["lasts", "force"])]
    end: bool,
}

impl NodeCommand {
    pub fn prompt(&self) -> Option<Prompt<'_>> {
        let Self::Remove { node, yes: false, .. } = self else { return None };
        let question =
            format!("Node {node} and its pools can never be used again. Type {node} to remove it");
        Some(Prompt::new(question, node, format!("node {node} was not removed")))
    }

    pub async fn run(&self, cx: &Context) -> Result<String, Failure> {
        match self {
            Self::List => {
                let answer = cx.client.list_nodes(v1::ListNodesRequest {}).await?;
                Ok(cx.show(&answer, || table(&answer.nodes)))
            }
            Self::Show { node } => {
                let answer = cx.client.get_node(v1::GetNodeRequest { node: node.clone() }).await?;
                let node = required(answer.node.as_ref(), "node")?;
                let text = || format!("{}\n{}", summary(node), pool::table(&answer.pools));
                Ok(cx.show_named(&answer, text).await)
            }
            Self::Drain { node, how } => {
                if !how.dry_run {
                    cx.client.drain_node(v1::DrainNodeRequest { node: node.clone() }).await?;
                }
                how.follow(cx, node, None).await
            }
            Self::Cordon { node } | Self::Uncordon { node } => {
                let cordoned = matches!(self, Self::Cordon { .. });
                cx.client
                    .cordon_node(v1::CordonNodeRequest { node: node.clone(), cordoned })
                    .await?;
                let what = if cordoned { "accepts no" } else { "accepts" };
                Ok(cx.show(&object!(node, cordoned), || {
                    format!("node {node} {what} new replicas\n")
                }))
            }
            Self::OkToStop { nodes } => ok_to_stop(cx, nodes).await,
            Self::Maintenance(command) => command.run(cx).await,
            Self::Remove { node, dead, .. } => remove(cx, node, *dead).await,
        }
    }
}

pub async fn get(cx: &Context, node: &str) -> Result<v1::Node, Failure> {
    required(cx.client.get_node(v1::GetNodeRequest { node: node.to_owned() }).await?.node, "node")
}

async fn remove(cx: &Context, node: &str, dead: bool) -> Result<String, Failure> {
    let v1::Node { id, name, .. } = get(cx, node).await?;
    let request = v1::RemoveNodeRequest { node: id.to_string(), dead };
    let waits_for = cx.client.remove_node(request).await?.waits_for;
    if waits_for.is_empty() {
        let advice =
            "stop the node if it is running, and remove it from `join` and all endpoint lists";
        Ok(cx.show(&object!(removed: &name), || format!("removed node {name}: {advice}\n")))
    } else if dead {
        // The rebuilds may take hours, and need nothing of the node.
        let text = || format!("node {name} is abandoned, and its removal waits for {waits_for}\n");
        Ok(cx.show(&object!(leaving: &name, waits_for), text))
    } else {
        Err(Failure::Unfinished(format!(
            "node {name} is not removed yet; the removal continues in the background, and waits \
             for {waits_for}"
        )))
    }
}

async fn ok_to_stop(cx: &Context, nodes: &[String]) -> Result<String, Failure> {
    let request = v1::CheckStopRequest { nodes: nodes.to_vec() };
    let in_the_way = cx.client.check_stop(request).await?.in_the_way;
    let ok = in_the_way.is_empty();
    let output = cx.show(&object!(nodes, ok, in_the_way), || match ok {
        true => format!("{} may stop\n", nodes.join(", ")),
        false => in_the_way.join("\n") + "\n",
    });
    let problem = "not safe to stop, for the reasons in the output. First bring back any node that \
                   `ballastctl status` shows as down or in maintenance, and fix any problem with \
                   keys. If there is none, name fewer nodes, or move the affected volumes or give \
                   them more replicas";
    if ok { Ok(output) } else { Err(Finding::CheckFailed.with(output, problem)) }
}

impl Maintenance {
    async fn run(&self, cx: &Context) -> Result<String, Failure> {
        let (nodes, wait) = (&self.nodes, || Wait::new(cx.options.timeout, MAINTENANCE_POLL));
        let seconds = if self.end { 0 } else { self.lasts.as_secs() as u32 };
        let request =
            v1::SetMaintenanceRequest { nodes: nodes.clone(), seconds, force: self.force };
        wait_until(wait(), async || match cx.renewed().set_maintenance(request.clone()).await {
            Err(status) if status.code() == Code::Aborted => {
                Ok(Poll::Stalled(status.message().to_owned(), status.into()))
            }
            answer => Ok(Poll::Done(answer?)),
        })
        .await?;
        if !self.end {
            wait_until(wait(), async || self.poll_idle(cx).await).await?;
        }
        let state =
            if self.end { "out of maintenance now" } else { "in maintenance, and may stop now" };
        let text = || format!("{state}: {}\n", nodes.join(", "));
        Ok(cx.show(&object!(nodes, maintenance: !self.end), text))
    }

    /// Done once the nodes lead nothing, and the new leaders have their majorities.
    async fn poll_idle(&self, cx: &Context) -> Result<Poll<()>, Failure> {
        let request = v1::CheckStopRequest { nodes: self.nodes.clone() };
        let mut now = cx.renewed().check_stop(request).await?;
        let why = match (now.leaders, now.in_the_way.pop().filter(|_| !self.force)) {
            (0, None) => return Ok(Poll::Done(())),
            (0, Some(needing)) => needing,
            (leaders, _) => format!("leaders have yet to move ({leaders})"),
        };
        let message = format!(
            "maintenance is granted, but do not stop yet: {why}. Repeat the command to keep \
             waiting"
        );
        Ok(Poll::Stalled(why, Failure::Unfinished(message)))
    }
}

pub fn zone(node: &v1::Node) -> Option<&String> {
    node.labels.get(ZONE_LABEL)
}

pub fn rack(node: &v1::Node) -> Option<&String> {
    node.labels.get(RACK_LABEL)
}

fn table(nodes: &[v1::Node]) -> String {
    table! { for node in nodes;
        "NODE" => node.id,
        "NAME" => node.name,
        "LIVENESS" => node.liveness().name(),
        "STATE" => node.state_name(),
        "ADDRESS" => node.peer_address,
        "POOLS" => node.pools,
        "REPLICAS" => node.replicas,
        "LEADERS" => node.leaders,
        "USED" => show_size(node.used_bytes),
        "CAPACITY" => show_size(node.capacity_bytes),
        "VERSION" => or_dash(non_empty(&node.version)),
        "ROLE" => node.role_name(),
    }
}

fn summary(node: &v1::Node) -> String {
    let labels = node.labels.iter().map(|(key, value)| format!("{key}={value}"));
    fields(&[
        ("Node", node.id.to_string()),
        ("Name", node.name.clone()),
        ("Liveness", node.liveness().name().to_owned()),
        ("State", node.state_name().to_owned()),
        ("Role", node.role_name().to_owned()),
        ("Address", node.peer_address.clone()),
        ("Labels", joined(labels).unwrap_or_default()),
        ("Version", or_dash(non_empty(&node.version))),
        ("Replicas", format!("{}, {} of them leaders", node.replicas, node.leaders)),
        ("Used", usage(node.used_bytes, node.capacity_bytes)),
    ])
}
