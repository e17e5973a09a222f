//! Which pools take part (hazard F5): peers that are let in, and what a node does that is not.
//!
//! Of two processes on copies of one pool, or on one disk that is attached twice, only one takes part:
//! both would vote under the same ids. A later start is not let in while the one before is heard, which
//! alone has what was acknowledged since the copy was made; once both are known to live, the later one stops.
//! Else it takes its place, and the one before
//! is cut off, told so, and stops.
//!
//! A pool whose contents went back in time is told by its boot counter and by its marks, by every
//! peer that knows better and by the cluster group; it is lost then, whatever its counter is later.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use ballast_block::{NodeId, PoolId, ShardId};
use ballast_cluster::{ClusterState, Past, Pool, PoolState};
use ballast_env::Env;

use super::calls::Tag;
use super::identity::{Identity, Refusal};
use super::links::{Lane, Links, SILENCE_MAX};
use super::wire::{Frame, Kind};

const REMEDY: &str = "its replicas are lost; replace it: `ballastctl pool replace`";

/// What this process has seen of its peers' starts.
pub(crate) struct Admission<E: Env> {
    env: E,
    shard: ShardId,
    links: Rc<Links<E>>,
    /// The newest start of each peer's pool that this process has seen (hazard F5).
    boots: RefCell<BTreeMap<NodeId, (PoolId, u64, u64)>>,
    /// The last process of each peer whose place a later start of the same pool took.
    outrun: RefCell<BTreeMap<NodeId, u64>>,
    /// The last process of each peer that was started beside a living one, on a copy of its pool.
    copies: RefCell<BTreeMap<NodeId, u64>>,
    /// Pools of peers that a living process has shown to have gone back in time.
    rolled_back: RefCell<BTreeSet<PoolId>>,
}

impl<E: Env> Admission<E> {
    pub(crate) fn new(links: Rc<Links<E>>) -> Rc<Self> {
        let (env, shard) = (links.env.clone(), links.identity().shard);
        let (boots, outrun, copies, rolled_back) = Default::default();
        Rc::new(Self { env, shard, links, boots, outrun, copies, rolled_back })
    }

    /// Refuses a peer whose pool is another than the cluster knows, or has gone back in time.
    ///
    /// A greeting may be of a process that has ended, and have waited for long. So it proves nothing
    /// against the pool; an answer does, to whom asked while a later start was known: `asked_with` is
    /// what was known then. Once that is so, the peer is told when it greets again.
    pub(crate) fn admit(
        self: &Rc<Self>,
        state: &ClusterState,
        peer: &Identity,
        asked_with: Option<&[Pool]>,
        declare_lost: impl FnOnce(&Pool),
    ) -> Result<(), Refusal> {
        if self.outrun.borrow().get(&peer.node) == Some(&peer.incarnation) {
            // It does live, so its pool did not go back in time: it was copied.
            return Err(Refusal { text: outrun(peer.pool), lost: true });
        }
        if self.copies.borrow().get(&peer.node) == Some(&peer.incarnation) {
            let text = format!(
                "this is a copy of pool {}, or its disk is attached twice: an earlier start still served \
                 when this one came, and has the newer data. Stop this one, and never start it again",
                peer.pool
            );
            return Err(Refusal { text, lost: true });
        }
        let level = state.level();
        if peer.known < level {
            return Err(format!(
                "{} runs a program that knows feature {}, and the cluster is at {level}: install the program \
                 that the other nodes run",
                peer.node, peer.known
            )
            .into());
        }
        let known = known_pool(self, state, peer)?;
        if let Some(pool) = known {
            if pool.state == PoolState::Lost {
                let text = format!("pool {} is lost and never serves again; {REMEDY}", peer.pool);
                return Err(Refusal { text, lost: true });
            }
            let is_older = |known: &Pool| {
                let past = known.past_of(peer.boot, peer.incarnation, peer.marks);
                known.id == peer.pool && past == Past::RolledBack
            };
            if is_older(&pool) {
                let proven = asked_with.is_some_and(|known| known.iter().any(is_older));
                if proven {
                    self.rolled_back.borrow_mut().insert(pool.id);
                    declare_lost(&pool);
                }
                let lost = self.rolled_back.borrow().contains(&pool.id);
                let what = format!(
                    "pool {} was accepted with start {} and says {} now",
                    peer.pool, pool.boot_counter, peer.boot
                );
                let text = match lost {
                    true => format!("{what}: it has been rolled back; {REMEDY}"),
                    false => {
                        format!("{what}: an earlier process of it may have said so; not let in")
                    }
                };
                return Err(Refusal { text, lost });
            }
        }
        take_place(self, peer)
    }
}

/// Lets this start take the place of the one before, if that is not heard any more.
fn take_place<E: Env>(admission: &Rc<Admission<E>>, peer: &Identity) -> Result<(), Refusal> {
    let mut boots = admission.boots.borrow_mut();
    if let Some(&(pool, boot, incarnation)) = boots.get(&peer.node)
        && pool == peer.pool
        && (boot > peer.boot || (boot == peer.boot && incarnation != peer.incarnation))
    {
        return Err(format!(
            "pool {pool} was seen with start {boot}, now it says {} again: an earlier process of \
             it, or an older copy; not let in",
            peer.boot
        )
        .into());
    }
    if let Some(&(pool, _, process)) = boots.get(&peer.node)
        && pool == peer.pool
        && process != peer.incarnation
        && admission.links.hears(peer.node, process)
    {
        prove_copy(admission, *peer, process);
        return Err(format!(
            "pool {pool} is in use by an earlier start, which is heard. After a power loss that ends within \
             seconds; if it lasts, this one has a copy of it, or its disk is attached twice: then stop it, \
             and never start it again"
        )
        .into());
    }
    let before = boots.insert(peer.node, (peer.pool, peer.boot, peer.incarnation));
    drop(boots);
    if let Some((pool, _, process)) = before
        && pool == peer.pool
        && process != peer.incarnation
    {
        admission.outrun.borrow_mut().insert(peer.node, process);
        admission.links.close_others(peer);
    }
    Ok(())
}

/// Asks the `earlier` process of a node. If it answers after a `later` start has greeted, that is no restart but
/// a copy, and must not wait for the earlier one's end: it would serve old data of volumes that have one replica.
fn prove_copy<E: Env>(admission: &Rc<Admission<E>>, later: Identity, earlier: u64) {
    let connection = admission.links.connection(later.node, Lane::Control).ok();
    let Some(connection) = connection.filter(|it| it.peer() == Some((later.node, earlier))) else {
        return;
    };
    let (weak, env) = (Rc::downgrade(admission), admission.env.clone());
    admission.env.spawn(async move {
        let ask = Frame::plain(Kind::Call, 0, Tag::NodeReport.message(&()));
        if connection.call(&env, ask, SILENCE_MAX).await.is_ok()
            && let Some(admission) = weak.upgrade()
        {
            admission.copies.borrow_mut().insert(later.node, later.incarnation);
        }
    });
}

/// The reason given to a process whose place a later start of its pool has taken.
pub(crate) fn outrun(pool: PoolId) -> String {
    format!(
        "a later start of pool {pool} takes part in the cluster: a copy of it runs, or its disk is \
         attached twice; find out which one is to stay, and never start the other again"
    )
}

/// What this node knows of the peer's pool; a pool that the peer's node is not known by is refused,
/// because it would bring a member of the cluster group that has forgotten everything.
fn known_pool<E: Env>(
    admission: &Admission<E>,
    state: &ClusterState,
    peer: &Identity,
) -> Result<Option<Pool>, Refusal> {
    let of_shard = || state.pools_of(peer.node, admission.shard);
    if let Some(pool) = of_shard().find(|pool| pool.id == peer.pool) {
        return Ok(Some(*pool));
    }
    let Some(other) = of_shard().last() else { return Ok(None) };
    let expected = match peer.member {
        // A pool without a member of the cluster group has promised nothing to anybody yet.
        None => of_shard().all(|pool| pool.state == PoolState::Lost),
        Some(member) => state
            .node(peer.node)
            .is_some_and(|node| node.replacing && node.cluster_member() == member),
    };
    if expected {
        return Ok(None);
    }
    if let Some(node) =
        state.node(peer.node).filter(|node| node.replacing && admission.shard == ShardId(0))
    {
        let (pool, name, number) = (peer.pool, &node.name, node.cluster_member().0);
        return Err(format!(
            "pool {pool} is not the one that {name} is to have: it was not made with --replacement {number}. If \
             `ballastctl status` names that number, too, stop that node, `ballastd wipe` this pool, and format it with that number"
        ).into());
    }
    let text = format!(
        "pool {} is not the one that {} is known by ({}): if that one is lost, replace it: \
         `ballastctl pool replace`, and format this one as it tells you",
        peer.pool, peer.node, other.id
    );
    Err(text.into())
}
