//! The actions of users during a fault, and the responses that they get.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::losses::{LossKind, Losses, Side};
use super::{Action, AuditedSession};
use crate::addresses::NodeAddresses;
use crate::client::{Client, CookieJar, Response};

/// Pause of each user between two requests.
const THINK_TIME: Duration = Duration::from_millis(250);

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A fault during which users work, on one or both sides of a partition.
pub(in crate::scenario) struct Fault {
    /// The nodes that users of the minority and of the majority can reach.
    sides: [Vec<usize>; 2],
    pub(in crate::scenario) length: Duration,
    started: Instant,
    is_over: AtomicBool,
    losses: Mutex<Losses>,
}

impl Fault {
    pub(in crate::scenario) fn new(
        minority: &[usize],
        majority: &[usize],
        length: Duration,
    ) -> Self {
        let (is_over, losses) = (AtomicBool::new(false), Mutex::default());
        let sides = [minority.to_vec(), majority.to_vec()];
        Self { sides, length, started: Instant::now(), is_over, losses }
    }

    /// Users stop after their current requests.
    pub(in crate::scenario) fn end(&self) {
        self.is_over.store(true, Ordering::Relaxed);
    }

    /// What users lost while the fault lasted.
    pub(super) fn losses(&self) -> Losses {
        self.losses.lock().clone()
    }

    fn nodes(&self, side: Side) -> &[usize] {
        &self.sides[usize::from(side != Side::Minority)]
    }

    fn is_over(&self) -> bool {
        self.is_over.load(Ordering::Relaxed)
    }

    /// Waits for a moment of the fault, from 0 to 1. Returns false if the fault ends before.
    fn wait_for_moment(&self, moment: f64) -> bool {
        while !self.is_over() && self.started.elapsed() < self.length.mul_f64(moment) {
            std::thread::sleep(POLL_INTERVAL);
        }
        !self.is_over()
    }

    /// Waits between two requests. Returns false if the fault is over.
    fn think(&self) -> bool {
        std::thread::sleep(THINK_TIME);
        !self.is_over()
    }

    fn count(&self, kind: LossKind, side: Side, is_lost: bool) {
        self.losses.lock().add(kind, side, u64::from(is_lost), 1);
    }
}

/// A user with one browser on one side.
pub(super) struct User<'f> {
    client: Client,
    addresses: &'f NodeAddresses,
    fault: &'f Fault,
    side: Side,
    next_node: usize,
    /// A logout or login has an unknown outcome, so 401 is a correct response.
    may_have_ended: bool,
}

enum Reply {
    Done(Response),
    /// The node says that the session does not exist.
    Denied,
    /// The request may have taken effect.
    Unknown,
}

impl<'f> User<'f> {
    pub(super) fn new(
        jar: CookieJar,
        side: Side,
        next_node: usize,
        fault: &'f Fault,
        addresses: &'f NodeAddresses,
    ) -> Self {
        let client = Client::with_jar(jar);
        Self { client, addresses, fault, side, next_node, may_have_ended: false }
    }

    /// Performs an action. One-time actions happen at `moment`, from 0 to 1.
    pub(super) fn run(mut self, action: Action, moment: f64, session: &AuditedSession) {
        match action {
            Action::None => {}
            Action::Increment => self.increment(session),
            Action::Read => {
                while self.fault.think() {
                    self.send(self.side, "/count");
                }
                session.state.lock().valid.push(self.client.jar);
            }
            Action::Create => self.create(moment, session),
            Action::LogOut => self.end(moment, "/logout", session),
            Action::LogIn => self.end(moment, &session.login_path(), session),
        }
    }

    fn increment(&mut self, session: &AuditedSession) {
        while self.fault.think() {
            let reply = self.send(self.side, "/incr");
            let increments = &mut session.state.lock().increments;
            match reply {
                Reply::Done(response) if response.ack().is_some_and(|(got, asked)| got < asked) => {
                    increments.partially_acknowledged += 1;
                }
                Reply::Done(_) => increments.acknowledged += 1,
                Reply::Denied => {}
                Reply::Unknown => increments.unknown += 1,
            }
        }
        session.state.lock().valid_unless_ended.push(self.client.jar.clone());
    }

    fn create(&mut self, moment: f64, session: &AuditedSession) {
        let mut continues = self.fault.wait_for_moment(moment);
        while continues {
            if let Reply::Done(response) = self.send(self.side, &session.login_path()) {
                let mut state = session.state.lock();
                state.valid.push(self.client.jar.clone());
                state.is_on_one_node = is_on_one_node(&response);
                break;
            }
            continues = self.fault.think();
        }
        let other = if self.side == Side::Minority { Side::Majority } else { Side::Minority };
        while continues && self.fault.think() {
            self.send(self.side, "/count");
            if !self.fault.nodes(other).is_empty() {
                // The other side cannot know the session, but must not say that it does not exist.
                self.send(other, "/count");
            }
        }
    }

    /// Repeats a logout, or a login over the session, until it is answered.
    fn end(&mut self, moment: f64, path: &str, session: &AuditedSession) {
        let before = self.client.jar.clone();
        let mut continues = self.fault.wait_for_moment(moment);
        while continues {
            match self.send(self.side, path) {
                Reply::Done(response) => {
                    let after = self.client.jar.clone();
                    let mut state = session.state.lock();
                    state.is_on_one_node = is_on_one_node(&response);
                    state.ended.push(before);
                    state.valid.extend((!after.is_empty()).then_some(after));
                    return;
                }
                Reply::Denied => {}
                Reply::Unknown => self.may_have_ended = true,
            }
            continues = self.fault.think();
        }
        let mut state = session.state.lock();
        state.is_unknown |= self.may_have_ended;
        state.valid.push(before);
    }

    /// Sends a request to the next node of a side, and checks that the response does not end the
    /// session. Keeps cookies that an error response deletes, to try them later.
    fn send(&mut self, side: Side, path: &str) -> Reply {
        let nodes = self.fault.nodes(side);
        let node = nodes[self.next_node % nodes.len()];
        self.next_node += 1;
        let before = self.client.jar.clone();
        let Ok(response) = self.client.get(self.addresses.of(node), path) else {
            return Reply::Unknown;
        };
        // A logout deletes the cookies even if it fails.
        let drops_session = response.deletes_cookies() && path != "/logout";
        let is_denied = response.status == 401 || response.status != 200 && drops_session;
        // After the fault, the node may know that the session was ended on the other side.
        if !self.fault.is_over() && !before.is_empty() && !self.may_have_ended {
            self.fault.count(LossKind::SessionDenied, side, is_denied);
        }
        if response.status == 503 {
            let is_missing = response.header("retry-after").is_none();
            self.fault.count(LossKind::NoRetryAfter, side, is_missing);
        }
        if response.status == 200 {
            return Reply::Done(response);
        }
        self.client.jar = before;
        if is_denied { Reply::Denied } else { Reply::Unknown }
    }
}

/// Whether no other node has acknowledged a write.
fn is_on_one_node(response: &Response) -> bool {
    response.ack().is_some_and(|(acknowledged, _)| acknowledged == 0)
}
