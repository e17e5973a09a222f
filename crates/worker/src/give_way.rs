//! How fast a backup reads while hosts work: as the nodes allow, and at least at a rate that rises.
//!
//! The nodes know what slows their hosts (`crates/node/src/pace.rs`). The rising rate keeps busy
//! hosts from starving a backup, whatever its size. No read waits for the nodes' answer.

use std::time::Duration;

use ballast_block::geometry::BLOCK_SIZE_U64;
use ballast_cluster::backups::protocol::Answer;
use ballast_cluster::limits::JOB_CALL_BLOCKS_MAX;
use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;

use crate::attempt::Attempt;
use crate::error::Stop;

/// What stands for the nodes' answer until the first one: only the least rate.
const UNKNOWN: Option<u64> = Some(0);

/// What a backup reads at first, however much that slows hosts, in bytes a second. With twice as
/// much, nodes that share two cores with the worker add half to the 99th percentile.
const LEAST_RATE: u64 = 2 << 20;

/// How often a backup's minimum read rate doubles while the backup gives way: to more than a worker
/// can take.
const LEAST_RATE_DOUBLINGS: u128 = 10;

/// A backup gives way for at most the time since the last one, divided by this. That leaves most of
/// a schedule's period for copying at full speed.
const GIVE_WAY_DIVISOR: u32 = 4;

/// Time between a backup's questions for its rate. A node takes a second without one for its end.
const ASK_RATE_EVERY: Duration = Duration::from_millis(200);

/// A read of a backup that gives way has what its rate allows in this time.
const READ_TIME: Duration = Duration::from_millis(8);

/// The age of its job up to which a backup gives way. So neither a queue of jobs nor a new attempt
/// adds to that time.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Patience(Duration);

impl Patience {
    /// `longest` is the repository's setting. A failover waits for a final backup.
    pub(crate) fn of(longest: Duration, since_last: Option<Duration>, is_final: bool) -> Self {
        let share = since_last.map_or(longest, |since| since / GIVE_WAY_DIVISOR);
        Self(if is_final { Duration::ZERO } else { longest.min(share) })
    }

    /// In bytes a second; `None` once the time is over.
    fn least_rate(self, age: Duration) -> Option<u64> {
        let doublings = || age.as_nanos() * LEAST_RATE_DOUBLINGS / self.0.as_nanos();
        (age < self.0).then(|| LEAST_RATE << doublings())
    }
}

pub(crate) struct GiveWay<'a> {
    attempt: &'a Attempt<'a>,
    patience: Patience,
    /// The nodes' last answer, in bytes a second; `None` for any rate.
    allowed: Option<u64>,
    asked: Option<LocalBoxFuture<'a, Result<Answer, Stop>>>,
    ask_at: Duration,
    /// When all that was read so far is paid for.
    paid_at: Duration,
}

impl<'a> GiveWay<'a> {
    pub(crate) fn new(attempt: &'a Attempt<'a>, patience: Patience) -> Self {
        let (asked, ask_at, paid_at) = Default::default();
        Self { attempt, patience, allowed: UNKNOWN, asked, ask_at, paid_at }
    }

    /// The bytes a second at which it may read now; `None` for any rate.
    fn rate(&mut self) -> Option<u64> {
        let now = self.attempt.machine().elapsed();
        let least = self.patience.least_rate(self.attempt.age())?;
        if let Some(answer) = self.asked.as_mut().and_then(FutureExt::now_or_never) {
            // What is wrong with the job or the nodes, the reads find too.
            (self.allowed, self.asked) = (answer.map_or(self.allowed, |answer| answer.rate), None);
        }
        if self.asked.is_none() && now >= self.ask_at {
            let asked = self.attempt.call(self.attempt.ask_rate());
            (self.asked, self.ask_at) = (Some(asked.boxed_local()), now + ASK_RATE_EVERY);
        }
        self.allowed.map(|rate| rate.max(least))
    }

    /// How many blocks the next read may have. A host may have to wait for a whole one, so a slow
    /// backup has small reads and not rare ones.
    pub(crate) fn blocks_max(&mut self) -> u64 {
        let blocks = |rate: u64| (rate as f64 * READ_TIME.as_secs_f64()) as u64 / BLOCK_SIZE_U64;
        self.rate().map_or(JOB_CALL_BLOCKS_MAX, blocks).clamp(1, JOB_CALL_BLOCKS_MAX)
    }

    /// Waits for the turn of a read.
    pub(crate) async fn wait(&mut self, blocks: u64) {
        let Some(rate) = self.rate() else { return };
        let now = self.attempt.machine().elapsed();
        let start = self.paid_at.max(now);
        let cost = Duration::from_secs_f64((blocks * BLOCK_SIZE_U64) as f64 / rate as f64);
        // The rate may have fallen since the read's size was chosen.
        self.paid_at = start + cost.min(2 * READ_TIME);
        if start > now {
            self.attempt.progress.borrow_mut().gives_way |= self.allowed != UNKNOWN;
            self.attempt.machine().sleep(start - now).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn minutes(count: u64) -> Duration {
        Duration::from_secs(60 * count)
    }

    #[test]
    fn the_least_rate_doubles_after_each_tenth_and_then_nothing_is_held_back() {
        let mib = |age| Patience(minutes(60)).least_rate(minutes(age)).map(|rate| rate >> 20);
        assert_eq!([0, 5, 6, 30, 59].map(mib), [2, 2, 4, 64, 1_024].map(Some));
        assert_eq!(mib(60), None);
        assert_eq!(Patience(Duration::ZERO).least_rate(Duration::ZERO), None);
    }

    #[test]
    fn a_frequent_backup_gives_way_briefly_and_a_final_one_never() {
        let of =
            |since: Option<u64>, is_final| Patience::of(minutes(60), since.map(minutes), is_final);
        let all = [of(None, false), of(Some(1_440), false), of(Some(20), false), of(None, true)];
        assert_eq!(all, [60, 60, 5, 0].map(minutes).map(Patience));
    }
}
