//! Latencies and their percentiles.

use std::time::Duration;

use crate::history::Call;

/// The latencies of the calls that are part of the load, sorted.
pub(crate) fn latencies<'c>(calls: impl Iterator<Item = &'c Call>) -> Vec<Duration> {
    let calls = calls.filter(|call| !call.op.is_verification());
    let mut latencies: Vec<Duration> = calls.map(|call| call.answered - call.sent).collect();
    latencies.sort_unstable();
    latencies
}

pub(crate) fn percentile(sorted: &[Duration], percent: usize) -> Duration {
    let index = (sorted.len() * percent / 100).min(sorted.len().saturating_sub(1));
    sorted.get(index).copied().unwrap_or_default()
}

pub(crate) fn percentile_ms(sorted: &[Duration], percent: usize) -> f64 {
    percentile(sorted, percent).as_secs_f64() * 1e3
}
