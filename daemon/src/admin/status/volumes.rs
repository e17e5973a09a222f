//! What is wrong with volumes.

use std::time::Duration;

use ballast_api::v1 as api;
use ballast_node::cluster::{Replica, ReplicaState, Volume};

use super::reason;
use crate::admin::ancestry::handle;
use crate::admin::status_report::{StatusReport, count};

/// How long a write must wait for space to be reported. Shorter waits are normal in a busy pool.
const WAITS_MIN: Duration = Duration::from_secs(5);

/// Adds the status reasons for every volume.
pub fn all(status_report: &StatusReport, reasons: &mut Vec<api::HealthReason>) {
    for volume in status_report.state.volumes() {
        let (name, first) = (&handle(volume), reasons.len());
        match status_report.health(volume) {
            api::VolumeHealth::Unavailable => reasons.push(reason(
                api::ClusterHealth::Unavailable,
                "volume-unavailable",
                name,
                unavailable(status_report, volume),
            )),
            api::VolumeHealth::Degraded => reasons.push(reason(
                api::ClusterHealth::Degraded,
                "volume-degraded",
                name,
                degraded(status_report, volume),
            )),
            api::VolumeHealth::Ok | api::VolumeHealth::Unspecified => {}
        }
        waiting(status_report, volume, reasons);
        scrubbed(status_report, volume, reasons);
        if volume.headless {
            for reason in &mut reasons[first..] {
                reason.message +=
                    " (the volume is deleted, and stays for its snapshots and clones)";
            }
        }
    }
}

/// Describes a volume's missing or lagging replicas and their progress.
fn degraded(status_report: &StatusReport, volume: &Volume) -> String {
    let is_well = |it: &Replica| it.state == ReplicaState::Ready && status_report.in_sync(it);
    let describe = |replica: &Replica| {
        let how = match (status_report.rebuild(replica), status_report.node_report(replica.node)) {
            (Some(rebuild), _) => format!("is being rebuilt: {rebuild}"),
            _ if replica.state == ReplicaState::Lost => "is lost with its pool".to_owned(),
            (None, None) => "is away, and catches up by itself when its node is back".to_owned(),
            (None, Some(_)) if status_report.report(replica).is_none() => "does not run".to_owned(),
            _ if status_report.report(replica).is_some_and(|it| it.base_missing) => {
                "waits for the replica of its source there".to_owned()
            }
            (None, Some(_)) => "is behind, and catches up by itself".to_owned(),
        };
        format!("its replica on {} {how}", status_report.name_of(replica.node))
    };
    let lacking = status_report.state.replicas_of(volume.group_id).filter(|it| !is_well(it));
    let mut parts: Vec<String> = lacking.map(describe).collect();
    let (has, wanted) = (count(volume.replicas.len()), volume.replica_count);
    if has < wanted {
        parts.push(format!(
            "it has {has} of {wanted} replicas, and gets the others when nodes with a lost pool have a new one"
        ));
    }
    format!("volume {}: {}", handle(volume), parts.join("; "))
}

/// What keeps a volume from being used.
fn unavailable(status_report: &StatusReport, volume: &Volume) -> String {
    let all: Vec<&Replica> = status_report.state.replicas_of(volume.group_id).collect();
    let lost = all.iter().filter(|it| it.state == ReplicaState::Lost).count();
    let name = &handle(volume);
    if lost == all.len() {
        let what = if volume.headless { "its snapshots and clones" } else { "the volume" };
        return format!(
            "all replicas of volume {name} are lost for good: what can be read of the disks that held them \
             `ballast-inspect export` gives (docs/guide/last-copy.md); delete {what} when it is not needed any more"
        );
    }
    if lost * 2 >= all.len() {
        return format!(
            "{lost} of {} replicas of volume {name} are lost for good, and hosts wait: recover it from what is left \
             with `ballastd recover` (docs/guide/recover.md), and delete nothing",
            all.len()
        );
    }
    let is_filling =
        |it: &&&Replica| status_report.report(it).is_some_and(|it| it.role == "learner");
    let filling = all.iter().filter(is_filling).count();
    let away = all.iter().filter(|it| status_report.report(it).is_none());
    let away: Vec<&str> = away.map(|it| status_report.name_of(it.node)).collect();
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

/// Reports a volume whose writes are stalled for lack of space.
fn waiting(status_report: &StatusReport, volume: &Volume, reasons: &mut Vec<api::HealthReason>) {
    let replicas = status_report.state.replicas_of(volume.group_id);
    let waits =
        replicas.filter_map(|replica| status_report.report(replica)).map(|report| report.waits_ms);
    let waits = Duration::from_millis(waits.max().unwrap_or_default());
    if waits < WAITS_MIN {
        return;
    }
    let (name, waits) = (&handle(volume), waits.as_secs());
    let message = format!(
        "writes of volume {name} have been waiting for space in a pool for {waits} s (pods wait on, other \
         clients may be refused in the end): delete or trim (`ballastctl pool list` says where)"
    );
    reasons.push(reason(api::ClusterHealth::Degraded, "writes-wait", name, message));
}

/// Reports differing or unrepaired blocks found by scrubbing a volume.
fn scrubbed(status_report: &StatusReport, volume: &Volume, reasons: &mut Vec<api::HealthReason>) {
    let name = &handle(volume);
    let replicas = status_report.state.replicas_of(volume.group_id);
    let found = replicas.filter_map(|replica| status_report.report(replica));
    let found = found.map(|report| (report.differing, report.unrepaired));
    let (differing, unrepaired) = found.fold((0, 0), |all, one| (all.0.max(one.0), all.1 + one.1));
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
    if unrepaired > 0 {
        add(
            "blocks-damaged",
            format!(
                "{unrepaired} blocks of volume {name} are damaged on a disk, and no other replica that answers has them: start the nodes that are down"
            ),
        );
    }
}
