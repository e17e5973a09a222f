//! How the cluster handles a pool's report that it has started.
//!
//! For a pool that is known on that node and shard, the first row that fits decides. [`Past`]
//! compares the reported start with the one accepted last.
//!
//! | row | the start | the pool | answer |
//! |---|---|---|---|
//! | B1 | rolled back, not yet confirmed by the process | not lost | `PoolOlder`; nothing changes |
//! | B2 | rolled back | any | `PoolRolledBack`; the pool is lost |
//! | B3 | any other | lost | refused: `PoolLost` |
//! | B4 | the accepted one again | | done; nothing changes |
//! | B5 | builds on a start that is unknown here | | refused: `PoolAhead` |
//! | B6 | a later one | | accepted |
//!
//! B1 comes before B2 because a dead process's report may arrive late; only a live process can
//! confirm its report by echoing the answer. B2 comes before B3 so that a retry gets the same
//! answer.

use std::num::NonZeroU64;

use ballast_block::limits::NODE_SHARDS_MAX;
use ballast_block::{Feature, Level, NodeId, PoolId, ReplicaId, ShardId};

use crate::commands::{Effect, Reply};
use crate::error::Error;
use crate::limits::{NODE_POOLS_MAX, STATE_OF_POOL_ONE_IN};
use crate::model::{
    ClusterState, Disk, Marks, NodeError, NodeState, Past, Pool, PoolError, PoolSpace, PoolStart,
    PoolState, check_stays,
};
use crate::stored::Stored;

/// A node's report that it has opened a pool.
///
/// A counter that is not newer than the known one means that the pool's contents were rolled back
/// (hazard **amnesia**): the pool and its replicas are lost. Two cases must not be mistaken for
/// that. A *repeated* report is recognised because it names its process. A *delayed* report may
/// come from an earlier process, so the cluster first replies with the start it knows, and the pool
/// is lost only if the process is alive to echo it ([`NodeBooted::told`]).
///
/// The counter alone is not enough: it grows with each start, even of a pool that was refused. The
/// marks do not: see [`Pool::mark`] and `docs/internals/disk-format.md`.
#[derive(Clone, Debug, PartialEq, Eq, Stored)]
pub struct NodeBooted {
    #[stored(1, uint32)]
    pub node: NodeId,
    #[stored(2, bytes)]
    pub pool: PoolId,
    /// The node's shard that serves the pool.
    #[stored(10, uint32)]
    pub shard: ShardId,
    /// The counter that this start wrote to the pool's superblocks, from 1.
    #[stored(3, uint64)]
    pub boot_counter: u64,
    /// Random, drawn once per process start.
    #[stored(4, fixed64)]
    pub incarnation: u64,
    #[stored(5, message)]
    pub space: PoolSpace,
    /// The last mark that the pool knows to be accepted; 0 = none.
    #[stored(6, fixed64)]
    pub settled: u64,
    /// The boot counter of the start that was accepted with it.
    #[stored(7, uint64)]
    pub settled_boot: u64,
    /// The mark that the pool offers; 0 from versions without marks.
    #[stored(8, fixed64)]
    pub offered: u64,
    /// The pool's member of the cluster group, if it has one: only pools of shard 0 do.
    #[stored(9, uint64, zero_is_none)]
    pub member: Option<ReplicaId>,
    /// The start from a `PoolOlder` reply, echoed to prove that this process is alive after it.
    #[stored(11, uint64, zero_is_none; 12, fixed64)]
    pub told: Option<PoolStart>,
    /// The feature level in the pool's superblocks; the first from versions without levels.
    #[stored(13, uint32)]
    pub level: Level,
}

impl ClusterState {
    pub(crate) fn node_booted(&mut self, command: &NodeBooted) -> Result<Effect, Error> {
        check_node_booted(command)?;
        let NodeBooted { node, pool: id, shard, boot_counter, incarnation, space, .. } = *command;
        if !self.nodes.contains_key(&node) {
            return Err(NodeError::UnknownNode { node }.into());
        }
        let Some(known) = self.pools.get_mut(&id) else {
            return self.add_pool(command);
        };
        if known.node != node {
            return Err(PoolError::PoolOnOtherNode { pool: id, owner: known.node, node }.into());
        }
        if known.shard != shard {
            let (known, reported) = (known.shard, shard);
            return Err(PoolError::PoolShardDiffers { pool: id, known, reported }.into());
        }
        let marks = Marks::of(command);
        let accepted = known.start();
        let is_repeat = accepted == PoolStart { boot_counter, incarnation };
        let past = if is_repeat {
            Past::SameOrLater
        } else {
            known.past_of(boot_counter, incarnation, marks)
        };
        let is_lost = known.is_lost();
        match past {
            // B1
            Past::RolledBack if !is_lost && command.told != Some(accepted) => {
                Ok(Effect { reply: Reply::PoolOlder { known: accepted }, changed: false })
            }
            // B2
            Past::RolledBack => {
                let changed = self.lose_pool(id);
                let (known, lost) = (accepted.boot_counter, self.lost_replicas_in(id));
                let reply = Reply::PoolRolledBack { pool: id, known, reported: boot_counter, lost };
                Ok(Effect { reply, changed })
            }
            // B3
            Past::SameOrLater | Past::Unknown if is_lost => {
                Err(PoolError::PoolLost { pool: id }.into())
            }
            // B4
            Past::SameOrLater if is_repeat => Ok(Effect::done(false)),
            // B5
            Past::Unknown => {
                let (settled_boot, known) = (marks.settled_boot, accepted.boot_counter);
                Err(PoolError::PoolAhead { pool: id, settled_boot, known }.into())
            }
            // B6
            Past::SameOrLater => {
                assert!(boot_counter > accepted.boot_counter, "the starts of {id} only go forward");
                let (mark, state) = (NonZeroU64::new(marks.offered), PoolState::Ok);
                *known = Pool { boot_counter, incarnation, mark, space, state, ..*known };
                let record = self.nodes.get_mut(&node).expect("it was found");
                record.stand_in.take_if(|_| shard == ShardId(0));
                Ok(Effect::done(true))
            }
        }
    }

    /// The limit is checked before a command, so the state may be somewhat beyond it.
    fn check_holds_state(&self, pool: PoolId, space: PoolSpace) -> Result<(), Error> {
        let has_limit = self.level.has(Feature::StateInParts);
        match self.length_from(self.length_limit_on(space) / 2 * 3).filter(|_| has_limit) {
            Some(bytes) => Err(PoolError::PoolTooSmallForState {
                pool,
                least_bytes: bytes as u64 * STATE_OF_POOL_ONE_IN,
            }
            .into()),
            None => Ok(()),
        }
    }

    /// Adds an unknown pool: the shard's first, or the replacement for a lost one.
    fn add_pool(&mut self, command: &NodeBooted) -> Result<Effect, Error> {
        let NodeBooted { node, pool: id, shard, boot_counter, incarnation, space, offered, .. } =
            *command;
        // An older version may be serving a pool below the cluster's level, or may do so later.
        // Known pools were raised before the cluster was.
        if command.level < self.level {
            let (known, level) = (command.level, self.level);
            return Err(PoolError::PoolLevelTooOld { node, pool: id, known, level }.into());
        }
        check_stays(self, node)?;
        if self.pools_on(node).count() >= NODE_POOLS_MAX {
            return Err(PoolError::TooManyPools { node, pool: id }.into());
        }
        let others: Vec<Pool> = self.pools_of(node, shard).copied().collect();
        let serving = others.iter().find(|pool| !pool.is_lost());
        let replaces = if shard == ShardId(0) {
            // A pool that holds a cluster group member must be the shard's only one. A second pool
            // with the same member would not know what the first promised (hazard **amnesia**).
            let expected = command.member.is_some_and(|member| self.nodes[&node].expects(member));
            if !expected && others.is_empty() && self.nodes[&node].replacing {
                // A file lists another machine under the id of one that is joining.
                return Err(NodeError::NodeIdTaken { node }.into());
            }
            if let Some(other) = others.last()
                && command.member.is_some()
                && !expected
            {
                let known = serving.unwrap_or(other).id;
                return Err(PoolError::PoolNotExpected { node, pool: id, known }.into());
            }
            self.check_holds_state(id, space)?;
            expected
        } else {
            // A new pool must not silently replace the one that holds the shard's replicas.
            match serving {
                Some(old) if self.is_emptied(old) => _ = self.lose_pool(old.id),
                Some(old) => {
                    return Err(PoolError::PoolNotExpected { node, pool: id, known: old.id }.into());
                }
                None => {}
            }
            !others.is_empty()
        };
        let state = PoolState::Ok;
        let mark = NonZeroU64::new(offered);
        let disk = Disk::default();
        let pool = Pool { id, node, shard, boot_counter, incarnation, mark, space, state, disk };
        self.pools.insert(id, pool);
        let record = self.nodes.get_mut(&node).expect("the caller found it");
        record.state = NodeState::Active;
        record.stand_in.take_if(|_| shard == ShardId(0));
        if replaces && shard == ShardId(0) {
            (record.member, record.last_granted) = (command.member, None);
        }
        if replaces {
            self.replace_replicas(node, shard, id);
        }
        self.delete_empty_pools(node, shard);
        Ok(Effect::done(true))
    }
}

impl Marks {
    pub fn of(command: &NodeBooted) -> Self {
        let NodeBooted { settled, settled_boot, offered, .. } = *command;
        Self { settled, settled_boot, offered }
    }
}

pub(crate) fn check_node_booted(command: &NodeBooted) -> Result<(), Error> {
    let NodeBooted { node, pool, shard, boot_counter, member, .. } = *command;
    if boot_counter == 0 {
        return Err(PoolError::BootCounterInvalid { pool }.into());
    }
    if shard.0 as usize >= NODE_SHARDS_MAX {
        return Err(PoolError::ShardInvalid { node, pool, shard }.into());
    }
    match member {
        Some(member) if shard != ShardId(0) => {
            Err(PoolError::MemberOnOtherShard { node, pool, shard, member }.into())
        }
        _ => Ok(()),
    }
}
