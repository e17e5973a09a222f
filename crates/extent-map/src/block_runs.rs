//! A value for each of some blocks of a volume, kept as runs. Pure, and knows no page.

use std::ops::Range;

/// Runs of blocks in ascending order, each with a value. Neighbours with equal values are one run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BlockRuns<T>(Vec<(Range<u64>, T)>);

impl<T> Default for BlockRuns<T> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<T: Copy + PartialEq> BlockRuns<T> {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (Range<u64>, T)> {
        self.0.iter().cloned()
    }

    /// The parts of the runs that lie in `blocks`.
    pub fn within(&self, blocks: Range<u64>) -> impl Iterator<Item = (Range<u64>, T)> {
        let runs = self.0[self.overlapping(&blocks)].iter();
        runs.map(move |(run, value)| (run.start.max(blocks.start)..run.end.min(blocks.end), *value))
    }

    /// Gives `blocks` the value. Those that have one get `combine` of both.
    pub fn add(&mut self, blocks: Range<u64>, value: T, combine: impl Fn(T, T) -> T) {
        let (mut parts, mut at) = (Vec::new(), blocks.start);
        for (run, old) in self.within(blocks.clone()) {
            parts.push((at..run.start, value));
            at = run.end;
            parts.push((run, combine(old, value)));
        }
        parts.push((at..blocks.end, value));
        self.replace(&blocks, parts);
    }

    /// Takes their values from `blocks`.
    pub fn remove(&mut self, blocks: Range<u64>) {
        self.replace(&blocks, Vec::new());
    }

    /// Keeps the runs whose value passes.
    pub fn retain(&mut self, keeps: impl Fn(T) -> bool) {
        self.0.retain(|(_, value)| keeps(*value));
    }

    /// Makes one run of any two neighbours for which `join` has a value. It is given the number of
    /// blocks between them, which get that value too.
    pub fn join(&mut self, mut join: impl FnMut(u64, T, T) -> Option<T>) {
        self.0.dedup_by(|(later, next), (run, value)| {
            let Some(joined) = join(later.start - run.end, *value, *next) else { return false };
            (run.end, *value) = (later.end, joined);
            true
        });
    }

    /// The indexes of the runs that share a block with `blocks`.
    fn overlapping(&self, blocks: &Range<u64>) -> Range<usize> {
        let first = self.0.partition_point(|(run, _)| run.end <= blocks.start);
        let end = self.0.partition_point(|(run, _)| run.start < blocks.end);
        first..if blocks.is_empty() { first } else { end }
    }

    fn replace(&mut self, blocks: &Range<u64>, parts: Vec<(Range<u64>, T)>) {
        let replaced = self.overlapping(blocks);
        let old = &self.0[replaced.clone()];
        let before = old.first().map(|(run, value)| (run.start..blocks.start, *value));
        let after = old.last().map(|(run, value)| (blocks.end..run.end, *value));
        let new = before.into_iter().chain(parts).chain(after);
        self.0.splice(replaced, new.filter(|(run, _)| !run.is_empty()));
        self.join(|gap, one, next| (gap == 0 && one == next).then_some(one));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BLOCKS: u64 = 16;

    #[test]
    fn runs_agree_with_a_value_for_each_block() {
        let mut state = 3_u64;
        let mut below = |end: u64| {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            (state >> 33) % end
        };
        let (mut runs, mut model) = (BlockRuns::default(), [None; BLOCKS as usize]);
        for _ in 0..3000 {
            let (start, value) = (below(BLOCKS), below(4));
            let blocks = start..start + below(BLOCKS - start + 1);
            let changed = &mut model[blocks.start as usize..blocks.end as usize];
            if below(2) == 0 {
                runs.add(blocks, value, u64::max);
                changed.iter_mut().for_each(|known| *known = Some(value).max(*known));
            } else {
                runs.remove(blocks);
                changed.fill(None);
            }
            let each = |block| runs.within(block..block + 1).next().map(|(_, value)| value);
            assert!((0..BLOCKS).map(each).eq(model), "{runs:?} {model:?}");
            let alike = model.chunk_by(|one, next| one == next);
            assert_eq!(runs.len(), alike.filter(|run| run[0].is_some()).count(), "{runs:?}");
        }
    }
}
