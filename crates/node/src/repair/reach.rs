//! Tracks a resync's progress across interruptions and newer pins. Pure bookkeeping for
//! `crates/node/src/repair/resync.rs`.

use std::collections::BTreeMap;

use ballast_block::Sequence;
use ballast_raft_store::replica::LostBlocks;

/// Maps the first block of each range to the sequence up to which all its changes have been
/// received.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Reach(BTreeMap<u64, Sequence>);

/// The range to request next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Gap {
    pub(crate) from: u64,
    /// The end of the range, exclusive; `None`: the end of the volume.
    pub(crate) end: Option<u64>,
    /// The range already has all changes up to this sequence.
    pub(crate) since: Sequence,
}

impl Reach {
    /// Starts with all blocks at `since`, except the `lost` ones, which need a full copy.
    pub(crate) fn new(since: Sequence, lost: Option<&LostBlocks>) -> Self {
        let mut reach = BTreeMap::from([(0, since)]);
        for (blocks, _) in lost.into_iter().flat_map(LostBlocks::runs) {
            reach.insert(blocks.start, Sequence(0));
            if blocks.end < u64::MAX {
                reach.insert(blocks.end, since);
            }
        }
        Self(reach)
    }

    /// The first blocks that lack changes up to `to`.
    pub(crate) fn gap(&self, to: Sequence) -> Option<Gap> {
        let (&from, &since) = self.0.iter().find(|(_, reached)| **reached < to)?;
        let end = self.0.range(from + 1..).next().map(|(&end, _)| end);
        Some(Gap { from, end, since })
    }

    /// Records that `gap` has reached `to`, up to block `next` (`None`: the end of the volume).
    pub(crate) fn filled(&mut self, gap: Gap, next: Option<u64>, to: Sequence) {
        assert!(gap.since < to, "a resync only goes forward: {gap:?} to {to}");
        self.0.insert(gap.from, to);
        if let Some(next) = next.filter(|next| gap.end.is_none_or(|end| *next < end)) {
            self.0.insert(next, gap.since);
        }
        let mut before = None;
        self.0.retain(|_, reached| before.replace(*reached) != Some(*reached));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sequences<const N: usize>(reach: [(u64, u64); N]) -> Reach {
        Reach(reach.map(|(from, sequence)| (from, Sequence(sequence))).into())
    }

    #[test]
    fn an_interrupted_resync_pulls_new_changes_and_then_the_rest() {
        let mut reach = Reach::new(Sequence(5), None);
        let all = Gap { from: 0, end: None, since: Sequence(5) };
        assert_eq!(reach.gap(Sequence(9)), Some(all));
        reach.filled(all, Some(100), Sequence(9));
        assert_eq!(reach, sequences([(0, 9), (100, 5)]));
        // The resync was interrupted, and the next pin is newer.
        let again = Gap { from: 0, end: Some(100), since: Sequence(9) };
        assert_eq!(reach.gap(Sequence(12)), Some(again));
        reach.filled(again, Some(40), Sequence(12));
        assert_eq!(reach, sequences([(0, 12), (40, 9), (100, 5)]));
        // A page may go further than what was asked for.
        let rest = Gap { from: 40, end: Some(100), since: Sequence(9) };
        assert_eq!(reach.gap(Sequence(12)), Some(rest));
        reach.filled(rest, Some(300), Sequence(12));
        assert_eq!(reach, sequences([(0, 12), (100, 5)]));
        let last = Gap { from: 100, end: None, since: Sequence(5) };
        assert_eq!(reach.gap(Sequence(12)), Some(last));
        reach.filled(last, None, Sequence(12));
        assert_eq!(reach, sequences([(0, 12)]));
        assert_eq!(reach.gap(Sequence(12)), None);
    }

    const BLOCKS: u64 = 12;

    /// Checks against a per-block model: no request skips a change, and every block is complete at
    /// the end.
    #[test]
    fn no_block_misses_a_change_however_often_a_resync_is_interrupted() {
        let mut state = 7_u64;
        let mut below = |end: u64| {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            (state >> 33) % end
        };
        for _ in 0..500 {
            let (mut reach, mut blocks) = (Reach::new(Sequence(1), None), [1; BLOCKS as usize]);
            let mut to = 1;
            let mut tries = 0;
            while tries < 5 {
                to += below(3);
                while let Some(gap) = reach.gap(Sequence(to)) {
                    if tries < 4 && below(4) == 0 {
                        break;
                    }
                    let next = gap.from + 1 + below(5);
                    let next = (next < BLOCKS).then_some(next);
                    for block in gap.from..next.unwrap_or(BLOCKS).min(gap.end.unwrap_or(BLOCKS)) {
                        let known = &mut blocks[block as usize];
                        assert!(gap.since.0 <= *known, "{reach:?} {gap:?} {known}");
                        *known = to;
                    }
                    reach.filled(gap, next, Sequence(to));
                }
                tries += 1;
            }
            assert_eq!(blocks, [to; BLOCKS as usize], "{reach:?}");
            assert_eq!(reach, sequences([(0, to)]));
        }
    }
}
