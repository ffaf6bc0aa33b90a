//! A histogram of durations with fixed buckets, which needs no lock.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Upper bounds of the buckets, in microseconds. In one data centre, a commit takes about a
/// millisecond. A commit that times out waiting for acknowledgements takes
/// `replication.ack_timeout`, one second by default.
const BOUNDS_US: [u64; 11] =
    [500, 1_000, 2_000, 5_000, 10_000, 20_000, 50_000, 100_000, 500_000, 2_000_000, 5_000_000];

/// The last bucket has no upper bound.
const BUCKETS: usize = BOUNDS_US.len() + 1;

/// Counts durations.
#[derive(Debug, Default)]
pub(crate) struct Histogram {
    buckets: [AtomicU64; BUCKETS],
    sum_us: AtomicU64,
}

impl Histogram {
    pub(crate) fn record(&self, duration: Duration) {
        let us = u64::try_from(duration.as_micros()).unwrap_or(u64::MAX);
        self.buckets[BOUNDS_US.partition_point(|bound| *bound < us)]
            .fetch_add(1, Ordering::Relaxed);
        self.sum_us.fetch_add(us, Ordering::Relaxed);
    }
}

/// The content of histograms at one point in time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct HistogramSnapshot {
    buckets: [u64; BUCKETS],
    sum_us: u64,
}

impl HistogramSnapshot {
    pub(crate) fn add(&mut self, histogram: &Histogram) {
        for (sum, bucket) in self.buckets.iter_mut().zip(&histogram.buckets) {
            *sum += bucket.load(Ordering::Relaxed);
        }
        self.sum_us += histogram.sum_us.load(Ordering::Relaxed);
    }

    /// For each bucket, its upper bound in seconds and the number of durations up to that bound.
    pub(crate) fn cumulative(&self) -> impl Iterator<Item = (f64, u64)> {
        let bounds = BOUNDS_US.iter().map(|us| seconds(*us)).chain([f64::INFINITY]);
        bounds.zip(self.buckets).scan(0, |count, (bound, bucket)| {
            *count += bucket;
            Some((bound, *count))
        })
    }

    /// The sum of all durations, in seconds.
    pub(crate) fn sum(&self) -> f64 {
        seconds(self.sum_us)
    }
}

fn seconds(us: u64) -> f64 {
    us as f64 / 1e6
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_duration_counts_in_every_bucket_that_is_long_enough() {
        let histogram = Histogram::default();
        for ms in [0, 1, 2, 7, 6_000] {
            histogram.record(Duration::from_millis(ms));
        }
        let mut snapshot = HistogramSnapshot::default();
        snapshot.add(&histogram);
        let counts: Vec<u64> = snapshot.cumulative().map(|(_, count)| count).collect();
        assert_eq!(counts, [1, 2, 3, 3, 4, 4, 4, 4, 4, 4, 4, 5]);
        let bounds: Vec<f64> = snapshot.cumulative().map(|(bound, _)| bound).collect();
        assert_eq!((bounds[0], bounds[1], bounds[11]), (0.0005, 0.001, f64::INFINITY));
        assert!((snapshot.sum() - 6.010).abs() < 1e-9);
    }
}
