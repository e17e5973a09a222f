//! Checks guarantee **told-true**: what health calls in sync, ok or safe to abandon, against what
//! the pools hold.
//!
//! Each statement promises that enough whole replicas have the committed entries on their disks.
//! The truth comes from the stores alone, never from a leader's acknowledgements. It only reads, so
//! a seed has the same history with and without it.

use std::collections::BTreeMap;

use ballast_block::{GroupId, NodeId, PoolId, ReplicaId, ShardId};
use ballast_cluster::VolumePhase;
use ballast_cluster::health::{Observation, Redundancy};
use ballast_raft_store::replica::{Health, Replica};
use ballast_raft_store::types::LogId;

use super::Ballast;
use crate::coverage::Mark;
use crate::world::World;

/// Least time between two checks, in milliseconds.
const CHECK_MS: u64 = 250;

/// How long a statement may stay untrue, in milliseconds. A replica in sync may lag by a second,
/// and a sleeping leader notices a silent link only after 2.5 s.
const UNTRUE_MS_MAX: u64 = 4_000;

/// What a node says about a group.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Statement {
    InSync(ReplicaId),
    Ok,
    CanMiss(PoolId),
}

impl Statement {
    fn rests_on(self, pool: PoolId, replica: &Replica) -> bool {
        match self {
            Self::InSync(id) => replica.id() == id,
            Self::Ok => true,
            Self::CanMiss(missed) => pool != missed,
        }
    }

    fn words(self) -> String {
        match self {
            Self::InSync(replica) => format!("{replica} is called in sync"),
            Self::Ok => "the volume is called ok".to_owned(),
            Self::CanMiss(pool) => format!("pool {pool} is called safe to abandon"),
        }
    }
}

/// An entry that too few replicas have had ever since a statement was first found untrue.
#[derive(Clone, Copy)]
struct Lack {
    entry: Option<LogId>,
    since_ms: u64,
}

/// The oracle.
#[derive(Default)]
pub(super) struct ToldTrue {
    next_ms: u64,
    /// The newest entry that any replica of each group was seen to have applied.
    committed: BTreeMap<GroupId, Option<LogId>>,
    lacks: BTreeMap<(NodeId, GroupId, Statement), Lack>,
}

impl ToldTrue {
    /// Describes the statements that have been untrue for too long.
    pub(super) fn check(&mut self, ballast: &Ballast, world: &World) -> Option<String> {
        let now_ms = world.now_ms();
        if now_ms < self.next_ms {
            return None;
        }
        self.next_ms = now_ms + CHECK_MS;
        let whole = self.whole_replicas(ballast, world);
        let (before, mut broken) = (std::mem::take(&mut self.lacks), Vec::new());
        for seen in ballast.nodes().filter_map(|id| ballast.observation(world, id)) {
            let is_behind = |it| {
                seen.report(it).is_some() && !seen.in_sync(it) && seen.leader(it.group_id).is_some()
            };
            world.coverage().mark_if(seen.state.replicas().any(is_behind), Mark::ToldBehind);
            for (group_id, statement, needed) in statements(&seen) {
                let is_open = |lack: &Lack| {
                    let all = whole.get(&group_id).into_iter().flatten();
                    let meant = all.filter(|(pool, replica)| statement.rests_on(*pool, replica));
                    meant.filter(|(_, replica)| replica.durable() >= lack.entry).count() < needed
                };
                let key = (seen.own, group_id, statement);
                let entry = self.committed.get(&group_id).copied().flatten();
                let lacks = before.get(&key).copied().into_iter();
                let Some(lack) = lacks.chain([Lack { entry, since_ms: now_ms }]).find(is_open)
                else {
                    continue;
                };
                self.lacks.insert(key, lack);
                if now_ms - lack.since_ms > UNTRUE_MS_MAX {
                    let (words, index) = (statement.words(), lack.entry.map_or(0, |id| id.index));
                    broken.push(format!(
                        "{words} by {} without entry {index} of {group_id}",
                        seen.own
                    ));
                }
            }
        }
        (!broken.is_empty()).then(|| broken.join("; "))
    }

    /// The replicas on running nodes that have lost nothing. Notes what is committed, too.
    fn whole_replicas(
        &mut self,
        ballast: &Ballast,
        world: &World,
    ) -> BTreeMap<GroupId, Vec<(PoolId, Replica)>> {
        let mut whole = BTreeMap::<_, Vec<_>>::new();
        let up = ballast.nodes().filter(|id| world.machine(*id).is_some_and(|it| it.is_running()));
        for node in up.flat_map(|id| ballast.running_shards(id)) {
            for replica in node.pool().replicas() {
                let committed = self.committed.entry(replica.group_id()).or_default();
                *committed = replica.applied().max(*committed);
                let is_readable =
                    !replica.is_partly_resynced() && replica.lost().is_none() && replica.has_base();
                if is_readable && replica.health() == Health::Good {
                    whole.entry(replica.group_id()).or_default().push((node.pool().id(), replica));
                }
            }
        }
        whole
    }
}

/// All that a node says, each with the number of replicas that its reader relies on.
fn statements(seen: &Observation) -> Vec<(GroupId, Statement, usize)> {
    let in_sync = seen.state.replicas().filter(|it| seen.in_sync(it));
    let mut all: Vec<_> = in_sync.map(|it| (it.group_id, Statement::InSync(it.id), 1)).collect();
    let ready = || seen.state.volumes().filter(|it| it.phase == VolumePhase::Ready);
    let ok = ready().filter(|it| seen.redundancy(it) == Redundancy::Ok);
    all.extend(ok.map(|it| (it.part.group_id, Statement::Ok, it.replica_count as usize)));
    for pool in seen.state.pools().filter(|it| seen.check_can_be_missed(it).is_ok()) {
        let statement = Statement::CanMiss(pool.id);
        for volume in ready().filter(|it| seen.counted(it).any(|it| it.pool == pool.id)) {
            all.push((volume.part.group_id, statement, seen.counted(volume).count() / 2 + 1));
        }
        if pool.shard == ShardId(0) {
            all.push((GroupId::CLUSTER, statement, seen.voters() / 2 + 1));
        }
    }
    all
}
