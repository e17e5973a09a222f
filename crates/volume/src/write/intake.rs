//! Limits the payload that a volume's leader has proposed but not yet applied. Step 3 of a
//! write.
//!
//! The limit adapts to write latency, towards what the group commits in about a second. On a slow
//! pool, admitting more would only delay each request and fill the log with writes that their hosts
//! have abandoned.

use std::cell::Cell;
use std::time::Duration;

use ballast_block::geometry::BLOCK_SIZE;
use ballast_block::limits::TRANSFER_BLOCKS_MAX;
use tokio::sync::{Semaphore, SemaphorePermit};

use crate::limits::GROUP_INFLIGHT_BYTES_MAX;

/// The highest limit on payload in flight, in blocks.
const MOST: usize = GROUP_INFLIGHT_BYTES_MAX / BLOCK_SIZE;

/// The lowest limit, however slow the pool: one largest write in flight, and one to follow it.
const LEAST: usize = 2 * TRANSFER_BLOCKS_MAX;

/// Latency from proposal to apply above which a volume admits fewer writes at a time, in
/// milliseconds. Hosts may abandon a write that takes much longer, yet the log still carries it.
const INTAKE_MS_MAX: u64 = 1_500;

/// Permits for payload that is proposed but not yet applied, one per block.
pub(crate) struct Intake {
    permits: Semaphore,
    /// Permits taken out of use because writes take too long.
    withheld: Cell<usize>,
}

impl Default for Intake {
    fn default() -> Self {
        Self { permits: Semaphore::new(MOST), withheld: Cell::default() }
    }
}

impl Intake {
    pub(crate) async fn take(&self, blocks: u32) -> SemaphorePermit<'_> {
        self.permits.acquire_many(blocks).await.expect("it is never closed")
    }

    /// Releases a finished write's permits, or withholds them if the write took too long.
    pub(crate) fn give_back(&self, mut taken: SemaphorePermit<'_>, took: Duration) {
        let (blocks, withheld) = (taken.num_permits(), self.withheld.get());
        assert!(
            self.permits.available_permits() + blocks + withheld <= MOST,
            "permits were made up"
        );
        let limit = Duration::from_millis(INTAKE_MS_MAX);
        if took > limit {
            let less = blocks.min(MOST - LEAST - withheld);
            taken.split(less).expect("a part of it").forget();
            self.withheld.set(withheld + less);
        } else if took < limit / 2 {
            let more = blocks.min(withheld);
            self.permits.add_permits(more);
            self.withheld.set(withheld - more);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    /// Keeps the intake full while writes complete at `blocks_per_second`. Returns the number of
    /// blocks in flight at the end.
    fn busy(intake: &Intake, blocks_per_second: usize, seconds: usize) -> usize {
        const WRITE: usize = 64;
        let mut under_way = VecDeque::new();
        for now in 0..blocks_per_second * seconds / WRITE {
            while let Ok(permits) = intake.permits.try_acquire_many(WRITE as u32) {
                under_way.push_back((now, permits));
            }
            let (began, permits) = under_way.pop_front().expect("there is always space for one");
            let took = Duration::from_secs_f64(
                ((now + 1 - began) * WRITE) as f64 / blocks_per_second as f64,
            );
            intake.give_back(permits, took);
        }
        under_way.len() * WRITE
    }

    #[test]
    fn payload_in_flight_is_limited_to_a_second_or_two_of_commits() {
        let intake = Intake::default();
        assert!(busy(&intake, 100_000, 2) > MOST - 128, "a fast one takes all there is");
        for rate in [2_000, 400] {
            let most = (2 * rate).max(LEAST);
            let found = busy(&intake, rate, 60);
            assert!((LEAST - 64..=most).contains(&found), "{found} at {rate}");
        }
        busy(&intake, 100_000, 5);
        assert_eq!(intake.withheld.get(), 0, "it is fast again");
    }
}
