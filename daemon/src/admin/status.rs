//! Whether the cluster is well, and if not, why.

use std::collections::BTreeSet;
use std::time::Duration;

use ballast_api::v1 as api;
use ballast_block::{FamilyId, NodeId, ShardId};
use ballast_node::cluster::{Pool, PoolState, Replica, ReplicaState, Volume, VolumePhase};
use ballast_node::config::Founder;

use super::picture::{Picture, count};
use super::promise::{Promise, in_mebibytes};

/// Free space of a pool, as a part of it, under which it is nearly full.
const NEARLY_FULL_ONE_IN: u64 = 8;

/// How long a write waits for room before people are told: shorter waits are part of a busy pool's life.
const WAITS_MIN: Duration = Duration::from_secs(5);

/// The answer to `GetStatus`.
pub fn status(picture: &Picture) -> api::GetStatusResponse {
    let mut reasons = Vec::new();
    own_shards(picture, &mut reasons);
    // A node that is refused hears of nobody: what it thinks of the others is worth nothing.
    if !picture.refused.contains_key(&ShardId(0)) {
        // Causes before what follows from them.
        quorum(picture, &mut reasons);
        configured(picture, &mut reasons);
        nodes(picture, &mut reasons);
        links(picture, &mut reasons);
        for pool in picture.state.pools() {
            self::pool(picture, pool, &mut reasons);
        }
        volumes(picture, &mut reasons);
        promised(picture, &mut reasons);
    }
    reasons.sort_by_key(|reason| std::cmp::Reverse(reason.severity));
    let worst = reasons.first().map(|reason| reason.severity);
    let leader = picture.leader(FamilyId::CLUSTER).map_or(0, |(node, _)| node.0);
    api::GetStatusResponse {
        health: worst.unwrap_or(api::ClusterHealth::Ok.into()),
        reasons,
        cluster_id: picture.state.cluster().to_string(),
        generation: picture.state.generation(),
        leader_node: leader,
        revision: picture.state.revision(),
        answering_node: picture.own.0,
        counts: Some(counts(picture)),
    }
}

fn reason(
    severity: api::ClusterHealth,
    code: &str,
    object: &str,
    message: String,
) -> api::HealthReason {
    let (code, object) = (code.to_owned(), object.to_owned());
    api::HealthReason { severity: severity.into(), code, object, message }
}

fn own_shards(picture: &Picture, reasons: &mut Vec<api::HealthReason>) {
    let object = picture.own.to_string();
    for (shard, why) in &picture.refused {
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
    for (shard, why) in &picture.ended {
        let message = format!(
            "{shard} of this node has ended, its other shards go on: {why}. See to its disk and \
             restart the node, or give its pool up: `ballastctl pool replace`"
        );
        reasons.push(reason(api::ClusterHealth::Degraded, "shard-ended", &object, message));
    }
    let unseen = |volume: &&Volume| !picture.reports.contains_key(&volume.shard);
    let unseen: BTreeSet<_> =
        picture.state.volumes().filter(unseen).map(|volume| volume.shard).collect();
    for shard in unseen {
        let count = picture.state.volumes().filter(|volume| volume.shard == shard).count();
        let message = format!(
            "this node does not serve {shard} and can't tell how its {count} volumes are: ask a \
             node that does"
        );
        reasons.push(reason(api::ClusterHealth::Degraded, "shard-unseen", &object, message));
    }
}

/// How many nodes answer, and how many the cluster group needs.
pub fn answering_and_needed(picture: &Picture) -> (usize, usize) {
    let answering = picture.reports.get(&ShardId(0)).map_or(0, |reports| reports.len());
    let leader = picture.leader(FamilyId::CLUSTER);
    // Fewer than all nodes have a member after a recovery.
    let voters = leader.map_or(0, |(_, report)| report.voters.len());
    let members = if voters == 0 { picture.configured.len() } else { voters };
    (answering, members / 2 + 1)
}

fn quorum(picture: &Picture, reasons: &mut Vec<api::HealthReason>) {
    let (answering, wanted) = answering_and_needed(picture);
    if answering >= wanted && picture.leader(FamilyId::CLUSTER).is_some() {
        return;
    }
    let message = format!(
        "the cluster group has no leader among the {answering} of {} nodes that answer; {wanted} \
         must run and see each other: volumes can't be created, changed or deleted. If most disks are gone for good, \
         format nothing and see docs/guide/recover.md",
        picture.configured.len()
    );
    reasons.push(reason(api::ClusterHealth::Unavailable, "no-quorum", "", message));
}

fn volumes(picture: &Picture, reasons: &mut Vec<api::HealthReason>) {
    for volume in picture.state.volumes() {
        let name = &volume.name;
        match picture.health(volume) {
            api::VolumeHealth::Unavailable => reasons.push(reason(
                api::ClusterHealth::Unavailable,
                "volume-unavailable",
                name,
                unavailable(picture, volume),
            )),
            api::VolumeHealth::Degraded => reasons.push(reason(
                api::ClusterHealth::Degraded,
                "volume-degraded",
                name,
                match count(volume.replicas.len()) {
                    has if has < volume.replica_count => format!(
                        "volume {name} has {has} of {} replicas; it gets the others when nodes with a \
                         lost pool have a new one",
                        volume.replica_count
                    ),
                    _ => format!(
                        "volume {name} has a replica that is behind, away or lost; it catches up by \
                         itself when its node is back"
                    ),
                },
            )),
            api::VolumeHealth::Ok | api::VolumeHealth::Unspecified => {}
        }
        waiting(picture, volume, reasons);
        scrubbed(picture, volume, reasons);
    }
}

/// What keeps a volume from being used.
fn unavailable(picture: &Picture, volume: &Volume) -> String {
    let all: Vec<&Replica> = picture.state.replicas_of(volume.family).collect();
    let lost = all.iter().filter(|it| it.state == ReplicaState::Lost).count();
    let name = &volume.name;
    if lost == all.len() {
        return format!(
            "all replicas of volume {name} are lost for good: what can be read of the disks that held them \
             `ballast-inspect export` gives (docs/guide/recover.md); delete the volume when it is not needed any more"
        );
    }
    if lost * 2 >= all.len() {
        return format!(
            "{lost} of {} replicas of volume {name} are lost for good, and hosts wait: take it up again from what is left \
             with `ballastd recover` (docs/guide/recover.md), and delete nothing",
            all.len()
        );
    }
    let is_filling = |it: &&&Replica| picture.report(it).is_some_and(|it| it.role == "learner");
    let filling = all.iter().filter(is_filling).count();
    let away = all.iter().filter(|it| picture.report(it).is_none());
    let away: Vec<&str> = away.map(|it| picture.name_of(it.node)).collect();
    let (answer, all) = (all.len() - away.len(), all.len());
    match answer * 2 > all {
        true if (answer - filling) * 2 <= all && !away.is_empty() => format!(
            "{answer} of {all} replicas of volume {name} answer, {filling} of them not filled yet, and hosts wait: start {}, \
             or see docs/guide/recover.md",
            away.join(" and ")
        ),
        true => format!(
            "volume {name} has no leader although {answer} of its {all} replicas answer, and hosts wait: one is being \
             chosen, which takes some seconds; if it lasts, check the network between their nodes, and see \
             docs/guide/recover.md"
        ),
        false => format!(
            "{answer} of {all} replicas of volume {name} answer, and hosts wait: start {}, or check the network to \
             them",
            away.join(" and ")
        ),
    }
}

/// Whether its hosts' writes stand still for want of room.
fn waiting(picture: &Picture, volume: &Volume, reasons: &mut Vec<api::HealthReason>) {
    let replicas = picture.state.replicas_of(volume.family);
    let waits =
        replicas.filter_map(|replica| picture.report(replica)).map(|report| report.waits_ms);
    let waits = Duration::from_millis(waits.max().unwrap_or_default());
    if waits < WAITS_MIN {
        return;
    }
    let (name, waits) = (&volume.name, waits.as_secs());
    let message = format!(
        "writes of volume {name} have been waiting for room in a pool for {waits} s (pods wait on, other \
         clients may be refused in the end): delete or trim (`ballastctl pool list` says where)"
    );
    reasons.push(reason(api::ClusterHealth::Degraded, "writes-wait", name, message));
}

/// What reading all of a volume's replicas has found.
fn scrubbed(picture: &Picture, volume: &Volume, reasons: &mut Vec<api::HealthReason>) {
    let name = &volume.name;
    let replicas = picture.state.replicas_of(volume.family);
    let found = replicas.filter_map(|replica| picture.report(replica));
    let found = found.map(|report| (report.differing, report.unmended));
    let (differing, unmended) = found.fold((0, 0), |all, one| (all.0.max(one.0), all.1 + one.1));
    let mut add = |code: &str, message: String| {
        reasons.push(reason(api::ClusterHealth::Degraded, code, name, message));
    };
    if differing > 0 {
        add(
            "replicas-differ",
            format!(
                "replicas of volume {name} hold {differing} blocks otherwise than others: keep their pools, and see `ballastctl volume verify {name}`"
            ),
        );
    }
    if unmended > 0 {
        add(
            "blocks-damaged",
            format!(
                "{unmended} blocks of volume {name} are damaged on a disk, and no other replica that answers has them: start the nodes that are down"
            ),
        );
    }
}

/// Nodes of the configuration that the cluster does not know as they are there.
fn configured(picture: &Picture, reasons: &mut Vec<api::HealthReason>) {
    // Before it has joined, a node has heard of nobody.
    let has_joined = picture.state.node(picture.own).is_some();
    let known = picture.configured.iter().filter(|it| has_joined || it.node == picture.own);
    for founder in known {
        let (name, id) = (&founder.name, founder.node);
        let (code, message) = match picture.state.node(id) {
            None if id == picture.own => (
                "node-missing",
                format!("this node, {name}, has not joined yet: if that lasts, its log says why"),
            ),
            None => (
                "node-missing",
                format!(
                    "node {name}, at {}, has never joined: start it; if it runs, its log says why it is refused, and \
                     its configuration may name another cluster",
                    founder.peer_address
                ),
            ),
            Some(known) if known.name != *name => (
                "node-renamed",
                format!(
                    "{id} joined as {}, and is called {name} in the configuration of the node that answers: a name \
                     stays for ever, change it back in all files",
                    known.name
                ),
            ),
            Some(_) => continue,
        };
        reasons.push(reason(api::ClusterHealth::Degraded, code, name, message));
    }
}

/// Nodes that answer, and don't reach each other: the next one that fails may take a majority along.
fn links(picture: &Picture, reasons: &mut Vec<api::HealthReason>) {
    let Some(reports) = picture.reports.get(&ShardId(0)) else { return };
    for (&from, report) in reports {
        let lacks = |to: &&NodeId| **to != from && !report.links.contains(&to.0);
        let joined = reports.keys().filter(|to| picture.state.node(**to).is_some());
        let lacking: Vec<&str> = joined.filter(lacks).map(|&to| picture.name_of(to)).collect();
        if !lacking.is_empty() && picture.state.node(from).is_some() {
            let (name, others) = (picture.name_of(from), lacking.join(" and "));
            let message = format!(
                "node {name} has no link to {others}, and both answer: see the addresses in its configuration, its \
                 log, and the network between"
            );
            reasons.push(reason(api::ClusterHealth::Degraded, "link-down", name, message));
        }
    }
}

fn nodes(picture: &Picture, reasons: &mut Vec<api::HealthReason>) {
    for node in picture.state.nodes() {
        if picture.node_report(node.id).is_none() {
            let message = format!(
                "node {} does not answer at {}: start it, or check the network between; if it runs, its log says why it \
                 is refused; if its disk is gone for good, `ballastctl pool replace`",
                node.name, node.peer_address
            );
            reasons.push(reason(api::ClusterHealth::Degraded, "node-down", &node.name, message));
        }
    }
}

/// What becomes of volumes of which a replaced pool had a replica, and too few others were left for a new one.
fn lost_volumes(picture: &Picture, pool: &Pool) -> String {
    let mut gone = Vec::new();
    let mut left = Vec::new();
    for volume in picture.state.volumes() {
        let all: Vec<&Replica> = picture.state.replicas_of(volume.family).collect();
        let is_lost = |it: &&&Replica| it.state == ReplicaState::Lost;
        if !all.iter().any(|it| it.pool == pool.id && it.state == ReplicaState::Lost) {
            continue;
        }
        match all.iter().filter(is_lost).count() == all.len() {
            true => gone.push(volume.name.as_str()),
            false => left.push(volume.name.as_str()),
        }
    }
    match left.is_empty() {
        true => format!("no replica is left of {}: delete those volumes", gone.join(", ")),
        false => format!(
            "a copy is left of {}: take it up again with `ballastd recover` (docs/guide/recover.md), and delete nothing",
            left.join(", ")
        ),
    }
}

/// What is to be done for a lost pool that has no successor yet.
fn next_pool(picture: &Picture, pool: &Pool) -> String {
    let node = picture.state.node(pool.node).filter(|_| pool.shard == ShardId(0));
    match node.filter(|node| node.replacing) {
        Some(node) => format!(
            "it was given up; on {}, with the disk that is to take its place: `ballastd format --config FILE --replacement \
             {}`, then start the node",
            node.name,
            node.cluster_member().0
        ),
        None => "replace it: `ballastctl pool replace` says how".to_owned(),
    }
}

fn pool(picture: &Picture, pool: &Pool, reasons: &mut Vec<api::HealthReason>) {
    let id = pool.id.to_string();
    let (on, shard) = (picture.name_of(pool.node), pool.shard);
    let mut add = |code: &str, message: String| {
        reasons.push(reason(api::ClusterHealth::Degraded, code, &id, message));
    };
    match picture.pool_state(pool) {
        api::PoolState::Lost => {
            let lost = |r: &&ballast_node::cluster::Replica| {
                r.pool == pool.id && r.state == ReplicaState::Lost
            };
            let serves = |other: &Pool| other.state != PoolState::Lost;
            let remedy = match picture.state.pools_of(pool.node, pool.shard).any(serves) {
                // It was replaced. What stays in it had no majority of replicas left.
                true if !picture.state.replicas_on(pool.node).any(|r| lost(&r)) => return,
                true => lost_volumes(picture, pool),
                false => next_pool(picture, pool),
            };
            let text = format!("pool {id} of {on} is lost and never serves again: {remedy}");
            add("pool-lost", text);
            return;
        }
        api::PoolState::Failed => {
            let text = match picture.is_silent(pool) && pool.state == PoolState::Ok {
                true => format!(
                    "pool {id} ({shard}) of {on} does not answer, and its node does: it is being \
                     opened, or was refused, or has failed; that node's log and `ballastctl \
                     status` there say which"
                ),
                false => format!(
                    "pool {id} ({shard}) of {on} failed: check its disk and the node's log, then \
                     restart the node; if the disk is gone for good, give the pool up: \
                     `ballastctl pool replace`"
                ),
            };
            add("pool-failed", text);
        }
        _ => {}
    }
    let free = picture.free_bytes(pool);
    if free == 0 {
        add(
            "pool-full",
            format!(
                "pool {id} of {on} is full: writes that add blocks to its volumes wait (pods wait on, \
                 other clients may be refused in the end); delete or trim"
            ),
        );
    } else if free < pool.space.capacity_bytes / NEARLY_FULL_ONE_IN {
        add("pool-nearly-full", format!("pool {id} of {on} has {free} bytes left: delete or trim"));
    }
}

/// Pools that were lost, or a limit that was lowered, leave more promised than may be.
fn promised(picture: &Picture, reasons: &mut Vec<api::HealthReason>) {
    let now = Promise::of(&picture.state);
    let Some(percent) = picture.overcommit_percent.filter(|&percent| now.is_beyond(percent)) else {
        return;
    };
    let (promised, capacity) = (in_mebibytes(now.promised), in_mebibytes(now.capacity));
    let message = format!(
        "volumes were promised {promised} on pools of {capacity}, and volumes.overcommit_percent is {percent}: \
         add pools or delete volumes before they fill up"
    );
    reasons.push(reason(api::ClusterHealth::Degraded, "overcommitted", "", message));
}

fn counts(picture: &Picture) -> api::Counts {
    let state = &picture.state;
    let living = || state.volumes().filter(|volume| volume.phase != VolumePhase::Deleting);
    let health = |wanted: api::VolumeHealth| {
        count(living().filter(|volume| picture.health(volume) == wanted).count())
    };
    let is_missing = |founder: &&Founder| state.node(founder.node).is_none();
    let missing = picture.configured.iter().filter(is_missing).count();
    let up = state.nodes().filter(|node| picture.node_report(node.id).is_some()).count();
    let working = || state.pools().filter(|pool| picture.pool_state(pool) == api::PoolState::Ok);
    let kept = state.replicas().filter(|replica| replica.state != ReplicaState::Removed);
    let known = state.pools().filter(|pool| pool.state != PoolState::Lost).count();
    api::Counts {
        nodes: count(state.nodes().count() + missing),
        nodes_up: count(up),
        pools: count(known),
        pools_ok: count(working().count()),
        volumes: count(state.volumes().count()),
        volumes_ok: health(api::VolumeHealth::Ok),
        volumes_degraded: health(api::VolumeHealth::Degraded),
        volumes_unavailable: health(api::VolumeHealth::Unavailable),
        volumes_deleting: count(state.volumes().count() - living().count()),
        replicas: count(kept.count()),
        capacity_bytes: working().map(|pool| pool.space.capacity_bytes).sum(),
        used_bytes: working().map(|pool| picture.used_bytes(pool)).sum(),
        promised_bytes: Promise::of(state).promised,
    }
}

#[cfg(test)]
mod tests {
    use ballast_block::PoolId;
    use ballast_env::network::Address;
    use ballast_node::calls::{NodeReportV1, ReplicaReportV1};
    use ballast_node::cluster::{Command, PoolSpace};

    use super::*;
    use crate::admin::volumes::tests::{leased, picture};

    #[test]
    fn what_was_found_is_no_good_health() {
        let mut picture = picture(leased(1, 0));
        let replica = *picture.state.replicas().next().expect("the volume has one");
        let mut said = |differing, unmended, waits_ms| {
            let (family, replica_id) = (replica.family.0, replica.id.0);
            let report = ReplicaReportV1 {
                family,
                replica: replica_id,
                differing,
                unmended,
                waits_ms,
                ..ReplicaReportV1::default()
            };
            let report = NodeReportV1 { replicas: vec![report], ..NodeReportV1::default() };
            picture.reports.insert(ShardId(0), [(replica.node, report)].into());
            let codes = status(&picture).reasons.into_iter().map(|reason| reason.code);
            let known = ["replicas-differ", "blocks-damaged", "writes-wait"];
            codes.filter(|code| known.contains(&&**code)).collect::<Vec<_>>()
        };
        assert_eq!(said(0, 0, 900), [""; 0]);
        assert_eq!(said(2, 0, 0), ["replicas-differ"]);
        assert_eq!(said(0, 1, 0), ["blocks-damaged"]);
        assert_eq!(said(0, 0, 60_000), ["writes-wait"]);
    }

    #[test]
    fn more_promised_than_may_be_is_told() {
        let mut state = leased(3, 0);
        let (pool, state_of_pool) = (PoolId::from_bytes([1; 16]), PoolState::Ok);
        let space = PoolSpace { capacity_bytes: 1 << 20, used_bytes: 0 };
        state.apply(Command::ReportPool { pool, space, state: state_of_pool });
        let mut picture = picture(state);
        let mut told = |percent| {
            picture.overcommit_percent = percent;
            let status = status(&picture);
            assert_eq!(status.counts.expect("counts").promised_bytes, 3 << 20);
            status.reasons.iter().any(|reason| reason.code == "overcommitted")
        };
        assert!(!told(None) && !told(Some(300)) && told(Some(299)));
    }

    #[test]
    fn a_node_that_never_joined_is_missed() {
        let mut picture = picture(leased(1, 0));
        let known = picture.state.nodes().next().expect("a node").clone();
        let founder = |node, name: &str| Founder {
            node,
            name: name.to_owned(),
            peer_address: "127.0.0.1:7430".parse().map(Address::Tcp).expect("an address"),
        };
        let mut said = |configured| {
            picture.configured = configured;
            let status = status(&picture);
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
