//! `ballastctl explain`: all that the cluster knows and intends about one volume.

use ballast_api::{Client, v1};
use ballast_cluster::domains::RACK_LABEL;
use ballast_cluster::roster::ZONE_LABEL;
use clap::Subcommand;
use serde::Serialize;

use crate::cli::Cli;
use crate::plan::Plan;
use crate::record::{Reason, Status, Volume};
use crate::render::{Answer, or_dash, reason_table};
use crate::run::{Failure, show_named};
use ballast_tools::table::{fields, table};

/// What to explain.
#[derive(Debug, Subcommand)]
pub enum ExplainCommand {
    /// Where its replicas are and why, what it lacks, and what is being done about that
    Volume {
        /// Name or id
        volume: String,
    },
}

#[derive(Serialize)]
struct Explanation {
    volume: Volume,
    replicas: Vec<Place>,
    reasons: Vec<Reason>,
    plan: Plan,
}

#[derive(Serialize)]
struct Place {
    node: String,
    zone: Option<String>,
    rack: Option<String>,
    in_sync: bool,
    why: &'static str,
}

impl Answer for Explanation {
    fn text(&self) -> String {
        let head = fields(&[
            ("Name", self.volume.name.clone()),
            ("Phase", self.volume.phase.into()),
            ("Health", self.volume.health.into()),
        ]);
        let row = |it: &Place| {
            let in_sync = if it.in_sync { "yes" } else { "no" }.to_owned();
            [
                it.node.clone(),
                or_dash(it.zone.as_ref()),
                or_dash(it.rack.as_ref()),
                in_sync,
                it.why.into(),
            ]
        };
        let rows = Vec::from_iter(self.replicas.iter().map(row));
        let places = table(["NODE", "ZONE", "RACK", "IN SYNC", "WHY THERE"], &rows);
        format!("{head}\n{places}{}\n{}", reason_table(&[&self.reasons], true), self.plan.text())
    }
}

pub async fn run(cli: &Cli, client: &Client, command: &ExplainCommand) -> Result<String, Failure> {
    let ExplainCommand::Volume { volume } = command;
    let found =
        client.get_volume(v1::GetVolumeRequest { volume: volume.clone(), fresh: false }).await?;
    let volume = found.volume.ok_or(Failure::AnswerIncomplete("volume"))?;
    let nodes = client.list_nodes(v1::ListNodesRequest {}).await?.nodes;
    let of =
        |it: &v1::Replica| Some(place(&volume, it, nodes.iter().find(|node| node.id == it.node)?));
    let replicas: Vec<Place> = found.replicas.iter().filter_map(of).collect();
    let status = Status::from(client.get_status(v1::GetStatusRequest {}).await?);
    let concerns = |reason: &Reason| {
        [&volume.name, &volume.id].contains(&&reason.object)
            || replicas.iter().any(|it| it.node == reason.object)
            || found.replicas.iter().any(|it| it.pool_id == reason.object)
    };
    let reasons = status.reasons.into_iter().chain(status.notes).filter(concerns).collect();
    let request = v1::GetPlanRequest { volume: volume.id.clone(), ..Default::default() };
    let plan = client.get_plan(request).await?.into();
    Ok(show_named(cli, client, &Explanation { volume: volume.into(), replicas, reasons, plan })
        .await)
}

fn place(volume: &v1::Volume, replica: &v1::Replica, node: &v1::Node) -> Place {
    let why = match replica.state() {
        v1::ReplicaState::Filling => "it is moving there",
        _ if replica.chosen => "a user chose the node",
        _ if volume.shared_bytes.is_some() => "its source is there",
        _ if volume.leases.iter().any(|it| it.host == node.name) => "its host is there",
        _ => "the cluster chose the node, and may move it",
    };
    let [zone, rack] = [ZONE_LABEL, RACK_LABEL].map(|key| node.labels.get(key).cloned());
    Place { node: node.name.clone(), zone, rack, in_sync: replica.in_sync, why }
}
