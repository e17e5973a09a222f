//! What each status reason of a volume means for its users, and the health that follows from that.

use ballast_api::v1::{self as api, Effect};
use ballast_cluster::{Volume, VolumePhase};

use super::volumes::{UNAVAILABLE, all_maps_are_damaged, not_lost, of_one};
use crate::report::StatusReport;

/// The health that users see.
pub fn health_of(seen: &StatusReport, volume: &Volume) -> api::VolumeHealth {
    health(volume, &of_volume(seen, volume))
}

/// The worst effect among a volume's conditions. A volume that serves nothing is unavailable, also
/// if its data is lost.
pub fn health(volume: &Volume, conditions: &[api::VolumeCondition]) -> api::VolumeHealth {
    let has = |effect| conditions.iter().any(|condition| condition.effect() == effect);
    if volume.phase_for_users() != VolumePhase::Ready {
        api::VolumeHealth::Unspecified
    } else if has(Effect::Inaccessible)
        || conditions.iter().any(|condition| condition.code == UNAVAILABLE)
    {
        api::VolumeHealth::Unavailable
    } else if has(Effect::DataLoss) {
        api::VolumeHealth::DataLoss
    } else if has(Effect::Degraded) {
        api::VolumeHealth::Degraded
    } else {
        api::VolumeHealth::Ok
    }
}

pub fn of_volume(seen: &StatusReport, volume: &Volume) -> Vec<api::VolumeCondition> {
    let condition = |api::HealthReason { code, message, .. }| api::VolumeCondition {
        effect: effect(seen, volume, &code).into(),
        code,
        message,
    };
    of_one(seen, volume).into_iter().map(condition).collect()
}

/// Data counts as lost only if no replica that is away could have it.
fn effect(seen: &StatusReport, volume: &Volume, code: &str) -> Effect {
    let mut kept = not_lost(seen, volume);
    match code {
        UNAVAILABLE if kept.next().is_none() => Effect::DataLoss,
        "blocks-damaged" if kept.all(|replica| seen.report(replica).is_some()) => Effect::DataLoss,
        "map-damaged" if all_maps_are_damaged(seen, volume) => Effect::DataLoss,
        UNAVAILABLE | "write-in-doubt" | "survivor-awaited" | "writes-wait" => Effect::Inaccessible,
        _ => Effect::Degraded,
    }
}

#[cfg(test)]
mod tests {
    use ballast_block::ShardId;
    use ballast_cluster::pools::PoolCommand;
    use ballast_cluster::{Command, PoolSpace, PoolState};
    use ballast_node::groups::{NodeReportV1, ReplicaReportV1};

    use super::*;
    use crate::fixtures::{leased, status_report};

    #[test]
    fn each_cause_has_its_effect() {
        let mut seen = status_report(leased(1, 0));
        let replica = *seen.state.replicas().next().unwrap();
        let found = |seen: &StatusReport, code: &str| {
            let shown = StatusReport::volume(seen, seen.state.volumes().next().unwrap());
            shown
                .conditions
                .iter()
                .find(|condition| condition.code == code)
                .map(|condition| condition.effect())
        };
        let plain = || ReplicaReportV1 {
            group_id: replica.group_id.0,
            replica: replica.id.0,
            ..Default::default()
        };
        for (report, code, effect) in [
            (ReplicaReportV1 { differing: 1, ..plain() }, "replicas-differ", Effect::Degraded),
            (ReplicaReportV1 { waits_ms: 60_000, ..plain() }, "writes-wait", Effect::Inaccessible),
            (ReplicaReportV1 { unrepaired: 1, ..plain() }, "blocks-damaged", Effect::DataLoss),
            (ReplicaReportV1 { map_lost: true, ..plain() }, "map-damaged", Effect::DataLoss),
            (plain(), "volume-unavailable", Effect::Inaccessible),
        ] {
            let report = NodeReportV1 { replicas: vec![report], ..Default::default() };
            seen.reports_mut().insert(ShardId(0), [(replica.node, report)].into());
            assert_eq!(found(&seen, code), Some(effect), "{code}");
        }
        let (pool, space) = (replica.pool, PoolSpace::default());
        seen.state.apply(Command::Pool(PoolCommand::Report {
            pool,
            space,
            state: PoolState::Lost,
        }));
        assert_eq!(found(&seen, "volume-unavailable"), Some(Effect::DataLoss));
    }
}
