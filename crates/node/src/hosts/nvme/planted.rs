//! Runs a command in the two ways that the path rules forbid, for the simulator to find.

use std::rc::Rc;
use std::time::Duration;

use ballast_block::{IoCommand, IoError, IoReply};
use ballast_env::Env;
use ballast_env::clock::timeout;
use ballast_env::planted::PlantedBug;

use super::association::Association;
use super::opening;
use crate::hosts::Hosts;
use crate::hosts::client::VolumeClient;

/// How long a command runs before it gets its path error.
const SLOW: Duration = Duration::from_millis(50);

pub(super) fn is_any(env: &Env) -> bool {
    env.is_planted(PlantedBug::PathReopened) || env.is_planted(PlantedBug::PathErrorAfterStart)
}

/// `None` stands for a path error.
pub(super) async fn run(
    hosts: Rc<Hosts>,
    association: Rc<Association>,
    client: Rc<VolumeClient>,
    command: IoCommand,
) -> Option<Result<IoReply, IoError>> {
    let IoCommand::Write { range, data } = &command else { return Some(client.run(command).await) };
    let mut copy = hosts.buffers.get(data.len());
    copy.copy_from_slice(data);
    let again = IoCommand::Write { range: *range, data: copy };
    let mut running = Box::pin(async move { client.run(command).await });
    if hosts.env.is_planted(PlantedBug::PathErrorAfterStart) {
        let result = timeout(&hosts.env, SLOW, &mut running).await;
        if result.is_none() {
            hosts.env.spawn(async move { drop(running.await) });
        }
        return result;
    }
    let result = running.await;
    if matches!(result, Err(IoError::Fenced))
        && let Some(mut client) = opening::unattached(&hosts, &association, false)
        && client.try_attach(false).await == Some(Ok(()))
    {
        return Some(client.run(again).await);
    }
    Some(result)
}
