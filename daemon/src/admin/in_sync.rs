//! Whether the other nodes can rely on this one now, so that one of them may stop.

use ballast_block::NodeId;
use ballast_node::cluster::health::Observation;
use ballast_node::cluster::nodes::in_maintenance;
use ballast_node::cluster::volumes::handle;
use ballast_node::cluster::{Volume, VolumePhase};
use ballast_node::groups::Cover;

use super::access::Access;
use super::status_report::StatusReport;

/// Checks that each replica here that counts is in sync, and so is the node's vote.
///
/// # Errors
/// What the node lacks.
pub async fn check_in_sync(access: &Access) -> Result<(), String> {
    // That also gives hosts the time to connect their paths again.
    access.caught_up().await?;
    let report = StatusReport::take(access, Cover::All).await.map_err(|error| error.to_string())?;
    report.study(|seen| check(&seen, seen.own)).await
}

fn check(seen: &Observation, node: NodeId) -> Result<(), String> {
    let mut reasons = Vec::new();
    if in_maintenance(&seen.state, node) {
        reasons.push("this node is in maintenance, and may stop at any moment".to_owned());
    }
    if seen.state.node(node).is_none_or(|node| node.votes) && !seen.is_member_in_sync(node) {
        reasons
            .push("this node is not in sync with the voters: see `ballastctl status`".to_owned());
    }
    let mut ready = seen.state.volumes().filter(|volume| volume.phase == VolumePhase::Ready);
    if let Some(name) = ready.find(|volume| is_behind(seen, volume, node)).map(handle) {
        reasons.push(format!("a replica here is not in sync: see `ballastctl volume show {name}`"));
    }
    if reasons.is_empty() { Ok(()) } else { Err(reasons.join("; ")) }
}

fn is_behind(seen: &Observation, volume: &Volume, node: NodeId) -> bool {
    // Once a switch has begun, the replicas that join may vote already.
    let joining = volume.part.joining().iter().filter_map(|&id| seen.state.replica(id));
    let mut voting = joining.filter(|_| volume.part.is_switching());
    voting.any(|replica| replica.node == node && !seen.in_sync(replica))
        || seen.counted(volume).any(|replica| replica.node == node && !seen.is_good(replica))
}
