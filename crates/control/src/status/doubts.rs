//! Reports the groups that wait for an absent node, because only that node can tell whether a
//! damaged last write was acknowledged, or whether it has later data than a recovered replica.

use ballast_api::v1 as api;
use ballast_block::{GroupId, NodeId};

use super::unavailable;
use crate::report::StatusReport;

/// The reason for a group without a leader, if its replicas are in doubt. `volume` is `None` for
/// the cluster group.
pub fn of_group(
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

/// The reason for a recovered volume without a leader, if it waits for another survivor.
pub fn of_survivor(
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
