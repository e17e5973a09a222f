//! Admin API calls about snapshots and clones. Each goes to a random node with a timeout, and is
//! repeated until its answer is definite. A node keeps executing a call after its caller has left.

use std::rc::Rc;
use std::time::Duration;

use ballast_api::rpc;
use ballast_api::rpc::Rpc;
use ballast_api::v1 as api;
use ballast_block::NodeId;
use ballast_block::key::DEFAULT_KEY;
use ballast_block::{Epoch, ShardId, SnapshotId};
use ballast_cluster::Code;
use ballast_cluster::Error;
use ballast_control::Node;
use ballast_control::error::RequestError;
use ballast_control::keys;

use super::{History, Source, Taken, source_of};
use crate::admin::CloneSource;
use crate::admin::clone_request;
use crate::ballast::volume_name;

/// How long a node may wait for a clone to be ready.
const READY_MAX: Duration = Duration::from_secs(5);

/// How long the caller waits for a reply before it tries another node, in milliseconds.
const PATIENCE_MS: u64 = 12_000;

/// The host that holds the leases of snapshots.
const HOST: &str = "backup";

impl History {
    /// Makes a call at one node after another.
    async fn serve<R: Rpc>(&self, request: R::Request) -> Result<R::Response, Error> {
        self.repeat(async |through| {
            Some(self.ballast.serve::<R>(&self.world, through, request.clone()).await)
        })
        .await
    }

    /// Runs an operation on the source's shard of one node after another.
    async fn ask<T: 'static, F: Future<Output = Result<T, Error>> + 'static>(
        &self,
        source: &Source,
        call: impl Fn(Node) -> F,
    ) -> Result<T, Error> {
        self.repeat(async |through| {
            self.ballast.call(&self.world, through, source.shard, &call).await
        })
        .await
    }

    async fn repeat<T>(
        &self,
        attempt: impl AsyncFn(NodeId) -> Option<Result<T, Error>>,
    ) -> Result<T, Error> {
        loop {
            let through = self.ballast.any_node(&self.rng);
            let answer = tokio::select! {
                biased;
                answer = attempt(through) => answer,
                () = self.world.sleep_ms(PATIENCE_MS) => None,
            };
            if let Some(Err(error)) = &answer {
                self.world.note(format!("{through} answers: {error}"));
            }
            match answer {
                Some(Err(error)) if may_pass(&error) => {}
                Some(answer) => return answer,
                None => {}
            }
            self.world.sleep_ms(self.rng.between(20, 300)).await;
        }
    }

    pub(super) async fn ask_for_snapshot(
        &self,
        source: &Source,
        name: &str,
    ) -> Result<SnapshotId, Error> {
        let (volume, name) = (source.id.to_string(), name.to_owned());
        let request = api::CreateSnapshotRequest { volume, name, ..Default::default() };
        let snapshot = self.serve::<rpc::CreateSnapshot>(request).await?.snapshot;
        Ok(snapshot.expect("an answer has it").id.parse().expect("an id"))
    }

    /// Clones `taken`, or else `source` itself.
    pub(super) async fn ask_for_clone(
        &self,
        source: &Source,
        taken: Option<&Rc<Taken>>,
        (more, replicas): (u64, Option<u32>),
    ) -> Result<Rc<Source>, Error> {
        let index = self.next_name();
        let of = taken.map_or_else(|| volume_name(source.index), |taken| taken.name.clone());
        self.world.note(format!("{} of {of} begins", volume_name(index)));
        let call = |node: Node| {
            let of = match taken {
                Some(taken) => CloneSource::Snapshot(taken.id.to_string()),
                None => CloneSource::Volume(source.id.to_string()),
            };
            let request = api::CreateVolumeRequest {
                size_bytes: if more > 0 { source.bytes + more } else { 0 },
                replicas: replicas.unwrap_or(0),
                ..clone_request(&volume_name(index), of)
            };
            async move { node.control().create_volume(&request, READY_MAX).await }
        };
        Ok(source_of(index, &self.ask(source, call).await?))
    }

    pub(super) async fn ask_to_delete_snapshot(&self, taken: &Taken) -> Result<bool, Error> {
        let request = api::DeleteSnapshotRequest { snapshot: taken.id.to_string(), force: true };
        Ok(self.serve::<rpc::DeleteSnapshot>(request).await?.deleted)
    }

    pub(super) async fn ask_to_delete_volume(&self, source: &Source) -> Result<bool, Error> {
        let id = source.id;
        let call = |node: Node| async move { node.control().delete_volume(&id.to_string()).await };
        self.ask(source, call).await
    }

    /// Returns the number of the rollback.
    pub(super) async fn ask_to_roll_back(
        &self,
        request: api::RollbackVolumeRequest,
    ) -> Result<u64, Error> {
        Ok(self
            .serve::<rpc::RollbackVolume>(request)
            .await?
            .rollback
            .map_or(0, |rollback| rollback.number))
    }

    /// Begins to flatten a clone.
    pub async fn flatten(&self, clone: &Source) -> Result<(), Error> {
        self.world.note(format!("{} is flattened", volume_name(clone.index)));
        let request =
            api::FlattenVolumeRequest { volume: clone.id.to_string(), skip_damaged: false };
        self.serve::<rpc::FlattenVolume>(request).await.map(drop)
    }

    /// Begins to write a volume anew under a new data key.
    pub async fn rekey(&self, source: &Source) -> Result<(), Error> {
        self.world.note(format!("{} gets a new data key", volume_name(source.index)));
        let id = source.id.to_string();
        let call = move |node: Node| async move { keys::rekey(node.control(), &id, None).await };
        self.ask_once(call).await.map(drop)
    }

    /// Takes the newest version of the default key into use, and asks all volumes to rewrap.
    pub async fn rewrap(&self) -> Result<(), Error> {
        self.world.note("the data keys are wrapped anew");
        let call = |node: Node| async move {
            node.control().adopt_key(DEFAULT_KEY).await?;
            let volumes = node.admin().cluster_state().volumes().map(|it| it.id).collect();
            keys::rewrap(node.control(), volumes).await
        };
        self.ask_once(call).await
    }

    /// Asks shard 0 of any node, and does not repeat a request that gets no answer.
    async fn ask_once<T: 'static, F: Future<Output = Result<T, Error>> + 'static>(
        &self,
        call: impl FnOnce(Node) -> F + 'static,
    ) -> Result<T, Error> {
        let through = self.ballast.any_node(&self.rng);
        let answer = tokio::select! {
            biased;
            answer = self.ballast.call(&self.world, through, ShardId(0), call) => answer,
            () = self.world.sleep_ms(PATIENCE_MS) => None,
        };
        answer.unwrap_or_else(|| Err(RequestError::NotHeard(String::new()).into()))
    }

    /// Takes a reader's lease of the snapshot, or returns the one that was taken before.
    pub async fn lease(&self, taken: &Taken) -> Result<Epoch, Error> {
        let request = api::AcquireSnapshotLeaseRequest {
            snapshot: taken.id.to_string(),
            host: HOST.to_owned(),
        };
        let lease = self.serve::<rpc::AcquireSnapshotLease>(request).await?.lease;
        Ok(lease.and_then(|lease| Epoch::new(lease.epoch)).expect("an answer has it"))
    }

    /// Ends that lease, and returns whether there was one.
    pub async fn release(&self, taken: &Taken) -> Result<bool, Error> {
        let (snapshot, host) = (taken.id.to_string(), HOST.to_owned());
        let request = api::ReleaseSnapshotLeaseRequest { snapshot, host, epoch: 0 };
        Ok(self.serve::<rpc::ReleaseSnapshotLease>(request).await?.released)
    }
}

/// Whether the error leaves open what became of the request.
fn may_pass(error: &Error) -> bool {
    error.code == Code::Unavailable && !error.is(RequestError::NO_READABLE_REPLICA)
}
