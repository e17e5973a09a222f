//! Takes the place of the crate `base2histogram` in openraft, and records nothing.
//!
//! openraft fills 17 histograms for each group, even without the feature that would show them. The
//! real ones take 34 KiB a group, and their tables 26 MiB a process. This has only what openraft
//! needs to compile.

use std::fmt;
use std::marker::PhantomData;

/// A histogram that stays empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Histogram<T = ()>(PhantomData<T>);

impl<T> Histogram<T> {
    /// Takes no memory.
    pub fn new() -> Self {
        Self(PhantomData)
    }

    /// Drops the value.
    pub fn record(&mut self, _value: u64) {}

    /// Drops the values.
    pub fn record_n(&mut self, _value: u64, _count: u64) {}

    /// Says that there are no samples.
    pub fn percentile_stats(&self) -> PercentileStats {
        PercentileStats::default()
    }
}

/// The percentiles of no samples.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs, reason = "all are zero")]
pub struct PercentileStats {
    pub samples: u64,
    pub p0_1: u64,
    pub p1: u64,
    pub p5: u64,
    pub p10: u64,
    pub p50: u64,
    pub p90: u64,
    pub p99: u64,
    pub p99_9: u64,
}

impl fmt::Display for PercentileStats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("not recorded")
    }
}

/// A chart that stays empty.
#[derive(Debug, Default)]
pub struct AsciiChart;

impl AsciiChart {
    /// Takes no memory.
    pub fn new() -> Self {
        Self
    }

    /// Drops the histogram.
    pub fn add(self, _name: &str, _histogram: Histogram) -> Self {
        self
    }
}
