//! Which blocks of a snapshot have changed since an older one, a page at a time.

use std::ops::Range;

/// Adjacent blocks that are all data, or all a hole.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChangedRun {
    pub blocks: Range<u64>,
    /// Otherwise they read as zeroes.
    pub is_data: bool,
}

/// The changes from some block up to `end`. They may have blocks that were written again with the
/// same bytes, and never lack one that differs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ChangedPage {
    /// Ascending.
    pub runs: Vec<ChangedRun>,
    /// Where the next page begins.
    pub end: u64,
    /// Part of the map was lost, and all blocks of that part are listed as data.
    pub is_rough: bool,
}

impl ChangedPage {
    /// Adds blocks behind the last run.
    pub fn push(&mut self, blocks: Range<u64>, is_data: bool) {
        match self.runs.last_mut() {
            _ if blocks.is_empty() => {}
            Some(last) if (last.blocks.end, last.is_data) == (blocks.start, is_data) => {
                last.blocks.end = blocks.end;
            }
            _ => self.runs.push(ChangedRun { blocks, is_data }),
        }
    }

    /// Lists all other blocks of a page that begins at `from` as holes.
    pub fn fill_gaps(&mut self, mut from: u64) {
        for ChangedRun { blocks, is_data } in std::mem::take(&mut self.runs) {
            self.push(from..blocks.start, false);
            from = blocks.end;
            self.push(blocks, is_data);
        }
        self.push(from..self.end, false);
    }

    /// Two numbers for each run: the gap before it, and twice its length, plus 1 for data.
    pub fn pack(&self, mut from: u64) -> Vec<u64> {
        let numbers = |ChangedRun { blocks, is_data }: &ChangedRun| {
            let gap = blocks.start - std::mem::replace(&mut from, blocks.end);
            [gap, 2 * (blocks.end - blocks.start) + u64::from(*is_data)]
        };
        self.runs.iter().flat_map(numbers).collect()
    }

    /// The reverse of [`Self::pack`], for a page of these blocks; `None` if the runs don't fit it.
    pub fn unpack(blocks: Range<u64>, numbers: &[u64]) -> Option<Self> {
        let (mut page, mut at) = (Self { end: blocks.end, ..Self::default() }, blocks.start);
        let (pairs, []) = numbers.as_chunks() else { return None };
        for &[gap, length] in pairs {
            let start = at.checked_add(gap)?;
            at = start.checked_add(length / 2)?;
            page.push(start..at, length % 2 == 1);
        }
        (at <= blocks.end).then_some(page)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn runs_are_joined_packed_and_checked() {
        let mut page = ChangedPage { end: 20, ..ChangedPage::default() };
        [(5..7, true), (7..8, true), (8..9, false), (12..13, true)]
            .into_iter()
            .for_each(|(blocks, is_data)| page.push(blocks, is_data));
        assert_eq!(page.pack(4), [1, 7, 0, 2, 3, 3]);
        assert_eq!(ChangedPage::unpack(4..20, &page.pack(4)), Some(page.clone()));
        for wrong in [&[1][..], &[0, 34], &[u64::MAX, 2]] {
            assert_eq!(ChangedPage::unpack(4..20, wrong), None);
        }
        page.fill_gaps(4);
        assert_eq!(page.pack(4), [0, 2, 0, 7, 0, 8, 0, 3, 0, 14]);
    }
}
