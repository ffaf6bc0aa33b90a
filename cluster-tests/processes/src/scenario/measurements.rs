//! Throughput and latency in several periods, reported and compared at the end of a scenario.
//! Limits are ratios, because the speed of the machine is not what is tested.

use std::ops::Range;
use std::time::Duration;

use super::ScenarioReport;
use crate::history::{History, Outcome};
use crate::latency::{latencies, percentile_ms};

#[derive(Debug, Default)]
pub(super) struct Measurements {
    periods: Vec<Period>,
    limits: Vec<Limit>,
}

#[derive(Debug)]
struct Period {
    name: String,
    time: Range<Duration>,
    nodes: NodeFilter,
}

/// The nodes whose requests are measured.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum NodeFilter {
    All,
    Only(usize),
    AllBut(usize),
}

/// Compares the period `name` with the period `baseline`.
#[derive(Debug)]
struct Limit {
    name: String,
    baseline: String,
    ratio: Ratio,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Ratio {
    /// Lower limit for the throughput.
    Throughput(f64),
    /// Upper limit for the 99th percentile of the latency.
    P99(f64),
}

impl Measurements {
    pub(super) fn add(&mut self, name: &str, time: Range<Duration>) {
        self.add_nodes(name, time, NodeFilter::All);
    }

    pub(super) fn add_nodes(&mut self, name: &str, time: Range<Duration>, nodes: NodeFilter) {
        self.periods.push(Period { name: name.to_owned(), time, nodes });
    }

    pub(super) fn limit(&mut self, name: &str, baseline: &str, ratio: Ratio) {
        self.limits.push(Limit { name: name.to_owned(), baseline: baseline.to_owned(), ratio });
    }

    /// Reports all measurements. Those that exceed their limit are problems.
    pub(super) fn report(&self, history: &History, report: &mut ScenarioReport) {
        for period in &self.periods {
            let figures = period.measure(history);
            let [p50, p99, max] =
                [50, 99, 100].map(|percent| percentile_ms(&figures.latencies, percent));
            report.note(format!(
                "{}: {} requests, {:.0} answered per second, p50 {p50:.1} ms, p99 {p99:.1} ms, \
                 maximum {max:.1} ms",
                period.name,
                figures.latencies.len(),
                figures.answered_per_second,
            ));
        }
        for Limit { name, baseline, ratio } in &self.limits {
            let find = |name: &str| self.periods.iter().find(|period| period.name == name);
            // A period is missing if the scenario has failed before it.
            let (Some(period), Some(reference)) = (find(name), find(baseline)) else { continue };
            let (period, reference) = (period.measure(history), reference.measure(history));
            let p99 = |figures: &Figures| percentile_ms(&figures.latencies, 99);
            let (what, found, limit, is_met) = match *ratio {
                Ratio::Throughput(min) => {
                    let found = period.answered_per_second / reference.answered_per_second;
                    ("throughput", found, format!("at least {min}"), found >= min)
                }
                Ratio::P99(max) => {
                    let found = p99(&period) / p99(&reference);
                    ("p99", found, format!("at most {max}"), found <= max)
                }
            };
            let text = format!("{what} {name} is {found:.2} times that {baseline} ({limit})");
            match is_met {
                true => report.note(text),
                false => report.fail(text),
            }
        }
    }
}

struct Figures {
    latencies: Vec<Duration>,
    answered_per_second: f64,
}

impl Period {
    fn measure(&self, history: &History) -> Figures {
        let mut answered = 0_u32;
        let calls = history.calls().filter(|call| {
            let is_measured = match self.nodes {
                NodeFilter::All => true,
                NodeFilter::Only(node) => call.node == node,
                NodeFilter::AllBut(node) => call.node != node,
            };
            is_measured && self.time.contains(&call.sent)
        });
        let calls = calls.inspect(|call| {
            let is_answered = matches!(call.outcome, Outcome::Done { .. });
            answered += u32::from(is_answered && !call.op.is_verification());
        });
        let latencies = latencies(calls);
        let seconds = (self.time.end - self.time.start).as_secs_f64();
        Figures { latencies, answered_per_second: f64::from(answered) / seconds }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::{Call, Op};

    const fn ms(count: u64) -> Duration {
        Duration::from_millis(count)
    }

    /// Ten requests of 1 ms to n1 in the first second, and five of 10 ms to n2 in the next.
    fn report(ratio: Ratio) -> ScenarioReport {
        let call = |node, sent, latency| Call {
            op: Op::Count,
            node,
            sent: ms(sent),
            answered: ms(sent + latency),
            outcome: Outcome::Done { value: Some(0), ack: None },
        };
        let first = (0..10).map(|number| call(0, number * 100, 1));
        let second = (0..5).map(|number| call(1, 1_000 + number * 100, 10));
        let history =
            History { clients: vec![first.chain(second).collect()], ..History::default() };
        let mut measurements = Measurements::default();
        measurements.add("before", ms(0)..ms(1_000));
        measurements.add_nodes("after", ms(1_000)..ms(2_000), NodeFilter::AllBut(0));
        measurements.limit("after", "before", ratio);
        let mut report = ScenarioReport::default();
        measurements.report(&history, &mut report);
        report
    }

    #[test]
    fn an_exceeded_limit_is_a_problem() {
        assert!(report(Ratio::Throughput(0.5)).has_passed());
        assert!(!report(Ratio::Throughput(0.51)).has_passed());
        assert!(report(Ratio::P99(10.0)).has_passed());
        assert!(!report(Ratio::P99(9.9)).has_passed());
    }
}
