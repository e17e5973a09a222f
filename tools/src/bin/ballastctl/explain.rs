//! `ballastctl explain`: all that the cluster knows and intends about one volume.

use ballast_api::{Client, v1};
use ballast_cluster::domains::RACK_LABEL;
use ballast_cluster::roster::ZONE_LABEL;
use clap::Subcommand;
use serde::Serialize;

use crate::cli::Cli;
use crate::names::node_name;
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
    why_leader: Option<&'static str>,
    replicas: Vec<Place>,
    reasons: Vec<Reason>,
    plan: Plan,
}

#[derive(Serialize)]
pub struct Place {
    #[serde(skip)]
    pub replica: u64,
    pub node: String,
    pub zone: Option<String>,
    pub rack: Option<String>,
    pub in_sync: bool,
    pub why: &'static str,
}

impl Answer for Explanation {
    fn text(&self) -> String {
        let leader = self.volume.leader_node.zip(self.why_leader);
        let head = fields(&[
            ("Name", self.volume.name.clone()),
            ("Phase", self.volume.phase.into()),
            ("Health", self.volume.health.into()),
            ("Leader", or_dash(leader.map(|(node, why)| format!("{}: {why}", node_name(node))))),
        ]);
        let row = |place: &Place| {
            let in_sync = if place.in_sync { "yes" } else { "no" }.to_owned();
            [
                place.node.clone(),
                or_dash(place.zone.as_ref()),
                or_dash(place.rack.as_ref()),
                in_sync,
                place.why.into(),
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
    let status = Status::from(client.get_status(v1::GetStatusRequest {}).await?);
    let replicas = places(&volume, &found.replicas, &nodes);
    let reasons = reasons(&status, &volume, &found.replicas, &replicas).cloned().collect();
    let why_leader = why_leader(&volume, &found.replicas, &found.writers);
    let request = v1::GetPlanRequest { volume: volume.id.clone(), ..Default::default() };
    let plan = client.get_plan(request).await?.into();
    let explanation = Explanation { volume: volume.into(), why_leader, replicas, reasons, plan };
    Ok(show_named(cli, client, &explanation).await)
}

/// Where a volume's replicas are, and why.
pub fn places(volume: &v1::Volume, replicas: &[v1::Replica], nodes: &[v1::Node]) -> Vec<Place> {
    let node_of = |replica: &v1::Replica| nodes.iter().find(|node| node.id == replica.node);
    replicas.iter().filter_map(|replica| Some(place(volume, replica, node_of(replica)?))).collect()
}

/// The reasons and notes about a volume, its nodes and its pools.
pub fn reasons<'a>(
    status: &'a Status,
    volume: &v1::Volume,
    replicas: &[v1::Replica],
    places: &[Place],
) -> impl Iterator<Item = &'a Reason> {
    status.reasons.iter().chain(&status.notes).filter(move |reason| {
        [&volume.name, &volume.id].contains(&&reason.object)
            || places.iter().any(|place| place.node == reason.object)
            || replicas.iter().any(|replica| replica.pool_id == reason.object)
    })
}

/// Why a volume is led where it is, if it has a leader.
pub fn why_leader(
    volume: &v1::Volume,
    replicas: &[v1::Replica],
    writers: &[v1::Writer],
) -> Option<&'static str> {
    let leader = replicas.iter().find(|replica| replica.node == volume.leader_node)?;
    Some(match writers.iter().any(|writer| writer.node == leader.node) {
        _ if leader.chosen_to_lead => "a user chose it",
        true => "its host writes through that node",
        false => "its replicas elected it",
    })
}

fn place(volume: &v1::Volume, replica: &v1::Replica, node: &v1::Node) -> Place {
    let why = match replica.state() {
        v1::ReplicaState::Filling => "it is moving there",
        _ if replica.chosen => "a user chose the node",
        _ if volume.shared_bytes.is_some() => "its source is there",
        _ if volume.leases.iter().any(|lease| lease.host == node.name) => "its host is there",
        _ => "the cluster chose the node, and may move it",
    };
    let [zone, rack] = [ZONE_LABEL, RACK_LABEL].map(|key| node.labels.get(key).cloned());
    Place {
        replica: replica.id,
        node: node.name.clone(),
        zone,
        rack,
        in_sync: replica.in_sync,
        why,
    }
}
