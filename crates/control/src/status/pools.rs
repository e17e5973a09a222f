//! What is wrong with pools, and with their space.

use ballast_api::v1 as api;
use ballast_block::ShardId;
use ballast_block::show::show_size;
use ballast_cluster::health::{Provisioning, Role};
use ballast_cluster::{Pool, PoolState, Replica, ReplicaState};

use ballast_node::offline::format::disk_for;

use super::reason;
use crate::report::StatusReport;

/// A pool with less free space than this percentage is nearly full. Matches the alert rule.
pub const NEARLY_FULL_PERCENT: u64 = 15;

/// The remedy for volumes whose lost replica on a replaced pool has not been rebuilt.
fn lost_volumes(status_report: &StatusReport, pool: &Pool) -> String {
    let mut gone = Vec::new();
    let mut left = Vec::new();
    for volume in status_report.state.volumes() {
        let all: Vec<&Replica> = status_report.counted(volume).collect();
        let is_lost = |replica: &&&Replica| replica.state == ReplicaState::Lost;
        if !all.iter().any(|replica| replica.pool == pool.id && replica.state == ReplicaState::Lost)
        {
            continue;
        }
        match all.iter().filter(is_lost).count() {
            lost if lost == all.len() => gone.push(volume.name.as_str()),
            lost if lost * 2 >= all.len()
                && status_report.leader(volume.part.group_id).is_none() =>
            {
                left.push(volume.name.as_str())
            }
            _ => {}
        }
    }
    if gone.is_empty() && left.is_empty() {
        return "its replicas are yet to be replaced: see `ballastctl plan`, and the volumes that \
                are changing"
            .to_owned();
    }
    match left.is_empty() {
        true => format!(
            "no replica is left of {}: export what the old disk still has (docs/guide/last-copy.md), then delete those volumes",
            gone.join(", ")
        ),
        false => format!(
            "a copy is left of {}: recover it with `ballastd recover` (docs/guide/recover.md), and delete nothing",
            left.join(", ")
        ),
    }
}

/// The remedy for a lost pool that has no successor yet.
fn next_pool(status_report: &StatusReport, pool: &Pool) -> String {
    let node = status_report.state.node(pool.node).filter(|_| pool.shard == ShardId(0));
    match node.filter(|node| node.replacing) {
        Some(node) => format!(
            "it was abandoned; on {}, with the disk that is to take its place: `ballastd format --config FILE --replacement \
             {}`, then start the node; with `join` and `format = true`, only start it",
            node.name,
            node.cluster_member().0
        ),
        None => "replace it: `ballastctl pool replace` says how".to_owned(),
    }
}

/// Reports a pool that is lost, failed, full or nearly full.
pub fn pool(status_report: &StatusReport, pool: &Pool, reasons: &mut Vec<api::HealthReason>) {
    let id = pool.id.to_string();
    let (on, shard) = (status_report.name_of(pool.node), pool.shard);
    let mut add = |code: &str, message: String| {
        let reason = reason(api::ClusterHealth::Degraded, code, &id, message);
        reasons.push(api::HealthReason { node: pool.node.0, ..reason });
    };
    // Its disk may be pulled at any time.
    if status_report.state.is_emptied(pool) {
        return;
    }
    match status_report.pool_state(pool) {
        PoolState::Lost if ballast_cluster::nodes::is_leaving(&status_report.state, pool.node) => {}
        PoolState::Lost => {
            let lost = |r: &&Replica| r.pool == pool.id && r.state == ReplicaState::Lost;
            let serves = |other: &Pool| other.state != PoolState::Lost;
            let remedy = match status_report.state.pools_of(pool.node, pool.shard).any(serves) {
                // The pool was replaced. Any replicas left in it are of volumes without a majority.
                true if !status_report.state.replicas_on(pool.node).any(|r| lost(&r)) => return,
                true => lost_volumes(status_report, pool),
                false => next_pool(status_report, pool),
            };
            let text = format!("pool {id} of {on} is lost and never serves again: {remedy}");
            add("pool-lost", text);
            return;
        }
        PoolState::Failed => add("pool-failed", failed(status_report, pool)),
        _ => {}
    }
    let name = match status_report.state.pools_on(pool.node).all(|other| other.shard == shard) {
        true => format!("the pool of {on}"),
        false => format!("the pool of {on} on {shard}"),
    };
    if let Some(text) = too_small(status_report, pool) {
        return add("pool-too-small", format!("{name} {text}"));
    }
    let free = status_report.free_bytes(pool);
    let held = match status_report.snapshot_bytes(pool) {
        0 => String::new(),
        bytes => format!(
            "; snapshots hold {} of it, and keep what is overwritten or trimmed: delete the oldest (HELD in \
             `ballastctl snapshot list --all`)",
            show_size(bytes)
        ),
    };
    if free == 0 {
        add(
            "pool-full",
            format!(
                "{name} is full: writes that add blocks wait; delete or trim, or enlarge it{held}"
            ),
        );
    } else if free < pool.space.capacity_bytes / 100 * NEARLY_FULL_PERCENT {
        let (free, remedy) = (show_size(free), "delete or trim (USED in `ballastctl volume list`)");
        add("pool-nearly-full", format!("{name} has {free} left: {remedy}{held}"));
    }
}

fn failed(status_report: &StatusReport, pool: &Pool) -> String {
    let (id, on, shard) = (pool.id, status_report.name_of(pool.node), pool.shard);
    let why = status_report.shard_report(pool.place()).filter(|report| report.is_stand_in);
    let why = why.map_or_default(|report| format!(" ({})", report.pool_failure));
    match status_report.is_silent(pool) && pool.state == PoolState::Ok {
        true => format!(
            "pool {id} ({shard}) of {on} does not answer, and its node does: it is being \
             opened, or was refused, or has failed; that node's log and `ballastctl \
             status` there say which"
        ),
        false => format!(
            "pool {id} ({shard}) of {on} failed{why}: check its disk and the node's log, then \
             restart the node; if the disk is gone for good, abandon the pool: \
             `ballastctl pool replace`"
        ),
    }
}

/// Describes a pool that can't hold the replicas that are to be rebuilt on it.
pub fn too_small(status_report: &StatusReport, pool: &Pool) -> Option<String> {
    let is_unfilled = |replica: &Replica| {
        let Some(live) = status_report.report(replica) else { return false };
        live.cramped || live.role() == Role::Learner || status_report.rebuild(replica).is_some()
    };
    // Usually all replicas are filled, and what follows looks up every volume of the pool.
    status_report
        .state
        .replicas_on(pool.node)
        .find(|replica| replica.pool == pool.id && is_unfilled(replica))?;
    let (holds, needs) = (pool.space.capacity_bytes, status_report.needed_bytes(pool));
    (needs > holds && status_report.needed_on(pool).any(is_unfilled)).then(|| {
        let disk = disk_for(needs.saturating_mul(100) / (100 - NEARLY_FULL_PERCENT));
        format!(
            "holds {} and its replicas need {}, so they can't be rebuilt: stop the node, and enlarge its disk to \
             at least {}, or replace it (`ballastctl pool replace`)",
            show_size(holds),
            show_size(needs),
            show_size(disk)
        )
    })
}

/// Reports overcommitment beyond the limit, which follows from losing pools or lowering the limit.
pub fn provisioned(status_report: &StatusReport, reasons: &mut Vec<api::HealthReason>) {
    let now = Provisioning::of(&status_report.state);
    let Some(percent) = status_report.overcommit_percent.filter(|&percent| now.is_beyond(percent))
    else {
        return;
    };
    let (provisioned, capacity) = (show_size(now.provisioned), show_size(now.capacity));
    let message = format!(
        "volumes are provisioned with {provisioned} on pools of {capacity}, and volumes.overcommit_percent is {percent}: \
         add pools or delete volumes before they fill up"
    );
    reasons.push(reason(api::ClusterHealth::Degraded, "overcommitted", "", message));
}
