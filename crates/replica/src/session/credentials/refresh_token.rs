//! Refresh tokens: secrets with which a client gets a new session or access token for weeks,
//! without a password. Each can be used once and is exchanged for its successor.

use std::fmt;
use std::str::FromStr;
use std::time::{Duration, SystemTime};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use protocol::{AckReport, EndOrigin, UnavailableReason};
use session::reserved::{LABEL, PROLONGS_REFRESH_TOKEN, REFRESH_TOKEN, STARTED_BY};
use session::{
    ABSOLUTE_TIMEOUT_MS_MAX, AttributeName, Edit, EditError, EndReason, RefreshSecret,
    RefreshVerdict, Session as Data, SessionHeader, SessionId, SessionKey, StoredRefreshToken,
    Time, UserName, VersionToken, VersionVector, purge_after,
};

use crate::cluster::driver::{Creation, END_ORIGIN, millis};
use crate::error::{CommitError, Error, RefreshError, Result};
use crate::limits::{COMMIT_TIMEOUT, REFRESH_GRACE, REFRESH_TRIES_MAX};
use crate::session::credentials::repeats;
use crate::session::credentials::stamp::StampDigest;
use crate::session::key::{Codec as _, Json};
use crate::session::repository::failure::Failure;
use crate::session::repository::new_id::random;
use crate::session::repository::time::{Lifetime, TimeLimit, system_time};
use crate::session::repository::{Loaded, Repository};
use crate::session::users::SessionHandle;

const TOKEN_ATTRIBUTE: AttributeName = AttributeName::from_static(REFRESH_TOKEN);

/// The register that names the refresh token that started a session.
pub(in crate::session) const LINK: AttributeName = AttributeName::from_static(STARTED_BY);

/// A refresh token: give its [text](Self::secret) to one client only.
///
/// Nodes store only a hash of it. It counts as a session of its user in
/// [`Replica::sessions_of`](crate::Replica::sessions_of), and ends like one.
#[derive(Clone, PartialEq, Eq)]
pub struct RefreshToken {
    /// The key of its session. No known id has this key, so it gives no access by itself.
    key: SessionKey,
    secret: RefreshSecret,
    /// The signed version of its session, so that every node knows whether its copy is recent.
    pub(in crate::session) version_token: String,
}

impl RefreshToken {
    /// The text for the client: letters, digits and `-_.`, at most 1.6 kB and usually 150 bytes.
    ///
    /// See the example of [`Replica::refresh`](crate::Replica::refresh).
    #[must_use]
    pub fn secret(&self) -> String {
        format!("{}.{}.{}", self.handle(), URL_SAFE_NO_PAD.encode(self.secret), self.version_token)
    }

    /// Names the token in the list of the user's sessions.
    ///
    /// See the example of [`Replica::refresh`](crate::Replica::refresh).
    #[must_use]
    pub const fn handle(&self) -> SessionHandle {
        SessionHandle(self.key)
    }

    pub(in crate::session) const fn key(&self) -> SessionKey {
        self.key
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
        let SessionHandle(key) = next()?.parse().map_err(|_| RefreshError::Ended)?;
        let secret = URL_SAFE_NO_PAD.decode(next()?).ok().and_then(|bytes| bytes.try_into().ok());
        let secret = secret.ok_or(RefreshError::Ended)?;
        Ok(Self { key, secret, version_token: next()?.to_owned() })
    }
}

/// The result of [`Replica::refresh`](crate::Replica::refresh).
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Refreshed {
    /// The user to whom the token belongs.
    pub user: UserName,
    /// The successor. The client must use it the next time.
    pub token: RefreshToken,
    /// The label passed to [`Replica::create_refresh_token`](crate::Replica::create_refresh_token).
    pub label: Option<String>,
    /// When the token and its successors expire; for a rolling token, unless it is used again.
    pub expires: SystemTime,
}

/// How long a refresh token and its successors are valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Validity {
    /// For this time from the creation.
    Fixed(Duration),
    /// For this time from the last use.
    Rolling(Duration),
}

/// A refresh token that is to be created.
#[derive(Clone, Copy)]
pub(crate) struct NewRefreshToken {
    pub(crate) key: SessionKey,
    secret: RefreshSecret,
    stored: StoredRefreshToken,
    validity: Validity,
}

/// The refresh token in a session, and the timeouts of the sessions that it starts.
pub(crate) fn stored_refresh_token(data: &Data) -> Option<(StoredRefreshToken, Lifetime)> {
    let stored = StoredRefreshToken::decode(data.attributes.register(REFRESH_TOKEN)?)?;
    Some((stored, Lifetime { idle_ms: stored.idle_ms, absolute_ms: stored.absolute_ms }))
}

impl NewRefreshToken {
    /// `session_lifetime` are the timeouts of the sessions that it starts.
    pub(crate) fn new(key: SessionKey, validity: Validity, session_lifetime: Lifetime) -> Self {
        let Lifetime { idle_ms, absolute_ms } = session_lifetime;
        let secret = random();
        let stored = StoredRefreshToken::new(&secret, random(), [idle_ms, absolute_ms]);
        Self { key, secret, stored, validity }
    }

    /// The id of the session that it starts.
    pub(crate) fn session_id(&self, user: &UserName) -> SessionId {
        self.stored.session_id(&self.secret, user)
    }
}

/// The edit that names the refresh token with this key in a session that it starts.
pub(in crate::session) fn link_to(key: SessionKey) -> Edit {
    Edit::SetRegister(LINK, key.0.as_slice().into())
}

/// The edit that lets each use of a session prolong its rolling refresh token.
pub(in crate::session) fn mark_as_prolonging() -> Edit {
    Edit::SetRegister(AttributeName::from_static(PROLONGS_REFRESH_TOKEN), Vec::new().into())
}

/// Until when a browser keeps the refresh token with this header. The cookie is set again only with
/// the next session, and the present session may prolong a rolling token until then.
pub(in crate::session) fn cookie_expiry(header: &SessionHeader, now: Time) -> SystemTime {
    system_time(now.plus(ABSOLUTE_TIMEOUT_MS_MAX).plus(header.idle_ms).min(header.hard_deadline))
}

/// The key of the refresh token that started this session.
pub(crate) fn linked_refresh_token(data: &Data) -> Option<SessionKey> {
    data.attributes.register(STARTED_BY)?.try_into().ok().map(SessionKey)
}

/// Makes a creation fail if the session exists, and sends it to the one node that can know.
pub(in crate::session) fn start_once(edit: &mut Edit) {
    if let Edit::SetRegister(name, value) = edit
        && *name == LINK
    {
        *edit = Edit::CompareAndSet { name: LINK, value: value.clone(), expected: None };
    }
}

/// A refresh token that was exchanged, and the session that it starts.
#[cfg_attr(not(feature = "axum"), expect(dead_code, reason = "only browsers start sessions"))]
pub(crate) struct Exchanged {
    pub(crate) refreshed: Refreshed,
    /// Equal for parallel requests, so that they start one session.
    pub(crate) id: SessionId,
    pub(crate) lifetime: Lifetime,
    pub(crate) stamp: Option<StampDigest>,
    pub(crate) signed_in: Option<Time>,
    /// `None` if the token is its own device.
    pub(crate) device: Option<SessionKey>,
    /// The session that the token started before, if it is another one.
    pub(crate) earlier: Option<SessionId>,
    /// The header of the token itself.
    pub(crate) header: SessionHeader,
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

impl Repository {
    /// The `edits` set what the sessions of this token inherit, such as their label.
    pub(crate) async fn store_refresh_token(
        &self,
        NewRefreshToken { key, secret, stored, validity }: NewRefreshToken,
        user: &UserName,
        mut edits: Vec<Edit>,
    ) -> Result<(RefreshToken, SessionHeader)> {
        let (idle_ms, absolute_ms) = match validity {
            Validity::Fixed(time) => {
                let valid_ms = self.clamp_ms(time, TimeLimit::RefreshToken);
                (valid_ms, valid_ms)
            }
            Validity::Rolling(pause) => {
                (self.clamp_ms(pause, TimeLimit::RollingPause), session::ROLLING_LIFE_MS)
            }
        };
        edits.push(Edit::SetRegister(TOKEN_ATTRIBUTE, stored.encode().into()));
        edits.extend(self.origin_marks());
        let creation = Creation {
            user: Some(user.clone()),
            absolute_ms,
            deadline: None,
            idle_ms,
            replaces: None,
        };
        let level = self.config.replication().ack;
        let created = self.create(key, &creation, edits, level).await;
        let (header, receipt) = created.map_err(|failed| failed.failure)?;
        let may_expire = purge_after(&header, header.created.hlc.time());
        let version_token = self.sign(key, &VersionToken { version: receipt.version, may_expire });
        Ok((RefreshToken { key, secret, version_token }, header))
    }

    /// Parses a refresh token and checks that this cluster issued it. Otherwise, anyone who knows a
    /// session's handle could end it with a made-up secret.
    pub(crate) fn verify_refresh_token(&self, text: &str) -> Option<RefreshToken> {
        let token: RefreshToken = text.parse().ok()?;
        self.verify_sent(token.key, &token.version_token).map(|_| token)
    }

    pub(crate) async fn exchange(
        &self,
        token: RefreshToken,
        step: ExchangeStep,
    ) -> Result<Exchanged, Failure<Error>> {
        let key = token.key;
        let arrived = self.now();
        for _ in 0..REFRESH_TRIES_MAX {
            let loaded = self.load(key, self.verify(key, &token.version_token)).await?;
            let Loaded::Session { data, lost } = loaded else {
                return Err(RefreshError::Ended.into());
            };
            let (stored, lifetime) = stored_refresh_token(&data).ok_or(RefreshError::Ended)?;
            let user = data.header.user.clone().ok_or(RefreshError::Ended)?;
            let now = self.now();
            let is_sent = step != ExchangeStep::First && step != ExchangeStep::Peek;
            let mut verdict = verify(&data, &stored, &token.secret, now);
            if matches!(verdict, RefreshVerdict::Reused) {
                // The grace may have ended while the application was blocked.
                verdict = verify(&data, &stored, &token.secret, arrived);
            }
            let (secret, version) = match verdict {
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
                        Err(Failure {
                            error: CommitError::Refused(EditError::Changed(_)), ..
                        }) => continue,
                        Err(Failure { error: CommitError::Unknown, .. })
                            if self.may_repeat(arrived) =>
                        {
                            continue;
                        }
                        Err(Failure { error: CommitError::Gone(_), .. }) => {
                            return Err(RefreshError::Ended.into());
                        }
                        Err(failure) => return Err(failure.into()),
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
                    self.refuse_if_withdrawn()?;
                    tracing::warn!("a refresh token was used twice: its sessions end");
                    END_ORIGIN.scope(EndOrigin::TokenReuse, self.force_end(key, None)).await?;
                    return Err(RefreshError::Reused.into());
                }
            };
            // The write of an exchange counts as a use.
            let is_touched = version != data.version && data.needs_touch(now);
            let last_access = if is_touched { now } else { data.last_access };
            let may_expire = purge_after(&data.header, last_access);
            let version_token = self.sign(key, &VersionToken { version, may_expire });
            let earlier = (secret != token.secret).then(|| stored.session_id(&token.secret, &user));
            let id = stored.session_id(&secret, &user);
            let token = RefreshToken { secret, version_token, ..token };
            let label = data.attributes.register(LABEL).and_then(|label| Json::decode(label).ok());
            let stamp = StampDigest::stored_in(&data);
            let signed_in = data.recorded_sign_in();
            let device = data.attributes.recorded_device(key);
            let header = data.header;
            let expires = system_time(last_access.plus(header.idle_ms).min(header.hard_deadline));
            let refreshed = Refreshed { user, token, label, expires };
            return Ok(Exchanged {
                refreshed,
                id,
                lifetime,
                stamp,
                signed_in,
                device,
                earlier,
                header,
            });
        }
        Err(Failure::unavailable(Some(UnavailableReason::Overloaded)).into())
    }

    /// True if a request that `arrived` at this time may repeat a commit whose outcome is unknown.
    // Rule refresh-outlasts-owner (F5).
    pub(in crate::session) fn may_repeat(&self, arrived: Time) -> bool {
        self.now().since(arrived) < millis(COMMIT_TIMEOUT)
    }

    /// Stores the successor, unless another request has done so since `data` was read.
    async fn store_successor(
        &self,
        key: SessionKey,
        data: &Data,
        next: &StoredRefreshToken,
    ) -> Result<VersionVector, Failure> {
        let expected = data.attributes.get(&TOKEN_ATTRIBUTE).and_then(|attribute| attribute.since);
        let edit =
            Edit::CompareAndSet { name: TOKEN_ATTRIBUTE, value: next.encode().into(), expected };
        self.edit_refresh_token(key, data, edit).await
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
        let stored = self.edit_refresh_token(key, data, repeats::record(data, secret, now)).await;
        stored.unwrap_or_else(|_| data.version.clone())
    }

    async fn edit_refresh_token(
        &self,
        key: SessionKey,
        data: &Data,
        edit: Edit,
    ) -> Result<VersionVector, Failure> {
        let level = self.config.replication().ack;
        Ok(self.write(key, data.version.clone(), vec![edit], level).await?.version)
    }

    /// Starts to end a refresh token at once, even if the returned future is dropped.
    pub(crate) fn end_refresh_token(
        &self,
        token: &RefreshToken,
        reason: EndReason,
    ) -> impl Future<Output = Result<Option<AckReport>, Failure>> + use<> {
        let seen = self.verify(token.key, &token.version_token).unwrap_or_default().version;
        self.end(token.key, seen, reason)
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
        let token = RefreshToken { key, secret: [1; 16], version_token: "v".to_owned() };
        assert_eq!(token.secret().parse(), Ok(token.clone()));
        assert!(!format!("{token:?}").contains(&URL_SAFE_NO_PAD.encode([1; 16])));
    }
}
