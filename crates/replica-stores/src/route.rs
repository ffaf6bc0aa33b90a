//! Keeps the cookie of `session.cookie.route_name`, which tells a load balancer where a session is.

use std::sync::Once;

use replica::SessionId;

use crate::request::Observed;
use crate::{ReplicaStore, caching};

/// The values of the route cookies of one request.
pub(crate) struct SentRoutes(Vec<Vec<u8>>);

impl SentRoutes {
    /// Reads the values of the `Cookie` headers; `None` if the layer keeps no route.
    pub(crate) fn of<'h>(
        store: &ReplicaStore,
        session_cookie: &str,
        headers: impl Iterator<Item = &'h [u8]>,
    ) -> Option<Self> {
        static REPORTED: Once = Once::new();
        let name = store.replica.cookie().route_name.as_ref()?;
        if name == session_cookie {
            REPORTED.call_once(|| {
                tracing::error!(
                    "the route cookie is not sent, because the session cookie is also named \
                     {name:?}: set session.cookie.route_name to another name"
                );
            });
            return None;
        }
        let mut values = Vec::new();
        for cookie in headers.flat_map(|header| header.split(|byte| *byte == b';')) {
            if let Some([b'=', value @ ..]) = cookie.trim_ascii().strip_prefix(name.as_bytes()) {
                values.push(value.to_vec());
            }
        }
        Some(Self(values))
    }

    /// The `Set-Cookie` value to add to a response with this `Cache-Control`, if any.
    pub(crate) fn correction(
        &self,
        store: &ReplicaStore,
        observed: &Observed,
        cache_control: Option<&[u8]>,
    ) -> Option<String> {
        // A shared cache would send all its visitors to one node.
        if caching::is_shared(cache_control) {
            return None;
        }
        let mut session = observed.created.as_ref().or(observed.loaded.as_ref());
        if session == observed.deleted.as_ref() {
            session = None;
        }
        let sent: Vec<&[u8]> = self.0.iter().map(Vec::as_slice).collect();
        store.replica.route_cookie(session.map(SessionId::key), &sent, None)
    }
}
