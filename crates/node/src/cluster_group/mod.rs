//! A shard's access to the cluster group: shard 0 runs a member, and the others keep a copy of the
//! state. Also has the group's state machine, and routes commands to its leader.

mod copy;
pub(crate) mod inquiries;
mod member;
mod members;

use std::cell::Ref;
use std::sync::Arc;
use std::time::Duration;

use ballast_block::VolumeId;
use ballast_cluster::pools::PoolCommand;
use ballast_cluster::volumes::VolumeCommand;
use ballast_cluster::{ClusterState, Command, Pool, PoolState, Reply};
use ballast_env::Env;
use ballast_env::clock::timeout;
use ballast_raft_store::types::LogId;
use ballast_volume::raft::Group;
use tokio::sync::watch;

pub(crate) use self::copy::ClusterCopy;
pub use self::member::ProposeClusterError;
pub(crate) use self::member::{
    ClusterCallV1, ClusterFoundingV1, ClusterMachine, ClusterMember, cluster_replica,
};
pub use self::members::Members;
use crate::config::NodeConfig;

/// One shard's handle on the cluster group.
pub enum ClusterGroup {
    Member(ClusterMember),
    Copy(ClusterCopy),
}

/// Signals that the state may have changed.
pub(crate) enum Changes {
    Applied(watch::Receiver<Option<LogId>>),
    Published(watch::Receiver<Arc<ClusterState>>),
}

impl Changes {
    pub(crate) fn seen(&mut self) {
        match self {
            Self::Applied(applied) => drop(applied.borrow_and_update()),
            Self::Published(published) => drop(published.borrow_and_update()),
        }
    }

    /// Waits for the next change; `false`: there are no more.
    pub(crate) async fn next(&mut self) -> bool {
        match self {
            Self::Applied(applied) => applied.changed().await.is_ok(),
            Self::Published(published) => published.changed().await.is_ok(),
        }
    }
}

impl ClusterGroup {
    /// The member, on shard 0.
    pub(crate) fn member(&self) -> Option<&ClusterMember> {
        match self {
            Self::Member(member) => Some(member),
            Self::Copy(_) => None,
        }
    }

    /// The member's Raft group, on shard 0.
    pub fn group(&self) -> Option<&Group> {
        self.member().map(|member| &member.group)
    }

    /// The state as known here; may be behind the leader's.
    pub fn state(&self) -> Ref<'_, ClusterState> {
        match self {
            Self::Member(member) => member.state(),
            Self::Copy(copy) => copy.state(),
        }
    }

    pub fn members(&self) -> Members {
        Members::of(self.config(), &self.state())
    }

    /// Whether no volume may be served yet, as far as known here: the cluster is being founded, or
    /// waits for its migration from an old release.
    pub(crate) fn awaits_first_rise(&self) -> bool {
        !self.config().serves_at(self.state().level())
    }

    fn config(&self) -> &NodeConfig {
        match self {
            Self::Member(member) => &member.config,
            Self::Copy(copy) => &copy.config,
        }
    }

    pub(crate) fn changes(&self) -> Changes {
        match self {
            Self::Member(member) => Changes::Applied(member.group.applied()),
            Self::Copy(copy) => Changes::Published(copy.published()),
        }
    }

    /// Waits until the state as known here is `such`, for at most `limit`. Returns whether it is.
    pub async fn until(
        &self,
        env: &Env,
        limit: Duration,
        such: impl Fn(&ClusterState) -> bool,
    ) -> bool {
        let heard = async {
            let mut changes = self.changes();
            while !such(&self.state()) && changes.next().await {}
        };
        timeout(env, limit, heard).await;
        such(&self.state())
    }

    /// Waits until this shard has applied everything that the group decided before this call.
    pub async fn read_barrier(&self) -> Result<(), ballast_cluster::Error> {
        // A no-op, as no volume has this id. Once it is applied here, so are all earlier entries.
        let nothing = VolumeCommand::Delete { volume: VolumeId::from_bytes([0; 16]) };
        self.propose(&nothing.into()).await?;
        Ok(())
    }

    /// Proposes a command for a caller whose next round repeats it if it has had no effect.
    pub(crate) async fn try_propose(&self, command: impl Into<Command>) {
        let _ = self.propose(&command.into()).await;
    }

    /// Records the state of a pool, and leaves its space as it is on record.
    pub(crate) async fn report_pool(
        &self,
        pool: &Pool,
        state: PoolState,
    ) -> Result<Reply, ProposeClusterError> {
        self.propose(&PoolCommand::Report { pool: pool.id, space: pool.space, state }.into()).await
    }

    /// Gets `command` applied by the group, whichever node leads, and waits until it is known here
    /// too. Commands are idempotent: a retry does no harm.
    pub async fn propose(&self, command: &Command) -> Result<Reply, ProposeClusterError> {
        match self {
            Self::Member(member) => member.propose(command).await,
            Self::Copy(copy) => copy.propose(command).await,
        }
    }
}
