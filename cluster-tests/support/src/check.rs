//! Finds violations in a history.
//!
//! Each client sends one request after another, so the allowed results are known:
//!
//! - A register has the last value that the client wrote or saw, or the value of a write with
//!   unknown outcome.
//! - The counter includes at least all acknowledged increments and at most also the unknown ones,
//!   and is never less than the client has seen.
//! - A session exists until its logout, and not afterwards. A node that was cut off at that time
//!   may still serve it.
//!
//! A partially acknowledged write (fewer copies than asked) is visible on the node that has it. It
//! may be lost if that node crashes, or is cut off and removed. Then a client may see an older
//! value again, but never one older than the last fully acknowledged write.
//!
//! A session is gone once all processes that held it have ended. Until the cluster has healed, its
//! client may be unable to sign in. The old cookies may get 503 for longer, because nodes wait for
//! a holder to return. A node that crashed or hung may fail until its downtime ends. No fault
//! excuses the 503 of another node for longer than the promise about its cause allows (`excuse.rs`).
//!
//! While a node waits for a log, a login says that it begins without the data of its old session
//! (promise P15). That is right only where a 503 would be.
//!
//! After a login or logout with unknown outcome, the client continues without that session, and
//! nothing is expected of it any more.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use crate::excuse::Cause;
use crate::history::{Call, History, Op, Outcome, REGISTERS};
use crate::program::node_name;

/// A request that takes this long may read a partially acknowledged write, and commit after the
/// removal of the only node that has it.
const SLOW_REQUEST: Duration = Duration::from_millis(250);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ViolationKind {
    /// A read returned less than the client had seen or written.
    StaleRead,
    /// A session is gone without a logout.
    LostSession,
    /// At the end the counter lacks acknowledged increments.
    LostIncrements,
    /// A value that was never written, or more increments than requested.
    PhantomValue,
    /// An ended session was served.
    Resurrection,
    /// At the end nodes return different counters.
    Disagreement,
    /// A request failed for no known reason.
    UnexpectedError,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    pub kind: ViolationKind,
    /// The number of increments affected, otherwise 1.
    pub amount: u64,
    pub client: usize,
    pub call: Call,
    pub expected: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { kind, client, call, expected, .. } = self;
        write!(f, "{kind:?}, client {client}: {}, expected {expected}", describe(call))
    }
}

impl Violation {
    /// The violation with the calls that led to it.
    pub fn explain(&self, history: &History) -> String {
        let related = history.related_calls(self.client, &self.call);
        let lines = related.into_iter().map(|call| format!("\n    {}", describe(call)));
        format!("{self}{}", lines.collect::<String>())
    }
}

fn describe(call: &Call) -> String {
    let Call { op, node, sent, answered, outcome } = call;
    let (sent, answered, node) = (sent.as_millis(), answered.as_millis(), node_name(*node));
    format!("{sent} to {answered} ms, {node}: {op:?} returned {outcome:?}")
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Findings {
    pub violations: Vec<Violation>,
    /// Requests that failed because a node was killed or hung while it had them.
    pub failed_in_flight: u64,
    /// Requests refused with 503 by nodes that may not have reached all others.
    pub refused_while_disrupted: u64,
    /// Reads of ended sessions on nodes that may have been cut off when the session ended.
    pub ended_served_while_disrupted: u64,
    /// Writes that fewer copies acknowledged than were asked.
    pub partially_acknowledged: u64,
    /// Reads that lack such a write, because its node crashed or was removed.
    pub partially_acknowledged_lost: u64,
    /// Sessions that no running process held.
    pub sessions_without_holder: u64,
    /// Requests of their clients that failed for that reason.
    pub refused_without_holder: u64,
}

impl Findings {
    pub fn amount(&self, kind: ViolationKind) -> u64 {
        self.violations.iter().filter(|found| found.kind == kind).map(|found| found.amount).sum()
    }
}

pub fn check(history: &History) -> Findings {
    let mut findings = Findings::default();
    for (client, calls) in history.clients.iter().enumerate() {
        let mut model = ClientModel {
            client,
            history,
            session: None,
            outages: 0,
            has_lost_cookies: false,
            findings: &mut findings,
        };
        calls.iter().for_each(|call| model.handle_call(call));
    }
    findings
}

/// What one client may expect from its next request.
struct ClientModel<'a> {
    client: usize,
    history: &'a History,
    session: Option<SessionModel>,
    /// How often all holders of its sessions have ended.
    outages: usize,
    /// It still sends the cookies of a session that was lost in an outage.
    has_lost_cookies: bool,
    findings: &'a mut Findings,
}

#[derive(Default)]
struct SessionModel {
    counter: CounterModel,
    registers: [RegisterModel; REGISTERS],
    /// The first result of [`Op::FinalCount`].
    final_count: Option<u64>,
}

#[derive(Default)]
struct CounterModel {
    acknowledged: u64,
    unknown: u64,
    risk: LossRisk,
    /// The highest value that the client has seen.
    seen: u64,
    /// The value after the last acknowledged increment. The copies that acknowledged it have all
    /// earlier increments too, unless it was [slow](SLOW_REQUEST).
    durable: u64,
}

#[derive(Default)]
struct RegisterModel {
    current: Option<u64>,
    /// The last acknowledged value.
    durable: Option<u64>,
    /// Later values that the client has seen, although too few copies may have them.
    at_risk: BTreeSet<u64>,
    risk: LossRisk,
    /// Values of writes with unknown outcome that the client has not seen.
    unknown: BTreeSet<u64>,
    overwritten: BTreeSet<u64>,
}

/// Whether the writes of one attribute that lack acknowledgements may be missing.
#[derive(Default)]
struct LossRisk {
    /// When the first of them was sent.
    since: Option<Duration>,
    /// A login may have copied the session without them, so they do not return (promise P4).
    is_lasting: bool,
}

impl LossRisk {
    fn is_node_away(&self, call: &Call, history: &History) -> bool {
        self.since.is_some_and(|since| history.may_have_lost(since, call))
    }

    fn applies(&self, call: &Call, history: &History) -> bool {
        self.is_lasting || self.is_node_away(call, history)
    }

    fn note_login(&mut self, login: &Call, history: &History) {
        self.is_lasting |= self.is_node_away(login, history);
    }
}

impl ClientModel<'_> {
    fn handle_call(&mut self, call: &Call) {
        let outages = self.history.outages_before(self.client, call).count();
        if outages > self.outages && self.session.take().is_some() {
            self.findings.sessions_without_holder += 1;
            self.has_lost_cookies = true;
        }
        self.outages = outages;
        self.handle_outcome(call);
        let is_signed_out = call.outcome == Outcome::NoSession && call.op != Op::CountEnded;
        if is_signed_out || matches!(call.op, Op::Login { .. } | Op::Logout) {
            self.has_lost_cookies = false;
        }
    }

    fn is_in_outage(&self, call: &Call) -> bool {
        self.history.outages_before(self.client, call).any(|outage| call.sent <= outage.until)
    }

    /// Whether a call may ask for a session, or for a tombstone, that no process holds.
    fn asks_for_lost_data(&self, call: &Call) -> bool {
        if call.op == Op::CountEnded { self.outages > 0 } else { self.has_lost_cookies }
    }

    fn handle_outcome(&mut self, call: &Call) {
        let history = self.history;
        // A node that is catching up says so, also when it waits for a holder.
        let cause = if self.asks_for_lost_data(call) { Cause::Holder } else { Cause::of(call) };
        match &call.outcome {
            Outcome::Done { value, .. } => return self.handle_done(call, *value),
            Outcome::NoSession => return self.handle_no_session(call),
            // A node that hung gives up its requests when it continues.
            Outcome::Refused { status: 503, .. } if history.was_down(call) => {
                self.findings.failed_in_flight += 1;
            }
            Outcome::ForwardUnanswered { .. } if history.was_any_crash_undetected(call) => {
                self.findings.failed_in_flight += 1;
            }
            // This limits all the excuses below.
            Outcome::Refused { status: 503, .. } | Outcome::ForwardUnanswered { .. }
                if !cause.may_last_until(call, history) =>
            {
                let expected = "a response, because no fault is recent enough for that cause";
                self.report(ViolationKind::UnexpectedError, 1, call, expected);
            }
            Outcome::Refused { status: 503, .. }
                if cause == Cause::FullMemory && history.is_memory_full => {}
            Outcome::Refused { status: 503, .. } if history.was_disrupted(call) => {
                self.findings.refused_while_disrupted += 1;
            }
            Outcome::ForwardUnanswered { .. } if history.was_any_disrupted(call) => {
                self.findings.refused_while_disrupted += 1;
            }
            Outcome::Unknown { .. } if history.was_down(call) => {
                self.findings.failed_in_flight += 1;
            }
            Outcome::Refused { status: 0 | 503, .. } | Outcome::ForwardUnanswered { .. }
                if self.is_in_outage(call) =>
            {
                self.findings.refused_without_holder += 1;
            }
            Outcome::Refused { status: 503, .. } if self.asks_for_lost_data(call) => {
                self.findings.refused_without_holder += 1;
            }
            Outcome::Refused { .. }
            | Outcome::ForwardUnanswered { .. }
            | Outcome::Unknown { .. } => {
                self.report(ViolationKind::UnexpectedError, 1, call, "a response");
            }
        }
        self.handle_unknown(call);
    }

    fn report(
        &mut self,
        kind: ViolationKind,
        amount: u64,
        call: &Call,
        expected: impl Into<String>,
    ) {
        let (client, call, expected) = (self.client, call.clone(), expected.into());
        self.findings.violations.push(Violation { kind, amount, client, call, expected });
    }

    fn handle_no_session(&mut self, call: &Call) {
        if call.op == Op::CountEnded {
            return;
        }
        // A login never needs a session.
        let is_login = matches!(call.op, Op::Login { .. });
        if self.session.take().is_some() || is_login {
            self.report(ViolationKind::LostSession, 1, call, "a session");
        }
    }

    /// The operation may have taken effect or not.
    fn handle_unknown(&mut self, call: &Call) {
        match (call.op, &mut self.session) {
            (Op::Login { .. } | Op::Logout, session) => *session = None,
            (Op::Increment, Some(session)) => {
                session.counter.unknown += 1;
                session.counter.risk.since.get_or_insert(call.sent);
            }
            (Op::Set { key, value }, Some(session)) => {
                let register = &mut session.registers[key];
                register.unknown.insert(value);
                register.risk.since.get_or_insert(call.sent);
            }
            _ => {}
        }
    }

    fn handle_done(&mut self, call: &Call, value: Option<u64>) {
        let is_certain = call.outcome.is_certain();
        self.findings.partially_acknowledged += u64::from(!is_certain);
        if matches!(call.op, Op::Login { .. }) && value.is_some() {
            self.handle_login_without_data(call);
        }
        match call.op {
            Op::CountEnded if self.history.was_disrupted(call) => {
                self.findings.ended_served_while_disrupted += 1;
            }
            Op::CountEnded => self.report(ViolationKind::Resurrection, 1, call, "no session"),
            Op::Login { value } if is_certain => {
                let session = self.session.get_or_insert_default();
                session.counter.risk.note_login(call, self.history);
                session.registers.iter_mut().for_each(|it| it.risk.note_login(call, self.history));
                session.registers[0].write(value);
            }
            Op::Login { .. } | Op::Logout => self.session = None,
            Op::Get { .. } | Op::Set { .. } | Op::Increment | Op::Count | Op::FinalCount => {
                let Some(mut session) = self.session.take() else {
                    return self.report(ViolationKind::Resurrection, 1, call, "no session");
                };
                self.check_value(&mut session, call, value);
                self.session = Some(session);
                if !is_certain {
                    self.handle_unknown(call);
                }
            }
        }
    }

    fn handle_login_without_data(&mut self, call: &Call) {
        if self.session.take().is_none() {
            return;
        }
        if self.history.was_disrupted(call) && Cause::Holder.may_last_until(call, self.history) {
            self.findings.refused_while_disrupted += 1;
        } else {
            self.report(ViolationKind::LostSession, 1, call, "the data of the old session");
        }
    }

    fn check_value(&mut self, session: &mut SessionModel, call: &Call, value: Option<u64>) {
        let is_certain = call.outcome.is_certain();
        match call.op {
            Op::Get { key } => {
                let register = &mut session.registers[key];
                if register.fall_back(value, call, self.history) {
                    self.findings.partially_acknowledged_lost += 1;
                } else if let Err((kind, expected)) = register.read(value) {
                    self.report(kind, 1, call, expected);
                }
            }
            Op::Set { key, value } if is_certain => session.registers[key].write(value),
            Op::Increment => {
                let (counter, value) = (&mut session.counter, value.unwrap_or_default());
                self.check_counter(counter, call, value, 1, ViolationKind::StaleRead);
                if is_certain {
                    counter.seen = counter.seen.max(value.min(counter.most() + 1));
                    counter.acknowledged += 1;
                    let may_lack_earlier = call.answered - call.sent >= SLOW_REQUEST
                        && counter.risk.is_node_away(call, self.history);
                    counter.durable =
                        if may_lack_earlier { counter.durable + 1 } else { counter.seen };
                }
            }
            Op::Count => {
                let (counter, value) = (&mut session.counter, value.unwrap_or_default());
                self.check_counter(counter, call, value, 0, ViolationKind::StaleRead);
                counter.seen = counter.seen.max(value.min(counter.most()));
            }
            Op::FinalCount => {
                let value = value.unwrap_or_default();
                let kind = ViolationKind::LostIncrements;
                self.check_counter(&mut session.counter, call, value, 0, kind);
                let first = *session.final_count.get_or_insert(value);
                if first != value {
                    self.report(ViolationKind::Disagreement, 1, call, format!("{first} again"));
                }
            }
            Op::Set { .. } | Op::Login { .. } | Op::Logout | Op::CountEnded => {}
        }
    }

    /// Checks a value of the counter. `own` is the increment of the call itself.
    fn check_counter(
        &mut self,
        counter: &mut CounterModel,
        call: &Call,
        value: u64,
        own: u64,
        if_less: ViolationKind,
    ) {
        if counter.fall_back(value, own, call, self.history) {
            self.findings.partially_acknowledged_lost += 1;
        }
        let (least, most) = (counter.least() + own, counter.most() + own);
        let expected = format!("{least} to {most}");
        if value < least {
            self.report(if_less, least - value, call, expected);
        } else if value > most {
            self.report(ViolationKind::PhantomValue, value - most, call, expected);
        }
    }
}

impl CounterModel {
    fn least(&self) -> u64 {
        self.acknowledged.max(self.seen)
    }

    fn most(&self) -> u64 {
        self.acknowledged + self.unknown
    }

    /// If the value lacks increments that may be lost, forgets that the client has seen them, and
    /// returns true.
    fn fall_back(&mut self, value: u64, own: u64, call: &Call, history: &History) -> bool {
        let durable = self.acknowledged.max(self.durable);
        let is_older = (durable + own..self.least() + own).contains(&value);
        let falls_back = is_older && self.risk.applies(call, history);
        if falls_back {
            self.seen = value - own;
        }
        falls_back
    }
}

impl RegisterModel {
    /// Handles an acknowledged write.
    fn write(&mut self, value: u64) {
        self.see(value);
        self.durable = Some(value);
        self.at_risk.clear();
        self.risk.is_lasting = false;
    }

    fn see(&mut self, value: u64) {
        self.overwritten.extend(self.current.replace(value));
        self.overwritten.remove(&value);
    }

    /// If the value is older and all later ones may be lost, makes it the current one, and returns
    /// true.
    fn fall_back(&mut self, value: Option<u64>, call: &Call, history: &History) -> bool {
        let is_older = value != self.current
            && (value == self.durable || value.is_some_and(|value| self.at_risk.contains(&value)));
        let falls_back = is_older && self.risk.applies(call, history);
        if falls_back {
            // It returns with its node (promise P2).
            self.unknown.extend(self.current.filter(|lost| self.at_risk.contains(lost)));
            self.current = value;
        }
        falls_back
    }

    fn read(&mut self, value: Option<u64>) -> Result<(), (ViolationKind, String)> {
        if value == self.current {
            return Ok(());
        }
        let expected = format!("{:?} or one of {:?}", self.current, self.unknown);
        match value {
            Some(value) if self.unknown.remove(&value) => {
                self.see(value);
                self.at_risk.insert(value);
                Ok(())
            }
            Some(value) if !self.overwritten.contains(&value) => {
                Err((ViolationKind::PhantomValue, expected))
            }
            Some(_) | None => Err((ViolationKind::StaleRead, expected)),
        }
    }
}

#[cfg(test)]
mod tests;
