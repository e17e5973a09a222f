//! What there is to say about the disks of pools.

use ballast_api::v1 as api;
use ballast_block::show::show_size;
use ballast_cluster::nodes::replicas_in_the_way;
use ballast_cluster::planner::Move;
use ballast_cluster::pools::Condition;
use ballast_cluster::volumes::handle;
use ballast_cluster::{Pool, PoolState};

use super::reason;
use crate::report::StatusReport;

/// The reasons that make the cluster degraded, and the notes.
pub fn all(seen: &StatusReport) -> (Vec<api::HealthReason>, Vec<api::HealthReason>) {
    // Most of the time no pool needs the plan.
    let moves = std::cell::LazyCell::new(|| seen.moves());
    let (mut reasons, mut notes) = (Vec::new(), Vec::new());
    for pool in
        seen.state.pools().filter(|pool| pool.state != PoolState::Lost && !seen.is_taken_out(pool))
    {
        let about = |severity, code, message| api::HealthReason {
            node: pool.node.0,
            ..reason(severity, code, &pool.id.to_string(), message)
        };
        let (id, on) = (pool.id, seen.name_of(pool.node));
        if seen.live_pool(pool).is_some_and(|report| report.disk_stalls) {
            let message = format!(
                "the disk of pool {id} of {on} has not answered an operation for several seconds, \
                 so others lead: check the disk and its cable (docs/guide/pools.md)"
            );
            reasons.push(about(api::ClusterHealth::Degraded, "disk-stalled", message));
        }
        if pool.disk.condition == Condition::Failing {
            let left = progress(seen, pool, &moves);
            let message = format!(
                "reads of pool {id} of {on} have failed in several places: check its disk, and \
                 replace it (docs/guide/pools.md); {left}"
            );
            reasons.push(about(api::ClusterHealth::Degraded, "disk-failing", message));
        } else if pool.disk.is_retired {
            let message = format!("pool {id} of {on} is retired; {}", progress(seen, pool, &moves));
            notes.push(about(api::ClusterHealth::Ok, "pool-retired", message));
        }
        let found = [
            ("disk-slow", slow(seen, pool)),
            ("disk-class-differs", misplaced(seen, pool)),
            ("pool-in-memory", in_memory(seen, pool)),
            ("disk-grown", grown(seen, pool)),
        ];
        let note =
            |(code, message): (_, Option<_>)| Some(about(api::ClusterHealth::Ok, code, message?));
        notes.extend(found.into_iter().filter_map(note));
    }
    (reasons, notes)
}

fn progress(seen: &StatusReport, pool: &Pool, moves: &[Move]) -> String {
    if replicas_in_the_way(&seen.state, pool.node).any(|replica| replica.pool == pool.id) {
        return seen
            .plan(moves.iter().filter(|planned| planned.concerns(&seen.state, pool)))
            .to_string();
    }
    // A first pool also has the node's vote.
    match seen.state.is_emptied(pool) {
        true => "it is empty, and its disk can be taken out or replaced".to_owned(),
        false => "it is empty, and can be replaced with `ballastctl pool replace`".to_owned(),
    }
}

fn slow(seen: &StatusReport, pool: &Pool) -> Option<String> {
    let (id, on) = (pool.id, seen.name_of(pool.node));
    (pool.disk.condition == Condition::Slow).then(|| {
        let micros = seen.live_pool(pool).and_then(|report| report.write_micros);
        let now = micros.map_or_default(|micros| format!(" ({} ms now)", micros / 1000));
        format!(
            "within the last hour the disk of pool {id} of {on} stalled, or its writes took much \
             longer than its partners'{now}, so others lead: check the disk, or retire it \
             (docs/guide/pools.md)"
        )
    })
}

/// A replacement disk gets its pool's replicas whatever its class, and a class can be changed.
fn misplaced(seen: &StatusReport, pool: &Pool) -> Option<String> {
    let mut volumes = seen
        .state
        .volumes()
        .filter(|volume| !pool.disk.is_of(volume.disks) && !volume.goal.moves_to_class)
        .filter(|volume| seen.counted(volume).any(|replica| replica.pool == pool.id));
    let (first, id, on) = (volumes.next()?, pool.id, seen.name_of(pool.node));
    Some(format!(
        "pool {id} of {on} has replicas that ask for another class of disks ({}), such as that of \
         volume {} for {}: correct the class in that node's file, or name the volume's again or \
         another (`ballastctl volume set --disks`)",
        1 + volumes.count(),
        handle(first),
        first.disks?
    ))
}

fn in_memory(seen: &StatusReport, pool: &Pool) -> Option<String> {
    let live = seen.live_pool(pool).filter(|report| report.pool_in_memory)?;
    let (path, on) = (&live.pool_path, seen.name_of(pool.node));
    Some(format!(
        "pool {path} of {on} lies in memory: all that it acknowledges is gone when its machine \
         restarts; except for tests, replace it by a disk"
    ))
}

fn grown(seen: &StatusReport, pool: &Pool) -> Option<String> {
    let live =
        seen.live_pool(pool).filter(|report| report.pool_unused > 0 || report.pool_outgrown)?;
    let (path, on) = (&live.pool_path, seen.name_of(pool.node));
    let what = match live.pool_unused {
        0 => "is larger than its pool can grow: to use all of it, replace the pool".to_owned(),
        by => format!("has grown by {}: restart that node, and its pool takes that", show_size(by)),
    };
    Some(format!("the disk {path} of {on} {what} (docs/guide/pools.md)"))
}
