//! A pool's space report: what it tells the leaders of its volumes, and how often.

use std::time::Duration;

use ballast_raft_store::pool::SpaceReport;
use prost::Message;

use crate::limits::SPACE_SPREAD_MS_MAX;

/// How often a pool that is written to sends its space report.
pub const TELL_INTERVAL: Duration = Duration::from_millis(200);

/// The report interval while writers could use up the credit in about one normal interval.
const TELL_INTERVAL_SHORT: Duration = Duration::from_millis(50);

/// Credit below which a node reports more often, in bytes: half a second of writes to a fast disk.
const CREDIT_SHORT: u64 = 256 << 20;

#[derive(Clone, Copy, PartialEq, Message)]
pub struct SpaceReportV1 {
    /// The pool is writable: it is not full and has credit.
    #[prost(bool, tag = "1")]
    pub flag: bool,
    /// Bytes that may be appended at once.
    #[prost(uint64, tag = "2")]
    pub credit: u64,
    /// Live data fills the pool.
    #[prost(bool, tag = "3")]
    pub full: bool,
    /// Bytes left for live data, if they are few and several volumes share them.
    #[prost(uint64, optional, tag = "4")]
    pub rest: Option<u64>,
    /// How long the credit must last, if that is under [`SPACE_SPREAD_MS_MAX`].
    #[prost(uint64, optional, tag = "5")]
    pub spread_ms: Option<u64>,
}

impl SpaceReportV1 {
    /// The report of a pool on whose credit as many as `leaders` shards draw.
    pub(super) fn new(pool: SpaceReport, leaders: u32) -> Self {
        let SpaceReport { credit, full, rest, pass } = pool;
        let mut report = Self { flag: credit > 0 && !full, credit, full, rest, spread_ms: None };
        // The credit must outlast a pass of the keeper. And each leader counts on all of it, so
        // together they must not be able to use it up between two reports.
        let spread = pass.map(|pass| 2 * pass.max(report.interval() * leaders));
        let spread_ms = spread.and_then(|spread| u64::try_from(spread.as_millis()).ok());
        report.spread_ms = spread_ms.filter(|ms| *ms < SPACE_SPREAD_MS_MAX);
        report
    }

    pub(super) fn interval(&self) -> Duration {
        if self.full || self.credit < CREDIT_SHORT { TELL_INTERVAL_SHORT } else { TELL_INTERVAL }
    }

    /// The time over which a leader spreads the credit.
    pub(super) fn spread(&self) -> Duration {
        Duration::from_millis(self.spread_ms.unwrap_or(u64::MAX).min(SPACE_SPREAD_MS_MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credit_outlasts_the_keepers_pass_and_what_all_leaders_take_between_reports() {
        let spread_ms = |mib: u64, pass_ms: Option<u64>, leaders| {
            let pass = pass_ms.map(Duration::from_millis);
            let pool = SpaceReport { credit: mib << 20, pass, ..SpaceReport::default() };
            SpaceReportV1::new(pool, leaders).spread().as_millis()
        };
        assert_eq!(spread_ms(64, None, 1), 1000);
        assert_eq!(spread_ms(64, Some(10), 1), 100);
        assert_eq!(spread_ms(64, Some(150), 1), 300);
        assert_eq!(spread_ms(64, Some(9_000), 1), 1000);
        assert_eq!(spread_ms(64, Some(10), 4), 400);
        assert_eq!(spread_ms(64, Some(10), 30), 1000);
        assert_eq!(spread_ms(512, Some(10), 2), 800);
    }
}
