//! The trims that a replica applies while a resync in place is under way. Pure bookkeeping.

use std::collections::BTreeMap;

use ballast_block::Sequence;

/// The trims since a resync in place began. Trimming an unmapped block leaves no trace in the map,
/// so the resync could otherwise resurrect older data.
#[derive(Debug, Default)]
pub(crate) struct Trims {
    /// One for each snapshot that was cut meanwhile, which must not see a later trim in place of
    /// the one before it.
    before_cuts: Vec<NewestTrims>,
    since_cut: NewestTrims,
}

impl Trims {
    /// Records a trim of blocks `start..end`. `sequence` must rise from call to call.
    pub fn note(&mut self, sequence: Sequence, start: u64, end: u64) {
        self.since_cut.note(sequence, start, end);
    }

    pub fn cut(&mut self) {
        if !self.since_cut.0.is_empty() {
            self.before_cuts.push(std::mem::take(&mut self.since_cut));
        }
    }

    /// The trims later than `sequence` within `start..end` that the head or a snapshot may show:
    /// each with its blocks.
    pub fn after(&self, sequence: Sequence, start: u64, end: u64) -> Vec<(Sequence, u64, u64)> {
        let all = self.before_cuts.iter().chain([&self.since_cut]);
        all.flat_map(|trims| trims.after(sequence, start, end)).collect()
    }
}

/// The newest trim of each block.
#[derive(Debug, Default)]
struct NewestTrims(BTreeMap<u64, Sequence>);

impl NewestTrims {
    fn note(&mut self, sequence: Sequence, start: u64, end: u64) {
        let behind = self.at(end);
        let within = self.0.range(start..=end);
        let within: Vec<_> = within.map(|(&key, _)| key).collect();
        within.iter().for_each(|key| _ = self.0.remove(key));
        self.0.insert(start, sequence);
        self.0.insert(end, behind);
    }

    fn at(&self, block: u64) -> Sequence {
        let before = self.0.range(..=block).next_back();
        before.map_or(Sequence(0), |(_, &sequence)| sequence)
    }

    fn after(&self, sequence: Sequence, start: u64, end: u64) -> Vec<(Sequence, u64, u64)> {
        let borders = self.0.range(start + 1..end).map(|(&key, _)| key);
        let starts = std::iter::once(start).chain(borders.clone());
        let ends = borders.chain([end]);
        let stretches = starts.zip(ends).map(|(from, to)| (self.at(from), from, to));
        stretches.filter(|(trimmed, ..)| *trimmed > sequence).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BLOCKS: u64 = 12;

    #[test]
    fn the_newest_trim_of_each_block_is_known() {
        let mut state = 5_u64;
        let mut below = |end: u64| {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            (state >> 33) % end
        };
        for _ in 0..300 {
            let (mut trims, mut newest) = (Trims::default(), [0; BLOCKS as usize]);
            for sequence in 1..=below(8) {
                let start = below(BLOCKS);
                let end = start + 1 + below(BLOCKS - start);
                trims.note(Sequence(sequence), start, end);
                newest[start as usize..end as usize].fill(sequence);
            }
            let since = below(8);
            let start = below(BLOCKS);
            let end = start + 1 + below(BLOCKS - start);
            let mut told = [0; BLOCKS as usize];
            for (sequence, from, to) in trims.after(Sequence(since), start, end) {
                told[from as usize..to as usize].fill(sequence.0);
            }
            for block in 0..BLOCKS {
                let known = newest[block as usize];
                let wanted = (start..end).contains(&block) && known > since;
                assert_eq!(told[block as usize], if wanted { known } else { 0 }, "{trims:?}");
            }
        }
    }
}
