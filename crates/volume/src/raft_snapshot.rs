//! Raft snapshots of a group, transferred by delta resync and never as a byte stream.
//!
//! These are not the snapshots of users, which [`crate::snapshots`] has.
//!
//! On the leader a snapshot is a pin. On the follower it is a resync, staged beside the map
//! and installed by a single record (hazard **incomplete-resync**). Building a snapshot only names
//! the last durable checkpoint, which lets openraft purge the log (hazard **unbounded-log**).

use std::io;
use std::rc::Rc;

use ballast_block::Sequence;
use ballast_raft_store::replica::{Pin, Replica, Resync};
use ballast_raft_store::types::TypeConfig;
use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use openraft::RaftSnapshotBuilder;
use openraft::storage::{Snapshot, SnapshotMeta};
use openraft::type_config::alias::SnapshotOf;

use crate::machine::Machine;

/// Makes the pool checkpoint; shared by all groups of the pool.
pub type Checkpoint = Rc<dyn Fn() -> LocalBoxFuture<'static, io::Result<()>>>;

/// The state of a group at one log position.
pub enum GroupSnapshot {
    /// This replica's own state, to be offered to a peer.
    Own {
        /// The frozen map.
        pin: Rc<Pin>,
        /// The state of the machine.
        state: Bytes,
        /// The group's write counter.
        sequence: Sequence,
    },
    /// A position that a checkpoint covers, which lets openraft purge the log. Never sent, so it
    /// holds no pin: dropping one would have the map pruned after every purge.
    Checkpointed,
    /// A peer's state, pulled and staged for installation.
    Incoming {
        /// The staged data.
        resync: Resync,
        /// The state of the machine.
        state: Bytes,
        /// The group's write counter.
        sequence: Sequence,
    },
}

/// A pin of `replica` as it is now; `None` before anything was applied.
pub fn current(
    replica: &Replica,
    machine: &dyn Machine,
) -> Option<SnapshotOf<TypeConfig, GroupSnapshot>> {
    let applied = replica.applied()?;
    let meta = SnapshotMeta { last_log_id: Some(applied), last_membership: replica.membership() };
    let snapshot = GroupSnapshot::Own {
        pin: Rc::new(replica.pin()),
        state: machine.encode(),
        sequence: machine.sequence(),
    };
    Some(Snapshot { meta, snapshot })
}

/// Gives openraft the last durable checkpoint as its snapshot. One checkpoint covers all groups of
/// the pool, so they need not make one each.
pub struct SnapshotBuilder {
    replica: Replica,
    checkpoint: Checkpoint,
}

impl SnapshotBuilder {
    /// A builder for `replica`; `checkpoint` makes its pool take a checkpoint.
    pub fn new(replica: Replica, checkpoint: Checkpoint) -> Self {
        Self { replica, checkpoint }
    }
}

impl RaftSnapshotBuilder<TypeConfig> for SnapshotBuilder {
    type SnapshotData = GroupSnapshot;

    async fn build_snapshot(&mut self) -> io::Result<SnapshotOf<TypeConfig, GroupSnapshot>> {
        if self.replica.checkpointed().is_none() {
            (self.checkpoint)().await?;
        }
        let (last_log_id, last_membership) = self
            .replica
            .checkpointed()
            .map_or_else(Default::default, |(id, membership)| (Some(id), membership));
        let meta = SnapshotMeta { last_log_id, last_membership };
        Ok(Snapshot { meta, snapshot: GroupSnapshot::Checkpointed })
    }
}
