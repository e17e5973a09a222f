//! The parts of a clone's base that long trims have hidden.
//!
//! A short trim hides the base with tombstones. A long one would need a page for each MiB, even for
//! empty ones if the base is not here yet. So it is one run in this list instead, which look-ups
//! consult only for blocks without a version. Replicas may differ in which of the two they use, so
//! a resync adds the sender's list to the receiver's and never replaces it.

use std::ops::Range;

use ballast_block::Sequence;
use ballast_extent_map::{BlockRuns, RANGE_BLOCKS, Run, RunContent};
use prost::Message;

/// Runs of a clone's base that its list of long trims holds: some 20 KiB of a checkpoint. Further
/// trims leave tombstones.
const HIDDEN_RUNS_MAX: usize = 1024;

/// A trim of this many blocks (256 MiB) goes into that list even if it is full. The volume's size
/// bounds their number.
const HIDDEN_ALWAYS_BLOCKS: u64 = 1 << 16;

/// Blocks that no longer show the base, each with a sequence from which on that holds. No snapshot
/// lies between the trim and that sequence.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Hidden(BlockRuns<Sequence>);

/// A run of [`Hidden`], on disk and on the wire.
#[derive(Clone, Copy, PartialEq, Message)]
pub struct HiddenV1 {
    /// The first block.
    #[prost(uint64, tag = "1")]
    pub start: u64,
    /// The first block after the run.
    #[prost(uint64, tag = "2")]
    pub end: u64,
    /// The base is hidden from this sequence on.
    #[prost(uint64, tag = "3")]
    pub sequence: u64,
}

impl Hidden {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The list as it is stored and sent.
    pub fn encode(&self) -> Vec<HiddenV1> {
        let runs = self.0.iter();
        runs.map(|(Range { start, end }, at)| HiddenV1 { start, end, sequence: at.0 }).collect()
    }

    pub fn decode(runs: &[HiddenV1]) -> Self {
        let mut hidden = BlockRuns::default();
        runs.iter()
            .for_each(|run| hidden.add(run.start..run.end, Sequence(run.sequence), Ord::min));
        Self(hidden)
    }

    /// The hidden runs among `blocks`.
    pub(crate) fn within(
        &self,
        blocks: Range<u64>,
    ) -> impl Iterator<Item = (Range<u64>, Sequence)> {
        self.0.within(blocks)
    }

    /// Whether a trim of that many blocks goes into the list.
    pub(crate) fn takes(&self, blocks: u64) -> bool {
        blocks >= HIDDEN_ALWAYS_BLOCKS || blocks >= RANGE_BLOCKS && self.0.len() < HIDDEN_RUNS_MAX
    }

    /// Adds the trim that is being applied. `snapshots` is ascending.
    pub(crate) fn add(&mut self, blocks: Range<u64>, sequence: Sequence, snapshots: &[Sequence]) {
        self.0.add(blocks, sequence, Ord::min);
        let cuts_before = |at: Sequence| snapshots.partition_point(|cut| *cut < at);
        self.0.join(|gap, one, next| {
            let later = one.max(next);
            (gap == 0 && later <= sequence && cuts_before(one) == cuts_before(next))
                .then_some(later)
        });
    }

    pub(crate) fn add_all(&mut self, other: &Self) {
        other.0.iter().for_each(|(blocks, sequence)| self.0.add(blocks, sequence, Ord::min));
    }

    /// Turns the inherited blocks of a look-up at `at` into holes, where they are hidden.
    pub(crate) fn apply(&self, at: Sequence, runs: Vec<Run>) -> Vec<Run> {
        if self.is_empty() {
            return runs;
        }
        let mut shown = Vec::with_capacity(runs.len());
        let part = |Range { start, end }, what| {
            (start < end).then(|| Run { start, count: (end - start) as u32, what })
        };
        for run in runs {
            if run.what != RunContent::Inherited {
                shown.push(run);
                continue;
            }
            let (mut from, end) = (run.start, run.start + u64::from(run.count));
            for (hidden, _) in self.within(from..end).filter(|(_, since)| *since <= at) {
                shown.extend(part(from..hidden.start, RunContent::Inherited));
                from = hidden.end;
                shown.extend(part(hidden, RunContent::Hole));
            }
            shown.extend(part(from..end, RunContent::Inherited));
        }
        shown
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn holes(hidden: &Hidden, at: u64) -> u32 {
        let all = Run { start: 0, count: 1000, what: RunContent::Inherited };
        let runs = hidden.apply(Sequence(at), vec![all]);
        assert_eq!(runs.iter().map(|run| run.count).sum::<u32>(), 1000);
        runs.iter().filter(|run| run.what == RunContent::Hole).map(|run| run.count).sum()
    }

    #[test]
    fn trims_become_one_run_unless_a_snapshot_lies_between_them() {
        let mut hidden = Hidden::default();
        for (start, sequence) in [(100, 2), (300, 3), (200, 4), (400, 5), (150, 6)] {
            let cuts = if sequence > 4 { &[Sequence(4)][..] } else { &[] };
            hidden.add(start..start + 100, Sequence(sequence), cuts);
        }
        assert_eq!(hidden.encode().len(), 2);
        assert_eq!([1, 4, 6].map(|at| holes(&hidden, at)), [0, 300, 400]);
        assert_eq!(Hidden::decode(&hidden.encode()), hidden);
    }
}
