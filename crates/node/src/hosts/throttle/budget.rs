//! The arithmetic of a lease's limits: after which command its host must wait, and until when.
//! Reads no clock.

use std::time::Duration;

use ballast_block::attributes::{Limits, Rate};
use ballast_env::clock::Instant;

/// How far a host may run ahead of its limit. It covers late timers and short pauses of the host.
const SLACK: Duration = Duration::from_millis(100);

/// A token bucket that may be overdrawn, kept as the time at which it is full again.
struct Bucket {
    per_second: u64,
    /// How long it takes to fill.
    depth: Duration,
    full_at: Instant,
}

impl Bucket {
    /// Returns for how long it is in debt then.
    fn take(&mut self, amount: u64, now: Instant) -> Duration {
        let cost = Duration::from_secs_f64(amount as f64 / self.per_second as f64);
        self.full_at = self.full_at.max(now).after(cost);
        self.full_at.since(now).saturating_sub(self.depth)
    }
}

/// For commands and for bytes: a bucket for the lasting rate, and one for that of a burst.
pub(super) struct Budget([Option<[Bucket; 2]>; 2]);

impl Budget {
    /// A full one.
    pub(super) fn new(limits: Limits) -> Self {
        let saved = Duration::from_secs((limits.burst - 1) * limits.burst_seconds);
        let buckets = |Rate { per_second, .. }| {
            [(per_second, saved + SLACK), (per_second * limits.burst, SLACK)]
                .map(|(per_second, depth)| Bucket { per_second, depth, full_at: Instant(0) })
        };
        Self([limits.iops.map(buckets), limits.throughput.map(buckets)])
    }

    /// Takes one command of `bytes`. If that leaves a debt, returns for how long, and which limit
    /// has the longer one: 0 for commands, 1 for bytes.
    pub(super) fn charge(&mut self, bytes: u64, now: Instant) -> Option<(Duration, usize)> {
        let debt = |(limit, amount): (usize, u64)| {
            Some((self.0[limit].as_mut()?.iter_mut().map(|it| it.take(amount, now)).max()?, limit))
        };
        [1, bytes].into_iter().enumerate().filter_map(debt).max().filter(|it| !it.0.is_zero())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn budget(iops: u64, mib: u64, burst: u64) -> Budget {
        let rate = |per_second| Some(Rate { per_second, is_raised: false });
        Budget::new(Limits {
            iops: rate(iops),
            throughput: rate(mib << 20),
            burst,
            burst_seconds: 5,
        })
    }

    /// The commands that a greedy host gets through in these seconds.
    fn commands(budget: &mut Budget, bytes: u64, seconds: std::ops::Range<u64>) -> u64 {
        let (mut now, mut count) = (Instant(seconds.start * 1_000_000_000), 0);
        while now.0 < seconds.end * 1_000_000_000 {
            now = now.after(budget.charge(bytes, now).unwrap_or_default().0);
            count += 1;
        }
        count
    }

    #[test]
    fn the_tighter_limit_holds_and_idleness_saves_nothing() {
        let mut budget = budget(1000, 20, 1);
        assert_eq!(commands(&mut budget, 4096, 0..10), 10_100);
        assert_eq!(commands(&mut budget, 1 << 20, 500..510), 202);
    }

    #[test]
    fn a_burst_lasts_its_time_and_unused_rate_earns_it_back() {
        let mut budget = budget(100, 20, 4);
        assert_eq!(commands(&mut budget, 0, 0..4), 4 * 400 + 40);
        assert_eq!(commands(&mut budget, 0, 4..5), 400 - 30);
        assert_eq!(commands(&mut budget, 0, 5..15), 1000);
        assert_eq!(commands(&mut budget, 0, 18..28), 300 + 1000);
    }
}
