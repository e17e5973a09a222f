//! Counts the blocks that only snapshots need. For reporting only: no decision depends on the
//! count.
//!
//! A replaced block is charged to the newest snapshot before its end ([`crate::label`]). When that
//! snapshot goes, the next older one takes the charge over, and pruning takes off what dies. So the
//! sum is exact once the map is merged and pruned, and so is the charge of the oldest snapshot.
//! What a lost page had been charged stays charged until the snapshots go.

use std::collections::BTreeMap;

/// Blocks by the sequence of the snapshot that they are charged to. Has every snapshot.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Charges(BTreeMap<u64, u64>);

impl Charges {
    pub fn add_snapshot(&mut self, sequence: u64, blocks: u64) {
        self.0.entry(sequence).or_insert(blocks);
    }

    pub fn remove_snapshot(&mut self, sequence: u64) {
        let blocks = self.0.remove(&sequence).unwrap_or(0);
        if let Some(older) = self.holder(sequence) {
            *older += blocks;
        }
    }

    pub fn of(&self, sequence: u64) -> u64 {
        self.0.get(&sequence).copied().unwrap_or(0)
    }

    pub fn sum(&self) -> u64 {
        self.0.values().sum()
    }

    /// Accounts for a merge, by the ends of the replaced blocks before and after it.
    pub fn merged(&mut self, before: &[u64], after: &[u64]) {
        for &end in after {
            self.holder(end).into_iter().for_each(|blocks| *blocks += 1);
        }
        for &end in before {
            self.holder(end).into_iter().for_each(|blocks| *blocks = blocks.saturating_sub(1));
        }
    }

    fn holder(&mut self, end: u64) -> Option<&mut u64> {
        self.0.range_mut(..end).next_back().map(|(_, blocks)| blocks)
    }
}
