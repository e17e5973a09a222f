//! Reads everything on this node's pool once in a set time, also where nobody else ever reads: on
//! followers, and what hosts have forgotten.
//!
//! What is damaged is had from peers at once, or by `mend.rs` and `refill.rs`; what was read is compared
//! with another replica. Owns order and pace. Where it was is not kept: after a restart it begins with
//! any replica, anywhere in it, so that nothing is left out for ever on a node that is restarted often.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use ballast_block::ReplicaId;
use ballast_block::limits::{
    SCRUB_BYTES_PER_SECOND_MAX, SCRUB_BYTES_PER_SECOND_MIN, SCRUB_FINDINGS_MAX, SCRUB_READ_BYTES,
};
use ballast_env::Env;
use ballast_env::clock::Instant;
use ballast_raft_store::pool::CheckpointError;
use ballast_raft_store::replica::{ReadError, Replica, Stretch};

use super::Repair;
use super::compare::{self, CantSay};
use crate::counter::add;

/// After a start there is more urgent work.
const BEGIN_AFTER: Duration = Duration::from_secs(10);

/// How often places are looked at again at which something could not be mended.
const LOOK_AGAIN: Duration = Duration::from_secs(300);

/// How long a replica is waited for whose map has lost something: it is being brought back.
const TRY_AGAIN: Duration = Duration::from_secs(30);
const TRIES_MAX: u32 = 20;

/// Places on the pool, by replica and block.
type Places = RefCell<BTreeSet<(ReplicaId, u64)>>;

/// What scrubbing has found so far.
#[derive(Default)]
pub(crate) struct Scrubs {
    pub(crate) bytes: Cell<u64>,
    pub(crate) damaged: Cell<u64>,
    /// Blocks that were compared with those of another replica.
    pub(crate) compared: Cell<u64>,
    /// The last time that everything was read: when that ended, by both clocks, and what was damaged.
    pub(crate) last: Cell<Option<(Instant, u64, u64)>>,
    /// Blocks that are damaged here and that no peer could give.
    pub(crate) unrepaired: Places,
    /// Blocks that another replica has otherwise.
    differing: Places,
}

/// What is known of a pool by reading it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScrubNow {
    /// How long ago it was last read whole; `None`: not since the start.
    pub whole_ago: Option<Duration>,
    /// Blocks that were compared with those of another replica since the start.
    pub compared: u64,
    /// Blocks that are damaged and that no peer could give.
    pub unrepaired: usize,
    /// Blocks that another replica has otherwise.
    pub differing: usize,
}

impl<E: Env> Repair<E> {
    /// What is known of its pool by reading it.
    pub fn scrubbed(&self) -> ScrubNow {
        let scrubs = &self.scrubs;
        let whole_ago = scrubs.last.get().map(|(at, ..)| self.env.now().since(at));
        let (unrepaired, differing) = (scrubs.unrepaired.borrow(), scrubs.differing.borrow());
        let (compared, unrepaired) = (scrubs.compared.get(), unrepaired.len());
        ScrubNow { whole_ago, compared, unrepaired, differing: differing.len() }
    }
}

impl Scrubs {
    /// Blocks of a replica that another one has otherwise, and damaged ones that no peer could give.
    pub(crate) fn found(&self, replica: ReplicaId) -> (u64, u64) {
        let of = |places: &Places| {
            places.borrow().range((replica, 0)..=(replica, u64::MAX)).count() as u64
        };
        (of(&self.differing), of(&self.unrepaired))
    }
}

/// Takes `blocks` for all that there is between two blocks of a replica; answers those that are new.
fn renew(places: &Places, id: ReplicaId, (from, end): (u64, u64), blocks: &[u64]) -> Vec<u64> {
    let mut places = places.borrow_mut();
    let before: Vec<_> = places.range((id, from)..(id, end)).copied().collect();
    before.iter().for_each(|place| _ = places.remove(place));
    let available = SCRUB_FINDINGS_MAX.saturating_sub(places.len());
    places.extend(blocks.iter().take(available).map(|&block| (id, block)));
    blocks.iter().copied().filter(|&block| !before.contains(&(id, block))).collect()
}

/// What reading a stretch came to.
#[derive(Default)]
pub(crate) struct Read {
    pub(crate) bytes: u64,
    pub(crate) damaged: u64,
    pub(crate) unrepaired: Vec<u64>,
}

/// Reads what a replica here has between two blocks, or the first part of it, from the disk, and mends what
/// is damaged.
pub(crate) async fn read<E: Env>(
    repair: &Repair<E>,
    replica: &Replica<E>,
    (from, end): (u64, u64),
    patience: Duration,
) -> Result<(Stretch, Read), ReadError> {
    let seen = replica.scrub(from, end, patience).await?;
    let mut unrepaired = Vec::new();
    for &damaged in &seen.damaged {
        if !repair.repair_blocks(replica, vec![damaged]).await {
            unrepaired.push(damaged.block);
        }
    }
    // What is reported as mended stays so through a crash.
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
    Ok((seen.stretch, Read { bytes: seen.bytes, damaged, unrepaired }))
}

/// Reads such a stretch and compares it; answers the first block behind it, and the bytes read.
async fn examine<E: Env>(
    repair: &Repair<E>,
    replica: &Replica<E>,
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

/// Blocks that the next replica by id has otherwise, if there is one: so each is compared, whoever leads and
/// wherever the others are in their own round.
async fn compare_with_next<E: Env>(
    repair: &Repair<E>,
    replica: &Replica<E>,
    from: u64,
    stretch: &Stretch,
) -> Result<Option<Vec<u64>>, CantSay> {
    let group_id = replica.group_id();
    let mut members = compare::members(repair, group_id);
    // One that was replaced, and the cluster group's, have no place among them.
    let own = members.iter().position(|(_, id)| *id == replica.id());
    members.rotate_left(own.unwrap_or(0));
    let Some((mine, others)) = members.split_first().filter(|_| own.is_some()) else {
        return Ok(None);
    };
    let mut outcome = Ok(None);
    for &other in others {
        match compare::with(repair, group_id, (*mine, from, stretch), other, false).await {
            Ok(compared) => return Ok(Some(compared.blocks)),
            Err(error) => outcome = Err(error),
        }
    }
    outcome
}

/// How fast it goes.
struct Pace {
    bytes_per_second: u64,
    /// When places were last looked at again.
    looked: Instant,
}

impl Pace {
    /// For so many bytes in half of the time: the rest is for what hosts take, and for restarts.
    fn new(bytes: u64, period: Duration, now: Instant) -> Self {
        let wanted = bytes / (period / 2).as_secs().max(1);
        let range = SCRUB_BYTES_PER_SECOND_MIN..=SCRUB_BYTES_PER_SECOND_MAX;
        Self { bytes_per_second: wanted.clamp(*range.start(), *range.end()), looked: now }
    }

    fn time_of(&self, bytes: u64) -> Duration {
        Duration::from_secs_f64(bytes as f64 / self.bytes_per_second as f64)
    }

    /// How long one read gives way to hosts.
    fn patience(&self) -> Duration {
        self.time_of(SCRUB_READ_BYTES as u64)
    }

    /// Rests for what is left of the time that so many bytes have.
    async fn rest<E: Env>(&self, env: &E, begun: Instant, bytes: u64) {
        let left = self.time_of(bytes).saturating_sub(env.now().since(begun));
        if !left.is_zero() {
            env.sleep(left).await;
        }
    }
}

impl<E: Env> Repair<E> {
    /// Reads all, then rests until it is time again.
    pub(crate) async fn run_scrub(self: Rc<Self>, period: Duration) {
        let env = &self.env;
        env.sleep(BEGIN_AFTER.min(period)).await;
        loop {
            let begun = env.now();
            pass(&self, period).await;
            while env.now().since(begun) < period {
                env.sleep(LOOK_AGAIN.min(period)).await;
                look_again(&self).await;
            }
        }
    }
}

/// Reads everything that is on the pool now.
async fn pass<E: Env>(repair: &Repair<E>, period: Duration) {
    let env = &repair.env;
    let damaged = repair.scrubs.damaged.get();
    // What only a start reads is not read, but written anew.
    if let Err(error) = repair.pool.checkpoint().await {
        tracing::warn!(%error, "no checkpoint before a scrub");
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

/// Answers whether all of it was read.
async fn read_log<E: Env>(repair: &Repair<E>, id: ReplicaId, pace: &Pace) -> bool {
    let env = &repair.env;
    let mut at = Some(0);
    while let Some(from) = at {
        let Some(replica) = repair.pool.replica(id) else { return true };
        let begun = env.now();
        let seen = match replica.scrub_log(from, pace.patience()).await {
            Ok(seen) => seen,
            Err(error) => {
                tracing::warn!(replica = %id, from, %error, "a log is not read whole");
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

/// Goes round a volume from anywhere in it. Answers whether all of it was read.
async fn read_blocks<E: Env>(repair: &Repair<E>, id: ReplicaId, pace: &mut Pace) -> bool {
    let env = &repair.env;
    let end = repair.pool.replica(id).map_or(0, |replica| replica.mapped_end());
    let start = env.random_u64() % end.max(1);
    for (mut at, end) in [(start, u64::MAX), (0, start)] {
        let mut tries = 0;
        while at < end {
            let Some(replica) = repair.pool.replica(id) else { return true };
            let begun = env.now();
            let seen = examine(repair, &replica, (at, end), pace.patience()).await;
            if env.now().since(pace.looked) >= LOOK_AGAIN {
                pace.looked = env.now();
                look_again(repair).await;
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
                    tracing::warn!(replica = %id, %error, "not scrubbed to its end");
                    return false;
                }
            }
        }
    }
    true
}

/// Looks again at what could not be mended, or differed: it may have been overwritten, or a peer be back.
async fn look_again<E: Env>(repair: &Repair<E>) {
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
            tracing::debug!(replica = %id, block, %error, "not looked at again");
        }
    }
}
