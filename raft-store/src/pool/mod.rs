//! A pool: one file or disk, one shard, one thread; the replicas on it, their log and map.
//!
//! Formats, opens, checkpoints and closes the pool. Owns the set of its replicas and its space.
//! Never decides what an entry means, never talks to a peer. Not on the path of a write itself:
//! [`crate::log::Log`] is step 5, [`crate::replica::Replica`] step 7.

pub mod budget;
pub(crate) mod checkpoint;
mod chores;
pub(crate) mod cleaner;
mod discard;
mod dropped;
mod erasure;
mod keeper;
mod load;
pub(crate) mod map_io;
pub(crate) mod open;
mod prewrite;
mod pruning;
pub(crate) mod reclaim;
mod recovering;
mod relink;
mod replay;
pub(crate) mod shared;
pub mod turns;
mod types;
pub(crate) mod unused_maps;
mod walk;

use std::ops::Bound::{Excluded, Unbounded};
use std::path::Path;
use std::rc::Rc;

use ballast_block::{Level, PoolId, ReplicaId, ShardId};
use ballast_env::Env;
use ballast_env::spawn::OwnedTask;
use prost::Message;
use tokio::sync::watch;

pub use erasure::{Erasure, ErasureObstacle};
pub use types::{
    Base, CheckpointError, CreateReplicaError, DESCRIPTOR_BYTES_MAX, DropReplicaError,
    OpenPoolError, PoolFailure, PoolStats, RecoveryReport, ReplicaDescriptor, Space, SpaceReport,
};

use budget::Budget;

pub use crate::format::create::{FormatOptions, FormatPoolError};
pub use crate::format::superblock::Lineage;
pub use crate::stream::PoolExpectation;

use crate::format::vote_slot::SlotNumber;
use crate::limits::READ_AHEAD_BYTES_MIN;
use crate::log::cache::PayloadCache;
use crate::replica::Replica;
use crate::replica::core::ReplicaInner;
use crate::replica::record::DescriptorV1;
use crate::segment::SegmentTable;
use crate::stream::{PoolFailed, RecordKind, StreamId, Symptoms};
use shared::Shared;
use unused_maps::Owns;

/// The part of the read cache for read-ahead: by default, two windows each of eight readers.
const READ_AHEAD_ONE_IN: usize = 4;

/// An open pool. A cheap handle: clones share everything and stay on one thread. Dropping the last
/// handle stops the pool as if by a crash, so call [`Pool::close`] first.
#[derive(Clone)]
pub struct Pool {
    inner: Rc<PoolInner>,
}

struct PoolInner {
    shared: Rc<Shared>,
    /// The keeper task (checkpoints, merges, cleaning), and those that collect leaked blocks,
    /// discard, prewrite and erase.
    _keepers: [OwnedTask; 5],
}

impl Drop for PoolInner {
    fn drop(&mut self) {
        self.shared.stop();
    }
}

impl Pool {
    /// Formats a new file, or an existing file or device, as a pool. Returns the pool's id.
    ///
    /// # Errors
    /// [`FormatPoolError`]; a Ballast pool, even a damaged one, is never formatted
    /// (guarantee **never-format-data**).
    pub async fn format(
        env: &Env,
        path: &Path,
        options: FormatOptions,
    ) -> Result<PoolId, FormatPoolError> {
        crate::format::create::create(env, path, options).await
    }

    /// Runs the checks of [`Pool::format`], except whether a file to be created exists. Writes
    /// nothing.
    pub async fn check_format(
        env: &Env,
        path: &Path,
        options: &FormatOptions,
    ) -> Result<(), FormatPoolError> {
        crate::format::create::check(env, path, options).await
    }

    /// Opens a pool, locks it, recovers every replica on it and raises its boot counter.
    ///
    /// # Errors
    /// [`OpenPoolError`]; a pool that can't be fully understood is refused, never re-made.
    pub async fn open(
        env: Env,
        path: &Path,
        expect: PoolExpectation,
    ) -> Result<(Self, RecoveryReport), OpenPoolError> {
        let (shared, report) = open::open(env.clone(), path, expect).await?;
        let keeper = OwnedTask(env.spawn(crate::pool::keeper::keep(shared.clone())));
        let discarding = OwnedTask(env.spawn(crate::pool::discard::discard(shared.clone())));
        let prewriting = OwnedTask(env.spawn(crate::pool::prewrite::prewrite(shared.clone())));
        let collecting = OwnedTask(env.spawn(reclaim::collect(shared.clone())));
        let erasing = OwnedTask(env.spawn(erasure::erase(shared.clone())));
        let _keepers = [keeper, discarding, prewriting, collecting, erasing];
        Ok((Self { inner: Rc::new(PoolInner { shared, _keepers }) }, report))
    }

    fn shared(&self) -> &Rc<Shared> {
        &self.inner.shared
    }

    pub fn id(&self) -> PoolId {
        self.shared().streams.info().pool
    }

    /// How often the pool was opened, this time included.
    pub fn openings(&self) -> u64 {
        self.shared().streams.openings()
    }

    /// The boot counter of this open; peers compare it (hazard **amnesia**).
    pub fn boot_counter(&self) -> u64 {
        self.shared().streams.info().boot_counter
    }

    /// The marks that identify this pool's history (hazard **amnesia**).
    pub fn lineage(&self) -> Lineage {
        self.shared().streams.lineage()
    }

    /// Notes durably that the cluster has accepted this start with the mark that it offered.
    pub async fn settle_lineage(&self) -> Result<(), PoolFailed> {
        self.shared().streams.settle_lineage().await
    }

    /// Offers the cluster a new mark, as a new start would; returns the counter that goes with it.
    pub async fn offer_mark(&self) -> Result<u64, PoolFailed> {
        self.shared().streams.offer_mark().await
    }

    /// The feature level in the superblocks: the highest that data on the pool may use.
    pub fn level(&self) -> Level {
        self.shared().streams.level()
    }

    /// Durably raises the feature level. Call it before writing any format of that level. Versions
    /// that do not know the level then refuse the pool.
    pub async fn raise_level(&self, to: Level) -> Result<(), PoolFailed> {
        self.shared().streams.raise_level(to).await
    }

    /// Durably records which shard of its node runs the pool. Only the next start reads that.
    pub async fn record_shard(&self, shard: ShardId) -> Result<(), PoolFailed> {
        self.shared().streams.record_shard(shard).await
    }

    /// Notes the cluster's level, up to which the pool has been raised. Not stored.
    pub fn note_cluster_level(&self, level: Level) {
        self.shared().cluster_level.set(level);
    }

    /// Every replica, by id.
    pub fn replicas(&self) -> Vec<Replica> {
        self.shared().all().into_iter().map(|inner| Replica { inner }).collect()
    }

    /// Up to `most` replicas, by id from the one after `last`, and then from the first again.
    pub fn replicas_after(&self, last: ReplicaId, most: usize) -> Vec<Replica> {
        let all = self.shared().replicas.borrow();
        let in_turn = all.range((Excluded(last), Unbounded)).chain(all.range(..=last));
        in_turn.take(most).map(|(_, inner)| Replica { inner: inner.clone() }).collect()
    }

    pub fn replica_count(&self) -> usize {
        self.shared().replicas.borrow().len()
    }

    /// The replica with that id. Never creates one.
    pub fn replica(&self, id: ReplicaId) -> Option<Replica> {
        self.shared().replicas.borrow().get(&id).map(|inner| Replica { inner: inner.clone() })
    }

    /// The replica here that has a clone's base.
    pub fn holder_of(&self, base: &Base) -> Option<Replica> {
        self.shared().holder_of(base).map(|inner| Replica { inner })
    }

    /// The newest ids of replicas that were here and were dropped (hazard **resurrection**).
    pub fn dropped(&self) -> Vec<ReplicaId> {
        self.shared().dropped.listed()
    }

    /// Makes a replica with an empty log and map; durable when it returns.
    ///
    /// # Errors
    /// [`CreateReplicaError`]; an id seen before is refused, also a dropped one.
    pub async fn create_replica(
        &self,
        descriptor: ReplicaDescriptor,
    ) -> Result<Replica, CreateReplicaError> {
        let shared = self.shared();
        let id = descriptor.replica;
        if descriptor.bytes.len() > DESCRIPTOR_BYTES_MAX {
            return Err(CreateReplicaError::DescriptorTooLong(descriptor.bytes.len()));
        }
        if shared.dropped.contains(id) || shared.replicas.borrow().contains_key(&id) {
            return Err(CreateReplicaError::SeenBefore(id));
        }
        let most = shared.budget.replicas;
        let slot = shared.free_vote_slot().ok_or(CreateReplicaError::TooMany(most))?;
        let body = DescriptorV1::new(&descriptor, slot).encode_to_vec();
        let replica = Rc::new(ReplicaInner::empty(shared.clone(), descriptor, slot));
        // Register it now, so that no other call takes the id or the slot while this one waits.
        shared.replicas.borrow_mut().insert(id, replica.clone());
        let at = replica.append_control(RecordKind::CreateReplica, &body).await?;
        shared.durable(StreamId::Hot, at).await?;
        Ok(Replica { inner: replica })
    }

    /// Drops a replica: its data is freed, its id stays known. Durable when it returns. Handles to
    /// it that are still around return errors.
    pub async fn drop_replica(&self, id: ReplicaId) -> Result<(), DropReplicaError> {
        let shared = self.shared();
        let known = shared.replicas.borrow().get(&id).cloned();
        let replica = known.ok_or(DropReplicaError::NotHere(id))?;
        if let Some(clone) = shared.last_under(&replica) {
            return Err(DropReplicaError::IsBase { replica: id, clone });
        }
        let at = replica.append_control(RecordKind::DropReplica, &[]).await?;
        shared.remove_replica(&replica);
        shared.durable(StreamId::Hot, at).await?;
        shared.work.notify_one();
        Ok(())
    }

    /// Keeps up to `bytes` of what hosts read in memory, and reads ahead. At first there is no such
    /// cache.
    pub fn set_read_cache(&self, bytes: usize) {
        let ahead = Some(bytes / READ_AHEAD_ONE_IN).filter(|&ahead| ahead >= READ_AHEAD_BYTES_MIN);
        let ahead = ahead.unwrap_or(0);
        self.shared().windows.replace(PayloadCache::new(ahead));
        self.shared().read_cache.replace(PayloadCache::new(bytes - ahead));
    }

    /// The log that all replicas retain, in bytes. The time grows with their number.
    pub fn retained_bytes(&self) -> u64 {
        self.shared().retained_bytes()
    }

    /// How much log has been written since the pool was opened, in bytes.
    pub fn log_age(&self) -> u64 {
        self.shared().log_age()
    }

    pub fn space(&self) -> Space {
        self.shared().space()
    }

    /// The space that leaders may currently count on.
    pub fn space_report(&self) -> SpaceReport {
        self.shared().space_report()
    }

    pub fn budget(&self) -> &Budget {
        &self.shared().budget
    }

    /// Returns when the log should be purged, or more of it has become purgeable.
    pub fn purge_wanted(&self) -> impl Future<Output = ()> + use<> {
        let shared = self.shared().clone();
        async move { shared.purge.notified().await }
    }

    /// Turns `Some` when the pool stops; every replica of it has then failed.
    pub fn failure(&self) -> watch::Receiver<Option<PoolFailed>> {
        self.shared().failure.clone()
    }

    /// Makes a checkpoint now; returns when it is durable. What was applied and durable when it was
    /// called is covered by it.
    pub async fn checkpoint(&self) -> Result<(), CheckpointError> {
        self.shared().checkpoint().await
    }

    /// Checkpoints and stops. Handles that are still around return errors.
    ///
    /// # Errors
    /// [`CheckpointError`]: the pool is closed all the same; its log has everything.
    pub async fn close(&self) -> Result<(), CheckpointError> {
        let outcome = self.shared().checkpoint().await;
        self.shared().streams.close();
        outcome
    }

    /// Merges and prunes every map: all accounting of space is exact afterwards, until the next
    /// apply.
    pub async fn quiesce_maps(&self) -> Result<(), CheckpointError> {
        let shared = self.shared();
        shared.merge_all().await?;
        for replica in shared.all() {
            while replica.needs_pruning() {
                if shared.is_dirty_full() {
                    shared.checkpoint().await?;
                }
                replica.prune().await?;
            }
        }
        Ok(())
    }

    /// The payload blocks that maps and logs refer to, and those that the segments count as live.
    /// They are equal unless space has leaked. `None` if the pool is not quiet: anything is being
    /// applied, resynced or freed. Reads every map page, so it is for tests.
    pub async fn count_live(&self) -> Result<Option<(u64, u64)>, CheckpointError> {
        self.quiesce_maps().await?;
        let shared = self.shared();
        let _no_map_ends = shared.checkpointing.lock().await;
        let (before, mut held) = (self.segments().live_payload(), 0);
        for replica in self.replicas() {
            let mapped = replica.held_blocks().await;
            let Ok(blocks) = mapped.inspect_err(|error| tracing::debug!(%error, "not counted"))
            else {
                return Ok(None);
            };
            let unapplied = replica.inner.unapplied_payload();
            held += blocks + unapplied.iter().map(|(_, count)| u64::from(*count)).sum::<u64>();
        }
        let is_quiet = |one: &Rc<ReplicaInner>| {
            one.resync.current().is_none() && one.map().delta_bytes() == 0 && !one.needs_pruning()
        };
        let is_quiet = shared.all().iter().all(is_quiet) && !shared.unused_maps.exist();
        Ok((is_quiet && before == self.segments().live_payload()).then_some((held, before)))
    }

    /// Whether payload may count as live that nothing refers to.
    pub fn may_have_leaks(&self) -> bool {
        self.shared().leaks.may_exist()
    }

    /// Frees leaked blocks now, and returns their number. That includes the payload of damaged
    /// pages, which otherwise stays while the pool has space. That of shelved pages always stays.
    pub async fn reclaim(&self) -> Result<u64, CheckpointError> {
        // Only a merge drops the versions that a refill has replaced.
        self.shared().merge_all().await?;
        reclaim::pass(self.shared(), |_| true).await
    }

    /// Cleans every segment that may be cleaned, however little that gains. For tests of behaviour
    /// that must not depend on data placement.
    pub async fn clean(&self) -> Result<(), CheckpointError> {
        for victim in self.segments().victims(usize::MAX, u32::MAX) {
            self.shared().clean(victim).await?;
        }
        Ok(())
    }

    /// The table of segments, for tools and tests: to look at, not to change.
    pub fn segments(&self) -> &Rc<SegmentTable> {
        self.shared().streams.segments()
    }

    /// What recent reads and writes say about the disk.
    pub fn symptoms(&self) -> Symptoms {
        self.shared().streams.symptoms()
    }

    /// Whether an operation has been waiting for the disk for several seconds.
    pub fn is_stalled(&self) -> bool {
        self.shared().streams.is_stalled()
    }

    /// What [`Self::set_scrub_state`] was last given; after a start, as of the last checkpoint.
    pub fn scrub_state(&self) -> bytes::Bytes {
        self.shared().scrub_state.borrow().clone()
    }

    /// Sets the scrubber's state, which the next checkpoint stores. The pool does not read it.
    pub fn set_scrub_state(&self, state: bytes::Bytes) {
        self.shared().scrub_state.replace(state);
    }

    /// Forgets the failed reads among its symptoms, once they have been acted on.
    pub fn forget_read_errors(&self) {
        self.shared().streams.forget_read_errors();
    }

    pub fn stats(&self) -> PoolStats {
        let shared = self.shared();
        let counts = shared.streams.segments().counts();
        let written = shared.streams.stats(StreamId::Hot);
        let replicas = shared.all();
        let is_whole = |one: &ReplicaInner| !one.health.is_suspect() && one.losses.is_empty();
        let suspects = replicas.iter().filter(|one| !is_whole(one)).count();
        PoolStats {
            space: shared.space(),
            segments: counts.total.into(),
            segments_free: counts.free.into(),
            log_bytes_written: written.bytes,
            log_writes: written.writes,
            map_bytes_written: shared.streams.stats(StreamId::Meta).bytes,
            log_since_checkpoint: shared.streams.log_since_checkpoint(),
            retained_bytes: shared.retained_bytes(),
            retention_limit: shared.budget.retention,
            meta_segments: shared.streams.segments().meta().0.into(),
            cache_bytes: shared.cache.borrow().bytes() as u64,
            read_cache_bytes: (shared.read_cache.borrow().bytes() + shared.windows.borrow().bytes())
                as u64,
            buffers_made: shared.streams.buffers().made(),
            pending_bytes: shared.streams.pending_bytes(),
            map_delta_bytes: shared.delta_bytes.get() as u64,
            suspects: suspects as u64,
            ..*shared.counters.borrow()
        }
    }
}

impl Shared {
    /// A slot of the vote table that no replica has. The caller registers its replica at once.
    fn free_vote_slot(&self) -> Option<SlotNumber> {
        let replicas = self.replicas.borrow();
        let gap = || {
            let mut taken: Vec<SlotNumber> = replicas.values().map(|one| one.vote_slot).collect();
            taken.sort_unstable();
            taken.iter().zip(0u16..).position(|(slot, number)| slot.0 != number)
        };
        // Only a removal makes a gap, and it changes the count.
        let gap = if self.dense_slots.get() == Some(replicas.len()) { None } else { gap() };
        self.dense_slots.set(gap.is_none().then_some(replicas.len() + 1));
        let number = gap.unwrap_or(replicas.len());
        (number < self.budget.replicas).then_some(SlotNumber(number as u16))
    }

    /// A clone that rests on `replica`, unless that has a successor here, which gets the base
    /// again. No successor gets a base that is only held.
    fn last_under(&self, replica: &ReplicaInner) -> Option<ReplicaId> {
        let (own, replicas) = (&replica.descriptor, self.replicas.borrow());
        let mut all = replicas.values().map(|one| &one.descriptor);
        let is_replaced =
            all.any(|other| other.volume == own.volume && other.replica > own.replica);
        if is_replaced && replica.snapshots.held().is_empty() {
            return None;
        }
        let rests =
            |base: Base| base.volume == own.volume && replica.snapshot_at(base.snapshot).is_some();
        let mut needing =
            replicas.values().filter(|one| one.needs_base()).map(|one| &one.descriptor);
        needing.find(|other| other.base.is_some_and(rests)).map(|clone| clone.replica)
    }

    /// The in-memory part of dropping a replica.
    pub(crate) fn remove_replica(&self, replica: &Rc<ReplicaInner>) {
        let id = replica.descriptor.replica;
        self.replicas.borrow_mut().remove(&id);
        self.dropped.add(id);
        replica.note_dropped();
        // Applied payload belongs to the map and is freed only with it: a pin may keep the map for
        // a long time, and its space must not be reused meanwhile.
        replica.clear_index();
        replica.abandon_resync();
        let (bytes, blocks) = replica.unmerged.take();
        self.delta_bytes.set(self.delta_bytes.get() - bytes);
        self.unmerged_blocks.set(self.unmerged_blocks.get() - blocks);
        self.unused_maps.add(id, replica.map(), Owns::All);
        // Wake tasks waiting for map memory: either some is free now, or their replica is gone.
        self.merged.notify_waiters();
    }
}
