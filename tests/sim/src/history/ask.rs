//! Admin API calls about snapshots and clones. Each goes to a random node with a timeout, and is
//! repeated until its answer is definite. A node keeps executing a call after its caller has left.

use std::rc::Rc;
use std::time::Duration;

use ballast_block::key::DEFAULT_KEY;
use ballast_block::{Epoch, ShardId, SnapshotId};
use ballast_cluster::Volume;
use ballast_node::admin::keys;
use ballast_node::admin::{AdminError, CloneAsk, CloneSource, RollbackAsk};
use ballast_node::node::Node;

use super::{History, Source, Taken, source_of};
use crate::ballast::volume_name;

/// How long a node may wait for a snapshot or a clone to be ready.
const READY_MAX: Duration = Duration::from_secs(5);

/// How long the caller waits for a reply before it tries another node, in milliseconds.
const PATIENCE_MS: u64 = 12_000;

/// The host that holds the leases of snapshots.
const HOST: &str = "backup";

impl History {
    /// Calls the source's shard on one node after another.
    async fn ask<T: 'static, F: Future<Output = Result<T, AdminError>> + 'static>(
        &self,
        source: &Source,
        call: impl Fn(Node) -> F,
    ) -> Result<T, AdminError> {
        loop {
            let through = self.ballast.any_node(&self.rng);
            let answer = tokio::select! {
                biased;
                answer = self.ballast.call(&self.world, through, source.part.shard, &call) => answer,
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
    ) -> Result<SnapshotId, AdminError> {
        let call = |node: Node| {
            let (volume, name) = (source.id.to_string(), name.to_owned());
            async move { node.admin().create_snapshot(&volume, &name, READY_MAX).await }
        };
        Ok(self.ask(source, call).await?.id)
    }

    /// Clones `taken`, or else `source` itself.
    pub(super) async fn ask_for_clone(
        &self,
        source: &Source,
        taken: Option<&Rc<Taken>>,
        (more, replicas): (u64, Option<u32>),
    ) -> Result<Rc<Source>, AdminError> {
        let index = self.next_name();
        let of = taken.map_or_else(|| volume_name(source.index), |taken| taken.name.clone());
        self.world.note(format!("{} of {of} begins", volume_name(index)));
        let call = |node: Node| {
            let ask = CloneAsk {
                name: volume_name(index),
                source: match taken {
                    Some(taken) => CloneSource::Snapshot(taken.id.to_string()),
                    None => CloneSource::Volume(source.id.to_string()),
                },
                size_bytes: (more > 0).then_some(source.bytes + more),
                replicas,
                placing: Default::default(),
            };
            async move { node.admin().clone_volume(ask, READY_MAX).await }
        };
        Ok(source_of(index, &self.ask(source, call).await?))
    }

    pub(super) async fn ask_to_delete_snapshot(&self, taken: &Taken) -> Result<bool, AdminError> {
        let id = taken.id;
        let call =
            |node: Node| async move { node.admin().delete_snapshot(&id.to_string(), true).await };
        self.ask(&taken.source, call).await
    }

    pub(super) async fn ask_to_delete_volume(&self, source: &Source) -> Result<bool, AdminError> {
        let id = source.id;
        let call = |node: Node| async move { node.admin().delete_volume(&id.to_string()).await };
        self.ask(source, call).await
    }

    pub(super) async fn ask_to_roll_back(
        &self,
        taken: &Taken,
        ask: RollbackAsk,
    ) -> Result<Volume, AdminError> {
        let id = taken.source.id;
        let call = |node: Node| {
            let ask = ask.clone();
            async move { node.admin().roll_back(id, ask).await }
        };
        self.ask(&taken.source, call).await
    }

    /// Begins to flatten a clone.
    pub async fn flatten(&self, clone: &Source) -> Result<(), AdminError> {
        self.world.note(format!("{} is flattened", volume_name(clone.index)));
        let id = clone.id;
        let call = |node: Node| async move { node.admin().flatten(id, false).await };
        self.ask(clone, call).await.map(drop)
    }

    /// Begins to write a volume anew under a new data key.
    pub async fn rekey(&self, source: &Source) -> Result<(), AdminError> {
        self.world.note(format!("{} gets a new data key", volume_name(source.index)));
        let id = source.id.to_string();
        let call = move |node: Node| async move { keys::rekey(node.admin(), &id, None).await };
        self.ask_once(call).await.map(drop)
    }

    /// Takes the newest version of the default key into use, and asks all volumes to rewrap.
    pub async fn rewrap(&self) -> Result<(), AdminError> {
        self.world.note("the data keys are wrapped anew");
        let call = |node: Node| async move {
            keys::adopt(node.admin(), DEFAULT_KEY).await?;
            let volumes = node.admin().cluster_state().volumes().map(|it| it.id).collect();
            keys::rewrap(node.admin(), volumes).await
        };
        self.ask_once(call).await
    }

    /// Asks shard 0 of any node, and does not repeat a request that gets no answer.
    async fn ask_once<T: 'static, F: Future<Output = Result<T, AdminError>> + 'static>(
        &self,
        call: impl FnOnce(Node) -> F + 'static,
    ) -> Result<T, AdminError> {
        let through = self.ballast.any_node(&self.rng);
        let answer = tokio::select! {
            biased;
            answer = self.ballast.call(&self.world, through, ShardId(0), call) => answer,
            () = self.world.sleep_ms(PATIENCE_MS) => None,
        };
        answer.unwrap_or_else(|| Err(AdminError::NotHeard(String::new())))
    }

    /// Takes a reader's lease of the snapshot, or returns the one that was taken before.
    pub async fn lease(&self, taken: &Taken) -> Result<Epoch, AdminError> {
        let id = taken.id;
        let call = |node: Node| async move {
            node.admin().acquire_snapshot_lease(&id.to_string(), HOST).await
        };
        Ok(self.ask(&taken.source, call).await?.1.epoch)
    }

    /// Ends that lease, and returns whether there was one.
    pub async fn release(&self, taken: &Taken) -> Result<bool, AdminError> {
        let id = taken.id;
        let call = |node: Node| async move {
            node.admin().release_snapshot_lease(&id.to_string(), HOST, None).await
        };
        self.ask(&taken.source, call).await
    }
}

/// Whether the error leaves open what became of the request.
fn may_pass(error: &AdminError) -> bool {
    matches!(
        error,
        AdminError::NoQuorum(_)
            | AdminError::NotReady(_)
            | AdminError::SnapshotNotReady(_)
            | AdminError::CloneNotCut(_)
            | AdminError::NotHeard(_)
            | AdminError::NotTaken(_)
    )
}
