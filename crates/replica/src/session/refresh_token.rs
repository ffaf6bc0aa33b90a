//! Refresh tokens: secrets with which a client gets a new session or access token for weeks,
//! without a password. Each can be used once and is exchanged for its successor.

use std::fmt;
use std::str::FromStr;
use std::time::{Duration, SystemTime};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use protocol::{AckReport, Commit, LABEL, Lifecycle, OpenOutcome, REFRESH_TOKEN};
use session::{
    AttributeName, Edit, EditError, EncodedValue, EndReason, RefreshSecret, RefreshVerdict,
    Session as Data, SessionId, SessionKey, StoredRefreshToken, Time, UserName, VersionToken,
    VersionVector, purge_after,
};

use crate::cluster::driver::{Creation, millis};
use crate::error::{CommitError, OpenError, RefreshError, Result};
use crate::limits::{REFRESH_GRACE, REFRESH_TRIES_MAX};
use crate::replica::Replica;
use crate::session::commit::into_receipt;
use crate::session::key::{Codec as _, Json};
use crate::session::namespace::without_namespace;
use crate::session::new_id::random;
use crate::session::sign_in::{Lifetime, clamp_timeout_ms};
use crate::session::users::SessionHandle;
use crate::session::{repeats, system_time};

const TOKEN_ATTRIBUTE: AttributeName = AttributeName::from_static(REFRESH_TOKEN);

/// A refresh token: give its [text](Self::secret) to one client only.
///
/// Nodes store only a hash of it. It counts as a session of its user in
/// [`Replica::sessions_of`], and ends like one.
#[derive(Clone, PartialEq, Eq)]
pub struct RefreshToken {
    /// The key of its session. No known id has this key, so it gives no access by itself.
    key: SessionKey,
    secret: RefreshSecret,
    /// The signed version of its session, so that every node knows whether its copy is recent.
    pub(super) seen: String,
}

impl RefreshToken {
    /// The text for the client: letters, digits and `-_.`, at most 1.6 kB and usually 150 bytes.
    #[must_use]
    pub fn secret(&self) -> String {
        format!("{}.{}.{}", self.handle(), URL_SAFE_NO_PAD.encode(self.secret), self.seen)
    }

    /// Names the token in the list of the user's sessions.
    #[must_use]
    pub const fn handle(&self) -> SessionHandle {
        SessionHandle(self.key)
    }
}

impl fmt::Debug for RefreshToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "RefreshToken({:?})", self.key)
    }
}

impl FromStr for RefreshToken {
    type Err = RefreshError;

    fn from_str(text: &str) -> Result<Self, RefreshError> {
        let mut parts = text.splitn(3, '.');
        let mut next = || parts.next().ok_or(RefreshError::Ended);
        let (key, secret, seen) = (next()?, next()?, next()?.to_owned());
        let SessionHandle(key) = key.parse().map_err(|_| RefreshError::Ended)?;
        let secret = URL_SAFE_NO_PAD.decode(secret).ok().and_then(|bytes| bytes.try_into().ok());
        Ok(Self { key, secret: secret.ok_or(RefreshError::Ended)?, seen })
    }
}

/// The result of [`Replica::refresh`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Refreshed {
    /// The user to whom the token belongs.
    pub user: UserName,
    /// The successor. The client must use it the next time.
    pub token: RefreshToken,
    /// The label passed to [`Replica::create_refresh_token`].
    pub label: Option<String>,
    /// When the token and its successors expire.
    pub expires: SystemTime,
}

/// A refresh token that is to be created.
#[derive(Clone, Copy)]
pub(crate) struct NewToken {
    pub(crate) key: SessionKey,
    secret: RefreshSecret,
    stored: StoredRefreshToken,
    /// How long the token and its successors are valid.
    pub(crate) valid_ms: u64,
}

/// The refresh token in a session, and the timeouts of the sessions that it starts.
pub(crate) fn stored_token(data: &Data) -> Option<(StoredRefreshToken, Lifetime)> {
    let stored = StoredRefreshToken::decode(data.attributes.register(REFRESH_TOKEN)?)?;
    Some((stored, Lifetime { idle_ms: stored.idle_ms, absolute_ms: stored.absolute_ms }))
}

impl NewToken {
    /// `session_lifetime` are the timeouts of the sessions that it starts.
    pub(crate) fn new(key: SessionKey, valid_ms: u64, session_lifetime: Lifetime) -> Self {
        let (secret, Lifetime { idle_ms, absolute_ms }) = (random(), session_lifetime);
        let stored = StoredRefreshToken::new(&secret, random(), [idle_ms, absolute_ms]);
        Self { key, secret, stored, valid_ms }
    }

    /// The id of the session that it starts.
    pub(crate) fn session_id(&self, user: &UserName) -> SessionId {
        self.stored.session_id(&self.secret, user)
    }
}

/// A refresh token that was exchanged, and the session that it starts.
#[cfg_attr(not(feature = "axum"), expect(dead_code, reason = "only browsers start sessions"))]
pub(crate) struct Exchanged {
    pub(crate) refreshed: Refreshed,
    /// Equal for parallel requests, so that they start one session.
    pub(crate) id: SessionId,
    pub(crate) lifetime: Lifetime,
    /// The session that the token started before, if it is another one.
    pub(crate) earlier: Option<SessionId>,
}

/// When an exchange stores the successor of a token.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ExchangeStep {
    /// At once.
    Whole,
    /// Not yet: the token stays valid, in case no response brings the client its successor.
    First,
    /// Now, after `First`. That may be long ago, so an exchange since then suggests no theft.
    Second,
    /// Never: it only finds the present secret. An old one ends nothing, as its request may be slow.
    Peek,
}

/// Verifies a secret of the token in `data`. If a response with that secret may have crossed its
/// exchange, the grace period lasts until the next exchange.
// Rule one-successor (D12).
fn verify(
    data: &Data,
    stored: &StoredRefreshToken,
    secret: &RefreshSecret,
    now: Time,
) -> RefreshVerdict {
    let grace_ms = millis(REFRESH_GRACE);
    let verdict = stored.verify(secret, now, grace_ms);
    if verdict == RefreshVerdict::Reused
        && let Some(repeated) = repeats::last(data, secret)
        && exchanged_at(data).since(repeated) < grace_ms
    {
        return stored.verify(secret, now, u64::MAX);
    }
    verdict
}

fn exchanged_at(data: &Data) -> Time {
    let written = data.attributes.get(&TOKEN_ATTRIBUTE).and_then(|attribute| attribute.since);
    written.unwrap_or(data.header.created).hlc.time()
}

impl Replica {
    /// Creates a refresh token for a user who has just authenticated. It and its successors are
    /// valid for `lifetime`, at most 30 days. For browsers,
    /// [`SignIn::remember`](crate::SignIn::remember) does all of this.
    ///
    /// `label` describes the client in the list of the user's sessions.
    ///
    /// # Errors
    /// The user's name is empty or longer than 255 bytes, or [`CommitError`].
    pub async fn create_refresh_token(
        &self,
        user: &str,
        lifetime: Duration,
        label: &str,
    ) -> Result<RefreshToken> {
        let user = self.user_name(user)?;
        let key = self.shared.generate_id(Some(&user)).key();
        let label = Json::encode(&label.to_owned()).expect("a string encodes as JSON");
        let planned = NewToken::new(key, clamp_timeout_ms(lifetime), Lifetime::default());
        self.store_refresh_token(planned, &user, Some(label.into())).await
    }

    pub(crate) async fn store_refresh_token(
        &self,
        NewToken { key, secret, stored, valid_ms }: NewToken,
        user: &UserName,
        label: Option<EncodedValue>,
    ) -> Result<RefreshToken> {
        let driver = &self.shared.driver;
        let mut edits = vec![Edit::SetRegister(TOKEN_ATTRIBUTE, stored.encode().into())];
        let label_name = AttributeName::from_static(LABEL);
        edits.extend(label.map(|label| Edit::SetRegister(label_name, label)));
        edits.extend(self.application.namespace.mark());
        let creation = Creation {
            user: Some(user.clone()),
            absolute_ms: valid_ms,
            deadline: None,
            idle_ms: valid_ms,
            replaces: None,
        };
        let level = self.shared.config.replication().ack;
        let (header, outcome) = driver.create(key, &creation, edits, level).await;
        let header = header.ok_or(CommitError::Unavailable)?;
        let version = into_receipt(outcome)?.version;
        let may_expire = header.hard_deadline;
        let seen = self.shared.keys.read().sign(key, &VersionToken { version, may_expire });
        Ok(RefreshToken { key, secret, seen })
    }

    /// Exchanges a refresh token for its successor. Give the successor to the client together with
    /// a new session or access token.
    ///
    /// A token has one successor, and rotates at most once every 30 seconds. If it is used again
    /// within that time, for example because two tabs used it at once or a response was lost, it
    /// gives the same successor. A later reuse suggests theft, so the token ends with all sessions
    /// that it started.
    ///
    /// The client may store the answers to parallel calls in any order. So a token that an answer
    /// repeated in the 30 seconds before its exchange stays valid until the next exchange.
    ///
    /// # Errors
    /// [`RefreshError`], or an error that says to try again.
    pub async fn refresh(&self, token: &str) -> Result<Refreshed> {
        let token = self.verify_refresh_token(token).ok_or(RefreshError::Ended)?;
        let mut refreshed = self.exchange(token, ExchangeStep::Whole).await?.refreshed;
        refreshed.user = without_namespace(refreshed.user);
        Ok(refreshed)
    }

    /// Parses a refresh token and checks that this cluster issued it. Otherwise, anyone who knows a
    /// session's handle could end it with a made-up secret.
    pub(crate) fn verify_refresh_token(&self, text: &str) -> Option<RefreshToken> {
        let token: RefreshToken = text.parse().ok()?;
        let is_signed = self.shared.keys.read().verify(token.key, &token.seen).is_ok();
        if !is_signed {
            self.shared.driver.meters.tokens_refused.count();
        }
        is_signed.then_some(token)
    }

    pub(crate) async fn exchange(
        &self,
        token: RefreshToken,
        step: ExchangeStep,
    ) -> Result<Exchanged> {
        let (key, driver) = (token.key, &self.shared.driver);
        for _ in 0..REFRESH_TRIES_MAX {
            let seen = self.shared.keys.read().verify(key, &token.seen).ok();
            let (data, lost) = match self.load(key, seen).await {
                OpenOutcome::Session { session, lost } => (session, lost),
                OpenOutcome::Ended(_) | OpenOutcome::NotFound => {
                    return Err(RefreshError::Ended.into());
                }
                OpenOutcome::Unavailable => return Err(OpenError::Unavailable.into()),
            };
            let (stored, lifetime) = stored_token(&data).ok_or(RefreshError::Ended)?;
            let user = data.header.user.clone().ok_or(RefreshError::Ended)?;
            let now = driver.clock.cluster_time();
            let is_sent = step != ExchangeStep::First && step != ExchangeStep::Peek;
            let (secret, version) = match verify(&data, &stored, &token.secret, now) {
                RefreshVerdict::Again(secret) if is_sent => {
                    (secret, self.store_repeat(key, &data, &secret, now).await)
                }
                RefreshVerdict::Again(secret) => (secret, data.version.clone()),
                RefreshVerdict::Exchange(..) if step == ExchangeStep::Peek => {
                    (token.secret, data.version.clone())
                }
                RefreshVerdict::Exchange(_, secret) if step == ExchangeStep::First => {
                    (secret, data.version.clone())
                }
                RefreshVerdict::Exchange(next, secret) => {
                    match self.store_successor(key, &data, &next).await {
                        Ok(version) => (secret, version),
                        // Another request was faster.
                        Err(CommitError::Refused(EditError::Changed(_))) => continue,
                        Err(CommitError::Gone(_)) => return Err(RefreshError::Ended.into()),
                        Err(error) => return Err(error.into()),
                    }
                }
                RefreshVerdict::Reused
                    if step == ExchangeStep::Second || step == ExchangeStep::Peek =>
                {
                    return Err(RefreshError::Reused.into());
                }
                // The exchange may be among the writes that were lost in a crash.
                RefreshVerdict::Reused if !lost.is_empty() => {
                    return Err(RefreshError::Ended.into());
                }
                RefreshVerdict::Reused => {
                    tracing::warn!("a refresh token was used twice: its sessions end");
                    self.end_key(key).await?;
                    return Err(RefreshError::Reused.into());
                }
            };
            let may_expire = purge_after(&data.header, data.last_access);
            let seen = self.shared.keys.read().sign(key, &VersionToken { version, may_expire });
            let earlier = (secret != token.secret).then(|| stored.session_id(&token.secret, &user));
            let id = stored.session_id(&secret, &user);
            let token = RefreshToken { secret, seen, ..token };
            let label = data.attributes.register(LABEL).and_then(|label| Json::decode(label).ok());
            let expires = system_time(data.header.hard_deadline);
            let refreshed = Refreshed { user, token, label, expires };
            return Ok(Exchanged { refreshed, id, lifetime, earlier });
        }
        Err(CommitError::Unavailable.into())
    }

    /// Stores the successor, unless another request has done so since `data` was read.
    async fn store_successor(
        &self,
        key: SessionKey,
        data: &Data,
        next: &StoredRefreshToken,
    ) -> Result<VersionVector, CommitError> {
        let expected = data.attributes.get(&TOKEN_ATTRIBUTE).and_then(|attribute| attribute.since);
        let edit =
            Edit::CompareAndSet { name: TOKEN_ATTRIBUTE, value: next.encode().into(), expected };
        self.edit_token(key, data, edit).await
    }

    /// Records that a response repeats `secret`, and returns the version for the client. Best effort:
    /// the secret is valid anyway.
    async fn store_repeat(
        &self,
        key: SessionKey,
        data: &Data,
        secret: &RefreshSecret,
        now: Time,
    ) -> VersionVector {
        // Otherwise a thief could pass a longer grace period on from secret to secret.
        if now.since(exchanged_at(data)) >= millis(REFRESH_GRACE) {
            return data.version.clone();
        }
        let stored = self.edit_token(key, data, repeats::record(data, secret, now)).await;
        stored.unwrap_or_else(|_| data.version.clone())
    }

    async fn edit_token(
        &self,
        key: SessionKey,
        data: &Data,
        edit: Edit,
    ) -> Result<VersionVector, CommitError> {
        let (context, level) = (data.version.clone(), self.shared.config.replication().ack);
        let commit = Commit { key, lifecycle: Lifecycle::Keep, context, edits: vec![edit], level };
        Ok(into_receipt(self.shared.driver.commit(commit).await)?.version)
    }

    /// Ends a refresh token that a client no longer needs, and all sessions that it started.
    ///
    /// # Errors
    /// [`CommitError`]; call it again.
    pub async fn end_refresh_token(&self, token: &str) -> Result<()> {
        let Some(token) = self.verify_refresh_token(token) else { return Ok(()) };
        self.start_ending(&token, EndReason::Logout).await?;
        Ok(())
    }

    /// Starts to end it at once, even if the returned future is dropped.
    pub(crate) fn start_ending(
        &self,
        token: &RefreshToken,
        reason: EndReason,
    ) -> impl Future<Output = Result<Option<AckReport>, CommitError>> + use<> {
        let seen = self.shared.keys.read().verify(token.key, &token.seen).unwrap_or_default();
        self.end(token.key, seen.version, reason)
    }

    /// For access tokens, such as JWT, that are verified without a session: true unless the refresh
    /// token of the access token is alive. A token that no node knows counts as signed out: its
    /// logout may have been lost with it. So the time of issue does not matter.
    ///
    /// A node that has the sessions of the user answers from its memory. In `all-to-all` that is
    /// every node. In `primary-backup` the other nodes ask an owner, so a logout holds there too.
    ///
    /// # Errors
    /// [`OpenError::Unavailable`]: no node with the sessions of the user answers. Refuse the
    /// request, or accept the access token until it expires.
    pub async fn is_signed_out(
        &self,
        user: &str,
        session: SessionHandle,
        _issued: SystemTime,
    ) -> Result<bool> {
        if self.user_name(user).is_err() {
            return Ok(true);
        }
        let driver = &self.shared.driver;
        // A new refresh token may still be on its way. With this, a node that lacks it asks all owners.
        let may_expire = driver.clock.cluster_time().plus(session::ABSOLUTE_TIMEOUT_MS_MAX);
        let token = VersionToken { version: VersionVector::new(), may_expire };
        match driver.open(session.0, Some(token)).await {
            OpenOutcome::Session { .. } => Ok(false),
            OpenOutcome::Ended(_) | OpenOutcome::NotFound => Ok(true),
            OpenOutcome::Unavailable => Err(OpenError::Unavailable.into()),
        }
    }

    /// A secret that is the same on all nodes, for example to sign access tokens. Each `purpose`
    /// has its own. It changes when the first token key of the cluster does.
    #[must_use]
    pub fn derive_key(&self, purpose: &str) -> [u8; 32] {
        self.shared.keys.read().derive(&self.application.namespace.qualify(purpose))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_invalid_token_is_refused() {
        for text in ["", ".", "..", "a.b.c", &"x".repeat(10_000)] {
            assert_eq!(text.parse::<RefreshToken>(), Err(RefreshError::Ended), "{text}");
        }
        let key = SessionKey([3; SessionKey::BYTES]);
        let token = RefreshToken { key, secret: [1; 16], seen: "v".to_owned() };
        assert_eq!(token.secret().parse(), Ok(token.clone()));
        assert!(!format!("{token:?}").contains(&URL_SAFE_NO_PAD.encode([1; 16])));
    }
}
