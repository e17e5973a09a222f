//! Makes this node what the cluster group says it should be, again and again.
//!
//! Each step is idempotent and looks at what is there: a crash between any two is made good by the
//! next round. A replica is made only while the cluster knows it as "creating", so a pool that
//! lost one never makes it anew under the same id (hazard F5).

use std::collections::BTreeMap;
use std::rc::{Rc, Weak};
use std::time::Duration;

use ballast_block::{NodeId, PoolId, ReplicaId, ShardId};
use ballast_cluster::{
    ClusterState, Command, NodeBooted, PoolSpace, Refusal, RegisterNode, Replica, ReplicaState,
    Reply, Volume, VolumePhase,
};
use ballast_env::Env;
use ballast_env::clock::timeout;
use ballast_volume::family::Family;
use ballast_volume::state::FoundingV1;

use crate::admission;
use crate::cluster_group::cluster_replica;
use crate::forming;
use crate::leases;
use crate::node::Inner;
use crate::report;
use crate::successor;

/// How long a round waits for a change of the cluster's state before it looks anyway.
const ROUND_MAX: Duration = Duration::from_secs(1);
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// How long a start waits for what peers know of last writes; then the rounds go on with it.
const PEERS_THERE_MAX: Duration = Duration::from_secs(1);

pub(crate) async fn run<E: Env>(node: Weak<Inner<E>>) {
    let Some(inner) = node.upgrade() else { return };
    start_existing(&inner).await;
    form_cluster(&inner).await;
    let mut changes = inner.cluster.changes();
    drop(inner);
    loop {
        let Some(inner) = node.upgrade() else { return };
        let env = inner.env.clone();
        changes.seen();
        admission::check_is_latest(&inner);
        if inner.refused.borrow().is_some() {
            return;
        }
        if !inner.announced.get() {
            // What was in doubt when no peer was there yet.
            start_existing(&inner).await;
            announce(&inner).await;
        }
        if inner.announced.get() {
            round(&inner).await;
        }
        drop(inner);
        tokio::select! {
            biased;
            going_on = changes.next() => if !going_on {
                // Shard 0 has ended: nobody knows what this one should be any more.
                let Some(inner) = node.upgrade() else { return };
                return admission::refused(&inner, "shard 0 of this node takes no part any more");
            },
            () = env.sleep(ROUND_MAX) => {}
        }
    }
}

/// What is on the pool runs at once: it needs no quorum of the cluster group to serve. But a family
/// with one replica has no peer that would stop a pool which went back in time: it waits until the
/// cluster has accepted the pool.
async fn start_existing<E: Env>(inner: &Rc<Inner<E>>) {
    let known = inner.cluster.state().pool(inner.pool.id()).map(|pool| pool.shard);
    if known != Some(inner.shard()) {
        // It is new, or configured for another shard than it was; the cluster will say.
        return;
    }
    let mut in_doubt = Vec::new();
    for replica in inner.pool.replicas() {
        let family = replica.family();
        let is_running = inner.families.borrow().contains_key(&family);
        if family == ballast_block::FamilyId::CLUSTER || is_running {
            continue;
        }
        // A member joins in only once its creation was confirmed; that may not be known here yet.
        let (known, alone) = {
            let state = inner.cluster.state();
            let known = state.replica(replica.id()).map(|replica| replica.state);
            (known, state.replicas_of(family).count() < 2)
        };
        if known == Some(ReplicaState::Ready) && !alone {
            inner.start_family(replica.clone()).await;
            if replica.doubtful_entry().is_some() {
                in_doubt.push(replica);
            }
        }
    }
    // Links to those who know are being made.
    let end = inner.env.now().after(PEERS_THERE_MAX);
    while !in_doubt.is_empty() && inner.env.now() < end {
        inner.env.sleep(RETRY_PAUSE).await;
        for replica in &in_doubt {
            inner.start_family(replica.clone()).await;
        }
        in_doubt.retain(|replica| replica.doubtful_entry().is_some());
    }
}

async fn form_cluster<E: Env>(inner: &Rc<Inner<E>>) {
    let Some(cluster) = inner.cluster.member() else { return };
    let lowest = inner.config.founders.iter().map(|founder| founder.node).min();
    let own = cluster.group().replica().id();
    // A replacement joins the group that there is.
    if lowest == Some(inner.config.node) && own == cluster_replica(inner.config.node) {
        let _ = cluster.form().await;
    }
}

/// Tells the cluster that this node is there, with this start of its pool.
async fn announce<E: Env>(inner: &Rc<Inner<E>>) {
    let Some(own) = inner.config.own() else { return };
    if inner.pool.level() < inner.cluster.state().level() {
        // It is rising; the cluster takes no new pool below its own level.
        return inner.env.sleep(RETRY_PAUSE).await;
    }
    let register = Command::RegisterNode(RegisterNode {
        node: own.node,
        name: own.name.clone(),
        peer_address: own.peer_address.to_string(),
        labels: BTreeMap::new(),
    });
    let identity = inner.links.identity();
    let known = inner.cluster.state().pool(identity.pool).map(|pool| pool.shard);
    if let Some(known) = known.filter(|&known| known != identity.shard) {
        // The cluster would say the same, in words only: told here, it is a refusal for ever.
        let (pool, reported) = (identity.pool, identity.shard);
        let refusal = Refusal::PoolShardDiffers { pool, known, reported };
        return admission::refused(inner, &refusal.to_string());
    }
    // The pool may rise with the first word from a peer: its level is looked up after that.
    if !is_taken(inner, &register).await || !is_taken(inner, &booted(inner)).await {
        return;
    }
    // Older states may name replicas of a pool that this one replaced; made here, they would be
    // voters that have forgotten everything (hazard F5).
    if !knows_this_start(inner) {
        tracing::debug!("accepted, but not known here yet");
        return inner.env.sleep(RETRY_PAUSE).await;
    }
    if let Err(error) = inner.pool.settle_lineage().await {
        tracing::error!(%error, "the cluster's word on this start can't be kept");
        return;
    }
    inner.announced.set(true);
    inner.not_accepted.take();
    tracing::info!(node = %own.node, "node is part of the cluster");
}

/// Tells the cluster of this node. False after a pause if it has to be told again, or is refused.
async fn is_taken<E: Env>(inner: &Rc<Inner<E>>, command: &Command) -> bool {
    let pause = match inner.cluster.propose(command).await {
        Ok(Reply::Done) => return true,
        Ok(Reply::PoolOlder { known }) => {
            // This process lives: said again, it is no late report of an earlier one.
            let boot = inner.links.identity().boot;
            tracing::error!(?known, boot, "the cluster knows a later start of this pool");
            inner.told.set(Some(known));
            RETRY_PAUSE
        }
        Ok(Reply::PoolRolledBack { pool, known, reported, .. }) => {
            let reason = format!(
                "pool {pool} was accepted with start {known} and says {reported} now: it has been \
                 rolled back; replace it: `ballastctl pool replace`"
            );
            admission::refused(inner, &reason);
            return false;
        }
        Ok(reply) => {
            let reason = match reply {
                Reply::Refused(refusal) => refusal.to_string(),
                other => format!("{other:?}"),
            };
            if inner.not_accepted.replace(Some(reason.clone())).as_ref() != Some(&reason) {
                tracing::error!(reason, "the cluster does not take this node");
            }
            ROUND_MAX
        }
        Err(error) => {
            tracing::debug!(%error, "can't announce this node yet");
            RETRY_PAUSE
        }
    };
    inner.env.sleep(pause).await;
    false
}

/// The report of this start.
pub(crate) fn booted<E: Env>(inner: &Inner<E>) -> Command {
    let identity = inner.links.identity();
    Command::NodeBooted(NodeBooted {
        node: identity.node,
        pool: identity.pool,
        boot_counter: identity.boot,
        incarnation: identity.incarnation,
        space: space(inner),
        settled: identity.marks.settled,
        settled_boot: identity.marks.settled_boot,
        offered: identity.marks.offered,
        member: Some(identity.member).filter(|&member| member != ReplicaId(0)),
        shard: identity.shard,
        told: inner.told.get(),
        level: inner.pool.level(),
    })
}

/// Whether the state here has this start of the pool, and so all that was decided before it.
pub(crate) fn knows_this_start<E: Env>(inner: &Inner<E>) -> bool {
    let own = inner.links.identity();
    knows(&inner.cluster.state(), own.pool, (own.boot, own.incarnation))
}

/// `start`: its boot counter and its incarnation.
fn knows(state: &ClusterState, pool: PoolId, start: (u64, u64)) -> bool {
    state.pool(pool).is_some_and(|known| (known.boot_counter, known.incarnation) == start)
}

fn space<E: Env>(inner: &Inner<E>) -> PoolSpace {
    report::pool_space(inner.pool.space())
}

async fn round<E: Env>(inner: &Rc<Inner<E>>) {
    let own = {
        let (node, shard) = (inner.config.node, inner.shard());
        own_replicas(&inner.cluster.state(), node, shard, inner.pool.id())
    };
    for (replica, volume) in own {
        match (replica.state, volume) {
            (ReplicaState::Creating, Some(volume)) => create(inner, &replica, &volume).await,
            (ReplicaState::Ready, Some(volume)) => keep(inner, &replica, &volume).await,
            (ReplicaState::Removing, _) => remove(inner, &replica).await,
            (ReplicaState::Lost, _) => stop_lost(inner, &replica).await,
            _ => {}
        }
    }
    report_pool(inner).await;
}

/// What the state wants on this pool. What it has on others of this shard is not ours to make: they
/// were here before this one.
fn own_replicas(
    state: &ClusterState,
    node: NodeId,
    shard: ShardId,
    pool: PoolId,
) -> Vec<(Replica, Option<Volume>)> {
    let on_shard = state.replicas_on_shard(node, shard);
    let own = on_shard.filter(|replica| replica.pool == pool).cloned();
    own.map(|replica| {
        let volume = state.volume_of_family(replica.family).cloned();
        (replica, volume)
    })
    .collect()
}

async fn report_pool<E: Env>(inner: &Rc<Inner<E>>) {
    let now = space(inner);
    let pool = inner.links.identity().pool;
    let worth = {
        let state = inner.cluster.state();
        state.pool(pool).filter(|known| known.space.worth_reporting(&now)).map(|known| known.state)
    };
    if let Some(state) = worth {
        let _ = inner.cluster.propose(&Command::ReportPool { pool, space: now, state }).await;
    }
}

async fn create<E: Env>(inner: &Rc<Inner<E>>, replica: &Replica, volume: &Volume) {
    // The one that this one replaces takes no part any more. Its data stays for the time being.
    stop_others(inner, replica).await;
    let founding = FoundingV1 { name: volume.name.clone(), size: volume.founded_bytes };
    let made = async {
        inner.make_replica(replica.id, replica.family, volume.id, founding).await?;
        forming::begin_log(inner, replica).await.map_err(|error| error.to_string())
    };
    match made.await {
        Ok(()) => {
            let _ = inner.cluster.propose(&Command::ReplicaReady { replica: replica.id }).await;
        }
        Err(reason) => tracing::error!(replica = %replica.id, reason, "replica can't be made"),
    }
}

async fn keep<E: Env>(inner: &Rc<Inner<E>>, replica: &Replica, volume: &Volume) {
    stop_others(inner, replica).await;
    let running = inner.families.borrow().contains_key(&replica.family);
    if !running {
        match inner.pool.replica(replica.id) {
            Some(stored) => inner.start_family(stored).await,
            // It may have voted and acknowledged: under its id it is never made anew.
            None => return successor::of_missing(inner, replica, volume).await,
        }
    }
    successor::free_predecessors(inner, replica).await;
    if volume.phase == VolumePhase::Creating {
        forming::form(inner, replica).await;
    }
    bring_up(inner, volume).await;
}

/// Stops the family's member if it is one that this replica has taken the place of.
async fn stop_others<E: Env>(inner: &Rc<Inner<E>>, replica: &Replica) {
    let running = inner.families.borrow().get(&replica.family).cloned();
    if let Some(member) = running.filter(|it| it.group().replica().id() < replica.id) {
        inner.families.borrow_mut().remove(&replica.family);
        member.stop().await;
    }
}

/// The family's own log decides on the size that writes are checked against, and under which leases
/// they are taken.
async fn bring_up<E: Env>(inner: &Rc<Inner<E>>, volume: &Volume) {
    let family = inner.families.borrow().get(&volume.family).cloned();
    let leads = |family: &Family<E>| family.group().leading_term().is_some();
    let Some(family) = family.filter(leads) else { return };
    // A group that commits nothing must not keep the other volumes waiting.
    if let Some(Err(error)) = timeout(&inner.env, ROUND_MAX, leases::bring_up(inner, &family)).await
    {
        tracing::debug!(volume = volume.name, %error, "can't take size and leases over yet");
    }
}

/// A lost replica must not vote or acknowledge any more; its data stays, for people to look at.
async fn stop_lost<E: Env>(inner: &Rc<Inner<E>>, replica: &Replica) {
    let member = inner.families.borrow_mut().remove(&replica.family);
    if let Some(member) = member {
        tracing::error!(replica = %replica.id, "the cluster calls this replica lost: stopped");
        member.stop().await;
    }
}

async fn remove<E: Env>(inner: &Rc<Inner<E>>, replica: &Replica) {
    // With those that it took the place of, if they are still here.
    let mut ids: Vec<_> =
        inner.pool.replicas().iter().map(|one| (one.family(), one.id())).collect();
    ids.retain(|(family, id)| *family == replica.family && *id <= replica.id);
    for (family, id) in ids {
        if let Err(reason) = inner.remove_replica(family, id).await {
            return tracing::error!(replica = %id, reason, "replica can't be removed");
        }
    }
    let _ = inner.cluster.propose(&Command::ReplicaRemoved { replica: replica.id }).await;
}

#[cfg(test)]
mod tests {
    use ballast_block::{ClusterId, Level, VolumeId};
    use ballast_cluster::CreateVolume;

    use super::*;

    const NODE: NodeId = NodeId(1);

    fn pool(number: u8) -> PoolId {
        PoolId::from_bytes([number; 16])
    }

    /// A start of a node with a pool on shard 1: its boot counter and its incarnation.
    fn boots(state: &mut ClusterState, node: NodeId, number: u8, start: (u64, u64)) {
        let (boot_counter, incarnation) = start;
        let space = PoolSpace { capacity_bytes: 1 << 30, used_bytes: 0 };
        let booted = Command::NodeBooted(NodeBooted {
            node,
            pool: pool(number),
            shard: ShardId(1),
            boot_counter,
            incarnation,
            space,
            settled: 0,
            settled_boot: 0,
            offered: 0,
            member: None,
            told: None,
            level: Level::FIRST,
        });
        assert_eq!(state.apply(booted), Reply::Done);
    }

    /// Three nodes with a pool each, and a volume whose replicas are to be made there.
    fn older() -> ClusterState {
        let mut state = ClusterState::new(ClusterId::from_bytes([1; 16]));
        for number in 1..=3 {
            let node = NodeId(number.into());
            let register = RegisterNode {
                node,
                name: format!("n{number}"),
                peer_address: format!("10.0.0.{number}:7100"),
                labels: BTreeMap::new(),
            };
            assert_eq!(state.apply(Command::RegisterNode(register)), Reply::Done);
            boots(&mut state, node, number, (1, 100));
        }
        let create = CreateVolume {
            volume: VolumeId::from_bytes([1; 16]),
            name: "first".to_owned(),
            size_bytes: 16 << 20,
            replicas: 3,
            created_at_ms: 0,
            preferred: Vec::new(),
            absent: Vec::new(),
        };
        state.apply(Command::CreateVolume(create));
        let wanted = own_replicas(&state, NODE, ShardId(1), pool(1));
        let creating = |(it, volume): &(Replica, Option<Volume>)| {
            it.state == ReplicaState::Creating && volume.is_some()
        };
        assert!(wanted.len() == 1 && wanted.iter().all(creating), "{wanted:?}");
        state
    }

    #[test]
    fn a_start_is_known_only_by_a_state_that_has_it() {
        let mut state = older();
        assert!(knows(&state, pool(1), (1, 100)));
        // A later start; another process with the same counter, as on a copy of the pool.
        for start in [(2, 101), (1, 101)] {
            assert!(!knows(&state, pool(1), start), "{start:?}");
        }
        boots(&mut state, NODE, 1, (2, 101));
        assert!(knows(&state, pool(1), (2, 101)) && !knows(&state, pool(1), (1, 100)));
    }

    #[test]
    fn a_state_from_before_a_pool_was_replaced_makes_no_replica_on_what_replaced_it() {
        let mut state = older();
        let before = own_replicas(&state, NODE, ShardId(1), pool(1))[0].0;
        assert!(!knows(&state, pool(9), (1, 200)));
        assert!(own_replicas(&state, NODE, ShardId(1), pool(9)).is_empty());
        let made: Vec<ReplicaId> = state.replicas_of(before.family).map(|it| it.id).collect();
        for replica in made {
            state.apply(Command::ReplicaReady { replica });
        }
        state.apply(Command::FamilyFormed { family: before.family });
        let replace = Command::ReplacePool { node: NODE, pool: pool(1), guarded: true };
        assert_eq!(state.apply(replace), Reply::GivenUp);
        boots(&mut state, NODE, 9, (1, 200));
        assert!(knows(&state, pool(9), (1, 200)));
        let wanted = own_replicas(&state, NODE, ShardId(1), pool(9));
        assert_eq!(wanted.len(), 1);
        assert_ne!(wanted[0].0.id, before.id, "an id is made once");
    }
}
