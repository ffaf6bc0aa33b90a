//! The cookie that tells a load balancer which node has a session (decision 031).

use std::sync::atomic::Ordering;
use std::time::Duration;

use session::SessionKey;

use super::Replica;

impl Replica {
    /// The `Set-Cookie` value that corrects the route cookie of a client; `None` if that is right.
    ///
    /// `session` is the session that the client has after the response, and `sent` are the values
    /// of its route cookies. Without `max_age`, the cookie lasts until the browser is closed.
    #[doc(hidden)]
    #[must_use]
    pub fn route_cookie(
        &self,
        session: Option<SessionKey>,
        sent: &[&[u8]],
        max_age: Option<Duration>,
    ) -> Option<String> {
        let section = self.cookie();
        let name = section.route_name.as_ref()?;
        let (node, max_age) = match session {
            Some(key) => {
                let is_draining = self.shared.is_draining.load(Ordering::Relaxed);
                let member = self.shared.driver.new_route(key, sent, is_draining)?;
                // The name comes from a peer's view. A DNS label is a valid cookie value.
                let node: transport::NodeName = member.0.parse().ok()?;
                (node.to_string(), max_age)
            }
            None if sent.is_empty() => return None,
            None => (String::new(), Some(Duration::ZERO)),
        };
        let mut cookie = format!("{name}={node}{}", section.attributes(section.same_site));
        if let Some(max_age) = max_age {
            cookie += &format!("; Max-Age={}", max_age.as_secs());
        }
        Some(cookie)
    }
}
