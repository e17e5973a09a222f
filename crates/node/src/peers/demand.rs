//! Begins and ends the dialling of peers.
//!
//! Some links are *kept*: `crates/node/src/groups/linking.rs` names them. Any other is made when it
//! is first needed, and ends when it has not been for a while. So a group still reaches a member of
//! which this node's copy of the cluster's state has not heard.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::rc::{Rc, Weak};
use std::time::Duration;

use ballast_block::{NodeId, NodeShard};
use ballast_env::clock::timeout;
use ballast_env::network::Address;
use ballast_env::spawn::OwnedTask;

use super::connection::{Connection, PeerError};
use super::dial::Dialler;
use super::links::{Dialled, HANDSHAKE_MAX, Handler, Lane, Links};

/// What a shard needs to dial.
pub(super) struct Dialling {
    links: Weak<Links>,
    /// This node's address.
    own: Address,
    handler: Rc<dyn Handler>,
    /// The nodes that may be dialled.
    nodes: BTreeSet<NodeId>,
}

/// Why a peer is dialled, and the tasks that do it.
#[derive(Default)]
pub(super) struct Demand {
    /// It was needed since the last sweep.
    was_needed: Cell<bool>,
    /// The lanes whose first attempt has not ended, if callers are to wait for that.
    untried: BTreeSet<Lane>,
    _tasks: Vec<OwnedTask>,
}

impl Links {
    /// Allows links to `nodes` from now on. `own` is this node's address.
    pub(crate) fn allow(
        self: &Rc<Self>,
        own: &Address,
        handler: &Rc<dyn Handler>,
        nodes: BTreeSet<NodeId>,
    ) {
        let (links, own, handler) = (Rc::downgrade(self), own.clone(), handler.clone());
        self.dialling.replace(Some(Dialling { links, own, handler, nodes }));
    }

    /// Has a link to `peer` made, or kept beyond the next sweep.
    pub(crate) fn need(&self, peer: NodeShard) {
        if let Some(known) = self.peers.borrow().get(&peer) {
            return known.demand.was_needed.set(true);
        }
        let (dialling, here) = (self.dialling.borrow(), self.identity().place());
        let Some(Dialling { links, own, handler, nodes }) = &*dialling else { return };
        let Some(links) = links.upgrade().filter(|_| peer != here && nodes.contains(&peer.node))
        else {
            return;
        };
        let lanes = [Lane::Data, Lane::Control];
        let dial = |lane| {
            let (links, own, handler) = (links.clone(), own.clone(), handler.clone());
            OwnedTask(self.env.spawn(Dialler { links, to: peer, lane, own, handler }.run()))
        };
        // A link that is there from the start fails its callers at once, so they ask another node.
        let is_from_start = peer.shard == here.shard && here.shard.0 == 0;
        let untried = lanes.into_iter().filter(|_| !is_from_start).collect();
        let demand = Demand { was_needed: true.into(), untried, _tasks: lanes.map(dial).into() };
        self.peers.borrow_mut().insert(peer, Dialled { demand, ..Dialled::default() });
    }

    /// Ends the links that were not needed since the last call, and returns their peers.
    pub(crate) fn sweep(&self) -> Vec<NodeShard> {
        let mut idle = self.dialled();
        idle.retain(|peer| !self.peers.borrow()[peer].demand.was_needed.take());
        idle.iter().for_each(|&peer| self.end_link(peer));
        idle
    }

    /// The connection to a peer, if it is up. Counts as a need.
    ///
    /// # Errors
    /// [`PeerError::NotConnected`].
    pub fn connection(&self, peer: NodeShard, lane: Lane) -> Result<Connection, PeerError> {
        self.need(peer);
        self.existing(peer, lane).ok_or(PeerError::NotConnected)
    }

    /// Like [`Self::connection`], but lets a new link make its first attempt. Also returns what is
    /// left of `limit`.
    pub(super) async fn first_connection(
        &self,
        peer: NodeShard,
        lane: Lane,
        limit: Duration,
    ) -> Result<(Connection, Duration), PeerError> {
        self.need(peer);
        let begun = self.env.now();
        let tried = async {
            while self.is_untried(peer, lane) {
                self.tried.notified().await;
            }
        };
        timeout(&self.env, limit.min(HANDSHAKE_MAX), tried).await;
        let connection = self.existing(peer, lane).ok_or(PeerError::NotConnected)?;
        Ok((connection, limit.saturating_sub(self.env.now().since(begun))))
    }

    /// Whether that is this shard or one that it has a link to, and has its pool. Counts as a need.
    pub(crate) fn is_up(&self, peer: NodeShard) -> bool {
        self.need(peer);
        let own = Some(self.identity()).filter(|it| it.place() == peer);
        own.or_else(|| self.peer(peer)).is_some_and(|it| !it.is_stand_in)
    }

    /// Like [`Self::is_up`], and also true while a new link makes its first attempt.
    pub(crate) fn may_be_up(&self, peer: NodeShard) -> bool {
        self.is_up(peer) || self.is_untried(peer, Lane::Control)
    }

    fn is_untried(&self, peer: NodeShard, lane: Lane) -> bool {
        self.peers.borrow().get(&peer).is_some_and(|it| it.demand.untried.contains(&lane))
    }

    pub(super) fn note_tried(&self, peer: NodeShard, lane: Lane) {
        let mut peers = self.peers.borrow_mut();
        if peers.get_mut(&peer).is_some_and(|it| it.demand.untried.remove(&lane)) {
            self.tried.notify_waiters();
        }
    }
}
