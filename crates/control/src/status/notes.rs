//! Notes for administrators that do not affect the cluster's health.

use ballast_api::v1 as api;
use ballast_block::Level;
use ballast_block::show::{show_seconds, show_size};
use ballast_cluster::health::Provisioning;
use ballast_cluster::nodes::Duty;
use ballast_cluster::volumes::handle;
use ballast_cluster::{Node, Replica, ReplicaState, Volume, VolumePhase, trash};

use super::note;
use crate::report::StatusReport;

/// Clock skew above this gets a note. It is far more than a report's transit time.
const CLOCKS_APART_MS: u64 = 10_000;

pub fn all(seen: &StatusReport) -> Vec<api::HealthReason> {
    let mut notes = Vec::new();
    for node in seen.state.nodes() {
        if node.duty == Duty::Cordoned {
            let message = format!(
                "node {0} gets no new replicas until `ballastctl node uncordon {0}`",
                node.name
            );
            notes.push(note("node-cordoned", &node.name, message));
        }
        notes.extend(maintenance(seen, node));
        notes.extend(stray_clones(seen, node));
        let theirs = seen.node_report(node.id).map_or(0, |report| report.wall_ms);
        let apart = theirs.abs_diff(seen.wall_ms());
        if theirs != 0 && apart > CLOCKS_APART_MS {
            let (name, own) = (&node.name, seen.name_of(seen.own));
            let message = format!(
                "the clocks of {name} and {own} are {} apart: no data depends on them, but the times in logs \
                 and lists do; set them by NTP",
                show_seconds(apart / 1000)
            );
            notes.push(note("clock-differs", name, message));
        }
    }
    super::moves::notes(seen, &mut notes);
    notes.extend(level(seen));
    notes.extend(seen.state.volumes().filter_map(|volume| creation_waits(seen, volume)));
    let now = Provisioning::of(&seen.state);
    let is_fault = seen.overcommit_percent.is_some_and(|percent| now.is_beyond(percent));
    if now.is_beyond(100) && !is_fault {
        let (provisioned, capacity) = (show_size(now.provisioned), show_size(now.capacity));
        let message = format!(
            "volumes are provisioned with {provisioned} on pools of {capacity}, so the pools can fill before the volumes \
             do: watch their use; volumes.overcommit_percent sets a limit"
        );
        notes.push(note("thin-provisioned", "", message));
    }
    notes.extend(seen.state.volumes().filter_map(|volume| changing(seen, volume)));
    notes.extend(trash_held(seen));
    super::snapshots::notes(seen, &mut notes);
    notes
}

/// Nothing else would tell why such a pool does not get the space of a deleted snapshot back.
fn stray_clones(seen: &StatusReport, node: &Node) -> Option<api::HealthReason> {
    let mut strays = seen.reports_of(node.id).flat_map(|report| &report.stray_clones);
    let (replica, clone) = strays.next()?;
    let more = Some(strays.count()).filter(|more| *more > 0);
    let message = format!(
        "node {} keeps a deleted snapshot for replica {replica} of the clone {clone}{}, which the \
         cluster no longer lists there: export the clone if you need it, then free the space with \
         `ballastctl pool replace`",
        node.name,
        more.map_or_default(|more| format!(" and {more} more")),
    );
    Some(note("stray-clone", &node.name, message))
}

/// A full pool never empties the trash, so whoever looks for space must hear of it.
fn trash_held(seen: &StatusReport) -> Option<api::HealthReason> {
    let held = |volume: &Volume| {
        Some(seen.measured_by(volume)?.used_bytes? * u64::from(volume.replica_count))
    };
    let each =
        Vec::from_iter(trash::contents(&seen.state).map(|(volume, _)| held(volume).unwrap_or(0)));
    let message = format!(
        "the trash holds deleted volumes ({}) with {} on all pools: see `ballastctl trash list`; \
         `trash purge` frees their space",
        each.len(),
        show_size(each.iter().sum())
    );
    (!each.is_empty()).then(|| note("trash-held", "", message))
}

fn maintenance(seen: &StatusReport, node: &Node) -> Option<api::HealthReason> {
    let left_ms = node.maintenance.as_ref()?.until_ms.saturating_sub(seen.wall_ms());
    let (name, left) = (&node.name, show_seconds(left_ms / 1000));
    let message = format!(
        "node {name} may stop. That ends when it has restarted and is in sync, in {left} at the \
         latest, or by `ballastctl node maintenance {name} --end`"
    );
    Some(note("node-maintenance", name, message))
}

/// A new volume that can't become ready, because too many of its replicas are away or lost.
fn creation_waits(seen: &StatusReport, volume: &Volume) -> Option<api::HealthReason> {
    if volume.phase != VolumePhase::Creating {
        return None;
    }
    let is_missing = |replica: &&Replica| {
        replica.state == ReplicaState::Lost || seen.node_report(replica.node).is_none()
    };
    let missing = seen.counted(volume).filter(is_missing);
    let nodes = Vec::from_iter(missing.map(|replica| seen.name_of(replica.node)));
    let name = handle(volume);
    let message = format!(
        "the new volume {name} waits for {}: if that does not return with its disk, delete the \
         volume and create it again; for a clone, see docs/guide/trouble.md before that",
        nodes.join(", ")
    );
    (nodes.len() * 2 >= volume.part.replicas.len()).then(|| note("creation-waits", &name, message))
}

/// Notes a volume whose replicas change, or that is copied because it is to have more than its
/// source.
fn changing(seen: &StatusReport, volume: &Volume) -> Option<api::HealthReason> {
    let (progress, is_blocked) = match seen.change(volume) {
        Some(change) => (change.progress, change.blocked),
        None if !volume.part.changes.widening => return None,
        None if volume.held().is_some() => ("it is first copied from its source".to_owned(), false),
        None => ("too few nodes with space answer: start or add some".to_owned(), true),
    };
    let (name, code) =
        (handle(volume), if is_blocked { "change-blocked" } else { "replicas-changing" });
    let message = format!("the replicas of volume {name} are changing: {progress}");
    Some(note(code, &name, message))
}

/// Notes that the cluster does not use all that this program can do.
fn level(seen: &StatusReport) -> Option<api::HealthReason> {
    let (level, newest) = (seen.state.level(), Level::NEWEST);
    seen.state.nodes().next().filter(|_| level < newest && seen.migration.is_none())?;
    let message = format!(
        "the cluster is at feature {level}, and this program knows {newest}: `ballastctl cluster \
         level` says what the rise waits for"
    );
    Some(note("level-behind", "", message))
}
