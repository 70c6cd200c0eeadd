//! A replacement for `base2histogram`, the histogram crate that openraft uses. It stores nothing.
//!
//! The original allocates 27 MiB of tables in each process when the first histogram is created.
//! openraft fills one histogram, which can be read only with its feature `runtime-stats`; that is
//! disabled here.

use std::fmt;
use std::marker::PhantomData;

/// Ignores all samples.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Histogram<T = ()>(PhantomData<T>);

impl<T> Histogram<T> {
    /// An empty histogram.
    #[must_use]
    pub const fn new() -> Self {
        Self(PhantomData)
    }

    /// Ignores a sample.
    pub const fn record(&mut self, _value: u64) {}

    /// Ignores samples.
    pub const fn record_n(&mut self, _value: u64, _count: u64) {}

    /// The number of samples: always 0.
    #[must_use]
    pub const fn total(&self) -> u64 {
        0
    }

    /// Percentiles that are all 0.
    #[must_use]
    pub const fn percentile_stats(&self) -> PercentileStats {
        PercentileStats {
            samples: 0,
            p0_1: 0,
            p1: 0,
            p5: 0,
            p10: 0,
            p50: 0,
            p90: 0,
            p99: 0,
            p99_9: 0,
        }
    }
}

impl<T> Default for Histogram<T> {
    fn default() -> Self {
        Self::new()
    }
}

/// Percentiles of a histogram.
#[expect(missing_docs, reason = "each field is the percentile in its name")]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PercentileStats {
    /// The number of samples.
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
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            out,
            "[samples: {}, P50: {}, P99: {}, P99.9: {}]",
            self.samples, self.p50, self.p99, self.p99_9
        )
    }
}

/// A chart without content.
#[derive(Debug, Clone, Default)]
pub struct AsciiChart;

impl AsciiChart {
    /// An empty chart.
    #[must_use]
    pub const fn new() -> Self {
        Self
    }

    /// Ignores a histogram.
    #[must_use]
    pub fn add(self, _name: impl Into<String>, _histogram: Histogram) -> Self {
        self
    }
}

impl fmt::Display for AsciiChart {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("no samples are stored")
    }
}
