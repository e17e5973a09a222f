//! The administrator's side of the API: calls through a node's server, and requests for the
//! control plane's operations.
//!
//! [`Ballast::serve`] takes the whole way of a gRPC call, with roles, rules and audit. A test that
//! needs a record of the cluster's state, or a certain shard, calls the handler's operation on
//! `Control` instead.

use std::collections::BTreeMap;
use std::time::Duration;

use ballast_api::rpc::{self, Rpc};
use ballast_api::v1 as api;
pub use ballast_api::v1::volume_source::Source as CloneSource;
use ballast_block::{Epoch, NodeId, PoolId, ReplicaId, ShardId};
use ballast_cluster::health::AbandonError;
use ballast_cluster::{Error, Lease, LeaseMode, LeaseOwner, Volume};
use ballast_control::Control;
use ballast_control::READY_MAX;
use ballast_control::server::{Job, Origin, Process, ShardDown};
use ballast_node::repair::Verified;
use ballast_node::security::Caller;
use futures_util::future::{BoxFuture, ready};
use send_wrapper::SendWrapper;
use tokio::sync::oneshot;

use crate::ballast::Ballast;
use crate::scene::Scene;
use crate::world::World;

/// How long the administrator tells a node that it waits. A node waits half of that for a snapshot.
const TIMEOUT: Duration = Duration::from_secs(10);

impl Ballast {
    /// Makes a call as root on a node. The node keeps working on it if the caller stops waiting.
    pub async fn serve<R: Rpc>(
        &self,
        world: &World,
        through: NodeId,
        request: R::Request,
    ) -> Result<R::Response, Error> {
        self.serve_as::<R>(world, through, Caller::Local, request).await
    }

    /// The same for another caller, whose handshake is taken as done.
    pub async fn serve_as<R: Rpc>(
        &self,
        world: &World,
        through: NodeId,
        caller: Caller,
        request: R::Request,
    ) -> Result<R::Response, Error> {
        let process = Machine { id: through, of: SendWrapper::new((self.clone(), world.clone())) };
        let origin =
            Origin { timeout: Some(TIMEOUT), ..Origin::new(caller, "simulator".to_owned()) };
        ballast_control::server(process, self.security(through)).call::<R>(origin, request).await
    }
}

impl Scene {
    pub async fn serve<R: Rpc>(
        &self,
        through: NodeId,
        request: R::Request,
    ) -> Result<R::Response, Error> {
        self.ballast.serve::<R>(&self.world, through, request).await
    }

    pub async fn cordon(&self, through: NodeId, node: NodeId, cordoned: bool) -> Result<(), Error> {
        let request = api::CordonNodeRequest { node: node.0.to_string(), cordoned };
        self.serve::<rpc::CordonNode>(through, request).await.map(drop)
    }

    pub async fn drain(&self, through: NodeId, node: NodeId) -> Result<(), Error> {
        self.serve::<rpc::DrainNode>(through, api::DrainNodeRequest { node: node.0.to_string() })
            .await
            .map(drop)
    }

    pub async fn retire_pool(
        &self,
        through: NodeId,
        pool: PoolId,
        retired: bool,
    ) -> Result<(), Error> {
        let node = self.node(through).control().state().pool(pool).expect("a known pool").node;
        let request =
            api::RetirePoolRequest { node: node.0.to_string(), pool_id: pool.to_string(), retired };
        self.serve::<rpc::RetirePool>(through, request).await.map(drop)
    }
}

/// The process on a simulated machine. All its threads are the simulator's one.
struct Machine {
    id: NodeId,
    of: SendWrapper<(Ballast, World)>,
}

impl Machine {
    fn shard(&self, shard: ShardId) -> Result<ballast_control::Node, ShardDown> {
        let (ballast, world) = &*self.of;
        let is_running = world.machine(self.id).is_some_and(|machine| machine.is_running());
        ballast.shard(self.id, shard).filter(|_| is_running).ok_or(ShardDown::Starting(shard))
    }
}

impl Process for Machine {
    fn shards(&self) -> Vec<(ShardId, Result<(), ShardDown>)> {
        self.of.0.shards().map(|shard| (shard, self.shard(shard).map(drop))).collect()
    }

    fn run_on(&self, shard: ShardId, job: Job) -> BoxFuture<'_, Result<(), ShardDown>> {
        let (done, is_done) = oneshot::channel();
        let started = self.shard(shard).map(|node| {
            self.of.1.machine(self.id).expect("it runs").inject(async move {
                job(node).await;
                let _ = done.send(());
            })
        });
        // A node that dies meanwhile drops the sender.
        Box::pin(async move {
            started?;
            is_done.await.map_err(|_| ShardDown::Stopping(shard))
        })
    }

    fn run_blocking(&self, work: Box<dyn FnOnce() + Send>) -> BoxFuture<'_, ()> {
        Box::pin(async { work() })
    }

    fn wall_ms(&self) -> u64 {
        self.shard(ShardId(0)).map_or(0, |node| node.modules().context.env.wall_ms())
    }

    fn check_serves(&self) -> Result<(), String> {
        self.shard(ShardId(0)).map(drop).map_err(|down| down.to_string())
    }

    fn membership(&self) -> (NodeId, bool) {
        (self.id, false)
    }

    /// The harness formats every node as a member of its cluster.
    fn create_cluster(&self) -> BoxFuture<'_, Result<bool, String>> {
        Box::pin(ready(Ok(false)))
    }

    /// A simulated node has no settings file, log or metrics of its own.
    fn diagnostics(&self) -> BoxFuture<'_, BTreeMap<String, String>> {
        Box::pin(ready(BTreeMap::new()))
    }
}

/// A request for an empty volume, with replicas on the `preferred` nodes if they can take one.
pub fn volume_near(
    name: &str,
    size_bytes: u64,
    replicas: u32,
    preferred: &[NodeId],
) -> api::CreateVolumeRequest {
    let preferred_nodes = preferred.iter().map(|node| node.0.to_string()).collect();
    api::CreateVolumeRequest {
        name: name.to_owned(),
        size_bytes,
        replicas,
        preferred_nodes,
        ..Default::default()
    }
}

/// A request for a clone with its source's size and number of replicas.
pub fn clone_request(name: &str, source: CloneSource) -> api::CreateVolumeRequest {
    let source = Some(api::VolumeSource { source: Some(source) });
    api::CreateVolumeRequest { name: name.to_owned(), source, ..Default::default() }
}

/// A request for a lease. With `force`, it displaces other hosts' leases.
pub fn lease_request(host: &str, mode: LeaseMode, force: bool) -> api::AcquireLeaseRequest {
    let mode = match mode {
        LeaseMode::SingleNodeWriter => api::LeaseMode::SingleNodeWriter,
        LeaseMode::SingleNodeMultiWriter => api::LeaseMode::SingleNodeMultiWriter,
        LeaseMode::SingleNodePublisher => api::LeaseMode::SingleNodePublisher,
        LeaseMode::Readers => api::LeaseMode::Readers,
        LeaseMode::Writers => api::LeaseMode::Writers,
    };
    let (host, reason) = (host.to_owned(), "it moves".to_owned());
    api::AcquireLeaseRequest { host, mode: mode.into(), force, reason, ..Default::default() }
}

/// Whether the nodes' reports have spoken against abandoning a pool. Nothing was proposed then.
pub fn is_pool_kept(error: &Error) -> bool {
    AbandonError::REASONS.iter().any(|(reason, _)| *reason == error.reason)
}

/// The member of the cluster group that the successor of an abandoned pool is formatted with.
pub fn member_of_successor(response: &api::ReplacePoolResponse) -> Option<ReplicaId> {
    assert!(
        response.without_number || response.replacement != 0,
        "{} was replaced before",
        response.pool_id
    );
    (!response.without_number).then_some(ReplicaId(response.replacement))
}

/// Operations on volumes and snapshots that tests know by name.
#[allow(async_fn_in_trait, reason = "the simulator has one thread")]
pub trait ByName {
    async fn create_empty(
        &self,
        name: &str,
        size_bytes: u64,
        replicas: u32,
    ) -> Result<Volume, Error>;
    async fn lease_named(
        &self,
        name: &str,
        request: api::AcquireLeaseRequest,
    ) -> Result<(Volume, Lease), Error>;
    async fn release_named(
        &self,
        name: &str,
        host: &str,
        epoch: Option<Epoch>,
        seen_revision: Option<u64>,
    ) -> Result<bool, Error>;
    async fn verify_volume(&self, name: &str, from: u64) -> Result<Verified, Error>;
    async fn verify_snapshot(&self, name: &str, from: u64) -> Result<Verified, Error>;
}

impl ByName for Control {
    async fn create_empty(
        &self,
        name: &str,
        size_bytes: u64,
        replicas: u32,
    ) -> Result<Volume, Error> {
        self.create_volume(&volume_near(name, size_bytes, replicas, &[]), READY_MAX).await
    }

    async fn lease_named(
        &self,
        name: &str,
        request: api::AcquireLeaseRequest,
    ) -> Result<(Volume, Lease), Error> {
        self.acquire_lease(self.find_volume(name)?.id, LeaseOwner::Nobody, &request).await
    }

    async fn release_named(
        &self,
        name: &str,
        host: &str,
        epoch: Option<Epoch>,
        seen_revision: Option<u64>,
    ) -> Result<bool, Error> {
        self.release_lease(&self.find_volume(name)?, host, epoch, seen_revision).await
    }

    async fn verify_volume(&self, name: &str, from: u64) -> Result<Verified, Error> {
        self.verify(&self.look_up_any_volume(name).await?, None, from).await
    }

    async fn verify_snapshot(&self, name: &str, from: u64) -> Result<Verified, Error> {
        let snapshot = self.look_up_snapshot(name).await?;
        let volume = self.look_up_any_volume(&snapshot.volume.to_string()).await?;
        self.verify(&volume, Some(&snapshot), from).await
    }
}
