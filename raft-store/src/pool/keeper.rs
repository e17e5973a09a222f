//! The keeper of a pool: merges map changes, makes checkpoints, requests log purges, cleans
//! segments. Not on the path of a write.
//!
//! It schedules this work by the pool's budget ([`crate::pool::budget`]) and frees space the
//! cheapest way first: a checkpoint frees dead segments; a purge drops log, so lagging followers
//! must resync; the cleaner compacts live data. It wakes when a segment is taken and few are left,
//! when changes need merging, and once a second. With nothing more urgent to do it prunes
//! ([`crate::pool::pruning`]).

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use ballast_env::clock::Instant;

use crate::format::SegmentNumber;
use crate::limits::{
    CLEANER_STUCK_SECONDS, CLEANER_VICTIM_LIVE_PERCENT_EARLY, CLEANER_VICTIM_LIVE_PERCENT_MAX,
    CLEANER_VICTIMS_MIN, CLEANER_VICTIMS_ONE_IN, KEEPER_PERIOD_MS, PRUNE_PAUSE_MS,
};
use crate::pool::CheckpointError;
use crate::pool::budget::Pressure;
use crate::pool::cleaner::{Cleaned, map_failed};
use crate::pool::map_io::blocks_of;
use crate::pool::shared::{Shared, count};
use crate::replica::core::ReplicaInner;
use crate::segment::Victim;
use crate::stream::{SpaceClass, StreamId};

/// Victims that could not be emptied, with their live blocks and the time of the attempt. A victim
/// is retried when that count changes, or after a while: the repair of its damage may have failed,
/// and the retry reports the damage again.
type Stuck = BTreeMap<SegmentNumber, (u32, Instant)>;

const STUCK_FOR: Duration = Duration::from_secs(CLEANER_STUCK_SECONDS);

/// Runs until the pool stops.
pub(crate) async fn keep(shared: Rc<Shared>) {
    let mut stuck = Stuck::new();
    let env = shared.streams.env().clone();
    while shared.check().is_ok() {
        shared.sweep_orphans_if_due();
        match shared.keep_once(&mut stuck).await {
            Ok(true) => continue,
            Ok(false) => {}
            Err(error) => tracing::error!(%error, "pool housekeeping failed"),
        }
        let pause_ms = if shared.prune_some().await { PRUNE_PAUSE_MS } else { KEEPER_PERIOD_MS };
        tokio::select! {
            biased;
            () = shared.work.notified() => {}
            () = env.sleep(Duration::from_millis(pause_ms)) => {}
        }
    }
}

impl Shared {
    /// Does the most urgent job. Returns whether there may be more to do.
    async fn keep_once(self: &Rc<Self>, stuck: &mut Stuck) -> Result<bool, CheckpointError> {
        if self.wants_merge() && !self.must_flush_first() && self.merge_some().await {
            return Ok(true);
        }
        let pressure = self.pressure();
        if self.wants_checkpoint(pressure) {
            self.checkpoint().await?;
            return Ok(true);
        }
        if self.compact_meta().await? {
            return Ok(true);
        }
        self.settle_accounts(pressure).await;
        // Before the cleaner, which would move blocks that are about to be freed. A pass may take
        // minutes, so once segments run out the two take turns.
        let pruned = (pressure >= Pressure::Pressed || self.is_full()) && self.prune_some().await;
        if pruned && pressure < Pressure::Tight {
            return Ok(true);
        }
        if pressure == Pressure::None {
            stuck.clear();
            self.useless_since.set(None);
            return Ok(false);
        }
        let gained = self.make_space(pressure, stuck).await? || pruned;
        // Under less pressure only cheap segments are tried, so gaining nothing proves nothing.
        let in_vain = !gained && pressure == Pressure::Tight;
        let since = self.useless_since.get().unwrap_or_else(|| self.streams.env().now());
        self.useless_since.set(in_vain.then_some(since));
        Ok(gained)
    }

    /// Whether a checkpoint must come before further merges. A trim under a snapshot or over a base
    /// dirties pages at almost no cost to its host, so such trims could keep a merge due for ever.
    fn must_flush_first(&self) -> bool {
        let shares = |one: &Rc<ReplicaInner>| one.base_blocks() > 0 || one.map().has_snapshots();
        self.is_dirty_full() && self.replicas.borrow().values().any(shares)
    }

    /// Whether a checkpoint is due: the log or the dirty map pages reached their limit, blocks were
    /// repaired, an unused map holds space or holds up the search for orphans, or the recovery
    /// start should move past the replayed log.
    fn wants_checkpoint(&self, pressure: Pressure) -> bool {
        let log = match pressure >= Pressure::Pressed {
            true => self.budget.checkpoint_log / 2,
            false => self.budget.checkpoint_log,
        };
        // Damage comes in bursts, so the repairs of one period share a checkpoint.
        let period = Duration::from_millis(KEEPER_PERIOD_MS);
        self.finds_again.get()
            || self
                .repaired_since
                .get()
                .is_some_and(|at| self.streams.env().now() >= at.after(period))
            || self.has_replayed.get()
            || self.streams.log_since_checkpoint() >= log
            || self.can_wipe()
            || self.orphans.may_exist() && !self.drained.borrow().is_empty()
            || self.is_dirty_full()
    }

    /// Merges the maps to reveal dead blocks when the pool is full or very short of segments.
    async fn settle_accounts(&self, pressure: Pressure) {
        let live = self.streams.segments().counts().live_blocks;
        let unknown = self.unmerged_blocks.get();
        let full = self.is_full() || live >= self.budget.capacity_blocks;
        let near = full || pressure == Pressure::Tight;
        // A dropped snapshot or pin leaves dead versions, even if no more writes are allowed.
        let dead = unknown > self.budget.unmerged_blocks / 16 || self.unpruned.get();
        if near && dead {
            self.unpruned.set(false);
            if let Err(error) = self.merge_all(0).await {
                tracing::error!(%error,
                    "cannot merge an extent map; its dead blocks stay allocated");
            }
        }
    }

    /// Frees dead segments or, failing that, cleans some. Returns whether it made progress.
    async fn make_space(
        self: &Rc<Self>,
        pressure: Pressure,
        stuck: &mut Stuck,
    ) -> Result<bool, CheckpointError> {
        let segments = self.streams.segments().clone();
        let enough = match pressure {
            Pressure::None | Pressure::Low => (self.budget.working / 2).max(1),
            Pressure::Pressed | Pressure::Tight => 1,
        };
        if segments.reclaimable() >= enough {
            let before = segments.counts().free;
            self.checkpoint().await?;
            return Ok(segments.counts().free > before);
        }
        if pressure >= Pressure::Pressed {
            self.purge.notify_one();
        }
        let emptied = self.clean_some(pressure, stuck).await?;
        if emptied {
            self.checkpoint().await?;
        }
        Ok(emptied)
    }

    /// Empties some segments; returns whether it did.
    async fn clean_some(
        &self,
        pressure: Pressure,
        stuck: &mut Stuck,
    ) -> Result<bool, CheckpointError> {
        let segments = self.streams.segments().clone();
        let geometry = segments.geometry();
        let percent = match pressure {
            Pressure::Tight => CLEANER_VICTIM_LIVE_PERCENT_MAX,
            _ => CLEANER_VICTIM_LIVE_PERCENT_EARLY,
        };
        let most = (geometry.segments / CLEANER_VICTIMS_ONE_IN).max(CLEANER_VICTIMS_MIN) as usize;
        let live_max = geometry.segment_blocks / 100 * percent;
        let env = self.streams.env();
        let looked_at = most + stuck.len();
        let victims = segments.victims(looked_at, live_max);
        let mut available = self.space_to_move();
        // Retry at most one stuck victim per round: each retry reads the segment.
        let (mut emptied, mut again) = (false, true);
        for victim in victims.into_iter().take(looked_at) {
            let (segment, live) = (victim.segment, victim.live_blocks);
            let Some(left) = available.checked_sub(victim.live_blocks.into()) else { break };
            let seen = stuck.get(&segment).filter(|(lived, _)| *lived == live).map(|(_, at)| *at);
            let is_old = |seen: Instant| env.now().since(seen) >= STUCK_FOR;
            if seen.is_some_and(|seen| !is_old(seen) || !std::mem::take(&mut again)) {
                continue;
            }
            // Damage comes in bursts, so check first: partly emptying a segment only wastes space.
            if !stuck.is_empty() && !self.can_be_emptied(victim).await {
                stuck.insert(segment, (live, env.now()));
                continue;
            }
            available = left;
            match self.clean(victim).await {
                Ok(Cleaned::Empty) => {
                    emptied = true;
                    stuck.remove(&segment);
                    count(&self.counters.cleaner_segments, 1);
                }
                Ok(Cleaned::Stuck) | Err(CheckpointError::Map { .. }) => {
                    stuck.insert(segment, (live, env.now()));
                }
                Ok(Cleaned::NoSpace) => break,
                Err(error) => return Err(error),
            }
        }
        Ok(emptied)
    }

    /// How many blocks the cleaner may move. Allows for their headers: one per block at worst, or
    /// at most one segment if the pool has more space.
    fn space_to_move(&self) -> u64 {
        let segments = self.streams.segments();
        let segment = u64::from(segments.geometry().segment_blocks);
        let free = u64::from(segments.free_for(SpaceClass::Cleaner)) * segment;
        let open = u64::from(self.streams.left_in_segment(StreamId::Cold));
        free.saturating_sub(segment).max((free + open) / 2)
    }

    /// Rewrites the pages in mostly dead meta segments, if there are many such segments. Returns
    /// whether that freed any.
    async fn compact_meta(self: &Rc<Self>) -> Result<bool, CheckpointError> {
        let segments = self.streams.segments().clone();
        let geometry = segments.geometry();
        let (taken, live) = segments.meta();
        let needed = 2 * live.div_ceil(u64::from(geometry.segment_blocks));
        if u64::from(taken) <= needed + u64::from(self.budget.meta) {
            return Ok(false);
        }
        // Move no more than one checkpoint's budget of dirty pages.
        let mut available = (self.budget.dirty_bytes / ballast_block::BLOCK_SIZE) as u64;
        let victims = segments.meta_victims(taken as usize, geometry.segment_blocks / 2);
        let fits = |victim: &Victim| match available.checked_sub(victim.live_blocks.into()) {
            Some(left) => {
                available = left;
                true
            }
            None => false,
        };
        let victims = victims.into_iter().take_while(fits).map(|victim| victim.segment);
        let victims: BTreeSet<SegmentNumber> = victims.collect();
        if victims.is_empty() {
            return Ok(false);
        }
        let there = |at: ballast_extent_map::PageAddress| {
            let found = geometry.locate(blocks_of(at).0);
            found.is_some_and(|(segment, _)| victims.contains(&segment))
        };
        for replica in self.all() {
            let resync = replica.resync.borrow().as_ref().map(|resync| resync.map.clone());
            for map in [Some(replica.map()), resync].into_iter().flatten() {
                if let Err(error) = map.rewrite(there).await {
                    self.check()?;
                    tracing::error!(%error, "cannot move a map page; its segment stays allocated");
                }
            }
        }
        let before = segments.meta().0;
        self.checkpoint().await?;
        Ok(segments.meta().0 < before)
    }

    /// Partly merges the map with the largest delta, or the next if that fails. Returns whether any
    /// map was merged.
    pub(crate) async fn merge_some(&self) -> bool {
        let mut replicas = self.all();
        replicas.retain(|one| one.unmerged.bytes.get() > 0 || one.unmerged.blocks.get() > 0);
        replicas.sort_by_key(|one| std::cmp::Reverse(one.unmerged.bytes.get()));
        for replica in replicas {
            match replica.merge(|bytes| bytes / 2).await {
                Ok(()) => return true,
                Err(error) => tracing::error!(%error, "cannot merge an extent map"),
            }
        }
        false
    }

    /// Merges every map down to `target` bytes. A failure in one map does not stop the others.
    pub async fn merge_all(&self, target: usize) -> Result<(), CheckpointError> {
        let mut outcome = Ok(());
        for replica in self.all() {
            outcome = outcome.and(replica.merge(|_| target).await);
        }
        outcome
    }
}

impl ReplicaInner {
    /// Merges the replica's map and its resync's map, each down to `target` of its own unmerged
    /// bytes. Each map alone might already meet a joint target, and the keeper would then spin
    /// without yielding.
    pub(crate) async fn merge(
        &self,
        target: impl Fn(usize) -> usize,
    ) -> Result<(), CheckpointError> {
        let before = self.map().mergeable_bytes();
        let mut merged = self.map().merge(target(before)).await;
        if let Err(error) = &merged {
            self.note_map_damage(error);
        }
        let resync = self.resync.borrow().clone();
        if let Some(resync) = resync {
            let aside = resync.map.merge(target(resync.map.delta_bytes())).await;
            if let Err(error) = &aside {
                self.note_resync_damage(&resync, error);
            }
            merged = merged.and(aside);
        }
        self.note_merged(before);
        merged.map_err(|error| map_failed(self.descriptor.replica, &error))?;
        match self.map().has_wide_trim() && !self.shared.is_dirty_full() {
            true => self.prune().await,
            false => Ok(()),
        }
    }
}
