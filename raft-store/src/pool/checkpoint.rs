//! Checkpoints: freezing the pool between two batches, and making the frozen state durable.
//!
//! Owns the order of a checkpoint: freeze (memory, no await); wait until all that was appended
//! before is durable, so that no checkpoint covers an index above the durable watermark (hazard
//! **apply-before-flush**); write what the maps changed; write the body and the superblocks; only
//! then are segments freed (hazard **segment-reuse**). Not on the path of a write.

use std::cell::Cell;
use std::rc::Rc;

use ballast_block::{Feature, ReplicaId};
use ballast_env::clock::Instant;
use ballast_env::planted::PlantedBug;
use ballast_extent_map::FrozenMap;
use bytes::Bytes;
use prost::Message;

use crate::limits::KEEPER_PERIOD;
use crate::pool::shared::Shared;
use crate::pool::{CheckpointError, PoolFailure};
use crate::replica::core::{Map, ReplicaInner};
use crate::replica::excerpts;
use crate::replica::parts::Checkpointed;
use crate::replica::record::{DescriptorV1, MembershipV1, SnapshotV1};
use crate::replica::saved::{LeaksV1, PoolV1, ReplicaV1, ResyncV1, SuspectV1, pack};
use crate::replica::shelved::ShelfV1;

/// Why a checkpoint is wanted before the log asks for one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reason {
    /// Recovery found suspects. The next would find them suspect again, even if they caught up.
    Suspects,
    /// Recovery replayed records. One more damaged block could lead the next to another result.
    Replayed,
    /// A block was repaired. A crash would bring the damage back.
    Repaired,
}

/// The checkpoints that were asked of the keeper, and are not made yet.
#[derive(Default)]
pub(crate) struct Requests {
    due_at: Cell<Option<Instant>>,
    has_suspects: Cell<bool>,
}

impl Requests {
    pub fn add(&self, reason: Reason, now: Instant) {
        let at = match reason {
            Reason::Suspects | Reason::Replayed => now,
            // Damage comes in bursts, so the repairs of one period share a checkpoint.
            Reason::Repaired => now.after(KEEPER_PERIOD),
        };
        self.due_at.set(Some(self.due_at.get().map_or(at, |due| due.min(at))));
        self.has_suspects.set(self.has_suspects.get() || reason == Reason::Suspects);
    }

    pub fn is_due(&self, now: Instant) -> bool {
        self.has_suspects.get() || self.due_at.get().is_some_and(|at| now >= at)
    }

    /// Whether a restart would find the suspects of the last recovery again.
    pub fn has_suspects(&self) -> bool {
        self.has_suspects.get()
    }

    /// A checkpoint has frozen the pool: later requests need another.
    fn note_frozen(&self) {
        self.due_at.set(None);
    }

    fn note_durable(&self) {
        self.has_suspects.set(false);
    }
}

/// A replica as it was at the freeze.
struct Frozen {
    replica: Rc<ReplicaInner>,
    covered: Checkpointed,
    saved: ReplicaV1,
    map: Rc<Map>,
    frozen: FrozenMap,
    resync: Option<(Rc<Map>, FrozenMap)>,
}

impl Shared {
    /// Makes a durable checkpoint. Runs to completion even if the future is dropped: stopping
    /// halfway would leave changes taken out of the maps but never written.
    pub async fn checkpoint(self: &Rc<Self>) -> Result<(), CheckpointError> {
        let shared = self.clone();
        let made = self.streams.run_to_end(async move { shared.make_checkpoint().await });
        made.await.map_err(PoolFailure::Failed)?
    }

    async fn make_checkpoint(&self) -> Result<(), CheckpointError> {
        let _one = self.checkpointing.lock().await;
        self.check()?;
        self.free_unused_maps().await?;
        self.requests.note_frozen();
        let streams = self.streams.freeze();
        let pool = self.freeze();
        let frozen: Vec<Frozen> = self.all().into_iter().map(ReplicaInner::freeze).collect();
        // Wait for everything that the frozen maps point at: entries and moved blocks.
        self.streams.frozen_durable(&streams).await.map_err(PoolFailure::from)?;
        let mut replicas = Vec::with_capacity(frozen.len());
        let mut all_covered = Vec::with_capacity(frozen.len());
        for Frozen { replica, covered, mut saved, map, frozen, resync } in frozen {
            let id = replica.descriptor.replica;
            let root = self.write_map(id, &map, frozen).await?;
            // A map that is not loaded keeps the root that it had.
            if saved.map.is_empty() {
                saved.map = root;
            }
            if let (Some(saved), Some((map, frozen))) = (&mut saved.resync, resync) {
                saved.map = self.write_map(id, &map, frozen).await?;
            }
            replicas.push(saved);
            all_covered.push((replica, covered));
        }
        let body = PoolV1 { replicas, ..pool }.encode_to_vec();
        self.streams.commit_checkpoint(streams, body.into()).await?;
        for (replica, covered) in all_covered {
            replica.set_checkpointed(covered);
            replica.check();
        }
        self.requests.note_durable();
        self.counters.borrow_mut().checkpoints += 1;
        self.freed.notify_waiters();
        self.purge.notify_one();
        Ok(())
    }

    /// What a checkpoint keeps of the pool, apart from its replicas.
    fn freeze(&self) -> PoolV1 {
        self.dropped.shorten();
        // The unused maps that a checkpoint leaves are pinned, and a restart would lose track of
        // them, as of the blocks that repairs have written and not mapped yet.
        let may_leak =
            self.leaks.may_exist() || self.unused_maps.exist() || self.leaks.has_repairs();
        PoolV1 {
            replicas: Vec::new(),
            dropped: self.dropped.listed().into_iter().map(|id| id.0).collect(),
            dropped_below: self.dropped.floor().0,
            leaks: may_leak.then_some(LeaksV1 {}),
            scrub_state: self.scrub_state.borrow().clone(),
            erasure: self.eraser.save(self),
        }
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
        let log = self.log();
        let (applied, membership) = (self.applied.id(), self.applied.membership());
        let state = self.applied.state();
        let mut entries = Vec::new();
        log.slots().for_each(|slot| pack(slot, &mut entries));
        let suspect = SuspectV1::of(&self.health.loss());
        let has_term_ids = self.shared.streams.level().has(Feature::TermIds);
        let resync = self.resync.current();
        let snapshots = self.snapshots.all();
        let mut saved = ReplicaV1 {
            descriptor: Some(DescriptorV1::new(&self.descriptor, self.vote_slot)),
            op: self.records.last_op(),
            vote: log.vote.as_ref().map(Into::into),
            purged: log.purged().map(Into::into),
            committed: log.committed.map(Into::into),
            applied: applied.map(Into::into),
            membership: Some(MembershipV1::new(&membership)),
            state,
            sequence: self.applied.sequence().0,
            suspect,
            entries: entries.into(),
            map: Bytes::new(),
            resync: resync.as_ref().map(|resync| match self.is_planted(PlantedBug::InstallAnew) {
                true => ResyncV1 { moved: Some(0), ..resync.saved() },
                false => resync.saved(),
            }),
            resyncs: self.resync.begun(),
            resynced_upto: self.resync.in_place_upto().map_or(0, |upto| upto.0),
            doubtful: self.damage.doubtful_since().map(Into::into),
            snapshots: SnapshotV1::list(&snapshots),
            held_bases: SnapshotV1::list(&self.snapshots.held()),
            flattened: self.inherited.flattened().map(|from| from.0),
            map_is_stale: self.map().is_stale(),
            hidden: self.inherited.hidden().encode(),
            tail_doubt: SuspectV1::of(&self.health.tail_doubt()),
            terms: has_term_ids.then(|| self.applied.terms().clone()),
            ..ReplicaV1::default()
        };
        let map = self.map();
        if self.shared.streams.level().has(Feature::ShelvedPages) {
            saved.shelves = ShelfV1::list(&map);
        }
        match self.unloaded.saved() {
            Some(earlier) => saved.repeat_map(&earlier),
            None => saved.set_lost(&self.losses.all()),
        }
        let excerpts = excerpts::needed(&self);
        if self.shared.streams.level().has(Feature::BaseHolds) {
            saved.excerpts = excerpts;
        }
        let frozen = map.freeze();
        let resync = resync.map(|resync| (resync.map.clone(), resync.map.freeze()));
        drop(log);
        let covered = Checkpointed { applied, membership, snapshots };
        Frozen { replica: self, covered, saved, map, frozen, resync }
    }
}
