//! Reads this node's whole pool once per period, including data that is otherwise never read:
//! followers' copies and cold blocks.
//!
//! Damage is repaired from peers, at once or by `crates/node/src/repair/replicas.rs` and
//! `crates/node/src/repair/refill.rs`. Each stretch read is compared with another replica. Owns
//! order and pace. The position is not persisted: a pass starts at a random replica and block, so
//! that a node that restarts often skips nothing for ever.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use ballast_block::ReplicaId;
use ballast_env::Env;
use ballast_env::clock::Instant;
use ballast_raft_store::limits::SCRUB_READ_BYTES;
use ballast_raft_store::pool::CheckpointError;
use ballast_raft_store::replica::{ReadError, Replica, Stretch};

use super::Repair;
use super::compare::{self, CompareError, StretchAskV1};
use crate::counter::add;
use crate::limits::{SCRUB_BYTES_PER_SECOND_MAX, SCRUB_BYTES_PER_SECOND_MIN, SCRUB_FINDINGS_MAX};

/// Delay before the first pass, as a starting node has more urgent work.
const BEGIN_AFTER: Duration = Duration::from_secs(10);

/// How often unrepaired and differing blocks are rechecked.
const RECHECK_INTERVAL: Duration = Duration::from_mins(5);

/// Pause before retrying a replica that has lost part of its map and is being refilled.
const TRY_AGAIN: Duration = Duration::from_secs(30);
const TRIES_MAX: u32 = 20;

/// A set of blocks, as (replica, block).
type Places = RefCell<BTreeSet<(ReplicaId, u64)>>;

/// What scrubbing has found so far.
#[derive(Default)]
pub(crate) struct Scrubs {
    pub(crate) bytes: Cell<u64>,
    pub(crate) damaged: Cell<u64>,
    /// Blocks that were compared with those of another replica.
    pub(crate) compared: Cell<u64>,
    /// The last complete pass: its end by the monotonic and the wall clock, and its damage count.
    pub(crate) last: Cell<Option<(Instant, u64, u64)>>,
    /// Damaged blocks that no peer could supply.
    pub(crate) unrepaired: Places,
    /// Blocks that differ on another replica.
    differing: Places,
}

/// A pool's scrub status.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScrubNow {
    /// Time since the last complete pass; `None` if there was none since the start.
    pub whole_ago: Option<Duration>,
    /// Blocks that were compared with those of another replica since the start.
    pub compared: u64,
    /// Damaged blocks that no peer could supply.
    pub unrepaired: usize,
    /// Blocks that differ on another replica.
    pub differing: usize,
}

impl Repair {
    /// The scrub status of this shard's pool.
    pub fn scrubbed(&self) -> ScrubNow {
        let scrubs = &self.scrubs;
        let whole_ago = scrubs.last.get().map(|(at, ..)| self.env.now().since(at));
        let (unrepaired, differing) = (scrubs.unrepaired.borrow(), scrubs.differing.borrow());
        let (compared, unrepaired) = (scrubs.compared.get(), unrepaired.len());
        ScrubNow { whole_ago, compared, unrepaired, differing: differing.len() }
    }
}

impl Scrubs {
    /// A replica's counts of differing blocks and of unrepaired blocks.
    pub(crate) fn found(&self, replica: ReplicaId) -> (u64, u64) {
        let of = |places: &Places| {
            places.borrow().range((replica, 0)..=(replica, u64::MAX)).count() as u64
        };
        (of(&self.differing), of(&self.unrepaired))
    }
}

/// Replaces a replica's findings in `from..end` with `blocks`, and returns the new ones.
fn renew(places: &Places, id: ReplicaId, (from, end): (u64, u64), blocks: &[u64]) -> Vec<u64> {
    let mut places = places.borrow_mut();
    let before: Vec<_> = places.range((id, from)..(id, end)).copied().collect();
    before.iter().for_each(|place| _ = places.remove(place));
    let available = SCRUB_FINDINGS_MAX.saturating_sub(places.len());
    places.extend(blocks.iter().take(available).map(|&block| (id, block)));
    blocks.iter().copied().filter(|&block| !before.contains(&(id, block))).collect()
}

/// The result of reading a stretch.
#[derive(Default)]
pub(crate) struct Read {
    pub(crate) bytes: u64,
    pub(crate) damaged: u64,
    pub(crate) unrepaired: Vec<u64>,
    /// The sequence of the write that made each of those.
    pub(crate) unrepaired_writes: Vec<u64>,
}

/// Reads a local replica's blocks in `from..end`, or a prefix of them, from disk, and repairs any
/// damage.
pub(crate) async fn read(
    repair: &Repair,
    replica: &Replica,
    (from, end): (u64, u64),
    patience: Duration,
) -> Result<(Stretch, Read), ReadError> {
    let seen = replica.scrub(from, end, patience).await?;
    let (mut unrepaired, mut unrepaired_writes) = (Vec::new(), Vec::new());
    for &damaged in &seen.damaged {
        // Peers lack a version that was overwritten meanwhile, and nobody needs it.
        if !repair.repair_blocks(replica, vec![damaged]).await
            && replica.is_still_damaged(damaged).await
        {
            unrepaired.push(damaged.block);
            unrepaired_writes.push(damaged.sequence.0);
        }
    }
    // Checkpoint, so that a reported repair survives a crash.
    if unrepaired.len() < seen.damaged.len() {
        let problem = |error: CheckpointError| ReadError::Disk {
            replica: replica.id(),
            problem: error.to_string(),
        };
        repair.pool.checkpoint().await.map_err(problem)?;
    }
    let damaged = seen.damaged.len() as u64 + seen.renewed_pages;
    add(&repair.scrubs.bytes, seen.bytes);
    add(&repair.scrubs.damaged, damaged);
    renew(&repair.scrubs.unrepaired, replica.id(), (from, seen.stretch.next), &unrepaired);
    Ok((seen.stretch, Read { bytes: seen.bytes, damaged, unrepaired, unrepaired_writes }))
}

/// Reads a stretch and compares it with a peer. Returns the first block after it, and the bytes
/// read.
async fn examine(
    repair: &Repair,
    replica: &Replica,
    range: (u64, u64),
    patience: Duration,
) -> Result<(u64, u64), ReadError> {
    let (stretch, read) = read(repair, replica, range, patience).await?;
    match compare_with_next(repair, replica, range.0, &stretch).await {
        Ok(None) => {}
        Ok(Some(blocks)) => {
            let written = stretch.written.iter().map(|it| it.crcs.len() as u64);
            add(&repair.scrubs.compared, written.sum());
            let stretch = (range.0, stretch.next);
            for block in renew(&repair.scrubs.differing, replica.id(), stretch, &blocks) {
                compare::evidence(repair, replica.group_id(), block).await;
            }
        }
        Err(error) => {
            tracing::debug!(replica = %replica.id(), from = range.0, %error, "not compared");
        }
    }
    Ok((stretch.next, read.bytes))
}

/// Returns the blocks that differ on the next replica by id, if there is one. This covers every
/// replica, regardless of which one leads and how far the others' scrubs are.
async fn compare_with_next(
    repair: &Repair,
    replica: &Replica,
    from: u64,
    stretch: &Stretch,
) -> Result<Option<Vec<u64>>, CompareError> {
    let group_id = replica.group_id();
    let mut members = compare::members(repair, group_id);
    // Replaced replicas and the cluster group's replica are not listed.
    let own = members.iter().position(|(_, id)| *id == replica.id());
    members.rotate_left(own.unwrap_or(0));
    let Some((mine, others)) = members.split_first().filter(|_| own.is_some()) else {
        return Ok(None);
    };
    let (asked, mut outcome) = (StretchAskV1::of(from..stretch.next), Ok(None));
    for &other in others {
        match compare::with(repair, group_id, (*mine, asked, stretch), other).await {
            Ok(compared) => return Ok(Some(compared.blocks)),
            Err(error) => outcome = Err(error),
        }
    }
    outcome
}

/// The rate limit of a pass.
struct Pace {
    bytes_per_second: u64,
    /// When the findings were last rechecked.
    rechecked: Instant,
}

impl Pace {
    /// A rate that reads `bytes` in half the period, leaving the rest for host I/O and restarts.
    fn new(bytes: u64, period: Duration, now: Instant) -> Self {
        let wanted = bytes / (period / 2).as_secs().max(1);
        let range = SCRUB_BYTES_PER_SECOND_MIN..=SCRUB_BYTES_PER_SECOND_MAX;
        Self { bytes_per_second: wanted.clamp(*range.start(), *range.end()), rechecked: now }
    }

    fn time_of(&self, bytes: u64) -> Duration {
        Duration::from_secs_f64(bytes as f64 / self.bytes_per_second as f64)
    }

    /// How long one read yields to host I/O.
    fn patience(&self) -> Duration {
        self.time_of(SCRUB_READ_BYTES as u64)
    }

    /// Sleeps for the rest of the time allotted to `bytes`.
    async fn rest(&self, env: &Env, begun: Instant, bytes: u64) {
        let left = self.time_of(bytes).saturating_sub(env.now().since(begun));
        if !left.is_zero() {
            env.sleep(left).await;
        }
    }
}

impl Repair {
    /// Scrubs the pool once per `period`, and rechecks the findings in between.
    pub(crate) async fn run_scrub(self: Rc<Self>, period: Duration) {
        let env = &self.env;
        env.sleep(BEGIN_AFTER.min(period)).await;
        loop {
            let begun = env.now();
            pass(&self, period).await;
            while env.now().since(begun) < period {
                env.sleep(RECHECK_INTERVAL.min(period)).await;
                recheck(&self).await;
            }
        }
    }
}

/// Reads everything that is on the pool now.
async fn pass(repair: &Repair, period: Duration) {
    let env = &repair.env;
    let damaged = repair.scrubs.damaged.get();
    // Data that only start-up reads is rewritten instead of scrubbed.
    if let Err(error) = repair.pool.checkpoint().await {
        tracing::warn!(%error, "can't write a checkpoint before the scrub");
    }
    let mut pace = Pace::new(repair.pool.space().live, period, env.now());
    let mut replicas: Vec<ReplicaId> = repair.pool.replicas().iter().map(Replica::id).collect();
    replicas.sort_by_cached_key(|_| env.random_u64());
    let mut is_whole = true;
    for id in replicas {
        is_whole &= read_log(repair, id, &pace).await;
        is_whole &= read_blocks(repair, id, &mut pace).await;
    }
    let damaged = repair.scrubs.damaged.get() - damaged;
    if is_whole {
        repair.scrubs.last.set(Some((env.now(), env.wall_ms(), damaged)));
    }
    tracing::info!(pool = %repair.pool.id(), is_whole, damaged, "pool was scrubbed");
}

/// Scrubs a replica's log. Returns whether all of it was read.
async fn read_log(repair: &Repair, id: ReplicaId, pace: &Pace) -> bool {
    let env = &repair.env;
    let mut at = Some(0);
    while let Some(from) = at {
        let Some(replica) = repair.pool.replica(id) else { return true };
        let begun = env.now();
        let seen = match replica.scrub_log(from, pace.patience()).await {
            Ok(seen) => seen,
            Err(error) => {
                tracing::warn!(replica = %id, from, %error, "the scrub can't read all of a replica's log");
                return false;
            }
        };
        add(&repair.scrubs.bytes, seen.bytes);
        add(&repair.scrubs.damaged, seen.damaged);
        at = seen.next;
        drop(replica);
        pace.rest(env, begun, seen.bytes).await;
    }
    true
}

/// Scrubs a replica's blocks from a random start, wrapping around. Returns whether all were read.
async fn read_blocks(repair: &Repair, id: ReplicaId, pace: &mut Pace) -> bool {
    let env = &repair.env;
    let end = repair.pool.replica(id).map_or(0, |replica| replica.mapped_end());
    let start = env.random_u64() % end.max(1);
    for (mut at, end) in [(start, u64::MAX), (0, start)] {
        let mut tries = 0;
        while at < end {
            let Some(replica) = repair.pool.replica(id) else { return true };
            let begun = env.now();
            let seen = examine(repair, &replica, (at, end), pace.patience()).await;
            if env.now().since(pace.rechecked) >= RECHECK_INTERVAL {
                pace.rechecked = env.now();
                recheck(repair).await;
            }
            drop(replica);
            match seen {
                Ok((next, bytes)) => {
                    (at, tries) = (next, 0);
                    pace.rest(env, begun, bytes).await;
                }
                Err(_) if tries < TRIES_MAX => {
                    tries += 1;
                    env.sleep(TRY_AGAIN).await;
                }
                Err(error) => {
                    tracing::warn!(replica = %id, %error, "the scrub can't read all of a replica's data");
                    return false;
                }
            }
        }
    }
    true
}

/// Rechecks unrepaired and differing blocks: a host may have overwritten them, or a peer may be
/// back.
async fn recheck(repair: &Repair) {
    let scrubs = &repair.scrubs;
    let places: BTreeSet<_> = {
        let (unrepaired, differing) = (scrubs.unrepaired.borrow(), scrubs.differing.borrow());
        unrepaired.union(&differing).copied().collect()
    };
    for (id, block) in places {
        let Some(replica) = repair.pool.replica(id) else {
            renew(&scrubs.unrepaired, id, (0, u64::MAX), &[]);
            renew(&scrubs.differing, id, (0, u64::MAX), &[]);
            continue;
        };
        if let Err(error) = examine(repair, &replica, (block, block + 1), Duration::ZERO).await {
            tracing::debug!(replica = %id, block, %error, "damaged block could not be checked again");
        }
    }
}
