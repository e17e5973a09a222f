//! How much a family's leader proposes before the first of it is applied. Step 3 of a write.
//!
//! Owns the bound: what was committed in about a second, as its writes tell by the time that they take. On a slow
//! pool more would only make each request older, and the log longer by what its host has given up.

use std::cell::Cell;
use std::time::Duration;

use ballast_block::geometry::BLOCK_SIZE;
use ballast_block::limits::{GROUP_INFLIGHT_BYTES_MAX, INTAKE_MS_MAX, TRANSFER_BLOCKS_MAX};
use tokio::sync::{Semaphore, SemaphorePermit};

/// Blocks of payload that may be on their way, at most.
const MOST: usize = GROUP_INFLIGHT_BYTES_MAX / BLOCK_SIZE;

/// The same, however slow it is: one largest write on its way, and one behind it.
const LEAST: usize = 2 * TRANSFER_BLOCKS_MAX;

/// Room for payload that is proposed and not applied yet.
pub(crate) struct Intake {
    permits: Semaphore,
    /// Blocks that it may not take now, because writes take too long.
    withheld: Cell<usize>,
}

impl Default for Intake {
    fn default() -> Self {
        Self { permits: Semaphore::new(MOST), withheld: Cell::default() }
    }
}

impl Intake {
    /// Waits for room for so many blocks.
    pub(crate) async fn take(&self, blocks: u32) -> SemaphorePermit<'_> {
        self.permits.acquire_many(blocks).await.expect("it is never closed")
    }

    /// Gives room back after a write, or keeps it back when that took too long.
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

    /// Takes all that it may, and gives back at so many blocks a second; answers what was on its way in the end.
    fn busy(intake: &Intake, blocks_per_second: usize, seconds: usize) -> usize {
        const WRITE: usize = 64;
        let mut under_way = VecDeque::new();
        for now in 0..blocks_per_second * seconds / WRITE {
            while let Ok(permits) = intake.permits.try_acquire_many(WRITE as u32) {
                under_way.push_back((now, permits));
            }
            let (began, permits) = under_way.pop_front().expect("there is always room for one");
            let took = Duration::from_secs_f64(
                ((now + 1 - began) * WRITE) as f64 / blocks_per_second as f64,
            );
            intake.give_back(permits, took);
        }
        under_way.len() * WRITE
    }

    #[test]
    fn no_more_is_on_its_way_than_is_committed_in_a_second_or_two() {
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
