//! `ballastctl pool accept-loss`.

use ballast_api::{Client, v1};
use clap::Args;
use serde::Serialize;

use crate::cli::{Cli, parse_why};
use crate::render::Answer;
use crate::run::{Failure, show};

/// `ballastctl pool accept-loss ...`
#[derive(Debug, Args)]
#[command(
    after_help = "For `write-in-doubt` in `ballastctl status`. Start the absent node instead \
    if you can: it may have the only intact copy of an acknowledged write. All leases of the \
    volumes end, so their hosts must attach and mount them again.\n\n\
    Also for `map-unreadable`. Check the disk and its cable first: the blocks of the unreadable \
    pages are lost on that node for good.\n\n\
    Example:\n  ballastctl pool accept-loss --node node-1 --reason 'node-2 has burnt'"
)]
pub struct AcceptLoss {
    /// The node with the damaged write or map, by name or number
    #[arg(long)]
    node: String,
    /// Why: kept among the cluster's events
    #[arg(long, value_parser = parse_why)]
    reason: String,
}

/// What goes on without a last write, or without pages of its map.
#[derive(Serialize)]
struct Accepted {
    node: String,
    volumes: Vec<String>,
    cluster_group: bool,
    maps: Vec<String>,
}

impl Answer for Accepted {
    fn text(&self) -> String {
        let Self { node, volumes, cluster_group, maps } = self;
        if volumes.is_empty() && maps.is_empty() && !cluster_group {
            return format!("no write on {node} waits for an absent node: nothing was dropped\n");
        }
        let of_cluster = format!("the cluster group goes on without its last write on {node}\n");
        let of_volume = |name| {
            format!("volume {name} goes on without its last write on {node}; its leases end\n")
        };
        let of_map = |name| {
            format!("volume {name} goes on without the unreadable pages of its map on {node}\n")
        };
        cluster_group
            .then_some(of_cluster)
            .into_iter()
            .chain(volumes.iter().map(of_volume))
            .chain(maps.iter().map(of_map))
            .collect()
    }
}

pub async fn run(cli: &Cli, client: &Client, it: &AcceptLoss) -> Result<String, Failure> {
    let request = v1::AcceptLossRequest { node: it.node.clone(), reason: it.reason.clone() };
    let v1::AcceptLossResponse { volumes, cluster_group, maps } =
        client.accept_loss(request).await?;
    Ok(show(cli, &Accepted { node: it.node.clone(), volumes, cluster_group, maps }))
}
