//! Refuses new volumes and snapshots once the cluster's state is as large as it may get.
//!
//! Measuring takes time for every volume, so it is done only when the limit may have come near.

use std::cell::Cell;

use ballast_cluster::ClusterState;

use crate::error::{RequestError, Result};

/// More than a command that makes a volume or a snapshot adds to the state, in bytes. The few that
/// add more are covered by what the limit leaves over.
const COMMAND_BYTES: u64 = 1024;

/// A revision of the state, and an upper bound of its length then.
#[derive(Default)]
pub(crate) struct StateRoom(Cell<Option<(u64, usize)>>);

impl StateRoom {
    pub(crate) fn check(&self, state: &ClusterState) -> Result<()> {
        let (limit, revision) = (state.length_limit(), state.revision());
        let at_most = |(then, bytes): (u64, usize)| {
            revision.abs_diff(then).saturating_mul(COMMAND_BYTES).saturating_add(bytes as u64)
        };
        if self.0.get().is_some_and(|known| at_most(known) < limit as u64) {
            return Ok(());
        }
        let bytes = state.length_from(limit / 2).unwrap_or(limit / 2);
        self.0.set(Some((revision, bytes)));
        if bytes < limit {
            return Ok(());
        }
        let (volumes, snapshots) = (state.volumes().count(), state.snapshots().count());
        Err(RequestError::StateFull { volumes, snapshots, bytes, limit }.into())
    }
}
