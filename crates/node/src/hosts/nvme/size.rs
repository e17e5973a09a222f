//! The volume's size as an association knows it, and when its host must be told of a new one.
//! Sends nothing itself, and reads no clock.

use std::cell::Cell;
use std::time::Duration;

use ballast_env::clock::Instant;

/// When a new size is announced, in seconds after it is known, whatever the host was told. Linux
/// switches a path off whose size differs from the last one that any path gave, until it scans that
/// path again. So a late answer elsewhere can switch this one off, and so can a scan elsewhere
/// after nvme-cli rather than the kernel has asked here.
const ANNOUNCEMENTS: [u64; 4] = [0, 2, 10, 40];

/// Sizes are in bytes.
pub(super) struct Size {
    /// The size in the cluster's state.
    known: Cell<u64>,
    /// When that size last grew, and how often that has been announced.
    growth: Cell<Option<(Instant, usize)>>,
    /// The size that the host was told last; 0 if it asked in vain.
    told: Cell<Option<u64>>,
}

impl Size {
    pub(super) fn new(known: u64) -> Self {
        Self { known: Cell::new(known), growth: Cell::new(None), told: Cell::new(None) }
    }

    pub(super) fn note_known(&self, size: u64, now: Instant) {
        if self.known.replace(size) < size {
            self.growth.set(Some((now, 0)));
        }
    }

    /// Notes the answer to the host's question; `None` if no leader could give one.
    pub(super) fn note_told(&self, size: Option<u64>) {
        self.told.set(Some(size.unwrap_or(0)));
    }

    /// Whether an announcement is due. If so, it counts as made.
    pub(super) fn take_announcement(&self, now: Instant) -> bool {
        let Some((grown, made)) = self.growth.get() else { return false };
        let is_due = ANNOUNCEMENTS
            .get(made)
            .is_some_and(|&due| now.since(grown) >= Duration::from_secs(due));
        if is_due {
            self.growth.set(Some((grown, made + 1)));
        }
        is_due
    }

    /// Whether the host was told less than the volume has.
    pub(super) fn is_host_behind(&self) -> bool {
        self.told.get().is_some_and(|told| told < self.known.get())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn growth_is_announced_on_schedule_even_if_the_host_has_the_size() {
        let size = Size::new(1);
        size.note_told(Some(1));
        size.note_known(2, Instant(0));
        assert!(size.is_host_behind());
        size.note_told(Some(2));
        assert!(!size.is_host_behind());
        let is_due = |&at: &u64| size.take_announcement(Instant(0).after(Duration::from_secs(at)));
        assert_eq!((0..100).filter(is_due).collect::<Vec<_>>(), ANNOUNCEMENTS);
    }
}
