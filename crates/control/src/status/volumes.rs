//! What is wrong with volumes, and the health that follows from that.

use std::collections::BTreeSet;
use std::time::Duration;

use ballast_api::v1::{self as api, Effect};
use ballast_block::show::show_seconds;
use ballast_block::{GroupId, NodeId};
use ballast_cluster::health::{Redundancy, Role};
use ballast_cluster::volumes::handle;
use ballast_cluster::{Replica, Volume, VolumePhase};
use ballast_node::groups::ReplicaReportV1;

use super::pools::too_small;
use super::{degraded, unavailable};
use crate::report::{StatusReport, count};

/// How long a write must wait for space to be reported. Shorter waits are normal in a busy pool.
const WAITS_MIN: Duration = Duration::from_secs(5);

/// The code of the reason for a volume without a leader.
const UNAVAILABLE: &str = "volume-unavailable";

const DIVERGED: &str = "it has diverged, with acknowledged writes that the volume has lost: export it \
    if you need them, then move it or replace its pool (docs/guide/trouble.md)";

pub fn all(seen: &StatusReport, reasons: &mut Vec<api::HealthReason>) {
    for volume in seen.state.volumes() {
        let why = match volume.trashed {
            Some(_) => Some("is in the trash"),
            None => volume.headless.then_some("is deleted, and stays for its snapshots and clones"),
        };
        for mut reason in of_one(seen, volume) {
            reason.message.extend(why.map(|why| format!(" (it is {}, which {why})", volume.name)));
            reasons.push(reason);
        }
    }
}

fn of_one(seen: &StatusReport, volume: &Volume) -> Vec<api::HealthReason> {
    let (name, mut reasons) = (&handle(volume), Vec::new());
    match seen.redundancy(volume) {
        Redundancy::Unavailable => {
            reasons.extend(write_in_doubt(seen, volume.part.group_id, Some(name)));
            reasons.extend(survivor_awaited(seen, volume.part.group_id, name));
            let message = why_unavailable(seen, volume);
            reasons.push(unavailable(UNAVAILABLE, name, message));
        }
        Redundancy::Degraded => {
            reasons.push(degraded("volume-degraded", name, why_degraded(seen, volume)))
        }
        // Without a quorum, this node may not have learnt that a new volume became ready.
        Redundancy::Unknown => {
            reasons.extend(write_in_doubt(seen, volume.part.group_id, Some(name)));
        }
        Redundancy::Ok => {}
    }
    for add in [stalled, map_unreadable, map_damaged, waiting, scrubbed] {
        add(seen, volume, &mut reasons);
    }
    reasons
}

/// The reason for a group without a leader, if only an absent node can tell whether a damaged last
/// write was acknowledged. `volume` is `None` for the cluster group.
pub fn write_in_doubt(
    seen: &StatusReport,
    group_id: GroupId,
    volume: Option<&str>,
) -> Option<api::HealthReason> {
    let doubt = seen.doubt(group_id)?;
    let name = |node: &NodeId| seen.name_of(*node);
    let damaged = Vec::from_iter(doubt.damaged.iter().map(name));
    let absent = Vec::from_iter(doubt.absent.iter().map(name));
    let command = |node| format!("`ballastctl pool accept-loss --node {node} --reason TEXT`");
    let commands = Vec::from_iter(damaged.iter().map(command)).join(" and ");
    let (damaged, absent) = (damaged.join(" and "), absent.join(" and "));
    let group = volume.map_or("the cluster group".to_owned(), |name| format!("volume {name}"));
    let message = format!(
        "{group} waits for {absent}: its last write is damaged on {damaged}, and may have been \
         acknowledged. Start {absent}. If that is impossible, {commands} goes on without the write"
    );
    Some(unavailable("write-in-doubt", volume.unwrap_or_default(), message))
}

/// The reason for a recovered volume without a leader, if another survivor may have later data.
fn survivor_awaited(
    seen: &StatusReport,
    group_id: GroupId,
    volume: &str,
) -> Option<api::HealthReason> {
    let node = seen.name_of(seen.awaited_survivor(group_id)?);
    let message = format!(
        "volume {volume} was recovered, and waits for {node}, which may have later data. Start \
         {node}. If its disk is lost, `ballastctl pool replace --node {node} --force --reason TEXT` \
         goes on without it"
    );
    Some(unavailable("survivor-awaited", volume, message))
}

/// Describes a volume's missing or lagging replicas and their progress.
fn why_degraded(seen: &StatusReport, volume: &Volume) -> String {
    let mut nodes = BTreeSet::new();
    if let Some(second) = seen.counted(volume).find(|replica| !nodes.insert(replica.node)) {
        let (name, on) = (handle(volume), seen.name_of(second.node));
        return format!("volume {name} has two replicas on {on}: see `ballastctl plan`");
    }
    let describe = |replica: &Replica| {
        format!(
            "its replica on {} {}",
            seen.name_of(replica.node),
            why_lacking(seen, volume, replica)
        )
    };
    let lacking = seen.counted(volume).filter(|replica| !seen.is_good(replica));
    let mut parts: Vec<String> = lacking.map(describe).collect();
    let (has, wanted) = (count(seen.counted(volume).count()), volume.replica_count);
    if has < wanted {
        parts.push(format!(
            "it has {has} of {wanted} replicas, and gets the others when nodes with a lost pool have a new one"
        ));
    }
    format!("volume {}: {}", handle(volume), parts.join("; "))
}

/// The end of a sentence about a replica that is not good.
fn why_lacking(seen: &StatusReport, volume: &Volume, replica: &Replica) -> String {
    let why = match seen.report(replica) {
        Some(live) if live.diverged => "has diverged",
        Some(live) if live.outvoted => "has blocks that the others contradict, and does not lead",
        _ if stall(seen, replica).is_some() => "is behind, and gets no further",
        _ if let Some(rebuild) = seen.rebuild(replica) => {
            return format!("is being rebuilt: {rebuild}");
        }
        _ if replica.is_lost() => "is lost with its pool",
        _ if seen.node_report(replica.node).is_none() => {
            "is away, and catches up by itself when its node is back"
        }
        None => "does not run",
        Some(live) if live.map_lost => "has a damaged extent map",
        _ if rests_on_damaged_map(seen, volume, replica.node) => {
            "rests on a replica with a damaged extent map, and reads of the lost blocks fail there"
        }
        Some(live) if live.base_missing => "waits for the replica of its source there",
        _ if volume.part.is_switching() => {
            "does not count while the volume switches to other replicas"
        }
        _ if volume.part.replicas.len() == 1 => {
            "is the only copy, and is not whole: see its node's log"
        }
        _ => "is behind, and catches up by itself",
    };
    why.to_owned()
}

/// What keeps a volume from being used.
fn why_unavailable(seen: &StatusReport, volume: &Volume) -> String {
    let all: Vec<&Replica> = seen.counted(volume).collect();
    let lost = all.iter().filter(|replica| replica.is_lost()).count();
    let name = &handle(volume);
    if seen.is_locked(volume) {
        return format!(
            "volume {name} is encrypted, and no replica that answers has its key or that of its \
             source: its hosts wait until one has (`ballastctl key status`)"
        );
    }
    let in_doubt = seen.doubt(volume.part.group_id).map(|_| "write-in-doubt");
    let awaits = seen.awaited_survivor(volume.part.group_id).map(|_| "survivor-awaited");
    let is_unloaded = unloaded(seen, volume).next().map(|_| "map-unreadable");
    if let Some(code) = in_doubt.or(awaits).or(is_unloaded) {
        return format!("volume {name} has no leader, and hosts wait: do what `{code}` says");
    }
    if volume.part.is_switching() {
        return unavailable_in_switch(seen, volume);
    }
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
    let is_filling = |replica: &&&Replica| {
        seen.report(replica).is_some_and(|report| report.role() == Role::Learner)
    };
    let filling = all.iter().filter(is_filling).count();
    let away = all.iter().filter(|replica| seen.report(replica).is_none());
    let away: Vec<&str> = away.map(|replica| seen.name_of(replica.node)).collect();
    if seen.needs_stalled_voter(volume) {
        let start = away.iter().map(|node| format!("start {node}, or ")).collect::<String>();
        return format!(
            "volume {name} has a majority only with a stalled replica, and hosts wait: {start}do what \
             `rebuild-stalled` says"
        );
    }
    if let Some(why) = lacks_voters(seen, volume).filter(|_| away.is_empty()) {
        return format!(
            "volume {name} can't elect a leader, and hosts wait: {why}. Recover it from what is left with \
             `ballastd recover` (docs/guide/recover.md), and delete nothing"
        );
    }
    without_leader(name, all.len(), filling, &away)
}

/// Why a volume with `all` replicas has no leader, given the learners and the silent nodes.
fn without_leader(name: &str, all: usize, filling: usize, away: &[&str]) -> String {
    let answer = all - away.len();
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

/// A switch needs a majority of the old replicas and one of the new.
fn unavailable_in_switch(seen: &StatusReport, volume: &Volume) -> String {
    let members = seen.with_joining(volume);
    let away = members.filter(|replica| seen.report(replica).is_none());
    let away: Vec<&str> = away.map(|replica| seen.name_of(replica.node)).collect();
    let remedy = match away.is_empty() {
        true => "one is being chosen, which takes some seconds".to_owned(),
        false => format!("start {}, or see docs/guide/recover.md", away.join(" and ")),
    };
    let name = handle(volume);
    format!(
        "volume {name} has no leader while it switches to other replicas, and hosts wait: {remedy}"
    )
}

/// Why a volume's replicas can't form a majority although all of them answer.
fn lacks_voters(seen: &StatusReport, volume: &Volume) -> Option<&'static str> {
    let live: Vec<&ReplicaReportV1> =
        not_lost(seen, volume).filter_map(|replica| seen.report(replica)).collect();
    let newest = live.iter().max_by_key(|report| report.last_index)?;
    let is_left = |id: &&u64| live.iter().any(|report| report.replica == **id);
    let (voters, left) = (newest.voters.len(), newest.voters.iter().filter(is_left).count());
    let filled = live.iter().filter(|report| report.role() != Role::Learner).count();
    // In a change of members the voters are those of both sets, which tell nothing of a majority.
    let are_gone = voters == volume.replica_count as usize && left * 2 <= voters;
    if are_gone || newest.last_index > 0 && filled * 2 <= live.len() && left < voters {
        return Some(
            "most of its voters were lost with their pools before the new replicas were filled",
        );
    }
    let has_lost_log =
        live.len() == 1 && newest.suspect && !newest.map_lost && !newest.base_missing;
    has_lost_log.then_some("its only copy has lost a part of its log")
}

/// Why a replica that is behind gets no further, and what to do.
fn stall(seen: &StatusReport, replica: &Replica) -> Option<String> {
    let live = seen.report(replica).filter(|_| seen.is_stalled(replica))?;
    let stall = seen.rebuild(replica).and_then(|rebuild| rebuild.stall);
    let still = seen.standing_still.get(&replica.id);
    let still = still.map(|lasts| format!("no progress for {}", show_seconds(lasts.as_secs())));
    let what = stall.map(|stall| stall.to_string()).or(still);
    let space = "its pool has no space for it: delete or trim volumes there, or enlarge or replace the pool";
    match (what, live.cramped) {
        _ if live.diverged => Some(DIVERGED.to_owned()),
        (_, true) => Some(space.to_owned()),
        (Some(what), false) => Some(format!(
            "{what}; see the logs of that node and of the leader, its disk, and whether large packets pass \
             between them (MTU)"
        )),
        (None, false) => None,
    }
}

/// Reports the replicas that are behind and get no further.
fn stalled(seen: &StatusReport, volume: &Volume, reasons: &mut Vec<api::HealthReason>) {
    let describe = |replica: &Replica| {
        Some(format!("on {}: {}", seen.name_of(replica.node), stall(seen, replica)?))
    };
    let parts: Vec<_> = seen.counted(volume).filter_map(describe).collect();
    if !parts.is_empty() {
        let name = &handle(volume);
        let message = format!("the rebuild of volume {name} is stalled {}", parts.join("; and "));
        reasons.push(degraded("rebuild-stalled", name, message));
    }
}

/// The volume's replicas that count, without those that are lost with their pools.
fn not_lost<'a>(seen: &'a StatusReport, volume: &'a Volume) -> impl Iterator<Item = &'a Replica> {
    seen.counted(volume).filter(|replica| !replica.is_lost())
}

fn has_damaged_map(seen: &StatusReport, replica: &Replica) -> bool {
    seen.report(replica).is_some_and(|live| live.map_lost)
}

/// Whether a clone reads through a replica on `node` whose extent map has lost blocks.
pub fn rests_on_damaged_map(seen: &StatusReport, clone: &Volume, node: NodeId) -> bool {
    let below = |volume: &&Volume| seen.state.volume(volume.base()?.volume);
    let sources = std::iter::successors(below(&clone), below);
    let replicas = sources.flat_map(|source| seen.counted(source));
    let mut here = replicas.filter(|replica| replica.node == node);
    here.any(|replica| has_damaged_map(seen, replica))
}

/// Whether each replica of a volume has lost a part of its extent map, or rests on one that has.
pub fn all_maps_are_damaged(seen: &StatusReport, volume: &Volume) -> bool {
    let mut kept = not_lost(seen, volume).peekable();
    let is_damaged = |replica: &Replica| {
        has_damaged_map(seen, replica) || rests_on_damaged_map(seen, volume, replica.node)
    };
    kept.peek().is_some() && kept.all(is_damaged)
}

/// The replicas that do not run because their extent maps can't be loaded.
fn unloaded<'a>(seen: &'a StatusReport, volume: &'a Volume) -> impl Iterator<Item = &'a Replica> {
    seen.counted(volume).filter(|replica| {
        let report = seen.shard_report(seen.state.place_of(replica));
        report.is_some_and(|report| report.unloaded.contains(&volume.part.group_id.0))
    })
}

fn map_unreadable(seen: &StatusReport, volume: &Volume, reasons: &mut Vec<api::HealthReason>) {
    for replica in unloaded(seen, volume) {
        let (name, on) = (&handle(volume), seen.name_of(replica.node));
        let message = format!(
            "the replica of volume {name} on {on} waits, because a page of its extent map gives an \
             I/O error: check the disk and its cable, and start the nodes of any other replicas. \
             If neither helps, `ballastctl pool accept-loss --node {on} --reason TEXT` goes on \
             without the blocks of that page"
        );
        reasons.push(degraded("map-unreadable", name, message));
    }
}

/// Reports the replicas whose extent maps have lost blocks.
fn map_damaged(seen: &StatusReport, volume: &Volume, reasons: &mut Vec<api::HealthReason>) {
    let (damaged, others): (Vec<&Replica>, Vec<&Replica>) =
        not_lost(seen, volume).partition(|replica| has_damaged_map(seen, replica));
    if damaged.is_empty() {
        return;
    }
    let nodes = |replicas: &[&Replica]| {
        replicas.iter().map(|replica| seen.name_of(replica.node)).collect::<Vec<_>>().join(" and ")
    };
    let lost = "`ballastctl volume verify` and `snapshot verify` tell what is affected. Write the \
                volume's lost blocks anew or restore it, and delete such snapshots; \
                `ballast-inspect export` names the blocks and saves the rest (docs/guide/scrub.md)";
    let remedy = if others.iter().any(|replica| seen.in_sync(replica)) {
        "they are fetched from another replica; check the disk".to_owned()
    } else if !others.is_empty() {
        format!("they may be on {}: keep all nodes running, and replace no pool", nodes(&others))
    } else if damaged.len() > 1 {
        format!("the replicas fetch them from each other. If this lasts, none has them: {lost}")
    } else {
        format!("there is no other copy, so reads of them fail, also in its clones: {lost}")
    };
    let (name, on) = (&handle(volume), nodes(&damaged));
    let message = format!("the extent map of volume {name} on {on} has lost blocks: {remedy}");
    reasons.push(degraded("map-damaged", name, message));
}

/// Reports a volume whose writes are stalled for lack of space.
fn waiting(seen: &StatusReport, volume: &Volume, reasons: &mut Vec<api::HealthReason>) {
    let replicas = seen.counted(volume);
    let waits = replicas.filter_map(|replica| seen.report(replica)).map(|report| report.waits_ms);
    let waits = Duration::from_millis(waits.max().unwrap_or_default());
    if waits < WAITS_MIN {
        return;
    }
    let (name, waits) = (&handle(volume), waits.as_secs());
    let mut replicas = seen.counted(volume);
    let is_too_small = |replica: &&Replica| {
        let pool = seen.state.pool(replica.pool).filter(|_| !replica.is_lost());
        pool.is_some_and(|pool| too_small(seen, pool).is_some())
    };
    // A stopped node holds no write back, provided that the others are a majority.
    let can_be_missed = |replica: &&Replica| {
        seen.in_sync_without(volume, replica.pool) * 2 > volume.replica_count as usize
    };
    let remedy = match replicas.find(is_too_small).filter(can_be_missed) {
        Some(replica) => format!("stop {}, whose pool is too small", seen.name_of(replica.node)),
        None => "delete or trim (`ballastctl pool list` says where)".to_owned(),
    };
    let message = format!(
        "writes of volume {name} have been waiting for space in a pool for {waits} s (pods wait on, other \
         clients may be refused in the end): {remedy}"
    );
    reasons.push(unavailable("writes-wait", name, message));
}

/// Reports differing or unrepaired blocks found by scrubbing or reading a volume.
fn scrubbed(seen: &StatusReport, volume: &Volume, reasons: &mut Vec<api::HealthReason>) {
    let name = &handle(volume);
    let replicas = seen.counted(volume);
    let found = replicas.filter_map(|replica| seen.report(replica));
    let found = found.map(|report| (report.differing, report.unrepaired));
    let (differing, unrepaired) =
        found.fold((0, 0), |all, one| (all.0.max(one.0), all.1.max(one.1)));
    if differing > 0 {
        let message = format!(
            "replicas of volume {name} hold {differing} blocks otherwise than others: keep their \
             pools, and see `ballastctl volume verify {name}`"
        );
        reasons.push(degraded("replicas-differ", name, message));
    }
    if unrepaired > 0 {
        let mut replicas = seen.counted(volume);
        let remedy = match replicas.all(|replica| seen.report(replica).is_some()) {
            true => {
                "no replica has them, so reads of them fail, also in snapshots and clones: \
                     `ballastctl volume verify` names them. If the volume can't read them, write them \
                     anew or restore it; if it can, only snapshots have them: delete those"
            }
            false => "no other replica that answers has them: start the nodes that are down",
        };
        let message =
            format!("volume {name} has damaged blocks on a disk ({unrepaired}), and {remedy}");
        reasons.push(degraded("blocks-damaged", name, message));
    }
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

/// What each reason of a volume means for its users.
pub fn conditions(seen: &StatusReport, volume: &Volume) -> Vec<api::VolumeCondition> {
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
    use ballast_cluster::{ClusterState, PoolSpace, PoolState};

    use super::*;
    use crate::fixtures::{leased, node_report, replica_report, report_pool, status_report_with};

    #[test]
    fn each_cause_has_its_effect() {
        let mut state = leased(1, 0);
        let found = |state: &ClusterState, report, code: &str| {
            let seen = status_report_with(state, node_report([report]));
            let all = seen.volume(state.volumes().next().unwrap()).conditions;
            all.iter().find(|condition| condition.code == code).map(|condition| condition.effect())
        };
        let volume = state.volumes().next().unwrap().clone();
        let plain = || replica_report(&volume);
        for (report, code, effect) in [
            (ReplicaReportV1 { differing: 1, ..plain() }, "replicas-differ", Effect::Degraded),
            (ReplicaReportV1 { waits_ms: 60_000, ..plain() }, "writes-wait", Effect::Inaccessible),
            (ReplicaReportV1 { unrepaired: 1, ..plain() }, "blocks-damaged", Effect::DataLoss),
            (ReplicaReportV1 { map_lost: true, ..plain() }, "map-damaged", Effect::DataLoss),
            (plain(), "volume-unavailable", Effect::Inaccessible),
        ] {
            assert_eq!(found(&state, report, code), Some(effect), "{code}");
        }
        report_pool(&mut state, PoolSpace::default(), PoolState::Lost);
        assert_eq!(found(&state, plain(), "volume-unavailable"), Some(Effect::DataLoss));
    }
}
