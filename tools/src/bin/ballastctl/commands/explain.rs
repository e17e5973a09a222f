//! `ballastctl explain`: all that the cluster knows and intends about one volume.

use ballast_api::json::non_empty;
use ballast_api::v1;
use ballast_tools::table::fields;
use clap::Subcommand;
use serde::Serialize;

use super::{node, plan, status};
use crate::context::{Context, Found};
use crate::failure::Failure;
use crate::output::{node_or_dash, object, or_dash, table, yes_or_no};

#[derive(Debug, Subcommand)]
pub enum ExplainCommand {
    /// Show where a volume's replicas are and why, the volume's problems, and pending moves
    Volume {
        /// Name or id
        volume: String,
    },
}

/// Where a replica is, and why.
#[derive(Serialize)]
pub struct Place<'a> {
    #[serde(skip)]
    pub replica: &'a v1::Replica,
    pub node: &'a String,
    pub zone: Option<&'a String>,
    pub rack: Option<&'a String>,
    in_sync: bool,
    /// A node of release 0.2.0 does not say.
    pub why: Option<&'a String>,
}

impl ExplainCommand {
    pub async fn run(&self, cx: &Context) -> Result<String, Failure> {
        let Self::Volume { volume } = self;
        let Found { volume, answer: found } = &Found::read(&cx.client, volume, false).await?;
        let nodes = cx.client.list_nodes(v1::ListNodesRequest {}).await?.nodes;
        let status = cx.client.get_status(v1::GetStatusRequest {}).await?;
        let request = v1::GetPlanRequest { volume: volume.id.clone(), ..Default::default() };
        let plan = cx.client.get_plan(request).await?;
        let (replicas, why_leader) = (places(found, &nodes), non_empty(&found.leader_reason));
        let reasons = Vec::from_iter(reasons(&status, volume, &replicas).cloned());
        let warnings = &found.warnings;
        let text = || {
            let why_leader = why_leader.map_or_default(|why| format!(": {why}"));
            let head = fields(&[
                ("Name", volume.name.clone()),
                ("Phase", volume.phase().name().into()),
                ("Health", volume.health().name().into()),
                ("Leader", node_or_dash(volume.leader_node) + &why_leader),
            ]);
            let places = table! { for place in &replicas;
                "NODE" => place.node,
                "ZONE" => or_dash(place.zone),
                "RACK" => or_dash(place.rack),
                "IN SYNC" => yes_or_no(place.in_sync),
                "WHY THERE" => or_dash(place.why),
            };
            let reasons = status::reason_table(&[&reasons], true);
            let warned = warnings.iter().map(|warning| format!("\nwarning: {warning}\n"));
            let warned = String::from_iter(warned);
            format!("{head}\n{places}{warned}{reasons}\n{}", plan::text(&plan))
        };
        Ok(cx
            .show_named(&object!(volume, why_leader, replicas, warnings, reasons, plan), text)
            .await)
    }
}

pub fn places<'a>(found: &'a v1::GetVolumeResponse, nodes: &'a [v1::Node]) -> Vec<Place<'a>> {
    let place = |replica: &'a v1::Replica| {
        let node = nodes.iter().find(|node| node.id == replica.node)?;
        Some(Place {
            replica,
            node: &node.name,
            zone: node::zone(node),
            rack: node::rack(node),
            in_sync: replica.in_sync,
            why: found.placement_reasons.get(&replica.id),
        })
    };
    found.replicas.iter().filter_map(place).collect()
}

/// The reasons and notes about a volume, its nodes and its pools.
pub fn reasons<'a>(
    status: &'a v1::GetStatusResponse,
    volume: &v1::Volume,
    places: &[Place<'_>],
) -> impl Iterator<Item = &'a v1::HealthReason> {
    status::reasons_and_notes(status).filter(move |reason| {
        let is_among = |objects: [&String; 2]| objects.contains(&&reason.object);
        is_among([&volume.name, &volume.id])
            || places.iter().any(|place| is_among([place.node, &place.replica.pool_id]))
    })
}
