//! Plays the administrator who is told that a damaged last write waits for an absent node.

use std::collections::BTreeSet;

use ballast_block::{GroupId, NodeId, ShardId};
use ballast_cluster::health::Observation;

use crate::ballast::Ballast;
use crate::world::World;

/// Time between two looks at the status, in milliseconds. A restart takes less.
const LOOK_MS: u64 = 5_000;

/// Accepts the loss on each node that has waited, at two looks, for a node with a silent pool. That
/// loses no acknowledged write on a disk that was never damaged, so `rotten` is left waiting.
pub async fn accept_losses(ballast: Ballast, world: World, rotten: Option<NodeId>) {
    let mut before = BTreeSet::new();
    loop {
        world.sleep_ms(LOOK_MS).await;
        let mut waiting = BTreeSet::new();
        for id in ballast.nodes().filter(|id| Some(*id) != rotten) {
            let seen = ballast.observation(&world, id);
            let Some(seen) = seen.filter(|seen| waits_in_vain(&ballast, seen, id)) else {
                continue;
            };
            waiting.insert(id);
            if before.contains(&id) {
                let accepted = ballast.call(&world, id, ShardId(0), async move |node| {
                    node.admin().accept_loss(&seen, id, "a node stays away").await
                });
                world.note(format!("{id} accepts the loss: {:?}", accepted.await));
            }
        }
        before = waiting;
    }
}

fn waits_in_vain(ballast: &Ballast, seen: &Observation, id: NodeId) -> bool {
    let is_silent = |node: &NodeId| {
        let mut reports = ballast.shards().map(|shard| seen.shard_report(node.at(shard)));
        reports.any(|report| report.is_none_or(|it| it.is_stand_in))
    };
    let groups = seen.reports_of(id).flat_map(|it| &it.doubts).map(|it| GroupId(it.group_id));
    groups.filter_map(|group_id| seen.doubt(group_id)).any(|it| it.absent.iter().all(is_silent))
}
