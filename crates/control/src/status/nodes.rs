//! What is wrong with nodes, and with the links between them.

use ballast_api::v1 as api;
use ballast_block::{NodeId, ShardId};
use ballast_cluster::nodes::{self, Duty};
use ballast_cluster::replicas::has_majority;
use ballast_cluster::volumes::handle;
use ballast_cluster::{ClusterState, NodeState};

use super::reason;
use crate::report::StatusReport;

/// Reports the shards that this node does not serve: refused, ended or absent.
pub fn own_shards(status_report: &StatusReport, reasons: &mut Vec<api::HealthReason>) {
    let object = status_report.own.to_string();
    for (shard, why) in &status_report.refused {
        let (severity, code, message) = match *shard {
            ShardId(0) => (
                api::ClusterHealth::Unavailable,
                "node-refused",
                format!(
                    "the cluster refuses this node, so it can't tell how the others are: {why}; ask another node \
                     with --endpoint"
                ),
            ),
            _ => (
                api::ClusterHealth::Degraded,
                "shard-refused",
                format!("{shard} of this node is refused: {why}"),
            ),
        };
        reasons.push(reason(severity, code, &object, message));
    }
    let state = &status_report.state;
    let is_spare = |shard| {
        let mut pools = state.pools_of(status_report.own, shard).peekable();
        pools.peek().is_some() && pools.all(|pool| state.is_emptied(pool))
    };
    for (shard, why) in status_report.ended.iter().filter(|(shard, _)| !is_spare(**shard)) {
        let remedy = match state.pools_of(status_report.own, *shard).next() {
            Some(_) => "or abandon its pool: `ballastctl pool replace`".to_owned(),
            None => format!("after `ballastd format --shard {}` if the disk is new", shard.0),
        };
        let message = format!(
            "{shard} of this node has ended, its other shards go on: {why}. See to its disk and \
             restart the node, {remedy}"
        );
        reasons.push(reason(api::ClusterHealth::Degraded, "shard-ended", &object, message));
    }
}

/// Reports configured nodes that have not joined, or joined under another name.
pub fn configured(status_report: &StatusReport, reasons: &mut Vec<api::HealthReason>) {
    // Until it has joined, this node knows nothing about the others.
    let has_joined = status_report.state.node(status_report.own).is_some();
    let known = status_report
        .members
        .all()
        .filter(|contact| has_joined || contact.node == status_report.own);
    for listed in known {
        let (name, id) = (&listed.name, listed.node);
        let (code, message) = match status_report.state.node(id) {
            None if id == status_report.own => {
                let why = status_report
                    .members
                    .all()
                    .find_map(|contact| refusal(status_report, contact.node));
                let why = why.unwrap_or("if that lasts, its log says why");
                ("node-missing", format!("this node, {name}, has not joined yet: {why}"))
            }
            None => {
                let address = &listed.peer_address;
                let why =
                    refusal(status_report, id).unwrap_or("start it, or check the network between");
                ("node-missing", format!("node {name}, at {address}, has never joined: {why}"))
            }
            Some(known) if known.name != *name => (
                "node-renamed",
                format!(
                    "node {} joined as {}, and is called {name} in the configuration of the node that answers: a name \
                     stays for ever, change it back in all files",
                    id.0, known.name
                ),
            ),
            Some(_) => continue,
        };
        reasons.push(reason(api::ClusterHealth::Degraded, code, name, message));
    }
}

/// Reports live nodes that can't reach each other: one more failure may then cost the majority.
pub fn links(status_report: &StatusReport, reasons: &mut Vec<api::HealthReason>) {
    let Some(reports) = status_report.reports().get(&ShardId(0)) else { return };
    for (&from, report) in reports {
        let lacks = |to: &&NodeId| **to != from && !report.links.contains(&to.0);
        let joined = reports.keys().filter(|to| status_report.state.node(**to).is_some());
        let lacking: Vec<&str> =
            joined.filter(lacks).map(|&to| status_report.name_of(to)).collect();
        if !lacking.is_empty() && status_report.state.node(from).is_some() {
            let (name, others) = (status_report.name_of(from), lacking.join(" and "));
            let message = format!(
                "node {name} has no link to {others}, and both answer: see the addresses in its configuration, its \
                 log, and the network between"
            );
            reasons.push(reason(api::ClusterHealth::Degraded, "link-down", name, message));
        }
    }
}

/// Reports a second cluster with the same id. Both report it, as neither can tell which is wanted.
pub fn other_cluster(status_report: &StatusReport, reasons: &mut Vec<api::HealthReason>) {
    let mut reports = status_report.reports().get(&ShardId(0)).into_iter().flatten();
    if let Some((&node, _)) = reports.find(|(_, report)| report.meets_other_cluster) {
        let message = format!(
            "two clusters were made with the same `cluster`, and hosts may reach either: node {} \
             meets nodes of the other. Volumes in this one: {}; ask the other's nodes, too, and keep \
             the cluster that has yours (docs/guide/trouble.md)",
            status_report.name_of(node),
            status_report.state.volumes().filter(|volume| !volume.headless).count()
        );
        reasons.push(reason(api::ClusterHealth::Degraded, "two-clusters", "", message));
    }
}

/// Why this node has no link to a node that accepts its connections.
fn refusal(status_report: &StatusReport, node: NodeId) -> Option<&str> {
    status_report.node_report(status_report.own)?.refusals.get(&node.0).map(String::as_str)
}

/// Reports nodes that have joined but are now down or refused.
pub fn absent(status_report: &StatusReport, reasons: &mut Vec<api::HealthReason>) {
    let (answering, needed) = status_report.answering_and_needed();
    for node in status_report.state.nodes() {
        let (name, address) = (&node.name, &node.peer_address);
        let is_configured = status_report.members.get(node.id).is_some();
        let (code, problem) = match (
            status_report.node_report(node.id),
            refusal(status_report, node.id),
        ) {
            _ if node.duty == Duty::Leaving => (
                "node-leaving",
                format!(
                    "is being removed, which waits for {}",
                    removal_waits_for(&status_report.state, node.id)
                ),
            ),
            (Some(report), _) if report.not_accepted.is_empty() => continue,
            (Some(report), _) => {
                ("node-refused", format!("runs, and is not accepted: {}", report.not_accepted))
            }
            (None, Some(why)) => ("node-down", format!("runs, and has no link to this one: {why}")),
            (None, None) if node.state == NodeState::Registered => (
                "node-down",
                format!(
                    "has begun to join, and does not answer at {address}: see its log, or abandon it with `ballastctl node remove {name}`"
                ),
            ),
            (None, None) if node.maintenance.is_some() => {
                ("node-down", "is down for maintenance: start it when that is done".to_owned())
            }
            (None, None) if node.replacing => ("node-down", "waits for its new pool".to_owned()),
            (None, None) if !is_configured => (
                "node-down",
                "is not in the configuration with which the answering node was started: restart \
                 the answering node, with all nodes in its file"
                    .to_owned(),
            ),
            (None, None) if answering < needed => (
                "node-down",
                format!("does not answer at {address}: start it, or check the network between"),
            ),
            (None, None) => (
                "node-down",
                format!(
                    "does not answer at {address}: start it, or check the network between; if its disk is \
                     gone for good, `ballastctl pool replace --node {name}`; if the machine is, \
                     `ballastctl node remove {name} --dead`"
                ),
            ),
        };
        let message = format!("node {name} {problem}");
        reasons.push(reason(api::ClusterHealth::Degraded, code, name, message));
    }
}

/// What keeps a leaving node in the cluster, with the remedy.
pub fn removal_waits_for(state: &ClusterState, node: NodeId) -> String {
    let mut held = nodes::replicas_in_the_way(state, node);
    match held
        .find_map(|replica| state.volume_of_group(replica.group_id))
        .map(|volume| (volume, handle(volume)))
    {
        Some((new, volume)) if nodes::never_forms_without(state, new, node) => format!(
            "`ballastctl volume delete {volume}`: that volume lost most of its disks before it \
             was ready; for a clone, see `creation-waits` in docs/guide/trouble.md before that"
        ),
        Some((lost, volume)) if !has_majority(state, &lost.part) => format!(
            "volume {volume}, which can't be rebuilt because most of its replicas are lost: \
             recover what is left (docs/guide/recover.md), or delete it"
        ),
        Some((_, volume)) => format!(
            "its replicas to be rebuilt elsewhere, first that of volume {volume}. If that does not \
             begin, `ballastctl plan` says why"
        ),
        None => {
            "the other nodes to take over its vote: keep it running, and start or remove those \
                 that are down"
                .to_owned()
        }
    }
}
