//! Counters that belong to one shard: plain cells, read when metrics are collected.

use std::cell::Cell;

pub(crate) fn add(counter: &Cell<u64>, more: u64) {
    counter.set(counter.get().wrapping_add(more));
}
