//! Requests by the applications of the nodes, and waiting for their answers.

use protocol::{
    Ack, Commit, CommitOutcome, CommitReceipt, KeyRange, Lifecycle, OpenOutcome, RangePage, Ticket,
    TouchedCopy,
};
use session::{Edit, EndReason, SessionHeader, SessionKey, VersionToken, VersionVector};

use super::{IDLE_MS, LIFE_MS, Net, REQUEST_MS, key, set};

/// A commit without edits and causal context, which waits for no other owner.
pub(crate) fn bare_commit(key: SessionKey, lifecycle: Lifecycle) -> Commit {
    Commit { key, lifecycle, context: VersionVector::new(), edits: Vec::new(), level: Ack::Local }
}

impl Net {
    /// `count` synced nodes that have the session `key(1)`.
    pub(crate) fn with_session(count: usize) -> Self {
        let mut net = Self::synced(count);
        net.create_everywhere(0, key(1));
        net
    }

    fn ticket(&mut self) -> Ticket {
        self.tickets += 1;
        Ticket(self.tickets)
    }

    /// Sends a commit; the answer goes to [`Host::committed`].
    pub(crate) fn ask(&mut self, host: usize, commit: Commit) -> Ticket {
        let (ticket, now) = (self.ticket(), self.time(host));
        self.drive(host, |node| node.commit(ticket, commit, now.plus(REQUEST_MS), now));
        ticket
    }

    /// Records a use by a request that has read `copy`; the answer goes to [`Host::committed`].
    pub(crate) fn touch(&mut self, host: usize, key: SessionKey, copy: TouchedCopy) -> Ticket {
        let (ticket, now) = (self.ticket(), self.time(host));
        let deadline = now.plus(REQUEST_MS);
        self.drive(host, |node| node.touch(ticket, key, VersionVector::new(), copy, deadline, now));
        ticket
    }

    /// Waits for the answer to a commit.
    pub(crate) fn outcome(&mut self, host: usize, ticket: Ticket) -> CommitOutcome {
        self.run_until("the commit is answered", |net| {
            net.hosts[host].committed.contains_key(&ticket)
        });
        self.hosts[host].committed[&ticket].clone()
    }

    /// Waits until a commit is done.
    pub(crate) fn done(&mut self, host: usize, ticket: Ticket) -> CommitReceipt {
        match self.outcome(host, ticket) {
            CommitOutcome::Done(receipt) => receipt,
            other => panic!("expected Done, got {other:?}"),
        }
    }

    /// Commits, and waits for the answer.
    pub(crate) fn try_commit(&mut self, host: usize, commit: Commit) -> CommitOutcome {
        let ticket = self.ask(host, commit);
        self.outcome(host, ticket)
    }

    /// Commits, and waits until the commit is done.
    pub(crate) fn commit(&mut self, host: usize, commit: Commit) -> CommitReceipt {
        let ticket = self.ask(host, commit);
        self.done(host, ticket)
    }

    /// Sends edits by a request that has just opened the session at `host`.
    pub(crate) fn ask_save(
        &mut self,
        host: usize,
        key: SessionKey,
        level: Ack,
        edits: Vec<Edit>,
    ) -> Ticket {
        let commit = Commit { level, ..self.edits(host, key, edits) };
        self.ask(host, commit)
    }

    /// The same, and waits until they are committed.
    pub(crate) fn save(
        &mut self,
        host: usize,
        key: SessionKey,
        level: Ack,
        edits: Vec<Edit>,
    ) -> CommitReceipt {
        let ticket = self.ask_save(host, key, level, edits);
        self.done(host, ticket)
    }

    /// A header for a new session, made by this node.
    pub(crate) fn header(&mut self, host: usize) -> SessionHeader {
        let now = self.time(host);
        let created = self.node_mut(host).next_timestamp(now);
        let hard_deadline = created.hlc.time().plus(LIFE_MS);
        SessionHeader { created, hard_deadline, idle_ms: IDLE_MS, user: None }
    }

    /// The commit that creates a session with some edits.
    pub(crate) fn creation(&mut self, host: usize, key: SessionKey, edits: Vec<Edit>) -> Commit {
        self.creation_with(host, key, edits, |_| {})
    }

    /// The same with a header that `change` has adjusted.
    pub(crate) fn creation_with(
        &mut self,
        host: usize,
        key: SessionKey,
        edits: Vec<Edit>,
        change: impl FnOnce(&mut SessionHeader),
    ) -> Commit {
        let mut header = self.header(host);
        change(&mut header);
        Commit { edits, ..bare_commit(key, Lifecycle::Create(header)) }
    }

    /// The commit with these edits, by a request that has just opened the session at `host`.
    pub(crate) fn edits(&self, host: usize, key: SessionKey, edits: Vec<Edit>) -> Commit {
        Commit { context: self.version(host, key), edits, ..bare_commit(key, Lifecycle::Keep) }
    }

    /// Creates a session at `host`.
    pub(crate) fn create(&mut self, host: usize, key: SessionKey) -> CommitReceipt {
        self.create_with(host, key, Vec::new())
    }

    /// Creates a session with some edits at `host`.
    pub(crate) fn create_with(
        &mut self,
        host: usize,
        key: SessionKey,
        edits: Vec<Edit>,
    ) -> CommitReceipt {
        let commit = self.creation(host, key, edits);
        self.commit(host, commit)
    }

    /// Creates a session at `host` and waits until all nodes are equal.
    pub(crate) fn create_everywhere(&mut self, host: usize, key: SessionKey) {
        self.create(host, key);
        self.run_until_converged();
    }

    /// Writes a register at `host`.
    pub(crate) fn write(&mut self, host: usize, key: SessionKey, value: &str) -> CommitReceipt {
        self.save(host, key, Ack::Local, vec![set("register", value)])
    }

    /// The commit that ends a session.
    pub(crate) fn end(&self, host: usize, key: SessionKey, level: Ack) -> Commit {
        let lifecycle = Lifecycle::End(EndReason::Logout);
        Commit { key, lifecycle, context: self.version(host, key), edits: Vec::new(), level }
    }

    /// Ends a session.
    pub(crate) fn log_out(&mut self, host: usize, key: SessionKey, level: Ack) -> CommitReceipt {
        let commit = self.end(host, key, level);
        self.commit(host, commit)
    }

    /// Sends a request to open a session for a client that has seen this version, if any. The answer
    /// goes to [`Host::opened`].
    pub(crate) fn ask_open(
        &mut self,
        host: usize,
        key: SessionKey,
        seen: Option<VersionVector>,
    ) -> Ticket {
        let token =
            seen.map(|version| VersionToken { version, may_expire: self.now.plus(LIFE_MS) });
        self.ask_open_within(host, key, token, REQUEST_MS)
    }

    /// The same with any token, and a deadline in `ms` milliseconds.
    pub(crate) fn ask_open_within(
        &mut self,
        host: usize,
        key: SessionKey,
        token: Option<VersionToken>,
        ms: u64,
    ) -> Ticket {
        let (ticket, now) = (self.ticket(), self.time(host));
        self.drive(host, |node| node.open(ticket, key, token, now.plus(ms), now));
        ticket
    }

    /// Opens a session for a client that has seen this version, if any.
    pub(crate) fn open(
        &mut self,
        host: usize,
        key: SessionKey,
        seen: Option<VersionVector>,
    ) -> OpenOutcome {
        let ticket = self.ask_open(host, key, seen);
        self.opened(host, ticket)
    }

    /// Reads the first page of a range.
    pub(crate) fn read_range(&mut self, host: usize, range: KeyRange) -> Option<RangePage> {
        let (ticket, now) = (self.ticket(), self.time(host));
        self.drive(host, |node| node.read_range(ticket, range, now.plus(REQUEST_MS), now));
        self.run_until("the range is read", |net| net.hosts[host].ranges.contains_key(&ticket));
        self.hosts[host].ranges[&ticket].clone()
    }

    /// Waits for the answer to an open.
    pub(crate) fn opened(&mut self, host: usize, ticket: Ticket) -> OpenOutcome {
        self.run_until("the open is answered", |net| net.hosts[host].opened.contains_key(&ticket));
        self.hosts[host].opened[&ticket].clone()
    }
}
