//! Routes a host's reads of a snapshot to a replica that has it.
//!
//! A snapshot never changes, so any replica may answer, without a leader or a majority. Its lease
//! protects no data, and is checked against this node's cluster state alone. Reads arrive from
//! `crates/node/src/hosts/client/commands.rs`.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use ballast_block::{Epoch, IoError, NodeShard, SnapshotId};
use ballast_cluster::{Snapshot, SnapshotPhase, Volume, readers};
use ballast_volume::operation::{ExecuteError, OperationReply};

use super::VolumeClient;
use crate::hosts::Hosts;
use crate::hosts::operate::{self, SnapshotQuery};
use crate::peers::leader_search::Backoff;

pub(super) struct OpenSnapshot {
    id: SnapshotId,
    /// The other node that answered last, or that is to be asked first. An attempt at a silent
    /// node takes seconds.
    answered: Cell<Option<NodeShard>>,
}

/// Longest that a job's read is retried. Its worker asks again, and can say what it waits for.
const JOB_READ_MAX: Duration = Duration::from_secs(15);

impl VolumeClient {
    /// Opens a snapshot of `volume` under its lease `epoch`. Asks no other node.
    pub(crate) fn of_snapshot(
        hosts: Rc<Hosts>,
        volume: &Volume,
        snapshot: &Snapshot,
        epoch: Option<Epoch>,
    ) -> Self {
        let rank = match epoch {
            Some(epoch) => readers::rank(snapshot.leases.iter().map(|lease| lease.epoch), epoch),
            None => hosts.config.node.0 as usize,
        };
        let first = readers::replica_for(
            &hosts.cluster.state(),
            &volume.part,
            Some(hosts.config.node),
            rank,
        );
        let mut client = Self::new(hosts, volume, true, epoch);
        client.snapshot = Some(OpenSnapshot { id: snapshot.id, answered: Cell::new(first) });
        client.size = snapshot.size_bytes;
        client
    }

    /// Runs a read or a status on what the client has opened.
    pub(super) async fn query(&self, query: SnapshotQuery) -> Result<OperationReply, IoError> {
        if let Some(snapshot) = &self.snapshot {
            return Box::pin(self.run_at_any_replica(snapshot, query)).await;
        }
        if let SnapshotQuery::Read(range) = query
            && let Some(replica) = self.replica_to_read()
            && let Some(reply) = Box::pin(self.read_at(replica, range)).await
        {
            return Ok(reply);
        }
        self.run_at_leader(query.into()).await
    }

    /// Asks the replicas in turn until one answers. An error of one replica counts only if no other
    /// answers in the same round.
    async fn run_at_any_replica(
        &self,
        snapshot: &OpenSnapshot,
        query: SnapshotQuery,
    ) -> Result<OperationReply, IoError> {
        let start = self.hosts.env.now();
        let mut backoff = Backoff::new();
        loop {
            self.may_read(snapshot)?;
            let mut failed = None;
            for target in self.replica_places(snapshot) {
                match self.query_at(target, snapshot, query).await {
                    Ok(reply) => return Ok(reply),
                    Err(ExecuteError::Failed(error)) => failed = Some(error),
                    Err(_) => {}
                }
            }
            if let Some(error) = failed {
                return Err(error);
            }
            // A deleted volume keeps its snapshots.
            self.part.may_retry(start, |_| false)?;
            if self.part.is_for_job && self.hosts.env.now().since(start) > JOB_READ_MAX {
                return Err(IoError::TimedOut);
            }
            self.hosts.env.sleep(backoff.pause()).await;
        }
    }

    /// Fails once the snapshot is deleted or the lease has ended. Both errors end the session.
    fn may_read(&self, open: &OpenSnapshot) -> Result<(), IoError> {
        let state = self.hosts.cluster.state();
        // A job also reads hidden snapshots.
        let ready = state.snapshot(open.id).filter(|(_, snapshot)| {
            snapshot.is_readable()
                || (self.part.is_for_job && snapshot.phase == SnapshotPhase::Ready)
        });
        let (_, snapshot) = ready.ok_or(IoError::ShuttingDown)?;
        match self.epoch {
            Some(epoch) if snapshot.lease_of_epoch(epoch).is_none() => Err(IoError::Fenced),
            _ => Ok(()),
        }
    }

    /// The shards with a replica: this one first, then the one that answered last. A job leaves the
    /// leader's disk to the hosts, if it can.
    fn replica_places(&self, snapshot: &OpenSnapshot) -> Vec<NodeShard> {
        let (own, state) = (self.hosts.groups.place(), self.hosts.cluster.state());
        let mut all = Vec::from_iter(
            state.replicas_of(self.part.group_id).map(|replica| state.place_of(replica)),
        );
        all.sort_by_key(|&place| (place != own, Some(place) != snapshot.answered.get(), place));
        if self.part.is_for_job {
            let leader = self.hosts.groups.leader_candidates(self.part.group_id).believed;
            all.sort_by_key(|&place| {
                (place != own && !self.hosts.links.is_up(place), Some(place) == leader)
            });
        }
        all
    }

    async fn query_at(
        &self,
        target: NodeShard,
        snapshot: &OpenSnapshot,
        query: SnapshotQuery,
    ) -> Result<OperationReply, ExecuteError> {
        if target == self.hosts.groups.place() {
            return self.hosts.query_here(self.part.group_id, snapshot.id, query).await;
        }
        let message = operate::encode_query(snapshot.id, query);
        let reply = self.part.forward(target, &query.into(), message, Vec::new()).await?;
        snapshot.answered.set(Some(target));
        Ok(reply)
    }
}
