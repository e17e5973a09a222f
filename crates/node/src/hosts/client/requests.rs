//! The numbers of an attachment's requests, and which of its writes may still take effect.
//!
//! Never sends anything. Before and after: `crates/node/src/hosts/client/part.rs`.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ops::Range;

use ballast_block::geometry::BLOCK_SIZE_U64;
use ballast_volume::operation::Operation;

use crate::hosts::only_reads;

#[derive(Default)]
pub(super) struct Requests {
    last: Cell<u64>,
    /// The blocks of each write that has no answer yet. Reads need no duplicate detection.
    unanswered: RefCell<BTreeMap<u64, Range<u64>>>,
    abandoned: RefCell<Option<Abandoned>>,
}

/// The writes that were given up with an unknown outcome, and that apply would still take.
struct Abandoned {
    last: u64,
    /// From the first of their blocks to the last.
    blocks: Range<u64>,
}

/// A write that is dropped without [`Request::succeeded`] or [`Request::was_refused`] may still be
/// applied.
pub(super) struct Request<'a> {
    all: &'a Requests,
    pub(super) number: u64,
    /// Of its first attempt, which may be the one that is applied.
    answered_below: u64,
}

impl Requests {
    pub(super) fn begin(&self, operation: &Operation) -> Request<'_> {
        let number = self.last.get() + 1;
        self.last.set(number);
        if !only_reads(operation) {
            self.unanswered.borrow_mut().insert(number, blocks_of(operation));
        }
        Request { all: self, number, answered_below: self.answered_below(number) }
    }

    /// What an attempt of request `number` tells the leader.
    pub(super) fn answered_below(&self, number: u64) -> u64 {
        self.unanswered.borrow().first_key_value().map_or(number, |(first, _)| *first)
    }

    /// Whether a write with an open outcome may change what `read` returns.
    pub(super) fn may_change(&self, read: &Operation) -> bool {
        let blocks = blocks_of(read);
        let overlaps =
            |written: &Range<u64>| written.start < blocks.end && blocks.start < written.end;
        self.abandoned.borrow().as_ref().is_some_and(|abandoned| overlaps(&abandoned.blocks))
            || self.unanswered.borrow().values().any(overlaps)
    }
}

impl Request<'_> {
    pub(super) fn succeeded(self) {
        if self.end().is_some() {
            // From this write on, apply takes them for duplicates.
            self.all
                .abandoned
                .borrow_mut()
                .take_if(|abandoned| abandoned.last < self.answered_below);
        }
    }

    /// None of its attempts can be applied.
    pub(super) fn was_refused(self) {
        self.end();
    }

    /// Returns its blocks if it was an unanswered write.
    fn end(&self) -> Option<Range<u64>> {
        self.all.unanswered.borrow_mut().remove(&self.number)
    }
}

impl Drop for Request<'_> {
    fn drop(&mut self) {
        let Some(blocks) = self.end() else { return };
        let mut abandoned = self.all.abandoned.borrow_mut();
        let all = abandoned.get_or_insert(Abandoned { last: self.number, blocks: blocks.clone() });
        all.last = all.last.max(self.number);
        all.blocks = all.blocks.start.min(blocks.start)..all.blocks.end.max(blocks.end);
    }
}

/// The range may be outside the volume: the leader checks that.
fn blocks_of(operation: &Operation) -> Range<u64> {
    let covering = |offset: u64, length: u64| {
        offset / BLOCK_SIZE_U64..offset.saturating_add(length).div_ceil(BLOCK_SIZE_U64)
    };
    match operation {
        Operation::Read(range) | Operation::Zero(range) => covering(range.offset, range.length),
        Operation::Write { offset, data, .. } => covering(*offset, data.len() as u64),
        Operation::Trim { start, count } => *start..start.saturating_add(*count),
        Operation::Status(range) => range.start..range.start.saturating_add(range.count.into()),
    }
}

#[cfg(test)]
mod tests {
    use ballast_block::{BlockRange, ByteRange};

    use super::*;

    fn read(block: u64) -> Operation {
        Operation::Read(ByteRange::new(block * BLOCK_SIZE_U64, BLOCK_SIZE_U64))
    }

    #[test]
    fn an_unanswered_write_concerns_the_blocks_that_it_touches() {
        let requests = Requests::default();
        for write in [
            Operation::write(8_191, vec![1, 2].into()),
            Operation::Zero(ByteRange::new(4_096, 4_097)),
            Operation::Trim { start: 1, count: 2 },
        ] {
            let request = requests.begin(&write);
            let found = [0, 1, 2, 3].map(|block| requests.may_change(&read(block)));
            assert_eq!(found, [false, true, true, false], "{write:?}");
            assert!(requests.may_change(&Operation::Status(BlockRange::new(0, 2))));
            request.succeeded();
            assert!(!requests.may_change(&read(1)));
        }
    }

    #[test]
    fn an_abandoned_write_is_open_until_apply_would_refuse_it() {
        let (requests, write) = (Requests::default(), Operation::Trim { start: 0, count: 1 });
        drop(requests.begin(&read(0)));
        requests.begin(&write).was_refused();
        assert!(!requests.may_change(&read(0)));

        let (abandoned, beside) = (requests.begin(&write), requests.begin(&write));
        drop(abandoned);
        drop(requests.begin(&Operation::Trim { start: 2, count: 1 }));
        beside.succeeded();
        requests.begin(&read(0)).succeeded();
        assert_eq!([0, 2, 3].map(|block| requests.may_change(&read(block))), [true, true, false]);
        requests.begin(&write).succeeded();
        assert!(!requests.may_change(&read(0)));
    }
}
