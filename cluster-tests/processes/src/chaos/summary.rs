//! The figures of a chaos run.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Serialize;

use super::ChaosRun;
use crate::check::{Findings, ViolationKind, check};
use crate::history::{Op, Outcome};
use crate::latency::{latencies, percentile};

/// Requests that ended within one second.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
pub(super) struct Second {
    pub(super) answered: u64,
    pub(super) failed: u64,
}

/// A count: its name, value and meaning.
type Check = (&'static str, u64, &'static str);

#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub struct Summary {
    /// Excludes verification requests.
    pub(super) requests: u64,
    /// Reads that were answered.
    pub(super) reads: u64,
    /// Fully acknowledged writes.
    pub(super) writes: u64,
    pub(super) checks: Vec<Check>,
    /// Longest time in which no client got an answer.
    pub(super) outage: Duration,
    /// Longest time in which one client got no answer.
    pub(super) client_outage: Duration,
    pub(super) p50: Duration,
    pub(super) p99: Duration,
    /// Number and total length of each kind of fault. Link faults have the key `true`.
    #[serde(skip)]
    pub(super) faults: BTreeMap<(bool, &'static str), (u64, Duration)>,
    pub(super) seconds: Vec<Second>,
    /// Everything that was wrong.
    pub(super) problems: Vec<String>,
}

impl Summary {
    pub fn new(run: &ChaosRun) -> Self {
        let findings = check(&run.history);
        let ended = run.history.calls().filter(|call| call.op == Op::CountEnded).count() as u64;
        let all = latencies(run.history.calls());
        let mut summary = Self {
            requests: all.len() as u64,
            checks: checks(&findings, ended),
            p50: percentile(&all, 50),
            p99: percentile(&all, 99),
            problems: run.problems.clone(),
            ..Self::default()
        };
        summary.add_calls(run);
        for fault in &run.faults {
            let (count, length) =
                summary.faults.entry((fault.is_link_fault, fault.name)).or_default();
            *count += 1;
            *length += fault.until.saturating_sub(fault.from);
        }
        let violations = findings.violations.iter().map(|found| found.explain(&run.history));
        summary.problems.extend(violations);
        summary
    }

    pub const fn has_passed(&self) -> bool {
        self.problems.is_empty()
    }

    fn add_calls(&mut self, run: &ChaosRun) {
        let seconds = run.elapsed.as_secs() as usize + 1;
        self.seconds = vec![Second::default(); seconds];
        let mut answers = vec![Duration::ZERO, run.elapsed];
        for calls in &run.history.clients {
            let mut last = Duration::ZERO;
            for call in calls.iter().filter(|call| !call.op.is_verification()) {
                let is_done = matches!(call.outcome, Outcome::Done { .. });
                self.reads += u64::from(is_done && matches!(call.op, Op::Get { .. } | Op::Count));
                self.writes += u64::from(call.op.is_write() && call.outcome.is_certain());
                let second = (call.answered.as_secs() as usize).min(seconds - 1);
                if is_done || call.outcome == Outcome::NoSession {
                    self.seconds[second].answered += 1;
                    self.client_outage = self.client_outage.max(call.answered - last);
                    last = call.answered;
                    answers.push(call.answered);
                } else {
                    self.seconds[second].failed += 1;
                }
            }
            self.client_outage = self.client_outage.max(run.elapsed.saturating_sub(last));
        }
        answers.sort_unstable();
        let gaps = answers.windows(2).map(|two| two[1] - two[0]);
        self.outage = gaps.max().unwrap_or_default();
    }
}

fn checks(findings: &Findings, ended: u64) -> Vec<Check> {
    use ViolationKind::*;
    let amount = |kind| findings.amount(kind);
    let lost = amount(LostSession) + amount(LostIncrements);
    vec![
        ("lost", lost, "acknowledged writes and sessions that are gone"),
        ("stale", amount(StaleRead), "reads older than what the client had seen"),
        ("resurrected", amount(Resurrection), "ended sessions that were served"),
        ("resurrected while cut off", findings.ended_served_while_disrupted, "allowed"),
        ("phantoms", amount(PhantomValue), "values that were never written"),
        ("disagreements", amount(Disagreement), "counters that differ between nodes at the end"),
        ("errors", amount(UnexpectedError), "requests that failed without a fault as the reason"),
        ("in flight", findings.failed_in_flight, "requests on a node when it was killed or hung"),
        ("refused", findings.refused_while_disrupted, "503 from a node that was cut off"),
        ("partially acknowledged", findings.partially_acknowledged, "writes with fewer copies"),
        ("of these, lost", findings.partially_acknowledged_lost, "because their node was removed"),
        ("without a holder", findings.sessions_without_holder, "sessions whose nodes all ended"),
        ("refused without a holder", findings.refused_without_holder, "requests of their users"),
        ("checks of ended sessions", ended, "requests with the cookies of an ended session"),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::chaos::{ChaosSettings, InjectedFault, PartitionLength};
    use crate::cluster::Credentials;
    use crate::history::{Call, History};
    use crate::proxy::DatagramCounts;
    use crate::scenario::Mode;

    const S: Duration = Duration::from_secs(1);

    #[test]
    fn calls_and_faults_are_counted_by_second() {
        let call = |op, at: u32, outcome| Call {
            op,
            node: 0,
            sent: S * at,
            answered: S * at + S / 2,
            outcome,
        };
        let done = |ack| Outcome::Done { value: None, ack };
        let refused = Outcome::Refused { status: 503, reason: String::new() };
        let one = vec![
            call(Op::Login { value: 1 }, 0, done(Some((1, 1)))),
            call(Op::Get { key: 1 }, 1, done(None)),
            call(Op::Get { key: 1 }, 4, refused),
            call(Op::Get { key: 1 }, 7, done(None)),
        ];
        let other = vec![call(Op::Login { value: 2 }, 3, done(Some((0, 1))))];
        let fault = |from: u32, until: u32| InjectedFault {
            is_link_fault: false,
            name: "kill",
            nodes: vec![1],
            from: S * from,
            until: S * until,
            datagrams: DatagramCounts::default(),
        };
        let settings = ChaosSettings {
            mode: Mode::AllToAll,
            credentials: Credentials::Files,
            length: S * 8,
            seed: 1,
            clients: 2,
            think_time: Duration::ZERO,
            partitions: PartitionLength::Short,
        };
        let summary = Summary::new(&ChaosRun {
            settings,
            history: History { clients: vec![one, other], ..History::default() },
            faults: vec![fault(1, 2), fault(3, 6)],
            elapsed: S * 8,
            convergence: S,
            problems: Vec::new(),
        });
        assert_eq!((summary.requests, summary.reads, summary.writes), (5, 2, 1));
        assert!(!summary.has_passed(), "no fault excuses the refusal");
        assert_eq!(summary.faults[&(false, "kill")], (2, S * 4));
        let seconds: Vec<_> = summary.seconds.iter().map(|s| (s.answered, s.failed)).collect();
        let (ok, failed, none) = ((1, 0), (0, 1), (0, 0));
        assert_eq!(seconds, [ok, ok, none, ok, failed, none, none, ok, none]);
        assert_eq!(summary.outage, S * 4, "from 3.5 to 7.5");
        assert_eq!(summary.client_outage, S * 6, "from 1.5 to 7.5");
    }
}
