//! Look-ups in a map that has unreadable pages.
//!
//! Decides which blocks a lost page makes uncertain. Only for salvaging data from a pool: a node
//! never serves from such a map.

use std::collections::BTreeSet;
use std::ops::Range;

use ballast_block::{BlockRange, Sequence};

use crate::ExtentMap;
use crate::directory::split;
use crate::lookup::{Best, HEAD, Loaded, runs_of};
use crate::state::{State, range_of};
use crate::types::{FreedSink, MapError, PageIo, PageSubject, Run};
use crate::version::RANGE_BLOCKS;

/// What is uncertain because a map was loaded without some of its pages.
#[derive(Clone, Debug, Default)]
pub struct Gaps {
    /// What is wrong, page by page.
    pub problems: Vec<String>,
    /// Leaves of the directory that have lost a page.
    leaves: BTreeSet<usize>,
    /// Ranges that are not merged up to this generation may have later versions than the map shows.
    changes_upto: Option<u32>,
}

impl Gaps {
    pub(crate) fn lost_leaf(&mut self, error: &MapError) {
        self.problems.push(said(error));
        if let MapError::DamagedPage { what: PageSubject::Directory(first), .. }
        | MapError::ReadPage { what: PageSubject::Directory(first), .. } = error
        {
            self.leaves.insert(split(range_of(*first)).0);
        }
    }

    pub(crate) fn lost_changes(&mut self, generation: u32, error: &MapError) {
        self.problems.push(said(error));
        self.changes_upto = self.changes_upto.max(Some(generation));
    }

    /// Records a problem after which later versions of any block may be missing.
    pub fn lost_anything(&mut self, problem: String) {
        self.problems.push(problem);
        self.changes_upto = Some(u32::MAX);
    }
}

/// Describes the error without its advice to resync, which applies only to a node.
fn said(error: &MapError) -> String {
    match error {
        MapError::DamagedPage { what, at, problem } => {
            format!("the map page of {what} at {at} is damaged ({problem})")
        }
        error => error.to_string(),
    }
}

/// How sure a map is of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Certainty {
    /// The run matches the log.
    Sure,
    /// A later version may have been lost.
    MaybeOlder,
    /// Unknown: the run's content is meaningless.
    Lost,
}

impl<I: PageIo + FreedSink + 'static> ExtentMap<I> {
    /// Returns what is left of `range` at `at`, and the problem if a page can't be read. `range`
    /// must lie within one range of the map. Versions above `sure` are newer than the pages, and
    /// none of them is missing. Unmapped blocks in `lost` may once have been mapped.
    pub async fn salvage(
        &self,
        gaps: &Gaps,
        lost: &Range<u64>,
        at: Option<Sequence>,
        sure: Sequence,
        range: BlockRange,
        base_blocks: u64,
    ) -> (Vec<(Certainty, Run)>, Option<String>) {
        let number = range_of(range.start);
        assert_eq!(number, range_of(range.end() - 1), "one range at a time");
        let at = at.map_or(HEAD, |at| at.0);
        let mut best = vec![Best::NONE; range.count as usize];
        let problem = self.look_at_what_is_left(gaps, at, range, &mut best).await;
        let state = self.state.borrow();
        if problem.is_some() {
            best.fill(Best::NONE);
            state.look_changes(at, number, (range.start % RANGE_BLOCKS) as u8, &mut best);
        }
        let merged = state.directory.range(number).map_or(0, |range| range.merged);
        let maybe_older = gaps.changes_upto.is_some_and(|upto| merged < upto);
        let is_lost = lost.start < range.end() && range.start < lost.end;
        let certainty = |best: &Best| match () {
            () if best.sequence > sure.0 => Certainty::Sure,
            () if problem.is_some() => Certainty::Lost,
            () if is_lost && best.place == 0 => Certainty::Lost,
            () if maybe_older => Certainty::MaybeOlder,
            () => Certainty::Sure,
        };
        let mut runs = Vec::new();
        let mut start = range.start;
        for alike in best.chunk_by(|a, b| certainty(a) == certainty(b)) {
            let of_these = runs_of(start, alike, base_blocks).into_iter();
            runs.extend(of_these.map(|run| (certainty(&alike[0]), run)));
            start += alike.len() as u64;
        }
        (runs, problem)
    }

    async fn look_at_what_is_left(
        &self,
        gaps: &Gaps,
        at: u64,
        range: BlockRange,
        best: &mut [Best],
    ) -> Option<String> {
        let number = range_of(range.start);
        let mut loaded = Loaded::new();
        loop {
            let looked = {
                let state: &State = &self.state.borrow();
                if gaps.leaves.contains(&split(number).0) {
                    return Some("the directory of the map is damaged here".into());
                }
                best.fill(Best::NONE);
                state.look(at, range, &loaded, best)
            };
            match looked {
                Ok(()) => return None,
                Err(missing) => {
                    if let Err(error) = self.fetch(missing, &mut loaded).await {
                        return Some(said(&error));
                    }
                }
            }
        }
    }
}
