//! Notes on what the planner does about nodes that are drained or gone, and about goals.

use ballast_api::v1 as api;
use ballast_cluster::nodes::{self, Duty};
use ballast_cluster::planner::{Hold, Move, Turn};
use ballast_cluster::replicas::Motive;
use ballast_cluster::{Node, Volume};

use super::note;
use crate::report::StatusReport;

pub fn notes(seen: &StatusReport, notes: &mut Vec<api::HealthReason>) {
    if seen.state.is_planner_paused() {
        let message = "no repair, drain or other move begins until `ballastctl plan resume`";
        notes.push(note("planner-paused", "", message.to_owned()));
    }
    // Most of the time no node needs the plan.
    let moves = std::cell::LazyCell::new(|| seen.moves());
    for node in seen.state.nodes() {
        if node.duty == Duty::Draining {
            notes.push(drain(seen, node, &moves));
        } else if seen.state.pools_on(node.id).any(|pool| seen.live_pool(pool).is_none()) {
            notes.extend(repair(seen, node, &moves));
        }
    }
    let waiting =
        seen.state.volumes().filter(|volume| volume.has_goal() && volume.part.change().is_none());
    notes.extend(waiting.filter_map(|volume| goal(seen, volume, &moves)));
}

fn goal(seen: &StatusReport, volume: &Volume, moves: &[Move]) -> Option<api::HealthReason> {
    let next =
        moves.iter().find(|planned| (planned.volume, planned.motive) == (volume.id, Motive::Goal));
    let api::PlannedMove { volume: name, progress, .. } = seen.plan(next).moves.pop()?;
    let message =
        format!("volume {name} does not have the replicas that were asked for yet: {progress}");
    Some(note("goal-waits", &name, message))
}

fn drain(seen: &StatusReport, node: &Node, moves: &[Move]) -> api::HealthReason {
    let concerns = |one: &&Move| one.places(&seen.state).any(|place| place.node == node.id);
    let (name, left) = (&node.name, seen.plan(moves.iter().filter(concerns)));
    let message = match nodes::replicas_in_the_way(&seen.state, node.id).next() {
        Some(_) => format!("node {name} is being drained; {left}"),
        None => format!("node {name} is drained: remove it, or `ballastctl node uncordon {name}`"),
    };
    note("node-draining", name, message)
}

fn repair(seen: &StatusReport, node: &Node, moves: &[Move]) -> Option<api::HealthReason> {
    let is_own = |one: &&Move| one.from.is_some_and(|place| place.node == node.id);
    let own = || moves.iter().filter(is_own).filter(|planned| planned.motive == Motive::Repair);
    // Without a spare pool there is nothing to announce.
    let first = own()
        .find(|planned| !matches!(planned.turn, Turn::Held(Hold::NoPlace | Hold::NoLeader)))?;
    let when = match &first.turn {
        Turn::Held(early @ Hold::Early(_)) => early.to_string(),
        Turn::Held(_) => "waits".to_owned(),
        _ => "is under way".to_owned(),
    };
    let (name, left) = (&node.name, seen.plan(own()));
    let message = format!("rebuilding the replicas of {name} on other nodes {when}; {left}");
    Some(note("repair-planned", name, message))
}
