//! Answers "why was I signed out?" from the cookies of a visitor. This does not count as a use of
//! the session.

use std::borrow::Cow;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
#[cfg(feature = "keyspace")]
use keyspace::RecordSummary;
use protocol::{OpenOutcome, StateRef};
use serde::{Deserialize, Serialize};
use serde_json::json;
use session::reserved::{LABEL, NAMESPACE, REFRESH_TOKEN};
use session::{EndReason, SKEW_MS_MAX, Session, SessionId, SessionKey, Time, VersionVector};

use super::Answer;
use super::sessions::date;
use crate::cluster::ends::store_expiry;
use crate::replica::Replica;
use crate::session::credentials::refresh_token::RefreshToken;
use crate::session::key::{Codec as _, Json};
use crate::session::repository::namespace::{Namespace, without_namespace};
use crate::session::system_time;
use crate::session::users::SessionHandle;

/// Most sessions that one request looks up. A browser has two for each application.
const CANDIDATES_MAX: usize = 16;

/// What one node has of a session.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum Holding {
    /// A copy of this version.
    Copy(VersionVector),
    /// The knowledge that it has ended.
    Tombstone,
    /// Nothing.
    Nothing,
}

/// A word for each holding: `current`, `behind`, `ended`, or `none` if no node has anything.
#[must_use]
pub fn describe_holdings(holdings: &[Holding]) -> Vec<&'static str> {
    let is_newer = |other: &Holding, own: &Holding| match (other, own) {
        (Holding::Nothing, _) | (_, Holding::Tombstone) => false,
        (Holding::Tombstone, _) | (_, Holding::Nothing) => true,
        (Holding::Copy(other), Holding::Copy(own)) => !own.covers_all(other),
    };
    let describe = |own: &Holding| match own {
        _ if holdings.iter().any(|other| is_newer(other, own)) => "behind",
        Holding::Copy(_) => "current",
        Holding::Tombstone => "ended",
        Holding::Nothing => "none",
    };
    holdings.iter().map(describe).collect()
}

/// What the cluster knows of one session.
#[derive(Default, Serialize)]
struct Explanation {
    /// `None` if it would repeat input that may be a secret.
    handle: Option<String>,
    /// `alive`, `ended`, `expired`, `lost`, `unavailable` or `unknown`.
    state: &'static str,
    /// How it ended.
    reason: Option<&'static str>,
    /// The same as a sentence.
    why: Cow<'static, str>,
    /// The token among the cookies: `valid`, `invalid` or `missing`.
    token: &'static str,
    /// When it times out unless it is used; for a session that is gone, according to its token.
    expires: Option<String>,
    /// The nodes that should hold it.
    owners: Vec<String>,
    /// Only for a key of the Redis port.
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<serde_json::Value>,
    #[serde(flatten)]
    details: Option<Details>,
}

/// Only a live session has these.
#[derive(Serialize)]
struct Details {
    is_refresh_token: bool,
    user: Option<String>,
    namespace: Option<String>,
    label: Option<String>,
    created: String,
    last_access: String,
    /// When it ends even if it is used.
    deadline: String,
    /// True if the visitor has seen writes that no node has any more.
    has_lost_writes: bool,
}

/// A value in the pasted text, with the name of its cookie or an empty one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Pasted<'a> {
    name: &'a str,
    value: &'a str,
}

impl Replica {
    /// Explains the sessions that the text names. Leaves out those that nobody knows, unless there
    /// is no other: they are usually cookies of other programs.
    pub(super) async fn explain(&self, text: &str) -> Answer {
        let pasted = split(text);
        let is_ours = |cookie: &&Pasted<'_>| cookie.name.starts_with(&self.cookie().name);
        let ours = pasted.iter().filter(is_ours);
        let values: Vec<&str> = ours.chain(&pasted).map(|cookie| cookie.value).collect();
        #[cfg(feature = "keyspace")]
        let records = self.records_named_by(&values).await;
        #[cfg(not(feature = "keyspace"))]
        let records: Option<Vec<SessionKey>> = None;
        let mut keys = Vec::new();
        for key in records.iter().flatten().copied().chain(values.into_iter().flat_map(keys_of)) {
            if keys.len() < CANDIDATES_MAX && !keys.contains(&key) {
                keys.push(key);
            }
        }
        let lookups = keys.into_iter().map(|key| {
            let replica = self.clone();
            let text = text.to_owned();
            tokio::spawn(async move { replica.explain_one(key, &split(&text)).await })
        });
        let mut found = Vec::new();
        for lookup in lookups.collect::<Vec<_>>() {
            found.push(lookup.await.map_err(|error| error.to_string())?);
        }
        if found.iter().any(|it| it.state == "alive" || it.reason.is_some()) {
            found.retain(|it| it.handle.is_some());
        }
        if found.iter().all(|it| it.state == "unknown") {
            found.truncate(1);
        } else {
            found.retain(|it| it.state != "unknown");
        }
        if found.is_empty() && records.is_some() {
            let why = "no key of the Redis port has this id: it was deleted, has expired, or was \
                       lost. For an encrypted cookie, give the name of the key instead. \
                       `sessions ended` tells deleted from expired";
            found.push(Explanation {
                state: "unknown",
                why: why.into(),
                token: "missing",
                ..Default::default()
            });
        }
        if found.is_empty() {
            return Err(format!(
                "the input names no session; give it the whole Cookie header, the value of the \
                 cookie {}, or a handle",
                self.cookie().name
            ));
        }
        Ok(json!(found))
    }

    async fn explain_one(&self, key: SessionKey, pasted: &[Pasted<'_>]) -> Explanation {
        let driver = &self.shared.driver;
        // A token is a cookie of its own, or the last part of a value with dots.
        let mut texts = pasted.iter().filter_map(|cookie| cookie.value.rsplit('.').next());
        let token = texts.find_map(|text| self.shared.keys.read().verify(key, text).ok());
        let has_token = pasted.iter().any(|it| it.name.starts_with(&self.cookie().token_name));
        let may_expire = token.as_ref().map(|token| token.may_expire);
        let known = Explanation {
            handle: Some(SessionHandle(key).to_string()),
            token: match token {
                Some(_) => "valid",
                None if has_token => "invalid",
                None => "missing",
            },
            owners: self.owner_names(key),
            ..Explanation::default()
        };
        let (state, why) = match driver.open(key, token).await {
            OpenOutcome::Session { session, lost } => {
                #[cfg(feature = "keyspace")]
                if let Some(record) = RecordSummary::of(key, &session) {
                    return explain_record(&record, driver.clock.cluster_time(), known);
                }
                let idle = session.last_access.plus(session.header.idle_ms);
                let expires = idle.min(session.header.hard_deadline);
                let in_store = store_expiry(&session);
                if let Some(time) = in_store.filter(|time| *time <= driver.clock.cluster_time()) {
                    return Explanation {
                        state: "expired",
                        reason: Some("expired"),
                        why: "it has reached the expiry that its session library set".into(),
                        expires: Some(date_of(time)),
                        ..known
                    };
                }
                return Explanation {
                    state: "alive",
                    why: "it has neither ended nor timed out".into(),
                    expires: Some(date_of(in_store.map_or(expires, |time| time.min(expires)))),
                    details: Some(details(&session, &lost)),
                    ..known
                };
            }
            OpenOutcome::Ended(tombstone) => {
                let (reason, why) = describe_end(tombstone.reason);
                let state =
                    if tombstone.reason == EndReason::Expired { "expired" } else { "ended" };
                return Explanation { state, reason: Some(reason), why: why.into(), ..known };
            }
            OpenOutcome::Unavailable(reason) => {
                ("unavailable", format!("requests get 503: {reason}").into())
            }
            OpenOutcome::NotFound => {
                let (state, why) = describe_absence(may_expire, driver.clock.cluster_time());
                (state, why.into())
            }
        };
        let absent = Explanation { state, why, expires: may_expire.map(date_of), ..known };
        // A cookie of tower-sessions has the form of a handle, and nothing shows that this is one.
        if pasted.iter().any(|it| it.value.parse().is_ok_and(|SessionHandle(read)| read == key)) {
            return Explanation { handle: None, owners: Vec::new(), ..absent };
        }
        absent
    }

    fn owner_names(&self, key: SessionKey) -> Vec<String> {
        let mut names = Vec::new();
        self.shared.driver.for_each_shard(|node| {
            if node.store().holds(key.slot()) {
                let owners = node.owners(key).into_iter();
                names.extend(owners.filter_map(|it| Some(node.view().name_of(it)?.to_string())));
            }
        });
        names
    }

    pub(super) fn holding(&self, SessionHandle(key): SessionHandle) -> Holding {
        let mut holding = Holding::Nothing;
        self.shared.driver.for_each_shard(|node| match node.store().get(key) {
            Some(StateRef::Alive(session)) => holding = Holding::Copy(session.version.clone()),
            Some(StateRef::Ended(_)) => holding = Holding::Tombstone,
            None => {}
        });
        holding
    }
}

#[cfg(feature = "keyspace")]
fn explain_record(record: &RecordSummary, now: Time, known: Explanation) -> Explanation {
    if record.kind.is_none() {
        let why = "the application or an operator deleted its key";
        return Explanation { state: "ended", reason: Some("logout"), why: why.into(), ..known };
    }
    let key = Some(super::keys::describe(record));
    let known = Explanation { key, expires: Some(date_of(record.end)), ..known };
    if record.end <= now {
        let why = "it has reached the expiry that its session library set";
        return Explanation { state: "expired", reason: Some("expired"), why: why.into(), ..known };
    }
    Explanation { state: "alive", why: "the Redis port has its key".into(), ..known }
}

/// Splits headers, a cookie file of curl, or a table that was copied from a browser.
fn split(text: &str) -> Vec<Pasted<'_>> {
    let words =
        text.split(|letter: char| letter.is_whitespace() || ";,'\"\u{feff}".contains(letter));
    let pairs = words.map(|word| word.split_once('=').unwrap_or(("", word)));
    pairs
        .filter(|(_, value)| !value.is_empty())
        .map(|(name, value)| Pasted { name, value })
        .collect()
}

/// The values in a pasted text.
pub(super) fn pasted_values(text: &str) -> Vec<&str> {
    split(text).into_iter().map(|pasted| pasted.value).collect()
}

/// The sessions that a value may name.
pub(super) fn keys_of(value: &str) -> Vec<SessionKey> {
    let id = value.split('.').next().and_then(|id| id.parse::<SessionId>().ok());
    let refresh_token = value.parse::<RefreshToken>().ok().map(|token| token.handle());
    let handle = refresh_token.or_else(|| value.parse().ok());
    let ids = id.into_iter().chain(tower_sessions_id(value)).map(|id| id.key());
    handle.map(|SessionHandle(key)| key).into_iter().chain(ids).collect()
}

/// The id under which `replica-stores` keeps the session of a cookie of tower-sessions.
fn tower_sessions_id(value: &str) -> Option<SessionId> {
    let bytes = [&URL_SAFE_NO_PAD.decode(value).ok()?[..], b" tower-sessions "].concat();
    bytes.try_into().ok().map(SessionId::from_random)
}

fn details(session: &Session, lost: &VersionVector) -> Details {
    let Session { header, attributes, .. } = session;
    let namespace = attributes.register(NAMESPACE).map(|name| Namespace::of(Some(name)));
    Details {
        is_refresh_token: attributes.register(REFRESH_TOKEN).is_some(),
        user: header.user.clone().map(|user| without_namespace(user).as_str().to_owned()),
        namespace: namespace.map(|namespace| namespace.name().to_owned()),
        label: attributes.register(LABEL).and_then(|label| Json::decode(label).ok()),
        created: date_of(header.created.hlc.time()),
        last_access: date_of(session.last_access),
        deadline: date_of(header.hard_deadline),
        has_lost_writes: !lost.is_empty(),
    }
}

pub(super) fn date_of(time: Time) -> String {
    date(system_time(time))
}

/// The reason as a word and as a sentence.
const fn describe_end(reason: EndReason) -> (&'static str, &'static str) {
    match reason {
        EndReason::Logout => ("logout", "the user signed out"),
        EndReason::Forced => (
            "forced",
            "the application or an operator ended it, or its refresh token was used twice",
        ),
        EndReason::Rotated => {
            ("rotated", "a sign-in or a renewal replaced its id, and this is the old cookie")
        }
        EndReason::MaxSessions => {
            ("max-sessions", "the user had more sessions than session.max_per_user")
        }
        EndReason::Evicted => ("evicted", "memory was short (limits.memory)"),
        EndReason::Expired => ("expired", "it was not used for its idle timeout"),
        EndReason::Conflict => ("conflict", "two different sessions had the same id"),
    }
}

/// The state of a session that no node has, and its cause. `may_expire` comes from its token.
fn describe_absence(may_expire: Option<Time>, now: Time) -> (&'static str, &'static str) {
    match may_expire {
        Some(time) if time > now.plus(2 * SKEW_MS_MAX) => (
            "lost",
            "it has not timed out, but no node has it: all nodes with a copy stopped or crashed",
        ),
        Some(_) => (
            "expired",
            "it has reached its idle or its absolute timeout, unless it was lost before that",
        ),
        None => (
            "unknown",
            "no node has it: it has timed out, was lost, or belongs to another cluster. Its \
             token cookie, if valid, tells when it would time out",
        ),
    }
}

#[cfg(test)]
mod tests {
    #[cfg(feature = "testing")]
    mod causes;

    use session::{HybridTime, Incarnation, Timestamp};

    use super::*;

    #[test]
    fn a_node_is_behind_if_another_has_what_it_lacks() {
        let copy = |writer, time| {
            let hlc = HybridTime::at(Time(time));
            Holding::Copy(Timestamp { hlc, incarnation: Incarnation(writer) }.into())
        };
        let (ended, nothing) = (Holding::Tombstone, Holding::Nothing);
        for (holdings, expected) in [
            ([copy(1, 5), copy(1, 5)], ["current", "current"]),
            ([copy(1, 5), copy(1, 4)], ["current", "behind"]),
            ([copy(1, 5), copy(2, 5)], ["behind", "behind"]),
            ([copy(1, 5), nothing.clone()], ["current", "behind"]),
            ([copy(1, 5), ended.clone()], ["behind", "ended"]),
            ([nothing.clone(), ended], ["behind", "ended"]),
            ([nothing.clone(), nothing], ["none", "none"]),
        ] {
            assert_eq!(describe_holdings(&holdings), expected, "{holdings:?}");
        }
    }

    #[test]
    fn an_id_is_found_however_it_was_copied() {
        let id = SessionId::from_random([7; 32]);
        for form in [
            "ID\r\n",
            "\u{feff}ID.token",
            "Cookie: lang=de; __Host-session=ID; other=a=b",
            "set-cookie: session=\"ID\"; Path=/; HttpOnly",
            "#HttpOnly_127.0.0.1\tFALSE\t/\tFALSE\t0\tsession\tID",
            "curl -H 'Cookie: session=ID' http://shop/",
        ] {
            let text = form.replace("ID", &id.to_cookie());
            let keys: Vec<_> = split(&text).iter().flat_map(|it| keys_of(it.value)).collect();
            assert_eq!(keys, [id.key()], "{form}");
        }
        let tower = SessionId::from_random(*b"0123456789abcdef tower-sessions ");
        assert!(keys_of("MDEyMzQ1Njc4OWFiY2RlZg").contains(&tower.key()));
    }

    #[test]
    fn the_token_tells_a_lost_session_from_an_expired_one() {
        let state = |may_expire| describe_absence(may_expire, Time(100_000)).0;
        assert_eq!(state(Some(Time(200_000))), "lost");
        assert_eq!(state(Some(Time(99_000))), "expired");
        assert_eq!(state(None), "unknown");
    }
}
