//! What keeps versions alive: the head, snapshots and pins.
//!
//! At a sequence, a block shows its newest version up to that sequence. A version is needed while
//! the head shows it, or a sequence that a snapshot or a pin holds.

use std::collections::{BTreeMap, BTreeSet};

use crate::label::Label;
use crate::version::Version;

/// The sequences that a map must be able to show.
#[derive(Clone, Debug, Default)]
pub(crate) struct Holds {
    /// How many pins and snapshots hold each sequence.
    counts: BTreeMap<u64, u32>,
    snapshots: BTreeSet<u64>,
    /// The map is being wiped, so not even the newest versions are needed.
    is_released: bool,
}

impl Holds {
    pub fn snapshots(&self) -> impl Iterator<Item = u64> {
        self.snapshots.iter().copied()
    }

    /// Whether the newest version of each block is needed. A block that is absent from the head
    /// page then has no version at all.
    pub fn has_head(&self) -> bool {
        !self.is_released
    }

    pub fn has_snapshots(&self) -> bool {
        !self.snapshots.is_empty()
    }

    pub fn is_snapshot(&self, sequence: u64) -> bool {
        self.snapshots.contains(&sequence)
    }

    /// Whether there is a snapshot in `from..below`.
    pub fn has_snapshot_in(&self, from: u64, below: u64) -> bool {
        self.snapshots.range(from..below).next().is_some()
    }

    /// Whether a snapshot or a pin holds a sequence in `from..below`.
    pub fn has_any_in(&self, from: u64, below: u64) -> bool {
        self.counts.range(from..below).next().is_some()
    }

    /// The sequences that only pins hold, and so nothing after a restart.
    pub fn volatile(&self) -> impl Iterator<Item = u64> {
        self.counts.keys().copied().filter(|sequence| !self.snapshots.contains(sequence))
    }

    /// The ends of the versions that no newer sequence than this one holds.
    pub fn ends_held_by(&self, sequence: u64) -> Label {
        let next = self.counts.range(sequence + 1..).next();
        Label::new(sequence + 1, next.map_or(u64::MAX, |(&next, _)| next))
    }

    /// Drops all pins and snapshots, and the head, so that no version is needed.
    pub fn release_all(&mut self) {
        *self = Self { is_released: true, ..Self::default() };
    }

    pub fn pin(&mut self, sequence: u64) {
        *self.counts.entry(sequence).or_default() += 1;
    }

    pub fn unpin(&mut self, sequence: u64) {
        let count = self.counts.get_mut(&sequence).expect("pinned once per unpin");
        *count -= 1;
        if *count == 0 {
            self.counts.remove(&sequence);
        }
    }

    /// Adds a snapshot: a pin that survives a restart.
    pub fn add_snapshot(&mut self, sequence: u64) {
        if self.snapshots.insert(sequence) {
            self.pin(sequence);
        }
    }

    pub fn remove_snapshot(&mut self, sequence: u64) -> bool {
        let was = self.snapshots.remove(&sequence);
        if was {
            self.unpin(sequence);
        }
        was
    }

    /// Marks in `kept` which versions of one block are needed. `versions` are the block's newest
    /// version and those to be judged, oldest first. A tombstone up to `floor` is kept only if it
    /// hides a kept version.
    pub fn judge(&self, versions: &[Version], floor: u64, kept: &mut Vec<bool>) {
        kept.clear();
        for (i, version) in versions.iter().enumerate() {
            let end = versions.get(i + 1).map_or(u64::MAX, |next| next.sequence);
            let is_shown =
                self.has_any_in(version.sequence, end) || self.has_head() && end == u64::MAX;
            let is_idle =
                version.is_tombstone() && version.sequence <= floor && !kept.contains(&true);
            kept.push(is_shown && !is_idle);
        }
    }
}
