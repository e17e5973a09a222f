//! Whether the cluster has accepted this start of the pool: announcing it, and stopping when it is
//! refused.
//!
//! A refused node stops all its groups. It votes for nothing and serves nothing, but stays up and
//! reports the reason.
//!
//! Marks reveal a pool that was rolled back (hazard **amnesia**, `ballast_cluster::lineage`). If
//! they changed only at a start, a copy taken since then would pass for the pool itself. So the
//! pool periodically offers a new mark under a new boot counter, as if it had restarted, and the
//! cluster refuses any older copy. Leaders detect a shorter rollback, as long as one that saw the
//! lost entries acknowledged still runs (`crates/node/src/groups/damage/forgotten.rs`).

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use ballast_block::{Level, PoolId, ShardId};
use ballast_cluster::pools::{PoolCommand, PoolError};
use ballast_cluster::{
    ClusterState, Command, NodeBooted, Past, Pool, PoolStart, PoolState, RegisterNode, Reply,
};
use ballast_env::knobs::Knob;

use crate::cluster_group::ClusterFoundingV1;
use crate::context::marks_of;
use crate::groups::Groups;
use crate::groups::report::pool_space;
use crate::peers::admission::{OUTLIVED, is_outlived, superseded};

const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// Pause before a start that the cluster group refused is announced again.
const REFUSED_PAUSE: Duration = Duration::from_secs(1);
/// How long a refused pool waits to hear of a rise of the feature level.
const RISE_LAG_MAX: Duration = Duration::from_millis(500);
/// Longest wait of an accepted start for [`is_vote_recorded`].
const VOTE_RECORD_MAX: Duration = Duration::from_secs(2);

/// Minimum interval between two marks of a pool. A mark costs an entry in the cluster group's log
/// and eight block reads and writes.
const INTERVAL_MIN: Duration = Duration::from_mins(1);

/// The interval grows by this much per pool, so that the whole cluster renews at most one mark a
/// second.
const INTERVAL_PER_POOL: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(in crate::groups) struct Registration {
    state: RefCell<RegistrationState>,
    /// A later start of this pool, as reported to this process by the cluster group.
    later_start: Cell<Option<PoolStart>>,
    /// Why the cluster group last refused this start. The node keeps retrying.
    not_accepted: RefCell<Option<String>>,
}

impl Registration {
    /// Returns whether the reason is new.
    fn note_not_accepted(&self, reason: &str) -> bool {
        self.not_accepted.replace(Some(reason.to_owned())).as_deref() != Some(reason)
    }
}

/// The state only ever advances to a later variant.
#[derive(Default, PartialEq, Eq)]
enum RegistrationState {
    /// Volumes with several replicas serve already, but no replica is created or removed.
    #[default]
    Unannounced,
    Accepted,
    Refused(String),
}

/// Registers this node, and this start of its pool, with the cluster.
pub(super) async fn announce(groups: &Rc<Groups>) {
    let own = groups.links.identity();
    if own.is_stand_in {
        // Its grant was its announcement.
        if groups.cluster.state().node(own.node).is_some_and(|node| node.stand_in == own.member) {
            groups.registration.state.replace(RegistrationState::Accepted);
        }
        return;
    }
    // While the cluster waits for its migration, the start is announced and not yet accepted.
    let awaits_first_rise = groups.cluster.awaits_first_rise();
    if !may_announce(groups) || awaits_first_rise && knows_this_start(groups) {
        return;
    }
    if groups.pool.level() < groups.cluster.state().level() {
        // The pool is still being raised, and the cluster accepts no new pool below its own level.
        return groups.env.sleep(RETRY_PAUSE).await;
    }
    let identity = groups.links.identity();
    let known = groups.cluster.state().pool(identity.pool).map(|pool| pool.shard);
    if let Some(known) = known.filter(|&known| known != identity.shard) {
        // The cluster would refuse this too. Detected here, the refusal is permanent.
        let (pool, reported) = (identity.pool, identity.shard);
        let refusal = PoolError::PoolShardDiffers { pool, known, reported };
        return groups.refuse(&refusal.to_string());
    }
    if is_stranger(groups) {
        return keep_out(groups).await;
    }
    // A joined node is registered already. Its address counts only once its pool is accepted.
    let registers = groups.config.lists_nodes() || is_creating(groups);
    // The first handshake with a peer may raise the pool, so read its level only after registering.
    if registers && !is_taken(groups, &registration(groups)).await
        || !is_taken(groups, &booted(groups)).await
    {
        return;
    }
    // An older state may list replicas of the pool that this one replaced. Created here, they would
    // be voters that have forgotten everything (hazard **amnesia**).
    if !knows_this_start(groups) {
        tracing::debug!("accepted, but not known here yet");
        return groups.env.sleep(RETRY_PAUSE).await;
    }
    if awaits_first_rise {
        groups.registration.not_accepted.take();
        return;
    }
    groups
        .cluster
        .until(&groups.env, VOTE_RECORD_MAX, |state| is_vote_recorded(groups, state))
        .await;
    if let Err(error) = groups.pool.settle_lineage().await {
        tracing::error!(%error, "cannot record that the cluster accepted this start of the pool");
        return;
    }
    if groups.refusal().is_some() {
        // A peer refused the pool while this waited for the disk.
        return;
    }
    groups.registration.state.replace(RegistrationState::Accepted);
    groups.registration.not_accepted.take();
    tracing::info!(node = %identity.node, "node is part of the cluster");
}

/// A founder votes from its first start, and the leader records that just after the founder has
/// registered. Until then, the checks that count the voters in `state` would leave the founder out.
fn is_vote_recorded(groups: &Groups, state: &ClusterState) -> bool {
    let Some((group, node)) = groups.cluster.group().zip(state.node(groups.config.node)) else {
        return true;
    };
    let members = group.replica().last_membership();
    node.votes || !members.voter_ids().any(|id| id == node.cluster_member().0)
}

/// Whether this is a further pool that holds replicas, and that the cluster does not know.
///
/// Only a first pool tells two clusters with one id apart. The wrong one would accept any other as
/// new, after which its own cluster refuses it. A recovery may really have lost a pool's record.
fn is_stranger(groups: &Groups) -> bool {
    let state = groups.cluster.state();
    groups.shard != ShardId(0)
        && state.pool(groups.pool.id()).is_none()
        && state.generation() == 1
        && !groups.pool.replicas().is_empty()
}

/// Not for good: this copy of the state may only be behind.
async fn keep_out(groups: &Groups) {
    if groups.cluster.state().node(groups.config.node).is_some() {
        let reason = format!(
            "pool {} holds replicas, but is unknown to this cluster. If this persists, the pool \
             was abandoned, or belongs to another cluster with the same `cluster` setting. The \
             pool is left unchanged (docs/guide/trouble.md)",
            groups.pool.id()
        );
        if groups.registration.note_not_accepted(&reason) {
            tracing::warn!(reason, "the cluster has not accepted this pool yet");
        }
    }
    groups.env.sleep(RETRY_PAUSE).await;
}

/// Whether `cluster create` has made this pool, and the new cluster has yet to accept it.
pub(super) fn is_creating(groups: &Groups) -> bool {
    let founding = groups.cluster.group().map(|group| ClusterFoundingV1::of(group.replica()));
    founding.is_some_and(|founding| founding.creation != 0 && !founding.nodes.is_empty())
        && groups.pool.lineage().settled_boot == 0
}

/// Of a machine that joins, only the first pool announces itself before the cluster has the node.
/// Another machine may be joining under the same name, and only the accepted one gets the state.
fn may_announce(groups: &Groups) -> bool {
    groups.config.lists_nodes()
        || groups.cluster.member().is_some()
        || groups.cluster.state().node(groups.config.node).is_some()
}

fn registration(groups: &Groups) -> Command {
    let members = groups.cluster.members();
    let own = members.get(groups.config.node).expect("a node is its own member");
    Command::RegisterNode(RegisterNode {
        node: own.node,
        name: own.name.clone(),
        peer_address: own.peer_address.to_string(),
        labels: groups.config.labels.clone(),
    })
}

/// Corrects this node's address and labels in the state. An earlier start's may be applied last.
pub(super) async fn keep_registered(groups: &Groups) {
    let Some(own) = groups.config.own().filter(|_| groups.cluster.member().is_some()) else {
        return;
    };
    let differs = groups.cluster.state().node(own.node).is_some_and(|node| {
        node.peer_address != own.peer_address.to_string() || node.labels != groups.config.labels
    });
    if differs && groups.cluster.propose(&registration(groups)).await != Ok(Reply::Done) {
        groups.env.sleep(REFUSED_PAUSE).await;
    }
}

/// Whether the cluster's level is above `level`. A new cluster rises while its nodes start, and
/// refuses the starts that the rise has overtaken. Those are repeated once their pools are raised.
async fn has_risen_above(groups: &Groups, level: Level) -> bool {
    let has_risen = groups.cluster.until(&groups.env, RISE_LAG_MAX, |state| state.level() > level);
    // A node that joins gets no state yet, and hears of the level only in a handshake.
    level < Level::NEWEST && (has_risen.await || groups.pool.level() > level)
}

/// Proposes one step of the announcement, and returns whether the cluster accepted it. Pauses first
/// if the caller has to retry.
async fn is_taken(groups: &Rc<Groups>, command: &Command) -> bool {
    let level = groups.pool.level();
    let pause = match groups.cluster.propose(command).await {
        Ok(Reply::Done) => return true,
        Ok(Reply::Refused(_)) if has_risen_above(groups, level).await => Duration::ZERO,
        Ok(Reply::PoolOlder { known }) => {
            // Retry with `known` attached. That proves that the report comes from a live process,
            // and is not a delayed one from an earlier start.
            let boot = groups.links.identity().boot;
            tracing::error!(?known, boot, "the cluster has recorded a later start of this pool");
            groups.registration.later_start.set(Some(known));
            RETRY_PAUSE
        }
        Ok(Reply::PoolRolledBack { pool, known, reported, .. }) => {
            let reason = format!(
                "pool {pool} has been rolled back: the cluster accepted start {known}, but the \
                 pool now reports start {reported}. Replace the pool with `ballastctl pool \
                 replace`"
            );
            groups.refuse(&reason);
            return false;
        }
        Ok(reply) => {
            let reason = match reply {
                Reply::Refused(refusal) => refusal.to_string(),
                other => format!("{other:?}"),
            };
            if groups.registration.note_not_accepted(&reason) {
                tracing::error!(reason, "the cluster refuses this node");
            }
            REFUSED_PAUSE
        }
        Err(error) => {
            tracing::debug!(%error, "can't announce this node yet");
            RETRY_PAUSE
        }
    };
    groups.env.sleep(pause).await;
    false
}

fn booted(groups: &Groups) -> Command {
    let identity = groups.links.identity();
    Command::Pool(PoolCommand::Booted(NodeBooted {
        node: identity.node,
        pool: identity.pool,
        boot_counter: identity.boot,
        incarnation: identity.incarnation,
        space: pool_space(groups.pool.space()),
        settled: identity.marks.settled,
        settled_boot: identity.marks.settled_boot,
        offered: identity.marks.offered,
        member: identity.member,
        shard: identity.shard,
        told: groups.registration.later_start.get(),
        level: groups.pool.level(),
    }))
}

/// Whether the local cluster state includes this start of the pool, and so every earlier decision.
fn knows_this_start(groups: &Groups) -> bool {
    let own = groups.links.identity();
    knows(&groups.cluster.state(), own.pool, (own.boot, own.incarnation))
}

/// Whether `state` records this `start` (boot counter, incarnation) of the pool.
pub(super) fn knows(state: &ClusterState, pool: PoolId, start: (u64, u64)) -> bool {
    state.pool(pool).is_some_and(|known| (known.boot_counter, known.incarnation) == start)
}

/// Stops an accepted node once the cluster records a later start of its pool.
pub(super) fn check_is_latest(groups: &Rc<Groups>) {
    let own = groups.links.identity();
    let known = groups.cluster.state().pool(own.pool).copied();
    let is_later = |known: &Pool| {
        let other = known.incarnation != own.incarnation;
        known.boot_counter > own.boot || known.boot_counter == own.boot && other
    };
    if groups.is_accepted() && known.as_ref().is_some_and(is_later) {
        groups.refuse(&superseded(own.pool));
    } else if own.is_stand_in && is_outlived(&groups.cluster.state(), &own) {
        groups.refuse(OUTLIVED);
    }
}

impl Groups {
    pub(crate) fn is_accepted(&self) -> bool {
        *self.registration.state.borrow() == RegistrationState::Accepted
    }

    /// Why the cluster has refused this pool for good, if it has.
    pub(crate) fn refusal(&self) -> Option<String> {
        match &*self.registration.state.borrow() {
            RegistrationState::Refused(reason) => Some(reason.clone()),
            RegistrationState::Unannounced | RegistrationState::Accepted => None,
        }
    }

    pub(crate) fn not_accepted(&self) -> Option<String> {
        self.registration.not_accepted.borrow().clone()
    }

    /// Whether peers would admit this shard as the pool that the cluster has there. A report that
    /// another shard passes on has seen no handshake.
    pub fn is_known_pool(&self) -> bool {
        let own = self.links.identity();
        let is_own = |known: &Pool| {
            (known.place(), self.refusal()) == (own.place(), None)
                && known.state != PoolState::Lost
                && known.past_of(own.boot, own.incarnation, own.marks) != Past::RolledBack
        };
        self.cluster.state().pool(own.pool).is_some_and(is_own)
    }

    /// Records in the cluster state that a peer's pool is lost, so that every node shows it. The
    /// refused peer can't report that itself.
    pub(crate) fn declare_lost(self: &Rc<Self>, pool: &Pool) {
        let (cluster, pool) = (self.cluster.clone(), *pool);
        self.env.spawn(async move {
            let id = pool.id;
            match cluster.report_pool(&pool, PoolState::Lost).await {
                Ok(_) => {
                    tracing::error!(pool = %id, node = %pool.node, "the pool was rolled back, and is declared lost")
                }
                // The peer will reconnect and be refused again, which retries this.
                Err(error) => tracing::debug!(pool = %id, %error, "loss of a pool not noted yet"),
            }
        });
    }

    /// Stops all groups and links, because the cluster has permanently refused this node's pool.
    pub(crate) fn refuse(self: &Rc<Self>, reason: &str) {
        if self.refusal().is_some() {
            return;
        }
        tracing::error!(node = %self.config.node, pool = %self.links.identity().pool, reason,
            "REFUSED: this pool is excluded from the cluster, and neither votes nor serves I/O");
        self.registration.state.replace(RegistrationState::Refused(reason.to_owned()));
        self.stopping.send_replace(true);
        let groups = self.clone();
        self.env.spawn(async move {
            groups.links.hang_up();
            groups.stop().await;
        });
    }

    pub(crate) async fn run_renewal(self: Rc<Self>) {
        loop {
            let env = &self.env;
            let pools = u32::try_from(self.cluster.state().pools().count()).unwrap_or(u32::MAX);
            let pause = INTERVAL_MIN.max(INTERVAL_PER_POOL.saturating_mul(pools));
            let pause = Duration::from_millis(env.knob(Knob::RenewalMs, pause.as_millis() as u64));
            // Jitter, so that nodes that started together do not renew together.
            env.sleep(pause.mul_f64(0.75 + (env.random_u64() % 1000) as f64 / 2000.0)).await;
            if self.refusal().is_some() {
                return;
            }
            if self.is_accepted() {
                renew(&self).await;
            }
        }
    }
}

/// Offers a new mark and settles it. An unconfirmed mark stays on offer, even across a restart,
/// because the cluster may have recorded it.
async fn renew(groups: &Rc<Groups>) {
    let boot = match groups.pool.offer_mark().await {
        Ok(boot) => boot,
        // The pool has failed, so the node is about to exit.
        Err(error) => return tracing::debug!(%error, "no new mark"),
    };
    // Update the handshake first, so that it never looks older than the cluster's record.
    groups.links.renew_identity(boot, marks_of(&groups.pool));
    let answer = groups.cluster.propose(&booted(groups)).await;
    if !matches!(answer, Ok(Reply::Done)) {
        return tracing::debug!(?answer, "new mark not settled yet");
    }
    // If the pool's marks were ahead of this node's cluster state, a recovery from that state would
    // refuse the pool.
    if !knows_this_start(groups) {
        return tracing::debug!("new mark not settled: it is not heard of here yet");
    }
    if let Err(error) = groups.pool.settle_lineage().await {
        tracing::debug!(%error, "new mark not settled");
    }
}
