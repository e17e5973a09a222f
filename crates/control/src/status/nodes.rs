//! What is wrong with nodes, and with the links between them.

use ballast_api::v1 as api;
use ballast_block::{NodeId, ShardId};
use ballast_cluster::nodes::{self, Duty};
use ballast_cluster::replicas::has_majority;
use ballast_cluster::volumes::handle;
use ballast_cluster::{ClusterState, Node, NodeState};

use super::{degraded, unavailable};
use crate::report::StatusReport;

/// Reports the shards that this node does not serve: refused, ended or absent.
pub fn own_shards(seen: &StatusReport, reasons: &mut Vec<api::HealthReason>) {
    let object = seen.own.to_string();
    for (shard, why) in &seen.refused {
        reasons.push(if *shard == ShardId(0) {
            let message = format!(
                "the cluster refuses this node, so it can't tell how the others are: {why}; ask \
                 another node with --endpoint"
            );
            unavailable("node-refused", &object, message)
        } else {
            degraded("shard-refused", &object, format!("{shard} of this node is refused: {why}"))
        });
    }
    let state = &seen.state;
    let is_spare = |shard| {
        let mut pools = state.pools_of(seen.own, shard).peekable();
        pools.peek().is_some() && pools.all(|pool| state.is_emptied(pool))
    };
    for (shard, why) in seen.ended.iter().filter(|(shard, _)| !is_spare(**shard)) {
        let remedy = match state.pools_of(seen.own, *shard).next() {
            Some(_) => "or abandon its pool: `ballastctl pool replace`".to_owned(),
            None => format!("after `ballastd format --shard {}` if the disk is new", shard.0),
        };
        let message = format!(
            "{shard} of this node has ended, its other shards go on: {why}. See to its disk and \
             restart the node, {remedy}"
        );
        reasons.push(degraded("shard-ended", &object, message));
    }
}

/// Reports configured nodes that have not joined, or joined under another name.
pub fn configured(seen: &StatusReport, reasons: &mut Vec<api::HealthReason>) {
    // Until it has joined, this node knows nothing about the others.
    let has_joined = seen.state.node(seen.own).is_some();
    let known = seen.members.all().filter(|contact| has_joined || contact.node == seen.own);
    for listed in known {
        let (name, id) = (&listed.name, listed.node);
        let (code, message) = match seen.state.node(id) {
            None if id == seen.own => {
                let why = seen.members.all().find_map(|contact| refusal(seen, contact.node));
                let why = why.unwrap_or("if that lasts, its log says why");
                ("node-missing", format!("this node, {name}, has not joined yet: {why}"))
            }
            None => {
                let address = &listed.peer_address;
                let why = refusal(seen, id).unwrap_or("start it, or check the network between");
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
        reasons.push(degraded(code, name, message));
    }
}

/// Reports live nodes that can't reach each other: one more failure may then cost the majority.
pub fn links(seen: &StatusReport, reasons: &mut Vec<api::HealthReason>) {
    let Some(reports) = seen.reports().get(&ShardId(0)) else { return };
    for (&from, report) in reports {
        let lacks = |to: &&NodeId| **to != from && !report.links.contains(&to.0);
        let joined = reports.keys().filter(|to| seen.state.node(**to).is_some());
        let lacking: Vec<&str> = joined.filter(lacks).map(|&to| seen.name_of(to)).collect();
        if !lacking.is_empty() && seen.state.node(from).is_some() {
            let (name, others) = (seen.name_of(from), lacking.join(" and "));
            let message = format!(
                "node {name} has no link to {others}, and both answer: see the addresses in its configuration, its \
                 log, and the network between"
            );
            reasons.push(degraded("link-down", name, message));
        }
    }
}

/// Reports a second cluster with the same id. Both report it, as neither can tell which is wanted.
pub fn other_cluster(seen: &StatusReport, reasons: &mut Vec<api::HealthReason>) {
    let mut reports = seen.reports().get(&ShardId(0)).into_iter().flatten();
    if let Some((&node, _)) = reports.find(|(_, report)| report.meets_other_cluster) {
        let message = format!(
            "two clusters were made with the same `cluster`, and hosts may reach either: node {} \
             meets nodes of the other. Volumes in this one: {}; ask the other's nodes, too, and keep \
             the cluster that has yours (docs/guide/trouble.md)",
            seen.name_of(node),
            seen.state.volumes().filter(|volume| !volume.headless).count()
        );
        reasons.push(degraded("two-clusters", "", message));
    }
}

/// Why this node has no link to a node that accepts its connections.
fn refusal(seen: &StatusReport, node: NodeId) -> Option<&str> {
    seen.node_report(seen.own)?.refusals.get(&node.0).map(String::as_str)
}

/// Reports nodes that have joined but are now down or refused.
pub fn absent(seen: &StatusReport, reasons: &mut Vec<api::HealthReason>) {
    for node in seen.state.nodes() {
        let (code, problem) = match seen.node_report(node.id) {
            _ if node.duty == Duty::Leaving => {
                let awaited = removal_waits_for(&seen.state, node.id);
                ("node-leaving", format!("is being removed, which waits for {awaited}"))
            }
            Some(report) if report.not_accepted.is_empty() => continue,
            Some(report) => {
                ("node-refused", format!("runs, and is not accepted: {}", report.not_accepted))
            }
            None => ("node-down", why_down(seen, node)),
        };
        reasons.push(degraded(code, &node.name, format!("node {} {problem}", node.name)));
    }
}

/// The end of a sentence about a node that sends no report, with the remedy.
fn why_down(seen: &StatusReport, node: &Node) -> String {
    let (name, address) = (&node.name, &node.peer_address);
    let (answering, needed) = seen.answering_and_needed();
    if let Some(why) = refusal(seen, node.id) {
        format!("runs, and has no link to this one: {why}")
    } else if node.state == NodeState::Registered {
        format!(
            "has begun to join, and does not answer at {address}: see its log, or abandon it with \
             `ballastctl node remove {name}`"
        )
    } else if node.maintenance.is_some() {
        "is down for maintenance: start it when that is done".to_owned()
    } else if node.replacing {
        "waits for its new pool".to_owned()
    } else if seen.members.get(node.id).is_none() {
        "is not in the configuration with which the answering node was started: restart the \
         answering node, with all nodes in its file"
            .to_owned()
    } else if answering < needed {
        format!("does not answer at {address}: start it, or check the network between")
    } else {
        format!(
            "does not answer at {address}: start it, or check the network between; if its disk is \
             gone for good, `ballastctl pool replace --node {name}`; if the machine is, \
             `ballastctl node remove {name} --dead`"
        )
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
