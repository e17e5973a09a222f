//! Keeps a busy volume from outrunning a follower whose pool it shares with others. Step 3 of a
//! write, from `crates/volume/src/write.rs`.
//!
//! A majority commits without that follower, which would fall ever further behind and at last need
//! a resync. So while a follower says that it waits for turns, only so many writes may be ahead of
//! it. If it is further behind already, the volume goes on at half its pace.

use std::cell::Cell;
use std::time::Duration;

use ballast_env::clock::timeout;
use ballast_env::planted::PlantedBug;
use tokio::sync::Mutex;

use crate::group::Group;
use crate::limits::{BATCHING_BYTES_MAX, OUTRUN_BYTES_MAX, OUTRUN_ENTRIES_MAX};

/// How often a held write looks whether the follower has fallen silent.
const RECHECK: Duration = Duration::from_millis(100);

/// The writes of one volume that are ahead of its followers.
#[derive(Default)]
pub(crate) struct Lead {
    /// Writes that have passed and are not applied yet.
    passed: Cell<u64>,
    /// The follower's progress up to this index has let writes pass.
    spent: Cell<Option<u64>>,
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
        let env = group.env();
        let crowded = group.acks().last_of_crowded(env.now());
        match crowded.filter(|_| !env.is_planted(PlantedBug::FollowerOutrun)) {
            None => self.spent.set(None),
            Some(matched) => {
                let applied = group.replica().applied().map_or(0, |id| id.index);
                self.spend(matched, applied.saturating_sub(matched), bytes)?;
            }
        }
        self.passed.set(self.passed.get() + 1);
        Some(Passed(self))
    }

    /// `None` if the write must wait for a follower that has `matched`, and `lacks` more entries.
    fn spend(&self, matched: u64, lacks: u64, bytes: usize) -> Option<()> {
        let most = ((OUTRUN_BYTES_MAX / bytes) as u64).min(OUTRUN_ENTRIES_MAX);
        // A follower takes small writes many at a time, so lone ones can't outrun it.
        let is_lone = self.passed.get() == 0 && bytes <= BATCHING_BYTES_MAX;
        if is_lone || lacks + self.passed.get() < most {
            self.spent.set(Some(matched));
            return Some(());
        }
        let spent = self.spent.get().map_or(matched, |spent| spent.min(matched));
        let passes = spent + 2 <= matched;
        self.spent.set(Some(if passes { spent + 2 } else { spent }));
        passes.then_some(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    /// How many writes pass before one must wait.
    fn passing(lead: &Lead, matched: u64, lacks: u64, bytes: usize) -> u64 {
        lead.passed.set(0);
        while lead.spend(matched, lacks, bytes).is_some() {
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
