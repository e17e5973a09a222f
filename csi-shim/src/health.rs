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
    let one = |condition: &api::VolumeCondition| {
        let status = match condition.effect() {
            Effect::Degraded | Effect::Unspecified => Degraded,
            Effect::Inaccessible => Inaccessible,
            Effect::DataLoss => DataLoss,
        };
        entry(status, &condition.code, &condition.message)
    };
    let mut health_statuses = Vec::from_iter(volume.conditions.iter().map(one));
    if health_statuses.is_empty() && volume.health() != api::VolumeHealth::Ok {
        let (status, code) = match volume.phase() {
            api::VolumePhase::Creating => (Inaccessible, "volume-creating"),
            _ => (Degraded, "health-unknown"),
        };
        health_statuses.push(entry(status, code, &format!("{code}: see `ballastctl status`")));
    }
    VolumeHealth { volume_id: volume.id.clone(), health_statuses }
}

/// The old form, which needs a message also if all is well.
pub(crate) fn condition(health: &VolumeHealth) -> VolumeCondition {
    let all = Vec::from_iter(health.health_statuses.iter().map(|status| status.message.as_str()));
    let message = if all.is_empty() { "the volume is healthy".to_owned() } else { all.join("; ") };
    VolumeCondition { abnormal: !all.is_empty(), message }
}
