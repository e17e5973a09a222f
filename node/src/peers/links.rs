//! Links to all peers: which are up, and who is at their other ends. Connections are made in
//! `super::dial` and `super::inbound`.
//!
//! A link names cluster, node, pool and boot counter before anything else is said (hazard F5), and
//! a process incarnation, so that peers notice a restart at once (hazard 13). A link that is silent
//! for [`SILENCE_MAX`] is closed: a stopped process keeps its sockets open for ever.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use ballast_block::buffer::BufferPool;
use ballast_block::{Level, NodeId};
use ballast_cluster::{Marks, Pool};
use ballast_env::Env;
use ballast_env::clock::Instant;
use ballast_env::network::{Address, Listener};
use ballast_env::spawn::OwnedTask;
use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use tokio::sync::mpsc;

use super::connection::{Connection, PeerError};
use super::dial::Dialler;
use super::identity::{Identity, Refusal};
use super::inbound;
use super::wire::Frame;
use crate::config::Founder;
use crate::shards::ShardChannels;

/// How long a connection may be silent before it counts as dead.
pub const SILENCE_MAX: Duration = Duration::from_millis(2500);
pub(super) const PING_INTERVAL: Duration = Duration::from_millis(500);
/// A process that lives is heard so often at least: with each ping, and one may be late.
const HEARD_WITHIN: Duration = Duration::from_millis(1200);
pub(super) const HANDSHAKE_MAX: Duration = Duration::from_secs(2);
/// Pause after an accept that failed, for want of file descriptors maybe.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// The two connections of a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Lane {
    /// AppendEntries, host I/O, resync.
    Data,
    /// Votes, heartbeats, everything small.
    Control,
}

/// What the node does with what peers send.
pub trait Handler: 'static {
    /// What is known now of the pools of a peer.
    fn known(&self, node: NodeId) -> Vec<Pool>;

    /// Whether a peer may talk to this node; the text of a refusal goes to it. `asked_with`: it has
    /// answered, and this was known when it was asked; none: it has said so by itself, at any time.
    fn admit(&self, peer: &Identity, asked_with: Option<&[Pool]>) -> Result<(), Refusal>;

    /// The cluster's feature level, as known here.
    fn level(&self) -> Level;

    /// Raises this node's pool to a level that a peer says the cluster has: before anything of that level
    /// can come from it.
    fn raise_pool(&self, level: Level) -> LocalBoxFuture<'static, Result<(), String>>;

    /// A peer of the same cluster says that this node's pool is lost.
    fn lost(&self, reason: &str);

    /// Answers a call: body and payload of the reply.
    fn call(
        self: Rc<Self>,
        peer: Identity,
        frame: Frame,
    ) -> LocalBoxFuture<'static, Result<(Bytes, Vec<Bytes>), PeerError>>;

    /// Runs one stream of AppendEntries; frames arrive at `frames`, answers go out by `reply`.
    fn stream(
        self: Rc<Self>,
        first: &Frame,
        frames: mpsc::Receiver<Frame>,
        reply: Box<dyn Fn(Bytes)>,
    ) -> LocalBoxFuture<'static, Result<(), PeerError>>;

    /// A link to `peer` came up (again).
    fn link_up(&self, peer: &Identity);

    /// The link to the node went down.
    fn link_down(&self, node: NodeId);
}

/// What is known of a node that this one dials.
#[derive(Default)]
pub(super) struct Dialled {
    pub(super) connections: BTreeMap<Lane, Connection>,
    pub(super) identity: Option<Identity>,
    /// Where it said that it is reached, when it was let in last.
    pub(super) announced: Option<Address>,
    /// Why the last handshake with it failed, although it answered.
    pub(super) refusal: Option<String>,
    _tasks: Vec<OwnedTask>,
}

/// All links of a node.
pub struct Links<E: Env> {
    pub(super) env: E,
    identity: Cell<Identity>,
    pub(super) buffers: BufferPool,
    /// The ways to the other shards of this node.
    pub(super) channels: Rc<ShardChannels<E>>,
    pub(super) peers: RefCell<BTreeMap<NodeId, Dialled>>,
    /// The last refusal of a caller and its time, by node; under `None` for all that are no peers.
    turned_away: RefCell<BTreeMap<Option<NodeId>, (String, Instant)>>,
    /// Connections that peers dialled, to be closed with the rest.
    accepted: RefCell<Vec<Connection>>,
}

impl<E: Env> Links<E> {
    /// No peer yet.
    pub(crate) fn new(
        env: E,
        identity: Identity,
        buffers: BufferPool,
        channels: Rc<ShardChannels<E>>,
    ) -> Rc<Self> {
        let (peers, accepted) = (RefCell::default(), RefCell::default());
        let identity = Cell::new(identity);
        Rc::new(Self {
            env,
            identity,
            buffers,
            channels,
            peers,
            turned_away: RefCell::default(),
            accepted,
        })
    }

    /// This process.
    pub fn identity(&self) -> Identity {
        self.identity.get()
    }

    /// From now on this process says that its pool has this counter and these marks.
    pub(crate) fn renew_identity(&self, boot: u64, marks: Marks) {
        self.identity.set(Identity { boot, marks, ..self.identity.get() });
    }

    /// The connection to a peer, if it is up.
    ///
    /// # Errors
    /// [`PeerError::NotConnected`].
    pub fn connection(&self, node: NodeId, lane: Lane) -> Result<Connection, PeerError> {
        let peers = self.peers.borrow();
        let peer = peers.get(&node).ok_or(PeerError::NotConnected)?;
        peer.connections.get(&lane).cloned().ok_or(PeerError::NotConnected)
    }

    /// Who answered under that node id last, while its link is up.
    pub fn peer(&self, node: NodeId) -> Option<Identity> {
        let peers = self.peers.borrow();
        peers.get(&node).filter(|peer| !peer.connections.is_empty()).and_then(|peer| peer.identity)
    }

    /// Bytes that wait in the longest queue to a peer.
    pub fn queued_bytes_max(&self) -> usize {
        let (peers, accepted) = (self.peers.borrow(), self.accepted.borrow());
        let dialled = peers.values().flat_map(|peer| peer.connections.values());
        let all = dialled.chain(accepted.iter());
        all.map(|connection| connection.queued_bytes()).max().unwrap_or(0)
    }

    /// Calls a peer.
    ///
    /// # Errors
    /// [`PeerError`].
    pub async fn call(
        &self,
        node: NodeId,
        lane: Lane,
        frame: Frame,
        limit: Duration,
    ) -> Result<Frame, PeerError> {
        self.connection(node, lane)?.call(&self.env, frame, limit).await
    }

    /// The peers that run and whose handshake fails, and why.
    pub(crate) fn refusals(&self) -> Vec<(NodeId, String)> {
        let peers = self.peers.borrow();
        // One that has moved is not dialled until it is let in.
        let as_caller = |node| {
            let (refusal, at) = self.turned_away.borrow().get(&Some(node))?.clone();
            (self.env.now().since(at) < SILENCE_MAX).then_some(refusal)
        };
        let why = |node, peer: &Dialled| peer.refusal.clone().or_else(|| as_caller(node));
        peers.iter().filter_map(|(&node, peer)| Some((node, why(node, peer)?))).collect()
    }

    /// Notes that a peer called and was let in.
    pub(super) fn let_in(&self, node: NodeId, announced: Option<Address>) {
        self.turned_away.borrow_mut().remove(&Some(node));
        if let Some(peer) = self.peers.borrow_mut().get_mut(&node) {
            peer.announced = announced;
        }
    }

    /// Notes that a caller was refused. Answers whether the reason is new: it calls again every second.
    pub(super) fn turn_away(&self, node: NodeId, refusal: &str) -> bool {
        let key = self.peers.borrow().contains_key(&node).then_some(node);
        let before =
            self.turned_away.borrow_mut().insert(key, (refusal.to_owned(), self.env.now()));
        before.is_none_or(|(before, _)| before != refusal)
    }

    /// Keeps links to a peer from now on; `own` is this node.
    pub fn dial(self: &Rc<Self>, own: &Founder, peer: &Founder, handler: &Rc<dyn Handler>) {
        let node = peer.node;
        let mut tasks = Vec::new();
        for lane in [Lane::Data, Lane::Control] {
            let dialler = Dialler {
                links: self.clone(),
                node,
                lane,
                configured: peer.peer_address.clone(),
                own: own.peer_address.clone(),
                handler: handler.clone(),
            };
            tasks.push(OwnedTask(self.env.spawn(dialler.run())));
        }
        let dialled = Dialled { _tasks: tasks, ..Dialled::default() };
        self.peers.borrow_mut().insert(node, dialled);
    }

    /// Ends all links and dials no more.
    pub fn hang_up(&self) {
        let peers = std::mem::take(&mut *self.peers.borrow_mut());
        for connection in peers.values().flat_map(|peer| peer.connections.values()) {
            connection.close();
        }
        for connection in self.accepted.take() {
            connection.close();
        }
    }

    /// Whether a process of that node is heard now.
    pub(crate) fn hears(&self, node: NodeId, process: u64) -> bool {
        let now = self.env.now();
        let (peers, accepted) = (self.peers.borrow(), self.accepted.borrow());
        let dialled = peers.values().flat_map(|peer| peer.connections.values());
        dialled.chain(accepted.iter()).any(|one| {
            let is_heard = !one.is_closed() && now.since(one.last_heard()) < HEARD_WITHIN;
            is_heard && one.peer() == Some((node, process))
        })
    }

    /// Closes what leads to or comes from another process of this peer's node: one that was replaced,
    /// and may live on beside it, on a copy of its pool.
    pub(crate) fn close_others(&self, peer: &Identity) {
        let (peers, accepted) = (self.peers.borrow(), self.accepted.borrow());
        let dialled = peers.values().flat_map(|peer| peer.connections.values());
        let is_other = |one: &&Connection| {
            let other = one.peer().filter(|&(node, _)| node == peer.node);
            other.is_some_and(|(_, process)| process != peer.incarnation)
        };
        let others = dialled.chain(accepted.iter()).filter(is_other);
        let others: Vec<Connection> = others.cloned().collect();
        drop((peers, accepted));
        others.iter().for_each(Connection::close);
    }

    pub(super) fn keep_accepted(&self, connection: &Connection) {
        let mut accepted = self.accepted.borrow_mut();
        accepted.retain(|connection| !connection.is_closed());
        accepted.push(connection.clone());
    }

    /// Accepts peers until the listener fails.
    pub async fn accept<L>(self: Rc<Self>, listener: L, handler: Rc<dyn Handler>)
    where
        L: Listener<Stream = E::Stream>,
    {
        loop {
            match listener.accept().await {
                Ok((stream, from)) => {
                    let accepted = inbound::accept_one(self.clone(), stream, from, handler.clone());
                    self.env.spawn(accepted);
                }
                Err(error) => {
                    tracing::warn!(%error, "can't accept a peer");
                    self.env.sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }

    pub(super) fn check(&self, peer: &Identity, expected: Option<NodeId>) -> Result<(), String> {
        let own = self.identity();
        if peer.cluster != own.cluster {
            return Err(format!(
                "node belongs to cluster {}, and {} to {}: `cluster` is the same in all files of a cluster",
                peer.cluster, own.node, own.cluster
            ));
        }
        if expected.is_some_and(|expected| expected != peer.node) {
            return Err(format!("{} answers at the address of another node", peer.node));
        }
        if peer.shard != own.shard {
            return Err(format!("{} answers for {}", peer.shard, own.shard));
        }
        if peer.node == own.node {
            return Err(format!("two nodes call themselves {}", peer.node));
        }
        Ok(())
    }
}
