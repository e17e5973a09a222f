//! The planner's moves in the administration interface's types.

use ballast_api::v1 as api;
use ballast_block::NodeShard;
use ballast_node::cluster::planner::{self, Hold, Move, Turn};
use ballast_node::cluster::replicas::moving_with;
use ballast_node::cluster::volumes::handle;

use super::StatusReport;

impl StatusReport {
    /// The planner's moves, those that run first.
    pub fn moves(&self) -> Vec<Move> {
        let mut moves = planner::plan(self, self.patience);
        moves.sort_by_key(|planned| (planned.turn != Turn::Runs, planned.motive));
        moves
    }

    /// Some of [`Self::moves`], with their progress.
    pub fn plan<'a>(&self, moves: impl IntoIterator<Item = &'a Move>) -> api::GetPlanResponse {
        let paused = self.state.is_planner_paused();
        let mut plan = api::GetPlanResponse { paused, ..Default::default() };
        let shard = |place: NodeShard| {
            self.state.pools_on(place.node).any(|pool| pool.shard.0 > 0).then_some(place.shard.0)
        };
        for one in moves {
            let volume = self.state.volume(one.volume).expect("the plan is of this state");
            let running = one.turn == Turn::Runs;
            let (progress, blocked) = match (&one.turn, self.change(volume)) {
                (Turn::Runs, Some(change)) => (change.progress, change.blocked),
                (Turn::Held(hold), _) => (hold.to_string(), !matches!(hold, Hold::Early(_))),
                (Turn::Due(_), Some(_)) => ("is about to be cancelled".to_owned(), false),
                (Turn::Due(_), None) => ("is next".to_owned(), false),
                (Turn::AfterVerifying, _) => {
                    ("is verified before replicas are dropped".to_owned(), false)
                }
                (_, Some(it)) => {
                    (format!("waits for the volume's change: {}", it.progress), it.blocked)
                }
                (_, None) => ("waits for its turn".to_owned(), false),
            };
            let new = volume.part.joining().first().filter(|_| running);
            let copy =
                new.and_then(|&id| self.rebuild(self.state.replica(id)?)).unwrap_or_default();
            plan.left_bytes += one.bytes.saturating_sub(copy.done_bytes).max(copy.left_bytes);
            plan.bytes_per_second += copy.bytes_per_second;
            let with =
                one.from.map_or(1, |place| moving_with(&self.state, volume, place.node).len());
            plan.moves.push(api::PlannedMove {
                volume: handle(volume),
                clones: with as u32 - 1,
                from_node: one.from.unwrap_or_default().node.0,
                from_shard: one.from.and_then(shard),
                to_node: one.to.unwrap_or_default().node.0,
                to_shard: one.to.and_then(shard),
                reason: one.motive.name().to_owned(),
                bytes: one.bytes,
                running,
                blocked,
                progress,
            });
        }
        plan
    }
}
