//! Notes for administrators that do not affect the cluster's health.

use ballast_api::v1 as api;
use ballast_block::show::{show_seconds, show_size};

use super::reason;
use crate::admin::provisioning::Provisioning;
use crate::admin::status_report::StatusReport;

/// Clock skew above this gets a note. It is far more than a report's transit time.
const CLOCKS_APART_MS: u64 = 10_000;

/// The notes of a status.
pub fn all(status_report: &StatusReport) -> Vec<api::HealthReason> {
    let mut notes = Vec::new();
    for node in status_report.state.nodes() {
        let theirs = status_report.node_report(node.id).map_or(0, |report| report.wall_ms);
        let apart = theirs.abs_diff(status_report.wall_ms());
        if theirs != 0 && apart > CLOCKS_APART_MS {
            let (name, own) = (&node.name, status_report.name_of(status_report.own));
            let message = format!(
                "the clocks of {name} and {own} are {} apart: no data depends on them, but the times in logs \
                 and lists do; set them by NTP",
                show_seconds(apart / 1000)
            );
            notes.push(reason(api::ClusterHealth::Ok, "clock-differs", name, message));
        }
    }
    let now = Provisioning::of(&status_report.state);
    let is_fault = status_report.overcommit_percent.is_some_and(|percent| now.is_beyond(percent));
    if now.is_beyond(100) && !is_fault {
        let (provisioned, capacity) = (show_size(now.provisioned), show_size(now.capacity));
        let message = format!(
            "volumes are provisioned with {provisioned} on pools of {capacity}, so the pools can fill before the volumes \
             do: watch their use; volumes.overcommit_percent sets a limit"
        );
        notes.push(reason(api::ClusterHealth::Ok, "thin-provisioned", "", message));
    }
    notes
}
