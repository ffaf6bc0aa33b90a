//! Operator requests about sessions. No answer contains a session id or the value of an attribute.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::SystemTime;

use humantime_serde::re::humantime::format_rfc3339_seconds;
use protocol::{AckReport, Node, StateRef};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use session::reserved::REFRESH_TOKEN;
use session::{SessionKey, Slot, Time};

use super::Answer;
use crate::cluster::ends::store_expiry;
use crate::error::{OpenError, Result};
use crate::replica::Replica;
use crate::session::repository::namespace::Namespace;
use crate::session::users::{EndedAll, SessionHandle, SessionSummary};

/// Number of slots in every cluster.
pub const SLOTS: usize = Slot::COUNT as usize;

/// An operator request about sessions. `Debug` hides users and cookies.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
#[non_exhaustive]
pub enum SessionRequest {
    /// List the sessions of a user.
    List {
        /// The namespace of the application, if it uses one.
        namespace: Option<String>,
        /// The name of the user.
        user: String,
    },
    /// End sessions of a user.
    End {
        /// The namespace of the application, if it uses one.
        namespace: Option<String>,
        /// The name of the user.
        user: String,
        /// The only session to end; `None` for all.
        handle: Option<String>,
    },
    /// Return a [`SessionCount`] for each slot of which this node has all sessions, by slot.
    Count,
    /// Say what has become of the sessions that some cookies name.
    Explain {
        /// The cookies, in any common form, or a handle.
        cookies: String,
    },
    /// Return this node's [`Holding`](super::Holding) of a session, without asking another node.
    Inspect {
        /// The session.
        handle: String,
    },
    /// Return the ends of a user's sessions that this node remembers, for
    /// [`merge_ends`](super::merge_ends).
    EndedOfUser {
        /// The namespace of the application, if it uses one.
        namespace: Option<String>,
        /// The name of the user.
        user: String,
    },
    /// The same for the sessions and keys that some cookies name.
    EndedByName {
        /// The cookies, in any common form, the name of a key, or a handle.
        cookies: String,
    },
    /// Do something with keys of the Redis port.
    Keys(KeyRequest),
}

/// An operator request about the keys of the Redis port.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
#[non_exhaustive]
pub enum KeyRequest {
    /// Describe the keys of a page, and return the next cursor.
    List(KeyPage),
    /// Delete the keys of a page, and return their number and the next cursor.
    End(KeyPage),
    /// Delete the key with this handle, if its name has this prefix.
    EndOne {
        /// As in [`KeyPage`].
        prefix: String,
        /// From a list or an explanation.
        handle: String,
    },
}

/// A part of the keys of the Redis port.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct KeyPage {
    /// How their names begin. It is empty or ends with a colon.
    pub prefix: String,
    /// 0, or the cursor of the last answer. That is `null` after the last page.
    pub cursor: u64,
}

/// The answer to a [`KeyRequest`] on a node that serves no keys.
pub(super) const NO_PORT: &str = "this node has no Redis port; choose another one with --node";

impl fmt::Debug for SessionRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SessionRequest").finish_non_exhaustive()
    }
}

/// The live sessions in some slots. All sessions of a user are in one slot, so counts can be added.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SessionCount {
    /// Sessions, without refresh tokens.
    pub sessions: u64,
    /// Sessions among them with a signed-in user.
    pub signed_in: u64,
    /// Users with such a session.
    pub users: u64,
    /// Refresh tokens.
    pub refresh_tokens: u64,
}

impl std::iter::Sum for SessionCount {
    fn sum<I: Iterator<Item = Self>>(counts: I) -> Self {
        counts.fold(Self::default(), |sum, count| Self {
            sessions: sum.sessions.saturating_add(count.sessions),
            signed_in: sum.signed_in.saturating_add(count.signed_in),
            users: sum.users.saturating_add(count.users),
            refresh_tokens: sum.refresh_tokens.saturating_add(count.refresh_tokens),
        })
    }
}

impl Replica {
    pub(super) async fn execute_for_sessions(&self, request: SessionRequest) -> Answer {
        match request {
            SessionRequest::List { namespace, user } => {
                let sessions = self.application_in(namespace.as_deref())?.sessions_of(&user).await;
                Ok(sessions.map_err(|error| error.to_string())?.iter().map(summary).collect())
            }
            SessionRequest::End { namespace, user, handle } => {
                let handle = handle.as_deref().map(parse_handle).transpose()?;
                let application = self.application_in(namespace.as_deref())?;
                let outcome = application.end_for_operator(&user, handle).await;
                let EndedAll { ended, report } = outcome.map_err(|error| error.to_string())?;
                Ok(json!({
                    "ended": ended,
                    "acks": report.got,
                    "acks_asked": report.asked,
                    "problems": Vec::from_iter(self.nodes_out_of_reach()),
                }))
            }
            SessionRequest::Count => {
                let driver = self.shared.driver.clone();
                // It reads every session.
                let counted = tokio::task::spawn_blocking(move || {
                    let now = driver.clock.cluster_time();
                    let mut counts = BTreeMap::new();
                    driver.for_each_shard(|node| counts.extend(count(node, now)));
                    json!(counts)
                });
                counted.await.map_err(|error| error.to_string())
            }
            SessionRequest::Explain { cookies } => self.explain(&cookies).await,
            SessionRequest::EndedOfUser { namespace, user } => {
                self.application_in(namespace.as_deref())?.ends_of_user(&user)
            }
            SessionRequest::EndedByName { cookies } => self.ends_named_by(&cookies),
            SessionRequest::Inspect { handle } => Ok(json!(self.holding(parse_handle(&handle)?))),
            #[cfg(feature = "keyspace")]
            SessionRequest::Keys(request) => self.execute_for_keys(request).await,
            #[cfg(not(feature = "keyspace"))]
            SessionRequest::Keys(_) => Err(NO_PORT.to_owned()),
        }
    }

    fn application_in(&self, namespace: Option<&str>) -> Result<Self, String> {
        let Some(name) = namespace else { return Ok(self.clone()) };
        Ok(self.with_namespace(Namespace::parse(name)?))
    }

    /// Like `end_one` or `end_all`, and both with their acknowledgements.
    async fn end_for_operator(&self, user: &str, only: Option<SessionHandle>) -> Result<EndedAll> {
        let Some(handle) = only else { return self.end_all(user).await };
        let user = self.repository.user_name(user)?;
        self.repository.refuse_if_withdrawn()?;
        let loaded = self.repository.load_any(handle.0, None).await;
        let mut report: Option<AckReport> = None;
        let loaded = loaded.map_err(|_| OpenError::Unavailable)?;
        if let Some(device) = loaded.device_of(handle.0, &user) {
            report = self.repository.force_end(handle.0, Some(device)).await?;
        }
        Ok(EndedAll { ended: report.iter().count(), report: report.unwrap_or_default() })
    }
}

pub(super) fn parse_handle(text: &str) -> Result<SessionHandle, String> {
    text.parse().map_err(|error| format!("{error}; `sessions list` shows the handles"))
}

fn summary(session: &SessionSummary) -> Value {
    json!({
        "handle": session.handle.to_string(),
        "created": date(session.created),
        "last_access": date(session.last_access),
        "label": session.label,
    })
}

/// In UTC, as RFC 3339 writes it.
pub(super) fn date(time: SystemTime) -> String {
    format_rfc3339_seconds(time).to_string()
}

/// Counts the slots for which this shard is authoritative.
fn count(node: &Node, now: Time) -> BTreeMap<u16, SessionCount> {
    let key_in = |slot: u16| SessionKey((u128::from(slot) << 116).to_be_bytes());
    let is_complete = |key: SessionKey| node.owns(key) && node.is_authoritative_for(key);
    let slots = (0..Slot::COUNT).filter(|slot| is_complete(key_in(*slot)));
    let mut counts: BTreeMap<_, _> = slots.map(|slot| (slot, SessionCount::default())).collect();
    let mut users = BTreeSet::new();
    for (key, state) in node.store().iter() {
        let StateRef::Alive(session) = state else { continue };
        let Some(count) = counts.get_mut(&key.slot().number()) else { continue };
        let has_left_store = store_expiry(session).is_some_and(|expiry| expiry <= now);
        if session.is_idle(now) || session.is_past_deadline(now) || has_left_store {
            continue;
        }
        if session.attributes.register(REFRESH_TOKEN).is_some() {
            count.refresh_tokens += 1;
            continue;
        }
        count.sessions += 1;
        if let Some(user) = &session.header.user {
            count.signed_in += 1;
            count.users += u64::from(users.insert(user.as_str()));
        }
    }
    counts
}
