//! The service's ways to its node's shards, and to the reports of all nodes.

use std::sync::Arc;
use std::time::Duration;

use ballast_api::v1 as api;
use ballast_block::ShardId;
use ballast_node::cluster::{ClusterState, Volume};
use ballast_node::groups::Cover;
use ballast_node::node::Node;
use tonic::{Code, Request, Status};

use crate::admin::access::Access;
use crate::admin::change::Change;
use crate::admin::diagnostics::Diagnostics;
use crate::admin::errors::{self, volume_unknown};
use crate::admin::status::{Watcher, with_conditions};
use crate::admin::status_report::StatusReport;
use crate::admin::verify;
use crate::shard::{Shard, ShardEnded};

/// How often, and how long, a request to abandon pools waits for elections to end.
const ELECTION_POLLS: u32 = 20;
const ELECTION_POLL: Duration = Duration::from_millis(250);

/// The administration service of one node.
pub struct Service {
    /// How to reach the node.
    pub access: Access,
    pub(super) diagnostics: Diagnostics,
    pub(super) watcher: Arc<Watcher>,
}

impl Service {
    /// The service of the node behind `access`.
    pub fn new(access: Access, diagnostics: Diagnostics) -> Self {
        Self { access, diagnostics, watcher: Arc::default() }
    }

    /// A change that is rare and weighty enough to be among the cluster's events.
    pub(super) fn event<T>(&self, request: &Request<T>, what: &'static str, of: &str) -> Change {
        Change::asked(request, what, of).recorded_by(Some(self.access.first()))
    }

    /// Asks shard 0, unless the cluster waits for its migration.
    pub(super) async fn ask<T, F, Fut>(&self, question: F) -> Result<T, Status>
    where
        T: Send + 'static,
        F: FnOnce(Node) -> Fut + Send + 'static,
        Fut: Future<Output = T> + 'static,
    {
        self.access.check_serves().map_err(Status::unavailable)?;
        let unless_migrating = async move |node: Node| match node.admin().migration() {
            Some(waiting) => Err(Status::unavailable(waiting)),
            None => Ok(question(node).await),
        };
        self.access.first().ask(unless_migrating).await.map_err(unavailable)?
    }

    /// A volume, and the shard of this node that serves its replicas.
    pub(super) async fn volume_at(&self, volume: &str) -> Result<(Volume, &Shard), Status> {
        let (found, shard) = self.any_volume_at(volume).await?;
        if found.is_deleted() { Err(volume_unknown(volume)) } else { Ok((found, shard)) }
    }

    /// The same, also for a deleted volume that stays in the trash or for its snapshots.
    pub(super) async fn any_volume_at(&self, volume: &str) -> Result<(Volume, &Shard), Status> {
        let name = volume.to_owned();
        let find = async move |node: Node| {
            let volume = node.admin().find_any_volume(&name).await.map_err(errors::status)?;
            let near = node.admin().cluster_state().shard_for(node.identity().node, &volume.part);
            Ok((volume, near))
        };
        let (volume, near) = self.ask(find).await.flatten()?;
        Ok((volume, self.access.near(near)))
    }

    /// Asks the shard of the volume that `find` finds, which can call that volume's leader at once.
    /// Any other gives the same answer later, so shard 0 stands in for one that does not serve.
    pub(super) async fn ask_near<T, F, Fut>(
        &self,
        find: impl for<'a> FnOnce(&'a ClusterState) -> Option<&'a Volume> + Send + 'static,
        question: F,
    ) -> Result<T, Status>
    where
        T: Send + 'static,
        F: FnOnce(Node) -> Fut + Send + 'static,
        Fut: Future<Output = Result<T, Status>> + 'static,
    {
        self.check_is_not_refused().await?;
        let near = async move |node: Node| {
            let state = node.admin().cluster_state();
            Some(state.shard_for(node.identity().node, &find(&state)?.part))
        };
        let shard = self.access.near(self.ask(near).await?.unwrap_or(ShardId(0)));
        shard.ask(question).await.map_err(unavailable)?
    }

    /// The cluster's status, with the time at which each reason first appeared.
    pub async fn status(&self) -> Result<api::GetStatusResponse, Status> {
        let watcher = self.watcher.clone();
        Ok(self.status_report().await?.study(move |mut seen| watcher.status(&mut seen)).await)
    }

    pub(super) async fn status_report(&self) -> Result<StatusReport, Status> {
        self.status_report_of(Cover::All).await
    }

    /// A status report whose state has all that the cluster decided before this call.
    pub(super) async fn fresh_status_report(&self) -> Result<StatusReport, Status> {
        self.check_is_not_refused().await?;
        self.ask(async |node: Node| node.admin().hear_all().await)
            .await?
            .map_err(errors::status)?;
        self.status_report().await
    }

    /// Refuses a list on a node that knows nothing yet: it would look like an empty cluster's.
    pub(super) async fn check_has_joined(&self) -> Result<(), Status> {
        self.check_is_not_refused().await?;
        let knows = async |node: Node| node.admin().cluster_state().nodes().next().is_some();
        match self.ask(knows).await? {
            true => Ok(()),
            false => Err(Status::unavailable("the node has not joined the cluster yet")),
        }
    }

    /// Refuses a list on a node that the cluster refuses: it hears of no change any more.
    pub(super) async fn check_is_not_refused(&self) -> Result<(), Status> {
        match self.ask(async |node: Node| node.admin().refused()).await? {
            Some(why) => Err(Status::unavailable(format!("the cluster refuses this node: {why}"))),
            None => Ok(()),
        }
    }

    /// A volume with its health, without a report on all the others.
    pub(super) async fn shown(&self, volume: &Volume) -> Result<api::Volume, Status> {
        Ok(with_conditions(
            &self.status_report_of(Cover::Group(volume.part.group_id)).await?,
            volume,
        ))
    }

    /// Replaces "unavailable" by the cause, if no node could verify that piece either.
    pub(super) async fn explained<T>(
        &self,
        volume: &Volume,
        verified: Result<T, Status>,
    ) -> Result<T, Status> {
        match verified {
            Err(error) if error.code() == Code::Unavailable => {
                Err(verify::lost_everywhere(&self.status_report().await?, volume).unwrap_or(error))
            }
            verified => verified,
        }
    }

    /// A status report, taken anew for a few seconds while it shows an election to wait for.
    pub(super) async fn status_report_after(
        &self,
        waits: impl Fn(&StatusReport) -> bool,
    ) -> Result<StatusReport, Status> {
        for _ in 0..ELECTION_POLLS {
            let status_report = self.status_report().await?;
            if !waits(&status_report) {
                return Ok(status_report);
            }
            tokio::time::sleep(ELECTION_POLL).await;
        }
        self.status_report().await
    }

    pub(super) async fn status_report_of(&self, cover: Cover) -> Result<StatusReport, Status> {
        self.access.check_serves().map_err(Status::unavailable)?;
        StatusReport::take(&self.access, cover).await.map_err(unavailable)
    }
}

pub(super) fn unavailable(ended: ShardEnded) -> Status {
    Status::unavailable(format!("{ended}: try another node"))
}
