//! How a pool's segments are budgeted: docs/internals/disk-format.md, "Space".
//!
//! All limits derive from the pool's size, so that data that fits can be overwritten indefinitely
//! on a pool of any size, however many volumes share it. Pure arithmetic.

use ballast_block::geometry::BLOCK_SIZE;
use ballast_block::limits::{POOL_REPLICAS_MAX, POOL_RETENTION_BYTES_MAX};

use crate::format::PoolGeometry;
use crate::limits::{
    CHECKPOINT_LOG_BYTES, CLEANER_VICTIMS_BYTES_MAX, MAP_DELTA_BYTES_MAX, MAP_DIRTY_BYTES_MAX,
    UNMERGED_ONE_IN,
};
use crate::segment::Reserves;
use crate::stream::SpaceClass;

/// Log kept on one pool, as a fraction of its segments. A lagging follower is no reason to refuse
/// writes: it can be resynced.
const RETENTION_ONE_IN: u32 = 16;

/// The fraction of that log that is still kept while free segments are scarce. A pool's capacity
/// allows for only this much.
const RETENTION_PRESSED_ONE_IN: u64 = 4;

/// Free segments beyond the reserves that admit no new write, as a fraction of all segments. They
/// absorb writes in flight that were admitted on a space report up to one interval old.
const RESERVE_ADMITTED_ONE_IN: u32 = 64;

/// Segments open at any time: hot, its reserved successor, cold, meta, and the last checkpoint.
const OPEN_SEGMENTS: u32 = 5;

/// Free segments that the keeper strives to have ready, as a fraction of all segments. Writers use
/// them during the keeper's next pass.
const WORKING_ONE_IN: u32 = 32;

/// Minimum number of free segments that the keeper strives to have ready.
const WORKING_SEGMENTS_MIN: u32 = 2;

/// Segments that may hold mostly dead map pages before compaction, as a fraction of all segments.
const META_ONE_IN: u32 = 64;

/// A pool is full when this percentage of its cleanable space is live. At 85 the cleaner gains a
/// segment from the seven emptiest at worst, and from four when overwrites are random.
const CAPACITY_PERCENT: u64 = 85;

/// A resync is staged beside the data it replaces only while this fraction of a pool's capacity
/// stays free. Otherwise writes would be refused because of data that is live only until the resync
/// is installed.
const ASIDE_UNTIL_ONE_IN: u64 = 8;

/// Replicas on a pool for each of its segments: their records, some kilobytes each, must fit the
/// body of a checkpoint.
const REPLICAS_PER_SEGMENT_MAX: usize = 8;

/// While free segments are scarce, the cleaner skips segments with more than this percentage live.
/// At 90% it writes nine blocks to gain one.
const CLEANER_VICTIM_LIVE_PERCENT_MAX: u32 = 90;

/// The same threshold shortly before that: each block moved must gain at least one.
const CLEANER_VICTIM_LIVE_PERCENT_LATE: u32 = 50;

/// The same while there is no hurry. A fuller segment can wait, and more of it dies meanwhile.
const CLEANER_VICTIM_LIVE_PERCENT_EARLY: u32 = 10;

/// Segments emptied between two checkpoints, as a fraction of all segments. They become free only
/// after the second checkpoint.
const CLEANER_VICTIMS_ONE_IN: u32 = 32;

/// The lower bound of that number of segments.
const CLEANER_VICTIMS_MIN: u32 = 4;

/// On small pools, the log that triggers a checkpoint, as a fraction of all segments. Log written
/// since the last checkpoint can't be freed or cleaned.
const CHECKPOINT_LOG_ONE_IN: u32 = 32;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Budget {
    /// Live blocks, data and map, at which the pool is full.
    pub capacity_blocks: u64,
    /// Live blocks up to which a resync is staged beside the old data. Above, it runs in place.
    pub aside_blocks: u64,
    /// Live blocks up to which a resync may add more. This exceeds the capacity: a peer's pool may
    /// hold writes admitted beyond it, and only free space limits what a follower appends.
    pub most_blocks: u64,
    /// Free segments, beyond all reserves, for writes that are admitted but not yet appended.
    pub admitted: u32,
    /// Free segments, beyond `admitted`, that the keeper maintains even at high cost.
    pub working: u32,
    /// Free segments, beyond the reserves, below which the keeper starts cleaning cheap segments.
    pub low: u32,
    /// Segments that the cleaner empties in one pass.
    pub victims: u32,
    /// Log since the last checkpoint that makes the next one due, in bytes of the hot stream.
    pub checkpoint_log: u64,
    /// Retained log of all replicas together, in bytes of the hot stream.
    pub retention: u64,
    /// Replaces `retention` while free segments are scarce.
    pub retention_pressed: u64,
    /// Limit on blocks with unmerged map changes. That many dead blocks may still count as live.
    pub unmerged_blocks: u64,
    /// Memory of unmerged changes, in bytes.
    pub delta_bytes: usize,
    /// Map pages that wait for a checkpoint, in bytes on disk.
    pub dirty_bytes: usize,
    /// Meta segments allowed beyond twice their live data before they are compacted.
    pub meta: u32,
    /// Most replicas on the pool.
    pub replicas: usize,
}

impl Budget {
    pub fn new(geometry: PoolGeometry) -> Self {
        let segments = geometry.segments;
        let bytes = geometry.segment_bytes();
        let part = |one_in: u32, least: u32| (segments / one_in).max(least);
        let of = |segments: u32| u64::from(segments) * bytes;
        let total = of(segments);
        let checkpoint_log = of(part(CHECKPOINT_LOG_ONE_IN, 1)).min(CHECKPOINT_LOG_BYTES);
        let retention = of(part(RETENTION_ONE_IN, 2)).min(POOL_RETENTION_BYTES_MAX);
        let retention_pressed = (retention / RETENTION_PRESSED_ONE_IN).max(bytes);
        let admitted = part(RESERVE_ADMITTED_ONE_IN, 1);
        let working = part(WORKING_ONE_IN, WORKING_SEGMENTS_MIN);
        let meta = part(META_ONE_IN, 1);
        // The tail can't be cleaned or freed: log retained for followers, log that recovery would
        // replay, and log appended during the checkpoint that advances the recovery start.
        let tail = (retention_pressed + 2 * checkpoint_log).div_ceil(bytes) as u32;
        let reserves = Reserves::new(segments).kept_from(SpaceClass::Normal);
        let fixed = reserves + OPEN_SEGMENTS + tail + admitted + working + meta;
        let cleanable = u64::from(segments.saturating_sub(fixed).max(1));
        // Of each segment one block is its header.
        let blocks = cleanable * u64::from(geometry.segment_blocks - 1);
        let capacity_blocks = blocks * CAPACITY_PERCENT / 100;
        let beyond = u64::from(admitted + working) * u64::from(geometry.segment_blocks - 1);
        let unmerged_blocks = total / UNMERGED_ONE_IN / BLOCK_SIZE as u64;
        let part_of_memory = |most: usize| {
            usize::try_from(total / UNMERGED_ONE_IN).map_or(most, |part| part.min(most))
        };
        Self {
            capacity_blocks,
            aside_blocks: capacity_blocks - capacity_blocks / ASIDE_UNTIL_ONE_IN,
            most_blocks: capacity_blocks + beyond,
            admitted,
            working,
            low: segments / 4,
            victims: part(CLEANER_VICTIMS_ONE_IN, CLEANER_VICTIMS_MIN)
                .min((CLEANER_VICTIMS_BYTES_MAX / bytes) as u32),
            checkpoint_log,
            retention,
            retention_pressed,
            unmerged_blocks,
            delta_bytes: part_of_memory(MAP_DELTA_BYTES_MAX),
            dirty_bytes: part_of_memory(MAP_DIRTY_BYTES_MAX),
            meta,
            replicas: POOL_REPLICAS_MAX.min(segments as usize * REPLICAS_PER_SEGMENT_MAX),
        }
    }
}

/// How scarce free segments are.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Pressure {
    None,
    /// Under a quarter of the pool is free: the keeper cleans cheap segments.
    Low,
    /// Close to the keeper's minimum: less log is retained, and checkpoints come sooner.
    Pressed,
    /// Below the keeper's minimum: it cleans every segment that gains space.
    Tight,
}

impl Budget {
    /// The pressure with `free` free segments beyond the reserves.
    pub(crate) fn pressure(&self, free: u32) -> Pressure {
        if free < self.admitted + self.working {
            Pressure::Tight
        } else if free < self.admitted + 2 * self.working {
            Pressure::Pressed
        } else if free < self.low {
            Pressure::Low
        } else {
            Pressure::None
        }
    }

    /// The percentage of a victim that may be live, with `free` free segments beyond the reserves.
    ///
    /// The later a segment is cleaned, the less of it is left to move. So real work begins only
    /// half a pass's writes ahead of [`Pressure::Pressed`], which would cost followers their log.
    pub(crate) fn victim_percent(&self, free: u32) -> u32 {
        let (late, most) = (CLEANER_VICTIM_LIVE_PERCENT_LATE, CLEANER_VICTIM_LIVE_PERCENT_MAX);
        let pressed = self.admitted + 2 * self.working;
        match self.pressure(free) {
            Pressure::Tight => most,
            Pressure::Pressed => late + (most - late) * (pressed - free) / self.working,
            _ if free < pressed + self.working / 2 => late,
            Pressure::Low | Pressure::None => CLEANER_VICTIM_LIVE_PERCENT_EARLY,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::{GROWTH_SEGMENTS_MIN, SMALL_SEGMENTS_MAX};

    /// The table of docs/internals/disk-format.md.
    #[test]
    fn capacities() {
        let capacity = |bytes: u64| {
            let geometry = PoolGeometry::for_size(bytes).unwrap();
            let budget = Budget::new(geometry);
            let total = u64::from(geometry.segments) * geometry.segment_bytes();
            (total >> 20, (budget.capacity_blocks * BLOCK_SIZE as u64) >> 20)
        };
        let sizes = [PoolGeometry::BYTES_MIN, 512 << 20, 1536 << 20, 16 << 30, 1 << 40];
        let found = sizes.map(capacity);
        println!("{found:?}");
        for (total, capacity) in found {
            assert!(capacity * 100 >= total * 25, "{capacity} of {total} MiB");
        }
    }

    #[test]
    fn victims_may_be_fuller_as_free_segments_run_out() {
        let budget = Budget::new(PoolGeometry { segment_blocks: 512, segments: 512 });
        let percents = [127, 48, 47, 40, 32, 24, 0].map(|free| budget.victim_percent(free));
        assert_eq!(percents, [10, 10, 50, 50, 70, 90, 90]);
    }

    #[test]
    fn a_pass_of_the_cleaner_does_not_grow_with_a_large_pool() {
        let victims = |bytes| Budget::new(PoolGeometry::for_size(bytes).unwrap()).victims;
        assert_eq!([PoolGeometry::BYTES_MIN, 64 << 30, 8 << 40].map(victims), [4, 32, 32]);
    }

    /// A full pool must still be within its capacity afterwards.
    #[test]
    fn growth_raises_the_capacity() {
        let capacity =
            |segments| Budget::new(PoolGeometry { segment_blocks: 512, segments }).capacity_blocks;
        for segments in 32..SMALL_SEGMENTS_MAX {
            // Any greater growth is a sum of these.
            for more in GROWTH_SEGMENTS_MIN..2 * GROWTH_SEGMENTS_MIN {
                assert!(capacity(segments + more) > capacity(segments), "{segments} + {more}");
            }
        }
    }

    #[test]
    fn everything_fits_every_pool() {
        for segments in 32..=SMALL_SEGMENTS_MAX {
            let geometry = PoolGeometry { segment_blocks: 512, segments };
            let budget = Budget::new(geometry);
            let reserves = Reserves::new(segments).kept_from(SpaceClass::Normal);
            assert!(budget.low > 2 * budget.working + budget.admitted, "{segments}");
            assert!(reserves + OPEN_SEGMENTS + budget.low < segments, "{segments}");
            // Pages of one checkpoint: what was dirty when it was due, and what one merge adds.
            let pages = budget.dirty_bytes as u64 / BLOCK_SIZE as u64 + budget.unmerged_blocks;
            let reserve = reserves - Reserves::new(segments).kept_from(SpaceClass::Checkpoint);
            assert!(pages <= u64::from(reserve - 1) * 511, "{segments}: {pages} in {reserve}");
            let retention = budget.retention / geometry.segment_bytes();
            assert!(retention + 2 <= u64::from(segments / 8), "{segments}: {retention}");
        }
    }
}
