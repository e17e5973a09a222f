//! What the shards of one node share, and how a connection reaches its shard.
//!
//! Each shard is a thread with its own pool and [`crate::node::Node`]. They share only what is
//! here: shard 0 publishes the cluster state and proposes for the others, and one shard hands an
//! accepted connection over to another. All channels are bounded, and no read or write waits for
//! another shard.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::{Acquire, Release};
use std::sync::{Arc, OnceLock};

use ballast_block::{ClusterId, Level, PoolId, ShardId};
use ballast_cluster::{ClusterState, Command, PoolStart, Reply};
use ballast_env::Detached;
use ballast_nbd::{OpenExport, SuspendedHandshake};
use ballast_nvme_tcp::{Connect, SuspendedSession};
use bytes::Bytes;
use tokio::sync::{mpsc, oneshot, watch};

use crate::limits::{SHARD_HAND_OVERS_MAX, SHARD_PROPOSALS_MAX};

/// A connection being handed over to its shard.
pub(crate) enum HandOver {
    /// A peer's connection, after its hello.
    Peer {
        /// The connection.
        stream: Detached,
        /// The body of the hello.
        hello: Bytes,
        /// The remote address, for log messages.
        from: String,
    },
    /// An NBD client's connection, waiting for an export to be opened.
    Nbd {
        /// The connection.
        stream: Detached,
        /// The handshake so far.
        handshake: Box<SuspendedHandshake>,
        /// The export.
        open: OpenExport,
        /// The remote address, for log messages.
        from: String,
    },
    /// An NVMe host's connection, waiting for the answer to its Connect.
    Nvme {
        /// The connection.
        stream: Detached,
        /// The session so far.
        session: Box<SuspendedSession>,
        /// What the host asks for.
        connect: Connect,
        /// The remote address, for log messages.
        from: String,
    },
}

/// A command that shard 0 proposes for another one.
pub(crate) struct Proposal {
    pub(crate) command: Command,
    /// `None`: the cluster group has no quorum.
    pub(crate) reply: oneshot::Sender<Option<Reply>>,
}

/// A shard's role towards the cluster group.
pub(crate) enum ShardRole {
    /// Shard 0 runs the group's member, and serves the other shards.
    First { publish: watch::Sender<Arc<ClusterState>>, proposals: mpsc::Receiver<Proposal> },
    /// Any other shard reads the state that shard 0 publishes.
    Further { copy: watch::Receiver<Arc<ClusterState>>, proposals: mpsc::Sender<Proposal> },
}

/// The hand-over channels to a node's shards.
pub(crate) struct ShardChannels(Vec<ShardChannel>);

struct ShardChannel {
    sender: mpsc::Sender<HandOver>,
    /// False until the shard accepts connections. A connection queued while the pool was opening
    /// could come from a peer process that has since exited, and would be refused because its pool
    /// looks rolled back (`crates/node/src/peers/admission.rs`).
    is_open: Arc<AtomicBool>,
}

impl Clone for ShardChannel {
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
    /// The shard's hand-over channel is full.
    #[error("{0} of this node is overloaded with new connections")]
    ShardBusy(ShardId),
}

impl ShardChannels {
    /// Reserves a slot in a shard's channel, so that sending a connection can't fail.
    pub(crate) fn reserve(
        &self,
        shard: ShardId,
    ) -> Result<mpsc::Permit<'_, HandOver>, HandOverError> {
        let channel = self.0.get(shard.0 as usize).filter(|channel| channel.is_open.load(Acquire));
        let channel = channel.ok_or(HandOverError::ShardNotHere(shard))?;
        channel.sender.try_reserve().map_err(|error| match error {
            mpsc::error::TrySendError::Full(()) => HandOverError::ShardBusy(shard),
            mpsc::error::TrySendError::Closed(()) => HandOverError::ShardNotHere(shard),
        })
    }

    /// Lets the shard receive connections from now on.
    pub(crate) fn open(&self, shard: ShardId) {
        self.0[shard.0 as usize].is_open.store(true, Release);
    }
}

/// A shard's ties to the other shards of its node. A shard starts from this and its configuration.
pub struct ShardWiring {
    pub(crate) shard: ShardId,
    pub(crate) channels: ShardChannels,
    pub(crate) hand_overs: mpsc::Receiver<HandOver>,
    pub(crate) role: ShardRole,
    pub(crate) levels: PoolLevels,
    /// Which creation of the cluster the node belongs to. Only shard 0's pool records that.
    pub(crate) creation: Arc<OnceLock<u64>>,
}

impl ShardWiring {
    /// Which shard it is for.
    pub fn shard(&self) -> ShardId {
        self.shard
    }
}

/// The wirings for a node with `count` pools, shard 0 first. They are `Send` if the environment's
/// detached connections are.
pub fn wirings(cluster: ClusterId, count: usize) -> Vec<ShardWiring> {
    let (publish, copy) = watch::channel(Arc::new(ClusterState::new(cluster)));
    let (proposer, proposed) = mpsc::channel(SHARD_PROPOSALS_MAX);
    let (channels, hand_overs): (Vec<_>, Vec<_>) =
        (0..count).map(|_| mpsc::channel(SHARD_HAND_OVERS_MAX)).unzip();
    let shut = |sender| ShardChannel { sender, is_open: Arc::default() };
    let channels: Vec<ShardChannel> = channels.into_iter().map(shut).collect();
    let (levels, creation) = (PoolLevels::new(), Arc::new(OnceLock::new()));
    let mut first = Some(ShardRole::First { publish, proposals: proposed });
    let further = || ShardRole::Further { copy: copy.clone(), proposals: proposer.clone() };
    let wiring = |(shard, hand_overs)| ShardWiring {
        shard: ShardId(shard),
        channels: ShardChannels(channels.clone()),
        hand_overs,
        role: first.take().unwrap_or_else(further),
        levels: levels.clone(),
        creation: creation.clone(),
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
    /// One of `pools` had served before this process started.
    pub(crate) has_old_pool: bool,
}

impl PoolLevels {
    pub(crate) fn new() -> Self {
        let (wanted, pools) = (Level::FIRST, BTreeMap::new());
        Self(Arc::new(watch::Sender::new(SharedLevels { wanted, pools, has_old_pool: false })))
    }

    pub(crate) fn want(&self, level: Level) {
        self.0.send_if_modified(|shared| {
            let is_news = shared.wanted < level;
            shared.wanted = shared.wanted.max(level);
            is_news
        });
    }
}
