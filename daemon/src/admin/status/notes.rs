//! Notes for administrators that do not affect the cluster's health.

use ballast_api::v1 as api;
use ballast_block::show::{show_seconds, show_size};

use super::reason;
use crate::admin::picture::Picture;
use crate::admin::promise::Promise;

/// Clock skew above this gets a note. It is far more than a report's transit time.
const CLOCKS_APART_MS: u64 = 10_000;

/// The notes of a status.
pub fn all(picture: &Picture) -> Vec<api::HealthReason> {
    let mut notes = Vec::new();
    for node in picture.state.nodes() {
        let theirs = picture.node_report(node.id).map_or(0, |report| report.wall_ms);
        let apart = theirs.abs_diff(picture.wall_ms());
        if theirs != 0 && apart > CLOCKS_APART_MS {
            let (name, own) = (&node.name, picture.name_of(picture.own));
            let message = format!(
                "the clocks of {name} and {own} are {} apart: no data depends on them, but the times in logs \
                 and lists do; set them by NTP",
                show_seconds(apart / 1000)
            );
            notes.push(reason(api::ClusterHealth::Ok, "clock-differs", name, message));
        }
    }
    let now = Promise::of(&picture.state);
    let is_fault = picture.overcommit_percent.is_some_and(|percent| now.is_beyond(percent));
    if now.is_beyond(100) && !is_fault {
        let (promised, capacity) = (show_size(now.promised), show_size(now.capacity));
        let message = format!(
            "volumes were promised {promised} on pools of {capacity}, so the pools can fill before the volumes \
             do: watch their use; volumes.overcommit_percent sets a limit"
        );
        notes.push(reason(api::ClusterHealth::Ok, "thin-provisioned", "", message));
    }
    notes
}
