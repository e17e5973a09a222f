//! Checkpoints: freezing the pool between two batches, and making the frozen state durable.
//!
//! Owns the order of a checkpoint: freeze (memory, no await); wait until all that was appended
//! before is durable, so that no checkpoint covers an index above the durable watermark (hazard
//! **apply-before-flush**); write what the maps changed; write the body and the superblocks; only
//! then are segments freed (hazard **segment-reuse**). Not on the path of a write.

use std::rc::Rc;

use ballast_block::ReplicaId;
use ballast_env::planted::PlantedBug;
use ballast_extent_map::{FrozenMap, Loss};
use bytes::Bytes;
use prost::Message;
use tokio::sync::oneshot;

use crate::pool::shared::{Shared, count};
use crate::pool::{CheckpointError, PoolFailure};
use crate::replica::Snapshots;
use crate::replica::core::{Map, ReplicaInner};
use crate::replica::record::{DescriptorV1, MembershipV1, SnapshotV1};
use crate::replica::saved::{PoolV1, ReplicaV1, ResyncV1, SuspectV1, pack};
use crate::stream::PoolFailed;
use crate::types::{LogId, StoredMembership};

/// A replica as it was at the freeze.
struct Frozen {
    replica: Rc<ReplicaInner>,
    applied: Option<LogId>,
    membership: StoredMembership,
    snapshots: Rc<Snapshots>,
    saved: ReplicaV1,
    map: Rc<Map>,
    frozen: FrozenMap,
    resync: Option<(Rc<Map>, FrozenMap)>,
}

impl Shared {
    /// Makes a durable checkpoint. Runs to completion even if the future is dropped: stopping
    /// halfway would leave changes taken out of the maps but never written.
    pub async fn checkpoint(self: &Rc<Self>) -> Result<(), CheckpointError> {
        let (send, receive) = oneshot::channel();
        let shared = self.clone();
        self.streams.env().spawn(async move {
            // The caller may have stopped waiting.
            let _gone = send.send(shared.make_checkpoint().await);
        });
        receive.await.unwrap_or_else(|_| {
            let problem = "the process ends".to_owned();
            let failed = PoolFailed { operation: "checkpoint".to_owned(), problem };
            Err(PoolFailure::Failed(failed).into())
        })
    }

    async fn make_checkpoint(&self) -> Result<(), CheckpointError> {
        let _one = self.checkpointing.lock().await;
        self.check()?;
        self.free_unused_maps().await?;
        self.repaired_since.set(None);
        let streams = self.streams.freeze();
        let dropped = self.dropped.borrow().iter().map(|id| id.0).collect();
        let orphans = self.freeze_orphans();
        let frozen: Vec<Frozen> = self.all().into_iter().map(ReplicaInner::freeze).collect();
        // Wait for everything that the frozen maps point at: entries and moved blocks.
        self.streams.frozen_durable(&streams).await.map_err(PoolFailure::from)?;
        let mut replicas = Vec::with_capacity(frozen.len());
        let mut covered = Vec::with_capacity(frozen.len());
        for one in frozen {
            let Frozen { replica, applied, membership, snapshots, mut saved, map, frozen, resync } =
                one;
            let id = replica.descriptor.replica;
            saved.map = self.write_map(id, &map, frozen).await?;
            if let (Some(saved), Some((map, frozen))) = (&mut saved.resync, resync) {
                saved.map = self.write_map(id, &map, frozen).await?;
            }
            replicas.push(saved);
            covered.push((replica, applied, membership, snapshots));
        }
        let body = PoolV1 { replicas, dropped, orphans }.encode_to_vec();
        self.streams.commit_checkpoint(streams, vec![body.into()]).await?;
        for (replica, applied, membership, snapshots) in covered {
            replica.checkpointed.set(applied);
            *replica.checkpointed_membership.borrow_mut() = membership;
            *replica.checkpointed_snapshots.borrow_mut() = snapshots;
            replica.check();
        }
        self.orphans.note_checkpoint();
        self.finds_again.set(false);
        self.has_replayed.set(false);
        count(&self.counters.checkpoints, 1);
        self.freed.notify_waiters();
        self.purge.notify_one();
        Ok(())
    }

    async fn write_map(
        &self,
        replica: ReplicaId,
        map: &Map,
        frozen: FrozenMap,
    ) -> Result<Bytes, CheckpointError> {
        match map.write_frozen(frozen).await {
            Ok(root) => Ok(root.into()),
            Err(error) => {
                // The map has lost the frozen changes. The log has them, and the next open replays
                // it.
                self.streams.close();
                Err(CheckpointError::Map { replica, problem: error.to_string() })
            }
        }
    }
}

impl ReplicaInner {
    /// Captures everything a checkpoint keeps of the replica. No await, no I/O.
    fn freeze(self: Rc<Self>) -> Frozen {
        let log = self.log.borrow();
        let applied = self.applied.borrow();
        let state = self.applied_state();
        let mut entries = Vec::new();
        log.slots().for_each(|slot| pack(slot, &mut entries));
        let suspect = SuspectV1::of(&self.health.borrow());
        let resync = self.resync.borrow().clone();
        let snapshots = self.snapshots.borrow().clone();
        let saved = ReplicaV1 {
            descriptor: Some(DescriptorV1::new(&self.descriptor, self.vote_slot)),
            op: self.op.get(),
            vote: log.vote.as_ref().map(Into::into),
            purged: log.purged.map(Into::into),
            committed: log.committed.map(Into::into),
            applied: applied.id.map(Into::into),
            membership: Some(MembershipV1::new(&applied.membership)),
            state,
            sequence: applied.sequence.0,
            suspect,
            entries: entries.into(),
            map: Bytes::new(),
            resync: resync.as_ref().map(|resync| ResyncV1 {
                id: resync.id,
                since: resync.since.0,
                installed: resync.installed.get(),
                map: Bytes::new(),
                from_empty: resync.from_empty,
                moved: match self.shared.streams.env().is_planted(PlantedBug::InstallAnew) {
                    true => Some(0),
                    false => Some(resync.moved.get()),
                },
            }),
            resyncs: self.resyncs.get(),
            map_lost: self.lost().is_some(),
            lost_from: self.lost().map_or(0, |lost| lost.start),
            lost_end: self.lost().map_or(0, |lost| lost.end),
            lost_before: match self.lost().and(self.damage.loss.get()) {
                Some(Loss::Before(end)) => end.0,
                _ => 0,
            },
            resynced_upto: self.resynced_upto().map_or(0, |upto| upto.0),
            doubtful: self.damage.doubtful_since.get().map(Into::into),
            leaked_from: self.damage.leaked.get().map_or(0, |leaked| leaked.blocks.start),
            leaked_end: self.damage.leaked.get().map_or(0, |leaked| leaked.blocks.end),
            snapshots: SnapshotV1::list(&snapshots),
        };
        let map = self.map();
        let frozen = map.freeze();
        let resync = resync.map(|resync| (resync.map.clone(), resync.map.freeze()));
        let (covered, membership) = (applied.id, applied.membership.clone());
        drop((log, applied));
        Frozen {
            replica: self,
            applied: covered,
            membership,
            snapshots,
            saved,
            map,
            frozen,
            resync,
        }
    }
}
