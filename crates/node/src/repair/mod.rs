//! Finds damage on this shard and repairs it from peers. Resyncs replicas that are too far behind
//! to catch up from the log.
//!
//! Owns the running transfers and the scrub findings. Never changes the members of a group.

pub(crate) mod compare;
pub(crate) mod messages;
mod pages;
pub(crate) mod refill;
mod replicas;
mod resync;
mod scrub;
mod verify;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use ballast_block::ReplicaId;
use ballast_env::Env;
use ballast_env::clock::timeout;
use ballast_raft_store::pool::Pool;
use ballast_raft_store::replica::{DamagedBlock, Replica};

pub use self::compare::{Difference, Side};
use self::pages::{Progress, Rounds};
use self::refill::LentPins;
use self::resync::{Awaited, Incoming};
pub(crate) use self::scrub::Finding;
pub use self::scrub::ScrubNow;
use self::scrub::Scrubs;
pub use self::verify::{Layer, Verified};
use crate::cluster_group::ClusterGroup;
use crate::config::NodeConfig;
use crate::context::ShardContext;
use crate::groups::{Groups, RoundRobin};
use crate::pace::Pace;
use crate::peers::links::Links;
use crate::peers::transfers::Transfers;

const RETENTION_INTERVAL: Duration = Duration::from_secs(1);

/// A node's resync totals since it started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Resyncs {
    /// Bytes that its replicas pulled.
    pub received: u64,
    /// Bytes that peers pulled from it.
    pub sent: u64,
    pub installed: u64,
}

pub struct Repair {
    env: Env,
    config: Rc<NodeConfig>,
    pool: Pool,
    links: Rc<Links>,
    transfers: Rc<Transfers>,
    cluster: Rc<ClusterGroup>,
    groups: Rc<Groups>,
    pace: Rc<Pace>,
    /// Pins that peers pull from to repair their maps.
    lent_pins: LentPins,
    /// Interrupted resyncs, kept so that they can resume.
    broken: RefCell<BTreeMap<ReplicaId, Incoming>>,
    awaited: Awaited,
    pub(crate) scrubs: Scrubs,
    /// The resyncs that peers are pulling from here, by transfer id.
    rebuilds: RefCell<BTreeMap<u64, Progress>>,
    rounds: RefCell<Rounds>,
    resyncs: Cell<Resyncs>,
}

impl Repair {
    pub(crate) fn new(context: &ShardContext, groups: &Rc<Groups>) -> Rc<Self> {
        Rc::new(Self {
            env: context.env.clone(),
            config: context.config.clone(),
            pool: context.pool.clone(),
            links: groups.links.clone(),
            transfers: groups.links.transfers.clone(),
            cluster: groups.cluster.clone(),
            groups: groups.clone(),
            pace: context.pace.clone(),
            lent_pins: LentPins::default(),
            broken: RefCell::default(),
            awaited: Awaited::default(),
            scrubs: Scrubs::load(&context.pool),
            rebuilds: RefCell::default(),
            rounds: RefCell::default(),
            resyncs: Cell::default(),
        })
    }

    pub(crate) fn resyncs(&self) -> Resyncs {
        self.resyncs.get()
    }

    /// Replaces each damaged block with a peer's copy. Returns whether all were repaired.
    async fn repair_blocks(&self, replica: &Replica, damaged: Vec<DamagedBlock>) -> bool {
        for block in damaged {
            if self.repair_block(replica, block, None).await.is_err() {
                return false;
            }
        }
        true
    }

    /// Bounds what is kept only for peers that are behind: log entries and pins.
    pub(crate) async fn run_retention(self: Rc<Self>) {
        let (mut scan, mut is_wanted) = (RoundRobin::default(), false);
        loop {
            let keep = self.config.retention_bytes;
            self.transfers.evict();
            self.lent_pins.evict(self.env.now());
            self.rounds.borrow_mut().retain(|to| self.motive_of(to).is_some());
            let groups = if is_wanted { self.groups.all() } else { scan.groups(&self.groups) };
            let all = self.pool.retained_bytes();
            let wanted = self.pool.purge_wanted();
            // Concurrently, so that a hung group does not keep the others from trimming their logs.
            let due = groups
                .iter()
                .filter(|group| group.replica().purge_target_among(keep, all).is_some());
            futures_util::future::join_all(due.map(|one| one.trim_log(keep, all))).await;
            is_wanted = timeout(&self.env, RETENTION_INTERVAL, wanted).await.is_some();
        }
    }
}
