//! Selects the segments that may be cleaned: those whose live data is free to move.

use super::table::{Segment, SegmentState, SegmentTable, Victim};
use crate::format::SegmentNumber;
use crate::format::record::StreamId;

/// Whether a segment's payload may be moved.
fn may_be_cleaned(segment: &Segment, replayed_from: u64) -> bool {
    segment.retained == 0
        && match segment.state {
            SegmentState::Full(StreamId::Hot) => segment.sequence < replayed_from,
            SegmentState::Full(StreamId::Cold) => true,
            _ => false,
        }
}

impl SegmentTable {
    /// The emptiest hot and cold segments that may be cleaned. They have 1 to `live_max` live
    /// blocks and no retained entries, and precede the recovery start of the last durable
    /// checkpoint.
    pub fn victims(&self, most: usize, live_max: u32) -> Vec<Victim> {
        self.victims_of(most, live_max, may_be_cleaned)
    }

    /// The emptiest full segments of map pages, with at most so many live blocks each.
    pub fn meta_victims(&self, most: usize, live_max: u32) -> Vec<Victim> {
        let meta = SegmentState::Full(StreamId::Meta);
        self.victims_of(most, live_max, |segment, _| segment.state == meta && segment.retained == 0)
    }

    fn victims_of(
        &self,
        most: usize,
        live_max: u32,
        may: impl Fn(&Segment, u64) -> bool,
    ) -> Vec<Victim> {
        let inner = self.inner.borrow();
        let mut victims: Vec<Victim> = inner
            .segments
            .iter()
            .zip(0..)
            .filter(|(segment, _)| (1..=live_max).contains(&segment.live_blocks))
            .filter(|(segment, _)| may(segment, inner.replayed_from))
            .map(|(segment, number)| Victim {
                segment: SegmentNumber(number),
                live_blocks: segment.live_blocks,
            })
            .collect();
        victims.sort_by_key(|victim| (victim.live_blocks, victim.segment));
        victims.truncate(most);
        victims
    }
}
