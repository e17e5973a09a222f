//! Keeps a busy volume from outrunning a follower on a congested pool. Step 3 of a write.
//!
//! A majority commits without that follower, which would fall ever further behind and at last need
//! a resync. So while a follower reports that it waits for its pool's I/O scheduler, the leader may
//! be ahead only by what the follower accepts in half a second. If the follower is further behind
//! already, one write passes for every two entries that it accepts.

use std::cell::Cell;
use std::time::Duration;

use ballast_env::clock::{Instant, timeout};
use ballast_env::planted::PlantedBug;
use tokio::sync::Mutex;

use crate::limits::{BATCHING_BYTES_MAX, OUTRUN_BYTES_MAX};
use crate::raft::Group;
use crate::raft::acks::LEVEL_WITHIN;

/// How often a held write checks whether the follower has become unreachable.
const RECHECK: Duration = Duration::from_millis(100);

/// A follower's pace is measured over this time, and it may lack twice as much: half of what a
/// replica that is in sync may lack.
const PACE_TIME: Duration = LEVEL_WITHIN.checked_div(4).expect("not 0");

/// Entries that the leader may be ahead of a follower on a congested pool: three quarters of what a
/// replica that is in sync may lack.
const OUTRUN_ENTRIES_MAX: u64 = 192;

/// How fast a congested follower accepts entries.
#[derive(Clone, Copy)]
struct Pace {
    since: Instant,
    /// Its last entry then.
    matched: u64,
    /// The entries that it took in the period before.
    before: u64,
}

impl Pace {
    fn at(self, now: Instant, matched: u64) -> Self {
        let elapsed = now.since(self.since);
        if elapsed < PACE_TIME {
            return self;
        }
        let taken = matched.saturating_sub(self.matched) as f64;
        Self { since: now, matched, before: (taken * PACE_TIME.div_duration_f64(elapsed)) as u64 }
    }

    /// How far the leader may be ahead. With fewer than two entries the follower would lose slots.
    fn allows(self, matched: u64) -> u64 {
        let taken = self.before.max(matched.saturating_sub(self.matched));
        (2 * taken).clamp(2, OUTRUN_ENTRIES_MAX)
    }
}

#[derive(Clone, Copy)]
struct Behind {
    /// Its last entry.
    matched: u64,
    /// The applied entries that it lacks, and their bytes.
    entries: u64,
    payload: u64,
}

/// The writes of one volume that are ahead of its followers.
#[derive(Default)]
pub(crate) struct Lead {
    /// Writes that have passed and are not applied yet.
    passed: Cell<u64>,
    /// The follower's progress up to this index has let writes pass.
    spent: Cell<Option<u64>>,
    /// `None` while no follower is congested.
    pace: Cell<Option<Pace>>,
    /// Held writes pass in the order of their arrival.
    order: Mutex<()>,
}

/// Counts a write as ahead of the followers until it is dropped.
pub(crate) struct Passed<'a>(&'a Lead);

impl Drop for Passed<'_> {
    fn drop(&mut self) {
        self.0.passed.set(self.0.passed.get() - 1);
    }
}

impl Lead {
    /// Lets a write of `bytes` pass, unless it must wait.
    pub(crate) fn try_pass(&self, group: &Group, bytes: usize) -> Option<Passed<'_>> {
        let _first = self.order.try_lock().ok()?;
        self.pass_first(group, bytes)
    }

    /// Waits until a write of `bytes` may pass.
    pub(crate) async fn pass(&self, group: &Group, bytes: usize) -> Passed<'_> {
        let _first = self.order.lock().await;
        loop {
            match self.pass_first(group, bytes) {
                Some(passed) => return passed,
                None => timeout(group.env(), RECHECK, group.acks().next()).await,
            };
        }
    }

    fn pass_first(&self, group: &Group, bytes: usize) -> Option<Passed<'_>> {
        let (env, now) = (group.env(), group.env().now());
        let crowded = group.acks().last_of_crowded(now);
        match crowded.filter(|_| !env.is_planted(PlantedBug::FollowerOutrun)) {
            None => {
                self.spent.set(None);
                self.pace.set(None);
            }
            Some(matched) => {
                let unknown = Pace { since: now, matched, before: OUTRUN_ENTRIES_MAX };
                self.pace.set(Some(self.pace.get().unwrap_or(unknown).at(now, matched)));
                let applied = group.replica().applied().map_or(0, |id| id.index);
                let entries = applied.saturating_sub(matched).min(OUTRUN_ENTRIES_MAX);
                let payload = group.replica().payload_bytes(matched + 1..matched + 1 + entries);
                if !self.may_pass(Behind { matched, entries, payload }, bytes as u64) {
                    return None;
                }
            }
        }
        self.passed.set(self.passed.get() + 1);
        Some(Passed(self))
    }

    /// Whether a write of `bytes` may pass. If so, it uses up the follower's progress.
    fn may_pass(&self, Behind { matched, entries, payload }: Behind, bytes: u64) -> bool {
        let passed = self.passed.get();
        let most = self.pace.get().map_or(OUTRUN_ENTRIES_MAX, |pace| pace.allows(matched));
        let is_near =
            entries + passed < most && payload + (passed + 1) * bytes <= OUTRUN_BYTES_MAX as u64;
        // A follower takes small writes many at a time, so lone ones can't outrun it.
        let is_lone = passed == 0 && bytes <= BATCHING_BYTES_MAX as u64;
        if is_lone || is_near {
            self.spent.set(Some(matched));
            return true;
        }
        let spent = self.spent.get().map_or(matched, |spent| spent.min(matched));
        let passes = spent + 2 <= matched;
        self.spent.set(Some(if passes { spent + 2 } else { spent }));
        passes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// How many writes pass before one must wait.
    fn passing(lead: &Lead, matched: u64, lacks: u64, bytes: u64) -> u64 {
        lead.passed.set(0);
        while lead.may_pass(Behind { matched, entries: lacks, payload: lacks * bytes }, bytes) {
            lead.passed.set(lead.passed.get() + 1);
        }
        lead.passed.get()
    }

    #[test]
    fn only_so_much_is_ahead_of_a_crowded_follower() {
        assert_eq!(passing(&Lead::default(), 100, 0, MIB), 8);
        assert_eq!(passing(&Lead::default(), 100, 5, MIB), 3);
        assert_eq!(passing(&Lead::default(), 100, 0, 4096), OUTRUN_ENTRIES_MAX);
    }

    #[test]
    fn far_ahead_of_a_follower_the_volume_goes_on_at_half_its_pace() {
        let lead = Lead::default();
        let passed = [100, 101, 102, 122].map(|matched| passing(&lead, matched, 5_000, MIB));
        assert_eq!(passed, [0, 0, 1, 10]);
        assert_eq!(passing(&lead, 122, 5_000, 4096), 1, "a lone small write never waits");
    }
}
