//! The sessions of one application, as this node reaches them. Every read and commit goes through
//! here, and only here does an outcome of the driver become an error.

mod example_mark;
pub(super) mod failure;
pub(crate) mod namespace;
pub(super) mod new_id;
mod rotated_ids;
pub(crate) mod time;

use std::sync::Arc;

use futures_util::FutureExt as _;
use protocol::{
    Ack, AckReport, Commit, CommitOutcome, CommitReceipt, Lifecycle, OpenOutcome, TouchedCopy,
    UnavailableReason, UserSession,
};
use session::{
    Edit, EndReason, NameError, Session as Data, SessionHeader, SessionKey, Time, TokenKeys,
    Tombstone, UserName, VersionToken, VersionVector,
};

use crate::cluster::driver::{Creation, Driver, Report};
use crate::config::{Config, CookieSection};
use crate::error::{CommitError, OpenError};
use crate::limits::{LOST_MAX, ROTATION_MS};
use crate::read_mostly::ReadMostly;
use crate::runtime::Spawner;
use crate::session::repository::failure::Failure;
use crate::session::repository::namespace::{Application, Namespace};

/// All that a session needs of its node.
pub(crate) struct Repository {
    pub(crate) driver: Arc<Driver>,
    pub(crate) spawner: Spawner,
    pub(crate) config: Arc<Config>,
    /// They sign version tokens and CSRF tokens.
    pub(crate) keys: Arc<ReadMostly<TokenKeys>>,
    pub(crate) application: Arc<Application>,
    /// That of the application, or of one of its tenants.
    pub(crate) namespace: Namespace,
    pub(crate) cookie: CookieSection,
    /// Keeps the node running while a session is open.
    pub(crate) _node: Arc<dyn Send + Sync>,
}

/// What the nodes know about a session.
pub(crate) enum Loaded {
    Session {
        data: Box<Data>,
        /// Writes that the version token names and no owner has any more.
        lost: VersionVector,
    },
    Ended(Tombstone),
    NotFound,
}

impl Loaded {
    /// The device of the session `key`, if that is a live session of `user`, which is the stored name
    /// with its namespace. Unlike [`Repository::load`], this includes the sessions of the example
    /// service, as lists do.
    pub(crate) fn device_of(&self, key: SessionKey, user: &UserName) -> Option<SessionKey> {
        let Self::Session { data, .. } = self else { return None };
        (data.header.user.as_ref() == Some(user)).then(|| data.attributes.device(key))
    }
}

impl Repository {
    /// The time of the cluster.
    pub(crate) fn now(&self) -> Time {
        self.driver.clock.cluster_time()
    }

    /// The name under which nodes store a user of this application.
    pub(crate) fn user_name(&self, name: &str) -> Result<UserName, NameError> {
        self.namespace.user(name)
    }

    // --- version tokens ---

    /// For CSRF tokens and refresh tokens, which every release must be able to read.
    pub(crate) fn sign(&self, key: SessionKey, version_token: &VersionToken) -> String {
        self.keys.read().sign(key, version_token)
    }

    /// For the version token of a session. It tells other nodes of a split.
    pub(crate) fn sign_with_side(
        &self,
        key: SessionKey,
        version_token: &VersionToken,
        now: Time,
    ) -> String {
        self.keys.read().sign_with_side(key, version_token, self.driver.side_for_tokens(now))
    }

    /// The version token in `text`, if this cluster has signed it for `key`.
    pub(crate) fn verify(&self, key: SessionKey, text: &str) -> Option<VersionToken> {
        self.keys.read().verify(key, text).ok()
    }

    /// Like `verify`, for a text that a client has just sent: a refusal is counted.
    pub(crate) fn verify_sent(&self, key: SessionKey, text: &str) -> Option<VersionToken> {
        let verified = self.verify(key, text);
        if verified.is_none() {
            self.driver.meters.tokens_refused.count();
        }
        verified
    }

    /// Like `verify_sent`, for a text from [`sign_with_side`](Self::sign_with_side).
    pub(crate) fn verify_visitor(&self, key: SessionKey, text: &str) -> Option<VersionToken> {
        let Ok((version_token, side)) = self.keys.read().verify_with_side(key, text) else {
            self.driver.meters.tokens_refused.count();
            return None;
        };
        self.driver.note_visitor(key, &version_token, side);
        Some(version_token)
    }

    // --- reads ---

    /// Loads a session of this application. Those of others are not found.
    pub(crate) async fn load(
        &self,
        key: SessionKey,
        version_token: Option<VersionToken>,
    ) -> Result<Loaded, Failure<OpenError>> {
        let loaded = self.load_any(key, version_token).await;
        let loaded = loaded
            .map_err(|reason| Failure { error: OpenError::Unavailable, cause: Some(reason) })?;
        let is_foreign = matches!(&loaded, Loaded::Session { data, .. }
            if !self.may_open(&data.attributes));
        Ok(if is_foreign { Loaded::NotFound } else { loaded })
    }

    /// Loads a session of any application.
    pub(crate) async fn load_any(
        &self,
        key: SessionKey,
        version_token: Option<VersionToken>,
    ) -> Result<Loaded, UnavailableReason> {
        match self.driver.open(key, version_token).await {
            OpenOutcome::Session { session, lost } => Ok(Loaded::Session { data: session, lost }),
            OpenOutcome::Ended(tombstone) => Ok(Loaded::Ended(tombstone)),
            OpenOutcome::NotFound => Ok(Loaded::NotFound),
            OpenOutcome::Unavailable(reason) => Err(reason),
        }
    }

    /// The live sessions of the user with this key, latest first.
    pub(crate) async fn list(&self, user: SessionKey) -> Result<Vec<UserSession>, Failure> {
        let outcome = self.ask_all(user, Lifecycle::List, VersionVector::new()).await;
        if let CommitOutcome::Sessions(sessions) = outcome {
            return Ok(sessions);
        }
        into_receipt(outcome)?;
        Err(CommitError::Unknown.into())
    }

    /// True if this node knows, without asking another, that the session has ended.
    pub(super) async fn has_ended_here(&self, key: SessionKey) -> bool {
        self.driver.owns(key) && self.driver.tombstone(key).await.is_some()
    }

    /// True if a request that names this replaced session or refresh token may have started before
    /// its browser received the new one.
    pub(crate) fn is_recently_replaced(&self, key: SessionKey) -> bool {
        self.replaced_for_ms(key) < ROTATION_MS
    }

    /// The time since a request first named this replaced session or refresh token on this node.
    pub(super) fn replaced_for_ms(&self, key: SessionKey) -> u64 {
        self.application.rotated.lock().age_ms(key, self.driver.clock.now())
    }

    /// Reports once that a session is lost. Its client may ask for it again and again.
    pub(crate) fn report_lost(&self, key: SessionKey) {
        let mut lost = self.application.lost.lock();
        if lost.len() < LOST_MAX && lost.insert(key) {
            let namespace = self.namespace.name().to_owned();
            self.driver.report(Report::Lost { key, namespace });
        }
    }

    // --- commits ---

    /// A withdrawn node lets ends pass. Call this before an end that belongs to a new id, which such
    /// a node cannot give, or that is meant for other devices, which the other side goes on serving.
    // Rule withdraw-on-proof (G13).
    pub(crate) fn refuse_if_withdrawn(&self) -> Result<(), Failure> {
        match self.driver.withdrawal_reason() {
            Some(reason) => Err(Failure::unavailable(Some(reason))),
            None => Ok(()),
        }
    }

    /// A withdrawn node knows that the other side lacks its commit, even if its view has no such
    /// owner any more. So its report always misses a node.
    // Rule withdraw-on-proof (G13).
    pub(super) fn count_other_side(&self, report: AckReport) -> AckReport {
        if report.is_reached() && self.driver.withdrawal_reason().is_some() {
            return AckReport { asked: report.got.saturating_add(1), ..report };
        }
        report
    }

    pub(crate) async fn create(
        &self,
        key: SessionKey,
        creation: &Creation,
        edits: Vec<Edit>,
        level: Ack,
    ) -> Result<(SessionHeader, CommitReceipt), FailedCreation> {
        let (header, outcome) = tokio::select! {
            biased;
            // A login outlives its request, and could displace sessions of the application's user.
            () = self.driver.example_closed() => (None, CommitOutcome::Unavailable(UnavailableReason::Joining)),
            created = self.driver.create(key, creation, edits, level) => created,
        };
        match (into_receipt(outcome), header) {
            (Ok(receipt), Some(header)) => Ok((header, receipt)),
            (Err(failure), Some(header)) if failure.error == CommitError::Unknown => {
                Err(FailedCreation { failure, remains: Some(header.created.into()) })
            }
            (Err(failure), _) => Err(FailedCreation { failure, remains: None }),
            (Ok(_), None) => unreachable!("a shard that takes a creation makes its header"),
        }
    }

    /// Writes edits that were made at the version `context`.
    pub(crate) fn write(
        &self,
        key: SessionKey,
        context: VersionVector,
        edits: Vec<Edit>,
        level: Ack,
    ) -> impl Future<Output = Result<CommitReceipt, Failure>> + use<> {
        let commit = Commit { key, lifecycle: Lifecycle::Keep, context, edits, level };
        self.driver.commit(commit).map(into_receipt)
    }

    /// Records a use of the session without waiting; false if this node refuses that.
    pub(crate) fn touch(&self, key: SessionKey, context: VersionVector, copy: TouchedCopy) -> bool {
        self.driver.touch(key, context, copy)
    }

    /// Starts to end a session on all nodes at once, even if the returned future is dropped. The
    /// result is `None` if the session had already ended.
    pub(crate) fn end(
        &self,
        key: SessionKey,
        context: VersionVector,
        reason: EndReason,
    ) -> impl Future<Output = Result<Option<AckReport>, Failure>> + use<> {
        self.end_if(key, context, reason, Vec::new())
    }

    /// Like [`end`](Self::end), and the same write ends the `device`.
    // Rule device-ends (D20).
    pub(super) fn end_with_device(
        &self,
        key: SessionKey,
        context: VersionVector,
        reason: EndReason,
        device: Option<SessionKey>,
    ) -> impl Future<Output = Result<Option<AckReport>, Failure>> + use<> {
        self.end_if(key, context, reason, Vec::from_iter(device.map(Edit::name_device)))
    }

    /// Like [`end`](Self::end), unless one of these conditional edits would fail. With a condition,
    /// the first owner executes the end, so only one of several parallel ones succeeds. Another edit
    /// may name a device that ends too.
    pub(super) fn end_if(
        &self,
        key: SessionKey,
        context: VersionVector,
        reason: EndReason,
        conditions: Vec<Edit>,
    ) -> impl Future<Output = Result<Option<AckReport>, Failure>> + use<> {
        let lifecycle = Lifecycle::End(reason);
        let commit = Commit { key, lifecycle, context, edits: conditions, level: Ack::All };
        self.driver.commit(commit).map(|outcome| match into_receipt(outcome) {
            Ok(receipt) => Ok(Some(receipt.report)),
            Err(Failure { error: CommitError::Gone(_), .. }) => Ok(None),
            Err(failure) => Err(failure),
        })
    }

    /// Starts to end a session on all nodes, and does not wait for the result.
    pub(super) fn end_detached(&self, key: SessionKey, context: VersionVector, reason: EndReason) {
        drop(self.end(key, context, reason));
    }

    /// Ends a session and this `device` without their visitor; `None` if the session has already
    /// ended.
    pub(crate) async fn force_end(
        &self,
        key: SessionKey,
        device: Option<SessionKey>,
    ) -> Result<Option<AckReport>, Failure> {
        self.end_with_device(key, VersionVector::new(), EndReason::Forced, device).await
    }

    /// Ends all sessions of a user that began before `time`.
    pub(crate) async fn end_before(
        &self,
        user: &UserName,
        time: Time,
    ) -> Result<AckReport, Failure> {
        let outcome = self.ask_all(user.key(), Lifecycle::EndAll(time), VersionVector::new()).await;
        Ok(into_receipt(outcome)?.report)
    }

    /// Starts a commit without edits, at the level `all`.
    fn ask_all(
        &self,
        key: SessionKey,
        lifecycle: Lifecycle,
        context: VersionVector,
    ) -> impl Future<Output = CommitOutcome> + use<> {
        self.driver.commit(Commit { key, lifecycle, context, edits: Vec::new(), level: Ack::All })
    }
}

/// Why [`Repository::create`] has failed.
pub(crate) struct FailedCreation {
    pub(crate) failure: Failure,
    /// The version of the session, if it may exist nevertheless.
    pub(crate) remains: Option<VersionVector>,
}

fn into_receipt(outcome: CommitOutcome) -> Result<CommitReceipt, Failure> {
    match outcome {
        CommitOutcome::Done(receipt) => Ok(receipt),
        CommitOutcome::Gone => Err(CommitError::Gone(None).into()),
        CommitOutcome::Refused(error) => Err(CommitError::Refused(error).into()),
        CommitOutcome::Full => Err(CommitError::Full.into()),
        CommitOutcome::Unavailable(reason) => {
            tracing::debug!("a session cannot be written: {reason}");
            Err(Failure::unavailable(Some(reason)))
        }
        // Only a request for a list is answered with one.
        CommitOutcome::Unknown | CommitOutcome::Sessions(_) | CommitOutcome::Count(_) => {
            Err(CommitError::Unknown.into())
        }
        CommitOutcome::TooManySessions => Err(CommitError::TooManySessions.into()),
    }
}

/// Returns the report with more missing acknowledgements.
pub(crate) fn worst_report(one: AckReport, other: AckReport) -> AckReport {
    let missing = |report: AckReport| report.asked.saturating_sub(report.got);
    if (missing(other), other.asked) > (missing(one), one.asked) { other } else { one }
}
