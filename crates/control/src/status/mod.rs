//! The cluster's health and the reasons for it. `docs/guide/trouble.md` has a remedy for each code.

mod backups;
pub mod domains;
pub mod keys;
mod nodes;
mod notes;
mod pools;
mod progress;
pub mod security;
mod snapshots;
pub mod volumes;

use std::collections::BTreeSet;
use std::sync::Mutex;

use ballast_api::v1 as api;
use ballast_block::{GroupId, ReplicaId, ShardId};
use ballast_cluster::health::Provisioning;
use ballast_cluster::{PoolState, ReplicaState};
use ballast_node::config::Contact;

use crate::onsets::Onsets;
use crate::report::ancestry::listed;
use crate::report::{StatusReport, count};

pub use nodes::removal_waits_for;
pub use pools::least_disk_bytes;

/// What this process remembers from one status to the next.
#[derive(Default)]
pub struct Watcher {
    /// When each reason began, in wall-clock milliseconds, by code and object.
    onsets: Onsets<(String, String), (), u64>,
    progress: progress::Progress,
    without_key: Mutex<BTreeSet<ReplicaId>>,
}

impl Watcher {
    /// The answer to `GetStatus`, with the time at which each reason first appeared.
    pub fn status(&self, seen: &mut StatusReport) -> api::GetStatusResponse {
        seen.standing_still = self.progress.standing_still(seen, seen.taken_at);
        seen.stuck = self.progress.stuck(seen, seen.taken_at);
        let without_key = keys::replicas_without_key(seen);
        *self.without_key.lock().expect("a panic ends the process") = without_key;
        let mut status = status(seen);
        let now_ms = seen.wall_ms();
        let key = |reason: &api::HealthReason| (reason.code.clone(), reason.object.clone());
        let all = status.reasons.iter().chain(&status.notes);
        let onsets = self.onsets.note(now_ms, all.map(|reason| (key(reason), ())));
        for reason in status.reasons.iter_mut().chain(&mut status.notes) {
            reason.since_ms = onsets[&key(reason)];
            reason.muted_until_ms = seen.state.notices().muted_until(&reason.code, now_ms);
        }
        status
    }

    /// As of the last [`Self::status`].
    pub fn replicas_without_key(&self) -> BTreeSet<ReplicaId> {
        self.without_key.lock().expect("a panic ends the process").clone()
    }
}

/// The cluster's health at one moment.
pub fn status(seen: &StatusReport) -> api::GetStatusResponse {
    let (mut reasons, (failing, of_disks)) = (Vec::new(), pools::disks(seen));
    let (overdue, of_domains) = domains::all(seen);
    nodes::own_shards(seen, &mut reasons);
    if let Some(waiting) = &seen.migration {
        // No volume runs yet, so every other reason would be an effect of this one.
        reasons.push(unavailable("level-behind", "", waiting.clone()));
    } else if !seen.refused.contains_key(&ShardId(0)) {
        // A refused node gets no reports, so it can't judge the other nodes.
        // List causes before their effects.
        quorum(seen, &mut reasons);
        nodes::other_cluster(seen, &mut reasons);
        nodes::configured(seen, &mut reasons);
        nodes::absent(seen, &mut reasons);
        nodes::links(seen, &mut reasons);
        for pool in seen.state.pools() {
            pools::pool(seen, pool, &mut reasons);
        }
        reasons.extend(failing);
        pools::provisioned(seen, &mut reasons);
        keys::all(seen, &mut reasons);
        security::authorities(seen, &mut reasons);
        snapshots::all(seen, &mut reasons);
        volumes::all(seen, &mut reasons);
        reasons.extend(overdue);
        progress::all(seen, &mut reasons);
        backups::all(seen, &mut reasons);
    }
    reasons.sort_by_key(|reason| std::cmp::Reverse(reason.severity));
    // An open node is less urgent than any other reason.
    let (open, open_on_purpose) = security::open(seen).unzip();
    reasons.extend(open);
    let worst = reasons.first().map(|reason| reason.severity);
    let leader = seen.leader(GroupId::CLUSTER).map_or(0, |(node, _)| node.0);
    api::GetStatusResponse {
        health: worst.unwrap_or(api::ClusterHealth::Ok.into()),
        reasons,
        open_on_purpose: open_on_purpose.unwrap_or_default(),
        cluster_id: seen.state.cluster().to_string(),
        generation: seen.state.generation(),
        leader_node: leader,
        revision: seen.state.revision(),
        answering_node: seen.own.0,
        counts: Some(counts(seen)),
        notes: [
            of_disks,
            of_domains,
            notes::all(seen),
            security::notes(seen),
            keys::notes(seen),
            backups::notes(seen),
        ]
        .concat(),
    }
}

fn reason(
    severity: api::ClusterHealth,
    code: &str,
    object: &str,
    message: String,
) -> api::HealthReason {
    let (code, object) = (code.to_owned(), object.to_owned());
    api::HealthReason { severity: severity.into(), code, object, message, ..Default::default() }
}

fn unavailable(code: &str, object: &str, message: String) -> api::HealthReason {
    reason(api::ClusterHealth::Unavailable, code, object, message)
}

fn degraded(code: &str, object: &str, message: String) -> api::HealthReason {
    reason(api::ClusterHealth::Degraded, code, object, message)
}

/// A reason that leaves the cluster's health as it is.
fn note(code: &str, object: &str, message: String) -> api::HealthReason {
    reason(api::ClusterHealth::Ok, code, object, message)
}

fn quorum(seen: &StatusReport, reasons: &mut Vec<api::HealthReason>) {
    let (answering, wanted) = seen.answering_and_needed();
    if answering >= wanted && seen.leader(GroupId::CLUSTER).is_some() {
        return;
    }
    reasons.extend(volumes::write_in_doubt(seen, GroupId::CLUSTER, None));
    let all = seen.voters();
    let nodes = if all < seen.nodes { "voting nodes" } else { "nodes" };
    let message = if seen.state.nodes().next().is_none() {
        not_joined(seen, wanted)
    } else if answering >= wanted {
        format!(
            "the cluster group has no leader although {answering} of {all} {nodes} are reachable: \
             volumes cannot be created, changed or deleted. An election takes a few seconds. If \
             this persists, check the network between the nodes and start any that are down"
        )
    } else {
        format!(
            "the cluster group has no leader, with {answering} of {all} {nodes} reachable and \
             {wanted} needed for a quorum: volumes cannot be created, changed or deleted. Start \
             the other nodes, or check the network. If most disks are permanently lost, do not \
             format anything and see docs/guide/recover.md"
        )
    };
    reasons.push(unavailable("no-quorum", "", message));
}

/// What a node waits for that has never heard from its cluster.
fn not_joined(seen: &StatusReport, wanted: usize) -> String {
    let founder = seen.members.first();
    match founder.filter(|contact| seen.node_report(contact.node).is_none()) {
        Some(Contact { name, .. }) => format!(
            "this node has not joined a cluster yet: a new cluster is created by {name}, the node \
             with the lowest id. Start {name}"
        ),
        None => format!(
            "this node has not joined a cluster yet: {wanted} nodes must be running and able to \
             reach each other"
        ),
    }
}

fn counts(seen: &StatusReport) -> api::Counts {
    let state = &seen.state;
    let shown = state.volumes().filter(|volume| !volume.is_deleted()).count();
    let living = || state.volumes().filter(|volume| volume.is_live());
    let health_of = |volume| volumes::health(volume, &volumes::conditions(seen, volume));
    let healths = Vec::from_iter(living().map(health_of));
    let health = |wanted: api::VolumeHealth| {
        count(healths.iter().filter(|health| **health == wanted).count())
    };
    let is_missing = |founder: &&Contact| state.node(founder.node).is_none();
    let missing = seen.members.all().filter(is_missing).count();
    let up = state.nodes().filter(|node| seen.node_report(node.id).is_some()).count();
    let pools = || state.pools().filter(|pool| !seen.is_taken_out(pool));
    let working = || pools().filter(|pool| seen.pool_state(pool) == PoolState::Ok);
    let kept = state.replicas().filter(|replica| replica.state != ReplicaState::Removed);
    let known = pools().filter(|pool| !pool.is_lost()).count();
    api::Counts {
        nodes: count(state.nodes().count() + missing),
        nodes_up: count(up),
        pools: count(known),
        pools_ok: count(working().filter(|pool| seen.node_report(pool.node).is_some()).count()),
        volumes: count(shown),
        volumes_ok: health(api::VolumeHealth::Ok),
        volumes_degraded: health(api::VolumeHealth::Degraded) + health(api::VolumeHealth::DataLoss),
        volumes_unavailable: health(api::VolumeHealth::Unavailable),
        volumes_deleting: count(shown - living().count()),
        replicas: count(kept.count()),
        capacity_bytes: working().map(|pool| pool.space.capacity_bytes).sum(),
        used_bytes: working().map(|pool| seen.used_bytes(pool)).sum(),
        promised_bytes: Provisioning::of(state).provisioned,
        snapshots: count(state.volumes().map(listed).sum()),
    }
}

#[cfg(test)]
mod tests {
    mod troubles;

    use ballast_block::NodeId;
    use ballast_cluster::PoolSpace;
    use ballast_env::network::Address;
    use ballast_node::cluster_group::Members;
    use ballast_node::groups::{NodeReportV1, ReplicaReportV1};

    use super::*;
    use crate::fixtures::{
        add_node, leased, node_report, replica_report, report_pool, status_report,
        status_report_with,
    };

    #[test]
    fn scrub_findings_and_stalled_writes_are_reported() {
        let state = leased(1, 0);
        let said = |differing, unrepaired, waits_ms| {
            let plain = replica_report(state.volumes().next().unwrap());
            let report = ReplicaReportV1 { differing, unrepaired, waits_ms, ..plain };
            let seen = status_report_with(&state, node_report([report]));
            let codes = status(&seen).reasons.into_iter().map(|reason| reason.code);
            let known = ["replicas-differ", "blocks-damaged", "writes-wait"];
            codes.filter(|code| known.contains(&&**code)).collect::<Vec<_>>()
        };
        assert_eq!(said(0, 0, 900), [""; 0]);
        assert_eq!(said(2, 0, 0), ["replicas-differ"]);
        assert_eq!(said(0, 1, 0), ["blocks-damaged"]);
        assert_eq!(said(0, 0, 60_000), ["writes-wait"]);
    }

    #[test]
    fn a_removal_does_not_promise_to_rebuild_a_lost_volume() {
        let mut state = leased(1, 0);
        assert!(removal_waits_for(&state, NodeId(1)).contains("to be rebuilt on other nodes"));
        report_pool(&mut state, PoolSpace::default(), PoolState::Lost);
        assert!(removal_waits_for(&state, NodeId(1)).contains("cannot be rebuilt"));
    }

    #[test]
    fn overcommitment_beyond_the_limit_is_reported() {
        let mut state = leased(3, 0);
        let space = PoolSpace { capacity_bytes: 1 << 20, used_bytes: 0 };
        report_pool(&mut state, space, PoolState::Ok);
        let mut status_report = status_report(state);
        let mut told = |percent| {
            status_report.overcommit_percent = percent;
            let status = status(&status_report);
            assert_eq!(status.counts.expect("counts").promised_bytes, 3 << 20);
            let is_fault = status.reasons.iter().any(|reason| reason.code == "overcommitted");
            assert_ne!(is_fault, status.notes.iter().any(|note| note.code == "thin-provisioned"));
            is_fault
        };
        assert!(!told(None) && !told(Some(300)) && told(Some(299)));
    }

    /// The status message with this code, given these reports from nodes 1 and 2.
    fn said(code: &str, reports: [NodeReportV1; 2]) -> Option<String> {
        let mut status_report = status_report(leased(0, 0));
        add_node(&mut status_report.state, NodeId(2));
        status_report.reports_mut().insert(ShardId(0), (1..).map(NodeId).zip(reports).collect());
        let status = status(&status_report);
        let mut all = status.reasons.into_iter().chain(status.notes);
        all.find(|reason| reason.code == code).map(|reason| reason.message)
    }

    #[test]
    fn a_pool_is_nearly_full_from_85_percent_on() {
        let free = |gib: u64| NodeReportV1 { pool_free: gib << 30, ..Default::default() };
        assert_eq!(said("pool-nearly-full", [154, 0].map(free)), None);
        assert!(said("pool-nearly-full", [153, 0].map(free)).unwrap().contains("has 153 GiB left"));
    }

    #[test]
    fn clocks_that_differ_are_noted() {
        let clock = |wall_ms| NodeReportV1 { wall_ms, ..Default::default() };
        assert_eq!(said("clock-differs", [50_000, 51_000].map(clock)), None);
        assert_eq!(said("clock-differs", [50_000, 0].map(clock)), None, "an older program");
        let note = said("clock-differs", [1, 10_800_001].map(clock)).unwrap();
        assert!(note.contains("n2 and n1 are 3 h apart"), "{note}");
    }

    #[test]
    fn a_missing_link_between_live_nodes_is_reported() {
        let linked = |links| NodeReportV1 { links, ..Default::default() };
        assert_eq!(said("link-down", [vec![2], vec![1]].map(linked)), None);
        let message = said("link-down", [vec![2], vec![]].map(linked)).unwrap();
        assert!(message.contains("n2 has no connection to n1"), "{message}");
    }

    #[test]
    fn a_node_that_never_joined_is_reported_missing() {
        let mut status_report = status_report(leased(1, 0));
        let known = status_report.state.nodes().next().expect("a node").clone();
        let founder = |node, name: &str| Contact {
            node,
            name: name.to_owned(),
            peer_address: "127.0.0.1:7430".parse().map(Address::Tcp).expect("an address"),
        };
        let mut said = |all: Vec<Contact>| {
            status_report.members = Members::new(known.id, &all);
            let status = status(&status_report);
            let codes = status.reasons.into_iter().map(|reason| reason.code);
            let codes: Vec<_> = codes.filter(|code| code.starts_with("node-")).collect();
            (codes, status.counts.expect("counts").nodes)
        };
        let own = founder(known.id, &known.name);
        let (before, nodes) = said(vec![own.clone()]);
        let (missing, more) = said(vec![own, founder(NodeId(77), "late")]);
        assert!(missing.contains(&"node-missing".to_owned()) && more == nodes + 1, "{missing:?}");
        assert!(!before.contains(&"node-missing".to_owned()), "{before:?}");
        let (renamed, _) = said(vec![founder(known.id, "other")]);
        assert!(renamed.contains(&"node-renamed".to_owned()), "{renamed:?}");
    }
}
