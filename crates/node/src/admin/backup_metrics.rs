//! The metrics of backups. They come from the cluster's state, so they need no worker.

use ballast_cluster::backups::{schedules, standby};
use metrics::gauge;

use crate::admin::Admin;

pub(super) const GAUGES: [(&str, &str); 8] = [
    ("ballast_backups_overdue", "Volumes that lack a backup which a schedule should have made."),
    ("ballast_backups_damaged", "Backups of this cluster's volumes that may not be whole."),
    ("ballast_restore_tests_failed", "Volumes whose last restore test has failed."),
    ("ballast_schedules_failing", "Schedules whose last run has left a volume out."),
    ("ballast_backup_jobs", "Backup, restore and other jobs that have not ended."),
    ("ballast_standbys_behind", "Standbys whose data is too old, or that can't take a backup."),
    ("ballast_series_taken_over", "Volumes whose backups stop because a standby was promoted."),
    ("ballast_takeovers_waiting", "Volumes that were promoted by force, and have no backup since."),
];

pub(super) fn collect(admin: &Admin) {
    let state = admin.cluster_state();
    let series =
        || state.volumes().filter(|volume| volume.is_live()).flat_map(|volume| volume.series());
    let left = ballast_cluster::backups::orphans::of_no_live_volume(&state).map(|series| series.2);
    let failing =
        state.backups().schedules().values().filter(|schedule| !schedule.problem.is_empty());
    let counts = [
        schedules::overdue(&state, admin.env.wall_ms()).len(),
        series().chain(left).map(|series| series.found.damaged as usize).sum(),
        series()
            .filter(|series| series.test.as_ref().is_some_and(|test| !test.problem.is_empty()))
            .count(),
        failing.count(),
        state.backups().open().count(),
        standby::behind(&state, admin.env.wall_ms()).len(),
        series().filter(|series| series.is_taken_over).count(),
        standby::takeovers(&state).count(),
    ];
    for ((name, _), count) in GAUGES.into_iter().zip(counts) {
        gauge!(name).set(count as f64);
    }
}
