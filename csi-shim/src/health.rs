//! A volume's health, in the form of CSI 1.13 and in the one before. Both are served, because each
//! version of Kubernetes asks for only one.

use ballast_api::v1::{self as api, Effect};

use crate::v1::VolumeHealthErrorType::{self, DataLoss, Degraded, Inaccessible};
use crate::v1::volume_health::VolumeHealthEntry;
use crate::v1::{VolumeCondition, VolumeHealth};

/// One thing that is wrong. A `code` such as `writes-wait` becomes the reason `WritesWait`.
pub(crate) fn entry(status: VolumeHealthErrorType, code: &str, message: &str) -> VolumeHealthEntry {
    let word =
        |word: &str| word.split_at_checked(1).map(|(first, rest)| first.to_uppercase() + rest);
    let reason = code.split('-').filter_map(word).collect();
    VolumeHealthEntry { status: status.into(), reason, message: message.to_owned() }
}

/// What the cluster says. Only its word that all is well counts as health.
pub(crate) fn of(volume: &api::Volume) -> VolumeHealth {
    let one = |it: &api::VolumeCondition| {
        let status = match it.effect() {
            Effect::Degraded | Effect::Unspecified => Degraded,
            Effect::Inaccessible => Inaccessible,
            Effect::DataLoss => DataLoss,
        };
        entry(status, &it.code, &it.message)
    };
    // A node of an earlier release names no conditions.
    let only =
        |status, code| vec![entry(status, code, &format!("{code}: see `ballastctl status`"))];
    let health_statuses = match volume.health() {
        _ if !volume.conditions.is_empty() => volume.conditions.iter().map(one).collect(),
        _ if volume.phase() == api::VolumePhase::Creating => only(Inaccessible, "volume-creating"),
        api::VolumeHealth::Ok => Vec::new(),
        api::VolumeHealth::Degraded => only(Degraded, "volume-degraded"),
        api::VolumeHealth::Unavailable => only(Inaccessible, "volume-unavailable"),
        api::VolumeHealth::Unspecified => only(Degraded, "health-unknown"),
    };
    VolumeHealth { volume_id: volume.id.clone(), health_statuses }
}

/// The old form, which needs a message also if all is well.
pub(crate) fn condition(health: &VolumeHealth) -> VolumeCondition {
    let all = Vec::from_iter(health.health_statuses.iter().map(|it| it.message.as_str()));
    let message = if all.is_empty() { "the volume is healthy".to_owned() } else { all.join("; ") };
    VolumeCondition { abnormal: !all.is_empty(), message }
}
