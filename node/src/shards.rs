//! The shards of one node: what they have of each other, and how connections get to theirs.
//!
//! Each shard is a thread with a pool and a [`crate::node::Node`] of its own. They share nothing
//! but what goes through here: shard 0 publishes the cluster group's state and proposes for the
//! others, and a connection that was accepted on one shard travels to the one that it is for. All
//! of it is bounded channels; nothing here waits for another shard on the way of a read or write.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::{Acquire, Release};

use ballast_block::limits::{SHARD_HAND_OVERS_MAX, SHARD_PROPOSALS_MAX};
use ballast_block::{ClusterId, Level, PoolId, ShardId};
use ballast_cluster::{ClusterState, Command, PoolStart, Reply};
use ballast_env::Env;
use ballast_env::network::Network;
use ballast_nbd::{OpenExport, SuspendedHandshake};
use bytes::Bytes;
use tokio::sync::{mpsc, oneshot, watch};

/// A connection on its way to the shard that it is for.
pub(crate) enum HandOver<E: Env> {
    /// A peer's; it has said who it is.
    Peer {
        /// The connection.
        stream: <E as Network>::Detached,
        /// What it said.
        hello: Bytes,
        /// Where it comes from, for people.
        from: String,
    },
    /// An NBD client's; it waits for an export to be opened.
    Nbd {
        /// The connection.
        stream: <E as Network>::Detached,
        /// The handshake so far.
        handshake: Box<SuspendedHandshake>,
        /// The export.
        open: OpenExport,
        /// Where it comes from, for people.
        from: String,
    },
}

/// A command that shard 0 proposes for another one.
pub(crate) struct Proposal {
    pub(crate) command: Command,
    /// `None`: the cluster group has no quorum.
    pub(crate) reply: oneshot::Sender<Option<Reply>>,
}

/// What a shard has of the cluster group's state.
pub(crate) enum ShardRole {
    /// It has the group's member, and serves the others.
    First { publish: watch::Sender<Arc<ClusterState>>, proposals: mpsc::Receiver<Proposal> },
    /// It reads what shard 0 publishes.
    Further { copy: watch::Receiver<Arc<ClusterState>>, proposals: mpsc::Sender<Proposal> },
}

/// The ways to a node's shards.
pub(crate) struct ShardChannels<E: Env>(Vec<ShardChannel<E>>);

struct ShardChannel<E: Env> {
    sender: mpsc::Sender<HandOver<E>>,
    /// Shut until the shard takes connections in: one that waited while the shard's pool was being
    /// opened could be from a process of the peer that has ended meanwhile, and would be turned away
    /// as one whose pool looks older than what is known ([`crate::admission`]).
    is_open: Arc<AtomicBool>,
}

impl<E: Env> Clone for ShardChannel<E> {
    fn clone(&self) -> Self {
        Self { sender: self.sender.clone(), is_open: self.is_open.clone() }
    }
}

/// A connection can't be handed to a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum HandOverError {
    /// The node has no pool for it, or that pool has failed, or is not open yet.
    #[error("this node has no pool for {0} that serves")]
    ShardNotHere(ShardId),
    /// Too many are on their way there.
    #[error("{0} of this node is overloaded with new connections")]
    ShardBusy(ShardId),
}

impl<E: Env> ShardChannels<E> {
    /// Room for one connection at a shard's door, which is then sure to be taken in.
    pub(crate) fn reserve(
        &self,
        shard: ShardId,
    ) -> Result<mpsc::Permit<'_, HandOver<E>>, HandOverError> {
        let channel = self.0.get(shard.0 as usize).filter(|channel| channel.is_open.load(Acquire));
        let channel = channel.ok_or(HandOverError::ShardNotHere(shard))?;
        channel.sender.try_reserve().map_err(|error| match error {
            mpsc::error::TrySendError::Full(()) => HandOverError::ShardBusy(shard),
            mpsc::error::TrySendError::Closed(()) => HandOverError::ShardNotHere(shard),
        })
    }

    /// The shard takes connections in from now on.
    pub(crate) fn open(&self, shard: ShardId) {
        self.0[shard.0 as usize].is_open.store(true, Release);
    }
}

/// The place of a shard among those of its node: what it starts with besides its configuration.
pub struct ShardWiring<E: Env> {
    pub(crate) shard: ShardId,
    pub(crate) channels: ShardChannels<E>,
    pub(crate) hand_overs: mpsc::Receiver<HandOver<E>>,
    pub(crate) role: ShardRole,
    pub(crate) levels: PoolLevels,
}

impl<E: Env> ShardWiring<E> {
    /// Which shard it is for.
    pub fn shard(&self) -> ShardId {
        self.shard
    }
}

/// Places for the shards of a node with so many pools, shard 0 first. They may be sent to threads
/// where the environment's detached connections may.
pub fn wirings<E: Env>(cluster: ClusterId, count: usize) -> Vec<ShardWiring<E>> {
    let (publish, copy) = watch::channel(Arc::new(ClusterState::new(cluster)));
    let (proposer, proposed) = mpsc::channel(SHARD_PROPOSALS_MAX);
    let (channels, hand_overs): (Vec<_>, Vec<_>) =
        (0..count).map(|_| mpsc::channel(SHARD_HAND_OVERS_MAX)).unzip();
    let shut = |sender| ShardChannel { sender, is_open: Arc::default() };
    let channels: Vec<ShardChannel<E>> = channels.into_iter().map(shut).collect();
    let levels = PoolLevels::new();
    let mut first = Some(ShardRole::First { publish, proposals: proposed });
    let further = || ShardRole::Further { copy: copy.clone(), proposals: proposer.clone() };
    let wiring = |(shard, hand_overs)| ShardWiring {
        shard: ShardId(shard),
        channels: ShardChannels(channels.clone()),
        hand_overs,
        role: first.take().unwrap_or_else(further),
        levels: levels.clone(),
    };
    (0..).zip(hand_overs).map(wiring).collect()
}

/// The pools of one process and their levels; its shards share it.
#[derive(Clone)]
pub(crate) struct PoolLevels(pub(crate) Arc<watch::Sender<SharedLevels>>);

pub(crate) struct SharedLevels {
    /// The level that all pools were asked to rise to.
    pub(crate) wanted: Level,
    pub(crate) pools: BTreeMap<ShardId, (PoolId, PoolStart, Level)>,
}

impl PoolLevels {
    pub(crate) fn new() -> Self {
        let (wanted, pools) = (Level::FIRST, BTreeMap::new());
        Self(Arc::new(watch::Sender::new(SharedLevels { wanted, pools })))
    }

    pub(crate) fn want(&self, level: Level) {
        self.0.send_if_modified(|shared| {
            let is_news = shared.wanted < level;
            shared.wanted = shared.wanted.max(level);
            is_news
        });
    }
}
