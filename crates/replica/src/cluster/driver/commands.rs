//! Passes the opens and commits of the application to their shards, and returns the answers.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::Either;
use protocol::{
    Commit, CommitOutcome, Event, Lifecycle, Node, OpenOutcome, StateRef, Ticket, TouchedCopy,
    UnavailableReason,
};
use session::{
    EndReason, Population, SessionHeader, SessionKey, Time, Tombstone, VersionToken, VersionVector,
};

use super::shard::{Output, Pending};
use super::{Driver, ends, millis, shard_of};
use crate::limits::{COMMIT_TIMEOUT, OPEN_TIMEOUT};

/// What a node that has withdrawn does with a write. With `"refuse"`, it refuses all.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum IfWithdrawn {
    Refuse,
    Execute,
}

impl IfWithdrawn {
    /// A refused logout would leave its session alive, and an end can conflict with no write of
    /// another side. Lists pass too, because some ends begin with one.
    // Rule withdraw-on-proof (G13).
    fn for_library(commit: &Commit) -> Self {
        match commit.lifecycle {
            Lifecycle::End(EndReason::Logout | EndReason::Forced) => Self::Execute,
            Lifecycle::EndAll(_) | Lifecycle::List if Population::under(commit.key).is_none() => {
                Self::Execute
            }
            Lifecycle::End(_)
            | Lifecycle::EndAll(_)
            | Lifecycle::List
            | Lifecycle::Group(_)
            | Lifecycle::Keep
            | Lifecycle::Create(_)
            | Lifecycle::Replace(..) => Self::Refuse,
        }
    }
}

impl Driver {
    /// Opens a session for a client with that token. If this process was removed by mistake, the
    /// request waits until the process is a member again.
    pub(crate) async fn open(&self, key: SessionKey, token: Option<VersionToken>) -> OpenOutcome {
        let (mut opened, is_local) = self.read(key, token).await;
        if !is_local
            && let OpenOutcome::Session { session, .. } = &opened
            && self.read_shard(key, |node| node.may_get_returning_copy(key)) == Some(true)
            && let Some(end) = Box::pin(self.sign_out_of(&session.header)).await
        {
            opened = OpenOutcome::Ended(end);
        }
        match &opened {
            OpenOutcome::Session { .. } if is_local => self.meters.opens_hit.count(),
            OpenOutcome::Session { .. } => self.meters.opens_fetched.count(),
            OpenOutcome::Ended(_) => self.meters.opens_ended.count(),
            OpenOutcome::NotFound => self.meters.opens_unknown.count(),
            OpenOutcome::Unavailable(_) => self.meters.opens_unavailable.count(),
        }
        opened
    }

    /// The tombstone under `key`, if an owner has one. This does not count as an open.
    pub(crate) async fn tombstone(&self, key: SessionKey) -> Option<Tombstone> {
        let (opened, _) = self.read(key, None).await;
        if let OpenOutcome::Ended(end) = opened { Some(end) } else { None }
    }

    /// The end of this session, if the owners know that its user has signed out everywhere.
    // Rule sign-out-everywhere (D8).
    async fn sign_out_of(&self, header: &SessionHeader) -> Option<Tombstone> {
        let all = self.tombstone(header.user.as_ref()?.key()).await?;
        let deadline = header.tombstone_deadline(all.signed_out_at());
        all.ends_session_of(header.created).then_some(Tombstone { deadline, ..all })
    }

    /// The session, and whether this node has answered without asking another.
    async fn read(&self, key: SessionKey, token: Option<VersionToken>) -> (OpenOutcome, bool) {
        let ask = |deadline: Option<Time>| {
            self.ask(key, |node, ticket, now| {
                let deadline = deadline.unwrap_or_else(|| now.plus(millis(OPEN_TIMEOUT)));
                node.open(ticket, key, token.clone(), deadline, now);
            })
        };
        let pending = self.ask_when_serving(OPEN_TIMEOUT, ask).await;
        let is_local = matches!(pending, Pending::Answered(_));
        let reason = match pending.answer().await {
            Some(Event::Opened(_, OpenOutcome::Unavailable(reason))) => reason,
            Some(Event::Opened(_, OpenOutcome::NotFound))
                if token.as_ref().is_some_and(|token| self.may_live_on_other_side(token)) =>
            {
                UnavailableReason::OtherCluster
            }
            Some(Event::Opened(_, opened)) => return (opened, is_local),
            _ => UnavailableReason::Joining,
        };
        (OpenOutcome::Unavailable(self.note_unavailable(reason)), false)
    }

    /// Starts a commit at once and returns a future of its outcome. If this process is between two
    /// memberships, the commit starts when it is a member again.
    pub(crate) fn commit(
        self: &Arc<Self>,
        commit: Commit,
    ) -> impl Future<Output = CommitOutcome> + use<> {
        let if_withdrawn = IfWithdrawn::for_library(&commit);
        self.commit_within(commit, COMMIT_TIMEOUT, if_withdrawn)
    }

    /// The same with another time limit for finding a node that executes the commit.
    pub(crate) fn commit_within(
        self: &Arc<Self>,
        mut commit: Commit,
        timeout: Duration,
        if_withdrawn: IfWithdrawn,
    ) -> impl Future<Output = CommitOutcome> + use<> {
        ends::mark_origin(&mut commit);
        let key = commit.key;
        let mut commit = Some(commit);
        let pending = self.start_commit(key, &mut commit, timeout, if_withdrawn);
        if !matches!(pending, Pending::NotServing) {
            return Either::Left(pending.commit_outcome());
        }
        let driver = self.clone();
        // Boxed, so that the future of every other commit stays small.
        Either::Right(Box::pin(async move {
            let ask = |_| driver.start_commit(key, &mut commit, timeout, if_withdrawn);
            driver.ask_when_serving(timeout, ask).await.commit_outcome().await
        }))
    }

    /// Takes the commit only if a shard does, so that another attempt needs no copy.
    fn start_commit(
        &self,
        key: SessionKey,
        commit: &mut Option<Commit>,
        timeout: Duration,
        if_withdrawn: IfWithdrawn,
    ) -> Pending {
        self.ask_to_write(key, if_withdrawn, |node, ticket, now| {
            let commit = commit.take().expect("a commit starts once");
            node.commit(ticket, commit, now.plus(millis(timeout)), now);
        })
    }

    /// Commits without waiting.
    #[cfg(feature = "keyspace")]
    pub(crate) fn commit_detached(&self, commit: Commit) {
        self.start_commit(commit.key, &mut Some(commit), COMMIT_TIMEOUT, IfWithdrawn::Refuse);
    }

    /// Records a use without waiting; false if this node refuses that.
    pub(crate) fn touch(&self, key: SessionKey, context: VersionVector, copy: TouchedCopy) -> bool {
        let pending = self.ask_to_write(key, IfWithdrawn::Refuse, |node, ticket, now| {
            node.touch(ticket, key, context, copy, now.plus(millis(COMMIT_TIMEOUT)), now);
        });
        matches!(pending, Pending::Answered(_) | Pending::Waiting(_))
    }

    /// See [`Node::hurry_touches`].
    pub(crate) fn hurry_touches(&self) {
        self.call_all(Node::hurry_touches);
    }

    /// True if this node owns the session `key` and has a copy that may still be used.
    pub(crate) fn has_live_copy(&self, key: SessionKey) -> bool {
        let now = self.clock.cluster_time();
        let is_live = |node: &Node| {
            let Some(StateRef::Alive(copy)) = node.store().get(key) else { return false };
            node.owns(key) && !copy.is_idle(now) && !copy.is_past_deadline(now)
        };
        self.read_shard(key, is_live) == Some(true)
    }

    /// True if this node owns the slot of `key`.
    pub(crate) fn owns(&self, key: SessionKey) -> bool {
        self.read_shard(key, |node| node.owns(key)) == Some(true)
    }

    /// Runs a write command, unless this node refuses writes.
    pub(super) fn ask_to_write(
        &self,
        key: SessionKey,
        if_withdrawn: IfWithdrawn,
        command: impl FnOnce(&mut Node, Ticket, Time),
    ) -> Pending {
        if let Some(reason) = self.withdrawal_reason()
            && (if_withdrawn == IfWithdrawn::Refuse
                || matches!(reason, UnavailableReason::NoMajority { .. }))
        {
            return Pending::Refused(reason);
        }
        self.ask(key, command)
    }

    /// Runs a command on one shard. The answer is available at once or arrives later.
    pub(super) fn ask(
        &self,
        key: SessionKey,
        command: impl FnOnce(&mut Node, Ticket, Time),
    ) -> Pending {
        let mut output = Output::default();
        let pending = {
            let mut shard = self.shards[shard_of(key)].lock();
            // `close` relies on this check under the lock.
            if self.is_closed() {
                return Pending::Refused(UnavailableReason::Draining);
            }
            if self.holds_requests() || !shard.node.is_member() {
                return Pending::NotServing;
            }
            let now = self.clock.now();
            shard.tickets += 1;
            let ticket = Ticket(shard.tickets);
            command(&mut shard.node, ticket, now);
            shard.drain(&mut output, now);
            match output.own.take() {
                Some(answer) => Pending::Answered(answer),
                None => Pending::Waiting(shard.wait(ticket)),
            }
        };
        self.dispatch(&mut output);
        pending
    }

    /// Refuses further commands of the application. When this returns, the shards contain every
    /// write that was accepted, so that a flush finds all of them.
    pub(crate) fn close(&self) {
        self.is_closed.store(true, Ordering::Relaxed);
        // Commands check the flag under the lock of their shard. Once each lock was free, every
        // command that found the flag unset has written to its shard.
        self.call_all(|node, _| node.abandon_requests());
        self.hurry_touches();
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Relaxed)
    }
}
