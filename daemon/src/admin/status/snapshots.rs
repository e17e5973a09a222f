//! What is wrong with snapshots, and with the bases of clones.

use std::collections::BTreeMap;

use ballast_api::v1 as api;
use ballast_block::show::show_seconds;
use ballast_node::cluster::SnapshotPhase;

use super::reason;
use super::volumes::rests_on_damaged_map;
use crate::admin::ancestry::handle;
use crate::admin::status_report::StatusReport;

/// How long a snapshot must wait for its cut to be reported. Far more than an election takes, and
/// than clocks differ unnoticed.
const CUTTING_MIN_MS: u64 = 30_000;

/// Adds the status reasons for snapshots and bases.
pub fn all(status_report: &StatusReport, reasons: &mut Vec<api::HealthReason>) {
    bases(status_report, reasons);
    for (volume, snapshot) in status_report.state.snapshots().filter(|(_, it)| it.is_listed()) {
        let (name, waits_ms) =
            (&snapshot.name, status_report.wall_ms().saturating_sub(snapshot.created_at_ms));
        let (code, message) = match snapshot.phase {
            SnapshotPhase::Cutting if waits_ms >= CUTTING_MIN_MS => (
                "snapshot-waits",
                format!(
                    "snapshot {name} was asked for {} ago, and is taken once volume {} has a leader: start \
                     its nodes, or delete the snapshot",
                    show_seconds(waits_ms / 1000),
                    handle(volume)
                ),
            ),
            SnapshotPhase::Lost => (
                "snapshot-lost",
                format!(
                    "snapshot {name} was not on the replica that volume {} was recovered from: delete it",
                    handle(volume)
                ),
            ),
            _ => continue,
        };
        reasons.push(reason(api::ClusterHealth::Degraded, code, name, message));
    }
}

/// Reports each replica of a source that clones beside it wait for.
fn bases(status_report: &StatusReport, reasons: &mut Vec<api::HealthReason>) {
    let mut waiting = BTreeMap::new();
    for clone in status_report.state.volumes() {
        let Some(source) = clone.base().and_then(|base| status_report.state.volume(base.volume))
        else {
            continue;
        };
        for replica in status_report.state.replicas_of(clone.group_id) {
            // A damaged map of the source has a reason of its own, and may never be rebuilt.
            if status_report.report(replica).is_some_and(|report| report.base_missing)
                && !rests_on_damaged_map(status_report, clone, replica.node)
            {
                *waiting.entry((handle(source), replica.node)).or_insert(0_u32) += 1;
            }
        }
    }
    for ((source, node), clones) in waiting {
        let message = format!(
            "clones of volume {source} ({clones}) can't be read on {} until its replica there is rebuilt: \
             keep its other nodes running. If a recovery has lost their snapshot \
             (`ballastctl snapshot list --all`), delete them instead",
            status_report.name_of(node)
        );
        reasons.push(reason(api::ClusterHealth::Degraded, "base-missing", &source, message));
    }
}

#[cfg(test)]
mod tests {
    use ballast_block::{NodeId, Sequence, ShardId, SnapshotId, VolumeId};
    use ballast_node::cluster::{
        CloneVolume, ClusterState, Command, CutReport, Reply, SnapshotContent, SnapshotsApplied,
        Source,
    };
    use ballast_node::groups::{NodeReportV1, ReplicaReportV1};

    use super::super::status;
    use super::*;
    use crate::admin::volumes::tests::{status_report, with_snapshots};

    fn said(state: &ClusterState, report: NodeReportV1, code: &str) -> Option<api::HealthReason> {
        let mut status_report = status_report(state.clone());
        status_report.reports.insert(ShardId(0), [(NodeId(1), report)].into());
        status(&status_report).reasons.into_iter().find(|reason| reason.code == code)
    }

    /// Also returns the report that made it ready.
    fn with_a_ready_snapshot() -> (ClusterState, SnapshotsApplied) {
        let mut state = with_snapshots(1, 1);
        let (volume, snapshot) = state.snapshots().map(|(v, s)| (v.id, s.id)).next().unwrap();
        let (sequence, content) = (Sequence(5), SnapshotContent::Raw);
        let cuts =
            vec![CutReport { snapshot, sequence, size_bytes: 1 << 20, content, data_bytes: 0 }];
        let taken = SnapshotsApplied {
            volume,
            revision: 1,
            cuts,
            absent: Vec::new(),
            ended: false,
            at_ms: 0,
        };
        state.apply(Command::SnapshotsApplied(taken.clone()));
        (state, taken)
    }

    #[test]
    fn a_snapshot_that_is_not_cut_for_long_is_reported() {
        let state = with_snapshots(1, 1);
        let at = |wall_ms| {
            said(&state, NodeReportV1 { wall_ms, ..Default::default() }, "snapshot-waits")
        };
        assert_eq!(at(29_000), None);
        assert_eq!(at(31_000).unwrap().object, "v-000-0");
    }

    #[test]
    fn a_snapshot_that_a_recovery_has_lost_is_reported() {
        let (mut state, taken) = with_a_ready_snapshot();
        let (volume, snapshot) = (taken.volume, taken.cuts[0].snapshot);
        assert_eq!(said(&state, NodeReportV1::default(), "snapshot-lost"), None);
        state.apply(Command::DoubtSnapshots { volume });
        let revision = state.volume(volume).unwrap().snapshot_revision;
        let lost = SnapshotsApplied { revision, cuts: Vec::new(), absent: vec![snapshot], ..taken };
        state.apply(Command::SnapshotsApplied(lost));
        let reason = said(&state, NodeReportV1::default(), "snapshot-lost").unwrap();
        assert_eq!(reason.object, "v-000-0");
    }

    #[test]
    fn a_full_pool_names_what_snapshots_hold() {
        let state = with_snapshots(1, 1);
        let held = |history_bytes| {
            let replicas = vec![ReplicaReportV1 { history_bytes, ..Default::default() }];
            said(&state, NodeReportV1 { replicas, ..Default::default() }, "pool-full")
                .unwrap()
                .message
        };
        assert!(!held(0).contains("snapshots hold"));
        assert!(held(3 << 30).contains("snapshots hold 3 GiB"));
    }

    #[test]
    fn a_deleted_source_is_not_counted_and_its_troubles_are_told() {
        let (mut state, taken) = with_a_ready_snapshot();
        let (volume, snapshot) = (taken.volume, taken.cuts[0].snapshot);
        let Reply::Volume(clone) = state.apply(Command::CloneVolume(CloneVolume {
            volume: VolumeId::from_bytes([9; 16]),
            name: "clone".to_owned(),
            source: Source::Snapshot(snapshot),
            random: SnapshotId::from_bytes([9; 16]),
            size_bytes: None,
            replicas: None,
            created_at_ms: 0,
            preferred: Vec::new(),
            absent: Vec::new(),
        })) else {
            panic!("not a volume")
        };
        state.apply(Command::DeleteVolume { volume });
        let counts = status(&status_report(state.clone())).counts.unwrap();
        assert_eq!((counts.volumes, counts.snapshots, counts.promised_bytes), (1, 1, 1 << 20));

        let (group_id, replica) = (clone.group_id.0, clone.replicas[0].0);
        let report =
            ReplicaReportV1 { group_id, replica, base_missing: true, ..Default::default() };
        let report = NodeReportV1 { replicas: vec![report], ..Default::default() };
        assert_eq!(
            said(&state, report.clone(), "base-missing").unwrap().object,
            volume.to_string()
        );
        let gone = said(&state, report, "volume-unavailable").unwrap();
        assert_eq!(gone.object, volume.to_string());
        assert!(gone.message.contains("is deleted, and stays for"), "{}", gone.message);
    }
}
