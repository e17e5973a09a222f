//! When a list is asked for again. The pause grows with the list, so a large cluster spends no more
//! on the page than a small one.

use super::limits::PAUSE_MS_MIN;

/// How many surveys a change of the cluster may bring forward, one after the other.
const EARLY_SURVEYS_MAX: u64 = 4;

#[derive(Default)]
pub struct Pace {
    pause_ms: u64,
    /// When the pauses of all requests so far are over.
    due_ms: u64,
}

impl Pace {
    pub fn is_due(&self, now_ms: u64) -> bool {
        // A longer wait comes from a clock that was set back.
        now_ms >= self.due_ms || self.due_ms - now_ms > self.longest_wait_ms()
    }

    /// Whether a request may come before its time. Later ones then wait for longer.
    pub fn allows_early(&self, now_ms: u64) -> bool {
        self.due_ms.saturating_sub(now_ms) + self.pause_ms <= self.longest_wait_ms()
    }

    /// Notes a request, after which `pause_ms` would keep within the budget.
    pub fn note(&mut self, now_ms: u64, pause_ms: u64) {
        self.pause_ms = pause_ms.max(PAUSE_MS_MIN);
        // Only what the pause is really needed for is owed.
        let owed = self.due_ms.saturating_sub(now_ms).min(pause_ms * EARLY_SURVEYS_MAX);
        self.due_ms = now_ms + (owed + pause_ms).clamp(PAUSE_MS_MIN, self.longest_wait_ms());
    }

    fn longest_wait_ms(&self) -> u64 {
        self.pause_ms * (1 + EARLY_SURVEYS_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The seconds of an hour in which a request is made.
    fn requests(pause_ms: u64, always_changes: bool) -> Vec<u64> {
        let mut pace = Pace::default();
        let asks = |second: &u64| {
            let now_ms = second * 1000;
            let asks = pace.is_due(now_ms) || always_changes && pace.allows_early(now_ms);
            asks.then(|| pace.note(now_ms, pause_ms)).is_some()
        };
        (0..3600).filter(asks).collect()
    }

    #[test]
    fn a_cluster_that_always_changes_is_asked_sooner_but_hardly_more_often() {
        assert_eq!(requests(40_000, false).len(), 90);
        let changing = requests(40_000, true);
        assert_eq!((&changing[..6], changing.len()), (&[0, 1, 2, 3, 4, 40][..], 94));
        assert_eq!(
            [false, true].map(|always_changes| requests(4, always_changes).len()),
            [1800, 3600]
        );
    }

    #[test]
    fn a_clock_that_is_set_back_stops_nothing() {
        let mut pace = Pace::default();
        pace.note(3_600_000, 4);
        assert!(!pace.is_due(3_601_000) && pace.is_due(0));
    }
}
