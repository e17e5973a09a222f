//! The families on this node: made, started and stopped as the cluster group says.

use std::rc::Rc;

use ballast_block::{FamilyId, NodeId, Payload, ReplicaId, VolumeId};
use ballast_env::Env;
use ballast_raft_store::pool::ReplicaDescriptor;
use ballast_raft_store::replica::{DamagedBlock, Replica};
use ballast_volume::family::{Family, NodeServices, Reservation, SpaceRequest};
use ballast_volume::state::FoundingV1;
use futures_util::future::LocalBoxFuture;
use prost::Message;

use super::{Groups, doubt};
use crate::context::checkpoint_of;
use crate::peers::raft_net::RaftNet;
use crate::space::{Space, SpaceClaim};

struct Services<E: Env> {
    /// Weak, because the groups own the family that owns this.
    groups: std::rc::Weak<Groups<E>>,
    space: Rc<Space<E>>,
    family: FamilyId,
}

impl<E: Env> NodeServices for Services<E> {
    fn reserve_space(&self, members: &[NodeId], ask: SpaceRequest) -> Reservation {
        self.space.take(members, SpaceClaim { family: self.family, ask })
    }

    fn wait_for_space(
        &self,
        members: Vec<NodeId>,
        ask: SpaceRequest,
    ) -> LocalBoxFuture<'static, Reservation> {
        let (space, claim) = (self.space.clone(), SpaceClaim { family: self.family, ask });
        Box::pin(async move { space.wait(claim, members).await })
    }

    fn is_scarce(&self, members: &[NodeId]) -> bool {
        self.space.is_scarce(members)
    }

    fn give_back(&self, bytes: u64) {
        self.space.table().give_back(self.family, bytes);
    }

    fn fetch_block(
        &self,
        family: FamilyId,
        wanted: DamagedBlock,
    ) -> LocalBoxFuture<'static, Option<Payload>> {
        let groups = self.groups.upgrade();
        Box::pin(async move { groups?.fetch_block(family, wanted).await })
    }
}

impl<E: Env> Groups<E> {
    /// Makes the replica of a new volume on this node's pool; harmless when it is there.
    ///
    /// # Errors
    /// The pool's reason, for people.
    pub(super) async fn make_replica(
        &self,
        replica: ReplicaId,
        family: FamilyId,
        volume: VolumeId,
        founding: FoundingV1,
    ) -> Result<(), String> {
        if self.pool.replica(replica).is_some() {
            return Ok(());
        }
        let bytes = founding.encode_to_vec().into();
        let descriptor = ReplicaDescriptor { replica, family, volume, bytes };
        let made = self.pool.create_replica(descriptor).await;
        made.map(|_| ()).map_err(|error| error.to_string())
    }

    /// Starts a family's member on this node, unless what it wrote last is in doubt: then it is to be
    /// tried again.
    pub(super) async fn start_family(self: &Rc<Self>, replica: Replica<E>) {
        let family = replica.family();
        if !doubt::is_settled(self, &replica).await {
            return;
        }
        if !self.changing.borrow_mut().insert(family) {
            return;
        }
        let net = RaftNet::new(&self.links, &self.transfers, replica.clone());
        let services =
            Rc::new(Services { groups: Rc::downgrade(self), space: self.space.clone(), family });
        let started = Family::start(
            self.env.clone(),
            replica,
            net,
            self.config.raft,
            checkpoint_of(&self.pool),
            services,
            self.buffers.clone(),
        );
        match started.await {
            Ok(member) => {
                tracing::info!(%family, volume = member.founding().name, "family started");
                let before = self.families.borrow_mut().insert(family, member);
                assert!(before.is_none(), "{family} has two members on one shard");
            }
            Err(error) => tracing::error!(%family, %error, "family can't be started"),
        }
        self.changing.borrow_mut().remove(&family);
    }

    /// Stops a family's member and drops its replica: the volume was deleted.
    ///
    /// # Errors
    /// The pool's reason, for people.
    pub(super) async fn remove_replica(
        &self,
        family: FamilyId,
        replica: ReplicaId,
    ) -> Result<(), String> {
        let member = self.families.borrow_mut().remove(&family);
        if let Some(member) = member {
            member.stop().await;
        }
        if self.pool.replica(replica).is_none() {
            return Ok(());
        }
        self.pool.drop_replica(replica).await.map_err(|error| error.to_string())
    }
}
