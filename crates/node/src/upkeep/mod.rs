//! What a shard does unasked, so that nodes can stop, return and go without hosts noticing.
//!
//! Owns what it has seen of its peers over time, and whether it has caught up since its start. No
//! guarantee rests on it: it only moves leaders, and proposes what an administrator could.

mod backups;
mod disk;
mod erasure;
mod events;
mod leaders;
mod maintenance;
mod orphans;
mod planning;
mod readiness;
mod reductions;
mod returns;
mod snapshot_groups;
mod standbys;
mod trash;
mod watch;

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use ballast_block::{ShardId, VolumeId};
use ballast_cluster::planner::Patience;
use ballast_env::Env;
use ballast_env::clock::Instant;
use ballast_raft_store::pool::Pool;

pub(crate) use self::erasure::run_erasures;
pub(crate) use self::orphans::run_orphans;
pub use self::readiness::NotInSync;
use self::readiness::Readiness;
use crate::admin::Admin;
use crate::cluster_group::ClusterGroup;
use crate::config::NodeConfig;
use crate::context::ShardContext;
use crate::groups::Groups;
use crate::hosts::Hosts;
use crate::peers::links::Links;

/// The upkeep of one shard.
pub struct Upkeep {
    env: Env,
    config: Rc<NodeConfig>,
    shard: ShardId,
    pool: Pool,
    /// When the shard began to serve.
    opened: Instant,
    links: Rc<Links>,
    cluster: Rc<ClusterGroup>,
    groups: Rc<Groups>,
    hosts: Rc<Hosts>,
    admin: Rc<Admin>,
    readiness: Readiness,
    /// The volumes that the last plan wants verified, and then reduced to their goals.
    to_reduce: Cell<Vec<VolumeId>>,
    trash_clock: RefCell<trash::TrashClock>,
}

impl Upkeep {
    pub(crate) fn new(
        context: &ShardContext,
        links: &Rc<Links>,
        cluster: &Rc<ClusterGroup>,
        groups: &Rc<Groups>,
        hosts: &Rc<Hosts>,
        admin: &Rc<Admin>,
    ) -> Rc<Self> {
        Rc::new(Self {
            env: context.env.clone(),
            config: context.config.clone(),
            shard: context.shard,
            pool: context.pool.clone(),
            opened: context.env.now(),
            links: links.clone(),
            cluster: cluster.clone(),
            groups: groups.clone(),
            hosts: hosts.clone(),
            admin: admin.clone(),
            readiness: Readiness::default(),
            to_reduce: Cell::default(),
            trash_clock: Default::default(),
        })
    }

    /// How long this node's planner waits before it moves replicas unasked.
    pub fn patience(&self) -> Patience {
        self.config.patience
    }

    /// Does what is due as time passes, once a second. For shard 0.
    pub(crate) async fn run_clock(self: Rc<Self>) {
        let (mut recorder, mut rounds, mut of_groups) = Default::default();
        loop {
            self.env.sleep(Duration::from_secs(1)).await;
            trash::round(&self, &mut recorder).await;
            backups::round(&self, &mut rounds).await;
            snapshot_groups::round(&self, &mut of_groups).await;
        }
    }

    fn leads_cluster(&self) -> bool {
        self.cluster.group().is_some_and(|group| self.groups.is_followed(group))
    }
}
