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

use ballast_block::{Feature, PoolId, ShardId};

use crate::command::{NodeBooted, PoolStart};
use crate::disks::{Disk, DiskRefusal};
use crate::error::Refusal;
use crate::limits::{NODE_POOLS_MAX, STATE_OF_POOL_ONE_IN};
use crate::lineage::{Marks, Past};
use crate::records::{NodeState, Pool, PoolSpace, PoolState};
use crate::roster::RosterRefusal;
use crate::roster::apply::check_stays;
use crate::state::{ClusterState, Outcome, Reply};
use crate::validate::check_node_booted;

impl ClusterState {
    pub(crate) fn node_booted(&mut self, command: &NodeBooted) -> Result<Outcome, Refusal> {
        check_node_booted(command)?;
        let NodeBooted { node, pool: id, shard, boot_counter, incarnation, space, .. } = *command;
        if !self.nodes.contains_key(&node) {
            return Err(Refusal::UnknownNode { node });
        }
        let Some(known) = self.pools.get_mut(&id) else {
            return self.add_pool(command);
        };
        if known.node != node {
            return Err(Refusal::PoolOnOtherNode { pool: id, owner: known.node, node });
        }
        if known.shard != shard {
            let (known, reported) = (known.shard, shard);
            return Err(Refusal::PoolShardDiffers { pool: id, known, reported });
        }
        let marks = Marks::of(command);
        let accepted =
            PoolStart { boot_counter: known.boot_counter, incarnation: known.incarnation };
        let is_repeat = accepted == PoolStart { boot_counter, incarnation };
        let past = if is_repeat {
            Past::SameOrLater
        } else {
            known.past_of(boot_counter, incarnation, marks)
        };
        let is_lost = known.state == PoolState::Lost;
        match past {
            // B1
            Past::RolledBack if !is_lost && command.told != Some(accepted) => {
                Ok(Outcome { reply: Reply::PoolOlder { known: accepted }, changed: false })
            }
            // B2
            Past::RolledBack => {
                let changed = self.lose_pool(id);
                let (known, lost) = (accepted.boot_counter, self.lost_replicas_in(id));
                let reply = Reply::PoolRolledBack { pool: id, known, reported: boot_counter, lost };
                Ok(Outcome { reply, changed })
            }
            // B3
            Past::SameOrLater | Past::Unknown if is_lost => Err(Refusal::PoolLost { pool: id }),
            // B4
            Past::SameOrLater if is_repeat => Ok(Outcome::done(false)),
            // B5
            Past::Unknown => {
                let (settled_boot, known) = (marks.settled_boot, accepted.boot_counter);
                Err(Refusal::PoolAhead { pool: id, settled_boot, known })
            }
            // B6
            Past::SameOrLater => {
                assert!(boot_counter > accepted.boot_counter, "the starts of {id} only go forward");
                let (mark, state) = (NonZeroU64::new(marks.offered), PoolState::Ok);
                *known = Pool { boot_counter, incarnation, mark, space, state, ..*known };
                let record = self.nodes.get_mut(&node).expect("it was found");
                record.stand_in.take_if(|_| shard == ShardId(0));
                Ok(Outcome::done(true))
            }
        }
    }

    /// Whether a pool is retired, and has nothing left that the cluster needs.
    pub fn is_emptied(&self, pool: &Pool) -> bool {
        pool.disk.is_retired && pool.shard != ShardId(0) && self.replica_count_of(pool.id) == 0
    }

    /// The limit is checked before a command, so the state may be somewhat beyond it.
    fn check_holds_state(&self, pool: PoolId, space: PoolSpace) -> Result<(), DiskRefusal> {
        let has_limit = self.level.has(Feature::StateInParts);
        match self.length_from(self.length_limit_on(space) / 2 * 3).filter(|_| has_limit) {
            Some(bytes) => Err(DiskRefusal::TooSmallForState {
                pool,
                least_bytes: bytes as u64 * STATE_OF_POOL_ONE_IN,
            }),
            None => Ok(()),
        }
    }

    /// Adds an unknown pool: the shard's first, or the replacement for a lost one.
    fn add_pool(&mut self, command: &NodeBooted) -> Result<Outcome, Refusal> {
        self.check_start_level(command)?;
        check_stays(self, command.node)?;
        let NodeBooted { node, pool: id, shard, boot_counter, incarnation, space, offered, .. } =
            *command;
        if self.pools_on(node).count() >= NODE_POOLS_MAX {
            return Err(Refusal::TooManyPools { node, pool: id });
        }
        let others: Vec<Pool> = self.pools_of(node, shard).copied().collect();
        let serving = others.iter().find(|pool| pool.state != PoolState::Lost);
        let replaces = if shard == ShardId(0) {
            // A pool that holds a cluster group member must be the shard's only one. A second pool
            // with the same member would not know what the first promised (hazard **amnesia**).
            let expected = command.member.is_some_and(|member| self.nodes[&node].expects(member));
            if !expected && others.is_empty() && self.nodes[&node].replacing {
                // A file lists another machine under the id of one that is joining.
                return Err(RosterRefusal::IdTaken { node }.into());
            }
            if let Some(other) = others.last()
                && command.member.is_some()
                && !expected
            {
                let known = serving.unwrap_or(other).id;
                return Err(Refusal::PoolNotExpected { node, pool: id, known });
            }
            self.check_holds_state(id, space)?;
            expected
        } else {
            // A new pool must not silently replace the one that holds the shard's replicas.
            match serving {
                Some(old) if self.is_emptied(old) => _ = self.lose_pool(old.id),
                Some(old) => {
                    return Err(Refusal::PoolNotExpected { node, pool: id, known: old.id });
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
        Ok(Outcome::done(true))
    }
}
