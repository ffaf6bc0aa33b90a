//! The history of a test: every call of every client, and the times of all faults. [`check`]
//! reads it afterwards.
//!
//! [`check`]: crate::check

use std::time::Duration;

/// Registers in each session.
pub const REGISTERS: usize = 4;

/// This long after a crash, all nodes know that the node is down and forward nothing to it.
pub const CRASH_DETECTED_WITHIN: Duration = Duration::from_secs(6);

/// Number of calls in the explanation of a violation.
const RELATED_CALLS_MAX: usize = 10;

/// An operation on the session of a client. Every value is written only once in a history.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Op {
    /// Starts a session, or gives the current one a new id. Writes `value` to register 0.
    Login {
        value: u64,
    },
    Get {
        key: usize,
    },
    Set {
        key: usize,
        value: u64,
    },
    /// Adds 1 to the counter and reads it.
    Increment,
    Count,
    /// Reads the counter after all nodes have converged.
    FinalCount,
    Logout,
    /// Reads the counter with the cookies of an ended session.
    CountEnded,
}

impl Op {
    pub fn is_write(self) -> bool {
        matches!(self, Self::Login { .. } | Self::Set { .. } | Self::Increment | Self::Logout)
    }

    /// Whether this verifies earlier operations and is not part of the measured load.
    pub fn is_verification(self) -> bool {
        matches!(self, Self::FinalCount | Self::CountEnded)
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    Done {
        /// The register (`None` if it is not set) or counter that was read. A login has the
        /// counter 0 if it says that it could not read its old session.
        value: Option<u64>,
        /// How many copies acknowledged a write, and how many were asked.
        ack: Option<(u32, u32)>,
    },
    /// Status 401.
    NoSession,
    /// Any other error response. A write may have taken effect.
    Refused { status: u16, reason: String },
    /// The node forwarded the write, and got no response (503). It may have taken effect.
    ForwardUnanswered { reason: String },
    /// No response. A write may have taken effect.
    Unknown { reason: String },
}

impl Outcome {
    /// True if the operation took effect and all copies that were asked acknowledged it.
    pub fn is_certain(&self) -> bool {
        matches!(self, Self::Done { ack, .. } if ack.is_none_or(|(got, asked)| got == asked))
    }
}

/// A request and its result. Times are relative to the start of the history.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Call {
    pub op: Op,
    pub node: usize,
    pub sent: Duration,
    pub answered: Duration,
    pub outcome: Outcome,
}

/// A period in which nodes were faulty. It may be recorded as too long, never as too short.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FaultPeriod {
    pub nodes: Vec<usize>,
    pub from: Duration,
    pub until: Duration,
}

impl FaultPeriod {
    /// A period without an end yet.
    pub fn begin(nodes: Vec<usize>, from: Duration) -> Self {
        Self { nodes, from, until: Duration::MAX }
    }

    /// Whether it overlaps a call.
    pub(crate) fn overlaps(&self, call: &Call) -> bool {
        self.from <= call.answered && call.sent <= self.until
    }
}

/// A period that began with the end of every process that held the sessions of some clients. No
/// request was in flight at that moment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Outage {
    /// The clients whose sessions are gone.
    pub clients: Vec<usize>,
    pub from: Duration,
    /// When the cluster had full copies again.
    pub until: Duration,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct History {
    /// The calls of each client in their order.
    pub clients: Vec<Vec<Call>>,
    /// When nodes did not run, or hung.
    pub downtimes: Vec<FaultPeriod>,
    /// When nodes may not have reached all others. They may then refuse requests with 503 until
    /// `return_within` is over, and if they are removed, writes that only they had may be lost.
    pub disruptions: Vec<FaultPeriod>,
    /// The disruptions silence members again and again, as packet loss does, and each time
    /// `return_within` begins anew.
    pub disruptions_recur: bool,
    /// When sessions began to move without a new fault: the network worked again, or a node
    /// started or was asked to stop.
    pub repairs: Vec<Duration>,
    /// The memory for sessions is full, so the nodes evict some.
    pub is_memory_full: bool,
    /// `cluster.return_within` of the nodes, unless it is the default.
    pub return_within: Option<Duration>,
    /// When sessions lost all their copies.
    pub outages: Vec<Outage>,
    /// Nodes that were cut off return with all their writes, even if they were removed meanwhile.
    pub removed_nodes_keep_writes: bool,
    /// Requests that a stopped node did not receive, so that another node got them.
    pub retries: u64,
}

impl History {
    pub fn calls(&self) -> impl Iterator<Item = &Call> {
        self.clients.iter().flatten()
    }

    /// The calls that explain this one: the login, and the last ones with the same value.
    pub fn related_calls(&self, client: usize, call: &Call) -> Vec<&Call> {
        let calls = self.clients.get(client).map_or(&[][..], Vec::as_slice);
        let end = calls.iter().position(|other| other == call).map_or(calls.len(), |at| at + 1);
        let is_login = |other: &Call| matches!(other.op, Op::Login { .. });
        let login = calls[..end].iter().rposition(is_login).unwrap_or_default();
        let related = |other: &&Call| *other == call || is_related(other.op, call.op);
        let mut related: Vec<&Call> = calls[login..end].iter().filter(related).collect();
        let surplus = related.len().saturating_sub(RELATED_CALLS_MAX);
        // Keeps the login, which is the first.
        related.drain(1.min(related.len())..(1 + surplus).min(related.len()));
        related
    }

    /// Whether the node of a call was down during a part of it.
    pub fn was_down(&self, call: &Call) -> bool {
        self.downtimes.iter().any(|down| down.nodes.contains(&call.node) && down.overlaps(call))
    }

    /// Whether any node went down during a call or shortly before. Other nodes may have forwarded a
    /// write to it.
    pub fn was_any_crash_undetected(&self, call: &Call) -> bool {
        self.downtimes.iter().any(|down| {
            let detected = down.until.min(down.from.saturating_add(CRASH_DETECTED_WITHIN));
            down.from <= call.answered && call.sent <= detected
        })
    }

    /// Whether the node of a call may not have reached all others.
    pub fn was_disrupted(&self, call: &Call) -> bool {
        self.disruptions
            .iter()
            .any(|fault| fault.nodes.contains(&call.node) && fault.overlaps(call))
    }

    /// Whether any node may not have reached all others, and so may have lost a forwarded write.
    pub fn was_any_disrupted(&self, call: &Call) -> bool {
        self.disruptions.iter().any(|fault| fault.overlaps(call))
    }

    /// The outages that took the sessions of a client before it sent a call.
    pub fn outages_before(&self, client: usize, call: &Call) -> impl Iterator<Item = &Outage> {
        let is_before = move |it: &&Outage| it.from <= call.sent && it.clients.contains(&client);
        self.outages.iter().filter(is_before)
    }

    /// Whether a write that only one node had at `since` may be lost at the end of a call, because
    /// that node crashed, or was cut off and removed.
    pub fn may_have_lost(&self, since: Duration, call: &Call) -> bool {
        // A node that keeps its writes brings them back at the end of the disruption.
        let is_away =
            |fault: &&FaultPeriod| !self.removed_nodes_keep_writes || call.sent <= fault.until;
        let mut faults = self.downtimes.iter().chain(self.disruptions.iter().filter(is_away));
        faults.any(|fault| fault.from <= call.answered && since <= fault.until)
    }
}

/// Whether an operation helps to explain the result of another one.
fn is_related(op: Op, other: Op) -> bool {
    let counts = |op| matches!(op, Op::Increment | Op::Count | Op::FinalCount);
    match (op, other) {
        (Op::Login { .. } | Op::Logout, _) => true,
        (
            Op::Get { key } | Op::Set { key, .. },
            Op::Get { key: same } | Op::Set { key: same, .. },
        ) => key == same,
        _ => counts(op) && counts(other),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_login_and_the_last_calls_with_the_same_register_are_related() {
        let call = |op, at| Call {
            op,
            node: 0,
            sent: Duration::from_millis(at),
            answered: Duration::from_millis(at + 1),
            outcome: Outcome::Done { value: None, ack: None },
        };
        let mut calls = vec![call(Op::Login { value: 1 }, 0), call(Op::Login { value: 2 }, 1)];
        calls.extend((2..60).map(|at| match at % 3 {
            0 => call(Op::Set { key: 1, value: at }, at),
            1 => call(Op::Get { key: 2 }, at),
            _ => call(Op::Increment, at),
        }));
        let history = History { clients: vec![Vec::new(), calls.clone()], ..History::default() };
        let related = |call: &Call| -> Vec<u128> {
            history.related_calls(1, call).iter().map(|call| call.sent.as_millis()).collect()
        };
        assert_eq!(related(&calls[12]), [1, 3, 6, 9, 12], "the second login and register 1");
        let last = related(&calls[59]);
        assert_eq!((last.len(), last[0], last[9]), (RELATED_CALLS_MAX, 1, 59));
    }
}
