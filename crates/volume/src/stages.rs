//! How long the stages of a write and of a read take on the leader, as histograms.
//!
//! Each volume registers its handles once; all volumes of a process share the histograms.

use ballast_env::clock::Instant;
use metrics::Histogram;

/// Durations of stages, in seconds.
pub(crate) struct Stages {
    /// Step 3: locks, in-flight permits, merging partial blocks.
    pub(crate) admission: Histogram,
    /// Steps 4 to 7: from the proposal until it is applied here.
    pub(crate) commit: Histogram,
    /// The read gate, the map and the disk.
    pub(crate) read: Histogram,
}

impl Default for Stages {
    fn default() -> Self {
        let stage =
            |name: &'static str| metrics::histogram!("ballast_stage_seconds", "stage" => name);
        Self { admission: stage("admission"), commit: stage("commit"), read: stage("read") }
    }
}

/// Notes the time from `start` to `end`.
pub(crate) fn note(histogram: &Histogram, start: Instant, end: Instant) {
    histogram.record(end.since(start).as_secs_f64());
}
