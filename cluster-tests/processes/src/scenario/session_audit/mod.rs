//! Records what users do and are told during a fault, and checks afterwards that every node agrees.
//!
//! ```text
//!  create     sessions on all nodes                                     before the fault
//!  run_users  users write, log in and log out on both sides             during the fault (user)
//!  audit      checks every session on every node, until all is correct  after the fault
//!  losses     what was lost, by kind and by side                        (losses)
//! ```
//!
//! Every successful response is a promise, even if no other copy has acknowledged the write: no
//! node of a partitioned cluster crashes, so no write may be lost.

mod losses;
mod user;

use std::time::{Duration, Instant};

use anyhow::Result;
use parking_lot::Mutex;

use losses::{LossKind, Losses, Side};
pub(super) use user::Fault;
use user::User;

use super::untouched_sessions::in_parallel;
use super::{ScenarioReport, StatusLine};
use crate::addresses::NodeAddresses;
use crate::client::{Client, CookieJar};
use crate::cluster::{Cluster, Nodes as _};

/// Longest time from the end of the fault until all nodes have everything of both sides.
const CORRECT_WITHIN: Duration = Duration::from_secs(25);

/// Pause between two checks of the sessions that are not correct yet.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Number of moments at which users log in and out, and the last one as a fraction of the fault's
/// length.
const MOMENTS: usize = 37;
const LAST_MOMENT: f64 = 0.8;

/// Number of sessions by their use during the fault.
#[derive(Debug, Clone, Copy)]
pub(super) struct SessionCounts {
    pub(super) untouched: usize,
    /// For each action, on the side of the minority.
    pub(super) minority: usize,
    /// For each action, on the side of the majority.
    pub(super) majority: usize,
    /// Additional sessions that are created on the side of the minority.
    pub(super) created_on_minority: usize,
    /// Length of a value in each session.
    pub(super) value_bytes: usize,
}

/// What a user does with a session during the fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Action {
    None,
    Increment,
    Read,
    Create,
    LogOut,
    /// Logs in with the cookies of the session.
    LogIn,
}

/// All sessions, with what their users know.
pub(super) struct SessionAudit(Vec<AuditedSession>);

struct AuditedSession {
    name: String,
    value: String,
    action: Action,
    side: Side,
    /// The users of the session, each on one side.
    users: Vec<(Side, Action)>,
    state: Mutex<SessionState>,
}

/// What the users of a session know.
#[derive(Debug, Clone, Default)]
struct SessionState {
    /// Cookies that nodes must accept.
    valid: Vec<CookieJar>,
    /// Cookies that nodes must refuse.
    ended: Vec<CookieJar>,
    /// Cookies that nodes must accept, unless another user has ended the session.
    valid_unless_ended: Vec<CookieJar>,
    increments: Increments,
    /// A logout or login has an unknown outcome.
    is_unknown: bool,
    /// Only one node knows that the session was created or ended.
    is_on_one_node: bool,
}

/// Increments of the counter by their response.
#[derive(Debug, Clone, Copy, Default)]
struct Increments {
    acknowledged: u64,
    /// Acknowledged by fewer copies than were asked.
    partially_acknowledged: u64,
    unknown: u64,
}

/// The combined responses of all nodes for a session.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Finding {
    /// A node says that a valid session does not exist.
    is_lost: bool,
    /// A node accepts cookies of an ended session.
    is_resurrected: bool,
    is_unreachable: bool,
    missing_increments: u64,
    surplus_increments: u64,
}

impl Finding {
    fn is_correct(&self) -> bool {
        *self == Self::default()
    }
}

impl SessionCounts {
    pub(super) const NONE: Self =
        Self { untouched: 0, minority: 0, majority: 0, created_on_minority: 0, value_bytes: 10 };

    fn plan(&self) -> Vec<AuditedSession> {
        let mut sessions = Vec::new();
        let mut add = |count: usize, action, side, users: &[(Side, Action)]| {
            for _ in 0..count {
                let (name, users) = (format!("s{}", sessions.len()), users.to_vec());
                let (value, state) = ("v".repeat(self.value_bytes), Mutex::default());
                sessions.push(AuditedSession { name, value, action, side, users, state });
            }
        };
        add(self.untouched, Action::None, Side::Neither, &[]);
        let create = [(Side::Minority, Action::Create)];
        add(self.created_on_minority, Action::Create, Side::Minority, &create);
        let both = self.minority.min(self.majority);
        for (side, other, count) in [
            (Side::Minority, Side::Majority, self.minority),
            (Side::Majority, Side::Minority, self.majority),
        ] {
            for action in [Action::Increment, Action::Read, Action::Create] {
                add(count, action, side, &[(side, action)]);
            }
            // Half of these are also used on the other side.
            for action in [Action::LogOut, Action::LogIn] {
                add(count - both / 2, action, side, &[(side, action)]);
                add(both / 2, action, side, &[(side, action), (other, Action::Increment)]);
            }
        }
        let increment_both = [Side::Minority, Side::Majority].map(|side| (side, Action::Increment));
        add(both, Action::Increment, Side::Both, &increment_both);
        sessions
    }
}

impl SessionAudit {
    /// Creates the sessions on all nodes, and waits until all owners have them.
    pub(super) fn create(
        cluster: &Cluster,
        counts: SessionCounts,
        status: &StatusLine,
    ) -> Result<Self> {
        status.step("creating sessions");
        let sessions = counts.plan();
        let (nodes, addresses) = (cluster.running(), cluster.addresses());
        let created = in_parallel(sessions.len(), |number, client| {
            let session = &sessions[number];
            if session.action != Action::Create {
                client.jar = CookieJar::default();
                // Each node gets sessions of each action.
                let node = nodes[(number + number / nodes.len()) % nodes.len()];
                client.get_ok(addresses.of(node), &session.login_path())?;
                session.state.lock().valid.push(client.jar.clone());
            }
            Ok(())
        });
        created.into_iter().collect::<Result<()>>()?;
        cluster.wait_until_converged()?;
        Ok(Self(sessions))
    }

    /// Lets users work during `act`, or until it ends the fault.
    pub(super) fn run_users<T>(
        &self,
        fault: &Fault,
        addresses: &NodeAddresses,
        act: impl FnOnce() -> Result<T>,
    ) -> Result<T> {
        std::thread::scope(|scope| {
            let used = self.0.iter().filter(|session| !session.users.is_empty()).enumerate();
            for (number, session) in used {
                let moment = (number % MOMENTS) as f64 / MOMENTS as f64 * LAST_MOMENT;
                let jar = session.state.lock().valid.pop().unwrap_or_default();
                for (user, (side, action)) in session.users.iter().enumerate() {
                    let user = User::new(jar.clone(), *side, number + user, fault, addresses);
                    scope.spawn(move || user.run(*action, moment, session));
                }
            }
            let result = act();
            fault.end();
            result
        })
    }

    /// After a crash, ignores everything that only one node had.
    pub(super) fn ignore_writes_on_one_node(&self) {
        for session in &self.0 {
            let mut state = session.state.lock();
            state.is_unknown |= state.is_on_one_node;
            let increments = &mut state.increments;
            increments.unknown += std::mem::take(&mut increments.partially_acknowledged);
        }
    }

    /// Checks all sessions on all nodes until they are correct, or the time since `since` is over.
    /// Waits for full copies and checks again, because an ended session could return later. Reports
    /// all losses, including those that users noticed during the fault.
    pub(super) fn report_losses(
        &self,
        cluster: &Cluster,
        fault: &Fault,
        since: Instant,
        report: &mut ScenarioReport,
    ) {
        let mut incorrect: Vec<&AuditedSession> = self.0.iter().collect();
        let mut findings = check(&incorrect, cluster);
        while !findings.iter().all(Finding::is_correct) && since.elapsed() <= CORRECT_WITHIN {
            std::thread::sleep(CHECK_INTERVAL);
            let remaining = incorrect.into_iter().zip(&findings);
            let remaining = remaining.filter(|(_, finding)| !finding.is_correct());
            incorrect = remaining.map(|(session, _)| session).collect();
            findings = check(&incorrect, cluster);
        }
        let first = losses(&incorrect, &findings);
        if findings.iter().all(Finding::is_correct) {
            let seconds = since.elapsed().as_secs_f64();
            report.note(format!("all sessions were correct {seconds:.1} s after the fault"));
        }
        if let Err(error) =
            cluster.wait_for_full_copies().and_then(|()| cluster.wait_until_converged())
        {
            report.fail(format!("{error:#}"));
        }
        let all: Vec<&AuditedSession> = self.0.iter().collect();
        let losses = losses(&all, &check(&all, cluster)).worst(&first).worst(&fault.losses());
        report.sessions += self.0.len() as u64;
        losses.table().into_iter().for_each(|line| report.note(line));
        losses.problems().for_each(|problem| report.fail(problem));
    }
}

fn check(sessions: &[&AuditedSession], cluster: &Cluster) -> Vec<Finding> {
    let (nodes, addresses) = (cluster.running(), cluster.addresses());
    in_parallel(sessions.len(), |number, client| sessions[number].check(client, &nodes, &addresses))
}

fn losses(sessions: &[&AuditedSession], findings: &[Finding]) -> Losses {
    let mut losses = Losses::default();
    sessions.iter().zip(findings).for_each(|(session, found)| session.count(*found, &mut losses));
    losses
}

impl AuditedSession {
    fn login_path(&self) -> String {
        format!("/login?user={}&k0={}", self.name, self.value)
    }

    /// Tries all cookies on all nodes.
    fn check(&self, client: &mut Client, nodes: &[usize], addresses: &NodeAddresses) -> Finding {
        let SessionState {
            mut valid,
            mut ended,
            valid_unless_ended,
            increments,
            is_unknown,
            is_on_one_node: _,
        } = self.state.lock().clone();
        let mut finding = Finding::default();
        if is_unknown {
            return finding;
        }
        // If the session has ended, its successor may have any of its increments.
        let (mut min, mut max) = (0, u64::MAX);
        if ended.is_empty() {
            valid.extend(valid_unless_ended);
            min = increments.acknowledged + increments.partially_acknowledged;
            max = min + increments.unknown;
        } else {
            ended.extend(valid_unless_ended);
        }
        let jars = valid.iter().map(|jar| (jar, true)).chain(ended.iter().map(|jar| (jar, false)));
        for (jar, is_valid) in jars {
            for node in nodes {
                client.jar = jar.clone();
                let response = client.get(addresses.of(*node), "/count").ok();
                let status = response.as_ref().map(|response| response.status);
                let count = response.and_then(|response| response.body.parse::<u64>().ok());
                match (status, count) {
                    (Some(200), Some(count)) if is_valid => {
                        let missing = min.saturating_sub(count);
                        finding.missing_increments = finding.missing_increments.max(missing);
                        let surplus = count.saturating_sub(max);
                        finding.surplus_increments = finding.surplus_increments.max(surplus);
                    }
                    (Some(200 | 401), _) if is_valid => finding.is_lost = true,
                    (Some(200), _) => finding.is_resurrected = true,
                    (Some(401), _) => {}
                    _ => finding.is_unreachable = true,
                }
            }
        }
        finding
    }

    fn count(&self, finding: Finding, losses: &mut Losses) {
        let state = self.state.lock();
        if state.is_unknown {
            return;
        }
        let (side, has_ended) = (self.side, !state.ended.is_empty());
        let mut add = |kind, is_lost| losses.add(kind, side, u64::from(is_lost), 1);
        add(LossKind::UnreachableSession, finding.is_unreachable);
        match self.action {
            Action::None => return add(LossKind::UntouchedSession, finding.is_lost),
            Action::Create if state.valid.is_empty() => {}
            Action::Create => add(LossKind::CreatedSession, finding.is_lost),
            Action::LogOut if has_ended => add(LossKind::RevertedLogout, finding.is_resurrected),
            Action::LogIn if has_ended => {
                add(LossKind::NewIdRefused, finding.is_lost);
                add(LossKind::OldIdAccepted, finding.is_resurrected);
            }
            Action::Increment | Action::Read | Action::LogOut | Action::LogIn => {
                add(LossKind::UsedSession, finding.is_lost);
            }
        }
        if has_ended {
            return;
        }
        let Increments { acknowledged, partially_acknowledged: partial, .. } = state.increments;
        let all = acknowledged + partial;
        let missing = if finding.is_lost { all } else { finding.missing_increments };
        // It is unknown which increments are missing. Partially acknowledged ones are more likely.
        let missing_partial = missing.min(partial);
        let missing_acknowledged = missing - missing_partial;
        losses.add(LossKind::AcknowledgedIncrement, side, missing_acknowledged, acknowledged);
        let kind = LossKind::PartiallyAcknowledgedIncrement;
        losses.add(kind, side, missing_partial, partial);
        losses.add(LossKind::RepeatedIncrement, side, finding.surplus_increments, all);
    }
}
