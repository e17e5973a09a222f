//! Raises the feature level of the pools and of the cluster.
//!
//! A pool is raised before it can hold any data of the new level, so that an older version refuses
//! it with a clear error instead of misreading it. All pools are therefore raised first, and then
//! the cluster, by an entry in the cluster group (`crates/cluster/src/level.rs` decides). A pool
//! that joins later is raised when a peer reports the level, before that connection carries
//! anything else.
//!
//! An updated cluster waits for `level_after`, so that it can go back to its old program. A newly
//! founded one has no such program, and rises as soon as all its nodes are there. It is known
//! by its pools: they were formatted by this program, or have never served.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use ballast_block::{Feature, Level, NodeId, PoolId};
use ballast_cluster::{ClusterState, Command, Founding, InTheWay, NodeLevel, PoolStart, Reply};
use ballast_env::clock::timeout;
use prost::Message;

use super::Admin;
use super::error::AdminError;
use crate::cluster_group::ClusterFoundingV1;
use crate::peers::calls::{Call, Callee, Tag};
use crate::peers::connection::PeerError;
use crate::peers::links::Lane;
use crate::shards::SharedLevels;

/// How many times per `level_after` the leader checks whether the level can rise.
const POLLS: u32 = 24;
/// How often a new cluster is checked while its state does not change.
const FOUNDING_POLL: Duration = Duration::from_secs(1);
/// Longest wait for a process to raise its pools. A hung disk is then reported as blocking the
/// rise.
const POOLS_MAX: Duration = Duration::from_secs(2);
const CALL_MAX: Duration = Duration::from_secs(3);

/// Asks a node to raise its pools and to report its feature levels.
#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct LevelAskV1 {
    /// The level to raise the pools to; 0 = only report.
    #[prost(uint32, tag = "1")]
    pools: u32,
}

impl Call for LevelAskV1 {
    const TAG: Tag = Tag::Level;
    const LANE: Lane = Lane::Control;
    type Reply = LevelReportV1;
}

/// A node's report of its feature levels.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct LevelReportV1 {
    /// The highest level that its version supports.
    #[prost(uint32, tag = "1")]
    known: u32,
    /// The highest that its configuration allows.
    #[prost(uint32, tag = "2")]
    level_max: u32,
    /// How long its process has run, in milliseconds.
    #[prost(uint64, tag = "3")]
    running_ms: u64,
    /// The pools that it serves and that have reached the requested level.
    #[prost(message, repeated, tag = "4")]
    pools: Vec<PoolStartV1>,
    /// No older program has served its pools, so it need not wait for `level_after`.
    #[prost(bool, tag = "5")]
    is_new: bool,
}

#[derive(Clone, PartialEq, Message)]
struct PoolStartV1 {
    #[prost(bytes = "vec", tag = "1")]
    pool: Vec<u8>,
    #[prost(uint64, tag = "2")]
    boot: u64,
    #[prost(fixed64, tag = "3")]
    incarnation: u64,
}

fn understand(report: LevelReportV1) -> Result<NodeLevel, PeerError> {
    let mut starts = BTreeMap::new();
    for PoolStartV1 { pool, boot, incarnation } in report.pools {
        let id =
            pool.try_into().map_err(|_| PeerError::Refused("a pool's id is damaged".into()))?;
        starts.insert(PoolId::from_bytes(id), PoolStart { boot_counter: boot, incarnation });
    }
    let (known, level_max) = (Level(report.known), Level(report.level_max));
    Ok(NodeLevel { known, level_max, running_ms: report.running_ms, starts, is_new: report.is_new })
}

/// Asks all nodes to raise their pools to `pools`, and returns their reports. Nodes whose version
/// predates feature levels are not asked.
async fn ask_all(admin: &Admin, pools: Level) -> BTreeMap<NodeId, Option<NodeLevel>> {
    let ask = LevelAskV1 { pools: pools.number() };
    let members = admin.cluster.members();
    let asks = members.all().map(|member| async {
        let node = member.node;
        if node == admin.config.node {
            return (node, understand(admin.answer_level(ask).await).ok());
        }
        let place = node.at(admin.links.identity().shard);
        let Some(peer) = admin.links.peer(place) else { return (node, None) };
        if !peer.known.has(Feature::RaisedLevel) {
            return (node, Some(NodeLevel::of_old_program()));
        }
        let said = admin.links.ask(Callee::shard(place), &ask, CALL_MAX).await.and_then(understand);
        (node, said.ok())
    });
    futures_util::future::join_all(asks).await.into_iter().collect()
}

/// The status of the cluster's feature level.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LevelNow {
    /// The current level, which all nodes support.
    pub level: Level,
    /// The next level, if this version supports one.
    pub next: Option<Level>,
    /// What keeps it from rising.
    pub in_the_way: Vec<InTheWay>,
}

impl Admin {
    /// The cluster's level, and what keeps it from rising.
    pub async fn level(&self) -> LevelNow {
        let level = self.cluster_state().level();
        if level >= Level::NEWEST {
            return LevelNow { level, next: None, in_the_way: Vec::new() };
        }
        let said = ask_all(self, Level::FIRST).await;
        let (next, in_the_way) = self.cluster_state().next_level(&said);
        LevelNow { level, next: Some(next), in_the_way }
    }

    /// Raises the cluster's level now. Does nothing at the newest level that this version supports.
    ///
    /// # Errors
    /// [`AdminError::LevelHeld`] names the nodes in the way.
    pub async fn raise_level(&self) -> Result<(), AdminError> {
        raise(self, Duration::ZERO).await
    }

    /// Raises this shard's pool to a level, unless it has it or a higher one.
    pub(crate) async fn raise_pool(&self, level: Level) -> Result<(), String> {
        if level > Level::NEWEST {
            let known = Level::NEWEST;
            return Err(format!(
                "the cluster is at {level}, and this program knows {known}: install the program that the \
                 other nodes run"
            ));
        }
        self.pool.raise_level(level).await.map_err(|error| error.to_string())?;
        let identity = self.links.identity();
        let start = PoolStart { boot_counter: identity.boot, incarnation: identity.incarnation };
        let now = (identity.pool, start, self.pool.level());
        self.levels.0.send_if_modified(|shared| {
            shared.has_old_pool |= !self.is_new;
            shared.pools.insert(identity.shard, now).is_none_or(|before| before != now)
        });
        Ok(())
    }

    /// Keeps this shard's pool at the level that the cluster has or is about to have.
    pub(crate) async fn run_pool_level(self: Rc<Self>) {
        let mut asked = self.levels.0.subscribe();
        let mut changes = self.cluster.changes();
        loop {
            changes.seen();
            let wanted = asked.borrow_and_update().wanted.max(self.cluster.state().level());
            if let Err(problem) = self.raise_pool(wanted).await {
                return tracing::error!(%wanted, problem, "can't raise the pool to the cluster's feature level");
            }
            tokio::select! {
                biased;
                changed = asked.changed() => if changed.is_err() { return },
                going_on = changes.next() => if !going_on { return },
            }
        }
    }

    /// Raises as many of this process's pools as it can to the requested level, and reports the
    /// result.
    pub(crate) async fn answer_level(&self, ask: LevelAskV1) -> LevelReportV1 {
        let level = Level::from_number(ask.pools).min(Level::NEWEST);
        self.levels.want(level);
        let mut shared = self.levels.0.subscribe();
        let all = |shared: &SharedLevels| shared.pools.values().all(|&(_, _, now)| now >= level);
        tokio::select! {
            biased;
            _ = shared.wait_for(all) => {}
            () = self.env.sleep(POOLS_MAX) => {}
        }
        let shared = self.levels.0.borrow();
        let pools = shared.pools.values().filter(|&&(_, _, now)| now >= level);
        let pools = pools.map(|(pool, start, _)| PoolStartV1 {
            pool: pool.as_bytes().to_vec(),
            boot: start.boot_counter,
            incarnation: start.incarnation,
        });
        LevelReportV1 {
            known: Level::NEWEST.0,
            level_max: self.config.level_max.0,
            running_ms: self.env.now().since(self.begun).as_millis() as u64,
            pools: pools.collect(),
            is_new: self.config.level_at_founding && (!shared.has_old_pool || self.is_founder()),
        }
    }

    /// On the cluster group's leader, raises the level automatically some time after the last
    /// upgrade.
    pub(crate) async fn run_cluster_level(self: Rc<Self>) {
        let (env, after) = (&self.env, self.config.level_after);
        let after_updates = async {
            loop {
                env.sleep(after / POLLS).await;
                if self.leads_cluster()
                    && let Err(error) = raise(&self, after).await
                {
                    tracing::debug!(%error, "the feature level does not rise yet");
                }
            }
        };
        futures_util::future::join(self.rise_at_founding(), after_updates).await;
    }

    /// Whether this program has formatted the node, for a cluster that has not risen yet. Unlike
    /// `is_new`, that outlasts restarts.
    fn is_founder(&self) -> bool {
        let founding = self.cluster.group().map(|group| ClusterFoundingV1::of(group.replica()));
        founding.is_some_and(|it| it.known == Level::NEWEST.0)
            && self.cluster_state().level() == Level::FIRST
    }

    fn leads_cluster(&self) -> bool {
        self.cluster.group().is_some_and(|group| group.leading_term().is_some())
    }

    /// Raises the level of a new cluster as soon as all its nodes are there. Returns once the level
    /// has risen, or the cluster has turned out not to be new.
    async fn rise_at_founding(&self) {
        let mut changes = self.cluster.changes();
        let may_rise = self.config.level_at_founding && self.config.level_max > Level::FIRST;
        let is_new = self.is_new || self.is_founder();
        while may_rise && is_new && self.cluster_state().level() == Level::FIRST {
            changes.seen();
            let is_complete = self
                .cluster
                .members()
                .all()
                .all(|member| self.cluster_state().pools_on(member.node).next().is_some());
            if is_complete && self.leads_cluster() {
                let said = ask_all(self, Level::FIRST).await;
                let founding = self.cluster_state().founding(&said);
                match founding {
                    Founding::Over => return,
                    Founding::Incomplete => {}
                    Founding::Complete => {
                        if let Err(error) = raise(self, self.config.level_after).await {
                            tracing::debug!(%error, "the new cluster does not rise yet");
                        }
                    }
                }
            }
            if timeout(&self.env, FOUNDING_POLL, changes.next()).await == Some(false) {
                return;
            }
        }
    }

    /// Fails unless the cluster's level allows `feature`. `what` names it for the user.
    pub(super) async fn need(
        &self,
        feature: Feature,
        what: &'static str,
    ) -> Result<(), AdminError> {
        let has_it = |state: &ClusterState| state.level().has(feature);
        if has_it(&self.cluster_state()) {
            return Ok(());
        }
        // This node may be behind, or a new cluster about to rise.
        self.hear_all().await?;
        let said = ask_all(self, Level::FIRST).await;
        let in_the_way = self.cluster_state().in_the_way_of(feature.since(), &said);
        let rises = in_the_way.is_empty() && self.cluster_state().founding(&said) != Founding::Over;
        let patience = if rises { CALL_MAX } else { Duration::ZERO };
        if self.cluster.until(&self.env, patience, has_it).await {
            return Ok(());
        }
        let level = self.cluster_state().level();
        Err(AdminError::LevelTooLow { what, needed: feature.since(), level, in_the_way })
    }
}

/// Has all nodes raise their pools to `pools`. Returns the next level and the nodes' reports,
/// unless a node blocks the rise.
async fn all_ready(
    admin: &Admin,
    pools: Level,
) -> Result<(Level, BTreeMap<NodeId, Option<NodeLevel>>), AdminError> {
    let said = ask_all(admin, pools).await;
    let (to, in_the_way) = admin.cluster.state().next_level(&said);
    match in_the_way.is_empty() {
        true => Ok((to, said)),
        false => Err(AdminError::LevelHeld { to, in_the_way }),
    }
}

/// Raises the level if every node has been up for at least `running`, or the cluster is new.
async fn raise(admin: &Admin, running: Duration) -> Result<(), AdminError> {
    if admin.cluster.state().level() >= Level::NEWEST {
        return Ok(());
    }
    // Raise no pool while any node blocks the rise: a node may still have to be downgraded.
    let (to, said) = all_ready(admin, Level::FIRST).await?;
    let is_young = |it: &NodeLevel| u128::from(it.running_ms) < running.as_millis();
    let is_new = admin.cluster.state().founding(&said) == Founding::Complete;
    // A founder that registered after the rise would be recorded without its vote at first.
    let is_late = |&node: &NodeId| !running.is_zero() && admin.cluster.state().node(node).is_none();
    if said.keys().any(is_late) || !is_new && said.values().flatten().any(is_young) {
        return Ok(());
    }
    let (still, said) = all_ready(admin, to).await?;
    let (to, starts) =
        (to.min(still), said.into_values().flatten().flat_map(|it| it.starts).collect());
    match admin.cluster.propose(&Command::RaiseLevel { to, starts }).await? {
        Reply::Refused(refusal) => Err(refusal.into()),
        _ => {
            tracing::info!(%to, "the cluster has risen to a feature level");
            Ok(())
        }
    }
}
