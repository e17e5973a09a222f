//! Free segments that are kept back, so that a full pool can always vote, checkpoint, clean and
//! trim (hazard **full-follower**).

/// Free segments kept for votes, epochs and other control records.
const RESERVE_CONTROL_SEGMENTS: u32 = 2;

/// Free segments kept for a checkpoint (pages and body), as a fraction of all segments.
const RESERVE_CHECKPOINT_ONE_IN: u32 = 32;

/// Minimum number of free segments kept for a checkpoint.
const RESERVE_CHECKPOINT_SEGMENTS_MIN: u32 = 4;

/// Free segments kept for the cleaner: it fills one while it empties several.
const RESERVE_CLEANER_SEGMENTS: u32 = 2;

/// Free segments kept for trim and delete records.
const RESERVE_TRIM_SEGMENTS: u32 = 2;

/// Which reserve of free segments an append may dip into. Each class may use what is free beyond
/// the reserves of the classes above it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SpaceClass {
    /// Votes, epochs, truncations, drops: the last to run dry.
    Control,
    /// Map pages and bodies of a checkpoint, which frees space.
    Checkpoint,
    /// What the cleaner moves, which frees space.
    Cleaner,
    /// Trim and delete, which let space be freed.
    Trim,
    /// Everything that only uses space.
    Normal,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reserves {
    checkpoint: u32,
}

impl Reserves {
    pub fn new(segments: u32) -> Self {
        let part = segments / RESERVE_CHECKPOINT_ONE_IN;
        Self { checkpoint: part.max(RESERVE_CHECKPOINT_SEGMENTS_MIN) }
    }

    /// Free segments that an allocation of this class must leave.
    pub fn kept_from(&self, class: SpaceClass) -> u32 {
        let control = RESERVE_CONTROL_SEGMENTS;
        let checkpoint = control + self.checkpoint;
        let cleaner = checkpoint + RESERVE_CLEANER_SEGMENTS;
        match class {
            SpaceClass::Control => 0,
            SpaceClass::Checkpoint => control,
            SpaceClass::Cleaner => checkpoint,
            SpaceClass::Trim => cleaner,
            SpaceClass::Normal => cleaner + RESERVE_TRIM_SEGMENTS,
        }
    }
}
