//! `ballastctl node`, and `cluster create`.

use ballast_api::{Client, v1};
use clap::Subcommand;
use serde::Serialize;

use crate::cli::Cli;
use crate::render::Answer;
use crate::run::{Failure, all, show, show_named};
use crate::{confirm, plan, record, stops};

/// What to do with nodes.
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
    /// Tell by the exit code whether every volume keeps a majority in sync without these nodes
    OkToStop {
        /// Names or numbers
        #[arg(required = true)]
        nodes: Vec<String>,
    },
    /// Get permission to stop nodes, and move their leaders away
    Maintenance(stops::Maintenance),
    /// Keep new volumes and moved replicas off a node
    Cordon {
        /// Name or number
        node: String,
    },
    /// Move all replicas off a node
    Drain(plan::Drain),
    /// Let a node take replicas again, and end its drain
    Uncordon {
        /// Name or number
        node: String,
    },
    /// Take a node without replicas out of the cluster, for ever
    #[command(
        after_help = "Keep the node running until this has ended: it may have a vote to hand \
        over.\n\nExample:\n  ballastctl node remove node-d"
    )]
    Remove {
        /// Name or number
        node: String,
        /// It is gone for good: rebuild its replicas on other nodes. Refused unless every volume
        /// has a majority in sync without it
        #[arg(long)]
        dead: bool,
        /// Do not ask
        #[arg(long)]
        yes: bool,
    },
}

/// What a command has done.
#[derive(Serialize)]
#[serde(untagged)]
enum Done {
    Created { existed: bool },
    Cordoned { node: String, cordoned: bool },
    Removed { removed: String },
    Rebuilding { leaving: String, waits_for: String },
}

impl Answer for Done {
    fn text(&self) -> String {
        match self {
            Self::Created { existed: false } => {
                "created the cluster: other nodes can join now\n".into()
            }
            Self::Created { existed: true } => "the node is in a cluster already\n".into(),
            Self::Cordoned { node, cordoned: true } => {
                format!("node {node} gets no new replicas\n")
            }
            Self::Cordoned { node, cordoned: false } => format!("node {node} takes new replicas\n"),
            Self::Rebuilding { leaving, waits_for } => {
                format!("node {leaving} is abandoned, and its removal waits for {waits_for}\n")
            }
            Self::Removed { removed } => format!(
                "removed node {removed}: stop it if it runs, and take it out of `join` and all endpoints\n"
            ),
        }
    }
}

pub async fn run(cli: &Cli, client: &Client, command: &NodeCommand) -> Result<String, Failure> {
    match command {
        NodeCommand::List => {
            let nodes = client.list_nodes(v1::ListNodesRequest {}).await?.nodes;
            Ok(show(cli, &record::Nodes { nodes: all(nodes) }))
        }
        NodeCommand::Show { node } => {
            Ok(show_named(cli, client, &detail(client, node).await?).await)
        }
        NodeCommand::Drain(it) => plan::drain(cli, client, it).await,
        NodeCommand::OkToStop { nodes } => stops::ok_to_stop(cli, client, nodes).await,
        NodeCommand::Maintenance(it) => stops::maintenance(cli, client, it).await,
        NodeCommand::Cordon { node } | NodeCommand::Uncordon { node } => {
            let cordoned = matches!(command, NodeCommand::Cordon { .. });
            client.cordon_node(v1::CordonNodeRequest { node: node.clone(), cordoned }).await?;
            Ok(show(cli, &Done::Cordoned { node: node.clone(), cordoned }))
        }
        NodeCommand::Remove { node, dead, .. } => {
            let record::Node { id, name, .. } = detail(client, node).await?.node;
            let request = v1::RemoveNodeRequest { node: id.to_string(), dead: *dead };
            match client.remove_node(request).await?.waits_for {
                nothing if nothing.is_empty() => Ok(show(cli, &Done::Removed { removed: name })),
                // That may take hours, and needs nothing of the node.
                waits_for if *dead => Ok(show(cli, &Done::Rebuilding { leaving: name, waits_for })),
                waits_for => Err(Failure::StillLeaving(name, waits_for)),
            }
        }
    }
}

async fn detail(client: &Client, node: &str) -> Result<record::NodeDetail, Failure> {
    let answer = client.get_node(v1::GetNodeRequest { node: node.to_owned() }).await?;
    let node = answer.node.ok_or(Failure::AnswerIncomplete("node"))?.into();
    Ok(record::NodeDetail { node, pools: all(answer.pools) })
}

pub async fn create_cluster(cli: &Cli, client: &Client) -> Result<String, Failure> {
    Ok(show(cli, &Done::Created { existed: client.create_cluster().await?.existed }))
}

pub fn confirm(node: &str) -> Result<(), Failure> {
    match confirm::confirm_remove(node).map_err(Failure::Terminal)? {
        confirm::Answer::Yes => Ok(()),
        confirm::Answer::No => Err(Failure::NodeNotConfirmed(node.to_owned())),
        confirm::Answer::Nobody => Err(Failure::NobodyToAskForNode(node.to_owned())),
    }
}
