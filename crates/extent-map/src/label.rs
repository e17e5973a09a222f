//! Labels of history chunks, which tell in which chunks something may have died with a snapshot or
//! pin.
//!
//! A version in a chunk was replaced by a later write or trim, whose sequence is the version's
//! *end*. The newest snapshot or pin before the end holds the version. So when the one at S goes,
//! and N is the next newer one, only versions with an end in S+1..=N can die. A chunk's label is
//! the lowest and the highest end in it.

use crate::version::{SEQUENCE_MAX, get, put};

/// Bytes of a label, in memory as on disk.
pub(crate) const LABEL_BYTES: usize = 12;

/// The lowest and the highest of some ends, 48 bits each.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Label(pub [u8; LABEL_BYTES]);

impl Label {
    /// For ends that are not known: it overlaps every other label.
    pub const ANY: Self = Self([0, 0, 0, 0, 0, 0, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff]);

    pub fn new(lowest: u64, highest: u64) -> Self {
        let mut bytes = [0; LABEL_BYTES];
        bytes[..6].copy_from_slice(&put::<6>(lowest.min(SEQUENCE_MAX)));
        bytes[6..].copy_from_slice(&put::<6>(highest.min(SEQUENCE_MAX)));
        Self(bytes)
    }

    pub fn lowest(self) -> u64 {
        get::<6>(&self.0, 0)
    }

    pub fn highest(self) -> u64 {
        get::<6>(&self.0, 6)
    }

    /// The smallest label that covers both.
    pub fn and(self, other: Self) -> Self {
        Self::new(self.lowest().min(other.lowest()), self.highest().max(other.highest()))
    }
}

/// A set of ends, as labels that are ascending and do not touch each other.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Labels(Vec<Label>);

impl Labels {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn as_slice(&self) -> &[Label] {
        &self.0
    }

    pub fn insert(&mut self, label: Label) {
        let from = self.0.partition_point(|known| known.highest() + 1 < label.lowest());
        let to = self.0.partition_point(|known| known.lowest() <= label.highest() + 1).max(from);
        let joined = self.0[from..to].iter().fold(label, |all, known| all.and(*known));
        self.0.splice(from..to, [joined]);
    }

    pub fn overlaps(&self, label: Label) -> bool {
        let at = self.0.partition_point(|known| known.highest() < label.lowest());
        self.0.get(at).is_some_and(|known| known.lowest() <= label.highest())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_that_touch_are_joined_and_gaps_stay() {
        let mut labels = Labels::default();
        for (lowest, highest) in [(20, 29), (1, 4), (40, u64::MAX), (5, 9), (25, 31)] {
            labels.insert(Label::new(lowest, highest));
        }
        let joined = [Label::new(1, 9), Label::new(20, 31), Label::new(40, SEQUENCE_MAX)];
        assert_eq!(labels.as_slice(), joined);
        let overlaps = |lowest, highest| labels.overlaps(Label::new(lowest, highest));
        assert!(overlaps(9, 9) && overlaps(10, 20) && overlaps(35, 40));
        assert!(!overlaps(10, 19) && !overlaps(32, 39) && !overlaps(0, 0));
        assert!(labels.overlaps(Label::ANY) && !Labels::default().overlaps(Label::ANY));
    }
}
